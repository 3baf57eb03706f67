use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::bucket::{Bucket, Trouble};
use super::followers::follow;
use super::reads::{open, read};
use super::states::State;
use super::{HOUR_MS, SECOND};
use crate::logic::kv::op::Lifetime;
use crate::maintenance::archive::{ArchiveError, Follower, Settings, Target, check, claim};
use crate::sim::cluster::{Cluster, ClusterOptions};
use crate::sim::trace::Who;
use crate::sim::{Process, simulate};

/// Two followers run, and a client renews a lease.
#[test]
fn an_idle_cluster_writes_only_markers_in_an_hour() {
    const DATE_MS: u64 = 500_000 * HOUR_MS;
    simulate(async || {
        let mut options = ClusterOptions::new(1, 1);
        options.config.cluster.shards = 2;
        let cluster = Cluster::start_unobserved(options);
        cluster.machine(cluster.nodes()[0]).set_wall_clock(Duration::from_millis(DATE_MS));
        let client = cluster.client_with_deadline("client", 10 * SECOND).await;
        let bucket = Bucket::new(1);
        let followers = [0, 1].map(|number| {
            let (store, watch) = (bucket.exact(), cluster.watch().clone());
            let settings = Settings { interval: SECOND, keep_for: Some(7 * 86_400 * SECOND) };
            Process::new(&cluster, number, "the follower", async move |client| {
                follow(client, store.clone(), settings, watch.clone(), Who::World).await;
            })
        });
        followers.iter().for_each(Process::start);
        let lease = client.grant_lease_for(b"leased", 60 * SECOND).await.expect("it is granted").id;
        client.put_for("leased", "value", Lifetime::Lease(lease)).await.expect("it is written");
        for number in 0..10 {
            client.put(format!("key{number}"), "value").await.expect("it is written");
            sleep(SECOND).await;
        }
        sleep(2 * SECOND).await;
        let before = bucket.written();
        assert!(before.iter().filter(|file| file.ends_with(".changes")).count() >= 10, "{before:?}");

        for _ in 0..3600 / 20 {
            client.renew_lease(lease).await.expect("it lives");
            sleep(20 * SECOND).await;
        }
        let is_marker = |file: &&String| file.ends_with(".idle");
        assert_eq!(bucket.written()[before.len()..].iter().find(|file| !is_marker(file)), None);
        assert!((2..=3).contains(&bucket.files().iter().filter(is_marker).count()), "{:?}", bucket.files());
        let (_, claim) = claim::all(&client).await.expect("it is read").remove(0);
        let now_ms = DATE_MS + cluster.watch().now().as_millis() as u64;
        assert!(
            claim.saved_unix_ms.is_some_and(|saved_ms| saved_ms + 3000 > now_ms),
            "{claim:?} at {now_ms}"
        );
        assert_eq!(cluster.watch().violations(), []);
        followers.iter().for_each(Process::remove);
        cluster.crash_all();
    });
}

#[test]
fn a_follower_that_cannot_upload_gives_way_only_to_one_that_reaches_the_store() {
    simulate(async || {
        let cluster = Cluster::start_unobserved(ClusterOptions::new(1, 1));
        let client = cluster.client_with_deadline("client", 10 * SECOND).await;
        let bucket = Bucket::new(1);
        let stores = [bucket.connect(), bucket.connect()];
        let followers = [0, 1].map(|number| {
            let (store, watch) = (stores[number].clone(), cluster.watch().clone());
            let settings = Settings { interval: SECOND, keep_for: None };
            Process::new(&cluster, number, "the follower", async move |client| {
                follow(client, store.clone(), settings, watch.clone(), Who::World).await;
            })
        });
        for follower in &followers {
            follower.start();
            client.put("key", "value").await.expect("it is written");
            sleep(10 * SECOND).await;
        }
        let read_claim = async || claim::all(&client).await.expect("it is read").remove(0).1;
        let first = read_claim().await;

        stores.iter().for_each(|store| store.set_trouble(Some(Trouble::Outage(0))));
        client.put("key", "during the outage").await.expect("it is written");
        sleep(60 * SECOND).await;
        assert_eq!(read_claim().await.follower, first.follower);

        stores[1].set_trouble(None);
        sleep(15 * SECOND).await;
        let second = read_claim().await;
        assert_ne!(second.follower, first.follower);
        assert!(second.saved_unix_ms > first.saved_unix_ms.map(|ms| ms + 60_000), "{first:?} {second:?}");

        stores[0].set_trouble(None);
        sleep(15 * SECOND).await;
        assert_eq!(read_claim().await.follower, second.follower);
        assert!(!bucket.files().iter().any(|file| file.ends_with(".lost")), "{:?}", bucket.files());
        assert_eq!(cluster.watch().violations(), []);
        followers.iter().for_each(Process::remove);
        cluster.crash_all();
    });
}

#[test]
fn a_standby_ends_if_it_has_a_copy_of_the_archive_and_works_with_a_new_id() {
    simulate(async || {
        let cluster = Cluster::start_unobserved(ClusterOptions::new(1, 1));
        let client = cluster.client_with_deadline("client", 10 * SECOND).await;
        let (original, copy) = (Bucket::new(1), Bucket::new(2));
        let ends = Arc::new(Mutex::new(Vec::new()));
        let followers = [(0, &original), (1, &original), (2, &copy)].map(|(number, bucket)| {
            let (store, ends) = (bucket.exact(), ends.clone());
            Process::new(&cluster, number, "the follower", async move |client| {
                let settings = Settings { interval: SECOND, keep_for: None };
                let (follower, tree) = Follower::new(client, store.clone(), settings, |_| {});
                let _tree = tree.start_in(&actix_supervision::Registry::new(0));
                let end = follower.ended().await;
                ends.lock().push((number, end));
            })
        });
        let write = async |seconds| {
            for number in 0..seconds {
                client.put(format!("key{number}"), "value").await.expect("it is written");
                sleep(SECOND).await;
            }
        };
        followers[0].start();
        write(10).await;
        for file in original.files() {
            let mut content = Vec::new();
            original
                .exact()
                .read(&file, 0)
                .expect("it exists")
                .read_to_end(&mut content)
                .expect("it is read");
            copy.exact().write(&file, &mut &content[..], content.len() as u64).expect("it is written");
        }
        followers[1..].iter().for_each(Process::start);
        write(20).await;
        assert!(matches!(ends.lock()[..], [(2, Err(ArchiveError::Copied { .. }))]), "{:?}", ends.lock());

        copy.exact().delete("id").expect("it is deleted");
        followers[2].start();
        write(30).await;
        sleep(5 * SECOND).await;
        for bucket in [original, copy] {
            let mut line = open(&bucket.exact()).choose(&Target::Latest).expect("it has a line");
            let latest = read(&mut line, &Target::Latest).expect("it is rebuilt");
            assert_eq!(State::of(&latest).records.len(), 30);
        }
        assert_eq!(ends.lock().len(), 1);
        followers.iter().for_each(Process::remove);
        cluster.crash_all();
    });
}

#[test]
fn the_markers_of_idle_time_show_that_the_last_file_is_missing() {
    simulate(async || {
        let cluster = Cluster::start_unobserved(ClusterOptions::new(1, 1));
        let client = cluster.client_with_deadline("client", 10 * SECOND).await;
        let bucket = Bucket::new(1);
        let (store, watch) = (bucket.exact(), cluster.watch().clone());
        let follower = Process::new(&cluster, 0, "the follower", async move |client| {
            let settings = Settings { interval: SECOND, keep_for: None };
            follow(client, store.clone(), settings, watch.clone(), Who::World).await;
        });
        follower.start();
        for value in ["first", "second", "third"] {
            client.put("key", value).await.expect("it is written");
            sleep(5 * SECOND).await;
        }
        follower.remove();
        let open_line = || open(&bucket.exact()).choose(&Target::Latest).expect("it has a line");
        assert_eq!(check(&mut open_line(), &|_, _| {}).expect("it is read").damage, []);
        let (_, end_ms) = open_line().index.reach_ms().expect("it has a base");

        let last =
            bucket.files().into_iter().rfind(|file| file.ends_with(".changes")).expect("it has changes");
        bucket.exact().delete(&last).expect("it is deleted");
        assert_eq!(check(&mut open_line(), &|_, _| {}).expect("it is read").damage.len(), 1);
        for target in [Target::Latest, Target::At(end_ms)] {
            let refusal = read(&mut open_line(), &target).err();
            assert!(matches!(refusal, Some(ArchiveError::Damaged(_))), "{target:?}: {refusal:?}");
        }
        cluster.crash_all();
    });
}
