//! Reports the state of cross-shard transactions to the KV server, which coordinates the transactions and queues the
//! requests that they block.

use std::ops::ControlFlow;

use actix::{ActorContext, Context};
use actix_supervision::Port;
use bytes::Bytes;

use super::Applier;
use crate::actors::common::caller::Caller;
use crate::logic::ids::LogPosition;
use crate::logic::kv::Machine;
use crate::logic::kv::op::{KvError, Op};
use crate::logic::kv::two_phase::{Blocker, TxnEvent};
use crate::messages::reads::Scan;
use crate::messages::transactions::{TxnMessage, TxnReport};

/// The connection to the KV server.
#[derive(Default)]
pub(super) struct Reporter {
    server: Option<Port<TxnMessage<Caller>>>,
    events: Vec<(LogPosition, Bytes, TxnEvent)>,
    serial: u64,
    /// Whether the KV server has received a report with an idle state. It then needs no further report until there is
    /// an event.
    is_settled: bool,
}

impl Reporter {
    /// Skips a serial number, which tells the KV server that the state was loaded from a snapshot.
    pub(super) fn start_over(&mut self) {
        self.serial += 1;
        self.is_settled = false;
    }

    /// Returns the scan if it can run now. If a reservation blocks the scan, passes it to the KV server instead.
    pub(super) fn unless_blocked(&self, scan: Scan<Caller>, machine: &Machine) -> Option<Scan<Caller>> {
        let blocker = match machine.blocker_of_read(&scan.op) {
            Some(blocker) if !scan.is_stale => blocker,
            _ => return Some(scan),
        };
        match &self.server {
            // If this fails, the caller is answered when it is dropped.
            Some(server) => drop(server.tell(TxnMessage::Blocked(scan))),
            None => scan.caller.answer_outcome(Err(blocker.into())),
        }
        None
    }
}

/// Returns the error for a read that a reservation blocks. The KV server retries a `Get` itself, using the key in the
/// error; clients retry all other reads.
pub(super) fn error_of_read(op: Op, blocker: Blocker) -> KvError {
    match op {
        Op::Get { key } => KvError::Reserved { key, home: blocker.attempt.id.home },
        _ => KvError::Deferred(KvError::from(blocker).to_string()),
    }
}

impl Applier {
    /// Sets the port of the KV server for transactions over several shards.
    pub(crate) fn with_transactions(mut self, server: Port<TxnMessage<Caller>>) -> Self {
        self.reporter.server = Some(server);
        self
    }

    /// Keeps the events of the entry that was just applied.
    ///
    /// Breaks if the store now lacks its part of a committed transaction. Nothing may read or save such a store, and a
    /// node takes a while to stop, so the applier stops at once.
    pub(super) fn collect_txn_events(
        &mut self,
        position: LogPosition,
        encoded: &Bytes,
        ctx: &mut Context<Self>,
    ) -> ControlFlow<()> {
        for event in self.state.machine.take_txn_events() {
            if let TxnEvent::Unappliable { id, error } = &event {
                (self.replica.stop_node)(format!(
                    "entry {position} of {} commits a part of transaction {} of {} that cannot be applied: {error}. \
                     This is damage or a bug. If the other replicas run, replace this node; else restore a backup",
                    self.replica.shard, id.number, id.home
                ));
                ctx.stop();
                return ControlFlow::Break(());
            }
            self.reporter.events.push((position, encoded.clone(), event));
        }
        ControlFlow::Continue(())
    }

    pub(super) fn send_report(&mut self) {
        let reporter = &mut self.reporter;
        let state = self.state.machine.transactions();
        if reporter.is_settled && reporter.events.is_empty() {
            return;
        }
        reporter.serial += 1;
        let events = std::mem::take(&mut reporter.events);
        let report = Box::new(TxnReport { serial: reporter.serial, events, state: state.clone() });
        // The KV server starts after the applier, and misses the first reports.
        let is_sent =
            reporter.server.as_ref().is_none_or(|server| server.tell(TxnMessage::Applied(report)).is_ok());
        reporter.is_settled = is_sent && state.is_idle();
    }
}
