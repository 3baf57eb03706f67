//! The calls in progress.

use std::time::Duration;

use super::call::CallId;
use super::endpoints::EndpointId;
use crate::logic::access::Principal;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, LeaseId, Stamp};
use crate::messages::call::Action;

/// The maximum number of times that the attempt timeout is doubled.
const MAX_DOUBLINGS: u32 = 3;

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// A caller.
    Caller(CallId),
    /// The clerk itself, to open a session.
    Open,
    /// The clerk itself, to renew a session.
    KeepAlive,
}

/// The state of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Waiting for the number of shards, which determines the shard of the call.
    Unrouted,
    /// Waiting for a sequence number in a session.
    Unstamped,
    /// A long read that waits for its turn.
    Queued { since: Duration },
    /// Waiting for a node to send it to.
    Ready,
    /// Sent, without a response yet.
    Sent { to: EndpointId, at: Duration },
    /// Waiting for the next attempt.
    Pausing { until: Duration },
}

/// A call in progress.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) owner: Owner,
    /// On whose behalf the call is made.
    pub(super) principal: Principal,
    /// The shard of the call; meaningless while the state is `Unrouted`.
    pub(super) shard: ShardId,
    pub(super) action: Action,
    /// The time at which the call times out.
    pub(super) deadline: Option<Duration>,
    /// See [`Call::fail_fast`](super::call::Call::fail_fast).
    pub(super) fail_fast: bool,
    pub(super) state: State,
    /// For how long the server may delay the response (long polling).
    pub(super) server_wait: Duration,
    /// The number of attempts. The count saturates; after that, old attempts cannot be told from the newest one.
    pub(super) attempts: u16,
    /// The number of attempts that a server has answered without executing them.
    declined: u16,
    /// The number of attempts in a row that a responsive leader did not answer in time. Each doubles the time until
    /// the next one, because copies of a command delay an overloaded leader even more.
    pub(super) overdue: u32,
    /// The extra time granted to the current attempt, because its node is slow but still alive.
    pub(super) grace: Duration,
    /// Whether the call is a long read that has left the queue, and counts towards its shard's limit of such reads.
    pub(super) has_turn: bool,
    /// Whether the call is a scan whose node was silent at the last check.
    pub(super) was_silent: bool,
    /// Whether an earlier attempt may have been executed.
    pub(super) unknown: bool,
    /// Whether the call is sent in a session, unless the clerk is stateless.
    pub(super) needs_session: bool,
    /// The session and the sequence number of the call, once assigned.
    pub(super) stamp: Option<(LeaseId, u64)>,
    /// The fixed acknowledgement that all further attempts carry. Set when the clerk stops using the call's session.
    pub(super) last_ack: Option<u64>,
    /// See [`Clerk::call_with_receipt`](super::Clerk::call_with_receipt).
    pub(super) wants_receipt: bool,
    /// The stamp that the caller has supplied from its own session. It takes the place of `stamp`.
    pub(super) own_stamp: Option<Stamp>,
    /// The number of pauses of this call.
    pub(super) pauses: u32,
    /// The number of consecutive nodes that did not host the shard.
    pub(super) not_hosting: usize,
    /// The last failure, which explains a timeout. Empty if there was none.
    pub(super) last_error: String,
    /// Whether the last failure was a `Busy` response. The same limit probably delays the current attempt, too.
    pub(super) was_busy: bool,
}

impl Pending {
    pub(super) fn new(owner: Owner, shard: ShardId, action: Action, deadline: Option<Duration>) -> Self {
        // A closed store cannot open a session, and the steps of a load detect their own duplicates. Batched renewals
        // are safe to repeat, and must not wait for room in the session window.
        let needs_session = match &action {
            Action::Write(Command::Load { .. } | Command::Succession(_) | Command::RenewMany { .. }) => false,
            action => matches!(action, Action::Write(_)) && owner != Owner::Open && !action.only_reads(),
        };
        Pending {
            needs_session,
            owner,
            principal: Principal::Node,
            shard,
            action,
            deadline,
            fail_fast: false,
            state: State::Ready,
            server_wait: Duration::ZERO,
            attempts: 0,
            declined: 0,
            overdue: 0,
            grace: Duration::ZERO,
            has_turn: false,
            was_silent: false,
            unknown: false,
            stamp: None,
            last_ack: None,
            wants_receipt: false,
            own_stamp: None,
            pauses: 0,
            not_hosting: 0,
            last_error: String::new(),
            was_busy: false,
        }
    }

    /// Records that an attempt was not executed. If that is true of all attempts, the outcome is known again, even
    /// after a timeout. Such late refusals are common when the store is nearly full, because its leader then throttles
    /// writes.
    pub(super) fn note_declined(&mut self) {
        self.declined = self.declined.saturating_add(1);
        if self.declined == self.attempts && self.attempts < u16::MAX {
            self.unknown = false;
        }
    }

    /// Whether the store recognizes a retry.
    pub(super) fn has_stamp(&self) -> bool {
        self.stamp.is_some() || self.own_stamp.is_some()
    }

    /// Whether the change may have taken effect, or may still do so.
    pub(super) fn may_take_effect(&self) -> bool {
        self.action.has_effect() && (self.unknown || matches!(self.state, State::Sent { .. }))
    }

    /// Returns the time of the next timeout or retry.
    pub(super) fn due(&self, attempt_timeout: Duration) -> Option<Duration> {
        let own = match self.state {
            // A scan is checked after each half of the timeout: it takes two checks to find that its node is silent.
            State::Sent { at, .. } if self.action.is_scan() => {
                Some(at.saturating_add(attempt_timeout / 2 + self.grace))
            }
            State::Sent { at, .. } => {
                let timeout = attempt_timeout.saturating_mul(1 << self.overdue.min(MAX_DOUBLINGS));
                Some(at.saturating_add(timeout).saturating_add(self.server_wait + self.grace))
            }
            State::Pausing { until } => Some(until),
            State::Unrouted | State::Unstamped | State::Queued { .. } | State::Ready => None,
        };
        [own, self.deadline].into_iter().flatten().min()
    }
}

/// Returns the ID of a request: the serial number of the call and the number of the attempt. So a response to an
/// earlier attempt is still matched to its call, and can be distinguished from a response to the newest one.
pub(super) fn request_id(serial: u64, attempt: u16) -> u64 {
    serial << 16 | u64::from(attempt)
}

/// Splits a [`request_id`] into its parts.
pub(super) fn parse_request_id(id: u64) -> (u64, u16) {
    (id >> 16, id as u16)
}
