//! The clock by which a client measures a lease.
//!
//! [`Instant`] and timers stand still while the machine is suspended, but the lease keeps running in the cluster.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time after the machine has resumed until a sleeping task notices it.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Smaller changes of the suspended time are ignored as measurement noise, which would make simulations unrepeatable.
#[cfg(unix)]
const MIN_SUSPENSION_MS: u64 = 5;

/// A clock that runs while the machine is suspended, and the clock behind [`Instant`], which does not.
#[cfg(target_os = "linux")]
const CLOCKS: [libc::clockid_t; 2] = [libc::CLOCK_BOOTTIME, libc::CLOCK_MONOTONIC];
#[cfg(target_vendor = "apple")]
const CLOCKS: [libc::clockid_t; 2] = [libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_UPTIME_RAW];
#[cfg(all(unix, not(any(target_os = "linux", target_vendor = "apple"))))]
const CLOCKS: [libc::clockid_t; 2] = [libc::CLOCK_MONOTONIC; 2];

/// A monotonic clock that includes the time for which the machine was suspended. Its instants can only be compared
/// with each other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseClock {
    /// Returns for how long the machine has been suspended in total.
    pub suspended: fn() -> Duration,
    check_interval: Duration,
}

impl LeaseClock {
    pub const SYSTEM: LeaseClock = LeaseClock { suspended, check_interval: CHECK_INTERVAL };
    /// Ignores suspensions, and so needs no checks. For leases whose owners do not rely on the time that is left.
    pub const AWAKE: LeaseClock = LeaseClock { suspended: || Duration::ZERO, check_interval: Duration::MAX };

    pub fn now(self) -> Instant {
        Instant::now() + (self.suspended)()
    }

    /// Returns the time until `instant`, or `None` if it has come.
    pub fn until(self, instant: Instant) -> Option<Duration> {
        instant.checked_duration_since(self.now()).filter(|left| !left.is_zero())
    }

    pub async fn sleep_until(self, instant: Instant) {
        while let Some(left) = self.until(instant) {
            tokio::time::sleep(left.min(self.check_interval)).await;
        }
    }
}

/// On Windows, [`Instant`] reads the performance counter, which keeps counting while the machine is suspended.
#[cfg(windows)]
fn suspended() -> Duration {
    Duration::ZERO
}

#[cfg(unix)]
fn suspended() -> Duration {
    use std::sync::atomic::{AtomicU64, Ordering};

    static KNOWN_MS: AtomicU64 = AtomicU64::new(0);
    let [total, awake] = CLOCKS;
    let measured = loop {
        let before = read(awake);
        let total = read(total);
        let after = read(awake);
        // A larger gap means that the thread was preempted between the reads, so measure again.
        if after - before < Duration::from_millis(1) {
            break total.saturating_sub(before).as_millis() as u64;
        }
    };
    if measured >= KNOWN_MS.load(Ordering::Relaxed) + MIN_SUSPENSION_MS {
        KNOWN_MS.fetch_max(measured, Ordering::Relaxed);
    }
    Duration::from_millis(KNOWN_MS.load(Ordering::Relaxed))
}

#[cfg(unix)]
fn read(clock: libc::clockid_t) -> Duration {
    // SAFETY: all zeros is a valid value of this struct, and the call only writes to it.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(clock, &mut time);
        time
    };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
