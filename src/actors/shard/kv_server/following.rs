//! Linearizable reads at a follower or learner (Raft dissertation, section 6.4). The replica asks the leader for one
//! read index for all waiting reads, and executes them once it has applied that index. If either step takes too long,
//! the replica redirects the reads to the leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::reading::ReadBatch;
use super::{Caller, Kind, KvServer};
use crate::logic::ids::{Index, LogPosition};
use crate::logic::kv::op::Op;
use crate::messages::client::{Answer, RequestBody, Response};
use crate::messages::reads::LeaderCommitted;
use crate::messages::shard::ProposalError;

/// How long reads wait for the read index. This timeout plus [`MAX_LAG`] is shorter than a client's attempt timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long reads then wait for the replica to apply the read index.
const MAX_LAG: Duration = Duration::from_millis(200);

/// How long a follower accepts polls without a new read index, after it has applied one.
const CURRENT_FOR: Duration = Duration::from_secs(1);

/// The reads that wait at a follower.
#[derive(Default)]
pub(super) struct Following {
    /// The channel for the leader's answers; `None` until the actor has started.
    answers: Option<UnboundedSender<Response>>,
    /// Batches that wait for their read index, by the ID of the request, with the time of their timeout.
    asking: BTreeMap<u64, (Duration, ReadBatch)>,
    /// Batches that wait until their read index is applied, in the order of their timeouts.
    behind: VecDeque<(Duration, Index, ReadBatch)>,
    pub(super) applied: Index,
    /// A read index that was not applied in time. Until the replica applies it, reads are redirected at once.
    missed: Index,
    pub(super) current_until: Duration,
    /// The latest log time that the present leader has reported.
    pub(super) leader_time_ms: u64,
}

impl Following {
    pub(super) fn batches(&self) -> usize {
        self.asking.len() + self.behind.len()
    }

    /// Returns the number of reads that wait for their read index, and the number that wait until it is applied.
    pub(super) fn reads(&self) -> (usize, usize) {
        let asking = self.asking.values().map(|(_, batch)| batch.len()).sum();
        (asking, self.behind.iter().map(|(_, _, batch)| batch.len()).sum())
    }
}

impl KvServer {
    pub(super) fn listen_to_leader(&mut self, ctx: &mut Context<Self>) {
        let (sender, mut answers) = unbounded_channel();
        self.following.answers = Some(sender);
        ctx.add_stream(futures_util::stream::poll_fn(move |cx| answers.poll_recv(cx)));
    }

    /// Whether this follower can try to serve a read. Only the leader keeps reads that wait for a deletion.
    pub(super) fn can_follow(&self, caller: &Caller, op: &Op) -> bool {
        self.leadership.leader.is_some()
            && !self.has_missed_a_read()
            && (caller.kind() == Kind::Read || matches!(op, Op::Changes(_)))
            && self.check_history(op).is_ok()
    }

    pub(super) fn has_missed_a_read(&self) -> bool {
        self.following.applied < self.following.missed
    }

    pub(super) fn was_current_lately(&self) -> bool {
        self.replica.clock.now() < self.following.current_until
    }

    /// Asks the leader for a read index. Returns the ID of the request, if it was sent.
    pub(super) fn request_read_index(&self) -> Option<u64> {
        let router = &self.replica.router;
        let is_confirmed = !router.context.trust.is_unconfirmed(self.replica.shard);
        let witness = self.spec.witness.lock().filter(|_| is_confirmed);
        let request = witness.map_or(RequestBody::ReadIndex, RequestBody::WitnessedReadIndex);
        router.ask(
            self.leadership.leader?,
            None,
            self.replica.shard,
            request,
            self.following.answers.as_ref()?,
        )
    }

    /// Asks the leader for the read index of a batch.
    pub(super) fn ask_leader(&mut self, batch: ReadBatch) {
        let router = &self.replica.router;
        // A batch from the time when this replica led may have requests that only a leader can answer.
        let may_ask = batch.followers.is_empty() && !router.context.trust.is_unconfirmed(self.replica.shard);
        let asked = if may_ask { self.request_read_index() } else { None };
        let Some(id) = asked else { return self.refuse_reads(batch, ProposalError::NotLeader) };
        self.reads.confirming += batch.len();
        self.following.asking.insert(id, (self.replica.clock.now() + ANSWER_TIMEOUT, batch));
    }

    fn stop_asking(&mut self, id: u64) -> Option<ReadBatch> {
        let (_, batch) = self.following.asking.remove(&id)?;
        self.replica.router.forget(id);
        self.reads.confirming -= batch.len();
        Some(batch)
    }

    fn handle_answer(&mut self, Response { id, result }: Response) {
        if self.checking.request == Some(id)
            && let Ok(Answer::ReadIndex { commit, .. }) = result
        {
            return self.continue_check(commit);
        }
        let Some(batch) = self.stop_asking(id) else { return };
        let Ok(Answer::ReadIndex { commit, time_ms }) = result else {
            return self.refuse_reads(batch, ProposalError::NotLeader);
        };
        let following = &mut self.following;
        following.leader_time_ms = following.leader_time_ms.max(time_ms);
        if commit.index <= following.applied || mutant!(FollowerReadsWithoutWaiting) {
            return self.execute_as_follower(batch);
        }
        following.behind.push_back((self.replica.clock.now() + MAX_LAG, commit.index, batch));
        self.pass_on_commit(commit);
    }

    /// Tells the Raft peer what a read index shows to be committed.
    pub(super) fn pass_on_commit(&self, commit: LogPosition) {
        // If the Raft peer has ended, this actor is about to be stopped, too.
        let _ = self.spec.commits.tell(LeaderCommitted(commit));
    }

    fn execute_as_follower(&mut self, batch: ReadBatch) {
        self.following.current_until = self.replica.clock.now() + CURRENT_FOR;
        self.send_to_applier(batch, self.following.applied);
    }

    /// Executes the reads whose index is now applied.
    pub(super) fn catch_up(&mut self, applied: Index) {
        self.following.applied = applied;
        while let Some((_, _, batch)) = self.following.behind.pop_front_if(|(_, index, _)| *index <= applied)
        {
            self.execute_as_follower(batch);
        }
    }

    /// Stops waiting for the former leader. The reads join the next batch.
    pub(super) fn leave_leader(&mut self) {
        self.following.leader_time_ms = 0;
        self.following.current_until = Duration::ZERO;
        while let Some((&id, _)) = self.following.asking.first_key_value() {
            let batch = self.stop_asking(id).expect("the request has a batch");
            self.reads.linearizable.append(batch);
        }
    }

    /// Redirects the reads that have waited too long.
    pub(super) fn expire_following(&mut self) {
        let now = self.replica.clock.now();
        while let Some((&id, _)) = self.following.asking.first_key_value().filter(|(_, (due, _))| *due <= now)
        {
            let batch = self.stop_asking(id).expect("the request has a batch");
            self.refuse_reads(batch, ProposalError::NotLeader);
        }
        while let Some((_, index, batch)) = self.following.behind.pop_front_if(|(due, ..)| *due <= now) {
            self.following.missed = index;
            self.refuse_reads(batch, ProposalError::NotLeader);
        }
    }
}

impl StreamHandler<Response> for KvServer {
    fn handle(&mut self, answer: Response, _: &mut Self::Context) {
        self.handle_answer(answer);
        self.flush_reads();
        self.check_invariants();
    }
}
