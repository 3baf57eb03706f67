//! The defaults find replicated machines that diverge, and pass their corrected versions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, HashSet};

use quorate::Client;
use quorate::rsm::{Error, Meta, Reason, StateMachine};
use quorate::sim::{Simulation, TestCluster};
use serde::{Deserialize, Serialize, Serializer};

use super::reports::in_new_process;
use super::{assert_has, pause, report_of};

const DEFAULT: u64 = <Tickets<true> as StateMachine>::SNAPSHOT_AFTER_BYTES;

thread_local! {
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

/// A state machine that hands out one job for each command, until all jobs end. Copies therefore differ only for a
/// while.
#[derive(Default, Serialize, Deserialize)]
struct Queue<const IS_FIXED: bool, const SNAPSHOT: u64 = DEFAULT> {
    open: HashMap<u64, String>,
    running: Vec<u64>,
}

impl<const IS_FIXED: bool, const SNAPSHOT: u64> StateMachine for Queue<IS_FIXED, SNAPSHOT> {
    /// The text of the jobs. `None` ends all jobs.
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

/// Issues numbers. The buggy version counts in a field that its snapshot skips.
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
    /// Hides its replies from the replay, so that only early snapshots can show the mistake.
    #[derive(Default, Serialize, Deserialize)]
    struct Opaque(Tickets<false>);

    impl StateMachine for Opaque {
        type Command = Option<String>;
        type Reply = u64;

        fn apply(&mut self, text: Option<String>, meta: &Meta) -> u64 {
            self.0.apply(text, meta)
        }

        fn replies_match(_: &u64, _: &u64) -> Option<bool> {
            None
        }
    }

    let report = report_of(Simulation::new(), numbers_are_unique::<Opaque>);
    assert_has(&report, &["a number was issued twice", "the snapshot of a machine is due after"]);
}

/// One copy gets some commands, and the test asserts nothing.
async fn submit_some<M: StateMachine<Command = Option<String>>>(cluster: TestCluster) {
    let machine = cluster.client().await.replicate::<M>("machine").await.unwrap();
    for _ in 0..12 {
        machine.submit(None).await.unwrap();
    }
}

fn one_seed() -> Simulation {
    Simulation::new().seeds(0..1).nodes(1)
}

/// Replies with all IDs so far, from a cache. The buggy version does not rebuild the cache after a snapshot.
#[derive(Default, Serialize, Deserialize)]
struct Ids<const IS_FIXED: bool, const COMPARES: bool = true> {
    count: u64,
    #[serde(skip)]
    cache: HashSet<u64>,
}

impl<const IS_FIXED: bool, const COMPARES: bool> StateMachine for Ids<IS_FIXED, COMPARES> {
    type Command = Option<String>;
    type Reply = HashSet<u64>;

    fn apply(&mut self, _: Option<String>, _: &Meta) -> HashSet<u64> {
        if IS_FIXED && self.cache.is_empty() {
            self.cache.extend(0..self.count);
        }
        self.cache.insert(self.count);
        self.count += 1;
        self.cache.clone()
    }

    fn replies_match(first: &HashSet<u64>, second: &HashSet<u64>) -> Option<bool> {
        COMPARES.then(|| first == second)
    }
}

#[test]
fn replies_are_compared_without_an_assertion_of_the_test() {
    let parts =
        ["diverges: a copy that was restored from a snapshot differs after command 2", "the same way"];
    assert_has(&report_of(one_seed(), submit_some::<Tickets<false>>), &parts);
    assert_has(&report_of(one_seed(), submit_some::<Ids<false>>), &parts);
}

#[test]
fn a_random_reply_is_not_blamed_on_the_snapshot() {
    #[derive(Default, Serialize, Deserialize)]
    struct Dice {}

    impl StateMachine for Dice {
        type Command = Option<String>;
        type Reply = Result<u64, String>;

        fn apply(&mut self, _: Option<String>, _: &Meta) -> Result<u64, String> {
            Ok(fastrand::u64(..))
        }
    }

    assert_has(&report_of(one_seed(), submit_some::<Dice>), &["different states or replies after command 1"]);
}

/// A state machine whose snapshot cannot be decoded while its list is empty, which happens after `COMMANDS` commands.
#[derive(Serialize, Deserialize)]
struct Sparse<const COMMANDS: u64, const IS_RANDOM: bool = false> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    left: Vec<u64>,
    last: u64,
}

impl<const COMMANDS: u64, const IS_RANDOM: bool> Default for Sparse<COMMANDS, IS_RANDOM> {
    fn default() -> Self {
        Sparse { left: (0..COMMANDS).collect(), last: 0 }
    }
}

impl<const COMMANDS: u64, const IS_RANDOM: bool> StateMachine for Sparse<COMMANDS, IS_RANDOM> {
    type Command = Option<String>;
    type Reply = ();

    fn apply(&mut self, _: Option<String>, meta: &Meta) {
        self.left.pop();
        self.last = if IS_RANDOM { fastrand::u64(..) } else { meta.seed };
    }
}

#[test]
fn a_state_that_cannot_be_stored_fails_a_strict_test() {
    let parts = ["the machine \"machine\" was not fully checked", "cannot be stored", "missing field"];
    assert_has(&report_of(one_seed().strict(), submit_some::<Sparse<0>>), &parts);
    assert_has(&report_of(one_seed().strict(), submit_some::<Sparse<12>>), &parts);
    one_seed().strict().run(submit_some::<Sparse<13>>);
}

#[test]
fn a_machine_without_a_snapshot_is_still_replayed() {
    assert_has(&report_of(one_seed(), submit_some::<Sparse<0, true>>), &["diverges: the same commands"]);
}

#[test]
fn a_passing_test_names_the_checks_that_were_skipped() {
    let child = || {
        one_seed().run(submit_some::<Sparse<0>>);
        one_seed().strict().run(submit_some::<Ids<true, false>>);
        one_seed().run(submit_some::<Ids<true>>);
        one_seed().run(submit_some::<Tickets<true>>);
    };
    let Some(errors) = in_new_process(child) else { return };
    assert_has(&errors, &["was not fully checked", "the replies of `", "Ids<true, false>", "replies_match"]);
    assert_eq!(errors.matches("warning from the simulation").count(), 2, "{errors}");
}

#[test]
fn a_strict_run_ends_at_a_panic_in_apply() {
    #[derive(Default, Serialize, Deserialize)]
    struct Bomb {}

    impl StateMachine for Bomb {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): (), _: &Meta) {
            panic!("the fuse is lit");
        }
    }

    let has_gone_on = Cell::new(false);
    let report = report_of(one_seed().strict(), async |cluster| {
        let bomb = cluster.client().await.replicate::<Bomb>("bomb").await.unwrap();
        let _ = bomb.submit(()).await;
        pause(100).await;
        has_gone_on.set(true);
    });
    assert_has(&report, &["seed 0 failed", "the fuse is lit", "failed in the same way"]);
    assert!(!has_gone_on.get());
}

#[test]
fn the_corrected_machines_pass() {
    let simulation = Simulation::new().strict().seeds(seeds::draw(5));
    simulation.clone().run(work::<Queue<true>>);
    simulation.clone().run(work::<Tickets<true>>);
    simulation.clone().run(submit_some::<Ids<true>>);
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

/// A state machine so large that the second command gets a digest only when the copy ends.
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
