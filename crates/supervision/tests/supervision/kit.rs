//! Tests the test kit, and with it many actors under random faults.

use actix::prelude::*;
use actix_supervision::{Event, Place, Strategy, TestKit, Tree};

use crate::worker::{Do, SECOND, worker};

/// Injects faults into 200 actors in 20 groups. Every message must be answered.
fn run_with_faults(seed: u64) -> Vec<Event> {
    TestKit::run(seed, async |kit| {
        let (mut top, mut addresses, arbiter) = (Tree::new("top"), Vec::new(), Arbiter::new());
        // The kit does not use it.
        arbiter.stop();
        for group in 0..20 {
            let strategy = [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne][group % 3];
            let mut tree =
                Tree::new(format!("g{group}")).strategy(strategy).place(Place::On(arbiter.handle()));
            for number in 0..10 {
                let (child, address) = worker(&format!("w{number}"));
                tree = tree.child(child);
                addresses.push(address);
            }
            top = top.child(tree);
        }
        let app = kit.start(top).await.expect("it starts");
        for _ in 0..10 {
            let random = || kit.random_actor().expect("actors are running");
            kit.hang(&random());
            kit.stall(&random(), SECOND);
            (0..5).for_each(|_| kit.panic(&random()));
            for address in &addresses {
                address.ask(Do::Nothing).await.expect("it answers");
            }
        }
        app.shutdown().await.expect("it stops");
        assert!(app.registry().total_restarts() >= 50);
        kit.take_events()
    })
}

#[test]
fn a_seed_determines_a_run_with_faults() {
    let first = run_with_faults(1);
    assert!(first == run_with_faults(1));
    assert!(first != run_with_faults(2));
}

#[test]
#[should_panic(expected = "there is no running actor at or below top/a")]
fn a_wrong_path_fails_the_test() {
    TestKit::run(1, async |kit| {
        kit.start(Tree::new("top").child(worker("ab").0)).await.expect("it starts");
        kit.hang("top/a");
    });
}

#[test]
#[should_panic(expected = "top/a did not recover")]
fn waiting_for_a_recovery_that_never_comes_fails_the_test() {
    TestKit::run(1, async |kit| {
        kit.start(Tree::new("top").child(worker("a").0)).await.expect("it starts");
        kit.recovered("top/a").await;
    });
}

#[test]
#[should_panic(expected = "the test is stuck")]
fn a_test_that_is_stuck_fails() {
    TestKit::run(1, async |_| std::future::pending::<()>().await);
}

#[test]
fn a_test_may_advance_by_any_time() {
    let year = 365 * 24 * 3600 * SECOND;
    let elapsed = TestKit::run(1, async |kit| {
        kit.advance(year).await;
        kit.settle().await;
        kit.elapsed()
    });
    assert!(elapsed > year);
}
