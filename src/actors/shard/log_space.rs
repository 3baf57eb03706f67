//! Free space in the log of a shard. The Raft peer updates it, and the KV server and the applier adapt their speed to
//! it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Shared by the actors of a shard. It is read for every batch of writes, so it is not sent as a message.
#[derive(Debug, Default)]
pub struct LogSpace {
    free: AtomicU64,
    limit: AtomicU64,
    snapshot_ms: AtomicU64,
    slowed_ms: AtomicU64,
}

impl LogSpace {
    /// Updates the state: the log uses `used` of at most `limit` bytes, and taking a snapshot to free space takes
    /// `snapshot`.
    pub fn set(&self, used: u64, limit: u64, snapshot: Duration) {
        self.free.store(limit.saturating_sub(used), Ordering::Relaxed);
        self.limit.store(limit, Ordering::Relaxed);
        self.snapshot_ms.store(milliseconds(snapshot), Ordering::Relaxed);
    }

    /// Returns how long it takes to take a snapshot.
    pub fn snapshot(&self) -> Duration {
        Duration::from_millis(self.snapshot_ms.load(Ordering::Relaxed))
    }

    /// Returns the number of bytes by which the log may still grow.
    pub fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Returns how many times faster than usual the log should be emptied: 1 while it is empty, more as it fills up.
    pub fn urgency(&self) -> f64 {
        self.limit.load(Ordering::Relaxed) as f64 / self.free().max(1) as f64
    }

    /// Records that writes wait for space at `now`. Returns whether this is the start of a slowdown.
    pub fn slow_writers(&self, now: Duration) -> bool {
        let is_new = !self.slows_writers(now);
        // Zero means never.
        self.slowed_ms.store(milliseconds(now).max(1), Ordering::Relaxed);
        is_new
    }

    /// Returns whether writes have waited for space in the last ten seconds.
    pub fn slows_writers(&self, now: Duration) -> bool {
        const LATELY_MS: u64 = 10_000;
        let slowed = self.slowed_ms.load(Ordering::Relaxed);
        slowed > 0 && milliseconds(now).saturating_sub(slowed) < LATELY_MS
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_slowdowns_are_reported_once() {
        let (space, at) = (LogSpace::default(), Duration::from_secs);
        assert!(!space.slows_writers(at(0)));
        assert_eq!(
            [0, 5, 14, 24, 25].map(|now| space.slow_writers(at(now))),
            [true, false, false, true, false]
        );
        assert!(space.slows_writers(at(30)) && !space.slows_writers(at(35)));
    }
}
