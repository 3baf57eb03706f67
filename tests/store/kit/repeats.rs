//! A seed repeats its run, and a run that cannot end fails with its seed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use actix_supervision::{Child, Fail, Tree};
use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
use quorate::rsm::{Meta, StateMachine};
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{assert_has, pause, report_of};

/// The environment variable that tells a test that it runs as the child process.
const CHILD: &str = "IS_CHILD_OF_TEST";

#[derive(Default, Serialize, Deserialize)]
struct Lottery(u64);

impl StateMachine for Lottery {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), meta: &Meta) -> u64 {
        self.0 ^= meta.seed ^ meta.time_ms;
        self.0
    }
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "u64")]
struct Draw {
    fails: bool,
}

impl RemoteMessage for Draw {
    const NAME: &str = "draw";
}

struct Dice;

impl Actor for Dice {
    type Context = Context<Self>;
}

impl Handler<Draw> for Dice {
    type Result = u64;

    fn handle(&mut self, draw: Draw, context: &mut Context<Self>) -> u64 {
        if draw.fails {
            context.fail("injected failure");
        }
        fastrand::u64(..)
    }
}

async fn append(client: &Client, letter: u8) -> Result<Vec<u8>, Error> {
    client
        .transact(async |txn| {
            let letters = [&txn.get("letters/all").await?.unwrap_or_default()[..], &[letter]].concat();
            txn.put("letters/all", letters.clone());
            txn.put("letters/last", vec![letter]);
            Ok(letters)
        })
        .await
}

/// Uses each library, and notes all that it sees.
async fn use_everything(
    client: Client,
    letter: u8,
    note: &dyn Fn(String),
) -> Result<(), Box<dyn std::error::Error>> {
    let bridge = Bridge::bind(&client, BridgeOptions::default()).await?;
    let dice = Child::new("dice", |_| Dice);
    let exposed = bridge.expose("dice", &dice.address()).accept::<Draw>();
    let singleton = bridge.singleton("one", |_| Dice).accept::<Draw>();
    Tree::new("app").child(bridge.child()).child(dice).child(exposed).child(singleton).start().await?;
    let cache = client.cache("letters/").await?;
    let lottery = client.replicate::<Lottery>("lottery").await?;
    for round in 0..u64::MAX {
        note(format!("transaction {:?}", append(&client, letter).await));
        note(format!("lock {:?}", client.lock("lock").acquire().await.map(|guard| guard.token())));
        note(format!("cache {:?}", cache.get("letters/last")));
        note(format!("machine {:?}", lottery.submit(()).await));
        note(format!(
            "actor {:?}",
            bridge.remote("dice").balanced().ask(Draw { fails: round % 8 == 1 }).await
        ));
        note(format!("singleton {:?}", bridge.remote("one").ask(Draw { fails: round % 8 == 2 }).await));
        pause(2000).await;
    }
    Ok(())
}

fn trace(seed: u64) -> Vec<String> {
    let lines = Rc::new(RefCell::new(Vec::new()));
    Simulation::new().seeds(seed..seed + 1).shards(2).run(async |cluster| {
        let began = Instant::now();
        let start = |letter: u8| {
            let lines = lines.clone();
            let note = move |text| lines.borrow_mut().push(format!("{:?} {letter} {text}", began.elapsed()));
            cluster.process("user", async move |client| use_everything(client, letter, &note).await)
        };
        let processes = [start(1), start(2), start(3)];
        let lines = lines.clone();
        cluster.process("spawner", async move |client| {
            let (notes, mut noted) = tokio::sync::mpsc::unbounded_channel();
            for number in 0..3 {
                let (client, notes) = (client.clone(), notes.clone());
                tokio::spawn(async move {
                    loop {
                        tokio::time::sleep(Duration::from_nanos(fastrand::u64(..1_000_000_000))).await;
                        let count = client.incr("count", 1).await;
                        let _ = notes.send(format!("{:?} task {number} spawned {count:?}", began.elapsed()));
                    }
                });
            }
            while let Some(note) = noted.recv().await {
                lines.borrow_mut().push(note);
            }
        });
        pause(6000).await;
        processes[0].restart().await;
        cluster.with_faults(pause(15_000)).await;
    });
    lines.take()
}

#[test]
fn a_seed_gives_one_trace_in_ten_processes() {
    if std::env::var_os(CHILD).is_some() {
        return trace(0).iter().for_each(|line| eprintln!("TRACE {line}"));
    }
    let seed = seeds::draw(1).start;
    let expected = trace(seed);
    let parts = [
        "transaction Ok",
        "lock Ok",
        "cache Ok(Some",
        "machine Ok",
        "actor Ok",
        "singleton Ok",
        "spawned Ok",
    ];
    for part in parts {
        assert!(expected.iter().any(|line| line.contains(part)), "the trace lacks {part}: {expected:#?}");
    }
    let start = |seed: u64| {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "kit::repeats::a_seed_gives_one_trace_in_ten_processes", "--nocapture"]);
        child.env(CHILD, "1").env("QUORATE_SEED", seed.to_string());
        let output = child.stdout(Stdio::null()).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{text}");
        text.lines().filter_map(|line| line.strip_prefix("TRACE ")).map(str::to_owned).collect::<Vec<_>>()
    };
    for _ in 1..10 {
        assert_eq!(start(seed), expected);
    }
    assert_ne!(start(seed + 1), expected);
}

#[test]
fn a_seed_repeats_transactions_and_restarts_in_a_plain_test_cluster() {
    let test = async |cluster: TestCluster| {
        let began = Instant::now();
        let client = async || cluster.client().await;
        let write = async |letter| append(&client().await, letter).await.unwrap();
        let letters = tokio::join!(write(1), write(2), write(3), write(4));
        let dice = Child::new("dice", |_| Dice);
        let address = dice.address();
        Tree::new("app").child(dice).start().await.unwrap();
        for _ in 0..4 {
            address.ask(Draw { fails: true }).await.unwrap();
        }
        (letters, began.elapsed())
    };
    let outcomes: BTreeSet<_> = (0..4).map(|_| TestCluster::simulate(7, 3, test)).collect();
    assert_eq!(outcomes.len(), 1, "{outcomes:?}");
}

#[test]
fn a_deadlock_fails_with_its_seed() {
    let simulation = Simulation::new().seeds(5..6).time_limit(Duration::from_secs(60));
    let report = report_of(simulation, async |cluster| {
        let take = |first: &'static str, second: &'static str| {
            cluster.process(first, async move |client| {
                let _first = client.lock(first).acquire().await?;
                pause(1000).await;
                client.lock(second).acquire().await.map(drop)
            })
        };
        for process in [take("a", "b"), take("b", "a")] {
            process.finished().await;
        }
    });
    assert_has(&report, &["seed 5 failed", "has not ended after 60s", "deadlock", "QUORATE_SEED=5"]);
    assert_has(
        &report,
        &["the process a is running", "the lock \"a\" is held; waiting: 1", "the lock \"b\""],
    );
}

#[test]
fn a_task_that_never_waits_fails_with_its_seed() {
    let report = report_of(Simulation::new().seeds(3..4).nodes(1), async |cluster| {
        cluster.process("spinner", async |_| {
            loop {
                tokio::task::yield_now().await;
            }
        });
        pending::<()>().await
    });
    assert_has(
        &report,
        &["seed 3 failed", "virtual time stands still", "a task of spinner", "QUORATE_SEED=3"],
    );
}

#[test]
fn the_id_of_a_task_does_not_make_a_failure_look_random() {
    for (aborts, displays) in [(false, false), (false, true), (true, false), (true, true)] {
        let report = report_of(Simulation::new().seeds(0..1).nodes(1), async |_| {
            let task = tokio::spawn(async { panic!("out of tea") });
            if aborts {
                task.abort();
            }
            let error = task.await.unwrap_err();
            assert!(!displays, "{error}");
            assert!(displays, "{error:?}");
        });
        assert_has(&report, &["failed in the same way"]);
    }
}

#[test]
fn a_run_that_hangs_in_real_time_names_its_seed_and_process_and_may_still_pass() {
    if std::env::var_os(CHILD).is_some() {
        return Simulation::new().nodes(1).run(async |cluster| {
            let reader =
                cluster.process("reader", async |_| std::io::stdin().read_line(&mut String::new()).map(drop));
            reader.finished().await;
        });
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["kit::repeats::a_run_that_hangs"]).env(CHILD, "1").env("QUORATE_SEED", "4");
    let mut child = child.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut text = String::new();
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    while !text.contains("QUORATE_SEED=") && errors.read_line(&mut text).unwrap() > 0 {}
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success(), "{text}");
    assert_has(&text, &["seed 4 seems to hang in the process reader", "QUORATE_SEED=4 cargo test"]);
}

#[test]
fn a_failure_that_does_not_repeat_is_reported_with_the_usual_causes() {
    // The second run passes, or fails with the same words after other writes.
    for fails_again in [false, true] {
        let runs = Cell::new(0);
        let report = report_of(Simulation::new().seeds(0..1), async |cluster| {
            runs.set(runs.get() + 1);
            let client = cluster.client().await;
            let writes = async {
                for _ in 0..runs.get() {
                    client.put("key", "value").await.unwrap();
                }
            };
            tokio::join!(writes, pause(5000));
            assert!(runs.get() > 1 && !fails_again, "it is broken");
        });
        assert_has(&report, &["seed 0 failed", "it is broken", "does NOT repeat", "biased", "HashMap"]);
        assert_has(&report, &["Sleep::reset", "QUORATE_SEED=0 cargo test"]);
        assert!(!report.contains("started over"), "{report}");
    }
}
