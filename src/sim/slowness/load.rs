//! The clients, which have the default timeouts. Some reach only one node.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::{CLIENTS, MILLISECOND, Run, SECOND};
use crate::client::{Client, ClientOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::Sharding;
use crate::logic::kv::op::LeaseId;
use crate::sim::run::{Broken, PROGRESS};

const RENEWED: &str = "no lease ends while it is renewed";
const ONCE: &str = "each increment counts once";
pub(super) const CHECKS: &[&str] = &[RENEWED, ONCE];

const TTL: Duration = Duration::from_secs(15);
const LEASES: u32 = 20;
const DEADLINE: Duration = Duration::from_secs(20);
const LARGE_VALUE: usize = 1_000_000;

/// The sustained load on each shard: a value of this size, and the pause after it.
const STEADY_VALUE: usize = 6_000;
const STEADY_PAUSE: Duration = Duration::from_millis(200);

impl Run {
    pub(super) async fn client(&self, host: &str, stateless: bool) -> Client {
        let client = self.cluster.start_client(host, |options| {
            options.attempt_timeout = ClientOptions::new([""; 0]).attempt_timeout;
            options.deadline = Some(DEADLINE);
            options.stateless = stateless;
        });
        client.await
    }

    /// Counts a call, which must have succeeded.
    pub(super) fn served<T>(&self, result: Result<T, ClerkError>, what: &str) -> Result<T, Broken> {
        let mut counts = self.cluster.watch().counts();
        counts.calls += 1;
        counts.acknowledged += u64::from(result.is_ok());
        result.map_err(|error| (PROGRESS, format!("{what} fails: {error}")))
    }

    /// Renews leases and counts up until the faults have ended.
    pub(super) async fn under_load(
        &self,
        faults: impl Future<Output = Result<(), Broken>>,
    ) -> Result<(), Broken> {
        let holder = self.client(CLIENTS, false).await;
        let mut leases = Vec::new();
        for _ in 0..LEASES {
            leases.push(self.served(holder.grant_lease_for(b"holder", TTL).await, "a grant")?.id);
        }
        let has_ended = Cell::new(false);
        let renewing =
            (0..).zip(leases).map(|(number, lease)| self.renew(&holder, lease, number, &has_ended));
        let faults = async { faults.await.map(|()| has_ended.set(true)) };
        tokio::try_join!(biased; faults, try_join_all(renewing), self.count(&holder, "direct", &has_ended))
            .map(drop)
    }

    async fn renew(
        &self,
        client: &Client,
        lease: LeaseId,
        number: u32,
        has_ended: &Cell<bool>,
    ) -> Result<(), Broken> {
        sleep(TTL / 3 * number / LEASES).await;
        while !has_ended.get() {
            let next = Instant::now() + TTL / 3;
            self.served(client.renew_lease(lease).await, "a renewal").map_err(|(_, what)| (RENEWED, what))?;
            self.cluster.watch().coverage().reach(RENEWED);
            sleep_until(next).await;
        }
        Ok(())
    }

    async fn count(&self, client: &Client, key: &'static str, has_ended: &Cell<bool>) -> Result<(), Broken> {
        let mut expected = 0;
        while !has_ended.get() {
            expected += 1;
            let found = self.served(client.incr(key, 1).await, "an increment")?;
            self.check(ONCE, found == expected, || format!("increment {expected} gives {found}"))?;
            sleep(SECOND).await;
        }
        Ok(())
    }

    /// Returns keys that belong to a shard.
    pub(super) fn keys_of(&self, shard: ShardId) -> impl Iterator<Item = String> {
        let sharding = Sharding::new(self.cluster.config().cluster.shards);
        (0..)
            .map(|number| format!("load{number}"))
            .filter(move |key| sharding.shard_of(key.as_bytes()) == shard)
    }

    /// Keeps writing to each data shard until the faults have ended.
    pub(super) async fn while_writing(
        &self,
        faults: impl Future<Output = Result<(), Broken>>,
    ) -> Result<(), Broken> {
        let client = self.client(CLIENTS, false).await;
        let write = async |shard| -> Result<Infallible, Broken> {
            let key = self.keys_of(shard).next().expect("each shard has keys");
            loop {
                self.served(client.put(key.clone(), vec![7; STEADY_VALUE]).await, "a steady put")?;
                sleep(STEADY_PAUSE).await;
            }
        };
        let shards = Sharding::new(self.cluster.config().cluster.shards).all();
        tokio::select! {
            biased;
            Err(broken) = try_join_all(shards.map(write)) => Err(broken),
            result = faults => result,
        }
    }

    /// Writes and reads values that take longer than an election timeout on a slow link.
    pub(super) async fn move_large_values(&self, time: Duration) -> Result<(), Broken> {
        let client = self.client(CLIENTS, self.choose([false, true])).await;
        let end = Instant::now() + time;
        while Instant::now() < end {
            let next = Instant::now() + 10 * SECOND;
            self.served(client.put("large", vec![7; LARGE_VALUE]).await, "a large put")?;
            self.served(client.get("large").await, "a large get")?;
            sleep_until(next).await;
        }
        Ok(())
    }

    /// Returns the median time of a put for a client that reaches only this node.
    pub(super) async fn median_put_at(&self, node: NodeId) -> Result<Duration, Broken> {
        let host = format!("behind-{node}");
        self.cluster.confine(&host, node);
        self.median_put_from(&host).await
    }

    pub(super) async fn median_put_from(&self, host: &str) -> Result<Duration, Broken> {
        let client = self.client(host, false).await;
        let mut times = Vec::new();
        for number in 0..9 {
            let began = Instant::now();
            self.served(client.put(format!("key{number}"), "").await, &format!("a put from {host}"))?;
            times.push(began.elapsed());
            sleep(37 * MILLISECOND).await;
        }
        times.sort_unstable();
        Ok(times[times.len() / 2])
    }
}
