//! The wall clocks of the hosts on which clients run. A node's wall clock is part of its `Machine`.
//!
//! Wall clocks provide timestamps, such as for the commands of a replicated state machine. Timers and leases do not use
//! them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::cluster::Cluster;
use crate::client::SimulatedClock;

/// The Unix times at which a run may begin: the years from 2026 to 2035.
const DATES_MS: Range<i64> = 1_767_225_600_000..2_082_758_400_000;

/// The possible errors of a synchronized clock.
const SKEW_MS: RangeInclusive<i64> = -50..=50;

/// The sizes of a clock step: within the second by which a replicated state machine's time may be ahead, about the
/// length of a lease, or far longer.
const STEPS_MS: [RangeInclusive<i64>; 3] = [100..=1000, 1000..=15_000, 15_000..=60_000];

/// Makes this module's random numbers independent of the cluster's, which come from the same seed.
const SALT: u64 = 0x636c_6f63_6b73;

/// The wall clocks of all client hosts. They start at 0 and agree, unless [`Cluster::set_date`] is called.
pub(super) struct Clocks {
    epoch: Instant,
    /// The true Unix time at the epoch.
    date_ms: Cell<i64>,
    skews: RefCell<Option<fastrand::Rng>>,
    /// For each host, its clock's reading at the epoch: first without faults, and then including the current error.
    hosts: RefCell<BTreeMap<String, (i64, Arc<AtomicI64>)>>,
}

impl Clocks {
    pub fn new() -> Clocks {
        Clocks {
            epoch: Instant::now(),
            date_ms: Cell::new(0),
            skews: RefCell::new(None),
            hosts: RefCell::default(),
        }
    }

    /// Returns the clock of a host, which all its clients share.
    pub fn of(&self, host: &str) -> SimulatedClock {
        SimulatedClock { epoch: self.epoch, at_epoch_ms: self.host(host).1 }
    }

    /// Offsets the clock of a host by `error_ms`, in addition to its skew.
    pub fn set_error(&self, host: &str, error_ms: i64) {
        let (synchronized_ms, at_epoch_ms) = self.host(host);
        at_epoch_ms.store(synchronized_ms.saturating_add(error_ms), Ordering::Relaxed);
    }

    fn host(&self, host: &str) -> (i64, Arc<AtomicI64>) {
        let new = || {
            let at_epoch_ms = self.draw_synchronized();
            (at_epoch_ms, Arc::new(AtomicI64::new(at_epoch_ms)))
        };
        self.hosts.borrow_mut().entry(host.to_owned()).or_insert_with(new).clone()
    }

    /// Draws the reading of a new synchronized clock at the epoch.
    fn draw_synchronized(&self) -> i64 {
        self.date_ms.get() + self.skews.borrow_mut().as_mut().map_or(0, |random| random.i64(SKEW_MS))
    }
}

impl Cluster {
    /// Sets all wall clocks to a date that the seed chooses, each with a small skew. No client may exist yet.
    pub(super) fn set_date(&self, seed: u64) {
        let clocks = self.clocks();
        assert!(clocks.hosts.borrow().is_empty(), "the date is set before a client reads it");
        let mut random = fastrand::Rng::with_seed(seed ^ SALT);
        clocks.date_ms.set(random.i64(DATES_MS));
        clocks.skews.replace(Some(random));
        for node in self.nodes() {
            let at_epoch = Duration::from_millis(clocks.draw_synchronized() as u64);
            self.machine(node).set_wall_clock(at_epoch + clocks.epoch.elapsed());
        }
    }
}

/// Draws the size and direction of a clock step, in milliseconds.
pub(super) fn draw_error(random: &mut fastrand::Rng) -> i64 {
    let sizes = STEPS_MS[random.usize(..STEPS_MS.len())].clone();
    random.i64(sizes) * if random.bool() { 1 } else { -1 }
}

/// Describes a step for the timeline. The text follows the name of the process.
pub(super) fn describe(error_ms: i64) -> String {
    let seconds = error_ms.unsigned_abs() as f64 / 1000.0;
    match error_ms {
        0 => "has the right time again".to_owned(),
        1.. => format!("has a clock that is {seconds:.3} s ahead"),
        _ => format!("has a clock that is {seconds:.3} s behind"),
    }
}
