//! A client of the simulation that reads the past, compacts it, and makes the changes that are hard for a history:
//! several keys in one revision, transactions that are undone, deletions of ranges, and expiry.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::run::Broken;
use super::watch::Watch;
use super::watchers::RULE;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Compare, Lifetime, Op, Order, Range, Revision, Select, Txn};

/// See the module documentation.
pub(super) struct PastClient {
    client: Client,
    monitor: Watch,
    shards: u32,
    random: fastrand::Rng,
}

impl PastClient {
    pub(super) async fn new(cluster: &Cluster) -> PastClient {
        let client = cluster.start_client("past", |_| {}).await;
        let shards = cluster.shards().filter(|shard| *shard != ShardId::SYSTEM).count() as u32;
        let random = fastrand::Rng::with_seed(cluster.random());
        PastClient { client, monitor: cluster.watch().clone(), shards, random }
    }

    /// Makes calls until `stopped` is set. The oracle learns from the log what the writes have done.
    pub(super) async fn run(mut self, stopped: Rc<Cell<bool>>) {
        while !stopped.get() {
            sleep(Duration::from_millis(self.random.u64(0..300))).await;
            let (shard, revision) = self.past_revision();
            match self.random.u8(0..40) {
                0 => drop(self.client.with_shard(shard).write(Command::Compact { below: revision }).await),
                1..15 => {
                    let checked = self.read(shard, revision).await;
                    self.monitor.check(checked);
                }
                _ => {
                    let txn = self.txn(1);
                    drop(self.client.write(Command::Txn(txn)).await);
                }
            }
        }
    }

    /// Returns a shard, and a committed revision of it unless it has none.
    fn past_revision(&mut self) -> (ShardId, Revision) {
        let shard = ShardId(self.random.u32(1..=self.shards));
        let back = [3, 30, 1000][self.random.usize(0..3)];
        let now = self.monitor.oracle(|oracle| oracle.revision(shard));
        (shard, now.saturating_sub(self.random.u64(0..back)).max(1))
    }

    async fn read(&mut self, shard: ShardId, at: Revision) -> Result<(), Broken> {
        let random = &mut self.random;
        let range = Range { max_keys: random.u32(0..6), ..Range::default() };
        let order = [Order::Key, Order::Key, Order::Modified, Order::Value][random.usize(0..4)];
        let select = Select { at, order, count: random.bool(), reverse: random.bool(), ..range.into() };
        let is_committed = at <= self.monitor.oracle(|oracle| oracle.revision(shard));
        let outcome = self.client.with_shard(shard).read(Op::Select(Box::new(select.clone()))).await;
        self.monitor.oracle(|oracle| match outcome {
            Ok(reply) => oracle.check_select(shard, &select, reply.result),
            Err(ClerkError::Compacted { asked, oldest }) if asked == at => {
                oracle.check_compacted(shard, at, oldest)
            }
            Err(ClerkError::FutureRevision { .. }) if !is_committed => Ok(()),
            Err(ClerkError::Timeout { .. } | ClerkError::Unavailable(_)) => Ok(()),
            Err(error) => Err((RULE, format!("{select:?} fails: {error}"))),
        })
    }

    fn txn(&mut self, depth: u32) -> Txn {
        let compare = vec![Compare::version(self.key(), 0)];
        let mut ops = || (0..self.random.u8(1..4)).map(|_| self.op(depth)).collect();
        Txn { compare, then: ops(), or_else: ops() }
    }

    fn key(&mut self) -> Bytes {
        format!("{{h}}{}", self.random.u8(0..5)).into()
    }

    fn op(&mut self, depth: u32) -> Op {
        let key = self.key();
        let value = Bytes::from(format!("v{}", self.random.u16(..)));
        let lifetime = Lifetime::Ttl(self.random.u64(0..3000));
        match self.random.u8(0..12) {
            0 => Op::delete_prefix("{h}"),
            1 => Op::Delete { key },
            2 => Op::Put { key, value, lifetime },
            3 if depth > 0 => Op::Txn(Box::new(self.txn(depth - 1))),
            // These often fail, which undoes the operations before them.
            4 => Op::Incr { key, by: 1 },
            5 => Op::SetValue { key, value },
            6 => Op::SetLifetime { key, lifetime },
            _ => Op::put(key, value),
        }
    }
}
