//! The participant's side of cross-shard transactions: accepts their steps, and *parks* (queues) the requests that wait
//! for reserved keys.

use std::time::Duration;

use actix::Context;
use bytes::Bytes;

use super::reading::ReadBatch;
use super::writing::Priority;
use super::{Caller, KvServer, quota};
use crate::logic::kv::op::{Command, KvError, LogCommand, Op, OpResult, Reply, Stamp, Txn};
use crate::logic::kv::two_phase::{Attempt, Blocker, Claim, Departure, MAX_WAIT, Step, Vote, Want};
use crate::messages::client::{Answer, ServerError};
use crate::net::server::admission::Refusal;

/// A request that waits for reserved keys.
pub(super) enum Parked {
    /// A read that has passed its barrier.
    Read(Op),
    /// A command for the log.
    Write(Bytes),
    /// A `Prepare` for the log.
    Part(Bytes),
}

fn answer_vote(caller: Caller, vote: Vote) {
    caller.answer(Ok(Answer::Kv(Reply { revision: 0, result: OpResult::Vote(Box::new(vote)) })));
}

impl KvServer {
    /// Handles a step from the coordinator of this or another shard.
    pub(super) fn handle_step(&mut self, caller: Caller, step: Step) {
        let (attempt, mut part, user, is_first, lapse_ms) = match step {
            Step::Prepare { attempt, part, user, is_first, lapse_ms } => {
                (attempt, Command::Txn(part), user, is_first, lapse_ms)
            }
            Step::Begin { .. } | Step::Defer { .. } => return caller.answer(Err(Refusal::Step.into())),
            step => return self.propose(caller, None, None, Command::Step(Box::new(step))),
        };
        let restrictions = match self.check_limits(&mut part, Some(&*user).filter(|it| !it.is_empty()), true)
        {
            Ok(restrictions) => restrictions,
            Err(error) if quota::is_full(&error) => return self.reject(caller, error),
            // Report only the cause: the operation's position in the error refers to this part, not to the whole
            // transaction.
            Err(error) => return answer_vote(caller, Vote::Refused(error.cause().clone())),
        };
        let claims = Claim::of_command(&part);
        let Command::Txn(part) = part else { unreachable!("a check keeps the kind of a command") };
        self.keep_moment(&part);
        let want = Want::of_part(attempt, is_first, &part);
        let must_wait =
            self.parked.is_proposed(attempt.id) || !self.parked.is_free(&part, &claims, &self.transactions);
        let mut waits_for = None;
        if must_wait {
            waits_for = Some(claims);
        } else {
            self.parked.note_proposed(attempt, &part, claims, self.replica.clock.now());
        }
        let step = Step::Prepare { attempt, part, user: String::new(), is_first, lapse_ms };
        let encoded = self.encode(Some(user), None, Command::Step(Box::new(step)).restricted(restrictions));
        match waits_for {
            Some(claims) => self.park(caller, Parked::Part(encoded), want, claims),
            None => drop(self.propose_encoded(caller, encoded, Priority::Paced)),
        }
    }

    /// If the part takes a consistent snapshot (`Op::Moment`), retains the history for the reads that will follow.
    pub(super) fn keep_moment(&mut self, part: &Txn) {
        if part.ops().any(|op| matches!(op, Op::Moment { .. })) {
            self.retention.keep_moment(self.replica.clock.now());
        }
    }

    /// Returns what a new write of a session must wait for in the queue, or `None` if the write can be proposed now.
    pub(super) fn wait_of_write(
        &self,
        stamp: Option<Stamp>,
        command: &Command,
    ) -> Option<(Want, Vec<Claim>)> {
        if self.parked.is_empty() && !self.transactions.has_parts() {
            return None;
        }
        let session = stamp?.session;
        let claims = Claim::of_command(command);
        let behind = self.parked.obstacle(session, &claims, &self.transactions, self.time_of_reads())?;
        Some((Want::Use { behind, session: Some(session) }, claims))
    }

    /// Completes the store's vote with what only the server knows: the logical clock of the queue, and the size limit.
    pub(super) fn complete_vote(&mut self, vote: &mut Vote) {
        let Vote::Prepared { clock, trial } = vote else { return };
        *clock = self.parked.clock().max(*clock);
        for error in
            [&mut trial.then, &mut trial.or_else].into_iter().filter_map(|branch| branch.as_mut().err())
        {
            if let KvError::Limit { max, asked, .. } = *error
                && quota::is_full(error)
            {
                *error = self.error_of_growth(asked.saturating_sub(max));
            }
        }
    }

    /// Parks a command that the store did not execute because of a reservation.
    pub(super) fn park_write(&mut self, caller: Caller, encoded: Bytes, by: Attempt, claims: Vec<Claim>) {
        let LogCommand { command, time_ms, stamp, .. } =
            LogCommand::decode(&encoded).expect("the entry was applied");
        if let Some(Step::Prepare { attempt, is_first, part, .. }) = command.step() {
            let want = Want::of_part(*attempt, *is_first, part);
            return self.park(caller, Parked::Part(encoded), want, claims);
        }
        // The command is so old (it may have been parked before) that its client has already retried it.
        if Duration::from_millis(self.time_of_reads().saturating_sub(time_ms)) > 4 * MAX_WAIT {
            let limit = format!("requests for keys that transactions of shard {} reserve", by.id.home.0);
            return caller.answer(Err(ServerError::Busy { limit }));
        }
        let want = Want::Use { behind: by, session: stamp.map(|stamp| stamp.session) };
        self.park(caller, Parked::Write(encoded), want, claims);
    }

    /// Parks a read that a reservation blocks. Only the leader parks reads, because only it can hold back the next
    /// reservation.
    pub(super) fn park_read(&mut self, caller: Caller, op: Op) {
        let claims = Claim::of_read(&op);
        match self.transactions.blocker(&claims) {
            Some(Blocker { attempt, .. }) => {
                self.park(caller, Parked::Read(op), Want::Use { behind: attempt, session: None }, claims);
            }
            None => self.redirect(caller),
        }
    }

    pub(super) fn park(&mut self, caller: Caller, request: Parked, want: Want, claims: Vec<Claim>) {
        if !self.leadership.leads {
            return self.redirect(caller);
        }
        let bytes = match &request {
            Parked::Read(op) => op.payload(),
            Parked::Write(encoded) | Parked::Part(encoded) => encoded.len(),
        };
        self.parked.add((caller, request), want, claims, bytes, self.replica.clock.now());
    }

    pub(super) fn review_if_due(&mut self, ctx: &mut Context<Self>) {
        if self.parked.is_review_due() {
            self.review_parked();
            self.flush_later(ctx);
        }
    }

    /// Continues the requests whose keys are free, and answers those that cannot wait any longer.
    pub(super) fn review_parked(&mut self) {
        if !self.parked.is_review_due() {
            return;
        }
        let mut reads = ReadBatch::default();
        let now = self.replica.clock.now();
        let time_ms = self.time_of_reads();
        let is_silent = |shard| self.coordinating.is_silent(shard, now);
        let leaving = self.parked.review(&self.transactions, time_ms, now, &is_silent);
        for ((caller, request), departure) in leaving {
            match (request, departure) {
                (Parked::Read(op), Departure::Go) => {
                    self.count_read(caller).into_iter().for_each(|caller| reads.push(caller, op.clone()));
                }
                (Parked::Write(encoded) | Parked::Part(encoded), Departure::Go) => {
                    self.propose_encoded(caller, encoded, Priority::Paced);
                }
                (_, Departure::Conflict) => {
                    answer_vote(caller, Vote::Conflict { clock: self.parked.clock() })
                }
                (_, Departure::Waiting) => answer_vote(caller, Vote::Waiting),
                (Parked::Part(_), Departure::Blocked(blocker)) => {
                    answer_vote(caller, Vote::Stuck(self.describe(blocker)));
                }
                (_, Departure::Blocked(blocker)) => {
                    caller.answer(Err(ServerError::Busy { limit: self.describe(blocker) }));
                }
                (_, Departure::Full) => {
                    caller.answer(Err(ServerError::busy("requests that wait for reserved keys")));
                }
            }
        }
        self.send_to_applier(reads, self.following.applied);
    }

    /// Describes the reservation that blocked a request, for the error message.
    fn describe(&self, blocker: Blocker) -> String {
        let home = blocker.attempt.id.home;
        let text = KvError::from(blocker).to_string();
        if self.unreachable_shards().contains(&home) {
            return format!("{text}; shard {} has no reachable leader and may lack a majority", home.0);
        }
        text
    }
}
