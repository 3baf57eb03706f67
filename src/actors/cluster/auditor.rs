//! The auditor of a node: starts hash comparisons between replicas and acts on their results, sends the node's
//! watermarks and latency probes to its peers, reports diverged logs, and detects when a heal is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::Port;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep, timeout};

use crate::actors::common::ticks::every;
use crate::logic::cluster::Distrust;
use crate::logic::comparison::{Comparison, Finding};
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::integrity::Alarm;
use crate::messages::client::{Answer, RequestBody, Response};
use crate::messages::integrity::{DigestTaken, StartComparison};
use crate::messages::shard::{ObservePeer, ReplicaStatus};
use crate::net::server::router::Router;

const TICK: Duration = Duration::from_secs(1);
/// The interval between latency probes. A CPU-throttled container runs at the start of every 100 ms period, so the
/// interval is not a multiple of 100 ms: the probes must sample all phases of that period.
const PROBE_INTERVAL: Duration = Duration::from_millis(938);
/// How often a healing node checks whether its replicas have become voters again.
const HEALING_POLL: Duration = Duration::from_millis(100);

/// The ports to the Raft peer of a shard.
#[derive(Clone)]
pub(crate) struct AuditedPeer {
    pub shard: ShardId,
    pub compare: Port<StartComparison>,
    pub observe: Port<ObservePeer>,
}

#[derive(Clone)]
pub(crate) struct AuditorSpec {
    pub router: Arc<Router>,
    pub peers: Arc<[AuditedPeer]>,
    pub compare_interval: Duration,
}

pub(crate) struct Auditor {
    spec: AuditorSpec,
    comparisons: BTreeMap<ShardId, Comparison>,
    until_comparison: Duration,
}

impl Auditor {
    pub(crate) fn new(spec: AuditorSpec) -> Self {
        Auditor { spec, comparisons: BTreeMap::new(), until_comparison: Duration::ZERO }
    }

    fn probe(&self, started: Instant) {
        let router = &self.spec.router;
        if router.map().is_some() {
            // Count this timer's lateness as part of the round trip. Otherwise two nodes that are throttled in step
            // would seem fast to each other.
            let lateness_us = started.elapsed().as_micros() % PROBE_INTERVAL.as_micros();
            let lateness = Duration::from_micros(lateness_us as u64);
            for (node, probe) in router.context.probes.next_probes(&router.connected(), lateness) {
                router.send_integrity(node, probe);
            }
            let slowness = router.context.probes.describe_slowness();
            router.update_integrity(|integrity| integrity.slowness = slowness);
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let AuditorSpec { router, peers, compare_interval } = &self.spec;
        router.context.trust.review_logs(router.map().as_deref(), &router.catalog());
        if router.map().is_none() {
            return;
        }
        if let Some(mark) = router.context.trust.watermark() {
            for node in router.connected() {
                router.send_integrity(node, mark.clone());
            }
        }
        self.until_comparison = self.until_comparison.saturating_sub(TICK);
        let is_due = router.context.trust.take_new_link() || self.until_comparison.is_zero();
        if is_due {
            self.until_comparison = *compare_interval;
        }
        for peer in peers.iter() {
            let is_unconfirmed = router.context.trust.is_unconfirmed(peer.shard);
            if is_due || is_unconfirmed || router.context.trust.is_disputed(peer.shard) {
                // This node may have no replica of the shard.
                let _ = peer.compare.tell(StartComparison);
            }
            if is_unconfirmed {
                ctx.spawn(check_not_ahead(router.clone(), peer.clone()).into_actor(self));
            }
        }
    }
}

/// Stops the node if its replica has committed more than the leader. No comparison of hashes would show that, because
/// the replica is already past each index that the leader chooses.
async fn check_not_ahead(router: Arc<Router>, peer: AuditedPeer) {
    let me = router.me().node;
    let shard = peer.shard;
    let Ok(ReplicaStatus { status, .. }) = peer.observe.ask(ObservePeer, TICK).await else { return };
    let Some(leader) = status.leader.filter(|leader| *leader != me) else { return };
    let (reply, mut responses) = unbounded_channel();
    let Some(id) = router.ask(leader, None, shard, RequestBody::ReadIndex, &reply) else { return };
    let response = timeout(TICK, responses.recv()).await;
    router.forget(id);
    // A read index covers every entry that was committed before the request.
    if let Ok(Some(Response { result: Ok(Answer::ReadIndex { commit, .. }), .. })) = response
        && commit.index < status.commit
    {
        let cause = format!(
            "{me} has committed {} entries of {shard}, but its leader {leader} only {}: other nodes have lost \
             acknowledged writes",
            status.commit, commit.index
        );
        router.context.trust.distrust(Distrust::diverged(cause));
    }
}

impl AuditorSpec {
    async fn follow_healing(self) {
        if self.router.integrity().healing.is_none() {
            return;
        }
        for peer in self.peers.iter() {
            while !self.is_refilled(peer).await {
                sleep(HEALING_POLL).await;
            }
        }
        self.router.update_integrity(|integrity| integrity.healing = None);
        tracing::info!("this node has healed");
    }

    async fn is_refilled(&self, peer: &AuditedPeer) -> bool {
        if !self.router.should_have_replica(peer.shard) {
            return true;
        }
        let Ok(ReplicaStatus { membership, .. }) = peer.observe.ask(ObservePeer, TICK).await else {
            return false;
        };
        let me = self.router.me().node;
        // While the replica catches up, it replays old memberships in which the lost replica was a voter. Only a
        // membership from after the heal counts.
        membership.placement >= self.router.catalog().healed_since(me)
            && (membership.voters.contains(&me) || !self.router.should_vote(peer.shard, me))
    }
}

impl Actor for Auditor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.spawn(self.spec.clone().follow_healing().into_actor(self));
        every(ctx, TICK, Auditor::tick);
        let started = Instant::now();
        every(ctx, PROBE_INTERVAL, move |auditor, _| auditor.probe(started));
    }
}

impl Handler<DigestTaken> for Auditor {
    type Result = ();

    fn handle(&mut self, DigestTaken(from, digest): DigestTaken, _: &mut Self::Context) {
        let router = &self.spec.router;
        let me = router.me().node;
        let shard = digest.shard;
        let index = digest.index;
        let Some(finding) = self.comparisons.entry(shard).or_default().record(me, from, digest) else {
            return;
        };
        match finding {
            Finding::Majority { diverged } if diverged.contains(&me) => {
                router.context.trust.set_disputed(shard, true);
                let cause = format!("{me} had other data than the majority of {shard} at entry {index}");
                router.context.trust.distrust(Distrust::diverged(cause));
            }
            Finding::Majority { diverged } => {
                router.context.trust.set_disputed(shard, false);
                router.context.trust.confirm(shard);
                if !diverged.is_empty() {
                    let nodes = diverged.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
                    let text = format!(
                        "{nodes} had other data than the majority of {shard}. Check whether writes are missing, \
                         then run `quorate alarm clear`"
                    );
                    router.context.trust.raise_alarm(Alarm::Corrupt, text);
                    // An idle shard compares the same index again. Forget this comparison, so that the next one can
                    // raise the alarm again if it was cleared.
                    self.comparisons.remove(&shard);
                }
            }
            Finding::Dispute => {
                router.context.trust.set_disputed(shard, true);
                let text = format!(
                    "replicas of {shard} had different data, and the shard refuses writes while no majority agrees. \
                     Start all its nodes, and keep their data directories; see docs/healing.md"
                );
                router.context.trust.raise_alarm(Alarm::Corrupt, text);
            }
        }
    }
}
