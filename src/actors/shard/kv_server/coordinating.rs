//! The coordinating shard's side of cross-shard transactions: begins them, sends the steps that the coordinator
//! chooses, and answers the clients. The code calls the coordinating shard the *home*.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{Caller, KvServer, quota};
use crate::actors::shard::replica::Replica;
use crate::logic::ids::{Index, NodeId, ShardId};
use crate::logic::kv::op::{Command, Op, OpResult, Outcome, Reply, Restrictions, Stamp, Txn};
use crate::logic::kv::two_phase::{
    Attempt, Claim, Coordinator, Decision, Delivery, FIRST_LAPSE_MS, Network, Route, SentStep, Split, Step,
    TxnEvent, TxnId,
};
use crate::messages::client::{Answer, RequestBody, Response, ServerError};
use crate::messages::transactions::{TxnMessage, TxnReport};
use crate::net::server::admission::Refusal;

/// The time after which the answer to a step is no longer expected.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of a client's attempts that wait for one transaction. The newest are kept, because the client
/// waits for its newest attempt.
const MAX_CALLERS: usize = 4;

/// The part of the KV server that coordinates.
#[derive(Default)]
pub(super) struct Coordinating {
    /// The serial number of the applier's last report.
    serial: u64,
    /// The coordinator; `None` unless this replica leads.
    coordinator: Option<Coordinator>,
    /// The callers of each transaction, by the transaction's age (the number of its first attempt).
    callers: BTreeMap<u64, Vec<Caller>>,
    /// The steps without an answer, by the ID of their request.
    sent: BTreeMap<u64, SentStep>,
    /// The channel for the answers to steps; `None` until the actor has started.
    answers: Option<UnboundedSender<Response>>,
    /// The proposals that begin a transaction and reserve keys, each with its index once it has one.
    begins: BTreeMap<u64, Option<Index>>,
}

impl Coordinating {
    /// Whether another shard has stopped answering the steps of this one.
    pub(super) fn is_silent(&self, shard: ShardId, now: Duration) -> bool {
        self.coordinator.as_ref().is_some_and(|coordinator| coordinator.is_silent(shard, now))
    }
}

/// The first entry of a transaction.
struct FirstStep {
    step: Step,
    restrictions: Restrictions,
    /// The coordinating shard's part of the transaction and its claims, if the entry also reserves them.
    reserved: Option<(Txn, Vec<Claim>)>,
}

/// The answers to steps that have arrived together.
struct StepAnswers(Vec<Response>);

/// The network, as the leader of the coordinating shard sees it.
impl Network for Replica {
    fn candidates(&self, shard: ShardId) -> Vec<NodeId> {
        let map = match self.router.map() {
            Some(map) if shard != self.shard => map,
            _ => return vec![self.router.me().node],
        };
        // After several moves in a row, the placement may list none of the nodes that host the shard, so try all nodes.
        map.replicas(shard).chain(map.members().map(|(node, _)| node)).collect()
    }

    fn reaches(&self, node: NodeId) -> bool {
        self.is_local(node) || self.router.outbound(node).is_some_and(|link| link.is_connected())
    }

    fn is_local(&self, node: NodeId) -> bool {
        node == self.router.me().node
    }

    fn relays(&self) -> Vec<NodeId> {
        self.router.connected()
    }
}

fn delivery(result: Result<Answer, ServerError>) -> Delivery {
    match result {
        Ok(Answer::Kv(Reply { result: OpResult::Vote(vote), .. })) => Delivery::Voted(*vote),
        Ok(_) => Delivery::Done,
        Err(ServerError::NotLeader { leader }) => Delivery::Elsewhere(leader),
        Err(ServerError::Unknown | ServerError::NoSuchShard) => Delivery::Elsewhere(None),
        Err(ServerError::Busy { limit }) => Delivery::Busy(limit),
        // The node may not have learned the feature level yet.
        Err(error) => Delivery::Busy(format!("steps that were refused: {error}")),
    }
}

impl KvServer {
    pub(super) fn listen_to_participants(&mut self, ctx: &mut Context<Self>) {
        let (sender, mut answers) = unbounded_channel();
        self.coordinating.answers = Some(sender);
        ctx.add_stream(futures_util::stream::poll_fn(move |cx| {
            let mut batch = Vec::new();
            let count = answers.poll_recv_many(cx, &mut batch, 1024);
            count.map(|count| (count > 0).then_some(StepAnswers(batch)))
        }));
    }

    /// Begins a cross-shard transaction. Any other command is answered with `error`, which says why the command does
    /// not belong to this shard.
    pub(super) fn handle_spanning(
        &mut self,
        caller: Caller,
        stamp: Option<Stamp>,
        command: Command,
        error: ServerError,
    ) {
        let is_txn = matches!(command, Command::Txn(_) | Command::Do(Op::Txn(_)));
        if !(is_txn && matches!(error, ServerError::Refused(_))) {
            return caller.answer(Err(error));
        }
        let FirstStep { step, restrictions, reserved } = match self.first_step(command, caller.user(), stamp)
        {
            Ok(first) => first,
            Err(ServerError::Refused(error)) => return self.reject(caller, error),
            Err(error) => return caller.answer(Err(error)),
        };
        let user = Some(caller.user().unwrap_or_default().to_owned());
        let command = Command::Step(Box::new(step)).restricted(restrictions);
        let proposal = self.propose_or_park(caller, user, stamp, command);
        if let (Some(proposal), Some((part, claims))) = (proposal, reserved) {
            self.keep_moment(&part);
            let attempt = Attempt { age: self.transactions.next_age(), id: self.id_of_begin(proposal) };
            self.parked.note_proposed(attempt, &part, claims, self.replica.clock.now());
            self.coordinating.begins.insert(proposal, None);
        }
    }

    /// Returns a placeholder ID that identifies an attempt in the queue until its first entry is applied and assigns
    /// the real number. Real numbers never get this high.
    fn id_of_begin(&self, proposal: u64) -> TxnId {
        TxnId { home: self.replica.shard, number: u64::MAX - proposal }
    }

    pub(super) fn note_begin_placed(&mut self, proposal: u64, index: Index) {
        if let Some(place) = self.coordinating.begins.get_mut(&proposal) {
            *place = Some(index);
        }
    }

    /// Records that `transactions` includes the reservations of all entries up to `upto`.
    pub(super) fn note_begins_applied(&mut self, upto: Index) {
        while let Some((&proposal, &Some(index))) = self.coordinating.begins.first_key_value()
            && index <= upto
        {
            self.coordinating.begins.remove(&proposal);
            self.parked.note_applied(self.id_of_begin(proposal));
        }
    }

    /// Forgets all proposed parts after a proposal has failed, because the failed proposal may be any of them.
    pub(super) fn forget_proposed_parts(&mut self) {
        self.coordinating.begins.clear();
        self.parked.note_refusal();
    }

    fn first_step(
        &self,
        mut command: Command,
        user: Option<&str>,
        stamp: Option<Stamp>,
    ) -> Result<FirstStep, ServerError> {
        let sharding = self.spec.sharding;
        let here = self.replica.shard;
        let home = sharding.shard_of_command(&command).map_err(ServerError::Refused)?.unwrap_or(here);
        self.check_started(|| false)?;
        self.check_level(command.level())?;
        match self.spec.limits.check(&mut command, &self.stats) {
            // Each participant needs space only for its part.
            Err(error) if !quota::is_full(&error) => return Err(ServerError::Refused(error)),
            _ => {}
        }
        let txn = match command {
            Command::Txn(txn) => txn,
            Command::Do(Op::Txn(txn)) => *txn,
            _ => unreachable!("the command is a transaction"),
        };
        let participants = Split { txn: &txn, sharding, home }.participants();
        if !participants.contains(&here) {
            return Err(Refusal::WrongShard { home, here }.into());
        }
        // Defer a transaction that cannot succeed now: each attempt would block other clients from the keys at the
        // remaining participants.
        let coordinator = self.coordinating.coordinator.as_ref();
        if let Some(reason) = coordinator.and_then(|it| it.obstacle(&participants, self.replica.clock.now()))
        {
            let step = Step::Defer { reason };
            return Ok(FirstStep { step, restrictions: Restrictions::default(), reserved: None });
        }
        let mut part = Command::Txn(Split { txn: &txn, sharding, home: here }.part(here));
        let restrictions = self.check_limits(&mut part, user, true).map_err(ServerError::Refused)?;
        let is_in_turn = self.wait_of_write(stamp, &Command::Txn(Txn::default())).is_none();
        let Command::Txn(part) = part else { unreachable!("a check keeps the kind of a command") };
        let claims = Claim::of_txn(&part);
        let reserve = is_in_turn && self.parked.is_free(&part, &claims, &self.transactions);
        let lapse_ms = if txn.only_reads() { FIRST_LAPSE_MS } else { 0 };
        let step = Step::Begin { txn, shards: sharding.all().count() as u32, reserve, lapse_ms };
        Ok(FirstStep { step, restrictions, reserved: reserve.then_some((part, claims)) })
    }

    /// Starts or stops coordinating, after the role or the term has changed.
    pub(super) fn restart_transactions(&mut self) {
        // Dropping the callers tells them that the outcome is unknown.
        self.coordinating.callers.clear();
        self.coordinating.begins.clear();
        for (caller, _) in self.parked.take_all() {
            self.redirect(caller);
        }
        self.replace_coordinator();
        self.send_steps();
    }

    fn replace_coordinator(&mut self) {
        std::mem::take(&mut self.coordinating.sent).into_keys().for_each(|id| self.replica.router.forget(id));
        let home = self.replica.shard;
        let now = self.replica.clock.now();
        let start = || Coordinator::new(home, self.spec.max_reply_bytes, &self.transactions, now);
        self.coordinating.coordinator = self.leadership.leads.then(start);
    }

    fn note_report(&mut self, TxnReport { serial, events, state }: TxnReport) {
        self.transactions = state;
        if std::mem::replace(&mut self.coordinating.serial, serial) + 1 != serial {
            self.replace_coordinator();
        }
        let home = self.replica.shard;
        let now = self.replica.clock.now();
        for (position, encoded, event) in events {
            match event {
                TxnEvent::Blocked { by, claims } => {
                    if let Some(caller) = self.take_caller(position) {
                        self.park_write(caller, encoded, by, claims);
                    }
                }
                TxnEvent::Joined { age } => {
                    if let Some(caller) = self.take_caller(position)
                        && self.leadership.leads
                    {
                        let callers = self.coordinating.callers.entry(age).or_default();
                        callers.insert(0, caller);
                        callers.truncate(MAX_CALLERS);
                    }
                }
                TxnEvent::Changed(id) => {
                    self.parked.note_applied(id);
                    if let Some(coordinator) = &mut self.coordinating.coordinator
                        && id.home == home
                    {
                        coordinator.follow(id.number, &self.transactions, now);
                    }
                }
                TxnEvent::Voted { number, mut vote } if self.leadership.leads => {
                    self.complete_vote(&mut vote);
                    if let Some(coordinator) = &mut self.coordinating.coordinator {
                        coordinator.vote(number, home, vote, now);
                    }
                }
                // The applier stops the node.
                TxnEvent::Voted { .. } | TxnEvent::Unappliable { .. } => {}
                TxnEvent::Ended { age, outcome } => self.answer_callers(age, outcome),
            }
        }
        if self.transactions.is_idle() {
            self.publish_status();
        }
        self.send_steps();
    }

    fn answer_callers(&mut self, age: u64, outcome: Outcome) {
        for caller in self.coordinating.callers.remove(&age).unwrap_or_default() {
            match outcome.clone() {
                // The participant has described its limit.
                Err(error) if quota::is_full(&error) => caller.answer(Err(ServerError::Refused(error))),
                outcome => self.answer_write(caller, outcome),
            }
        }
    }

    fn send_steps(&mut self) {
        let Some(coordinator) = &mut self.coordinating.coordinator else { return };
        let now = self.replica.clock.now();
        for (ticket, step) in coordinator.flush(now, &self.replica) {
            if mutant!(AnswersBeforeDecision)
                && let Step::Decide { number, decision: Decision::Commit(result), .. } = &step
                && let Some(age) = self.transactions.age_of(*number)
            {
                self.answer_callers(age, Ok(Reply { revision: 0, result: result.clone() }));
            }
            let Coordinating { coordinator: Some(coordinator), answers: Some(answers), sent, .. } =
                &mut self.coordinating
            else {
                unreachable!("a leader has started");
            };
            let body = RequestBody::Write { stamp: None, command: Command::Step(Box::new(step)) };
            let Route { node, via } = ticket.route;
            match self.replica.router.ask(node, via, ticket.shard, body, answers) {
                Some(id) => drop(sent.insert(id, ticket)),
                None => coordinator.deliver(ticket, Delivery::Busy(format!("requests to {node}")), now),
            }
        }
    }

    /// Whether [`tick_transactions`](Self::tick_transactions) has work.
    pub(super) fn has_transactions(&self) -> bool {
        let Coordinating { coordinator, sent, .. } = &self.coordinating;
        let is_coordinating = !sent.is_empty() || coordinator.as_ref().is_some_and(|it| !it.is_idle());
        is_coordinating || !self.transactions.is_idle() || !self.parked.is_empty()
    }

    pub(super) fn tick_transactions(&mut self) {
        if !self.has_transactions() {
            return;
        }
        let now = self.replica.clock.now();
        let time_ms = self.time_of_reads();
        let Coordinating { coordinator, sent, .. } = &mut self.coordinating;
        while let Some(first) = sent.first_entry().filter(|first| now >= first.get().at + ANSWER_TIMEOUT) {
            self.replica.router.forget(first.remove_entry().0);
        }
        if let Some(coordinator) = coordinator {
            coordinator.tick(&self.transactions, time_ms, now, &self.replica);
        }
        self.send_steps();
        self.parked.tick(now);
        self.review_parked();
        self.publish_status();
    }

    /// Returns the shards for which the coordinator has steps, but whose leaders it cannot reach.
    pub(super) fn unreachable_shards(&self) -> Vec<ShardId> {
        match &self.coordinating.coordinator {
            Some(it) if !self.transactions.is_idle() => it.unreachable(self.replica.clock.now()),
            _ => Vec::new(),
        }
    }

    pub(super) fn publish_status(&self) {
        *self.spec.txn_status.lock() =
            self.transactions.status(self.time_of_reads(), self.unreachable_shards());
    }
}

impl Handler<TxnMessage<Caller>> for KvServer {
    type Result = ();

    fn handle(&mut self, message: TxnMessage<Caller>, ctx: &mut Self::Context) {
        match message {
            TxnMessage::Applied(report) => self.note_report(*report),
            TxnMessage::Blocked(scan) => self.park_read(scan.caller, scan.op),
        }
        self.review_if_due(ctx);
        self.schedule_check(ctx);
        self.check_invariants();
    }
}

impl StreamHandler<StepAnswers> for KvServer {
    fn handle(&mut self, StepAnswers(answers): StepAnswers, _: &mut Self::Context) {
        let now = self.replica.clock.now();
        let Coordinating { coordinator: Some(coordinator), sent, .. } = &mut self.coordinating else {
            return;
        };
        for Response { id, result } in answers {
            if let Some(ticket) = sent.remove(&id) {
                coordinator.deliver(ticket, delivery(result), now);
            }
        }
        self.send_steps();
    }
}
