//! Overload, stops, outages and balancing.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use quorate::internal::sim::handlers::{self, CONNECTIONS, Database, Query, slow_sibling};
use tokio::task::spawn_local;

use super::*;

/// Takes this many milliseconds, during which the actor handles other messages. The reply is its host.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "String")]
struct Slow(u64);

impl RemoteMessage for Slow {
    const NAME: &str = "test.slow";
}

impl Handler<Slow> for Worker {
    type Result = ResponseFuture<String>;

    fn handle(&mut self, Slow(ms): Slow, _: &mut Context<Worker>) -> Self::Result {
        let host = self.host.clone();
        Box::pin(async move {
            sleep(Duration::from_millis(ms)).await;
            tracing::info!("handled");
            host
        })
    }
}

/// Keeps the actor busy for 50 ms.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "()")]
struct Busy(u64);

impl RemoteMessage for Busy {
    const NAME: &str = "test.busy";
}

impl Handler<Busy> for Worker {
    type Result = AtomicResponse<Worker, ()>;

    fn handle(&mut self, Busy(number): Busy, _: &mut Context<Worker>) -> Self::Result {
        self.notes.lock().push(number);
        AtomicResponse::new(Box::pin(sleep(SECOND / 20).into_actor(self)))
    }
}

impl World {
    /// Starts a process that provides the names `0`, `1`, and so on.
    async fn service(&self, host: &str, names: usize) -> Process {
        let process = self.process(host).await;
        for name in 0..names {
            let factory = self.factory(&process);
            let worker = Child::new(name.to_string(), move |_| factory(())).shutdown_timeout(30 * SECOND);
            let exposed = process.bridge.expose(&name.to_string(), &worker.address());
            process.tree.start_child(worker).await.unwrap();
            process.tree.start_child(exposed.accept::<Slow>().accept::<Busy>()).await.unwrap();
        }
        sleep(SECOND).await;
        assert!(process.bridge.status().is_ready);
        process
    }

    /// Starts a process that provides the name `db` with this kind of handler.
    async fn database(&self, host: &str, kind: u8, limit: Option<usize>) -> (Process, Database) {
        let process = self.process(host).await;
        let database = Database::default();
        for child in database.children(&process.bridge, "db", kind, limit) {
            process.tree.start_child(child).await.unwrap();
        }
        sleep(SECOND).await;
        (process, database)
    }
}

#[test]
fn an_actor_recovers_from_a_minute_of_tenfold_overload_within_one_deadline() {
    in_world(1, async |world| {
        let provider = world.service("a", 1).await;
        let callers = [world.process("b").await, world.process("c").await];
        for number in 0..12_000 {
            let caller = &callers[number as usize % 2];
            let remote = caller.bridge.remote("0");
            spawn_local(async move { remote.ask(Busy(number)).await });
            sleep(SECOND / 200).await;
            let status = caller.bridge.status();
            assert!(
                status.queued + status.open_asks <= 1001,
                "only the asks of one deadline remain: {status:?}"
            );
            let began = world.notes.lock().last().copied().unwrap_or(0);
            assert!(number - began <= 2015, "ask {began} has begun after its deadline");
        }
        sleep(SECOND / 5).await;
        callers[0].bridge.remote("0").ask(Busy(0)).await.unwrap();
        callers[1].bridge.remote("0").with_deadline(SECOND / 10).ask(Busy(0)).await.unwrap();
        assert!(provider.bridge.status().abandoned > 10_000);
        assert!(callers[0].bridge.status().failed > 5000);
    });
}

#[test]
fn an_ask_expires_although_its_cancellation_cannot_arrive() {
    in_world(1, async |world| {
        let provider = world.provider("a").await;
        let caller = world.process("b").await;
        let worker = caller.bridge.remote("worker").with_deadline(SECOND);
        worker.ask(Request::Pause(3)).await.unwrap();
        let cut = async {
            sleep(SECOND / 2).await;
            world.cut("a", "b", true);
        };
        worker.tell(Request::Note(0)).unwrap();
        tokio::join!(join_all((1..20).map(|number| worker.ask(Request::Note(number)))), cut);
        sleep(5 * SECOND).await;
        assert_eq!(world.noted(), [0]);
        assert_eq!(provider.bridge.status().abandoned, 19);
    });
}

#[test]
fn twenty_names_stop_with_their_slowest_ask_and_new_asks_do_not_wait_for_it() {
    in_world(1, async |world| {
        let old = world.service("a", 20).await;
        let caller = world.process("b").await;
        let remote = |name: usize| caller.bridge.remote(&name.to_string()).with_deadline(20 * SECOND);
        join_all((0..20).map(async |name| remote(name).ask(Slow(0)).await.unwrap())).await;
        let _new = world.service("c", 20).await;
        let asks = join_all((0..20 * 30).map(async |number| {
            sleep(SECOND * (number as u32 / 20)).await;
            remote(number % 20).ask(Slow(15_000)).await.unwrap()
        }));
        let stop = async {
            sleep(SECOND / 2).await;
            timeout(16 * SECOND, old.tree.shutdown()).await.unwrap();
        };
        let quick = async {
            sleep(SECOND).await;
            assert!(!old.bridge.status().is_ready);
            assert_eq!(remote(0).with_deadline(SECOND / 10).ask(Slow(0)).await.unwrap(), "c");
        };
        let (hosts, ..) = tokio::join!(asks, stop, quick);
        assert_eq!(hosts.iter().filter(|host| *host == "a").count(), 20);
        let last = remote(0);
        assert_eq!(tokio::join!(last.ask(Slow(7000)), caller.tree.shutdown()).0.unwrap(), "c");
    });
}

#[test]
fn names_and_singletons_stop_together_while_the_store_is_down() {
    in_world(1, async |world| {
        let process = world.service("a", 6).await;
        for name in ["x", "y", "z"] {
            process
                .tree
                .start_child(process.bridge.singleton(name, world.factory::<Fence>(&process)))
                .await
                .unwrap();
        }
        sleep(SECOND).await;
        world.cut("a", "n1", true);
        world.expose(&process, "late").await;
        assert!(!process.bridge.status().is_ready);
        timeout(7 * SECOND, process.tree.shutdown()).await.unwrap();
    });
}

#[test]
fn after_an_outage_a_singleton_does_not_wait_for_the_leases_that_were_given_up() {
    in_world(1, async |world| {
        let candidates = [world.candidate("a").await, world.candidate("b").await];
        let node = world.cluster.nodes()[0];
        world.cluster.crash(node);
        sleep(3 * TTL).await;
        assert_eq!(world.actors(), 0);
        assert_eq!(candidates[0].bridge.status().unregistered, ["one"]);
        world.cluster.start_node(node);
        sleep(3 * SECOND).await;
        assert_eq!(world.actors(), 1);
    });
}

#[test]
fn a_balanced_handle_uses_new_providers_and_avoids_busy_and_silent_ones() {
    in_world(1, async |world| {
        let _first = [world.service("a", 1).await, world.service("b", 1).await];
        let caller = world.process("x").await;
        world.cluster.network().set_delay("x", "b", SECOND / 50..=SECOND / 50);
        let remote = caller.bridge.remote("0").balanced();
        let mut burst = join_all((0..4).map(async |_| remote.ask(Slow(1000)).await.unwrap())).await;
        burst.sort();
        assert_eq!(burst, ["a", "a", "b", "b"]);
        let shares = async || {
            let mut shares = BTreeMap::<String, usize>::new();
            for _ in 0..12 {
                *shares.entry(remote.ask(Slow(0)).await.unwrap()).or_default() += 1;
            }
            Vec::from_iter(shares.into_values())
        };
        let _third = world.service("c", 1).await;
        assert_eq!(shares().await, [4, 4, 4]);
        assert_eq!(tokio::join!(remote.ask(Slow(5000)), shares()).1, [6, 6]);
        world.cut("x", "a", true);
        sleep(4 * SECOND).await;
        assert_eq!(shares().await, [6, 6]);
        drop(remote);
        sleep(3 * TTL).await;
        assert_eq!(caller.bridge.tasks(), 0);
    });
}

/// Runs a test, and returns its log.
fn log_of(test: impl AsyncFnOnce(World)) -> String {
    let mut file = Arc::new(tempfile::tempfile().unwrap());
    // With a single subscriber, tracing would cache the lack of interest of another test's thread.
    let _other = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.clone()).finish();
    let _logs = tracing::subscriber::set_default(subscriber);
    in_world(1, test);
    let mut log = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut log)).unwrap();
    log
}

#[test]
fn a_handler_runs_in_a_span_with_the_name_the_message_and_the_caller() {
    let log = log_of(async |world| {
        let _provider = world.service("a", 1).await;
        world.process("b").await.bridge.remote("0").ask(Slow(10)).await.unwrap();
    });
    let line = log.lines().find(|line| line.ends_with("handled")).unwrap();
    assert!(line.contains(r#"remote{name="0" kind="test.slow" caller="b"#), "{line}");
}

#[test]
fn a_balanced_handle_avoids_a_provider_that_refuses_its_messages_or_hangs() {
    in_world(1, async |world| {
        let old = world.process("a").await;
        world.expose(&old, "0").await;
        let new = [world.service("b", 1).await, world.service("c", 1).await];
        let caller = world.process("x").await;
        let remote = caller.bridge.remote("0").balanced().with_deadline(SECOND);
        let failures = async || {
            let mut failures = 0;
            for _ in 0..30 {
                failures += usize::from(remote.ask(Slow(10)).await.is_err());
            }
            failures
        };
        assert_eq!(failures().await, 1);
        // A process prefers its own provider.
        let busy = new[0].bridge.remote("0");
        (0..400).for_each(|number| busy.tell(Busy(number)).unwrap());
        sleep(SECOND).await;
        assert_eq!(failures().await, 1);
    });
}

#[test]
fn with_a_limit_each_kind_of_handler_recovers_from_overload_within_one_deadline() {
    for kind in 0..handlers::KINDS {
        in_world(1, async |world| {
            let (_provider, database) = world.database("a", kind, Some(CONNECTIONS)).await;
            let callers = [world.process("b").await, world.process("c").await];
            let remotes = callers.each_ref().map(|it| it.bridge.remote::<Query>("db").with_deadline(SECOND));
            for _ in 0..3 {
                join_all((0..200).map(|number| remotes[number % 2].ask(Query(400)))).await;
            }
            assert_eq!(remotes[0].ask(Query(0)).await, Ok(()), "kind {kind}");
            (0..50).for_each(|_| remotes[0].tell(Query(10)).unwrap());
            remotes[0].ask(Query(0)).await.unwrap();
            assert_eq!(database.peak(), if kind < 2 { 1 } else { CONNECTIONS }, "kind {kind}");
        });
    }
}

#[test]
fn abandoned_handlers_keep_their_places_through_a_restart_of_the_caller_and_cause_a_warning() {
    for kind in 0..handlers::KINDS {
        let is_concurrent = kind >= 2;
        let log = log_of(async |world| {
            let (_provider, database) = world.database("a", kind, None).await;
            for _ in 0..2 {
                let caller = world.process("b").await;
                let remote = caller.bridge.remote::<Query>("db").with_deadline(SECOND);
                for _ in 0..2 {
                    join_all((0..600).map(|_| remote.ask(Query(20_000)))).await;
                }
                caller.tree.shutdown().await;
            }
            assert_eq!(database.peak(), if is_concurrent { 1024 } else { 1 }, "kind {kind}");
        });
        assert_eq!(log.contains("`max_unfinished`"), is_concurrent, "kind {kind}: {log}");
    }
}

#[test]
fn a_singleton_limits_its_handlers() {
    in_world(1, async |world| {
        let process = world.process("a").await;
        let database = Database::default();
        let actor = database.clone();
        let singleton = process.bridge.singleton("db", move |_| actor.clone());
        process.tree.start_child(singleton.accept::<Query<2>>().max_unfinished(3)).await.unwrap();
        let remote = process.bridge.remote::<Query>("db");
        join_all((0..20).map(async |_| remote.ask(Query(100)).await.unwrap())).await;
        assert_eq!(database.peak(), 3);
    });
}

#[test]
fn a_balanced_handle_avoids_a_provider_that_fails_quickly_and_tries_it_again_later() {
    for kind in [handlers::FAILS, handlers::OTHER_REPLY, handlers::OUTDATED] {
        in_world(1, async |world| {
            let _providers = [world.database("a", kind, None).await, world.database("b", 2, None).await];
            let caller = world.process("x").await;
            let remote = caller.bridge.remote::<Query>("db").balanced();
            for _ in 0..2 {
                let asks = (0..500).map(async |number| {
                    sleep(SECOND / 100 * number).await;
                    remote.ask(Query(50)).await.is_err()
                });
                let failures = join_all(asks).await.into_iter().filter(|has_failed| *has_failed).count();
                assert!((1..=5).contains(&failures), "kind {kind}: {failures}");
                sleep(11 * SECOND).await;
            }
        });
    }
}

#[test]
fn a_singleton_and_the_last_providers_of_a_name_answer_while_later_children_stop() {
    for hosts in [&["a"][..], &["a", "b"]] {
        in_world(1, async |world| {
            let mut stopping = Vec::new();
            for host in hosts {
                let process = world.process(host).await;
                let [actor, exposed] = Database::default().children(&process.bridge, "db", 0, None);
                let singleton = process.bridge.singleton("one", world.factory::<Fence>(&process));
                let tree =
                    Tree::new("service").child(actor).child(exposed).child(singleton.accept::<Request>());
                process.tree.start_child(tree.child(slow_sibling(14 * SECOND))).await.unwrap();
                sleep(SECOND).await;
                stopping.push(process);
            }
            let caller = world.candidate("x").await;
            let database = caller.bridge.remote::<Query>("db").with_deadline(SECOND / 2);
            let asks = async {
                for second in 0..16 {
                    sleep(SECOND).await;
                    timeout(SECOND / 2, caller.who("one")).await.unwrap().unwrap();
                    if second < 12 {
                        database.ask(Query(0)).await.unwrap();
                    }
                }
            };
            tokio::join!(join_all(stopping.iter().map(|it| it.tree.shutdown())), asks);
            assert_eq!(caller.who("one").await.unwrap(), "x");
            assert_eq!(caller.keys("db/{db}/providers/").await, 0);
        });
    }
}

#[test]
fn busy_names_of_one_tree_wait_for_their_callers_together() {
    for has_successor in [false, true] {
        in_world(1, async |world| {
            let old = world.process("a").await;
            let caller = world.process("x").await;
            // Unlike children that are added later, these stop one by one.
            let mut tree = Tree::new("service");
            for name in (0..8).map(|name| name.to_string()) {
                let [actor, exposed] = Database::default().children(&old.bridge, &name, 2, None);
                tree = tree.child(actor).child(exposed);
                for second in 0..40 {
                    let remote = caller.bridge.remote::<Query>(&name);
                    spawn_local(async move {
                        sleep(second * SECOND).await;
                        remote.ask(Query(4000)).await
                    });
                }
            }
            old.tree.start_child(tree).await.unwrap();
            sleep(SECOND * 5 / 2).await;
            let _new = world.service("b", if has_successor { 8 } else { 0 }).await;
            let limit = if has_successor { 4 * SECOND } else { 6 * SECOND };
            timeout(limit, old.tree.shutdown()).await.unwrap();
        });
    }
}

#[test]
fn a_process_serves_from_its_registration_to_its_stop_also_while_the_store_is_away() {
    in_world(1, async |world| {
        let process = world.candidate("a").await;
        world.cut("a", "n1", true);
        world.expose(&process, "worker").await;
        assert!(!process.bridge.status().is_serving);
        world.cut("a", "n1", false);
        sleep(TTL).await;
        process.who("worker").await.unwrap();
        let _stays_connected = process.bridge.remote::<Request>("worker");
        world.cluster.crash(world.cluster.nodes()[0]);
        sleep(3 * TTL).await;
        process.who("worker").await.unwrap();
        let status = process.bridge.status();
        assert!(status.is_serving && !status.is_ready, "{status:?}");
        drop(process.tree.shutdown());
        sleep(SECOND / 10).await;
        assert!(!process.bridge.status().is_serving);
    });
}

#[test]
fn a_process_does_not_serve_while_the_children_before_a_name_start() {
    for is_singleton in [false, true] {
        in_world(1, async |world| {
            let process = world.process("a").await;
            let actor = Child::prepared("slow", |_| async {
                sleep(4 * SECOND).await;
                Ok::<_, String>(Database::default())
            });
            let name: AnyChild = if is_singleton {
                process.bridge.singleton("db", |_| Database::default()).accept::<Query>().into()
            } else {
                process.bridge.expose("db", &actor.address()).accept::<Query>().into()
            };
            drop(process.tree.start_child(Tree::new("service").child(actor).child(name)));
            sleep(3 * SECOND).await;
            assert!(!process.bridge.status().is_serving);
            sleep(3 * SECOND).await;
            assert!(process.bridge.status().is_serving);
        });
    }
}

#[test]
fn the_last_provider_answers_a_stream_of_short_asks_while_a_later_name_waits_for_a_long_one() {
    in_world(1, async |world| {
        let old = world.process("a").await;
        let caller = world.process("x").await;
        let mut tree = Tree::new("service");
        for name in ["short", "long"] {
            let [actor, exposed] = Database::default().children(&old.bridge, name, 2, None);
            tree = tree.child(actor).child(exposed);
        }
        old.tree.start_child(tree).await.unwrap();
        let long = caller.bridge.remote::<Query>("long");
        let short = caller.bridge.remote::<Query>("short").with_deadline(SECOND);
        join_all([long.ask(Query(0)), short.ask(Query(0))]).await;
        let stop = async {
            sleep(SECOND / 10).await;
            old.tree.shutdown().await
        };
        let streams = (0..3).map(async |number| {
            sleep(SECOND / 15 * number).await;
            for _ in 0..18 {
                short.ask(Query(200)).await.unwrap();
            }
        });
        tokio::join!(long.ask(Query(4900)), stop, join_all(streams)).0.unwrap();
    });
}

#[test]
fn handlers_that_hang_in_all_places_cause_a_warning() {
    let log = log_of(async |world| {
        let _provider = world.database("a", 2, Some(2)).await;
        let caller = world.process("b").await;
        let remote = caller.bridge.remote::<Query>("db").with_deadline(SECOND);
        join_all((0..2).map(|_| remote.ask(Query(60_000)))).await;
        sleep(3 * SECOND).await;
    });
    assert!(log.contains("take all places of `max_unfinished`"), "{log}");
}
