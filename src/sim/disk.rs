//! Runs a simulated log with disk latency. Pending writes are lost when the machine goes off.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::storage::{SEAL_DELAY, SteppedLog};

/// The latency of a disk, which can change while the disk is in use.
#[derive(Debug)]
pub struct DiskLatency {
    random: RefCell<fastrand::Rng>,
    max_ms: Cell<u64>,
    /// What each write takes in addition.
    sync_time: Cell<Duration>,
    /// No write begins before this time.
    stalled_until: Cell<Option<Instant>>,
}

impl DiskLatency {
    /// A disk with a latency of up to 2 ms.
    pub fn new(seed: u64) -> DiskLatency {
        let random = RefCell::new(fastrand::Rng::with_seed(seed));
        DiskLatency {
            random,
            max_ms: Cell::new(2),
            sync_time: Cell::default(),
            stalled_until: Cell::new(None),
        }
    }

    /// Stalls the disk for this time from now.
    pub fn stall(&self, time: Duration) {
        self.stalled_until.set(Some(Instant::now() + time));
    }

    /// Sets the maximum latency of a write, in whole milliseconds.
    pub fn set_max(&self, time: Duration) {
        self.max_ms.set(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    }

    /// Makes each write take this much longer.
    pub(super) fn set_sync_time(&self, time: Duration) {
        self.sync_time.set(time);
    }

    /// Draws two random times: until the data is written, and from then until the write is reported.
    fn draw(&self) -> (Duration, Duration) {
        let mut random = self.random.borrow_mut();
        let until = self.stalled_until.get();
        let stall = until.map_or(Duration::ZERO, |until| until.duration_since(Instant::now()));
        let total = random.u64(0..=self.max_ms.get());
        // The write happens at either end or anywhere in between.
        let before = match random.u8(0..4) {
            0 => 0,
            1 => total,
            _ => random.u64(0..=total),
        };
        (stall + Duration::from_millis(before), Duration::from_millis(total - before) + self.sync_time.get())
    }
}

/// Does the work of the log's thread. When the machine goes off, queued and unreported writes are lost with this
/// task.
pub(super) async fn run_log(
    mut log: SteppedLog,
    latency: Rc<DiskLatency>,
    mut closing: oneshot::Receiver<oneshot::Sender<()>>,
) {
    let mut unsealed = None;
    let mut seal_at = Instant::now();
    loop {
        if unsealed != log.unsealed() {
            unsealed = log.unsealed();
            seal_at = Instant::now() + SEAL_DELAY;
        }
        tokio::select! {
            biased;
            () = log.filled() => {
                let (before, after) = latency.draw();
                pause(before).await;
                let completed = log.step();
                pause(after).await;
                completed.deliver();
            }
            report = &mut closing => {
                log.step().deliver();
                if let Ok(report) = report {
                    log.seal();
                    let _ = report.send(());
                }
                return;
            }
            () = sleep_until(seal_at), if unsealed.is_some() => {
                pause(latency.draw().0).await;
                log.seal();
                seal_at = Instant::now() + SEAL_DELAY;
            }
        }
    }
}

async fn pause(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}
