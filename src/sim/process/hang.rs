//! Reports the seed and the process of a run that hangs in real time. The test's thread is stuck in that case, so a
//! second thread watches it. The detector only prints a warning, because it cannot distinguish a hang from a slow
//! machine or a breakpoint.

use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::sim::journal::Journal;

/// A run counts as hung if this many checks, a second apart, see the same virtual time.
const LOOKS: u32 = 5;

/// After this many turns at one instant, the process that ran last is blamed for keeping time from advancing.
const MANY_TURNS: u64 = 1000;

/// The progress of one run, as the detector sees it.
pub(in crate::sim) struct Pulse {
    seed: u64,
    /// How to repeat the run.
    advice: String,
    journal: Journal,
    activity: Mutex<Activity>,
}

/// What has happened at one virtual time.
#[derive(Default)]
struct Activity {
    time: Duration,
    /// The name of the process that has run last.
    process: Option<Arc<str>>,
    is_in_process: bool,
    turns: u64,
}

/// Watches the runs of one test, until it is dropped.
pub(in crate::sim) struct HangDetector {
    current: Arc<Mutex<Weak<Pulse>>>,
    _stop: mpsc::Sender<()>,
}

impl HangDetector {
    pub fn start() -> HangDetector {
        let (stop, stopped) = mpsc::channel();
        let current = Arc::<Mutex<Weak<Pulse>>>::default();
        let watched = current.clone();
        // Ignore a failure to spawn: the test works without the detector.
        let _ = std::thread::Builder::new().name("simulation-hangs".to_owned()).spawn(move || {
            let mut last = (Weak::new(), Duration::ZERO);
            let mut looks = 0;
            while stopped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                let Some(pulse) = watched.lock().upgrade() else { continue };
                let seen = (Arc::downgrade(&pulse), pulse.activity.lock().time);
                looks = if seen.0.ptr_eq(&last.0) && seen.1 == last.1 { looks + 1 } else { 0 };
                last = seen;
                if looks == LOOKS {
                    // The test harness would show what `eprintln!` writes only when the test ends.
                    let _ = std::io::stderr().write_all(pulse.describe().as_bytes());
                }
            }
        });
        HangDetector { current, _stop: stop }
    }

    /// Watches a run for as long as its pulse exists.
    pub fn watch(&self, seed: u64, advice: String, journal: Journal) -> Arc<Pulse> {
        let pulse = Arc::new(Pulse { seed, advice, journal, activity: Mutex::default() });
        *self.current.lock() = Arc::downgrade(&pulse);
        pulse
    }
}

impl Pulse {
    pub(super) fn set_time(&self, time: Duration) {
        let mut activity = self.activity.lock();
        if activity.time != time {
            *activity = Activity { time, ..Activity::default() };
        }
    }

    pub(super) fn enter_process(&self, name: &Arc<str>) {
        let mut activity = self.activity.lock();
        activity.process = Some(name.clone());
        activity.is_in_process = true;
        activity.turns += 1;
    }

    pub(super) fn leave_process(&self) {
        self.activity.lock().is_in_process = false;
    }

    /// Returns the process that keeps virtual time from advancing, if there is one.
    pub(super) fn busy_process(&self) -> Option<Arc<str>> {
        let activity = self.activity.lock();
        activity.process.clone().filter(|_| activity.is_in_process || activity.turns > MANY_TURNS)
    }

    fn describe(&self) -> String {
        let place = match self.busy_process() {
            Some(name) => format!("in the process {name}"),
            None => "in the test, a node or `spawn_blocking`".to_owned(),
        };
        let cause = format!(
            "seed {} seems to hang {place}: virtual time has stood still for {LOOKS} s; look for a call that blocks \
             the thread, or a loop that never waits. The run goes on, in case it is only slow.",
            self.seed
        );
        let parts = [cause, self.journal.text(), self.advice.clone()];
        parts.iter().filter(|part| !part.is_empty()).map(|part| format!("\n{part}\n")).collect()
    }
}
