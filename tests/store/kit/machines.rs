//! The defaults find replicated machines that diverge, and pass their corrected versions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, HashSet};

use quorate::Client;
use quorate::rsm::{Error, Meta, Reason, StateMachine};
use quorate::sim::{Simulation, TestCluster};
use serde::{Deserialize, Serialize, Serializer};

use super::{assert_has, pause, report_of};

const DEFAULT: u64 = <Tickets<true> as StateMachine>::SNAPSHOT_AFTER_BYTES;

thread_local! {
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

/// Hands out one of its jobs for each command, until all jobs end. So copies differ only for a while.
#[derive(Default, Serialize, Deserialize)]
struct Queue<const IS_FIXED: bool, const SNAPSHOT: u64 = DEFAULT> {
    open: HashMap<u64, String>,
    running: Vec<u64>,
}

impl<const IS_FIXED: bool, const SNAPSHOT: u64> StateMachine for Queue<IS_FIXED, SNAPSHOT> {
    /// The text of the jobs. Without one, all jobs end.
    type Command = Option<String>;
    type Reply = u64;

    const SNAPSHOT_AFTER_BYTES: u64 = SNAPSHOT;

    fn apply(&mut self, text: Option<String>, meta: &Meta) -> u64 {
        APPLIED.set(APPLIED.get() + 1);
        let Some(text) = text else {
            *self = Queue::default();
            return 0;
        };
        self.open.extend((0..8).map(|job| (8 * meta.position + job, text.chars().take(3).collect())));
        let jobs = self.open.keys().copied();
        let next = if IS_FIXED { jobs.min() } else { jobs.last() }.unwrap();
        self.open.remove(&next);
        self.running.push(next);
        next
    }
}

/// Issues numbers. The wrong one counts in a field that its snapshot skips.
#[derive(Default, Serialize, Deserialize)]
struct Tickets<const IS_FIXED: bool> {
    #[serde(skip)]
    skipped: u64,
    stored: u64,
    texts: Vec<(u64, String)>,
}

impl<const IS_FIXED: bool> StateMachine for Tickets<IS_FIXED> {
    /// Without a text, the number appears only in the reply.
    type Command = Option<String>;
    type Reply = u64;

    fn apply(&mut self, text: Option<String>, _: &Meta) -> u64 {
        let last = if IS_FIXED { &mut self.stored } else { &mut self.skipped };
        *last += 1;
        self.texts.extend(text.map(|text| (*last, text)));
        *last
    }
}

trait Machine: StateMachine<Command = Option<String>, Reply = u64> {}

impl<M: StateMachine<Command = Option<String>, Reply = u64>> Machine for M {}

/// Two processes submit commands under faults. They ignore all errors, and the test asserts nothing.
async fn work<M: Machine>(cluster: TestCluster) {
    let program = async |client: Client| {
        let machine = client.replicate::<M>("machine").await?;
        for number in 1..=10 {
            let _ = machine.submit((number % 5 > 0).then(|| "job".to_owned())).await;
            pause(100).await;
        }
        Ok::<_, Error>(())
    };
    let workers = [cluster.process("worker-1", program), cluster.process("worker-2", program)];
    cluster.with_faults(async { tokio::join!(workers[0].finished(), workers[1].finished()) }).await;
}

/// Each command has a copy of its own, as if the process were restarted.
async fn numbers_are_unique<M: Machine>(cluster: TestCluster) {
    let client = cluster.client().await;
    for expected in 1..=10 {
        let machine = client.replicate::<M>("machine").await.unwrap();
        assert!(machine.submit(None).await.unwrap() == expected, "a number was issued twice");
    }
}

#[test]
fn the_order_of_a_hash_map_is_found() {
    let report = report_of(Simulation::new(), work::<Queue<false>>);
    assert_has(&report, &["seed 0 failed", "the machine \"machine\" diverges", "HashMap", "QUORATE_SEED=0"]);
    assert!(!report.contains("does NOT repeat"), "{report}");
}

#[test]
fn a_field_that_a_snapshot_skips_is_found() {
    let report = report_of(Simulation::new(), work::<Tickets<false>>);
    assert_has(&report, &["seed 0 failed", "diverges", "#[serde(skip)]", "failed in the same way"]);
}

#[test]
fn a_skipped_field_that_shows_only_in_replies_is_found() {
    let report = report_of(Simulation::new(), numbers_are_unique::<Tickets<false>>);
    assert_has(&report, &["a number was issued twice", "the snapshot of a machine is due after"]);
}

#[test]
fn the_corrected_machines_pass() {
    let simulation = Simulation::new().strict().seeds(seeds::draw(5));
    simulation.clone().run(work::<Queue<true>>);
    simulation.clone().run(work::<Tickets<true>>);
    simulation.run(numbers_are_unique::<Tickets<true>>);
}

#[test]
fn a_single_copy_without_a_snapshot_is_compared_after_the_test() {
    async fn test<M: Machine>(cluster: TestCluster) {
        APPLIED.set(0);
        let machine = cluster.client().await.replicate::<M>("machine").await.unwrap();
        for _ in 0..12 {
            machine.submit(Some("job".to_owned())).await.unwrap();
        }
        assert_eq!((machine.status().snapshot, APPLIED.get()), (None, 12));
    }
    Simulation::new().seeds(0..6).nodes(1).run(test::<Queue<true, 1_000_000>>);
    let report = report_of(Simulation::new().seeds(0..1), test::<Queue<false, 1_000_000>>);
    assert_has(&report, &["diverges: the same commands lead to different states"]);
}

#[test]
fn seeds_vary_when_a_snapshot_is_due() {
    let has_snapshot = RefCell::new(BTreeSet::new());
    Simulation::new().seeds(0..8).nodes(1).run(async |cluster| {
        let machine = cluster.client().await.replicate::<Tickets<true>>("machine").await.unwrap();
        machine.submit(Some("x".repeat(10_000))).await.unwrap();
        pause(1000).await;
        has_snapshot.borrow_mut().insert(machine.status().snapshot.is_some());
    });
    assert_eq!(has_snapshot.take(), [false, true].into());
}

/// Large, so that the second command gets a digest only when the copy ends.
#[derive(Default, Serialize, Deserialize)]
struct Seats {
    #[serde(serialize_with = "as_list")]
    free: HashSet<u64>,
    line: Vec<u64>,
}

fn as_list<S: Serializer>(seats: &HashSet<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    Vec::from_iter(seats).serialize(serializer)
}

impl StateMachine for Seats {
    type Command = bool;
    type Reply = ();

    const SNAPSHOT_AFTER_BYTES: u64 = u64::MAX;

    fn apply(&mut self, lines_up: bool, _: &Meta) {
        if lines_up { self.line.extend(self.free.drain()) } else { self.free.extend(0..10_000) }
    }
}

#[test]
fn an_order_counts_only_if_it_is_part_of_the_state() {
    let test = async |cluster: TestCluster, commands: [bool; 2]| {
        let seats = cluster.client().await.replicate::<Seats>("seats").await.unwrap();
        for command in commands {
            seats.submit(command).await.unwrap();
        }
    };
    let simulation = Simulation::new().seeds(0..1).nodes(1);
    simulation.clone().run(async |cluster| test(cluster, [false, false]).await);
    let report = report_of(simulation, async |cluster| test(cluster, [false, true]).await);
    assert_has(&report, &["the machine \"seats\" diverges", "after command 2"]);
}

/// Makes two copies diverge, and expects that one stops at the snapshot which the long command causes.
async fn provoke<M: Machine>(client: Client) {
    let open = async || client.replicate::<M>("machine").await.unwrap();
    let copies = [open().await, open().await];
    for _ in 0..12 {
        copies[0].submit(Some("job".to_owned())).await.unwrap();
    }
    assert!(copies.iter().all(|copy| copy.status().stopped.is_none()));
    copies[0].submit(Some("x".repeat(M::SNAPSHOT_AFTER_BYTES as usize))).await.unwrap();
    pause(2000).await;
    assert!(copies.iter().any(|copy| matches!(copy.status().stopped, Some(Reason::Diverged { .. }))));
}

#[test]
fn a_test_may_provoke_a_divergence_unless_it_is_strict() {
    let simulation = Simulation::new().seeds(0..4).nodes(1);
    simulation.clone().run(async |cluster| provoke::<Queue<false>>(cluster.client().await).await);
    let in_process = async |cluster: TestCluster| {
        cluster.process("service", provoke::<Queue<false, 10_000>>).finished().await;
    };
    simulation.clone().run(in_process);
    assert_has(&report_of(simulation.strict(), in_process), &["seed 0 failed", "diverges"]);
}

#[test]
fn a_copy_that_stops_unnoticed_fails_the_test() {
    /// Two releases with different rules, each of which is deterministic.
    #[derive(Default, Serialize, Deserialize)]
    struct Sum<const FACTOR: u64>(u64);

    impl<const FACTOR: u64> StateMachine for Sum<FACTOR> {
        type Command = u64;
        type Reply = ();

        const SNAPSHOT_AFTER_BYTES: u64 = 1;

        fn apply(&mut self, number: u64, _: &Meta) {
            self.0 += FACTOR * number;
        }
    }

    let report = report_of(Simulation::new().seeds(0..1).nodes(1), async |cluster| {
        let client = cluster.client().await;
        let old = client.replicate::<Sum<1>>("sum").await.unwrap();
        let _new = client.replicate::<Sum<2>>("sum").await.unwrap();
        old.submit(1).await.unwrap();
        pause(2000).await;
    });
    assert_has(&report, &["the machine \"sum\" diverges: a copy has stopped"]);
}
