//! Publishes the cluster map from the store of the system shard to the node, in log order. The node's map file is only
//! a cache, and may be older than the log.

use std::time::Duration;

use actix::{AsyncContext, Context};
use bytes::Bytes;

use super::Applier;
use crate::logic::cluster::{CATALOG_KEY, Catalog, ClusterMap, MAP_KEY};
use crate::logic::ids::Index;
use crate::logic::kv::op::{Op, OpResult, Record, Version};
use crate::logic::messagepack;

/// If the replay of the log applies nothing for this duration, it must be waiting for a leader. The node then starts
/// serving with the map that it has.
const REPLAY_PATIENCE: Duration = Duration::from_secs(1);

/// The state with which the applier of the system shard tracks the cluster map.
pub(super) struct MapFollower {
    /// The version of the map's key that was last passed on.
    version: Version,
    /// The last entry of the log when the replica started.
    replay_upto: Index,
}

impl Applier {
    /// Makes this the applier of the system shard. `replay_upto` is the last index in the log at startup.
    pub(crate) fn following_map(mut self, replay_upto: Index) -> Self {
        self.map = Some(MapFollower { version: 0, replay_upto });
        self
    }

    /// Publishes the access rights of the applied entries to the node. Must be called before any answer that is based
    /// on those entries.
    pub(super) fn publish_rights(&mut self, required_map: u64) {
        if mutant!(ServesBeforeReplay) {
            return;
        }
        self.adopt_map();
        let router = &self.replica.router;
        router.require_map(required_map);
        if router.is_replaying()
            && self.map.as_ref().is_some_and(|map| self.state.last.index >= map.replay_upto)
        {
            router.set_replaying(false);
        }
    }

    fn adopt_map(&mut self) {
        let Some(seen) = self.map.as_ref().map(|map| map.version) else { return };
        let Some(stored) = self.stored(MAP_KEY).filter(|record| record.version != seen) else { return };
        self.map.iter_mut().for_each(|map| map.version = stored.version);
        let router = &self.replica.router;
        // Only a node could have written a valid map, so ignore one that cannot be decoded.
        let Ok(map) = messagepack::from_slice::<ClusterMap>(&stored.value) else { return };
        if router.map().is_none() || router.rights_number() >= map.number {
            return;
        }
        if let Some(catalog) = self.stored(CATALOG_KEY)
            && let Ok(catalog) = messagepack::from_slice::<Catalog>(&catalog.value)
        {
            router.adopt_catalog(catalog);
        }
        router.adopt(map);
    }

    fn stored(&self, key: &'static str) -> Option<Record> {
        match self.state.machine.read(&Op::Get { key: Bytes::from_static(key.as_bytes()) }).ok()?.result {
            OpResult::Record(record) => record,
            _ => None,
        }
    }

    /// Ends the replay if it makes no progress.
    pub(super) fn supervise_replay(&self, ctx: &mut Context<Self>) {
        if self.map.is_none() || !self.replica.router.is_replaying() {
            return;
        }
        let applied = self.state.last.index;
        ctx.run_later(REPLAY_PATIENCE, move |applier, ctx| {
            if applier.state.last.index == applied {
                applier.replica.router.set_replaying(false);
            }
            applier.supervise_replay(ctx);
        });
    }
}
