//! Each host has a wall clock with a realistic date.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use quorate::rsm::{Meta, StateMachine};
use quorate::sim::{Simulation, TestCluster};
use serde::{Deserialize, Serialize};

use super::pause;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

#[derive(Default, Serialize, Deserialize)]
struct Time;

impl StateMachine for Time {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), meta: &Meta) -> u64 {
        meta.time_ms
    }
}

/// Returns the time of a command, which must be that of the clock of its client.
async fn time_of_a_command(cluster: TestCluster) -> u64 {
    let client = cluster.client().await;
    let machine = client.replicate::<Time>("time").await.unwrap();
    let before = client.unix_time_ms();
    let time_ms = machine.submit(()).await.unwrap();
    assert!((before..=client.unix_time_ms()).contains(&time_ms), "{before} {time_ms}");
    assert!(time_ms > 50 * YEAR_MS, "{time_ms}");
    time_ms
}

#[test]
fn the_seed_chooses_a_date_and_small_skews() {
    let days = RefCell::new(BTreeSet::new());
    let skews = RefCell::new(BTreeSet::new());
    Simulation::new().seeds(0..4).nodes(1).run(async |cluster| {
        let clients = [cluster.client().await, cluster.client().await];
        skews.borrow_mut().insert(clients[0].unix_time_ms().abs_diff(clients[1].unix_time_ms()));
        let day = time_of_a_command(cluster).await / (YEAR_MS / 365);
        days.borrow_mut().insert(day);
    });
    let skews = skews.take();
    assert!(days.take().len() == 4 && skews.len() > 1 && skews.last() <= Some(&100), "{skews:?}");
    assert_eq!(
        TestCluster::simulate(3, 1, time_of_a_command),
        TestCluster::simulate(3, 1, time_of_a_command)
    );
}

#[actix::test]
async fn outside_of_a_simulation_the_clock_is_that_of_the_system() {
    let system_ms = || UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let before = system_ms();
    let time_ms = time_of_a_command(TestCluster::start(1).await).await;
    assert!((before..=system_ms()).contains(&time_ms));
}

#[test]
fn a_step_changes_the_clock_of_one_process_until_it_is_corrected() {
    Simulation::new().seeds(seeds::draw(1)).nodes(1).run(async |cluster| {
        let client = cluster.client().await;
        let seen = Rc::new(Cell::new((0, 0)));
        let noted = seen.clone();
        let process = cluster.process("process", async move |client| {
            let machine = client.replicate::<Time>("time").await.unwrap();
            let time_ms = machine.submit(()).await.unwrap();
            noted.set((client.unix_time_ms(), time_ms));
        });
        for error_ms in [-60_000, 60_000, 0] {
            process.skew_clock(error_ms).await;
            process.restart().await;
            process.finished().await;
            let (own_ms, machine_ms) = seen.get();
            let now_ms = client.unix_time_ms();
            assert!(own_ms.abs_diff(now_ms.saturating_add_signed(error_ms)) <= 200, "{own_ms} {now_ms}");
            // The clock of the node limits the time of the machine.
            assert!(error_ms < 0 || machine_ms.abs_diff(now_ms) <= 1200, "{machine_ms} {now_ms}");
        }
    });
}

#[test]
fn the_default_faults_step_clocks_and_correct_them() {
    let was_wrong = Cell::new(false);
    Simulation::new().seeds(0..6).nodes(1).run(async |cluster| {
        let right = cluster.client().await;
        let errors = Rc::new(RefCell::new(Vec::new()));
        let noted = errors.clone();
        cluster.process("process", async move |client| {
            loop {
                noted.borrow_mut().push(client.unix_time_ms().abs_diff(right.unix_time_ms()));
                pause(100).await;
            }
        });
        cluster.with_faults(pause(200_000)).await;
        let errors = errors.take();
        was_wrong.set(was_wrong.get() || errors.iter().any(|error_ms| *error_ms > 200));
        assert!(errors.last() <= Some(&100));
    });
    assert!(was_wrong.get());
}
