//! Applications that share a cluster, in virtual time: a careless one is named, and the others carry on.

mod app;

use std::any::Any;
use std::time::Duration;

use futures_util::StreamExt;
use quorate::Client;
use quorate::client::WatchOptions;
use quorate::internal::logic::access::AccountChange;
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::sim::etcd::open_port;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::node::config::{Config, HttpApi};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use self::app::{App, Changes, NODE, PORTS, Port};

const SECOND: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;
const MAX_LEASES: u64 = 200;
const MAX_STORE_BYTES: u64 = 4 * MIB;

/// The users. Each may write the keys that begin with its name, and works at the host `NAME-host`.
const USERS: [&str; 3] = ["root", "careless", "good"];

struct World {
    cluster: Cluster,
    has_users: bool,
    root: Client,
}

impl World {
    async fn start(has_users: bool, nodes: u64, adjust: impl FnOnce(&mut Config)) -> World {
        // The clients of the HTTP port draw their delays from the generator of the thread.
        fastrand::seed(1);
        let mut options = ClusterOptions::new(1, nodes);
        let config = &mut options.config;
        open_port(config);
        config.etcd.progress_interval_ms = Config::default().etcd.progress_interval_ms;
        config.http.address = "n{id}:80".to_owned();
        config.http.api = HttpApi::Write;
        config.history = Config::default().history;
        config.raft = Config::default().raft;
        config.limits = Config::default().limits;
        config.limits.max_leases = MAX_LEASES;
        config.limits.max_store_bytes = MAX_STORE_BYTES;
        adjust(config);
        let cluster = Cluster::start(options);
        sleep(10 * SECOND).await;
        let token = if has_users { token_of("root") } else { Token::default() };
        let root = cluster.client("root-host", |options| options.token = token).await.unwrap();
        let root = root.with_deadline(20 * SECOND);
        if has_users {
            let first = cluster.client("root-host", |_| {}).await.unwrap();
            for name in USERS {
                let access =
                    Access { write: [name.to_owned()].into(), admin: name == "root", ..Access::default() };
                let user = User { token: token_of(name).digest(), access };
                first.change_cluster(ClusterChange::AddUser { name: name.to_owned(), user }).await.unwrap();
            }
            root.change_accounts(AccountChange::Enable).await.unwrap();
        }
        World { cluster, has_users, root }
    }

    async fn shrink_memory(&self) {
        self.cluster.machine(NODE).limit_memory(256 * MIB);
        sleep(10 * SECOND).await;
    }

    async fn app(&self, port: Port, user: &str) -> App {
        let token = if self.has_users { token_of(user) } else { Token::default() };
        App::start(&self.cluster, port, &format!("{user}-host"), &token).await
    }

    async fn page(&self, user: &str, path: &str) -> Option<String> {
        self.app(Port::Http, user).await.text(&format!("GET {path}"), "", b"").await
    }

    /// Returns the first row of `quorate top`, which must be that of the careless application.
    async fn culprit(&self) -> Value {
        let top = self.app(Port::Http, "root").await.json("GET /page/clients").await.unwrap();
        let first = &top["clients"][0];
        assert_eq!(first["host"], "careless-host", "{top:#}");
        assert_eq!(first["user"].as_str(), self.has_users.then_some("careless"), "{top:#}");
        first.clone()
    }

    async fn expect_warning(&self, limit: &str) {
        sleep(3 * SECOND).await;
        let status = self.page("root", "/status").await.unwrap();
        let holder = if self.has_users { "the user careless" } else { "the host careless-host" };
        assert!(status.contains(limit) && status.contains(&format!("{holder} holds the most")), "{status}");
    }

    async fn metric(&self, name: &str) -> f64 {
        let text = self.page("root", "/metrics").await.unwrap();
        let line =
            text.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{name}: {text}"));
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }
}

fn token_of(name: &str) -> Token {
    Token::new([name.as_bytes()[0]; 32])
}

/// Lets an application misbehave at each port, with and without users. Meanwhile, a good application holds a lock and a
/// watch. Afterwards it must get a new lock and watch, while the careless one still holds what `misbehave` returned.
fn beside_a_good_neighbour(misbehave: impl AsyncFn(&World, &App, Port) -> Box<dyn Any> + Sync) {
    for port in PORTS {
        for has_users in [false, true] {
            println!("{port:?}, users: {has_users}");
            simulate(async || {
                let world = World::start(has_users, 3, |_| {}).await;
                let careless = world.app(port, "careless").await;
                let good = world.app(port, "good").await;
                assert!(good.put("good/key", b"0".into()).await);
                let mut watch = good.watch("good/key").await.unwrap();
                let keep = good.lock("good-lock").await.unwrap();
                let end = Instant::now() + 40 * SECOND;
                let misbehave = async {
                    let leaked = misbehave(&world, &careless, port).await;
                    assert!(Instant::now() < end, "the lock must be held for longer");
                    leaked
                };
                let (is_kept, _leaked) = tokio::join!(keep(40 * SECOND), misbehave);
                assert!(is_kept);
                let newcomer = world.app(port, "good").await;
                let mut new_watch = newcomer.watch("good/key").await.expect("a new watch is accepted");
                // The first lock has freed too little space for this name.
                let name = format!("{:-<200}", "good-lock");
                assert!(newcomer.lock(&name).await.expect("a new lock is granted")(4 * SECOND).await);
                assert!(good.put("good/key", b"1".into()).await);
                expect_change(&mut watch).await;
                expect_change(&mut new_watch).await;
                assert_eq!(world.cluster.watch().violations(), []);
            });
        }
    }
}

async fn expect_change(watch: &mut Changes) {
    assert_eq!(timeout(2 * SECOND, watch.next()).await, Ok(Some(())));
}

#[test]
fn large_writes_that_fill_the_store_are_named() {
    beside_a_good_neighbour(async |world, app, _| {
        let mut number = 0;
        for bytes in [200_000, 1000, 1] {
            while app.put(&format!("careless/{number}"), vec![b'x'; bytes]).await {
                number += 1;
            }
        }
        let row = world.culprit().await;
        assert!(row["written_bytes_per_s"].as_f64() > Some(400_000.0), "{row}");
        assert!(row["refusals_per_s"].as_f64() > Some(0.0), "{row}");
        assert!(world.page("root", "/status").await.unwrap().contains("`quorate du`"));
        let sizes =
            world.app(Port::Http, "root").await.json("GET /page/sizes?prefix=&separator=2f").await.unwrap();
        assert_eq!(
            (&sizes["folders"][0]["folder"], &sizes["folders"][0]["keys"]),
            (&"careless/".into(), &number.into())
        );
        Box::new(()) as Box<dyn Any>
    });
}

#[test]
fn listings_in_a_loop_are_named() {
    beside_a_good_neighbour(async |world, app, _| {
        for number in 0..50 {
            assert!(app.put(&format!("careless/{number}"), vec![b'x'; 100]).await);
        }
        for _ in 0..200 {
            assert!(tokio::join!(app.list("careless/"), sleep(SECOND / 20)).0);
        }
        let row = world.culprit().await;
        assert!((18.0..22.0).contains(&row["reads_per_s"].as_f64().unwrap()), "{row}");
        assert!(row["read_bytes_per_s"].as_f64() > Some(90_000.0), "{row}");
        Box::new(()) as Box<dyn Any>
    });
}

#[test]
fn leaked_leases_are_named() {
    beside_a_good_neighbour(async |world, app, _| {
        let mut granted = 0;
        while app.grant().await {
            granted += 1;
            assert!(granted <= MAX_LEASES);
        }
        assert_eq!(world.culprit().await["leases"], granted);
        world.expect_warning("leases and sessions in s1").await;
        Box::new(()) as Box<dyn Any>
    });
}

#[test]
fn leaked_watches_are_named() {
    beside_a_good_neighbour(async |world, app, port| {
        let (count, leaked) = if port == Port::Etcd {
            world.shrink_memory().await;
            app.fill_a_watch_stream("careless/").await
        } else {
            let mut watches = Vec::new();
            // The limit of the native port is 65,536 for each replica, which another test reaches.
            while watches.len() < 2100
                && let Some(watch) = app.watch("careless/key").await
            {
                watches.push(watch);
            }
            (watches.len() as u64, Box::new(watches) as Box<dyn Any>)
        };
        sleep(SECOND).await;
        assert!(world.culprit().await["watches"].as_u64() >= Some(count * 9 / 10));
        match port {
            Port::Native => assert_eq!(count, 2100),
            Port::Http => world.expect_warning("watches at its http port").await,
            Port::Etcd => world.expect_warning("of watchers and streams").await,
        }
        leaked
    });
}

#[test]
fn native_watches_up_to_the_limit_leave_a_reserve() {
    simulate(async || {
        let world = World::start(false, 1, |_| {}).await;
        let mut leaked = Vec::new();
        // One connection has room for a limited number of requests.
        for _ in 0..66 {
            let app = world.app(Port::Native, "careless").await;
            let watches = futures_util::future::join_all((0..1000).map(|_| app.watch("careless/key"))).await;
            leaked.push((app, watches));
        }
        world.expect_warning("of at most 65536 watches in s1").await;
        assert!(world.metric(r#"quorate_shared_limit_used_ratio{limit="watches",scope="s1"}"#).await >= 1.0);
        let good = world.app(Port::Native, "good").await;
        let mut watch = good.watch("good/key").await.unwrap();
        sleep(SECOND).await;
        assert!(good.put("good/key", Vec::new()).await);
        expect_change(&mut watch).await;
    });
}

#[test]
fn leaked_connections_are_named_and_leave_a_reserve() {
    simulate(async || {
        let world = World::start(false, 1, |config| config.limits.max_connections = 100).await;
        let mut leaked = Vec::new();
        for _ in 0..120 {
            let client =
                world.cluster.client("careless-host", |options| options.stateless = true).await.unwrap();
            let is_served = client.with_deadline(SECOND / 10).get("key").await.is_ok();
            leaked.extend(is_served.then_some(client));
        }
        assert!((80..=100).contains(&leaked.len()), "{}", leaked.len());
        world.expect_warning("of at most 100 connections").await;
        let good = world.app(Port::Native, "good").await;
        assert!(good.lock("good-lock").await.unwrap()(SECOND).await);
    });
}

#[test]
fn the_holder_of_leases_is_known_after_a_restart_of_all_nodes() {
    simulate(async || {
        let world = World::start(true, 3, |_| {}).await;
        let app = world.app(Port::Etcd, "careless").await;
        while app.grant().await {}
        drop(app);
        for node in world.cluster.nodes() {
            world.cluster.lose_power(node);
            world.cluster.start_node(node);
        }
        sleep(20 * SECOND).await;
        assert!(world.culprit().await["leases"].as_u64() > Some(150));
        world.expect_warning("leases and sessions").await;
    });
}

#[test]
fn a_client_behind_a_relay_keeps_its_host() {
    for has_users in [false, true] {
        simulate(async || {
            let world = World::start(has_users, 3, |_| {}).await;
            let leader = world.cluster.leader().unwrap().to_string();
            world.cluster.network().partition(&["careless-host"], &[&leader], true);
            let app = world.app(Port::Native, "careless").await;
            let mut granted = 0;
            while granted < 50 {
                granted += u64::from(app.grant().await);
            }
            assert!(world.culprit().await["leases"].as_u64() >= Some(granted));
        });
    }
}

#[test]
fn the_history_names_the_writer_at_each_port_and_behind_a_relay() {
    for has_users in [false, true] {
        simulate(async || {
            let world = World::start(has_users, 3, |_| {}).await;
            let name = |user: &str| Some(if has_users { user.to_owned() } else { format!("{user}-host") });
            let last_writer = async |key| world.root.history(key, 1).await.unwrap().remove(0).by;
            for (port, user) in PORTS.into_iter().flat_map(|port| [(port, "root"), (port, "good")]) {
                assert!(world.app(port, user).await.put("good/key", Vec::new()).await);
                assert_eq!(last_writer("good/key").await, name(user), "{port:?}");
            }
            let leader = world.cluster.leader().unwrap().to_string();
            world.cluster.network().partition(&["careless-host"], &[&leader], true);
            let app = world.app(Port::Native, "careless").await;
            while !app.put("careless/key", Vec::new()).await {}
            assert_eq!(last_writer("careless/key").await, name("careless"));
        });
    }
}

#[test]
fn a_limited_user_learns_nothing_of_others() {
    simulate(async || {
        let world = World::start(true, 3, |_| {}).await;
        let careless = world.app(Port::Native, "careless").await;
        assert!(careless.put("careless/secret", Vec::new()).await);
        while careless.grant().await {}
        world.expect_warning("leases and sessions").await;
        assert!(world.page("root", "/metrics").await.unwrap().contains(r#"user="careless""#));
        for path in ["/status", "/metrics", "/page/overview", "/page/sizes?prefix=676f6f64&separator=2f"] {
            let text = world.page("good", path).await.unwrap();
            assert!(!text.contains("careless"), "{path}: {text}");
        }
        assert!(world.page("good", "/status").await.unwrap().contains("leases and sessions"));
        for path in ["/page/clients", "/page/sizes?prefix=&separator=2f"] {
            assert_eq!(world.page("good", path).await, None, "{path}");
        }
        let good =
            world.cluster.client("good-host", |options| options.token = token_of("good")).await.unwrap();
        for node in world.cluster.nodes() {
            assert!(matches!(good.clients(node).await, Err(quorate::Error::PermissionDenied(_))));
            let seen = format!("{:?} {:?}", good.status(node).await, good.leases().await);
            assert!(!seen.contains("careless"), "{seen}");
        }
    });
}

#[test]
fn a_grown_history_takes_no_memory_from_watchers() {
    simulate(async || {
        let default = Config::default().limits.max_store_bytes;
        let world = World::start(false, 1, |config| config.limits.max_store_bytes = default).await;
        world.shrink_memory().await;
        let app = world.app(Port::Etcd, "good").await;
        let (when_new, _) = app.fill_a_watch_stream("config/").await;
        for _ in 0..100 {
            assert!(app.put("state", vec![b'x'; 1_000_000]).await);
        }
        sleep(5 * SECOND).await;
        let (when_old, _) = app.fill_a_watch_stream("config/").await;
        assert!(when_old >= when_new * 9 / 10, "{when_new} watchers at first, and {when_old} now");
    });
}

#[test]
fn the_writes_of_a_neighbour_do_not_end_the_watch_of_a_busy_program() {
    simulate(async || {
        let world = World::start(false, 1, |config| config.history.max_bytes = MIB).await;
        let mut watch = world.root.watch(WatchOptions::prefix("config/")).await.unwrap();
        for color in ["red", "blue"] {
            world.root.put("config/color", color).await.unwrap();
            assert_eq!(watch.next().await.unwrap().unwrap().events[0].record.value, color);
            for _ in 0..40 {
                world.root.put("other", vec![0; 100_000]).await.unwrap();
                sleep(SECOND / 2).await;
            }
        }
    });
}

#[test]
fn idempotency_keys_neither_fill_the_store_nor_block_a_release() {
    simulate(async || {
        let world = World::start(false, 1, |config| config.limits.max_store_bytes = MIB).await;
        let careless = world.app(Port::Http, "careless").await;
        let good = world.app(Port::Http, "good").await;
        let send = async |app: &App, line: &str, key: &str| {
            app.text(line, &format!("Idempotency-Key: {key}\r\n"), b"").await
        };
        let held: Value =
            serde_json::from_str(&send(&good, "POST /v1/locks/a?ttl=1m", "a").await.unwrap()).unwrap();
        let writes =
            (0..3000).map(async |number| send(&careless, "PUT /v1/kv/beat", &number.to_string()).await);
        let answers: Vec<_> = futures_util::stream::iter(writes).buffer_unordered(1000).collect().await;
        assert!(answers.contains(&None), "the limit is reached");
        assert!(world.metric("quorate_shard_store_bytes").await < 0.8 * MIB as f64);
        world.expect_warning("requests with an Idempotency-Key").await;
        let release = format!("DELETE /v1/leases/{}", held["lease"].as_str().unwrap());
        for (line, key) in [(&*release, "b"), ("POST /v1/locks/a", "c"), ("PUT /v1/kv/other", "d")] {
            assert!(send(&good, line, key).await.is_some(), "{line}");
        }
    });
}

#[test]
fn a_limited_user_browses_its_folder_and_its_locks_without_a_refusal() {
    simulate(async || {
        let world = World::start(true, 1, |config| {
            config.cluster.shards = 4;
            config.etcd = Config::default().etcd;
        })
        .await;
        world.root.put("good/key", "v").await.unwrap();
        let _own = world.root.lock("good/lock").acquire().await.unwrap();
        let _foreign = world.root.lock("careless/lock").acquire().await.unwrap();
        let good = world.app(Port::Http, "good").await;
        let folder = good.json("GET /page/folder?prefix=good/&separator=/").await.unwrap();
        assert_eq!([&folder["keys"][0]["key"], &folder["locks"][0]["name"]], ["good/key", "good/lock"]);
        for route in
            ["find?prefix=good/&text=k", "deleted?prefix=good/", "sizes?prefix=676f6f642f&separator=2f"]
        {
            assert!(good.json(&format!("GET /page/{route}")).await.is_some(), "{route}");
        }
        let refusals = async || {
            sleep(2 * SECOND).await;
            let top = world.app(Port::Http, "root").await.json("GET /page/clients").await.unwrap();
            let row = top["clients"].as_array().unwrap().iter().find(|row| row["user"] == "good");
            row.unwrap()["refusals_per_s"].as_f64().unwrap()
        };
        assert_eq!(refusals().await, 0.0);
        for route in ["folder?prefix=careless/", "find?prefix=careless/&text=k", "deleted?prefix=careless/"] {
            assert_eq!(good.json(&format!("GET /page/{route}")).await, None, "{route}");
        }
        assert!(refusals().await > 0.0);
    });
}
