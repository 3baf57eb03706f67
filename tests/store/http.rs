//! Tests of the HTTP API in virtual time: repeated requests, locks, and nodes that are cut off.

mod deleted;
mod page;
mod requests;

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::node::config::HttpApi;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    cluster: Cluster,
    client: Client,
}

impl World {
    async fn start(seed: u64) -> World {
        World::with_shards(seed, 4).await
    }

    async fn with_shards(seed: u64, shards: u32) -> World {
        World::with_options(seed, |options| options.config.cluster.shards = shards).await
    }

    async fn with_options(seed: u64, adjust: impl FnOnce(&mut ClusterOptions)) -> World {
        // The clients of the HTTP port draw their delays from the generator of the thread.
        fastrand::seed(seed);
        let mut options = ClusterOptions::new(seed, 3);
        adjust(&mut options);
        options.config.http.address = "n{id}:80".to_owned();
        options.config.http.api = HttpApi::Write;
        let cluster = Cluster::start(options);
        cluster.watch().start_oracle();
        let client = cluster.client("client", |_| {}).await.unwrap().with_deadline(60 * SECOND);
        client.ping().await.unwrap();
        sleep(SECOND).await;
        World { cluster, client }
    }

    /// Sends parts of a request, 20 s apart. Returns the status and the body, unless the connection fails.
    async fn exchange(&self, node: u64, parts: &[&str]) -> Option<(u16, String)> {
        let text = self.response(node, parts).await?;
        Some((text.get(9..12)?.parse().ok()?, text.split_once("\r\n\r\n")?.1.to_owned()))
    }

    async fn response(&self, node: u64, parts: &[&str]) -> Option<String> {
        let mut stream = self.cluster.network().host("curl").dial(&format!("n{node}:80")).await.ok()?;
        for (number, part) in parts.iter().enumerate() {
            sleep(if number > 0 { 20 * SECOND } else { Duration::ZERO }).await;
            stream.writer.write_all(part.as_bytes()).await.ok()?;
        }
        let mut text = String::new();
        stream.reader.read_to_string(&mut text).await.ok()?;
        Some(text)
    }

    async fn send(&self, node: u64, request: &str, key: &str, body: &str) -> Option<(u16, Value)> {
        let key = if key.is_empty() { String::new() } else { format!("Idempotency-Key: {key}\r\n") };
        let head = format!("{request} HTTP/1.0\r\n{key}Content-Type: application/json\r\n");
        let (status, text) =
            self.exchange(node, &[&format!("{head}Content-Length: {}\r\n\r\n{body}", body.len())]).await?;
        Some((status, serde_json::from_str(&text).ok()?))
    }

    async fn expect(&self, status: u16, request: &str, key: &str) -> Value {
        let (found, reply) = self.send(self.any_node(), request, key, "").await.unwrap();
        assert_eq!(found, status, "{request}: {reply}");
        reply
    }

    fn any_node(&self) -> u64 {
        1 + self.cluster.random() % 3
    }

    fn up_to(&self, ms: u64) -> Duration {
        Duration::from_millis(self.cluster.random() % ms)
    }
}

#[test]
fn racing_copies_count_once_through_faults() {
    for seed in seeds::draw(2) {
        println!("seed {seed}");
        simulate(async || {
            let world = World::start(seed).await;
            let is_over = Cell::new(false);
            let count = async |keys: &[&str]| {
                let ops = Vec::from_iter(keys.iter().map(|key| json!({"incr": {"key": key, "by": 1}})));
                let body = json!({"then": ops}).to_string();
                for number in (1..).take_while(|_| !is_over.get()) {
                    let name = format!("{}-{number}", keys[0]);
                    let copy = async || loop {
                        let sent = world.send(world.any_node(), "POST /v1/txn", &name, &body);
                        match timeout(world.up_to([20, 2000][number % 2]) * 4, sent).await {
                            Ok(Some((200, reply))) => break reply,
                            Ok(Some((503 | 504, _)) | None) | Err(_) => sleep(SECOND / 10).await,
                            Ok(Some(other)) => panic!("{other:?}"),
                        }
                    };
                    let (one, other) = tokio::join!(copy(), copy());
                    assert_eq!(one, other);
                    for result in one["results"].as_array().unwrap() {
                        assert_eq!(result["record"]["value"], number.to_string());
                    }
                    sleep(world.up_to(500)).await;
                }
            };
            let faults = async {
                for round in 0..20 {
                    let victim = world.cluster.nodes()[world.any_node() as usize - 1];
                    if round % 2 == 0 {
                        world.cluster.lose_power(victim)
                    } else {
                        world.cluster.freeze(victim, true)
                    }
                    sleep(SECOND + world.up_to(4000)).await;
                    if round % 2 == 0 {
                        world.cluster.start_node(victim)
                    } else {
                        world.cluster.freeze(victim, false)
                    }
                    sleep(SECOND + world.up_to(3000)).await;
                }
                is_over.set(true);
            };
            tokio::join!(count(&["a"]), count(&["b", "c", "d", "e"]), faults);
            assert!(world.client.incr("b", 0).await.unwrap() > 20);
            assert_eq!(world.cluster.watch().violations(), []);
        });
    }
}

#[test]
fn a_key_names_one_request_in_all_shards_for_a_minute() {
    simulate(async || {
        let world = World::start(1).await;
        world.client.put_many((0..20).map(|number| (format!("d/{number}"), ""))).await.unwrap();
        for (name, request) in
            ["PUT /v1/kv/k", "DELETE /v1/kv?prefix=d/", "POST /v1/leases?key=k"].iter().enumerate()
        {
            let first = world.expect(200, request, &name.to_string()).await;
            sleep(60 * SECOND).await;
            assert_eq!(world.expect(200, request, &format!("\"{name}\"")).await, first);
            for other in 0..12 {
                world.expect(422, &format!("PUT /v1/kv/{other}"), &name.to_string()).await;
            }
        }
        assert_eq!(world.expect(200, "GET /v1/kv?count=true", "2").await["count"], 1);
        assert_eq!(world.expect(200, "PUT /v1/kv/k", "0").await["version"], 2, "the name has expired");
    });
}

#[test]
fn a_node_renews_a_waiter_while_its_request_is_open_and_never_a_holder() {
    for key in ["", "named"] {
        simulate(async || {
            let world = World::start(2).await;
            let name = |suffix: &str| if key.is_empty() { String::new() } else { format!("{key}{suffix}") };
            let guard = world.client.lock("job").with_owner("native").acquire().await.unwrap();
            for _ in 0..2 {
                world.expect(423, "POST /v1/locks/job?ttl=1h", &name("refused")).await;
            }
            let gone = name("gone");
            timeout(SECOND, world.expect(0, "POST /v1/locks/job?ttl=1h&wait=1h", &gone)).await.unwrap_err();
            if !key.is_empty() {
                sleep(SECOND).await;
                world.expect(409, "POST /v1/locks/job?ttl=1h&wait=1h", &gone).await;
            }
            let request = "POST /v1/locks/job?ttl=2s&wait=10m";
            let release = async {
                sleep(200 * SECOND).await;
                let holder = world.expect(200, "GET /v1/locks/job", "").await;
                assert_eq!((&holder["value"], &holder["waiting"]), (&json!("native"), &json!(1)));
                guard.release().await.unwrap();
            };
            let (held, ()) = tokio::join!(world.expect(200, request, key), release);
            assert!((1500..2000).contains(&held["valid_ms"].as_u64().unwrap()), "{held}");
            if !key.is_empty() {
                assert_eq!(world.expect(200, request, key).await["fence"], held["fence"]);
            }
            let renew = format!("PUT /v1/leases/{}", held["lease"].as_str().unwrap());
            for _ in 0..5 {
                sleep(SECOND).await;
                world.expect(200, &renew, key).await;
            }
            sleep(3 * SECOND).await;
            world.expect(409, &renew, "").await;
            world.expect(404, "GET /v1/locks/job", "").await;
        });
    }
}

#[test]
fn a_copy_that_gives_up_never_takes_the_lock_from_one_that_has_got_it() {
    simulate(async || {
        let world = World::start(3).await;
        let mut statuses = std::collections::BTreeSet::new();
        for round in 0..200 {
            let name = round.to_string();
            let request = format!("POST /v1/locks/{name}?ttl=1h");
            let copy = |(node, patience)| timeout(patience, world.send(node, &request, &name, ""));
            let mut copies = join_all([(1, world.up_to(150)), (2, 60 * SECOND)].map(copy)).await;
            let (status, reply) = copies.pop().unwrap().unwrap().unwrap();
            sleep(SECOND / 4).await;
            let holder = world.client.lock_status(name).await.unwrap().holder;
            assert_eq!(holder.map(|holder| holder.token), reply["token"].as_u64(), "{reply}");
            statuses.insert(status);
        }
        assert!(statuses.contains(&200) && statuses.len() > 1, "{statuses:?}");
    });
}

#[test]
fn a_request_for_a_lock_that_ends_in_an_outage_holds_nothing_afterwards() {
    simulate(async || {
        let world = World::start(5).await;
        let guard = world.client.lock("job").with_ttl(3600 * SECOND).acquire().await.unwrap();
        let waiting = async || world.client.lock_status("job").await.unwrap().waiting;
        let request = "POST /v1/locks/job?ttl=1h&wait=1h";
        let short = "POST /v1/locks/job?ttl=1h&wait=30s";
        let waiters = [(short, "", 100), (request, "refused", 100), (request, "", 5), (request, "gone", 5)]
            .map(|(request, key, patience_s)| timeout(patience_s * SECOND, world.send(1, request, key, "")));
        let others = &world.cluster.nodes()[1..];
        let outage = async {
            sleep(2 * SECOND).await;
            assert_eq!(waiting().await, 4);
            others.iter().for_each(|node| world.cluster.crash(*node));
            sleep(120 * SECOND).await;
        };
        let (replies, ()) = tokio::join!(join_all(waiters), outage);
        let statuses = Vec::from_iter(replies.into_iter().flatten().map(|reply| reply.unwrap().0));
        assert!(matches!(statuses[..], [503 | 504, 503 | 504]), "{statuses:?}");
        others.iter().for_each(|node| world.cluster.start_node(*node));
        sleep(10 * SECOND).await;
        assert_eq!(waiting().await, 0);

        // The caller was told to repeat its request, so that must still work.
        guard.release().await.unwrap();
        let held = world.expect(200, request, "refused").await;
        assert_eq!(world.expect(200, "GET /v1/locks/job", "").await["token"], held["token"]);
    });
}

#[test]
fn a_request_without_a_key_waits_for_its_lock_through_an_outage() {
    simulate(async || {
        let world = World::start(7).await;
        let guard = world.client.lock("job").with_ttl(3600 * SECOND).acquire().await.unwrap();
        let others = &world.cluster.nodes()[1..];
        let outage = async {
            sleep(2 * SECOND).await;
            others.iter().for_each(|node| world.cluster.crash(*node));
            let restart = async {
                sleep(120 * SECOND).await;
                others.iter().for_each(|node| world.cluster.start_node(*node));
                guard.release().await.unwrap();
            };
            tokio::join!(world.send(1, "POST /v1/locks/other?wait=10m", "", ""), restart).0
        };
        let replies = tokio::join!(world.send(1, "POST /v1/locks/job?ttl=1h&wait=10m", "", ""), outage);
        for (status, reply) in [replies.0.unwrap(), replies.1.unwrap()] {
            assert_eq!(status, 200, "{reply}");
        }
        assert_eq!(world.expect(200, "GET /v1/locks/job", "").await["waiting"], 0);
    });
}

#[test]
fn a_node_that_returns_does_not_end_the_request_that_its_caller_has_repeated_elsewhere() {
    for is_held_by_then in [false, true] {
        simulate(async || {
            let world = World::start(6).await;
            let guard = world.client.lock("job").with_ttl(3600 * SECOND).acquire().await.unwrap();
            let request = "POST /v1/locks/job?ttl=1h&wait=1h";
            let cut = |is_cut| world.cluster.network().partition(&["n1"], &["n2", "n3"], is_cut);
            let caller = async {
                let (status, _) = world.send(1, request, "key", "").await.unwrap();
                assert!(matches!(status, 503 | 504), "{status}");
                world.send(2, request, "key", "").await.unwrap()
            };
            let faults = async {
                sleep(2 * SECOND).await;
                cut(true);
                sleep(60 * SECOND).await;
                cut(is_held_by_then);
                sleep(20 * SECOND).await;
                guard.release().await.unwrap();
                sleep(5 * SECOND).await;
                cut(false);
                sleep(20 * SECOND).await;
            };
            let ((status, held), ()) = tokio::join!(caller, faults);
            assert_eq!(status, 200, "{held}");
            let holder = world.expect(200, "GET /v1/locks/job", "").await;
            assert_eq!((&holder["token"], &holder["waiting"]), (&held["token"], &json!(0)));
        });
    }
}

#[test]
fn the_renewal_of_a_deleted_lock_is_refused_but_not_that_of_a_lease_without_keys() {
    simulate(async || {
        let world = World::start(7).await;
        let renewal = |granted: &Value| format!("PUT /v1/leases/{}", granted["lease"].as_str().unwrap());
        let empty = world.expect(200, "POST /v1/leases?key=k", "").await;
        world.expect(200, &renewal(&empty), "").await;
        let held = world.expect(200, "POST /v1/locks/job?ttl=1h", "").await;
        let attach = format!("PUT /v1/kv/%7Bjob%7D/other?lease={}", held["lease"].as_str().unwrap());
        world.expect(200, &attach, "").await;
        world.expect(200, &renewal(&held), "").await;
        let (place, _) = held["fence"].as_str().unwrap().rsplit_once(':').unwrap();
        assert_eq!(world.client.delete(place).await, Ok(true));
        world.expect(409, &renewal(&held), "").await;
    });
}

#[test]
fn a_watch_reports_progress_only_while_a_majority_confirms_it() {
    simulate(async || {
        let world = World::start(4).await;
        let cut_off = async {
            for _ in 0..60 {
                world.client.incr("elsewhere", 1).await.unwrap();
                sleep(SECOND).await;
            }
            world.client.put("k/last", "25°C\u{2028}😀").await.unwrap();
            sleep(SECOND).await;
            world.cluster.network().partition(&["n3"], &["n1", "n2"], true);
        };
        let watch = timeout(90 * SECOND, world.exchange(3, &["GET /v1/watch?prefix=k/ HTTP/1.0\r\n\r\n"]));
        let (_, text) = tokio::join!(watch, cut_off).0.expect("the stream ends").unwrap();
        let (before, after) = text.split_once(r"25\u00b0C\u2028\ud83d\ude00").expect("the event is ASCII");
        assert!(before.matches("progress").count() >= 15, "{text}");
        assert!(after.matches("progress").count() <= 1 && after.contains("no majority confirms"), "{after}");
    });
}

#[test]
fn slow_uploads_and_rare_requests_keep_their_connection() {
    simulate(async || {
        let world = World::start(5).await;
        let head = "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n";
        let parts = [&[head][..], &["x"; 9], &["GET /v1/kv/k HTTP/1.0\r\n\r\n"]].concat();
        assert!(world.exchange(1, &parts).await.unwrap().1.ends_with("xxxxxxxxx"));
        assert_eq!(world.exchange(1, &[head]).await.unwrap().0, 408);
    });
}
