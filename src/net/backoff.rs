//! Exponential back-off with full jitter, so that clients and links do not retry in lockstep.

use std::time::Duration;

/// Returns a random pause of at most `first`, doubled `doublings` times, and at most `cap`.
pub(crate) fn pause(first: Duration, cap: Duration, doublings: u32, rng: &mut fastrand::Rng) -> Duration {
    let bound = first.saturating_mul(2_u32.saturating_pow(doublings)).min(cap);
    Duration::from_micros(rng.u64(0..=u64::try_from(bound.as_micros()).unwrap_or(u64::MAX)))
}
