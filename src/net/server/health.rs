//! Collects the reports from which a node learns its own health, and keeps the evidence of its progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use super::router::{Ask, Router};
use crate::logic::health::{DiskEvidence, Health, Lags, Report, Unready, assess};
use crate::logic::ids::{NodeId, ShardId};
use crate::messages::admin::{AdminReply, AdminRequest, ShardStatus};
use crate::messages::client::{Answer, RequestBody, Response};

/// How long a probe waits for a good result. That bridges an election, and the hiccups of a busy machine.
const PROBE_PATIENCE: Duration = Duration::from_secs(2);

/// How long the metrics wait for missing reports.
const METRICS_PATIENCE: Duration = Duration::from_secs(1);

/// The first and the longest pause before a node is asked again.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Probes need no login, so they must not be able to fill the links to other nodes.
const MAX_SURVEYS: usize = 32;

pub(crate) struct Evidence {
    disk: Mutex<DiskEvidence>,
    lags: Mutex<BTreeMap<ShardId, Lags>>,
    surveys: Semaphore,
}

impl Default for Evidence {
    fn default() -> Self {
        Evidence { disk: Mutex::default(), lags: Mutex::default(), surveys: Semaphore::new(MAX_SURVEYS) }
    }
}

/// A request whose response is ignored once this is dropped.
struct Awaited<'a>(&'a Router, u64);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.0.forget(self.1);
    }
}

impl Evidence {
    /// Returns the evidence about the disk, which all replicas of the node share.
    pub(crate) fn disk_evidence(&self) -> MutexGuard<'_, DiskEvidence> {
        self.disk.lock()
    }

    /// Returns the evidence about the log of a shard. It outlasts restarts of the replica.
    pub(crate) fn lags(&self, shard: ShardId) -> MappedMutexGuard<'_, Lags> {
        MutexGuard::map(self.lags.lock(), |lags| lags.entry(shard).or_default())
    }
}

/// Handles the part of admin requests that concerns these records. Returns the unanswered requests.
pub(in crate::net) fn note_requests(router: &Router, mut asks: Vec<Ask>) -> Vec<Ask> {
    asks.retain(|ask| match ask.request.body {
        RequestBody::Admin(AdminRequest::Integrity) => {
            let mut integrity = router.integrity();
            integrity.identity = router.map().map(|map| router.catalog().identity(&map)).unwrap_or_default();
            if ask.reply.user().is_some() {
                integrity.hide_clients();
            }
            let answer = Answer::Admin(Box::new(AdminReply::Integrity(Box::new(integrity))));
            // The client may have disconnected.
            let _ = ask.reply.tell(Response { id: ask.request.id, result: Ok(answer) });
            false
        }
        RequestBody::Admin(AdminRequest::Status | AdminRequest::Replicas { .. }) => {
            router.context.health.disk_evidence().request();
            true
        }
        _ => true,
    });
    asks
}

/// Returns the health as soon as it shows whether this node can serve one shard, or else all that it needs.
pub(crate) async fn probe_health(router: &Router, only: Option<ShardId>) -> Health {
    let is_decided = |health: &Health| health.ready(router.me().node).err().is_none_or(Unready::is_lasting);
    survey(router, only, PROBE_PATIENCE, is_decided).await
}

/// Like [`probe_health`], but also waits for the number of tolerated failures.
pub(crate) async fn measure_health(router: &Router, only: Option<ShardId>) -> Health {
    let is_complete = |health: &Health| {
        health.ready(router.me().node) != Err(Unready::Unknown)
            && health.shards.values().all(|shard| shard.tolerated_failures.is_some())
    };
    survey(router, only, METRICS_PATIENCE, is_complete).await
}

/// Asks each node again and again until the result is enough. A silent node does not delay the others.
async fn survey(
    router: &Router,
    only: Option<ShardId>,
    patience: Duration,
    is_enough: impl Fn(&Health) -> bool,
) -> Health {
    let placement = needed_placement(router, only);
    let shards: BTreeSet<ShardId> = placement.keys().copied().collect();
    // During a move, the leader may be outside of the placement.
    let mut nodes = BTreeSet::from([router.me().node]);
    nodes.extend(router.peers());
    let mut reports = BTreeMap::new();
    let collect = async {
        let _turn = router.context.health.surveys.acquire().await;
        let shards = &shards;
        let ask = |node, pause: Duration| async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            (node, pause, report_of(router, node, shards).await)
        };
        let mut asked: FuturesUnordered<_> =
            nodes.into_iter().map(|node| ask(node, Duration::ZERO)).collect();
        while let Some((node, pause, report)) = asked.next().await {
            reports.remove(&node);
            reports.extend(report.map(|report| (node, report)));
            if is_enough(&assess(&placement, &reports)) {
                return;
            }
            asked.push(ask(node, (pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE)));
        }
    };
    // After a timeout, the reports so far decide.
    let _ = timeout(patience, collect).await;
    assess(&placement, &reports)
}

/// Returns the placement of one shard, or else of the shards of this node, or else of all.
fn needed_placement(router: &Router, only: Option<ShardId>) -> BTreeMap<ShardId, BTreeSet<NodeId>> {
    let Some(map) = router.map().filter(|map| !map.is_removed(router.me().node)) else {
        return BTreeMap::new();
    };
    let learners = router.catalog().learners();
    let shards = map.all_shards().filter(|shard| only.is_none_or(|only| only == *shard));
    let mut placement: BTreeMap<_, BTreeSet<_>> =
        shards.map(|shard| (shard, map.replicas(shard).chain(learners.iter().copied()).collect())).collect();
    if placement.values().any(|nodes| nodes.contains(&router.me().node)) {
        placement.retain(|_, nodes| nodes.contains(&router.me().node));
    }
    placement
}

async fn report_of(router: &Router, node: NodeId, shards: &BTreeSet<ShardId>) -> Option<Report> {
    let is_me = node == router.me().node;
    let request = AdminRequest::Replicas { shards: shards.clone() };
    let (reply, mut responses) = unbounded_channel();
    let _awaited =
        Awaited(router, router.ask(node, None, ShardId::SYSTEM, RequestBody::Admin(request), &reply)?);
    let Ok(Answer::Admin(answer)) = responses.recv().await?.result else { return None };
    let AdminReply::Replicas(replicas) = *answer else { return None };
    // Another node that heals has no vote, which is all that matters to this one.
    Some(ShardStatus::report(&replicas, is_me && router.context.trust.integrity().healing.is_some()))
}
