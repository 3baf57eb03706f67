//! Proposes batches together with the other shards of the thread; see [`JointBatch`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;
use parking_lot::Mutex;

use super::KvServer;
use crate::logic::ids::ShardId;
use crate::logic::requests::joint::{Decision, JointBatch, Load};
use crate::messages::shard::ProposeBatch;

/// The KV servers that run on one thread. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Neighbors(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    batch: JointBatch,
    servers: BTreeMap<ShardId, Port<ProposeBatch>>,
    /// When one of the servers decides again. If that server ends first, the others propose at their periodic check.
    timer: Option<Duration>,
}

impl Neighbors {
    pub(crate) fn add(&self, shard: ShardId, server: Port<ProposeBatch>) {
        self.0.lock().servers.insert(shard, server);
    }
}

impl KvServer {
    /// Lets the next decision count the commands of this shard. Returns the number of commands of all shards.
    pub(super) fn report_load(&self) -> usize {
        let Some(neighbors) = &self.spec.neighbors else { return 0 };
        let batch = &mut neighbors.0.lock().batch;
        batch.report(self.replica.shard, self.load());
        batch.commands()
    }

    fn load(&self) -> Load {
        let in_flight = self.writes_in_flight();
        if self.is_batch_ready() {
            Load { ready: self.writes.proposals.len(), bytes: self.writes.waiting_bytes, in_flight }
        } else {
            Load { in_flight, ..Load::default() }
        }
    }

    /// Lets all shards propose their batches, unless these should wait.
    pub(super) fn flush_jointly(&mut self, ctx: &mut Context<Self>) {
        let Some(neighbors) = self.spec.neighbors.clone() else { return };
        let own = self.replica.shard;
        let now = self.replica.clock.now();
        let mut state = neighbors.0.lock();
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
                ctx.run_later(at - now, move |server, ctx| {
                    neighbors.0.lock().timer.take_if(|set| *set == at);
                    server.flush_jointly(ctx);
                });
            }
        }
    }
}

impl Handler<ProposeBatch> for KvServer {
    type Result = ();

    fn handle(&mut self, _: ProposeBatch, _: &mut Self::Context) {
        self.propose_some();
    }
}
