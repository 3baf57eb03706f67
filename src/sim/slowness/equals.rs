//! All nodes are equally slow, so no other leader would do better.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{CLIENTS, MEGABIT, Run, SECOND};
use crate::logic::ids::{NodeId, ShardId};
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::Who;

const STAYS: &str = "no leader is deposed while all nodes are equally slow";
const STAYS_BUSY: &str = "a load that fills any uplink moves no leader";
const STAYS_SENDING: &str = "a snapshot moves no leader";
pub(super) const CHECKS: &[&str] = &[STAYS, STAYS_BUSY, STAYS_SENDING];

/// An uplink so slow that sending a few MB takes longer than a slow leader needs to hand over.
const THIN_UPLINK: u64 = 2 * MEGABIT;

impl Run {
    /// Checks that the leaders are the same after this work.
    async fn keeping_leaders(
        &self,
        rule: &'static str,
        work: impl Future<Output = Result<(), Broken>>,
    ) -> Result<(), Broken> {
        let before = self.leaders();
        work.await?;
        let after = self.leaders();
        self.check(rule, after == before, || format!("the leaders {before:?} have become {after:?}"))
    }

    pub(super) async fn slow_down_all(&self, time: Duration) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let megabits = self.choose([10, 10, 20, 100]);
        let round_trip = self.time_up_to(150);
        let sync_time = self.time_up_to(2000);
        let crawls = self.choose([false, false, false, true]);
        let text = format!(
            "{megabits} Mbit/s, round trips of {round_trip:?}, syncs of {sync_time:?}, crawling: {crawls}"
        );
        cluster.watch().fault(Who::World, text);
        let hosts: Vec<String> =
            cluster.nodes().iter().map(NodeId::to_string).chain([CLIENTS.to_owned()]).collect();
        for from in &hosts {
            cluster.network().set_uplink(from, Some(megabits * MEGABIT));
            for to in &hosts {
                cluster.network().set_delay(from, to, round_trip / 2..=round_trip / 2);
            }
        }
        cluster.nodes().into_iter().for_each(|node| cluster.machine(node).latency.set_sync_time(sync_time));
        let work = async {
            tokio::select! {
                biased;
                moved = self.move_large_values(time) => moved?,
                _ = join_all(cluster.nodes().into_iter().map(|node| self.crawl(node))), if crawls => {}
            }
            cluster.nodes().into_iter().for_each(|node| cluster.freeze(node, false));
            Ok(())
        };
        self.keeping_leaders(STAYS, work).await
    }

    /// Writes or reads one large value, as fast as the uplink of its leader allows or in bursts.
    pub(super) async fn fill_uplink(&self, time: Duration) -> Result<(), Broken> {
        let writes = self.choose([false, true]);
        let pause = self.time_up_to(1500);
        self.cluster
            .watch()
            .fault(Who::World, format!("thin uplinks; writes: {writes}, pauses of {pause:?}"));
        self.set_uplinks(THIN_UPLINK);
        let client = self.client(CLIENTS, false).await;
        let value = vec![7; 100_000];
        let work = async {
            let end = Instant::now() + time.max(30 * SECOND);
            self.served(client.put("large", value.clone()).await, "a large put")?;
            while Instant::now() < end {
                if writes {
                    self.served(client.put("large", value.clone()).await, "a large put")?;
                } else {
                    self.served(client.get("large").await, "a large get")?;
                }
                sleep(pause).await;
            }
            // The measured round-trip times stay high for a while after the load ends.
            sleep(10 * SECOND).await;
            Ok(())
        };
        self.keeping_leaders(STAYS_BUSY, work).await
    }

    /// Lets a follower miss so much that it needs a snapshot, which takes about 20 s.
    pub(super) async fn send_snapshot(&self) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let shard = ShardId(1);
        let leader = cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        let follower = self.choose(cluster.nodes().into_iter().filter(|node| *node != leader));
        cluster.watch().fault(Who::Node(follower), "misses entries, and returns on thin uplinks".to_owned());
        cluster.crash(follower);
        let client = self.client(CLIENTS, false).await;
        let keys: Vec<String> = self.keys_of(shard).take(10).collect();
        let mut compacted = 0;
        let missed = cluster.watch().replica(leader, |replica| replica.applied).unwrap_or(0);
        while compacted <= missed {
            for key in &keys {
                self.served(client.put(key.clone(), vec![7; 500_000]).await, "a large put")?;
            }
            let status = self.served(client.status(leader).await, "a status")?;
            compacted = status.shards.iter().find(|it| it.shard == shard).map_or(0, |it| it.compacted);
        }
        // Wait until these writes have stopped counting as load.
        sleep(20 * SECOND).await;
        self.set_uplinks(THIN_UPLINK);
        cluster.start_node(follower);
        let term = |node| cluster.watch().replica(node, |replica| replica.term);
        let before = term(leader);
        let end = Instant::now() + RECOVERY;
        let has_caught_up =
            || cluster.watch().replica(follower, |replica| replica.applied) >= Some(compacted);
        while !has_caught_up() && Instant::now() < end {
            sleep(SECOND).await;
        }
        sleep(10 * SECOND).await;
        // The balancer may return other shards to the follower.
        let hand_overs: u64 = cluster.nodes().into_iter().map(|node| self.hand_overs_of(node)).sum();
        self.check(STAYS_SENDING, hand_overs == 0 && term(leader) == before && has_caught_up(), || {
            format!("{hand_overs} hand-overs from {leader}, and the leaders are {:?}", self.leaders())
        })
    }
}
