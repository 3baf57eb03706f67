//! Detects blocked threads, from a thread of its own.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use super::registry::{Record, Registry};

/// Watches all actors of a registry and the threads of its supervisors until it is dropped.
///
/// An actor or supervisor blocks its thread if a single poll takes longer than `limit`. Any other task that blocks a
/// thread is detected by means of the supervisors on it: they are woken regularly, and must be polled within one and
/// a half times `limit`, unless actors on that thread keep taking messages. The cost for actors is two atomic stores
/// per poll.
///
/// The watchdog uses real time and a real thread, so simulations cannot use it.
#[derive(Debug)]
pub struct Watchdog {
    /// Dropping the sender ends the thread.
    _stop: Sender<()>,
}

impl Watchdog {
    /// Starts the watchdog. It calls `on_hang` with the path of an actor that blocks its thread, at most a quarter of
    /// `limit` late, and again while the thread stays blocked. Only the end of the process frees such a thread. If
    /// `on_hang` panics, the watchdog ends.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(
        registry: &Arc<Registry>,
        limit: Duration,
        on_hang: impl Fn(&str) + Send + 'static,
    ) -> io::Result<Self> {
        let interval = (limit / 4).max(Duration::from_millis(1));
        let (stop, stopped) = channel();
        let registry = Arc::downgrade(registry);
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            let mut detector = Detector::new(limit, interval);
            let mut last = Instant::now();
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)
                && let Some(registry) = registry.upgrade()
            {
                let elapsed = last.elapsed();
                last += elapsed;
                let samples = registry.records().into_iter().filter_map(|record| Sample::take(&record));
                detector.check(elapsed, samples).iter().for_each(|path| on_hang(path));
            }
        })?;
        Ok(Self { _stop: stop })
    }
}

/// The observed poll count of one actor.
#[derive(PartialEq, Eq, Hash)]
struct Sample {
    path: Arc<str>,
    generation: u64,
    /// Odd while it is being polled.
    polls: u64,
    /// While this grows, the thread is busy and not blocked.
    thread_messages: u64,
    /// The actor was woken after this sample, so it should be polled before the next one.
    woken: bool,
}

impl Sample {
    /// Returns `None` if the actor is not running, or may block.
    fn take(record: &Record) -> Option<Sample> {
        let (generation, woken, signals) = {
            let inner = record.inner();
            (inner.generation, inner.supervisor, inner.signals.clone()?)
        };
        if signals.may_block() {
            return None;
        }
        let polls = signals.polls();
        // A new task is as good as woken. Its thread may be blocked with no supervisor on it yet.
        let woken = woken || polls == 0;
        if woken {
            signals.request_poll();
        }
        Some(Sample {
            path: record.path.clone(),
            generation,
            polls,
            thread_messages: signals.thread_messages(),
            woken,
        })
    }
}

/// The detection logic, without threads or clocks.
struct Detector {
    limit: Duration,
    max_step: Duration,
    /// The sum of the elapsed times.
    now: Duration,
    /// Actors that may block their threads, with the time of the first equal sample.
    suspects: HashMap<Sample, Duration>,
}

impl Detector {
    fn new(limit: Duration, interval: Duration) -> Self {
        Self { limit, max_step: interval * 2, now: Duration::ZERO, suspects: HashMap::new() }
    }

    /// Returns the paths of the actors that block their threads. `elapsed` is the time since the last check. If it is
    /// much longer than the interval, the whole process or machine was suspended, which must not count as a hang.
    fn check(&mut self, elapsed: Duration, samples: impl Iterator<Item = Sample>) -> Vec<Arc<str>> {
        self.now += elapsed.min(self.max_step);
        let mut blocked = Vec::new();
        let previous = std::mem::take(&mut self.suspects);
        for sample in samples {
            let inside = sample.polls % 2 == 1;
            if !inside && !sample.woken {
                continue;
            }
            // The higher limit lets the actor that blocks the thread be reported before its supervisors.
            let limit = if inside { self.limit } else { self.limit.saturating_add(self.limit / 2) };
            let since = previous.get(&sample).copied().unwrap_or(self.now);
            if self.now - since >= limit {
                blocked.push(sample.path.clone());
            }
            self.suspects.insert(sample, since);
        }
        blocked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn check(detector: &mut Detector, elapsed: u64, polls: u64) -> Vec<Arc<str>> {
        let sample = Sample { path: "a/b".into(), generation: 1, polls, thread_messages: 0, woken: false };
        detector.check(ms(elapsed), [sample].into_iter())
    }

    #[test]
    fn a_long_poll_is_reported_until_it_ends() {
        let mut detector = Detector::new(ms(100), ms(25));
        for _ in 0..4 {
            assert_eq!(check(&mut detector, 25, 7), []);
        }
        assert_eq!(check(&mut detector, 25, 7), ["a/b".into()]);
        assert_eq!(check(&mut detector, 25, 7), ["a/b".into()]);
        assert_eq!(check(&mut detector, 25, 8), []);
    }

    #[test]
    fn a_busy_or_idle_actor_is_not_blocked() {
        let mut detector = Detector::new(ms(100), ms(25));
        for turn in 0..20 {
            assert_eq!(
                check(&mut detector, 25, 2 * turn + 1),
                [],
                "busy: always in a poll, but in a different one"
            );
        }
        for _ in 0..20 {
            assert_eq!(check(&mut detector, 25, 40), [], "idle");
        }
    }

    #[test]
    fn a_suspended_process_is_not_blocked() {
        let mut detector = Detector::new(ms(100), ms(25));
        assert_eq!(check(&mut detector, 25, 1), []);
        assert_eq!(check(&mut detector, 3_600_000, 1), []);
    }

    #[test]
    fn a_supervisor_that_is_not_polled_after_waking_counts_as_blocked() {
        let mut detector = Detector::new(ms(100), ms(25));
        let mut check = |polls| {
            let sample = Sample { path: "a".into(), generation: 1, polls, thread_messages: 0, woken: true };
            detector.check(ms(25), [sample].into_iter())
        };
        for turn in 0..20 {
            assert_eq!(check(2 * turn), [], "it is polled after every wake-up");
        }
        for _ in 0..5 {
            assert_eq!(check(38), []);
        }
        assert_eq!(check(38), ["a".into()]);
        assert_eq!(check(40), []);
    }
}
