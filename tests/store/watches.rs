//! Tests of watches at replicas that lag, in virtual time.

use std::time::Duration;

use quorate::client::{Cursor, Update, WatchOptions};
use quorate::internal::messages::client::Consistency;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::ShardId;

#[test]
fn a_repeated_listing_avoids_a_replica_that_is_behind_the_history() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        let leader = cluster.wait_for_leader(Duration::from_secs(10)).await.expect("a leader is elected");
        let writer = cluster.client("writer", |_| {}).await.expect("the client starts");
        let reader = cluster.client("reader", |_| {}).await.expect("the client starts");
        let reader = reader.with_consistency(Consistency::Stale);
        let put = async |value| {
            writer.put("key", value).await.expect("the write succeeds");
            writer.get("key").await.expect("the read succeeds").expect("the key exists").modified
        };
        cluster.run_for(Duration::from_secs(3)).await;
        let old = put("old").await;
        cluster.run_for(Duration::from_secs(1)).await;
        let lagging = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
        cluster.link_faults(leader, lagging).expect("a link").set_drop_permille(1000);
        put("lost").await;
        writer.compact(put("new").await).await.expect("the history is compacted");
        cluster.run_for(Duration::from_secs(1)).await;

        // Stale reads take turns among the replicas, so the reads in between change where a listing begins.
        let mut has_read_old = false;
        for reads in 0..9 {
            for _ in 0..reads {
                let found = reader.get("key").await.expect("the read succeeds").expect("the key exists");
                has_read_old |= found.modified == old;
            }
            let options = WatchOptions::key("key").after(Cursor::at(ShardId(1), old));
            let mut updates = reader.list_and_watch(options).await.expect("it starts");
            assert_eq!(updates.next().await, Some(Ok(Update::Reset)));
            let listed = updates.next().await;
            assert!(
                matches!(&listed, Some(Ok(Update::Listed(keys))) if keys[0].value == "new"),
                "{listed:?}"
            );
        }
        assert!(has_read_old, "one replica lags");
    });
}
