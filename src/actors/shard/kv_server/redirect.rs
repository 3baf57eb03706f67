//! Requests that only the leader can serve, but that arrived at another node.

use std::collections::VecDeque;
use std::time::Duration;

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::messages::client::ServerError;

/// How long a request waits for the result of an election, which usually takes less. After that, clients look for the
/// leader themselves.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Requests that wait until the next leader is known. None of them was executed.
#[derive(Default)]
pub(super) struct Redirects {
    /// The requests, with the time of their timeout.
    pub(super) waiting: VecDeque<(Duration, Caller)>,
    /// The time since which this node has known no leader.
    leaderless_since: Option<Duration>,
}

impl KvServer {
    /// Redirects a client whose request was not executed to the leader. During an election the answer waits for the new
    /// leader, so that clients need not try one node after another.
    pub(super) fn redirect(&mut self, caller: Caller) {
        let now = self.replica.clock.now();
        // A leader refuses requests only when it is about to step down.
        let leader = if self.leadership.leads { None } else { self.leadership.leader };
        let expects_a_leader = self.leadership.leads
            || now < self.redirects.leaderless_since.get_or_insert(now).saturating_add(TIMEOUT);
        let is_full = self.redirects.waiting.len() >= self.spec.max_pending_requests;
        if leader.is_some() || !expects_a_leader || is_full {
            return caller.answer(Err(ServerError::NotLeader { leader }));
        }
        self.redirects.waiting.push_back((now + TIMEOUT, caller.not_executed()));
    }

    /// Redirects waiting requests after the role of this node or the known leader has changed.
    pub(super) fn redirect_waiting(&mut self) {
        let leader = self.leadership.leader;
        if leader.is_none() {
            self.redirects.leaderless_since.get_or_insert(self.replica.clock.now());
            return;
        }
        self.redirects.leaderless_since = None;
        for (_, caller) in std::mem::take(&mut self.redirects.waiting) {
            caller.answer(Err(ServerError::NotLeader { leader }));
        }
    }

    /// Answers the requests whose timeout has passed.
    pub(super) fn expire_redirects(&mut self) {
        let now = self.replica.clock.now();
        while let Some((_, caller)) = self.redirects.waiting.pop_front_if(|(due, _)| *due <= now) {
            caller.answer(Err(ServerError::NotLeader { leader: None }));
        }
    }
}
