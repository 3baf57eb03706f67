//! Handles responses: each one either finishes its call or leads to a retry.

use super::ClerkError;
use super::call::Destination;
use super::endpoints::EndpointId;
use super::pending::{Owner, Pending, State, parse_request_id};
use super::rules;
use super::session::Session;
use super::state::{Clerk, Output};
use crate::logic::ids::ShardId;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Command, KvError, LeaseId, OpResult, Reply};
use crate::messages::call::{Action, Outcome};
use crate::messages::client::{Answer, Response, ServerError};

impl Clerk {
    /// Handles a response. A final answer finishes the call, whichever attempt it belongs to. Any other response
    /// describes only its own attempt, and is ignored unless that attempt is the newest. The same holds for a write
    /// that a limit has refused, because another attempt may still succeed.
    pub(super) fn on_response(&mut self, from: EndpointId, response: Response, out: &mut Output) {
        self.endpoints.heard(from, self.now);
        let (serial, attempt) = parse_request_id(response.id);
        if serial == 0 && attempt > 0 {
            return self.on_inquiry(attempt, from, response.result, out);
        }
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        if response.result.as_ref().is_err_and(is_declined) {
            pending.note_declined();
        }
        let has_effect = pending.action.has_effect();
        let shard = pending.shard;
        let was_full = !self.endpoints.has_capacity(from);
        let current =
            matches!(pending.state, State::Sent { to, .. } if to == from) && pending.attempts == attempt;
        let is_inherited =
            pending.stamp.is_some_and(|(session, _)| self.inherited_sessions.contains(&session));
        match response.result {
            Ok(answer) => self.on_answer(serial, from, current, answer, out),
            Err(ServerError::Refused(error)) if is_limit(&error) && has_effect && !current => {}
            Err(ServerError::Refused(error)) => self.on_refused(serial, from, current, error, out),
            Err(ServerError::Invalid(text)) => self.on_final_error(serial, ClerkError::Invalid(text), out),
            // The session was opened with an earlier token, so it may belong to another user. Retry in a new session,
            // which shows whether the command itself is denied.
            Err(ServerError::PermissionDenied(_)) if is_inherited => {
                self.on_refused(serial, from, current, KvError::SessionExpired, out);
            }
            Err(ServerError::PermissionDenied(text)) => {
                self.on_final_error(serial, ClerkError::PermissionDenied(text), out);
            }
            Err(error) if current => self.on_retryable_error(serial, from, error, out),
            Err(_) => {}
        }
        if was_full {
            self.flush_oldest(from, out);
        }
        self.flush(shard, out);
    }

    /// Records a response of the leader. `touched`: whether the command reached the session; commands that the server
    /// rejects before proposing them do not.
    fn note_leader(&mut self, serial: u64, from: EndpointId, current: bool, touched: bool) {
        let Some(pending) = self.pending.get(&serial) else { return };
        if pending.action.needs_leader() {
            self.contact.served(pending.shard);
        }
        let Some(shard) = self.shards.get_mut(&pending.shard) else { return };
        let State::Sent { at, .. } = pending.state else { return };
        if !current || !self.endpoints.is_up(from) || pending.action.destination() != Destination::Leader {
            return;
        }
        shard.route.confirm_leader(from, self.now);
        if let (Some((id, _)), Some(session)) = (pending.stamp, &mut shard.session)
            && id == session.id()
            && touched
        {
            session.touch(at);
        }
    }

    fn on_answer(&mut self, serial: u64, from: EndpointId, current: bool, answer: Answer, out: &mut Output) {
        self.note_leader(serial, from, current, true);
        let Some(pending) = self.pending.get(&serial) else { return };
        let revoked = match pending.action {
            Action::Write(Command::Revoke { lease }) => Some(lease),
            _ => None,
        };
        let shard = pending.shard;
        let certain = !pending.unknown || pending.has_stamp();
        let outcome = rules::answer(&pending.action, certain, answer);
        self.finish(serial, outcome, out);
        if let Some(lease) = revoked {
            self.end_session(shard, lease, out);
        }
    }

    /// Handles the result of a request to open a session. If that request failed, the commands that wait for the
    /// session fail too, except that deletes and renewals are sent without a session if the shard has too many
    /// sessions.
    pub(super) fn on_opened(&mut self, open: &Pending, outcome: Outcome, out: &mut Output) {
        let error = match outcome {
            Ok(Answer::Kv(Reply {
                result: OpResult::Lease { lease, ttl_ms, window: window @ 1.. }, ..
            })) => {
                let sent = if let State::Sent { at, .. } = open.state { at } else { self.now };
                let session = Session::new(lease, window, ttl_ms, sent);
                self.wake_by(session.keep_alive_at());
                self.shards.entry(open.shard).or_default().session = Some(session);
                return;
            }
            Ok(_) => ClerkError::Invalid("the server did not open a session".to_owned()),
            Err(error) => error,
        };
        let Some(shard) = self.shards.get_mut(&open.shard) else { return };
        let is_at_limit = matches!(&error, ClerkError::Limit { limit, .. }
            if Exceeded::of(limit) == Exceeded::Limit(Limit::Leases));
        for serial in std::mem::take(&mut shard.unstamped) {
            match self.pending.get_mut(&serial).filter(|pending| is_at_limit && pending.action.is_essential())
            {
                Some(pending) => {
                    pending.needs_session = false;
                    self.enqueue(serial, out);
                }
                None => self.finish(serial, Err(error.clone()), out),
            }
        }
    }

    fn on_refused(&mut self, serial: u64, from: EndpointId, current: bool, error: KvError, out: &mut Output) {
        self.note_leader(serial, from, current, !is_limit(&error));
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        if error == KvError::SessionExpired
            && let Some((expired, _)) = pending.stamp
        {
            pending.last_ack = None;
            let shard = pending.shard;
            self.end_session(shard, expired, out);
            return self.enqueue(serial, out);
        }
        if is_session_full(&error) && !pending.unknown && pending.own_stamp.is_none() {
            return self.renumber(serial);
        }
        // A session covers every attempt, but a limit may have been enforced before the session was checked, which
        // says nothing about earlier attempts.
        let certain = !pending.unknown || (pending.has_stamp() && !is_limit(&error));
        let has_no_variant = matches!(
            error.cause(),
            KvError::Compacted { .. } | KvError::FutureRevision { .. } | KvError::LeaseExists { .. }
        );
        let is_passed_on = has_no_variant || pending.own_stamp.is_some();
        let outcome = if is_passed_on && (certain || !pending.action.has_effect()) {
            Ok(Answer::Rejected(error))
        } else {
            Err(rules::refusal(&pending.action, certain, error))
        };
        self.finish(serial, outcome, out);
    }

    /// Retries a command that was refused because the session's stored replies take too much space, although its window
    /// is not full. The store drops a reply only when all lower sequence numbers are complete, so the command releases
    /// its number and gets a higher one.
    fn renumber(&mut self, serial: u64) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        pending.last_error = "the session has too many large replies".to_owned();
        let stamp = pending.stamp.take();
        pending.last_ack = None;
        if let Some(shard) = self.shards.get_mut(&pending.shard) {
            shard.release(serial, stamp);
        }
        self.pause(serial);
    }

    /// Handles the end of a session. Its commands in flight will still be answered; those that wait to be sent are
    /// queued again.
    pub(super) fn end_session(&mut self, id: ShardId, expired: LeaseId, out: &mut Output) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        if shard.session.take_if(|session| session.id() == expired).is_some() {
            for serial in std::mem::take(&mut shard.ready) {
                self.enqueue(serial, out);
            }
        }
    }

    /// Handles a final error that says nothing about earlier attempts, because the command did not reach the session.
    pub(super) fn on_final_error(&mut self, serial: u64, error: ClerkError, out: &mut Output) {
        let Some(pending) = self.pending.get(&serial) else { return };
        let maybe = pending.unknown && pending.action.has_effect();
        self.finish(serial, Err(if maybe { ClerkError::Maybe } else { error }), out);
    }

    /// Handles a failure of the newest attempt that allows a retry. After `Unknown`, the command may have been
    /// executed.
    fn on_retryable_error(&mut self, serial: u64, from: EndpointId, error: ServerError, out: &mut Output) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        let shard = self.shards.entry(pending.shard).or_default();
        pending.was_busy = matches!(error, ServerError::Busy { .. });
        match error {
            ServerError::NotLeader { leader } => {
                pending.not_hosting = 0;
                let why = leader.and_then(|node| self.endpoints.describe_unreachable(node));
                let why = why.unwrap_or_else(|| format!("{} is not the leader", self.endpoints.name(from)));
                pending.last_error = format!("{} has no reachable leader ({why})", pending.shard);
                if let Destination::Node(node) = pending.action.destination() {
                    // A request to a certain node is not redirected.
                    let what = if matches!(pending.action, Action::Read { .. }) {
                        "has no replica of"
                    } else {
                        "is not the leader of"
                    };
                    let text = format!("{node} {what} {}", pending.shard);
                    return self.finish(serial, Err(ClerkError::Unavailable(text)), out);
                }
                let view = (&self.endpoints, self.now);
                shard.route.not_leader(from, serial, leader, view, &mut self.rng);
                self.retry_elsewhere(serial, out);
            }
            ServerError::Busy { limit } => {
                pending.last_error = format!("the server is at its limit of {limit}");
                shard.route.ended(serial);
                self.pause(serial);
            }
            ServerError::Unknown => {
                shard.route.lost(from, serial, self.now, &mut self.rng);
                let error = format!("{} lost its leadership", self.endpoints.name(from));
                self.attempt_lost(serial, error, out);
            }
            ServerError::NoSuchShard => self.on_no_such_shard(serial, from, out),
            ServerError::Cancelled => self.retry(serial, out),
            // Final errors are handled by the caller.
            ServerError::Refused(_) | ServerError::Invalid(_) | ServerError::PermissionDenied(_) => {}
        }
    }

    fn on_no_such_shard(&mut self, serial: u64, from: EndpointId, out: &mut Output) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        if let Destination::Replica(_) = pending.action.destination() {
            return self.retry(serial, out);
        }
        pending.not_hosting += 1;
        let only_node = matches!(pending.action.destination(), Destination::Node(_));
        if !only_node && pending.not_hosting < self.endpoints.up().count() {
            let shard = self.shards.entry(pending.shard).or_default();
            let view = (&self.endpoints, self.now);
            shard.route.not_leader(from, serial, None, view, &mut self.rng);
            return self.retry_elsewhere(serial, out);
        }
        let error = ClerkError::Unavailable(format!("no reachable node hosts {}", pending.shard));
        self.on_final_error(serial, error, out);
    }

    /// Retries a call that went to the wrong node. That is normal for a stale read in a cluster with several replica
    /// groups, so a call that any node may answer backs off only after it has tried all nodes.
    fn retry_elsewhere(&mut self, serial: u64, out: &mut Output) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        let has_tried_all = pending.attempts as usize >= self.endpoints.up().count();
        if pending.action.destination() != Destination::Any || has_tried_all {
            return self.retry(serial, out);
        }
        pending.overdue = 0;
        self.enqueue(serial, out);
    }

    /// Retries a call whose newest attempt was definitely not executed.
    fn retry(&mut self, serial: u64, out: &mut Output) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        pending.overdue = 0;
        if pending.action.needs_leader() {
            self.contact.failed(pending.shard, self.now, &pending.last_error);
        }
        if let Some(shard) = self.shards.get_mut(&pending.shard) {
            shard.route.ended(serial);
        }
        match pending.action.destination() {
            Destination::Replica(_) => self.send_to_leader(serial, out),
            // The route limits the rate of attempts for calls to the leader.
            Destination::Leader => self.enqueue(serial, out),
            Destination::Node(_) | Destination::Any => self.pause(serial),
        }
    }

    /// Retries a call whose newest attempt may have been executed, if that is safe.
    pub(super) fn attempt_lost(&mut self, serial: u64, last_error: String, out: &mut Output) {
        let Some(pending) = self.pending.get_mut(&serial) else { return };
        // An unused session expires, so it does not matter whether this attempt has opened one.
        pending.unknown = pending.owner != Owner::Open;
        pending.not_hosting = 0;
        pending.last_error = last_error;
        pending.was_busy = false;
        if pending.has_stamp() || rules::is_retryable(&pending.action) {
            if mutant!(NewNumberPerRetry) {
                pending.stamp = None;
            }
            self.retry(serial, out);
        } else {
            self.finish(serial, Err(ClerkError::Maybe), out);
        }
    }
}

/// Whether an error says that its own attempt was not executed.
fn is_declined(error: &ServerError) -> bool {
    match error {
        ServerError::Busy { .. } | ServerError::NotLeader { .. } => true,
        ServerError::Refused(error) => is_limit(error),
        _ => false,
    }
}

fn is_limit(error: &KvError) -> bool {
    matches!(error.cause(), KvError::Limit { .. })
}

/// Whether a command was refused because its session has no space for another reply.
pub(crate) fn is_session_full(error: &KvError) -> bool {
    matches!(error, KvError::Limit { limit, .. } if Exceeded::of(limit) == Exceeded::Limit(Limit::SessionWindow))
}
