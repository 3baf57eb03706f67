//! Turns calls into requests: assigns sequence numbers, chooses the node, and sends.

use std::time::Duration;

use super::ClerkError;
use super::backoff;
use super::call::{Call, Destination, Stamping};
use super::endpoints::EndpointId;
use super::pending::{Owner, Pending, State, request_id};
use super::silence::SILENCE;
use super::state::{Clerk, Output, Shard};
use crate::logic::access::Principal;
use crate::logic::features::LOCK_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::LockKeys;
use crate::logic::kv::op::{Command, LeaseId, OpResult, Reply, Stamp};
use crate::messages::call::{Action, Outcome};
use crate::messages::client::{Answer, Request, RequestBody};

impl Clerk {
    pub(super) fn on_call(&mut self, call: Call, principal: Principal, stamping: Stamping, out: &mut Output) {
        if let Err(error) = self.check_room(&call) {
            return out.done.push((call.id, Err(error)));
        }
        if let Some(reason) = call.action.invalid_reason() {
            return out.done.push((call.id, Err(ClerkError::Invalid(reason.to_owned()))));
        }
        let shard = match call.shard {
            Some(shard) => Ok(Some(shard)),
            None => call.action.shard(self.sharding),
        };
        let shard = match shard {
            Ok(shard) => shard,
            Err(error) => return out.done.push((call.id, Err(error))),
        };
        let deadline = call.deadline.map(|after| self.now.saturating_add(after));
        if let Some(at) = deadline {
            self.wake_by(at);
        }
        let mut pending =
            Pending::new(Owner::Caller(call.id), shard.unwrap_or(ShardId::SYSTEM), call.action, deadline);
        pending.fail_fast = call.fail_fast;
        pending.principal = principal;
        pending.wants_receipt = stamping == Stamping::WithReceipt;
        if let Stamping::Own(stamp) = stamping {
            pending.own_stamp = Some(stamp);
            pending.needs_session = false;
        }
        if shard.is_none() {
            pending.state = State::Unrouted;
        }
        let serial = self.admit(pending);
        if let Some(shard) = shard {
            self.enqueue(serial, out);
            self.flush(shard, out);
        }
    }

    /// Records the number of shards, which never changes, and resumes the calls that waited for it.
    pub(super) fn learn_sharding(&mut self, shards: u32, out: &mut Output) {
        if self.sharding.is_some() || shards == 0 {
            return;
        }
        self.sharding = Some(Sharding::new(shards));
        for serial in self.serials(|pending| pending.state == State::Unrouted) {
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            match pending.action.shard(self.sharding) {
                Ok(shard) => {
                    pending.shard = shard.expect("the number of shards is known");
                    self.enqueue(serial, out);
                }
                Err(error) => self.finish(serial, Err(error), out),
            }
        }
    }

    fn admit(&mut self, pending: Pending) -> u64 {
        let serial = self.next_serial;
        self.next_serial += 1;
        self.reads += usize::from(pending.action.is_prompt_read());
        self.pending.insert(serial, Box::new(pending));
        serial
    }

    /// Queues a new or retried call. Calls that need neither the leader nor a turn are sent immediately if possible;
    /// the others are sent by the next [`flush`](Self::flush) of their shard.
    pub(super) fn enqueue(&mut self, serial: u64, out: &mut Output) {
        self.set_idle_state(serial, State::Ready);
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        if pending.action.is_long_read() && !pending.has_turn {
            pending.state = State::Queued { since: self.now };
            self.shards.entry(pending.shard).or_default().queued.insert(serial);
            self.queued += 1;
            return;
        }
        if pending.action.destination() != Destination::Leader {
            return self.send_direct(serial, out);
        }
        let shard = self.shards.entry(pending.shard).or_default();
        let current = shard.session.as_ref().map(|session| session.id());
        if pending.stamp.is_some_and(|(session, _)| Some(session) != current) && pending.last_ack.is_none() {
            // Its session has ended, so copies in flight can no longer take effect.
            if pending.stamp.is_some_and(|(session, _)| pending.action.targets_session(session)) {
                let ended = Reply { revision: 0, result: OpResult::Done };
                return self.finish(serial, Ok(Answer::Kv(ended)), out);
            }
            if pending.unknown && !mutant!(RetriesInNewSession) {
                return self.finish(serial, Err(ClerkError::Maybe), out);
            }
            pending.stamp = None;
        }
        if pending.needs_session && pending.stamp.is_none() && !self.options.stateless {
            pending.state = State::Unstamped;
            shard.unstamped.insert(serial);
        } else if let Some(leader) = shard.route.leader(&self.endpoints)
            && pending.action.is_urgent()
        {
            // The node accepts some urgent requests beyond its limit of requests in flight.
            self.transmit(serial, leader, out);
        } else {
            shard.ready.insert(serial);
        }
    }

    pub(super) fn flush_all(&mut self, out: &mut Output) {
        let is_direct =
            |p: &Pending| p.state == State::Ready && p.action.destination() != Destination::Leader;
        for serial in self.serials(is_direct) {
            self.send_direct(serial, out);
        }
        for shard in self.shards.keys().copied().collect::<Vec<_>>() {
            self.keep_alive(shard, out);
            self.flush(shard, out);
        }
    }

    /// Sends the queued calls of a shard, as far as possible.
    pub(super) fn flush(&mut self, id: ShardId, out: &mut Output) {
        // A failed call frees its place in the session window, or its role as the leader probe, so try again with the
        // next call.
        while !self.try_flush(id, out) {}
    }

    /// Like [`flush`](Self::flush), but stops and returns `false` when a call fails instead of being sent.
    fn try_flush(&mut self, id: ShardId, out: &mut Output) -> bool {
        self.stamp_waiting(id);
        self.give_turns(id, out);
        if let Some(node) =
            self.shards.get(&id).filter(|it| !it.ready.is_empty()).and_then(|it| it.route.hinted())
        {
            self.seek(node);
        }
        let Some(shard) = self.shards.get_mut(&id) else { return true };
        if shard.ready.is_empty() {
            return true;
        }
        if let Some(leader) = shard.route.leader(&self.endpoints) {
            while self.endpoints.has_capacity(leader)
                && let Some(serial) = self.shards.get_mut(&id).and_then(|shard| shard.ready.pop_first())
            {
                if !self.transmit(serial, leader, out) {
                    return false;
                }
            }
        } else if let Some(mut target) = shard.route.probe_target(&self.endpoints, self.now) {
            if let Some(serial) = shard.ready.pop_first() {
                // A node that is too old for the request may not be the leader.
                if let Some(pending) = self.pending.get(&serial)
                    && shard.route.hinted() != self.endpoints.node(target)
                {
                    target = self.endpoints.with_level(target, pending.action.level());
                }
                shard.route.probing(serial, target);
                return self.transmit(serial, target, out);
            }
        } else if let Some(at) = shard.route.waits_until()
            && at > self.now
        {
            self.wake_by(at);
        }
        true
    }

    /// Sends queued calls of all shards to a leader that has capacity again, the oldest first. Otherwise a shard with
    /// many calls would use all capacity, and the calls of other shards would never be sent.
    pub(super) fn flush_oldest(&mut self, leader: EndpointId, out: &mut Output) {
        while self.endpoints.has_capacity(leader) {
            let is_waiting = |shard: &&mut Shard| {
                !shard.ready.is_empty() && shard.route.leader(&self.endpoints) == Some(leader)
            };
            let waiting = self.shards.values_mut().filter(is_waiting);
            let oldest = waiting.min_by_key(|shard| shard.ready.first().copied());
            let Some(serial) = oldest.and_then(|shard| shard.ready.pop_first()) else { return };
            self.transmit(serial, leader, out);
        }
    }

    /// Assigns sequence numbers to waiting commands, and opens a session if there is none.
    fn stamp_waiting(&mut self, id: ShardId) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let Some(session) = &mut shard.session else {
            if !shard.opening && !shard.unstamped.is_empty() {
                shard.opening = true;
                // The server chooses the TTL and the window.
                let open = Command::Grant { ttl_ms: 0, window: u32::MAX };
                let open = Pending::new(Owner::Open, id, Action::Write(open), None);
                let serial = self.admit(open);
                self.shards.entry(id).or_default().ready.insert(serial);
            }
            return;
        };
        while session.has_capacity() {
            let Some(serial) = shard.unstamped.pop_first() else { break };
            if let Some(pending) = self.pending.get_mut(&serial) {
                if pending.owner != Owner::KeepAlive {
                    session.note_use(self.now);
                }
                pending.stamp = Some((session.id(), session.next_seq()));
                pending.state = State::Ready;
                shard.ready.insert(serial);
            }
        }
    }

    /// Renews the session of a shard after a third of its TTL without a command, unless it has long been idle.
    fn keep_alive(&mut self, id: ShardId, out: &mut Output) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let Some(session) = &shard.session else { return };
        if shard.renewing {
            return;
        }
        let at = session.keep_alive_at();
        if at > self.now {
            return self.wake_by(at);
        }
        if self.lets_sessions_expire && session.is_idle(self.now) {
            // The next write opens a new session.
            shard.session = None;
            return;
        }
        let renew = Action::Write(Command::Renew { lease: session.id() });
        shard.renewing = true;
        let serial = self.admit(Pending::new(Owner::KeepAlive, id, renew, None));
        self.enqueue(serial, out);
    }

    fn send_direct(&mut self, serial: u64, out: &mut Output) {
        let Some(pending) = self.pending.get(&serial) else { return };
        let fail_fast = pending.fail_fast;
        let is_prompt_read = pending.action.is_prompt_read();
        let destination = pending.action.destination();
        let target = match destination {
            Destination::Node(node) => {
                if self.endpoints.is_unknown_node(node) {
                    let error = ClerkError::Invalid(format!("the cluster has no node {node}"));
                    return self.finish(serial, Err(error), out);
                }
                self.seek(node);
                self.endpoints.of_node(node)
            }
            Destination::Replica(_) if self.endpoints.up().next().is_none() => return,
            Destination::Replica(node) => {
                let Some(replica) = self.choose_replica(serial, node) else {
                    return self.send_to_leader(serial, out);
                };
                Some(replica)
            }
            Destination::Any | Destination::Leader => {
                // Spread the calls over the nodes; a retry goes to the next node.
                let count = self.endpoints.up().count().max(1) as u64;
                let turn = (serial + u64::from(pending.attempts)) % count;
                self.endpoints
                    .up()
                    .nth(turn as usize)
                    .map(|id| self.endpoints.with_level(id, pending.action.level()))
            }
        };
        if let Some(target) = target {
            // The node would refuse the read, which would meanwhile keep queued writes from being sent.
            if is_prompt_read && !self.endpoints.has_capacity(target) {
                return self.pause(serial);
            }
            self.transmit(serial, target, out);
        } else if fail_fast {
            let node = if let Destination::Node(node) = destination { Some(node) } else { None };
            if let Some(reason) = self.endpoints.unreachable(node) {
                let error = ClerkError::Unavailable(reason.to_owned());
                self.finish(serial, Err(error), out);
            }
        }
    }

    /// Sends a request. If the node is too old for the request, fails the call and returns `false`, because a node
    /// closes the connection when it receives a request that it cannot decode.
    fn transmit(&mut self, serial: u64, to: EndpointId, out: &mut Output) -> bool {
        let Some(pending) = self.pending.get_mut(&serial) else { return true };
        let needed = pending.action.level();
        if let Some(level) = self.endpoints.level_below(to, needed) {
            let text = format!(
                "this request needs feature level {needed}, and the cluster uses {level} at most: {} has an older \
                 version; upgrade all nodes",
                self.endpoints.name(to)
            );
            self.on_final_error(serial, ClerkError::Invalid(text), out);
            return false;
        }
        pending.state = State::Sent { to, at: self.now };
        pending.was_silent = false;
        pending.grace = Duration::ZERO;
        self.endpoints.sent(to);
        pending.attempts = pending.attempts.saturating_add(1);
        let shard = self.shards.get(&pending.shard);
        let body = match &pending.action {
            Action::Write(command) => {
                let session = shard.and_then(|shard| shard.session.as_ref());
                let stamp = pending.stamp.and_then(|(id, seq)| match pending.last_ack {
                    Some(acked_below) => Some(Stamp { session: id, seq, acked_below }),
                    None => session.map(|session| session.stamp(seq)),
                });
                RequestBody::Write { stamp: stamp.or(pending.own_stamp), command: command.clone() }
            }
            Action::Read { op, consistency, wait_ms, .. } => {
                // All other calls wait for a probe, so the leader must not delay its response.
                let is_probe = shard.is_some_and(|shard| shard.route.is_probe(serial));
                let wait_ms = if is_probe { 0 } else { *wait_ms };
                pending.server_wait = Duration::from_millis(wait_ms.into());
                let mut op = op.clone();
                // During an upgrade, an older node lists the keys of locks like any others.
                if let Some(lock_keys) = op.lock_keys_mut()
                    && self.endpoints.level_below(to, LOCK_KEYS).is_some()
                {
                    *lock_keys = LockKeys::Included;
                }
                RequestBody::Read { op, consistency: *consistency, wait_ms }
            }
            Action::Admin { request, .. } => RequestBody::Admin(request.clone()),
            Action::MapReduce(request) => RequestBody::MapReduce(request.clone()),
        };
        let id = request_id(serial, pending.attempts);
        out.send.push((to, Request { id, shard: pending.shard, body }));
        let silent_since = self.endpoints.silent_since(to, self.now + pending.server_wait);
        if let Some(due) = pending.due(self.options.attempt_timeout) {
            self.wake_by(due.min(silent_since + SILENCE));
        }
        true
    }

    /// Delays the next attempt of a call.
    pub(super) fn pause(&mut self, serial: u64) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        let until = self.now + backoff::pause(pending.pauses, &mut self.rng);
        pending.pauses = pending.pauses.saturating_add(1);
        self.set_idle_state(serial, State::Pausing { until });
        self.wake_by(until);
    }

    /// Sets a state without a request in flight.
    fn set_idle_state(&mut self, serial: u64, state: State) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        if let State::Sent { to, .. } = std::mem::replace(&mut pending.state, state) {
            self.endpoints.request_finished(to);
        }
    }

    /// Finishes a call with this result.
    pub(super) fn finish(&mut self, serial: u64, outcome: Outcome, out: &mut Output) {
        if outcome.as_ref().is_err_and(ClerkError::is_maybe)
            && let Some(pending) = self.pending.get(&serial).filter(|pending| pending.wants_receipt)
            && let (Owner::Caller(call), Some(stamp)) = (pending.owner, pending.stamp)
        {
            out.receipts.push((call, stamp));
            self.leave_session(stamp.0);
        }
        let Some(pending) = self.remove(serial) else { return };
        match pending.owner {
            Owner::Caller(call) => out.done.push((call, outcome)),
            Owner::Open => self.on_opened(&pending, outcome, out),
            Owner::KeepAlive => {}
        }
    }

    /// Stops acknowledging the replies of a session, so that the store keeps them until the session expires. Calls that
    /// already have a sequence number finish in that session; later calls open a new one.
    fn leave_session(&mut self, id: LeaseId) {
        let Some(shard) = self.shards.get_mut(&id.shard) else { return };
        let Some(session) = shard.session.take_if(|session| session.id() == id) else { return };
        for pending in self.pending.values_mut() {
            if pending.stamp.is_some_and(|(session, _)| session == id) {
                pending.last_ack = Some(session.base());
            }
        }
    }

    /// Removes a call from all tables.
    pub(super) fn remove(&mut self, serial: u64) -> Option<Box<Pending>> {
        let pending = self.pending.remove(&serial)?;
        if let State::Sent { to, .. } = pending.state {
            self.endpoints.request_finished(to);
        }
        self.reads -= usize::from(pending.action.is_prompt_read());
        if let Some(shard) = self.shards.get_mut(&pending.shard) {
            shard.release(serial, pending.stamp);
            shard.turns -= usize::from(pending.has_turn);
            match pending.owner {
                Owner::Caller(_) => {}
                Owner::Open => shard.opening = false,
                Owner::KeepAlive => shard.renewing = false,
            }
            match pending.state {
                State::Ready => drop(shard.ready.remove(&serial)),
                State::Unstamped => drop(shard.unstamped.remove(&serial)),
                State::Queued { .. } => self.queued -= usize::from(shard.queued.remove(&serial)),
                State::Unrouted | State::Sent { .. } | State::Pausing { .. } => {}
            }
        }
        Some(pending)
    }
}
