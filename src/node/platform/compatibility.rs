//! Checks that this program can run the data that it has found. A starting node and `quorate check` share these rules.

use crate::logic::cluster::ClusterMap;
use crate::logic::features::Level;
use crate::logic::ids::NodeId;
use crate::node::exit::Failure;
use crate::storage::Recovered;

/// Checks that a program with feature level `supported` can run node `me` of the cluster.
pub(crate) fn check_level(map: &ClusterMap, supported: Level, me: NodeId) -> Result<(), Failure> {
    let used = map.level;
    if used <= supported {
        return Ok(());
    }
    let version = env!("CARGO_PKG_VERSION");
    let text = format!(
        "the cluster uses feature level {used}, but this program (version {version}) supports only level {supported}; \
         start {me} with the version that the other nodes run"
    );
    Err(Failure::damaged(text))
}

/// Checks that the replicas in the log belong to the cluster of the map.
pub(crate) fn check_replicas(map: Option<&ClusterMap>, recovered: &Recovered) -> Result<(), Failure> {
    let Some((last, _)) = recovered.shards.last_key_value() else { return Ok(()) };
    let text = match map {
        None => {
            "the data directory has a log but no cluster map; restore the file cluster-map from a copy, or \
                 save the data with `quorate salvage`"
                .to_owned()
        }
        Some(map) if last.0 > map.shards => {
            format!("the data directory holds {last}, but the cluster has only {} shards", map.shards)
        }
        Some(_) => return Ok(()),
    };
    Err(Failure::damaged(text))
}
