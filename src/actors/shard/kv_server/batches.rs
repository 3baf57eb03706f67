//! Proposes the waiting writes when the [`Batcher`] says so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;
use parking_lot::Mutex;

use super::KvServer;
use crate::actors::common::ticks::after;
use crate::logic::ids::ShardId;
use crate::logic::requests::batcher::{Batcher, Decision, Load};
use crate::messages::shard::ProposeBatch;

/// The KV servers that share a batcher. The default value is for a server that batches on its own.
#[derive(Clone, Default)]
pub(crate) struct BatchGroup(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    batch: Batcher,
    servers: BTreeMap<ShardId, Port<ProposeBatch>>,
    /// When the timer of one of the servers fires for the next decision. If that server stops first, the others propose
    /// at their periodic check.
    timer: Option<Duration>,
}

impl BatchGroup {
    /// Creates the batcher for the shards of a thread.
    pub(crate) fn of_thread() -> BatchGroup {
        BatchGroup(Arc::new(Mutex::new(State { batch: Batcher::shared(), ..State::default() })))
    }

    pub(crate) fn add(&self, shard: ShardId, server: Port<ProposeBatch>) {
        self.0.lock().servers.insert(shard, server);
    }
}

impl KvServer {
    /// Reports this shard's load to the batcher. Returns the number of commands of all shards that share the batcher.
    pub(super) fn report_load(&self) -> usize {
        let batch = &mut self.spec.batch_group.0.lock().batch;
        batch.report(self.replica.shard, self.load());
        batch.commands()
    }

    fn load(&self) -> Load {
        let waiting = self.writes.proposals.len() + self.writes.urgent.len();
        Load { waiting, bytes: self.writes.waiting_bytes, in_flight: self.pending.len() - waiting }
    }

    /// Tells the shards to propose their batches, unless the batcher decides to wait.
    pub(super) fn flush_writes(&mut self, ctx: &mut Context<Self>) {
        if self.writes.is_due_at_once {
            self.propose_urgent();
        }
        // A follower does not batch. The batcher soon stops counting the commands that it proposed as the leader.
        if !self.leadership.leads {
            return self.propose_some();
        }
        let own = self.replica.shard;
        let now = self.replica.clock.now();
        let mut state = self.spec.batch_group.0.lock();
        state.batch.report(own, self.load());
        match state.batch.decide(now) {
            Decision::Propose(shards) => {
                for shard in shards.iter().filter(|shard| **shard != own) {
                    // A server that has ended has no batch.
                    let _ = state.servers[shard].tell(ProposeBatch);
                }
                drop(state);
                if shards.contains(&own) {
                    self.propose_some();
                }
            }
            Decision::WaitUntil(at) if state.timer.is_some_and(|set| now < set && set <= at) => {}
            Decision::WaitUntil(at) => {
                state.timer = Some(at);
                drop(state);
                after(ctx, at - now, move |server, ctx| {
                    server.spec.batch_group.0.lock().timer.take_if(|set| *set == at);
                    server.flush_writes(ctx);
                });
            }
        }
    }
}

impl Handler<ProposeBatch> for KvServer {
    type Result = ();

    fn handle(&mut self, _: ProposeBatch, _: &mut Self::Context) {
        self.propose_some();
        self.check_invariants();
    }
}
