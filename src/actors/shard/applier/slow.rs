//! Applies slow entries on another thread, so that they do not delay the node's heartbeats.

use actix::prelude::*;
use bytes::Bytes;

use super::{Applier, Report};
use crate::logic::ids::LogPosition;
use crate::logic::kv::Machine;
use crate::logic::kv::op::LogCommand;

impl Applier {
    /// Moves the store to another thread to apply an entry. The applier handles no messages until the store is back.
    pub(super) fn apply_slowly(
        &mut self,
        position: LogPosition,
        command: LogCommand,
        encoded: Bytes,
        ctx: &mut Context<Self>,
    ) {
        let mut machine = std::mem::replace(&mut self.state.machine, Machine::new(self.replica.shard));
        let applied = self.replica.background.ask(move || {
            let outcome = machine.apply(position.index, command);
            let deleted = super::deleted(&machine).collect();
            (machine, outcome, deleted)
        });
        self.applying = true;
        ctx.wait(applied.into_actor(self).map(move |applied, applier, ctx| {
            let (machine, outcome, deleted) = applied.expect("applying an entry does not panic");
            applier.state.machine = machine;
            if applier.collect_txn_events(position, &encoded, ctx).is_break() {
                return;
            }
            let mut report = Report { deleted, ..Report::default() };
            applier.note_applied(position, outcome, &mut report);
            applier.report(report);
            applier.apply_slice(ctx);
        }));
    }
}
