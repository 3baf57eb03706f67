//! Raises the feature level of the store, limits its history, and checks the requests that need either.

use std::time::Duration;

use actix::Context;

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::logic::features::{HISTORY, Level, OLDEST};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, KvError, Op};
use crate::logic::requests::keeping::Keeping;
use crate::messages::client::ServerError;
use crate::net::server::admission::{self, Refusal};

impl KvServer {
    /// Proposes to start or shorten the history, or to raise the level of the store, if that is due. The system shard
    /// needs neither, because no user reads it.
    pub(super) fn limit_history(&mut self, ctx: &mut Context<Self>) {
        if !self.leadership.leads || self.replica.shard == ShardId::SYSTEM || !self.replica.router.has_risen()
        {
            return;
        }
        let level = self.replica.router.level();
        let now = self.replica.clock.now();
        let command = if self.retention.is_level_due(level, now) {
            Command::UseLevel { level, closed: self.spec.starts_closed }
        } else if let Some(bytes) = self.history_limit(now) {
            Command::LimitHistory { bytes }
        } else {
            return;
        };
        self.propose(Caller::none(), None, None, command);
        self.flush_later(ctx);
    }

    /// Returns the size to which the history should be limited now, or `None` if no such command is due.
    fn history_limit(&mut self, now: Duration) -> Option<u64> {
        // Entries of an earlier term may contain a large deletion that is not applied yet, especially after a restart.
        if self.stats.oldest_revision > 0 && self.applied_term != self.leadership.term {
            return None;
        }
        let may_delete =
            || self.pending.callers().any(|caller| caller.deletes_range) || self.transactions.deletes_range();
        self.retention.due_beside(&self.spec.limits, now, may_delete)
    }

    /// Lets the history grow to retain large deletions, so that they can be undone, and publishes them. A follower does
    /// this too, because it may become the leader.
    pub(super) fn keep_deletions(&mut self) {
        let deletions = self.replica.size.deletions();
        let space = || self.space_of_histories();
        let keeping = Keeping::of(
            &deletions,
            &self.stats,
            &self.spec.limits,
            space,
            self.spec.compaction,
            (self.spec.wall_clock)(),
        );
        self.retention.keep(keeping.map_or(0, |keeping| keeping.history_bytes));
        *self.spec.kept_deletions.lock() = keeping.map(|keeping| keeping.report);
    }

    /// Checks that no request of a client overtakes the entry that closes a new store. `passes_load` tells whether a
    /// closed store would serve the request.
    pub(super) fn check_started(&self, passes_load: impl FnOnce() -> bool) -> Result<(), ServerError> {
        let is_new = self.stats.oldest_revision == 0;
        let is_closing = is_new && self.spec.starts_closed && self.has_risen();
        if is_closing && !passes_load() { Err(ServerError::of_store(KvError::Loading)) } else { Ok(()) }
    }

    /// Whether the cluster serves clients. After a restart, either the store or the router may be the first to know.
    pub(super) fn has_risen(&self) -> bool {
        self.has_level() || self.replica.router.has_risen()
    }

    /// Whether the store has applied the entry that sets its level. Its leader proposes that entry before any command
    /// of a client. The system shard never gets one.
    pub(super) fn has_level(&self) -> bool {
        self.stats.level >= OLDEST
    }

    /// Checks that the cluster uses the feature level of a request.
    pub(super) fn check_level(&self, needed: Level) -> Result<(), ServerError> {
        Ok(admission::check_level(needed, self.replica.router.level().max(OLDEST))?)
    }

    /// Checks that the store has a history, if the read needs one.
    pub(super) fn check_history(&self, op: &Op) -> Result<(), ServerError> {
        self.check_started(|| op.passes_load())?;
        if matches!(op, Op::Audit(_)) && !self.has_level() && self.replica.shard != ShardId::SYSTEM {
            return Err(ServerError::busy("requests before the shard has their level"));
        }
        if op.level() < HISTORY || self.stats.oldest_revision > 0 {
            return Ok(());
        }
        if self.replica.shard == ShardId::SYSTEM {
            return Err(Refusal::NoHistory.into());
        }
        Err(ServerError::busy("requests before the history of the shard has started"))
    }
}
