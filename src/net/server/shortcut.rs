//! Passes the short reads of a port to the replica on its own node, without a clerk or a connection.
//!
//! A read is admitted by the rules of the [`Gate`](super::gate::Gate), carries the same authorization context, and is
//! counted in the same account. But the shortcut never refuses or retries. A read that it cannot pass on goes through a
//! clerk instead, and the clerk's gate explains, counts and logs any refusal.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::admission::admit;
use super::clients::{Account, Ticket};
use super::gate::limited_to;
use super::router::{Ask, Responder, Router};
use crate::logic::access::Principal;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::Op;
use crate::messages::client::{Answer, Consistency, Request, RequestBody, ServerError};
use crate::net::outbound::Outbound;
use crate::net::settings::NetSettings;

/// The result of a read. The channel closes if the request is lost.
pub(crate) type Pending = oneshot::Receiver<Result<Answer, ServerError>>;

pub(crate) struct Shortcut {
    router: Arc<Router>,
    /// Supplies the limits of a response. Nothing is queued in it.
    outbound: Outbound,
    /// Counts the unanswered requests, each of which holds a clone.
    in_flight: Arc<()>,
    max_in_flight: usize,
    /// The reads of the current turn of the event loop, which reach the KV server in one message.
    batch: Mutex<Vec<Ask>>,
}

/// Delivers the batch on drop, so that the batch is delivered even if the spawned task never runs.
struct Delivery(Arc<Shortcut>);

impl Drop for Delivery {
    fn drop(&mut self) {
        let batch = std::mem::take(&mut *self.0.batch.lock());
        self.0.router.deliver_asks(batch);
    }
}

impl Shortcut {
    pub(crate) fn new(router: Arc<Router>, settings: &NetSettings) -> Arc<Shortcut> {
        Arc::new(Shortcut {
            router,
            outbound: Outbound::new(settings, true),
            in_flight: Arc::default(),
            max_in_flight: settings.max_in_flight,
            batch: Mutex::default(),
        })
    }

    /// Starts a read, unless a gate might refuse it. `account` is `None` for the reads of the node itself.
    pub(crate) fn read(
        self: &Arc<Self>,
        shard: ShardId,
        op: Op,
        consistency: Consistency,
        principal: &Principal,
        account: Option<&Arc<Account>>,
    ) -> Option<Pending> {
        let is_user = match principal {
            Principal::Node | Principal::Anonymous | Principal::Certified => false,
            Principal::User(_) => true,
            Principal::Unlisted | Principal::Newcomer => return None,
        };
        if Arc::strong_count(&self.in_flight) > self.max_in_flight {
            return None;
        }
        let rights = self.router.rights();
        let mut request = Request { id: 0, shard, body: RequestBody::Read { op, consistency, wait_ms: 0 } };
        admit(&mut request, principal, &rights).ok()?;
        let auth = self.router.auth(principal.clone(), &rights, Some(rights.number()), is_user);
        if auth.is_outdated() {
            return None;
        }
        let ticket =
            account.map(|account| Ticket::of_request(account.clone(), &request, true, Instant::now()));
        let (waiter, pending) = oneshot::channel();
        let reply = Responder::Remote {
            outbound: self.outbound.for_waiter(auth, ticket, waiter),
            open: self.in_flight.clone(),
            user: limited_to(principal, &rights),
        };
        self.deliver(Ask { request, reply });
        Some(pending)
    }

    fn deliver(self: &Arc<Self>, ask: Ask) {
        let mut batch = self.batch.lock();
        batch.push(ask);
        let is_first = batch.len() == 1;
        drop(batch);
        if is_first {
            // The new task runs after the other connections that are already awake, so their reads join the batch.
            let delivery = Delivery(self.clone());
            tokio::task::spawn_local(async move { drop(delivery) });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::{LocalSet, yield_now};

    use super::*;
    use crate::logic::cluster::Catalog;
    use crate::logic::ids::NodeId;
    use crate::logic::kv::op::{OpResult, Reply};
    use crate::messages::client::Response;
    use crate::net::handshake::Identity;
    use crate::net::server::router::Service;

    const SHARD: ShardId = ShardId(1);

    struct Rig {
        shortcut: Arc<Shortcut>,
        account: Arc<Account>,
        /// The messages that the KV server has got.
        batches: Arc<Mutex<Vec<Vec<Ask>>>>,
    }

    impl Rig {
        fn new(max_in_flight: usize) -> Rig {
            let me = Identity {
                cluster: "test".to_owned(),
                node: NodeId(1),
                store: 1,
                shards: 1,
                level: crate::logic::features::NEWEST,
            };
            let router = Router::new(me, []);
            let batches = Arc::<Mutex<Vec<_>>>::default();
            let received = batches.clone();
            router.register(Service::Kv(SHARD), Arc::new(move |asks| received.lock().push(asks)));
            let account = router.context.clients.account(&Principal::Certified, "host");
            let settings = NetSettings { max_in_flight, ..NetSettings::default() };
            Rig { shortcut: Shortcut::new(router, &settings), account, batches }
        }

        fn get(&self, principal: &Principal) -> Option<Pending> {
            let op = Op::Get { key: "key".into() };
            self.shortcut.read(SHARD, op, Consistency::Replica, principal, Some(&self.account))
        }

        async fn next_batch(&self) -> Vec<Ask> {
            yield_now().await;
            self.batches.lock().pop().unwrap_or_default()
        }
    }

    #[tokio::test]
    async fn reads_share_a_message_count_for_their_client_and_are_limited() {
        let test = async {
            let rig = Rig::new(2);
            let get = || rig.get(&Principal::Certified);
            let (first, second) = (get().expect("it is allowed"), get().expect("it is allowed"));
            assert!(get().is_none(), "two are in flight");
            let batch = rig.next_batch().await;
            let [answered, abandoned] = &batch[..] else { panic!("{batch:?}") };
            drop(second);
            let is_abandoned = |ask: &Ask| match &ask.reply {
                Responder::Remote { outbound, .. } => outbound.is_abandoned(0),
                Responder::Local(_) => false,
            };
            assert_eq!((is_abandoned(answered), is_abandoned(abandoned)), (false, true));
            let answer = Answer::Kv(Reply { revision: 7, result: OpResult::Record(None) });
            answered.reply.tell(Response { id: 0, result: Ok(answer.clone()) }).expect("the caller waits");
            assert_eq!(first.await, Ok(Ok(answer)));
            assert_eq!(rig.shortcut.router.context.clients.totals().0[""].reads, 1);
            drop(batch);
            assert!(get().is_some());
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn what_a_gate_would_refuse_is_neither_sent_nor_counted() {
        let test = async {
            let rig = Rig::new(10);
            let mut catalog = Catalog { number: 1, ..Catalog::default() };
            catalog.accounts.is_enabled = true;
            rig.shortcut.router.adopt_catalog(catalog);
            assert!(rig.get(&Principal::Anonymous).is_none());
            assert!(rig.get(&Principal::Unlisted).is_none());
            rig.shortcut.router.require_map(5);
            assert!(rig.get(&Principal::Certified).is_none(), "the node lacks a change of rights");
            assert!(rig.get(&Principal::Node).is_none());
            assert!(rig.next_batch().await.is_empty());
            assert_eq!(rig.shortcut.router.context.clients.totals().0[""].refusals, 0);
        };
        LocalSet::new().run_until(test).await;
    }
}
