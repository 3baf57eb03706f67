//! The `neighbours` scenario: while nodes fail, the host `hog` exhausts one of a shard's limits: leases, space, or
//! remembered requests. Each limit has a reserve for clients that hold little. Afterwards, such a client must be able
//! to use the reserve, and the hog must not.
//!
//! The oracle applies the rules of the reserves to each entry, and compares what each client holds.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::run::{Broken, Outcome, PROGRESS, RECOVERY, RunPlan, recover};
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::ClientName;
use crate::logic::ids::ShardId;

const LEASE_RESERVE: &str = "a client that holds little gets a lease when another has all";
const LOCK_RESERVE: &str = "a client that holds little gets a lock in a full store";
const NAME_RESERVE: &str =
    "a client that holds little has its request remembered when another has used that space up";
const NOT_FOR_HOGS: &str = "a client that holds much gets nothing from a reserve";
const CHECKS: &[&str] = &[LEASE_RESERVE, LOCK_RESERVE, NAME_RESERVE, NOT_FOR_HOGS];

const FAULTS: [Fault; 8] = [
    Fault::Crash,
    Fault::Power,
    Fault::Panic,
    Fault::Partition,
    Fault::SlowLink,
    Fault::Reset,
    Fault::Transfer,
    Fault::Replace,
];

const SHARD: ShardId = ShardId(1);
const MAX_LEASES: u64 = 64;
const MAX_STORE_BYTES: u64 = 96 << 10;
const HOUR: Duration = Duration::from_secs(3600);

/// What the hog uses up.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Exhaustion {
    Leases,
    Space,
    Names,
}

struct Run {
    cluster: Cluster,
    greed: Exhaustion,
    requests: Cell<u64>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let kinds = plan.faults.draw_among(&FAULTS, &mut random);
    let mut options = plan.cluster_options(random.u64(..), plan.nodes);
    options.spares = 6;
    let config = &mut options.config;
    config.limits.max_leases = MAX_LEASES;
    config.limits.max_store_bytes = MAX_STORE_BYTES;
    config.limits.max_value_bytes = 4 << 10;
    config.raft.election_timeout_ms = 300;
    config.storage.snapshot_after_log_bytes = [2 << 10, 1 << 20][random.usize(..2)];
    let cluster = Cluster::start(options);
    cluster.watch().start_oracle();
    cluster.watch().coverage().declare(CHECKS, &[]);
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let greed = [Exhaustion::Leases, Exhaustion::Space, Exhaustion::Names][(plan.seed % 3) as usize];
    let run = Run { cluster: cluster.clone(), greed, requests: Cell::new(0) };
    let result = run.execute(&nemesis, plan.duration / 2).await;
    if !cluster.watch().is_violated() {
        cluster.watch().check(result);
    }
    Outcome::finish(&cluster, kinds)
}

fn is_limit<T>(outcome: &Result<T, ClerkError>) -> bool {
    matches!(outcome, Err(ClerkError::Limit { .. }))
}

impl Run {
    async fn execute(&self, nemesis: &Nemesis, time: Duration) -> Result<(), Broken> {
        let cluster = &self.cluster;
        let hog = cluster.client_with_deadline("hog", RECOVERY).await;
        // Like a client that leaks, the hog always has more than a few leases.
        for _ in 0..8 {
            hog.grant_lease(HOUR).await.map_err(|error| (PROGRESS, format!("a grant fails: {error}")))?;
        }
        let end = Instant::now() + time;
        let taking = async {
            while Instant::now() < end {
                let _ = self.take(&hog.with_deadline(Duration::from_secs(2)), 1000).await;
                sleep(Duration::from_millis(30)).await;
            }
        };
        let visiting = async {
            while Instant::now() < end {
                let visitor = cluster.client_with_deadline("visitor", Duration::from_secs(2)).await;
                let _ = self.use_reserve(&visitor).await;
                sleep(Duration::from_millis(700)).await;
                let _ = visitor.close().await;
            }
        };
        tokio::join!(biased; nemesis.run(time), taking, visiting);
        recover(cluster, nemesis, RECOVERY).await?;

        // The last values are small, so that no room is left for the entry of a lock.
        for bytes in [1000, 0] {
            self.take_all(&hog, bytes).await?;
        }
        let newcomer = cluster.client_with_deadline("newcomer", RECOVERY).await;
        let rule = match self.greed {
            Exhaustion::Leases => LEASE_RESERVE,
            Exhaustion::Space => LOCK_RESERVE,
            Exhaustion::Names => NAME_RESERVE,
        };
        let held = || cluster.watch().oracle(|oracle| oracle.held(SHARD, &ClientName::new("", "hog")));
        let before = held();
        let of_hog = self.use_reserve(&hog).await;
        cluster.watch().coverage().reach(NOT_FOR_HOGS);
        if !is_limit(&of_hog) || before.leases > MAX_LEASES {
            return Err((
                NOT_FOR_HOGS,
                format!("{:?}: the hog holds {before:?}, and gets {of_hog:?}", self.greed),
            ));
        }
        cluster.watch().coverage().reach(rule);
        self.use_reserve(&newcomer).await.map_err(|error| (rule, error.to_string()))
    }

    fn next_name(&self) -> String {
        format!("name-{}", self.requests.replace(self.requests.get() + 1))
    }

    /// Consumes a little more of the limited resource.
    async fn take(&self, client: &Client, bytes: usize) -> Result<(), ClerkError> {
        let outcome = match self.greed {
            Exhaustion::Leases => client.grant_lease(HOUR).await.map(drop),
            Exhaustion::Space => client.put(self.next_name(), vec![0; bytes]).await.map(drop),
            Exhaustion::Names => {
                client.named(&self.next_name(), [], &Default::default()).put("named", "1").await.map(drop)
            }
        };
        let mut counts = self.cluster.watch().counts();
        counts.calls += 1;
        counts.acknowledged += u64::from(outcome.is_ok());
        outcome
    }

    async fn take_all(&self, hog: &Client, bytes: usize) -> Result<(), Broken> {
        for _ in 0..1000 {
            match self.take(hog, bytes).await {
                Ok(()) => {}
                outcome if is_limit(&outcome) => return Ok(()),
                Err(error) => return Err((PROGRESS, format!("a request fails without faults: {error}"))),
            }
        }
        Err((NOT_FOR_HOGS, format!("{:?}: the hog never reaches the limit", self.greed)))
    }

    /// Makes the request that the reserve of this limit is for.
    async fn use_reserve(&self, client: &Client) -> Result<(), ClerkError> {
        if self.greed == Exhaustion::Names {
            return self.take(client, 0).await;
        }
        // The lock's name is too long to fit into the space that the hog's smallest key leaves free.
        client.lock(format!("{}-{}", "lock".repeat(64), self.next_name())).acquire().await?.release().await
    }
}
