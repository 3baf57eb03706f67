//! One node at a time is *sick*: slow, partially connected, or marked by the operator as a leader to avoid.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::{CLIENTS, MEGABIT, MILLISECOND, Run, SECOND};
use crate::logic::cluster::CatalogChange;
use crate::logic::ids::{NodeId, ShardId};
use crate::sim::run::{Broken, PROGRESS};
use crate::sim::trace::Who;
use crate::sim::watch_delay::{self, WatchDelays};

const HANDS_OVER: &str = "a sick or avoided node leads nothing, and clients hardly notice it";
const HANDS_OVER_AGAIN: &str = "a sick node also hands over within a minute of another hand-over";
const SMALL_SHARE: &str = "a node that is slow only while it leads does so for a small share of the time";
const BACKS_OFF: &str = "a node that was slow gets no shard back within a minute from a healthy leader";
const STAYS: &str = "a sick follower costs no leader its leadership";
const HOLDS: &str = "an operator's transfer to a distant node holds";
const LAST_RESORT: &str = "an avoided node leads if no other can";

const HARMLESS: &str = "a sick node may lead, because a majority commits without its disk";
const ON_TRIAL: &str = "a follower with a narrow uplink may get a shard, because it looks healthy";
pub(super) const EXEMPTIONS: &[&str] = &[HARMLESS, ON_TRIAL];

/// How long a sickness lasts before it is checked, and for how long the node must then lead nothing.
const ONSET: Duration = Duration::from_secs(25);
const AFTERMATH: Duration = Duration::from_secs(12);

/// The longest delay of a watch while a node is sick.
const WATCH_DELAY: Duration = Duration::from_secs(5);

/// The minimum number of sicknesses in a run, so that a sickness can overlap the back-offs from two earlier ones.
const MIN_SICKNESSES: u32 = 3;

/// An uplink with enough bandwidth for a follower, but not for the leader of even one shard under load.
const NARROW_UPLINK: u64 = MEGABIT / 4;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sickness {
    Crawling,
    Distant,
    Narrow,
    Avoided,
    SlowDisk,
    StalledDisk,
    BlockedInward,
    BlockedOutward,
    /// Only the link to one other node loses all packets.
    CutLink,
}

/// Returns the checks that are reachable with this number of shards. `None` stands for any number.
pub(super) fn checks(shards: Option<u32>) -> Vec<&'static str> {
    let mut checks = vec![HANDS_OVER, HANDS_OVER_AGAIN, SMALL_SHARE, HOLDS, LAST_RESORT, watch_delay::RULE];
    if shards.is_none_or(|shards| shards == 1) {
        checks.push(STAYS);
    }
    // One shard has no balancer.
    if shards != Some(1) {
        checks.push(BACKS_OFF);
    }
    checks
}

impl Run {
    pub(super) async fn sicken_in_turn(&self, time: Duration) -> Result<(), Broken> {
        let end = Instant::now() + time;
        let mut watches = WatchDelays::start(&self.cluster).await;
        let mut last = None;
        let mut count = 0;
        while count < MIN_SICKNESSES || Instant::now() < end {
            last = Some(self.sicken(last, &mut watches).await?);
            count += 1;
        }
        if self.choose([false, true]) { self.choose_distant_node().await } else { self.avoid_all().await }
    }

    /// Makes one node sick, checks the cluster's reaction, and cures the node. Returns the node, its sickness, and
    /// whether it was a leader. `last` is the result of the previous call.
    async fn sicken(
        &self,
        last: Option<(NodeId, Sickness, bool)>,
        watches: &mut WatchDelays,
    ) -> Result<(NodeId, Sickness, bool), Broken> {
        use Sickness::*;
        let cluster = &self.cluster;
        let before = self.leaders();
        let leaders = before.iter().map(|(_, node, _)| *node);
        let new = (
            self.choose(leaders.cycle().take(6).chain(cluster.nodes())),
            self.choose([
                Crawling,
                Distant,
                Distant,
                Narrow,
                Narrow,
                Avoided,
                SlowDisk,
                StalledDisk,
                BlockedInward,
                BlockedOutward,
                CutLink,
            ]),
        );
        let (node, sickness) = self.choose([new, new, new].into_iter().chain(last.map(|it| (it.0, it.1))));
        let healthy = self.choose(cluster.nodes().into_iter().filter(|other| *other != node));
        let has_led = self.leads(node);
        let follows_hand_over = has_led && last.is_some_and(|(.., has_led)| has_led);
        cluster.watch().fault(Who::Node(node), format!("is {sickness:?}, and clients use {healthy}"));
        self.switch(sickness, node, healthy, true).await?;
        let check = async {
            let onset_ends = Instant::now() + ONSET;
            // A node that can connect to no other serves stale reads, like one without a majority.
            let mut ports = cluster.nodes();
            ports.retain(|port| *port != node || sickness != BlockedOutward);
            for _ in 0..3 {
                sleep(3 * SECOND).await;
                if watches.check(&ports, WATCH_DELAY).await? {
                    cluster.watch().coverage().reach(watch_delay::RULE);
                }
            }
            sleep_until(onset_ends).await;
            let led = self.time_led(node, AFTERMATH, sickness).await;
            if sickness == CutLink {
                // Requests to a port of that node take this route.
                self.median_put_from(&healthy.to_string()).await?;
            }
            let median = self.median_put_at(healthy).await?;
            if sickness == SlowDisk {
                cluster.watch().coverage().excuse(HARMLESS);
            } else if sickness == Narrow && !has_led && !led.is_zero() {
                cluster.watch().coverage().excuse(ON_TRIAL);
            } else if has_led || !led.is_zero() {
                let rule = if follows_hand_over { HANDS_OVER_AGAIN } else { HANDS_OVER };
                let is_gone = led.is_zero() && median <= 20 * MILLISECOND;
                self.check(rule, is_gone, || {
                    format!(
                        "{node} has led for {led:?} more, a put takes {median:?}, {:?} lead",
                        self.leaders()
                    )
                })?;
            }
            // If only the link between the node and the leader is cut, either of them may lead.
            if let [(_, leader, _)] = before[..]
                && cluster.shards().count() == 1
                && leader != node
                && !(sickness == CutLink && leader == healthy)
            {
                let stays = self.leaders() == before;
                self.check(STAYS, stays, || format!("the follower {node} has cost {leader} its leadership"))?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            checked = check => checked?,
            never = self.crawl(node), if sickness == Crawling => match never {},
        }
        self.switch(sickness, node, healthy, false).await?;
        // Let the measured round-trip times recover, or they would affect the next sickness.
        sleep(8 * SECOND).await;
        Ok((node, sickness, has_led))
    }

    /// Returns for how much of the next `time` a node leads a shard. A narrow uplink suffices for the system shard.
    async fn time_led(&self, node: NodeId, time: Duration, sickness: Sickness) -> Duration {
        let counts = |shard: &ShardId| sickness != Sickness::Narrow || *shard != ShardId::SYSTEM;
        let end = Instant::now() + time;
        let mut led = Duration::ZERO;
        while Instant::now() < end {
            sleep(SAMPLE_INTERVAL).await;
            if self.cluster.shards().filter(counts).any(|shard| self.cluster.leader_of(shard) == Some(node)) {
                led += SAMPLE_INTERVAL;
            }
        }
        led
    }

    /// Narrows the uplink of a leader for the whole run. As a follower, the node looks healthy.
    pub(super) async fn narrow_for_good(&self, time: Duration) -> Result<(), Broken> {
        let time = time.max(150 * SECOND);
        let data_shards = self.leaders().into_iter().filter(|(shard, ..)| *shard != ShardId::SYSTEM);
        let (_, node, _) = self.choose(data_shards);
        self.cluster.watch().fault(Who::Node(node), "has a narrow uplink from now on".to_owned());
        self.cluster.network().set_uplink(&node.to_string(), Some(NARROW_UPLINK));
        let led = tokio::select! {
            biased;
            broken = self.check_returns(node) => return Err(broken),
            led = self.time_led(node, time, Sickness::Narrow) => led,
        };
        // For a run of an hour, this limit is a tenth of the time.
        let limit = 60 * SECOND + time / 12;
        self.check(SMALL_SHARE, led <= limit, || format!("{node} has led for {led:?} of {time:?}"))
    }

    /// Returns only on a violation: the node gets a shard back too soon after handing it over.
    async fn check_returns(&self, node: NodeId) -> Broken {
        let mut left: BTreeMap<ShardId, Instant> = BTreeMap::new();
        let led = || self.cluster.shards().filter(|shard| self.cluster.leader_of(*shard) == Some(node));
        loop {
            let before: Vec<ShardId> = led().collect();
            sleep(SAMPLE_INTERVAL).await;
            for shard in led().filter(|shard| !before.contains(shard)) {
                if let Some(away) = left.get(&shard).map(Instant::elapsed)
                    && let Err(broken) = self.check(BACKS_OFF, away >= 60 * SECOND, || {
                        format!("{node} has {shard} after {away:?}")
                    })
                {
                    return broken;
                }
            }
            left.extend(led().map(|shard| (shard, Instant::now())));
        }
    }

    /// Transfers a shard to a distant follower. Neither its round trips nor the balancer may undo that.
    async fn choose_distant_node(&self) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let (shard, leader, _) = self.choose(self.leaders());
        let node = self.choose(cluster.nodes().into_iter().filter(|node| *node != leader));
        cluster.watch().fault(Who::Node(node), format!("is distant, and the operator gives it {shard}"));
        self.switch(Sickness::Distant, node, leader, true).await?;
        sleep(15 * SECOND).await;
        let operator = self.client(CLIENTS, false).await.with_shard(shard);
        // A transfer is ignored while the balancer makes another.
        for _ in 0..3 {
            self.served(operator.transfer_leader(node).await, "a transfer")?;
            sleep(SECOND).await;
        }
        let before = cluster.watch().replica_of(shard, node, |replica| replica.term);
        sleep(25 * SECOND).await;
        let holds = self.leaders().iter().any(|it| (it.0, it.1, Some(it.2)) == (shard, node, before));
        self.check(HOLDS, holds, || format!("{node} was given {shard}, but {:?} lead", self.leaders()))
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
        let set_sync_time =
            |time: Duration| cluster.machine(node).latency.set_sync_time(time * u32::from(is_on));
        match sickness {
            Sickness::Crawling => cluster.freeze(node, false),
            Sickness::Distant => {
                let delay = 50 * MILLISECOND * u32::from(is_on);
                for other in others {
                    cluster.delay(node, other, delay..=delay);
                    cluster.delay(other, node, delay..=delay);
                }
            }
            Sickness::Narrow => {
                let uplink = if is_on { NARROW_UPLINK } else { 100 * MEGABIT };
                cluster.network().set_uplink(&node.to_string(), Some(uplink));
            }
            Sickness::Avoided => self.avoid(node, is_on).await?,
            Sickness::SlowDisk => set_sync_time(2 * SECOND),
            Sickness::StalledDisk => set_sync_time(8 * SECOND),
            Sickness::BlockedInward => others.for_each(|other| block(other, node)),
            Sickness::BlockedOutward => others.for_each(|other| block(node, other)),
            Sickness::CutLink => cluster.partition(&[node], &[healthy], is_on),
        }
        Ok(())
    }

    async fn avoid(&self, node: NodeId, is_avoided: bool) -> Result<(), Broken> {
        let operator = self.client(CLIENTS, false).await;
        let changed = operator.change_catalog(0, CatalogChange::AvoidLeader { node, is_avoided }).await;
        changed.map(drop).map_err(|error| (PROGRESS, format!("the command fails: {error}")))
    }

    async fn avoid_all(&self) -> Result<(), Broken> {
        for node in self.cluster.nodes() {
            self.avoid(node, true).await?;
        }
        sleep(2 * SECOND).await;
        let before = self.leaders();
        sleep(2 * SECOND).await;
        let stay = before.len() == self.cluster.shards().count() && self.leaders() == before;
        self.check(LAST_RESORT, stay, || format!("the leaders {before:?} have become {:?}", self.leaders()))
    }
}
