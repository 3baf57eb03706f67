//! The backoff between a client's attempts.

use std::time::Duration;

use crate::net::backoff;

/// Minimum pause.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// Jitter of the first pauses; it doubles with each later failure.
const INITIAL_JITTER: Duration = Duration::from_millis(40);
/// The number of short pauses before the first doubling. A restarted actor or a new leader is usually available
/// before a longer pause would end.
const SHORT_PAUSES: u32 = 5;

/// Maximum pause.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Returns the pause after `failures` earlier failures in a row: at first 10 to 50 ms, then with up to twice the
/// jitter each time, up to the maximum.
pub(super) fn pause(failures: u32, rng: &mut fastrand::Rng) -> Duration {
    let doublings = failures.saturating_sub(SHORT_PAUSES - 1);
    MIN_PAUSE + backoff::pause(INITIAL_JITTER, MAX_PAUSE - MIN_PAUSE, doublings, rng)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_spread_out_and_stay_below_the_cap() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut longest = |failures| (0..200).map(|_| pause(failures, &mut rng)).max();
        assert!(longest(0) <= Some(Duration::from_millis(50)));
        assert!(longest(0) > Some(Duration::from_millis(40)));
        assert!(longest(4) <= Some(Duration::from_millis(50)));
        assert!(longest(7) > Some(Duration::from_millis(250)));
        for failures in 0..40 {
            for _ in 0..50 {
                let pause = pause(failures, &mut rng);
                assert!((MIN_PAUSE..=MAX_PAUSE).contains(&pause), "{pause:?} after {failures}");
            }
        }
    }
}
