//! Reports the busiest clients of a node, and warns of the limits that its clients have nearly used up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use super::{ShardPorts, TIMEOUT};
use crate::actors::common::background::Background;
use crate::actors::common::caller::AdminResult;
use crate::logic::clients::{LimitWarning, Resource, Scope, SharedLimit, TOP_ROWS, Top};
use crate::logic::ids::ShardId;
use crate::logic::kv::Frozen;
use crate::messages::admin::AdminReply;
use crate::messages::client::ServerError;
use crate::messages::shard::Freeze;
use crate::net::server::router::Router;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pause between two log lines for the same limit.
const REMINDER: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct ClientReports {
    pub(super) router: Arc<Router>,
    /// The thread that sums up the usage of the clients, of which there may be 100,000.
    pub(super) background: Background,
    shards: Arc<[ShardPorts]>,
}

impl ClientReports {
    pub(crate) fn new(router: Arc<Router>, background: Background, shards: &[ShardPorts]) -> ClientReports {
        ClientReports { router, background, shards: shards.into() }
    }

    /// Returns a copy of the store of each of `shards`. Omits the shards whose applier does not answer in time.
    async fn stores(&self, shards: BTreeSet<ShardId>) -> BTreeMap<ShardId, Frozen> {
        let wanted = self.shards.iter().filter(|ports| shards.contains(&ports.shard));
        let copies =
            wanted.map(async |ports| Some((ports.shard, ports.freeze.ask(Freeze, TIMEOUT).await.ok()?)));
        join_all(copies).await.into_iter().flatten().collect()
    }

    pub(super) async fn top(self) -> AdminResult {
        let clients = self.router.context.clients.clone();
        // A shard's lease limit applies only on its leader, so each shard is counted on one node only.
        let led = replicated_in(&clients.limits.measure());
        let stores = self.stores(led.clone()).await;
        let busy = || ServerError::busy("reports while a replica is busy");
        if stores.len() < led.len() {
            return Err(busy());
        }
        let top = self.background.ask(move || {
            let (loads, others) = clients.loads();
            Top::of(loads.into_iter().chain(stores.values().flat_map(Frozen::holdings)), others, TOP_ROWS)
        });
        Ok(AdminReply::Clients(Box::new(top.await.map_err(|_| busy())?)))
    }

    /// Periodically logs the limits that are nearly reached, and the number of omitted log lines. Never returns.
    pub(super) async fn run(self) {
        join(self.warn_of_limits(), self.router.context.clients.log.report_omissions()).await;
    }

    /// Keeps the warnings in the status of the node current, and logs them.
    async fn warn_of_limits(&self) {
        let mut logged: BTreeMap<(Resource, Scope), Instant> = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut near = self.router.context.clients.limits.measure();
            near.retain(SharedLimit::is_near);
            let warnings = if near.is_empty() { Vec::new() } else { self.warnings(near.clone()).await };
            logged.retain(|_, at| at.elapsed() < REMINDER);
            for (SharedLimit { resource, scope, .. }, warning) in near.into_iter().zip(&warnings) {
                logged.entry((resource, scope)).or_insert_with(|| {
                    tracing::warn!(limit = resource.name(), "this node {warning}");
                    Instant::now()
                });
            }
            self.router.update_integrity(|integrity| integrity.near_limits = warnings);
        }
    }

    async fn warnings(&self, near: Vec<SharedLimit>) -> Vec<LimitWarning> {
        let stores = self.stores(replicated_in(&near)).await;
        let clients = self.router.context.clients.clone();
        let warnings = self.background.ask(move || {
            let (at_node, _) = clients.loads();
            let warning = |limit: &SharedLimit| match &limit.scope {
                Scope::Shard(shard) if limit.resource.is_replicated() => {
                    limit.warning(&Vec::from_iter(stores.get(shard).into_iter().flat_map(Frozen::holdings)))
                }
                _ => limit.warning(&at_node),
            };
            near.iter().map(warning).collect()
        });
        warnings.await.unwrap_or_default()
    }
}

/// Returns the shards whose stores hold what these limits count.
fn replicated_in(limits: &[SharedLimit]) -> BTreeSet<ShardId> {
    let shard = |limit: &SharedLimit| match limit.scope {
        Scope::Shard(shard) if limit.resource.is_replicated() => Some(shard),
        _ => None,
    };
    limits.iter().filter_map(shard).collect()
}
