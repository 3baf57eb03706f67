//! Writes: they are checked, wait for their batch, are proposed, and are answered when their entries are applied.

use bytes::Bytes;

use super::participating::Parked;
use super::{Caller, KvServer, LOG_LIMIT, quota, sharing};
use crate::actors::common::store::{is_archive_record, is_essential, is_of_journal};
use crate::logic::ids::{LogPosition, ShardId};
use crate::logic::kv::op::{
    Command, KvError, LogCommand, Op, OpResult, Outcome, Renewal, Reply, Restrictions, Stamp, Txn,
};
use crate::logic::kv::two_phase::Step;
use crate::logic::requests::pacing::{Pace, Room};
use crate::logic::requests::pending::{Fate, Pending};
use crate::messages::client::ServerError;
use crate::messages::decoded::DecodedCommands;
use crate::messages::shard::{PeerMessage, Proposal, ProposalError};
use crate::net::server::admission::Refusal;

/// The maximum payload of a transaction's ending step that is proposed as urgent. A larger step is paced like other
/// commands.
const URGENT_STEP_BYTES: usize = 4 << 10;

/// The size up to which the operations of a decoded command are always kept for the applier.
const SMALL_COMMAND_BYTES: usize = 1 << 10;

/// When a command is proposed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    /// With a batch, when the log has room.
    Paced,
    /// With the next batch, ahead of the paced commands.
    NextBatch,
    /// At the end of this turn, ahead of the paced commands.
    AtOnce,
}

impl KvServer {
    pub(super) fn handle_write(&mut self, caller: Caller, stamp: Option<Stamp>, mut command: Command) {
        if !self.leadership.leads {
            return self.redirect(caller);
        }
        if matches!(command, Command::Advance) {
            return caller.answer(Err(Refusal::Advance.into()));
        }
        if matches!(command, Command::NumberTerm { .. }) {
            return caller.answer(Err(Refusal::NumberTerm.into()));
        }
        if let Err(error) = self.check_writable(&command) {
            return caller.answer(Err(error));
        }
        self.follow_other_stores();
        if let Err(error) = self.check_shard(|sharding| sharding.only_shard_of(&command)) {
            return self.handle_spanning(caller, stamp, command, error);
        }
        let started = self.check_started(|| command.passes_load());
        if let Err(error) = started.and_then(|()| self.check_level(command.level())) {
            return caller.answer(Err(error));
        }
        if let Command::Step(step) = command {
            return self.handle_step(caller, *step);
        }
        if matches!(command, Command::RequireRights { .. }) {
            return self.require_rights(caller, command);
        }
        // The actors of this node have no leases, and no change of rights concerns them.
        let user = caller.auth().map(|_| caller.user().unwrap_or_default().to_owned());
        match self.check_limits(&mut command, caller.user(), self.can_wrap()) {
            Ok(restrictions) => {
                let restrictions = self.allow_lock(&command, restrictions);
                self.propose(caller, user, stamp, command.restricted(restrictions));
            }
            // The coordinator of jobs must know that nothing was written, and why.
            Err(error) if is_of_journal(&command) => caller.answer(Err(ServerError::Refused(error))),
            Err(error) => self.reject(caller, error),
        }
    }

    /// Proposes a change of rights ahead of the commands that wait, so that no load delays it.
    fn require_rights(&mut self, caller: Caller, command: Command) {
        // The entry that sets the feature level may also close the store, so that entry must come first.
        if !self.has_level() {
            return self
                .refuse_caller(caller, ProposalError::Busy("requests before the shard has their level"));
        }
        self.propose_encoded(caller, self.encode(None, None, command), Priority::AtOnce);
    }

    /// Checks the command of a user against the limits. Returns the rules that only the store can check.
    pub(super) fn check_limits(
        &self,
        command: &mut Command,
        user: Option<&str>,
        can_restrict: bool,
    ) -> Result<Restrictions, KvError> {
        let Restrictions { no_growth, client, .. } =
            match self.spec.limits.check(command, &self.expected_stats()) {
                Ok(()) => Restrictions::default(),
                Err(error) if quota::is_full(&error) && (is_essential(command) || self.may_load(command)) => {
                    Restrictions::default()
                }
                Err(error) if is_archive_record(command) && self.may_still_fit(command, &error) => {
                    Restrictions::default()
                }
                Err(error) if can_restrict && self.may_still_fit(command, &error) => {
                    Restrictions { no_growth: true, ..Restrictions::default() }
                }
                Err(error) if sharing::lacks_leases(&error) => self.check_lease_reserve(command, error)?,
                Err(error) => return Err(error),
            };
        let restrictions = match user {
            Some(name)
                if can_restrict
                    && (self.checks_sessions || command.uses_leases() || command.grants_lease()) =>
            {
                self.lease_restrictions(name, command)
            }
            _ => Restrictions::default(),
        };
        Ok(Restrictions { no_growth, client, ..restrictions })
    }

    /// Returns the rules for a user's leases. A user that was just removed may write no key.
    fn lease_restrictions(&self, user: &str, command: &Command) -> Restrictions {
        let access = self.replica.router.users().borrow().get(user).map(|user| user.access.clone());
        let access = access.unwrap_or_default();
        let shared = Restrictions { shares_leases: access.etcd_rules, ..Restrictions::default() };
        if command.grants_lease() && !self.checks_sessions {
            shared
        } else {
            Restrictions { writable: Some(access.write), writable_ranges: access.writable, ..shared }
        }
    }

    pub(super) fn propose(
        &mut self,
        caller: Caller,
        user: Option<String>,
        stamp: Option<Stamp>,
        command: Command,
    ) {
        self.propose_or_park(caller, user, stamp, command);
    }

    /// Queues a command to be proposed. Returns the ID of the proposal, or `None` if the command is parked behind
    /// reserved keys or is refused.
    pub(super) fn propose_or_park(
        &mut self,
        caller: Caller,
        user: Option<String>,
        stamp: Option<Stamp>,
        command: Command,
    ) -> Option<u64> {
        let is_ending = command.step().is_some_and(Step::is_ending) && command.payload() <= URGENT_STEP_BYTES;
        // No command may overtake the entry that starts the history, because that entry may also close the store.
        let priority = match self.stats.oldest_revision {
            1.. if command.is_renewal() => Priority::AtOnce,
            1.. if is_ending => Priority::NextBatch,
            _ => Priority::Paced,
        };
        // Record which cluster map authorized the command. The store rejects the command if the log contains a later
        // change of rights that this server has not seen yet.
        let command = match caller.auth() {
            Some(auth) if user.is_some() && self.stats.rights > 0 => command.judged_by(auth.map),
            _ => command,
        };
        let borrows_session = stamp.is_some() && caller.auth().is_some_and(|auth| auth.is_visiting_user);
        let command = if borrows_session { command.in_borrowed_session() } else { command };
        let command = self.name_client(&caller, stamp, command);
        let wait = if priority == Priority::Paced { self.wait_of_write(stamp, &command) } else { None };
        let command = self.label(&caller, command);
        if let Some((want, claims)) = wait {
            self.park(caller, Parked::Write(self.encode(user, stamp, command)), want, claims);
            return None;
        }
        self.propose_encoded(caller, self.encode(user, stamp, command), priority)
    }

    /// Whether an entry may carry restrictions and a label. It would start a history in the system shard, and in old
    /// data to which the shard controller writes before the rise.
    fn can_wrap(&self) -> bool {
        self.replica.shard != ShardId::SYSTEM && self.has_risen()
    }

    /// Adds the time and the author for the history. Both come from this node, so no client can forge them.
    fn label(&self, caller: &Caller, command: Command) -> Command {
        if !self.can_wrap() || command.is_renewal() {
            return command;
        }
        let name = caller.account().map(|account| &account.name);
        let by = name.map_or("", |name| if name.user.is_empty() { &name.host } else { &name.user });
        command.labeled((self.spec.wall_clock)(), by.to_owned())
    }

    pub(super) fn encode(&self, user: Option<String>, stamp: Option<Stamp>, command: Command) -> Bytes {
        let time_ms = self.log_clock.read(self.replica.clock.now());
        let max_value_bytes = command.appends().then_some(self.spec.limits.max_value_bytes);
        LogCommand { time_ms, stamp, max_value_bytes, command, user }.encode()
    }

    /// Queues an encoded command to be proposed. Returns the ID of the proposal, or `None` if the command is refused.
    pub(super) fn propose_encoded(
        &mut self,
        caller: Caller,
        encoded: Bytes,
        priority: Priority,
    ) -> Option<u64> {
        let is_urgent = priority != Priority::Paced;
        self.log_clock.expect_commit(|| self.replica.clock.now());
        let admit = if is_urgent { Pending::admit_urgent } else { Pending::admit };
        let id = match admit(&mut self.pending, caller, encoded.len()) {
            Ok(id) => id,
            Err((caller, limit)) => {
                self.refuse_caller(caller, ProposalError::Busy(limit));
                return None;
            }
        };
        if is_urgent {
            self.writes.is_due_at_once |= priority == Priority::AtOnce;
            self.writes.urgent.push(Proposal { id, command: encoded });
            return Some(id);
        }
        self.writes.waiting_bytes += encoded.len();
        self.writes.proposals.push(Proposal { id, command: encoded });
        Some(id)
    }

    /// Proposes as many commands as the log and the followers can accept now. The rest waits.
    pub(super) fn propose_some(&mut self) {
        self.propose_urgent();
        if self.writes.proposals.is_empty() {
            return;
        }
        let in_flight = self.pending.bytes() - self.writes.waiting_bytes;
        if self.has_log_run_out(in_flight) {
            self.writes.waiting_bytes = 0;
            let hopeless = std::mem::take(&mut self.writes.proposals);
            return self
                .refuse(hopeless.iter().map(|proposal| (proposal.id, ProposalError::Busy(LOG_LIMIT))));
        }
        let now = self.replica.clock.now();
        let log_space = &self.replica.log_space;
        let uncommitted_bytes = self.spec.max_uncommitted_bytes.saturating_sub(in_flight);
        let room = Room { log_bytes: log_space.free(), snapshot: log_space.snapshot(), uncommitted_bytes };
        let sizes = self.writes.proposals.iter().map(|proposal| proposal.command.len());
        let Pace { count, is_slowed, refusal } = self.writes.pacer.pace(now, room, sizes);
        let rest = self.writes.proposals.split_off(count);
        if is_slowed && self.replica.log_space.slow_writers(now) {
            tracing::info!(shard = %self.replica.shard, free_bytes = self.replica.log_space.free(),
                "slowing down writes: the log approaches raft.max_log_bytes");
        }
        if let Some(limit) = refusal {
            self.writes.waiting_bytes = 0;
            return self.refuse(rest.iter().map(|proposal| (proposal.id, ProposalError::Busy(limit))));
        }
        self.propose_all();
        self.writes.waiting_bytes = rest.iter().map(|proposal| proposal.command.len()).sum();
        self.writes.proposals = rest;
    }

    pub(super) fn propose_all(&mut self) {
        self.propose_urgent();
        self.writes.waiting_bytes = 0;
        let proposals = std::mem::take(&mut self.writes.proposals);
        self.send_to_peer(proposals);
    }

    pub(super) fn propose_urgent(&mut self) {
        self.writes.is_due_at_once = false;
        let urgent = std::mem::take(&mut self.writes.urgent);
        self.send_to_peer(urgent);
    }

    fn send_to_peer(&mut self, mut proposals: Vec<Proposal>) {
        proposals.retain(|proposal| self.check_decodable(proposal));
        let ids: Vec<u64> = proposals.iter().map(|proposal| proposal.id).collect();
        if !ids.is_empty() && self.replica.peer.tell(PeerMessage::Propose(proposals)).is_err() {
            self.refuse(ids.into_iter().map(|id| (id, ProposalError::NotLeader)));
        }
    }

    /// Decodes a proposal as the replicas will, and refuses it if that fails: a committed entry that cannot be decoded
    /// would stop every replica, also after a restart. Returns whether the command may be proposed.
    fn check_decodable(&mut self, Proposal { id, command: encoded }: &Proposal) -> bool {
        let error = match LogCommand::decode(encoded) {
            Ok(command) => {
                // Many tiny operations are far larger when decoded, and the limits on proposals count encoded bytes.
                let parts = command.command.txn().map_or(0, Txn::len);
                if parts * size_of::<Op>() <= encoded.len().max(SMALL_COMMAND_BYTES) {
                    self.writes.decoded.insert(*id, command);
                }
                return true;
            }
            Err(error) => error,
        };
        let text =
            format!("replicas could not read this command ({error}); nothing was changed. This is a bug");
        if let Some(repeats) = self.rejections.admit(&text) {
            tracing::error!(shard = %self.replica.shard, repeats, "rejected request: {text}");
        }
        self.forget_proposed_parts();
        if let Some(caller) = self.pending.refuse(*id) {
            caller.answer(Err(ServerError::Invalid(text)));
        }
        false
    }

    /// Gives the applier the decoded commands of the proposals that the Raft peer has appended.
    pub(super) fn pass_on_decoded(&mut self, accepted: &[(u64, LogPosition)]) {
        let take = |(id, position): &(u64, LogPosition)| Some((*position, self.writes.decoded.remove(id)?));
        let commands = Vec::from_iter(accepted.iter().filter_map(take));
        if !commands.is_empty() {
            // If the applier has ended, this actor is about to be stopped, too.
            let _ = self.spec.decoded.tell(DecodedCommands(commands));
        }
    }

    /// Removes and returns the caller of an applied entry, so that nothing else answers it. A caller whose entry was
    /// overwritten is redirected instead.
    pub(super) fn take_caller(&mut self, position: LogPosition) -> Option<Caller> {
        match self.pending.apply(position)? {
            Fate::Applied(caller) => return Some(caller),
            Fate::Overwritten(caller) => self.redirect(caller),
        }
        None
    }

    pub(super) fn answer_write(&mut self, caller: Caller, mut outcome: Outcome) {
        if let Ok(Reply { result: OpResult::Vote(vote), .. }) = &mut outcome {
            self.complete_vote(vote);
        }
        // The store does not know the limit of leases when it refuses a grant from the reserve, so fill it in.
        if outcome.as_ref().is_err_and(sharing::lacks_leases)
            && let Err(KvError::Limit { max: max @ 0, asked, .. }) = &mut outcome
        {
            *max = self.spec.limits.max_leases;
            *asked = (*asked).max(*max + 1);
        }
        match &outcome {
            // A closed store reports no events for the parts that it refuses.
            Err(KvError::Loading) => self.forget_proposed_parts(),
            Err(KvError::UncheckedSession) => self.checks_sessions = true,
            Err(error @ (KvError::NotOwner { .. } | KvError::NotWriter { .. })) => {
                return caller.answer(Err(ServerError::PermissionDenied(error.to_string())));
            }
            Err(error @ KvError::Limit { max, asked, .. }) if quota::is_full(error) => {
                // The store does not know the size limit when it refuses to grow, so build the error here.
                let error = self.error_of_growth(asked.saturating_sub(*max));
                return caller.answer(Err(ServerError::Refused(error)));
            }
            Ok(Reply { result: OpResult::Renewed(renewals), .. }) => {
                if let Some(Renewal::Denied(text)) =
                    renewals.iter().find(|it| matches!(it, Renewal::Denied(_)))
                {
                    self.log_denial(&caller, text);
                }
            }
            _ => {}
        }
        caller.answer_outcome(outcome);
    }

    fn log_denial(&self, caller: &Caller, text: &str) {
        if let Some(repeats) = self.rejections.admit(text) {
            let user = caller.user().unwrap_or_default();
            tracing::warn!(%user, repeats, "rejected request: {text}");
        }
    }

    /// Answers callers whose entries can never be committed. Their commands were not executed.
    pub(super) fn overtake(&mut self, committed: LogPosition) {
        for caller in self.pending.overtake(committed) {
            self.redirect(caller);
        }
    }
}
