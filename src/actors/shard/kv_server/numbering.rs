//! Gives each term of a leader the [number](crate::logic::kv::NumberedTerm) that the etcd port reports.

use std::time::Duration;

use actix::Context;

use super::writing::Priority;
use super::{Caller, KvServer};
use crate::logic::kv::op::Command;

/// The time after which the proposal is repeated. A full log may have refused it.
const RETRY: Duration = Duration::from_secs(1);

impl KvServer {
    /// Proposes the number of this term, if that is due.
    pub(super) fn number_term(&mut self, ctx: &mut Context<Self>) {
        let term = self.leadership.term;
        let is_due = self.leadership.leads && self.has_level() && self.stats.numbered_term != term;
        if !(is_due && self.spec.numbers_terms) {
            return;
        }
        let now = self.replica.clock.now();
        let (proposed, at) = self.numbering;
        if proposed == term && now < at + RETRY {
            return;
        }
        self.numbering = (term, now);
        let command = Command::NumberTerm { term, unix_ms: (self.spec.wall_clock)() };
        // The answers of the etcd port wait for it.
        self.propose_encoded(Caller::none(), self.encode(None, None, command), Priority::AtOnce);
        self.flush_later(ctx);
    }
}
