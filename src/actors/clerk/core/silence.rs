//! Finds the successor of a silent leader, without waiting until the attempts time out.
//!
//! While a node has outstanding requests and answers none, the clerk sends *inquiries* to the other nodes: it asks for
//! the usage of the shard. That request is cheap, every user may send it, and only a leader answers it. A follower
//! names its leader instead, and during an election waits for the result first.
//!
//! If the silent node still leads, it is probably just slow, and its calls keep waiting: retries would delay the node
//! even more, and a write without a session would lose its result. The other possibility is that the connection loses
//! all packets, which a test of the connection detects; see `relays`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::call::Destination;
use super::endpoints::EndpointId;
use super::pending::{Owner, Pending, State, request_id};
use super::state::{Clerk, Output};
use crate::logic::ids::ShardId;
use crate::messages::admin::AdminRequest;
use crate::messages::call::Action;
use crate::messages::client::{Answer, Request, RequestBody, ServerError};

/// How long a node may be silent before the other nodes are asked. A busy node answers sooner than this, and an
/// election takes longer.
pub(super) const SILENCE: Duration = Duration::from_millis(200);

/// The time between two inquiries about a shard. The interval grows if more than `SHARDS_PER_INTERVAL` shards wait.
const INTERVAL: Duration = Duration::from_millis(40);
const SHARDS_PER_INTERVAL: usize = 8;

/// The extra time that a call waits for a slow leader, in attempt timeouts. After that the request is sent again, in
/// case it was lost.
const GRACE_TIMEOUTS: u32 = 15;

/// The last inquiry about the leader of a shard.
#[derive(Debug)]
pub(super) struct Inquiry {
    silent: EndpointId,
    next_at: Duration,
    /// Nodes may name each other, so an inquiry follows only one hint.
    has_followed_hint: bool,
}

/// Asks a node whether it leads `shard`. The request ID uses the serial number 0, which no call has, and encodes the
/// shard in place of the attempt number.
fn ask(shard: ShardId, to: EndpointId, out: &mut Output) {
    if let Ok(number) = u16::try_from(shard.0 + 1) {
        let body = RequestBody::Admin(AdminRequest::Usage);
        out.send.push((to, Request { id: request_id(0, number), shard, body }));
    }
}

impl Clerk {
    /// Notes that a long request to an endpoint, or a long response, has made progress.
    pub(crate) fn note_transfer(&mut self, now: Duration, endpoint: EndpointId) {
        self.endpoints.note_transfer(endpoint, now);
    }

    /// Extends an overdue attempt if its node is slow but still alive. Returns whether the attempt was extended.
    pub(super) fn extends_attempt(&mut self, serial: u64) -> bool {
        let Some(pending) = self.pending.get_mut(&serial) else { return false };
        let State::Sent { to, .. } = pending.state else { return false };
        let timeout = self.options.attempt_timeout;
        let recently = self.now.saturating_sub(timeout);
        let still_leads = is_for_store_of_leader(&pending.action)
            && pending.grace < timeout.saturating_mul(GRACE_TIMEOUTS)
            && self.shards.get(&pending.shard).is_some_and(|shard| shard.route.heard_since(to, recently));
        if !still_leads && !self.endpoints.has_transferred_since(to, recently) {
            return false;
        }
        pending.grace += timeout / 2;
        if let Some(due) = pending.due(timeout) {
            self.wake_by(due);
        }
        true
    }

    /// Asks for the leaders of the shards whose calls wait for a silent node.
    pub(super) fn inquire(&mut self, out: &mut Output) {
        let mut owing = BTreeMap::new();
        for pending in self.pending.values() {
            if let State::Sent { to, at } = pending.state
                && is_for_store_of_leader(&pending.action)
            {
                let since = self.endpoints.silent_since(to, at + pending.server_wait);
                let first = owing.entry(pending.shard).or_insert((since, to));
                *first = (since, to).min(*first);
            }
        }
        let waiting = owing.values().filter(|(since, _)| *since + SILENCE <= self.now).count();
        let next_at = self.now + INTERVAL * waiting.div_ceil(SHARDS_PER_INTERVAL) as u32;
        for (shard, (since, silent)) in owing {
            let inquiry = &mut self.shards.entry(shard).or_default().inquiry;
            let due = inquiry.as_ref().map_or(Duration::ZERO, |last| last.next_at).max(since + SILENCE);
            if self.now < due {
                self.wake_by(due);
                continue;
            }
            *inquiry = Some(Inquiry { silent, next_at, has_followed_hint: false });
            let other = self.rng.choice(Vec::from_iter(self.endpoints.up().filter(|to| *to != silent)));
            ask(shard, other.unwrap_or(silent), out);
            if other.is_some() && self.endpoints.begin_test(silent, since, self.now) {
                ask(shard, silent, out);
            }
            self.wake_by(next_at);
        }
    }

    /// Retries the calls that wait on a stalled connection, except for calls whose result a retry could lose.
    pub(super) fn leave_stalled(&mut self, stalled: EndpointId, out: &mut Output) {
        let is_stuck = |pending: &Pending| {
            matches!(pending.state, State::Sent { to, .. } if to == stalled)
                && (can_move(pending) || matches!(pending.action, Action::Read { .. }))
        };
        for serial in self.serials(is_stuck) {
            self.no_response(serial, stalled, out);
        }
    }

    /// Handles the response to [`ask`] with this number.
    pub(super) fn on_inquiry(
        &mut self,
        number: u16,
        from: EndpointId,
        result: Result<Answer, ServerError>,
        out: &mut Output,
    ) {
        let id = ShardId(u32::from(number) - 1);
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let Some(inquiry) = &mut shard.inquiry else { return };
        let silent = inquiry.silent;
        let leader = match result {
            Ok(_) => Some(from),
            Err(ServerError::NotLeader { leader: Some(node) }) => self.endpoints.of_node(node),
            Err(_) => None,
        };
        if leader == Some(silent) && self.endpoints.is_up(silent) {
            // The other calls need not wait until a slow probe is answered.
            shard.route.confirm_leader(silent, self.now);
            if let Some(node) = self.endpoints.node(silent) {
                self.seek(node);
            }
            return self.flush(id, out);
        }
        if from == silent || !self.endpoints.is_up(from) {
            return;
        }
        match result {
            Err(ServerError::NotLeader { leader: Some(node) }) => {
                if let Some(named) = self.endpoints.of_node(node)
                    && !std::mem::replace(&mut inquiry.has_followed_hint, true)
                {
                    ask(id, named, out);
                }
                self.seek(node);
            }
            Err(_) => {}
            Ok(_) => {
                shard.route.replace_leader(silent, from, self.now);
                let is_stuck = |pending: &Pending| {
                    pending.shard == id
                        && matches!(pending.state, State::Sent { to, .. } if to == silent)
                        && can_move(pending)
                };
                for serial in self.serials(is_stuck) {
                    self.no_response(serial, silent, out);
                }
                self.flush(id, out);
            }
        }
    }
}

/// Whether the action reads or writes the store at the leader. Other requests to a leader, such as the polls of
/// MapReduce workers, take long even if the leader is healthy.
fn is_for_store_of_leader(action: &Action) -> bool {
    matches!(action, Action::Read { .. } | Action::Write(_)) && action.destination() == Destination::Leader
}

/// Whether a retry at another leader gives the call a definite result. A write without a session must instead wait for
/// the answer to its original request.
fn can_move(pending: &Pending) -> bool {
    let action = &pending.action;
    is_for_store_of_leader(action)
        && (pending.has_stamp() || pending.owner == Owner::Open || action.is_urgent() || !action.has_effect())
}
