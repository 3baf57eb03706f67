//! Random histories of the log on a simulated disk, compared with a model.
//!
//! After every simulated crash the log must contain exactly the acknowledged calls, or these and the complete call that
//! was in progress.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_storage::SimDisk;

use crate::model::history::{Totals, run};

#[test]
fn acknowledged_writes_survive_every_history() {
    if let Some(seed) = seeds::chosen() {
        let totals = run(seed, |_| {}).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        println!("{totals:?}");
        return;
    }
    let seeds = seeds::draw(250);
    let histories = seeds.end - seeds.start;
    let workers = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    let next = AtomicU64::new(seeds.start);
    let totals = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..workers)
            .map(|_| {
                scope.spawn(|| {
                    let mut totals = Totals::default();
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= seeds.end {
                            return totals;
                        }
                        match run(seed, |_| {}) {
                            Ok(more) => totals.add(more),
                            Err(violation) => panic!("QUORATE_SEED={seed}: {violation}"),
                        }
                    }
                })
            })
            .collect();
        threads.into_iter().fold(Totals::default(), |mut sum, thread| {
            sum.add(thread.join().expect("a violation was found, see above"));
            sum
        })
    });
    println!("{histories} histories: {totals:?}");
    assert!(totals.appends > 50 * histories / 2, "the histories are too short: {totals:?}");
    assert!(totals.power_losses > histories / 2 && totals.process_crashes > histories / 4, "{totals:?}");
    assert!(totals.released > histories && totals.refused > 0, "{totals:?}");
}

/// Makes sure that the comparison with the model can fail.
#[test]
fn lost_writes_on_a_disk_that_ignores_syncs_are_detected() {
    let is_detected = |seed| run(seed, SimDisk::lie_about_syncs).is_err();
    assert!((0..20).any(is_detected), "no history detects that syncs have no effect");
}
