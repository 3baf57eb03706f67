//! The history of the store: starting it, keeping it within its budget, and requests that need it.

use actix::Context;

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::logic::admission::{self, Refusal};
use crate::logic::features::{HISTORY, Level};
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Op};
use crate::messages::client::ServerError;

impl KvServer {
    /// Proposes to start or shorten the history, if that is due. The system shard has none, because no user reads it.
    pub(super) fn limit_history(&mut self, ctx: &mut Context<Self>) {
        if !self.leadership.leads || self.replica.shard == ShardId::SYSTEM {
            return;
        }
        if self.stats.oldest_revision == 0 && self.replica.router.level() < HISTORY {
            return;
        }
        if let Some(bytes) = self.retention.due(&self.spec.limits, self.replica.clock.now()) {
            self.propose(Caller::none(), None, None, Command::LimitHistory { bytes });
            self.flush_later(ctx);
        }
    }

    /// Checks that the cluster uses the feature level of a request.
    pub(super) fn check_level(&self, needed: Level) -> Result<Level, ServerError> {
        let used = self.replica.router.level();
        admission::check_level(needed, used)?;
        Ok(used)
    }

    /// Checks that the store has a history, if the read needs one.
    pub(super) fn check_history(&self, op: &Op) -> Result<(), ServerError> {
        if op.level() < HISTORY || self.stats.oldest_revision > 0 {
            return Ok(());
        }
        self.check_level(HISTORY)?;
        if self.replica.shard == ShardId::SYSTEM {
            return Err(Refusal::NoHistory.into());
        }
        Err(ServerError::Busy { limit: "requests before the history of the shard has started".to_owned() })
    }
}
