//! Assembles the auditor, and the checks of the data of the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Port};
use tokio::sync::mpsc::UnboundedSender;

use super::shard::Shard;
use super::shared::Shared;
use crate::actors::cluster::auditor::{AuditedPeer, Auditor, AuditorSpec};
use crate::actors::cluster::host_state::Presence;
use crate::actors::common::background::Background;
use crate::logic::cluster::Distrust;
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::integrity::{DigestTaken, IntegrityMessage, TakeDigest};
use crate::net::server::router::Sink;
use crate::net::server::trust::TrustSpec;
use crate::node::config::Config;
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::storage::WalHandle;

/// `process` is a random number. No actor may have written to the log yet.
pub(super) fn trust_spec(
    config: &Config,
    wal: WalHandle,
    files: Arc<dyn NodeFiles>,
    failures: UnboundedSender<Failure>,
    process: u64,
    thread: Background,
) -> TrustSpec {
    let recorded = files.read_distrust().unwrap_or_default();
    let newer_members = files.read_newer_members();
    let own_files = files.clone();
    // The caller is a thread of Raft or of the network, and holds a lock that all replicas take.
    let record_newer_members = move |newer_members| {
        let files = own_files.clone();
        thread.run(move || {
            if let Err(error) = files.write_newer_members(&newer_members) {
                tracing::warn!(%error, "cannot record which nodes have a newer membership");
            }
        });
    };
    let record = move |distrust: Distrust| {
        // The files look intact, so after a restart only this record keeps the node from voting.
        if let Err(error) = files.write_distrust(Some(&distrust)) {
            tracing::error!(%error, "cannot record that the data directory must not be used");
        }
        if distrust.outdated.is_empty() {
            let _ = failures.send(Failure::distrusted(&distrust));
        }
    };
    TrustSpec {
        process,
        first_frame: wal.first_frame(),
        next_frame: Box::new(move || wal.next_frame()),
        record: Box::new(record),
        recorded,
        record_newer_members: Box::new(record_newer_members),
        newer_members,
        heals_under_any_name: config.healing.enabled && config.member.found_with_majority,
    }
}

/// Passes on the messages of comparisons. An actor that is not running takes part in the next comparison.
fn comparisons(
    appliers: BTreeMap<ShardId, Port<TakeDigest>>,
    auditor: Port<DigestTaken>,
) -> Sink<(NodeId, IntegrityMessage)> {
    Arc::new(move |messages| {
        for (from, message) in messages {
            match message {
                IntegrityMessage::Compare { shard, index } if let Some(applier) = appliers.get(&shard) => {
                    let _ = applier.tell(TakeDigest(index));
                }
                IntegrityMessage::Digest(digest) if appliers.contains_key(&digest.shard) => {
                    let _ = auditor.tell(DigestTaken(from, digest));
                }
                _ => {}
            }
        }
    })
}

pub(super) fn auditor(shared: &Shared, shards: &BTreeMap<ShardId, Arc<Shard>>) -> Child<Auditor> {
    let Shared { router, config, .. } = shared;
    let slot = ActorSlot::new("auditor");
    let appliers = shards.iter().map(|(id, shard)| (*id, shard.applier.port())).collect();
    router.register_comparisons(comparisons(appliers, slot.port()));

    let is_missing = |shard: &ShardId| {
        router.should_have_replica(*shard) && shared.host_state.presence(*shard) != Presence::Here
    };
    if let Some(heals) = router.catalog().heals.get(&shared.node)
        && shards.keys().any(is_missing)
    {
        router.update_integrity(|integrity| integrity.healing = Some(heals.cause.clone()));
    }

    let peer = |(id, shard): (&ShardId, &Arc<Shard>)| AuditedPeer {
        shard: *id,
        compare: shard.peer.port(),
        observe: shard.peer.port(),
    };
    let spec = AuditorSpec {
        router: router.clone(),
        peers: shards.iter().map(peer).collect(),
        compare_interval: Duration::from_millis(config.healing.compare_interval_ms),
    };
    Child::new("auditor", move |_| Auditor::new(spec.clone())).slot(&slot).unlimited_restarts()
}
