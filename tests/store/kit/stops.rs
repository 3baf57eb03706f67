//! Clean stops of processes.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use quorate::sim::{Simulation, stop_requested};
use tokio::time::{Instant, timeout};

use super::{assert_has, pause, report_of};

fn simulation() -> Simulation {
    Simulation::new().strict().seeds(seeds::draw(1)).nodes(1)
}

#[test]
fn a_stopped_program_cleans_up_and_neither_finishes_nor_starts_again() {
    simulation().run(async |cluster| {
        let client = cluster.client().await;
        let holder = cluster.process("holder", async |client| {
            let stop = stop_requested();
            client.incr("starts", 1).await?;
            let guard = client.lock("lock").acquire().await?;
            stop.await;
            guard.release().await
        });
        for starts in [1, 2] {
            pause(1000).await;
            assert!(client.lock("lock").try_acquire().await.unwrap().is_none());
            if starts == 2 {
                holder.pause().await;
            }
            holder.stop().await;
            client.lock("lock").try_acquire().await.unwrap().expect("it is free").release().await.unwrap();
            timeout(Duration::from_secs(5), holder.finished()).await.unwrap_err();
            assert_eq!(client.incr("starts", 0).await.unwrap(), starts);
            holder.restart().await;
        }
    });
}

#[test]
fn a_program_that_does_not_return_is_killed() {
    for (has_handler, seconds) in [(false, 0), (true, 90)] {
        simulation().run(async |cluster| {
            let state = Rc::new(());
            let held = Rc::downgrade(&state);
            let process = cluster.process("deaf", async move |_| {
                let _held = (held.upgrade(), has_handler.then(stop_requested));
                pending::<()>().await
            });
            pause(100).await;
            assert_eq!(Rc::strong_count(&state), 2);
            let asked = Instant::now();
            process.stop().await;
            assert_eq!((asked.elapsed(), Rc::strong_count(&state)), (Duration::from_secs(seconds), 1));
        });
    }
}

#[test]
fn the_seed_stops_processes_waits_for_them_and_starts_them_again() {
    let stops = Rc::new(Cell::new(0));
    Simulation::new().seeds(0..8).nodes(1).run(async |cluster| {
        let is_serving = Rc::new(Cell::new(false));
        let (serving, stops) = (is_serving.clone(), stops.clone());
        cluster.process("service", async move |_| {
            serving.set(true);
            stop_requested().await;
            serving.set(false);
            // Longer than any other fault lasts.
            pause(30_000).await;
            stops.set(stops.get() + 1);
        });
        cluster.with_faults(pause(120_000)).await;
        assert!(is_serving.get());
    });
    assert!(stops.get() > 0 || std::env::var_os("QUORATE_SEED").is_some());
}

#[test]
fn a_program_that_waits_for_a_signal_is_told_the_replacement() {
    let report = report_of(simulation(), async |cluster| {
        cluster.process("service", async |_| tokio::signal::ctrl_c().await).finished().await;
    });
    assert_has(&report, &["service panicked", "ctrl_c()", "quorate::sim::stop_requested()"]);
    let report = report_of(simulation(), async |_| stop_requested().await);
    assert_has(&report, &["only a process gets a request to stop"]);
}
