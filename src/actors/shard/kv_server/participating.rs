//! Transactions over several shards at a participant: accepts their steps, and keeps the requests that wait for the
//! keys that they have reserved.

use std::time::Duration;

use actix::Context;
use bytes::Bytes;

use super::reading::ReadBatch;
use super::{Caller, KvServer, quota};
use crate::logic::admission::Refusal;
use crate::logic::kv::op::{Command, KvError, LogCommand, Op, OpResult, Reply};
use crate::logic::kv::two_phase::{Attempt, Blocker, Claim, MAX_WAIT, Step, Verdict, Vote, Want};
use crate::messages::client::{Answer, ServerError};

/// A request that waits for reserved keys.
pub(super) enum Parked {
    /// A read that has passed its barrier.
    Read(Caller, Op),
    /// A command for the log.
    Write(Caller, Bytes),
    /// A `Prepare` for the log.
    Part(Caller, Bytes),
}

impl Parked {
    pub(super) fn into_caller(self) -> Caller {
        let (Parked::Read(caller, _) | Parked::Write(caller, _) | Parked::Part(caller, _)) = self;
        caller
    }
}

fn answer_vote(caller: Caller, vote: Vote) {
    caller.answer(Ok(Answer::Kv(Reply { revision: 0, result: OpResult::Vote(Box::new(vote)) })));
}

impl KvServer {
    /// Handles a step from the coordinator of this or another shard.
    pub(super) fn handle_step(&mut self, caller: Caller, step: Step) {
        let (attempt, mut part, user, is_first) = match step {
            Step::Prepare { attempt, part, user, is_first } => (attempt, Command::Txn(part), user, is_first),
            Step::Begin { .. } | Step::Recall { .. } => return caller.answer(Err(Refusal::Step.into())),
            step => return self.propose(caller, None, None, Command::Step(Box::new(step))),
        };
        let restrictions = match self.check_limits(&mut part, Some(&*user).filter(|it| !it.is_empty()), true)
        {
            Ok(restrictions) => restrictions,
            Err(error) if quota::is_full(&error) => return self.reject(caller, error),
            // The position of the operation is that in the part.
            Err(error) => return answer_vote(caller, Vote::Refused(error.cause().clone())),
        };
        let claims = Claim::of_command(&part);
        let Command::Txn(part) = part else { unreachable!("a check keeps the kind of a command") };
        let step = Step::Prepare { attempt, part, user: String::new(), is_first };
        let encoded = self.encode(Some(user), None, Command::Step(Box::new(step)).restricted(restrictions));
        match self.parked.admits(attempt.id, &claims, &self.transactions, self.replica.clock.now()) {
            true => self.propose_encoded(caller, encoded, false),
            false => self.park(Parked::Part(caller, encoded), Want::Reserve { attempt, is_first }, claims),
        }
    }

    /// Adds to a vote of the store what only the server knows.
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

    /// Keeps a command whose entry has met a reservation.
    pub(super) fn park_write(&mut self, caller: Caller, encoded: Bytes, by: Attempt, claims: Vec<Claim>) {
        let LogCommand { command, time_ms, .. } =
            LogCommand::decode(&encoded).expect("the entry was applied");
        if let Some(Step::Prepare { attempt, is_first, .. }) = command.step() {
            let want = Want::Reserve { attempt: *attempt, is_first: *is_first };
            return self.park(Parked::Part(caller, encoded), want, claims);
        }
        // It may have waited before, and its client has sent it again by now.
        if Duration::from_millis(self.time_of_reads().saturating_sub(time_ms)) > 4 * MAX_WAIT {
            let limit = format!("requests for keys that transactions of shard {} reserve", by.id.home.0);
            return caller.answer(Err(ServerError::Busy { limit }));
        }
        self.park(Parked::Write(caller, encoded), Want::Use(by), claims);
    }

    /// Keeps a read that has met a reservation. Only the leader can hold back the next one.
    pub(super) fn park_read(&mut self, caller: Caller, op: Op) {
        let claims = Vec::from_iter(Claim::of_op(&op));
        match self.transactions.blocker(&claims) {
            Some(blocker) => self.park(Parked::Read(caller, op), Want::Use(blocker.attempt), claims),
            None => self.redirect(caller),
        }
    }

    fn park(&mut self, request: Parked, want: Want, claims: Vec<Claim>) {
        if !self.leadership.leads {
            return self.redirect(request.into_caller());
        }
        let bytes = match &request {
            Parked::Read(_, op) => op.payload(),
            Parked::Write(_, encoded) | Parked::Part(_, encoded) => encoded.len(),
        };
        if let Err(request) = self.parked.add(request, want, claims, bytes, self.replica.clock.now()) {
            let limit = "requests that wait for reserved keys".to_owned();
            request.into_caller().answer(Err(ServerError::Busy { limit }));
        }
    }

    pub(super) fn review_if_due(&mut self, ctx: &mut Context<Self>) {
        if self.parked.is_review_due() {
            self.review_parked();
            self.flush_later(ctx);
        }
    }

    /// Continues the requests whose keys are free, and answers those that cannot wait any longer.
    pub(super) fn review_parked(&mut self) {
        if self.parked.is_empty() {
            return;
        }
        let mut reads = ReadBatch::default();
        let (time_ms, now) = (self.time_of_reads(), self.replica.clock.now());
        for (request, verdict) in self.parked.review(&self.transactions, time_ms, now) {
            match (request, verdict) {
                (Parked::Read(caller, op), Verdict::Go) => {
                    self.count_read(caller).into_iter().for_each(|caller| reads.push(caller, op.clone()));
                }
                (Parked::Write(caller, encoded) | Parked::Part(caller, encoded), Verdict::Go) => {
                    self.propose_encoded(caller, encoded, false);
                }
                (request, Verdict::Conflict) => {
                    answer_vote(request.into_caller(), Vote::Conflict { clock: self.parked.clock() });
                }
                (request @ Parked::Part(..), Verdict::Late(_)) | (request, Verdict::Copy) => {
                    answer_vote(request.into_caller(), Vote::Waiting);
                }
                (Parked::Part(caller, _), Verdict::Stuck(blocker)) => {
                    answer_vote(caller, Vote::Stuck(self.describe(blocker)));
                }
                (request, Verdict::Late(blocker) | Verdict::Stuck(blocker)) => {
                    request.into_caller().answer(Err(ServerError::Busy { limit: self.describe(blocker) }));
                }
            }
        }
        self.send_to_applier(reads, self.following.applied);
    }

    /// Returns the limit that a request has reached, if it has waited for this reservation.
    fn describe(&self, blocker: Blocker) -> String {
        let home = blocker.attempt.id.home;
        let text = KvError::from(blocker).to_string();
        match self.unreachable_shards().contains(&home) {
            true => format!("{text}; shard {} has no reachable leader and may lack a majority", home.0),
            false => text,
        }
    }
}
