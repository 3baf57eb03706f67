//! Entries and reads that take long. They run on another thread, so that the heartbeats of the node go on.

use actix::prelude::*;
use tokio::sync::oneshot;

use super::{Applier, Report};
use crate::logic::ids::LogPosition;
use crate::logic::kv::Machine;
use crate::logic::kv::op::{LogCommand, Op, Select};
use crate::messages::shard::ServerMessage;

/// A slow read, with the ID of its batch and the reads after it.
pub(super) type SlowRead = (Box<Select>, u64, std::vec::IntoIter<Op>);

impl Applier {
    /// Lends the store to another thread to apply an entry. Until it is back, the applier handles no message.
    pub(super) fn apply_slowly(
        &mut self,
        position: LogPosition,
        command: LogCommand,
        ctx: &mut Context<Self>,
    ) {
        let mut machine = std::mem::replace(&mut self.state.machine, Machine::new(self.replica.shard));
        let (done, applied) = oneshot::channel();
        self.replica.background.run(move || {
            let outcome = machine.apply(position.index, command);
            let deleted = super::deleted(&machine).collect();
            drop(done.send((machine, outcome, deleted)));
        });
        self.applying = true;
        ctx.wait(applied.into_actor(self).map(move |applied, applier, ctx| {
            let (machine, outcome, deleted) = applied.expect("applying an entry does not panic");
            applier.state.machine = machine;
            let mut report = Report { deleted, ..Report::default() };
            applier.note_applied(position, outcome, &mut report);
            applier.report(report);
            applier.apply_slice(ctx);
        }));
    }

    /// Executes the first slow read on a copy of the store. Only one runs at a time, because each keeps a copy, and
    /// entries may need the thread.
    pub(super) fn read_slowly(&mut self, ctx: &mut Context<Self>) {
        let Some((select, ..)) = self.slow_reads.front() else { return };
        let (frozen, select) = (self.state.machine.freeze(), select.clone());
        let (done, read) = oneshot::channel();
        self.replica.background.run(move || drop(done.send(frozen.select(&select))));
        ctx.spawn(read.into_actor(self).map(|outcome, applier, ctx| {
            let (_, id, rest) =
                applier.slow_reads.pop_front().expect("the read is first until it is answered");
            let outcomes = vec![outcome.expect("a read does not panic")];
            let _ = applier.replica.server.tell(ServerMessage::Answers { id, outcomes });
            applier.read_slowly(ctx);
            if rest.len() > 0 {
                applier.due.push_back((id, rest));
                applier.take_due(ctx);
            }
        }));
    }
}
