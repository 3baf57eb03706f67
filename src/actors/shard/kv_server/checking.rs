//! Checks whether this replica lags behind the leader, and notifies the actors that depend on the replica. In a
//! *check*, a follower requests a read index and measures how long it takes to apply it. [`Lag`] makes the decisions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Handler;
use tokio::sync::mpsc::UnboundedSender;

use super::KvServer;
use super::reading::READ_BATCH;
use crate::logic::ids::LogPosition;
use crate::logic::requests::lag::{Lag, LagState};
use crate::messages::shard::{FollowLeader, PeerMessage, ReplicaView};

/// The ID of the barriers with which a leader checks that a majority answers. No batch of reads has it.
pub(super) const CHECK_BARRIER: u64 = READ_BATCH;

#[derive(Default)]
pub(super) struct Checking {
    lag: Lag,
    /// See [`ReplicaView::answers`].
    answers: u64,
    /// The ID of the unanswered request for a read index.
    pub(super) request: Option<u64>,
    /// The actors of this node that subscribe to the replica's view. `view` is the last value that they were sent.
    subscribers: Vec<UnboundedSender<ReplicaView>>,
    view: ReplicaView,
}

impl KvServer {
    /// Runs about once a second, and after each change of the leader.
    pub(super) fn check_lag(&mut self) {
        let now = self.replica.clock.now();
        let has_watchers = self.spec.watch_counts.waiting.load(Ordering::Relaxed) > 0;
        // An etcd port must know at all times whether the leader answers.
        let has_port = !self.checking.subscribers.is_empty();
        let is_in_use = has_watchers || self.has_missed_a_read() || has_port;
        if self.leadership.leads && has_port {
            // If the Raft peer has ended, this actor is about to be stopped, too.
            let _ = self.replica.peer.tell(PeerMessage::ReadBarrier { id: CHECK_BARRIER, lease: false });
        }
        if self.leadership.leads {
            self.checking.lag = Lag::none();
        } else if self.leadership.leader.is_some() && self.checking.lag.tick(now, is_in_use) {
            self.forget_check();
            self.checking.request = self.request_read_index();
        }
        if let Some(traffic) = self.leadership.leader.and_then(|leader| self.replica.router.traffic(leader)) {
            self.checking.lag.note_backlog(traffic.backlog(), now);
        }
        if self.checking.lag.is_overdue(now) {
            // The next poll of each client needs a read index, and so goes to the leader.
            self.following.current_until = Duration::ZERO;
            self.end_polls();
        }
        self.publish_view();
    }

    fn forget_check(&mut self) {
        if let Some(id) = self.checking.request.take() {
            self.replica.router.forget(id);
        }
    }

    pub(super) fn check_with_new_leader(&mut self) {
        self.forget_check();
        self.checking.lag.leave_leader();
        self.check_lag();
    }

    /// Handles the read index that the leader has returned for a lag check.
    pub(super) fn continue_check(&mut self, commit: LogPosition) {
        self.checking.request = None;
        self.checking.answers += 1;
        // If the leader's uplink is slow, the append that carries the commit index queues behind later entries. A
        // replica that already has the entry would then fail its check, and its watchers would move to the leader,
        // adding load to that uplink. So pass the commit position to the Raft peer directly.
        if commit.index > self.following.applied
            && !self.replica.context().trust.is_unconfirmed(self.replica.shard)
        {
            self.pass_on_commit(commit);
        }
        self.checking.lag.note_index(commit.index);
        self.end_check_if_applied();
    }

    pub(super) fn pass_check_barrier(&mut self) {
        self.checking.answers += 1;
        self.publish_view();
    }

    pub(super) fn end_check_if_applied(&mut self) {
        self.checking.lag.note_applied(self.following.applied, self.replica.clock.now());
        self.publish_view();
    }

    fn publish_view(&mut self) {
        let waits_for_disk = || {
            let lags = self.replica.context().health.lags(self.replica.shard);
            lags.is_disk_late() || lags.is_blocked()
        };
        let lag_state = if self.leadership.leads || self.leadership.leader.is_some() {
            self.checking.lag.state(self.replica.clock.now(), waits_for_disk)
        } else {
            LagState::Stuck
        };
        let view = ReplicaView { leadership: self.leadership, lag_state, answers: self.checking.answers };
        if std::mem::replace(&mut self.checking.view, view) != view {
            self.checking.subscribers.retain(|subscriber| subscriber.send(view).is_ok());
        }
    }
}

impl Handler<FollowLeader> for KvServer {
    type Result = ();

    fn handle(&mut self, FollowLeader(subscriber): FollowLeader, _: &mut Self::Context) {
        self.checking.subscribers.retain(|subscriber| !subscriber.is_closed());
        if subscriber.send(self.checking.view).is_ok() {
            self.checking.subscribers.push(subscriber);
        }
    }
}
