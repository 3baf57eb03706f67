//! The time source of actors.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Returns the Unix time in milliseconds. This time is displayed, and ends the period in which both an old and a new
/// token are valid. It never decides which data survives.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Monotonic time since the node started. It uses tokio's clock, so tests can pause it.
#[derive(Clone, Debug)]
pub struct NodeClock {
    start: Instant,
    skew: Option<Arc<Skew>>,
}

impl NodeClock {
    /// Creates a clock that starts at zero.
    pub fn start() -> Self {
        NodeClock { start: Instant::now(), skew: None }
    }

    /// Creates a clock with an error, for simulations.
    pub fn skewed(skew: Arc<Skew>) -> Self {
        NodeClock { start: Instant::now(), skew: Some(skew) }
    }

    /// Returns the time since the start.
    pub fn now(&self) -> Duration {
        match &self.skew {
            None => self.start.elapsed(),
            Some(skew) => skew.read(),
        }
    }
}

/// The error of a simulated clock: it runs too fast or too slow, or jumps forward. It never runs backwards, like the
/// monotonic clocks of operating systems.
#[derive(Debug)]
pub struct Skew {
    since: Instant,
    rate: f64,
    /// The sum of its jumps.
    leaps: Mutex<Duration>,
}

impl Skew {
    /// Creates a clock that starts at zero and advances by `rate` seconds per second.
    ///
    /// # Panics
    /// If the rate is not a positive number.
    pub fn new(rate: f64) -> Arc<Self> {
        assert!(rate.is_finite() && rate > 0.0, "a clock must run forward");
        Arc::new(Skew { since: Instant::now(), rate, leaps: Mutex::default() })
    }

    /// Jumps forward.
    pub fn leap(&self, by: Duration) {
        *self.leaps.lock() += by;
    }

    fn read(&self) -> Duration {
        *self.leaps.lock() + self.since.elapsed().mul_f64(self.rate)
    }
}
