//! The routes behind the page that browses keys. tests/http-api checks the page itself.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{Lifetime, Range};
use quorate::internal::sim::simulate;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{SECOND, World};

impl World {
    async fn folder(&self, query: &str) -> Value {
        self.expect(200, &format!("GET /page/folder?separator=/&{query}"), "").await
    }
}

/// Returns one field of each object of a list.
fn each(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|object| object[field].clone()).collect()
}

#[test]
fn a_folder_shows_locks_in_place_of_their_keys() {
    for shards in [1, 4] {
        simulate(async || {
            let world = World::with_shards(10, shards).await;
            let client = &world.client;
            client
                .put_many([("jobs/plan", "p"), ("report/newest", "7"), ("url/http://a", "")])
                .await
                .unwrap();
            let mut guards = Vec::new();
            for name in ["jobs/a", "nightly", "report", "{t}/l"] {
                guards.push(client.lock(name).with_owner("first").acquire().await.unwrap());
            }
            let wait = async |number: u32| {
                sleep(number * SECOND).await;
                client.lock("nightly").with_owner(number.to_string()).acquire().await.unwrap();
            };
            let look = async {
                sleep(10 * SECOND).await;
                world.folder("prefix=").await
            };
            let root = tokio::select! {
                biased;
                root = look => root,
                _ = join_all((0..7).map(wait)) => panic!("the lock is held"),
            };
            assert_eq!(root["folders"], json!(["jobs/", "report/", "url/", "{t}/"]));
            assert_eq!(root["keys"], json!([]));
            let names = if shards == 1 {
                json!(["nightly", "report"])
            } else {
                json!(["jobs/a", "nightly", "report"])
            };
            assert_eq!(each(&root["locks"], "name"), names);
            let nightly =
                root["locks"].as_array().unwrap().iter().find(|lock| lock["name"] == "nightly").unwrap();
            assert_eq!(each(&nightly["holders"], "value"), json!(["first"]));
            assert_eq!(each(&nightly["holders"], "created"), json!([guards[1].token()]));
            assert_eq!(each(&nightly["waiters"], "value"), json!(["0", "1", "2", "3", "4"]));
            assert_eq!(nightly["waiting"], 7);

            let jobs = world.folder("prefix=jobs/").await;
            assert_eq!(each(&jobs["locks"], "name"), json!(["jobs/a"]));
            assert_eq!((each(&jobs["keys"], "key"), &jobs["folders"]), (json!(["jobs/plan"]), &json!([])));
            assert_eq!(each(&world.folder("prefix=%7Bt%7D/").await["locks"], "name"), json!(["{t}/l"]));
            assert_eq!(world.folder("prefix=url/").await["folders"], json!(["url/http:/"]));
        });
    }
}

#[test]
fn a_lock_with_a_limit_is_one_lock_on_both_pages_and_is_spared() {
    simulate(async || {
        let world = World::with_shards(15, 1).await;
        let lock = |owner: &str| world.client.lock("ci/builds").with_limit(2).with_owner(owner);
        let _guards = [lock("a").acquire().await.unwrap(), lock("b").acquire().await.unwrap()];
        let look = async {
            sleep(SECOND).await;
            assert_eq!(world.expect(200, "DELETE /page/purge?prefix=ci/", "").await["deleted"], 0);
            (world.folder("prefix=ci/").await, world.expect(200, "GET /page/overview", "").await)
        };
        let waiter = lock("c");
        let (folder, overview) = tokio::select! {
            biased;
            pages = look => pages,
            _ = waiter.acquire() => panic!("both slots are held"),
        };
        assert_eq!(each(&folder["locks"], "name"), json!(["ci/builds"]));
        let shown = &folder["locks"][0];
        assert_eq!([&shown["limit"], &shown["held"], &shown["waiting"]], [2, 2, 1]);
        assert_eq!(each(&shown["holders"], "value"), json!(["a", "b"]));
        assert_eq!(each(&shown["waiters"], "value"), json!(["c"]));
        assert_eq!(each(&overview["locks"], "name"), json!(["ci/builds", "ci/builds"]));
        assert_eq!(each(&overview["locks"], "waiting"), json!([1, 1]));
    });
}

#[test]
fn pages_show_each_lock_once_and_the_keys_beside_it() {
    simulate(async || {
        let world = World::with_shards(11, 1).await;
        // The first page then ends between a lock and the folder of the same name.
        world.client.put("0", "").await.unwrap();
        let names = Vec::from_iter((100..160).map(|number| format!("n{number}")));
        world.client.put_many(names.iter().map(|name| (format!("{name}/k"), ""))).await.unwrap();
        let locks = Vec::from_iter(names.iter().map(|name| world.client.lock(&**name)));
        let _guards = join_all(locks.iter().map(|lock| lock.acquire())).await;
        let first = world.folder("prefix=").await;
        let second = world.folder(&format!("after={}", first["next"].as_str().unwrap())).await;
        assert_eq!(second["next"], Value::Null);
        let both =
            |list: &str| json!([&first, &second].map(|page| page[list].as_array().unwrap().clone()).concat());
        assert_eq!(each(&both("locks"), "name"), json!(names));
        assert_eq!(both("folders"), Value::from_iter(names.iter().map(|name| format!("{name}/"))));
    });
}

#[test]
fn a_folder_reads_only_the_start_of_each_value() {
    simulate(async || {
        let world = World::start(12).await;
        // The 120th byte is in the middle of a character.
        for (key, value) in [("v/cut", format!("x{}", "é".repeat(100_000))), ("v/whole", "y".repeat(120))] {
            world.client.put(key, value).await.unwrap();
        }
        world.client.put("v/raw", vec![0xff; 200_000]).await.unwrap();
        let keys = &world.folder("prefix=v/").await["keys"];
        let starts = json!([format!("x{}", "é".repeat(59)), {"hex": "ff".repeat(120)}, "y".repeat(120)]);
        assert_eq!(each(keys, "value"), starts);
        assert_eq!(each(keys, "is_cut"), json!([true, true, false]));
    });
}

#[test]
fn deleting_a_folder_spares_its_locks_even_those_taken_meanwhile() {
    for shards in [1, 4] {
        simulate(async || {
            let world = World::with_shards(13, shards).await;
            let client = &world.client;
            // With a hash tag in its name, a lock keeps its keys in the folder, whatever the number of shards.
            let held = client.lock("f/{held}").acquire().await.unwrap();
            let lease = client.grant_lease_for(b"f/leased", 3600 * SECOND).await.unwrap().id;
            client.put_for("f/leased", "", Lifetime::Lease(lease)).await.unwrap();
            client.put("f0", "").await.unwrap();
            client.put_many((0..200).map(|ms| (format!("f/{ms:03}"), ""))).await.unwrap();
            let counted = world.expect(200, "GET /page/purge?prefix=f/", "").await;
            assert_eq!(counted, json!({"count": 201, "has_locks": true}));
            let take = async |ms: u64| {
                sleep(Duration::from_millis(ms)).await;
                client.lock(format!("f/{ms:03}{{{ms}}}")).acquire().await.unwrap()
            };
            let purge = async {
                sleep(Duration::from_millis(100)).await;
                world.expect(200, "DELETE /page/purge?prefix=f/", "").await
            };
            let (taken, reply) = tokio::join!(join_all((0..200).map(take)), purge);
            assert_eq!(reply, json!({"deleted": 201}));
            let left = client.including_locks().pages(Range::prefix("f")).all().await.unwrap();
            let places = taken.iter().chain([&held]).map(|guard| guard.fence().place);
            let expected = Vec::from_iter(places.chain(["f0".into()]));
            assert_eq!(Vec::from_iter(left.into_iter().map(|record| record.key)), expected);
        });
    }
}

#[test]
fn a_folder_is_deleted_with_the_keys_that_have_leases() {
    simulate(async || {
        let world = World::start(14).await;
        let client = &world.client;
        let lease = client.grant_lease_for(b"{t}", 3600 * SECOND).await.unwrap().id;
        for half in [0..700, 700..1400] {
            client.put_many(half.map(|number| (format!("f/{number}"), ""))).await.unwrap();
        }
        let leased = (0..1400)
            .step_by(2)
            .map(|number| client.put_for(format!("f/{number}{{t}}"), "", Lifetime::Lease(lease)));
        assert!(join_all(leased).await.iter().all(Result::is_ok));
        assert_eq!(world.expect(200, "DELETE /page/purge?prefix=f/", "").await, json!({"deleted": 2100}));
        assert_eq!(client.count(Range::default(), 0).await.unwrap(), 0);
    });
}

#[test]
fn a_search_finds_a_part_of_a_name_and_goes_on_where_it_has_stopped() {
    simulate(async || {
        let world = World::start(16).await;
        let hosts = Vec::from_iter((100..250).map(|number| format!("app/{number}/Host")));
        world.client.put_many(hosts.iter().map(|key| (&**key, ""))).await.unwrap();
        world.client.put_many(["app/host", "app/port", "other/host"].map(|key| (key, ""))).await.unwrap();
        let search = "GET /page/find?prefix=app/&text=hOST&except=app/h";
        let first = world.expect(200, search, "").await;
        assert_eq!(first, json!({"keys": hosts[..100], "searched": 100, "next": hosts[99]}));
        let second = world.expect(200, &format!("{search}&after={}", hosts[99]), "").await;
        assert_eq!(second, json!({"keys": hosts[100..], "searched": 52, "next": null}));
        assert_eq!(world.expect(200, "GET /page/find?prefix=app/&text=app", "").await["keys"], json!([]));
        for query in ["prefix=app/", "prefix=app/&text=a&after=a"] {
            world.expect(400, &format!("GET /page/find?{query}"), "").await;
        }
    });
}
