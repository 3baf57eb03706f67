//! One node after the other is slow, half connected, or avoided by the operator.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{CLIENTS, MILLISECOND, Run, SECOND, STAYS};
use crate::logic::cluster::CatalogChange;
use crate::logic::ids::{NodeId, ShardId};
use crate::sim::run::Broken;
use crate::sim::trace::Who;

const HANDS_OVER: &str = "a slow or avoided node leads nothing, and clients hardly notice it";
const BACKS_OFF: &str = "slowness moves the leader of a shard at most once a minute";
const LAST_RESORT: &str = "an avoided node leads if no other can";

/// How long a sickness lasts before it is checked.
const ONSET: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sickness {
    Crawling,
    Distant,
    Avoided,
    SlowDisk,
    BlockedInward,
    BlockedOutward,
    /// Only the link to one other node loses all packets.
    CutLink,
}

impl Run {
    pub(super) async fn sicken_in_turn(&self, time: Duration) -> Result<(), Broken> {
        let end = Instant::now() + time;
        let sicken = async {
            while Instant::now() < end {
                self.sicken().await?;
            }
            self.avoid_all().await
        };
        tokio::select! {
            biased;
            broken = self.count_hand_overs() => Err(broken),
            result = sicken => result,
        }
    }

    async fn sicken(&self) -> Result<(), Broken> {
        use Sickness::{Avoided, BlockedInward, BlockedOutward, Crawling, CutLink, Distant, SlowDisk};
        let cluster = &self.cluster;
        let before = self.leaders();
        let leaders = before.iter().map(|(_, node, _)| *node);
        let node = self.choose(leaders.cycle().take(6).chain(cluster.nodes()));
        let healthy = self.choose(cluster.nodes().into_iter().filter(|other| *other != node));
        let sickness = self.choose([
            Crawling,
            Crawling,
            Distant,
            Distant,
            Avoided,
            SlowDisk,
            BlockedInward,
            BlockedOutward,
            CutLink,
        ]);
        // After an earlier hand-over, the next one may have to wait.
        let is_first = cluster.nodes().into_iter().all(|node| self.hand_overs_of(node) == 0);
        cluster.watch().fault(Who::Node(node), format!("is {sickness:?}, and clients use {healthy}"));
        self.switch(sickness, node, healthy, true).await?;
        let check = async {
            sleep(ONSET).await;
            let leads = self.leaders().iter().any(|(_, leader, _)| *leader == node);
            if sickness == CutLink {
                // This is the way of the requests to a port of that node.
                self.median_put_from(&healthy.to_string()).await?;
                if is_first && leads {
                    return Err((HANDS_OVER, format!("{node} leads without a link to {healthy}")));
                }
                return if is_first { self.median_put_at(healthy).await.map(drop) } else { Ok(()) };
            }
            let median = self.median_put_at(healthy).await?;
            let must_hand_over = sickness == Avoided || (is_first && matches!(sickness, Crawling | Distant));
            if must_hand_over && (leads || median > 20 * MILLISECOND) {
                return Err((
                    HANDS_OVER,
                    format!("a put takes {median:?}, with the leaders {:?}", self.leaders()),
                ));
            }
            if let [(_, leader, _)] = before[..]
                && cluster.shards().count() == 1
                && leader != node
                && is_first
                && self.leaders() != before
            {
                return Err((STAYS, format!("the follower {node} has cost {leader} its leadership")));
            }
            Ok(())
        };
        tokio::select! {
            biased;
            checked = check => checked?,
            never = self.crawl(node), if sickness == Crawling => match never {},
        }
        self.switch(sickness, node, healthy, false).await?;
        sleep(3 * SECOND).await;
        Ok(())
    }

    async fn switch(
        &self,
        sickness: Sickness,
        node: NodeId,
        healthy: NodeId,
        is_on: bool,
    ) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let others = cluster.nodes().into_iter().filter(|other| *other != node);
        let block = |from: NodeId, to: NodeId| {
            cluster.network().reject(&from.to_string(), &to.to_string(), is_on);
            cluster.network().break_connections(&from.to_string(), &to.to_string());
        };
        match sickness {
            Sickness::Crawling => cluster.freeze(node, false),
            Sickness::Distant => {
                let delay = 50 * MILLISECOND * u32::from(is_on);
                for other in others {
                    cluster.delay(node, other, delay..=delay);
                    cluster.delay(other, node, delay..=delay);
                }
            }
            Sickness::Avoided => self.avoid(node, is_on).await?,
            Sickness::SlowDisk => {
                cluster.machine(node).latency.set_sync_time(self.choose([2, 8]) * SECOND * u32::from(is_on))
            }
            Sickness::BlockedInward => others.for_each(|other| block(other, node)),
            Sickness::BlockedOutward => others.for_each(|other| block(node, other)),
            Sickness::CutLink => cluster.partition(&[node], &[healthy], is_on),
        }
        if sickness == Sickness::SlowDisk && !is_on {
            // The last slow sync must end before another node gets sick.
            sleep(8 * SECOND).await;
        }
        Ok(())
    }

    async fn avoid(&self, node: NodeId, is_avoided: bool) -> Result<(), Broken> {
        let operator = self.client(CLIENTS, false).await;
        let changed = operator.change_catalog(0, CatalogChange::AvoidLeader { node, is_avoided }).await;
        changed.map(drop).map_err(|error| (HANDS_OVER, format!("the command fails: {error}")))
    }

    async fn avoid_all(&self) -> Result<(), Broken> {
        for node in self.cluster.nodes() {
            self.avoid(node, true).await?;
        }
        sleep(2 * SECOND).await;
        let before = self.leaders();
        sleep(2 * SECOND).await;
        if before.len() < self.cluster.shards().count() || self.leaders() != before {
            return Err((LAST_RESORT, format!("the leaders {before:?} have become {:?}", self.leaders())));
        }
        Ok(())
    }

    fn hand_overs_of(&self, node: NodeId) -> u64 {
        self.cluster.router(node).map_or(0, |router| router.integrity().slow_hand_overs)
    }

    /// Returns only if slow leaders hand a shard over too often.
    async fn count_hand_overs(&self) -> Broken {
        let mut last_moves: BTreeMap<ShardId, Instant> = BTreeMap::new();
        loop {
            let before: Vec<_> = self
                .leaders()
                .into_iter()
                .map(|(shard, node, _)| (shard, node, self.hand_overs_of(node)))
                .collect();
            sleep(SECOND / 2).await;
            let mut leaving = before;
            leaving.retain(|(_, node, count)| self.hand_overs_of(*node) > *count);
            if !leaving.is_empty() {
                sleep(SECOND / 2).await;
            }
            for (shard, node, _) in leaving {
                if self.cluster.leader_of(shard) != Some(node)
                    && let Some(last) = last_moves.insert(shard, Instant::now())
                    && last.elapsed() < 60 * SECOND
                {
                    return (BACKS_OFF, format!("{node} hands {shard} over after {:?}", last.elapsed()));
                }
            }
        }
    }
}
