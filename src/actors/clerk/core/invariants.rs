//! What holds between two inputs of a clerk. A call is in several tables at once, and a call that one of them has lost
//! would wait forever.

use super::call::Destination;
use super::pending::{Owner, Pending, State};
use super::state::{Clerk, Shard};
use crate::logic::ids::ShardId;
use crate::logic::invariants::should_recount;

impl Clerk {
    pub(super) fn check_invariants(&self) {
        assert!(self.queued <= self.pending.len(), "a queued read must be in progress");
        // Each shard has its own pass over the calls.
        if !should_recount(self.pending.len() * self.shards.len().div_ceil(4).max(1) + self.shards.len()) {
            return;
        }
        assert_eq!(
            self.reads,
            self.count(|call| call.action.is_prompt_read()),
            "reads must count the prompt reads"
        );
        assert_eq!(
            self.queued,
            self.count(|call| matches!(call.state, State::Queued { .. })),
            "queued must count the queued reads"
        );
        for (endpoint, in_flight) in self.endpoints.in_flight() {
            let sent = self.count(|call| matches!(call.state, State::Sent { to, .. } if to == endpoint));
            assert_eq!(in_flight, sent, "an endpoint must count the requests that it has not answered");
        }
        for due in self.pending.values().filter_map(|call| call.due(self.options.attempt_timeout)) {
            assert!(
                self.wake.is_some_and(|wake| wake <= due),
                "the clerk must wake for each deadline and retry"
            );
        }
        for (id, shard) in &self.shards {
            self.check_shard(*id, shard);
        }
    }

    fn check_shard(&self, id: ShardId, shard: &Shard) {
        let calls = || self.pending.iter().filter(|(_, call)| call.shard == id);
        let serials = |state| calls().filter(move |(_, call)| call.state == state).map(|(serial, _)| serial);
        let for_leader = |serial: &&u64| self.pending[serial].action.destination() == Destination::Leader;
        assert!(
            shard.ready.iter().eq(serials(State::Ready).filter(for_leader)),
            "ready must list the calls that wait for the leader"
        );
        assert!(
            shard.unstamped.iter().eq(serials(State::Unstamped)),
            "unstamped must list the calls that wait for a sequence number"
        );
        assert_eq!(
            shard.turns,
            calls().filter(|(_, call)| call.has_turn).count(),
            "turns must count the running long reads"
        );
        for (owner, is_running) in [(Owner::Open, shard.opening), (Owner::KeepAlive, shard.renewing)] {
            let requests = calls().filter(|(_, call)| call.owner == owner).count();
            assert_eq!(
                requests,
                usize::from(is_running),
                "a session has one request at a time to open or renew it"
            );
        }
        // A number without a call would stop the acknowledgements, and the session's window would fill up.
        if let Some(session) = shard.session.as_ref().filter(|_| !mutant!(NewNumberPerRetry)) {
            let stamped = calls().filter(|(_, call)| call.stamp.is_some_and(|(id, _)| id == session.id()));
            assert_eq!(
                session.incomplete(),
                stamped.count(),
                "each incomplete sequence number must have one call"
            );
        }
    }

    /// Returns the number of calls in progress that belong to callers.
    pub(crate) fn calls(&self) -> usize {
        self.count(|call| matches!(call.owner, Owner::Caller(_)))
    }

    fn count(&self, matches: impl Fn(&Pending) -> bool) -> usize {
        self.pending.values().filter(|call| matches(call)).count()
    }
}
