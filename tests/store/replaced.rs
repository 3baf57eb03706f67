//! Tests of clients that keep running while their cluster is emptied, in virtual time.

use std::time::Duration;

use quorate::client::{Error, Update, WatchOptions};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::NodeId;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

/// Starts an empty cluster at the same addresses.
pub async fn wipe(cluster: &Cluster) {
    cluster.nodes().into_iter().for_each(|node| cluster.crash(node));
    sleep(Duration::from_secs(1)).await;
    for node in cluster.nodes() {
        cluster.machine(node).wipe();
        cluster.start_node(node);
    }
    cluster.wait_for_leader(MINUTE).await.unwrap();
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn old_holders_neither_write_nor_end_what_new_ones_have() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        let hold = async |host| {
            cluster.wait_for_leader(MINUTE).await.unwrap();
            let client = cluster.client(host, |_| {}).await.unwrap();
            let guard = client.lock("cron").with_ttl(10 * MINUTE).acquire().await.unwrap();
            (client.ephemeral(host, "", 10 * MINUTE).await.unwrap(), guard, client)
        };
        let (old_key, old_guard, _) = hold("old").await;
        wipe(&cluster).await;
        let (_key, guard, client) = hold("new").await;
        let lost = Error::LockLost { lock: "cron".into() };
        // A fence can be passed to a client that has never seen the old cluster.
        assert_eq!(client.fenced(old_guard.fence()).put("report", "").await, Err(lost.clone()));
        assert_eq!(old_guard.release().await, Err(lost));
        old_key.delete().await.unwrap();
        client.fenced(guard.fence()).set_value("new", "still there").await.unwrap();
    });
}

#[test]
fn watches_notice_a_new_cluster_whether_or_not_it_has_reached_their_revision() {
    for new_writes in [1, 60] {
        simulate(async || {
            let cluster = Cluster::start(ClusterOptions::new(2, 3));
            let client = cluster.client("client", |_| {}).await.unwrap();
            for _ in 0..30 {
                client.put("k/old", "").await.unwrap();
            }
            let mut watch = client.watch(WatchOptions::prefix("k/")).await.unwrap();
            let mut listing = client.list_and_watch(WatchOptions::prefix("k/")).await.unwrap();
            while listing.next().await != Some(Ok(Update::Synced)) {}

            cluster.nodes().into_iter().for_each(|node| cluster.crash(node));
            sleep(MINUTE).await;
            cluster.nodes().into_iter().for_each(|node| cluster.start_node(node));
            assert!(timeout(MINUTE, watch.next()).await.is_err(), "a restart replaces nothing");

            wipe(&cluster).await;
            for _ in 0..new_writes {
                client.put("k/new", "").await.unwrap();
            }
            assert_eq!(timeout(MINUTE, watch.next()).await, Ok(Some(Err(Error::HistoryReplaced))));
            assert_eq!(timeout(MINUTE, listing.next()).await, Ok(Some(Ok(Update::Reset))));
            assert!(matches!(listing.next().await, Some(Ok(Update::Listed(keys))) if keys[0].key == "k/new"));
            assert_eq!(listing.next().await, Some(Ok(Update::Synced)));
            assert!(timeout(MINUTE, listing.next()).await.is_err());
        });
    }
}

#[test]
fn a_saved_cursor_outlasts_a_replaced_disk_but_not_its_cluster() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(2, 3));
        let old = cluster.client("old", |_| {}).await.unwrap();
        old.put("k/old", "").await.unwrap();
        let all = || WatchOptions::prefix("k/");
        let watch = old.watch(all()).await.unwrap();
        let mut listing = old.list_and_watch(all()).await.unwrap();
        while listing.next().await != Some(Ok(Update::Synced)) {}
        assert_eq!(listing.cursor(), Some(watch.cursor()));
        let saved = watch.cursor().to_string();
        let resumed = || all().after(saved.parse().unwrap());

        cluster.crash(NodeId(1));
        cluster.machine(NodeId(1)).wipe();
        cluster.start_node(NodeId(1));
        sleep(MINUTE).await;
        let later = cluster.client("later", |_| {}).await.unwrap();
        assert_eq!(later.watch(resumed()).await.unwrap().cursor().to_string(), saved);

        wipe(&cluster).await;
        let new = cluster.client("new", |_| {}).await.unwrap();
        for _ in 0..10 {
            new.put("k/new", "").await.unwrap();
        }
        for client in [old, new] {
            assert_eq!(client.watch(resumed()).await.err(), Some(Error::HistoryReplaced));
            let mut listing = client.list_and_watch(resumed()).await.unwrap();
            assert_eq!(listing.next().await, Some(Ok(Update::Reset)));
            while listing.next().await != Some(Ok(Update::Synced)) {}
            assert!(client.watch(all().after(listing.cursor().unwrap().clone())).await.is_ok());
        }
    });
}

#[test]
fn a_watch_takes_no_change_from_the_first_node_of_a_new_cluster() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(2, 3));
        let writer = cluster.client("writer", |_| {}).await.unwrap();
        writer.put("k/old", "").await.unwrap();
        let client = cluster.client("client", |_| {}).await.unwrap();
        let mut watch = client.watch(WatchOptions::prefix("k/")).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let hide = |node: NodeId, is_hidden| {
            cluster.network().partition(&["client"], &[&node.to_string()], is_hidden)
        };
        cluster.nodes().into_iter().for_each(|node| hide(node, true));
        wipe(&cluster).await;
        for _ in 0..10 {
            writer.put("k/new", "").await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;

        hide(cluster.leader().unwrap(), false);
        let show_others = async {
            sleep(Duration::from_secs(2)).await;
            cluster.nodes().into_iter().for_each(|node| hide(node, false));
        };
        let (next, ()) = tokio::join!(biased; timeout(MINUTE, watch.next()), show_others);
        assert_eq!(next, Ok(Some(Err(Error::HistoryReplaced))));
    });
}
