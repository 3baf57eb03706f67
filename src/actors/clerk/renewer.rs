//! Renews leases for many callers with few calls of a clerk. Every client has a renewer, and so has every etcd port.
//!
//! Renewals of the same user and shard are sent in batches, called *rounds*. A renewal is sent at once if no round is
//! in flight. Otherwise it waits for that round, and shares the next round with all renewals that arrive in the
//! meantime. So one disk sync renews any number of leases. A slow round delays the next one only briefly, so rounds
//! overlap if the replicas are far apart.
//!
//! All state belongs to callers that wait. When the renewer crashes, their reply channels close.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use actix_supervision::{Fair, Port};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::core::renewals::Round;
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::LeaseId;
use crate::messages::call::Action;
use crate::messages::clerk::{Invoke, InvokeAs, Renew};

/// The longest time for which a round delays the next one. A caller learns of its timeout at most this much too late.
const PATIENCE: Duration = Duration::from_millis(100);
/// How long a round delays the next one, per round in flight. The growing delay keeps the number of rounds small while
/// the shard has no leader.
const DELAY_PER_ROUND: Duration = Duration::from_millis(2);
/// The number of commands of a round that are in flight together.
const WINDOW: usize = 512;
/// Messages to handle before the thread's other tasks run.
const MESSAGES_PER_TURN: NonZeroU32 = NonZeroU32::new(256).expect("256 is not zero");

struct Waiter {
    request: Renew,
    deadline: Option<Instant>,
}

impl AsRef<[LeaseId]> for Waiter {
    fn as_ref(&self) -> &[LeaseId] {
        &self.request.leases
    }
}

type QueueId = (Principal, ShardId);

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiter>,
    /// The number of the round that this queue waits for; `None` if the next round can start.
    behind: Option<u64>,
}

/// The actor that batches lease renewals.
pub(crate) struct Renewer {
    /// The waiting renewals, by user and shard. A queue exists only while it waits for a round.
    queues: BTreeMap<QueueId, Queue>,
    rounds: u64,
    in_flight: u32,
    fair: Fair,
}

impl Renewer {
    pub(crate) fn new() -> Renewer {
        Renewer { queues: BTreeMap::new(), rounds: 0, in_flight: 0, fair: Fair::every(MESSAGES_PER_TURN) }
    }

    /// Starts the next round of a queue, unless the queue still waits for a round. `overdue` is the number of a round
    /// that has just ended or has taken too long; the queue stops waiting for that round.
    fn start_round(&mut self, id: QueueId, overdue: Option<u64>, ctx: &mut Context<Self>) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if queue.behind.is_some() && queue.behind != overdue {
            return;
        }
        queue.waiting.retain(|waiter| !waiter.request.reply.is_closed());
        if queue.waiting.is_empty() {
            self.queues.remove(&id);
            return;
        }
        self.rounds += 1;
        let number = Some(self.rounds);
        queue.behind = number;
        let (round, waiters) = Round::take(&mut queue.waiting);
        let delayed = id.clone();
        self.in_flight += 1;
        let delay = PATIENCE.min(DELAY_PER_ROUND * self.in_flight);
        let timer = ctx.run_later(delay, move |renewer, ctx| renewer.start_round(delayed, number, ctx));
        ctx.spawn(run(round, waiters).into_actor(self).map(move |failed, renewer, ctx| {
            ctx.cancel_future(timer);
            renewer.in_flight -= 1;
            if let Some((waiters, error)) = failed {
                renewer.retry_or_fail(&id, waiters, &error);
            }
            renewer.start_round(id, number, ctx);
            renewer.check_invariants();
        }));
    }

    /// Only the end of a round starts the next one, so a queue without a round in flight would wait forever.
    fn check_invariants(&self) {
        assert!(self.queues.len() <= self.in_flight as usize, "each queue must wait for its own round");
    }

    /// Queues the callers of a failed round again, or answers them with its error.
    fn retry_or_fail(&mut self, id: &QueueId, waiters: Vec<Waiter>, error: &ClerkError) {
        let now = Instant::now();
        let can_retry = matches!(error, ClerkError::Maybe | ClerkError::Timeout { .. });
        let queue = self.queues.entry(id.clone()).or_default();
        for waiter in waiters.into_iter().rev() {
            // A round ends at the earliest deadline of its callers.
            if can_retry && waiter.deadline.is_none_or(|deadline| now < deadline) {
                queue.waiting.push_front(waiter);
            } else {
                let _ = waiter.request.reply.send(Err(error.clone()));
            }
        }
    }
}

/// Sends a round and answers its callers. If the round fails, returns the callers and the error instead. The round is
/// cancelled once all its callers have gone.
async fn run(mut round: Round, mut waiters: Vec<Waiter>) -> Option<(Vec<Waiter>, ClerkError)> {
    let Renew { clerk, principal, shard, .. } = &waiters.last().expect("a round has a caller").request;
    let deadline = waiters.iter().filter_map(|waiter| waiter.deadline).min();
    let sent = send(&mut round, clerk.clone(), principal.clone(), *shard, deadline);
    let abandoned = async {
        for waiter in &mut waiters {
            waiter.request.reply.closed().await;
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = sent => outcome,
        () = abandoned => return None,
    };
    if let Err(error) = outcome {
        return Some((waiters, error));
    }
    for Waiter { request, .. } in waiters {
        let _ = request.reply.send(Ok(round.results(&request.leases)));
    }
    None
}

async fn send(
    round: &mut Round,
    clerk: Port<InvokeAs>,
    principal: Principal,
    shard: ShardId,
    deadline: Option<Instant>,
) -> Result<(), ClerkError> {
    // The clerk may be starting. If it takes longer, the round fails, and is repeated until its deadline.
    let _ = timeout(PATIENCE, clerk.up()).await;
    let mut commands = round.commands().into_iter();
    let mut in_flight = VecDeque::new();
    loop {
        for command in commands.by_ref().take(WINDOW - in_flight.len()) {
            let (reply, outcome) = oneshot::channel();
            let deadline = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            let action = Action::Write(command);
            let invoke = Invoke { shard: Some(shard), action, deadline, fail_fast: false, reply };
            // If the clerk is gone, the channel closes.
            let _ = clerk.tell(InvokeAs(invoke, principal.clone().into()));
            in_flight.push_back(outcome);
        }
        let Some(outcome) = in_flight.pop_front() else { return Ok(()) };
        round.record(outcome.await.unwrap_or(Err(ClerkError::Maybe)))?;
    }
}

impl Actor for Renewer {
    type Context = Context<Self>;
}

impl Handler<Renew> for Renewer {
    type Result = ();

    fn handle(&mut self, request: Renew, ctx: &mut Context<Self>) {
        let id = (request.principal.clone(), request.shard);
        let deadline = request.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        self.queues.entry(id.clone()).or_default().waiting.push_back(Waiter { request, deadline });
        self.start_round(id, None, ctx);
        self.check_invariants();
        self.fair.handled(ctx);
    }
}

#[cfg(test)]
mod tests {
    use actix_supervision::ActorSlot;
    use tokio::sync::mpsc;
    use tokio::time::sleep;

    use super::*;
    use crate::logic::access::Login;
    use crate::logic::kv::op::{Command, OpResult, Renewal, Reply};
    use crate::messages::call::Renewed;
    use crate::messages::client::Answer;

    /// Stands in for a clerk, and passes its calls to the test.
    struct Calls(mpsc::UnboundedSender<Invoke>);

    impl Actor for Calls {
        type Context = Context<Self>;
    }

    impl Handler<InvokeAs> for Calls {
        type Result = ();

        fn handle(&mut self, InvokeAs(call, _): InvokeAs, _: &mut Context<Self>) {
            self.0.send(call).expect("the test runs");
        }
    }

    struct Rig {
        renewer: actix::Addr<Renewer>,
        clerk: Port<InvokeAs>,
        calls: mpsc::UnboundedReceiver<Invoke>,
    }

    fn lease(revision: u64) -> LeaseId {
        LeaseId { shard: ShardId(1), revision }
    }

    impl Rig {
        fn renew(
            &self,
            user: &str,
            number: u64,
            seconds: u64,
        ) -> oneshot::Receiver<Result<Renewed, ClerkError>> {
            let (reply, renewed) = oneshot::channel();
            self.renewer.do_send(Renew {
                principal: Principal::User(Login::new(user, "")),
                clerk: self.clerk.clone(),
                shard: ShardId(1),
                leases: vec![lease(number)],
                timeout: Some(Duration::from_secs(seconds)),
                reply,
            });
            renewed
        }

        /// Returns the next call, which must renew these leases together.
        async fn joint(&mut self, numbers: &[u64]) -> Invoke {
            let call = self.calls.recv().await.expect("the clerk runs");
            let Action::Write(Command::RenewMany { leases }) = &call.action else { panic!("{call:?}") };
            assert_eq!(leases.iter().map(|lease| lease.revision).collect::<Vec<_>>(), numbers);
            call
        }
    }

    fn answer(call: Invoke, result: OpResult) {
        call.reply.send(Ok(Answer::Kv(Reply { revision: 1, result }))).expect("the renewer waits");
    }

    fn with_rig(test: impl AsyncFnOnce(Rig)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime"), async {
            let ((sender, calls), slot) = (mpsc::unbounded_channel(), ActorSlot::new("clerk"));
            let clerk = Calls(sender).start();
            slot.set(clerk.clone());
            test(Rig { renewer: Renewer::new().start(), clerk: slot.port(), calls }).await;
        });
    }

    #[test]
    fn the_renewals_of_a_user_that_wait_for_a_round_share_the_next_one() {
        with_rig(async |mut rig| {
            let _waiting = [rig.renew("ann", 1, 9), rig.renew("ann", 3, 9), rig.renew("ann", 2, 9)];
            let (duplicate, _other) = (rig.renew("ann", 3, 9), rig.renew("bob", 4, 9));
            drop(rig.renew("ann", 5, 9));
            let (first, _of_bob) = (rig.joint(&[1]).await, rig.joint(&[4]).await);
            answer(first, OpResult::Renewed(vec![Renewal::TtlMs(1)]));
            answer(rig.joint(&[2, 3]).await, OpResult::Renewed(vec![Renewal::Expired, Renewal::TtlMs(3)]));
            assert_eq!(duplicate.await.expect("an answer").expect("renewed").renewals, [Renewal::TtlMs(3)]);
        });
    }

    #[test]
    fn each_caller_has_its_own_timeout_and_cancels_its_round_by_leaving() {
        with_rig(async |mut rig| {
            let (_stuck, hasty, patient) = (rig.renew("", 1, 60), rig.renew("", 2, 1), rig.renew("", 3, 60));
            let (_unanswered, both) = (rig.joint(&[1]).await, rig.joint(&[2, 3]).await);
            assert_eq!(both.deadline, Some(Duration::from_secs(1) - DELAY_PER_ROUND));
            sleep(Duration::from_secs(1)).await;
            let timeout = ClerkError::Timeout { maybe: true, cause: "no leader".to_owned() };
            both.reply.send(Err(timeout.clone())).expect("the renewer waits");
            assert_eq!(hasty.await, Ok(Err(timeout)));
            // The clerk crashes.
            drop(rig.joint(&[3]).await);
            let mut again = rig.joint(&[3]).await;
            drop(patient);
            again.reply.closed().await;
        });
    }
}
