//! Nodes heal while their store is full, on volumes that have no room for the old files beside the new ones.

use fastrand::Rng;
use tokio::time::sleep;

use super::{SECOND, pause, shuffled};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::Distrust;
use crate::node::config::Config;
use crate::node::platform::environment::NodeFiles;
use crate::sim::cluster::Cluster;
use crate::sim::run::{Broken, PROGRESS, RECOVERY};
use crate::sim::trace::Who;

const SAME_WRITES: &str = "a healed store accepts the same writes as before";
const KEPT: &str = "old files stay until a majority of the other nodes has their data";

const VALUE_BYTES: usize = 30_000;

/// Sets sizes that a run can fill.
pub(super) fn configure(config: &mut Config) {
    config.cluster.shards = 1;
    config.storage.segment_bytes = 1 << 20;
    config.storage.snapshot_after_log_bytes = 256 << 10;
    config.internal.max_uncommitted_bytes = 256 << 10;
    config.internal.snapshot_chunk_bytes = 64 << 10;
}

/// Returns the number of values that fit.
pub(super) async fn run(cluster: &Cluster, random: &mut Rng) -> Result<u64, Broken> {
    let volume_bytes = random.u64(10..16) << 20;
    cluster.nodes().into_iter().for_each(|node| cluster.machine(node).limit_volume(volume_bytes));
    let client = cluster.client_with_deadline("writer", RECOVERY).await;
    let key = |number: u64| format!("{number:04}");
    let mut count = 0;
    let limit = loop {
        match client.put(key(count), vec![7; VALUE_BYTES]).await {
            Ok(_) => count += 1,
            Err(ClerkError::Limit { max, .. }) if count > 0 => break max,
            Err(error) => return Err((PROGRESS, format!("a put fails: {error}"))),
        }
    };

    for _ in 0..random.u8(1..3) {
        let [damaged, other, _] = shuffled(random);
        let machine = cluster.machine(damaged);
        let store = machine.store();
        cluster.watch().fault(Who::Node(damaged), "finds damage".to_owned());
        cluster.crash(damaged);
        let distrust = Distrust { cause: "injected damage".to_owned(), ..Distrust::default() };
        machine.files.write_distrust(Some(&distrust)).expect("simulated files work");
        cluster.start_node(damaged);
        if random.bool() {
            cluster.crash(other);
            sleep(6 * SECOND).await;
            if machine.store() != store {
                return Err((KEPT, format!("{damaged} has given up its files while {other} was down")));
            }
            cluster.start_node(other);
        }
        pause(random, 2000).await;
        let victim = shuffled(random)[0];
        cluster.kill(victim, random.bool());
        cluster.start_node(victim);
        sleep(20 * SECOND).await;
        if cluster.router(damaged).is_none_or(|router| router.integrity().healing.is_some()) {
            return Err((PROGRESS, format!("{damaged} has not healed")));
        }
        let key = key(random.u64(..count));
        if client.delete(key.clone()).await != Ok(true) {
            return Err((KEPT, format!("key {key} cannot be deleted")));
        }
        // The replies that the session remembers count, too, so a value of the same size may just not fit.
        client
            .put(key, vec![8; VALUE_BYTES * 9 / 10])
            .await
            .map_err(|error| (SAME_WRITES, error.to_string()))?;
        match client.put("large", vec![8; 10 * VALUE_BYTES]).await {
            Err(ClerkError::Limit { max, .. }) if max == limit => {}
            other => return Err((SAME_WRITES, format!("the limit was {limit}, but a put gives {other:?}"))),
        }
    }
    Ok(count)
}
