//! The stream on which a client renews all its leases.
//!
//! Reading, renewing and answering go on concurrently. So a burst of requests is renewed together, and leases are
//! renewed even while the responses wait behind those of other calls of the connection.

use std::cell::{Cell, RefCell};

use futures_util::FutureExt;
use futures_util::future::try_join3;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, oneshot};

use super::seconds;
use crate::actors::etcd::{CallContext, Channel, Purpose, REQUEST_TIMEOUT};
use crate::logic::clients;
use crate::logic::etcd::proto::{Lease, LeaseResponse};
use crate::logic::etcd::status::Status;
use crate::logic::kv::op::{Command, Renewal};
use crate::messages::call::Renewed;
use crate::messages::clerk::Renew;
use crate::net::etcd::{Requests, Responses};
use crate::net::server::budget::Share;

/// The number of unanswered requests at which a stream stops reading.
const MAX_UNANSWERED: usize = 1 << 17;
/// The approximate memory of an unanswered request, here and in the renewer.
const REQUEST_BYTES: usize = 64;
/// The number of unanswered requests that the fixed memory of a call covers, so that a full port still renews.
const COVERED_REQUESTS: usize = 32;

/// The number of requests that are passed to the renewer together.
const BATCH: usize = 1 << 15;

/// The IDs of requests with their results, or the error that ends the stream after the earlier responses.
type Batch = Result<(Vec<i64>, Renewed), Status>;

/// Counts the unanswered requests of a stream, and holds their share of the port's memory.
struct Backlog {
    count: Cell<usize>,
    share: RefCell<Share>,
    shrunk: Notify,
}

impl Backlog {
    /// Sets the count. Returns `false` if there is no space for it.
    fn set(&self, count: usize) -> bool {
        let bytes = count.saturating_sub(COVERED_REQUESTS) * REQUEST_BYTES;
        let fits = count <= MAX_UNANSWERED && self.share.borrow_mut().resize(bytes).is_ok();
        if fits {
            self.count.set(count);
        }
        fits
    }

    /// Waits until there is space for another request, and counts it.
    async fn add(&self) {
        while !self.set(self.count.get() + 1) {
            self.shrunk.notified().await;
        }
    }

    fn remove(&self, answered: usize) {
        self.set(self.count.get() - answered);
        self.shrunk.notify_one();
    }
}

/// Reads the IDs of the leases to renew.
async fn read(mut requests: Requests, backlog: &Backlog, ids: UnboundedSender<i64>) -> Result<(), Status> {
    while let Some(Lease { id }) = requests.next().await? {
        backlog.add().await;
        // After a failed renewal, the stream ends with that error.
        let _ = ids.send(id);
    }
    Ok(())
}

impl CallContext<'_> {
    pub(in crate::actors::etcd) async fn keep_alive(self, channel: Channel) -> Result<(), Status> {
        let Channel { requests, responses } = channel;
        let backlog =
            Backlog { count: Cell::new(0), share: RefCell::new(requests.share()), shrunk: Notify::new() };
        let (ids, to_renew) = unbounded_channel();
        let (batches, to_answer) = unbounded_channel();
        // The requests before an invalid one are still answered.
        let reading = async { Ok(read(requests, &backlog, ids).await) };
        let renewing = self.renew_all(to_renew, batches).map(Ok);
        let (end_of_requests, (), ()) =
            try_join3(reading, renewing, self.answer_renewals(to_answer, &backlog, responses)).await?;
        end_of_requests
    }

    /// Renews all leases that were read while the previous batch was in flight.
    async fn renew_all(self, mut ids: UnboundedReceiver<i64>, batches: UnboundedSender<Batch>) {
        loop {
            let mut batch = Vec::new();
            if ids.recv_many(&mut batch, BATCH).await == 0 {
                return;
            }
            let renewed = self.renew(&batch).await;
            let _ = batches.send(renewed.map(|renewed| (batch, renewed)));
        }
    }

    async fn renew(self, ids: &[i64]) -> Result<Renewed, Status> {
        self.check_writable(&Command::RenewMany { leases: Vec::new() }).await?;
        // The gate gets one request for the renewals of all hosts.
        self.account.inspect(|account| {
            account.count(clients::Requests { writes: ids.len() as u64, ..Default::default() })
        });
        let (reply, renewed) = oneshot::channel();
        // If the renewer is restarting, the channel closes.
        let _ = self.gateway.spec.renewer.tell(Renew {
            principal: self.principal.clone(),
            clerk: self.gateway.spec.clerks.get(self.principal, Purpose::Renewals),
            shard: self.keys.shard,
            leases: ids.iter().map(|id| self.keys.lease(*id)).collect(),
            timeout: Some(REQUEST_TIMEOUT),
            reply,
        });
        let mut renewed = renewed.await.map_err(|_| Status::TIMED_OUT)??;
        if renewed.revision == 0 {
            renewed.revision = Box::pin(self.revision()).await?;
        }
        self.gateway.monitored.contact.note_answer();
        self.note_revision(renewed.revision).await;
        Ok(renewed)
    }

    async fn answer_renewals(
        self,
        mut batches: UnboundedReceiver<Batch>,
        backlog: &Backlog,
        responses: Responses,
    ) -> Result<(), Status> {
        while let Some(batch) = batches.recv().await {
            let (ids, Renewed { revision, renewals }) = batch?;
            let mut response = LeaseResponse { header: self.header(revision), id: 0, ttl: 0 };
            for (id, renewal) in ids.iter().zip(renewals) {
                response.id = *id;
                response.ttl = match renewal {
                    // A native lease may be shorter than a second, and 0 means that it has ended.
                    Renewal::TtlMs(ttl_ms) => seconds(ttl_ms).max(1),
                    Renewal::Expired => 0,
                    Renewal::Denied(_) => return Err(Status::PERMISSION_DENIED),
                    _ => return Err(Status::UNEXPECTED),
                };
                responses.send(&response).await?;
            }
            backlog.remove(ids.len());
        }
        Ok(())
    }
}
