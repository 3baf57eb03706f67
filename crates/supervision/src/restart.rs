//! The restart policy: how often, and after what delay, a failed actor or process is restarted.
//!
//! The policy has two limits, because each of them misses some failures. [`Intensity`] bounds the restarts of a whole
//! group within a sliding window. But back-off spreads out the restarts of a child that always fails, and a child
//! that fails only after a while spreads them out by itself, so a window alone would let such a loop go on forever.
//! [`Streak`] bounds the consecutive failures of one child, and delays its restarts. [`RestartState`] combines both
//! for a single child.
//!
//! Time is a [`Duration`] since any fixed moment. It must not go backwards.

use std::collections::VecDeque;
use std::time::Duration;

/// Limits and delays of restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestartPolicy {
    /// Maximum number of restarts within [`window`](Self::window), and of consecutive restarts without a
    /// [stable](Self::stable_after) period between them. After one more failure there is no restart. Zero: never
    /// restart.
    pub max_restarts: u32,
    /// Length of the sliding window.
    pub window: Duration,
    /// Delay before the first restart after a stable period. Zero by default: most faults are transient, and
    /// failover should not wait.
    pub first_delay: Duration,
    /// Delay before the second consecutive restart. It doubles with each further one.
    pub base_delay: Duration,
    /// Upper bound of the delay.
    pub max_delay: Duration,
    /// Random share of a delay, in thousandths (0 ..= 1000): the delay is drawn uniformly from `[d * (1 - jitter),
    /// d]`. The first delay has no jitter.
    pub jitter_permille: u16,
    /// A child that has run for this long is stable: its next failure starts a new streak.
    pub stable_after: Duration,
}

impl Default for RestartPolicy {
    /// Ten restarts in 30 seconds, or in a row; delays of 0, 50, 100, 200 ... 5000 ms with 20 % jitter; stable after
    /// 10 seconds.
    fn default() -> Self {
        Self {
            max_restarts: 10,
            window: Duration::from_secs(30),
            first_delay: Duration::ZERO,
            base_delay: Duration::from_millis(50),
            max_delay: Duration::from_secs(5),
            jitter_permille: 200,
            stable_after: Duration::from_secs(10),
        }
    }
}

impl RestartPolicy {
    /// Returns the default policy with another intensity: at most `max_restarts` within `window`.
    pub fn intensity(max_restarts: u32, window: Duration) -> Self {
        Self { max_restarts, window, ..Self::default() }
    }

    /// Sets the delays: `first`, then `base`, which doubles up to `max`.
    pub fn delays(mut self, first: Duration, base: Duration, max: Duration) -> Self {
        self.first_delay = first;
        self.base_delay = base;
        self.max_delay = max;
        self
    }

    /// Sets the time after which a child counts as stable.
    pub fn stable_after(mut self, healthy: Duration) -> Self {
        self.stable_after = healthy;
        self
    }
}

/// What to do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Restart after this delay.
    Restart(Duration),
    /// Do not restart: there were too many failures. The parent supervisor decides.
    GiveUp,
}

/// Counts restarts in a sliding window.
#[derive(Clone, Debug)]
pub struct Intensity {
    max: usize,
    window: Duration,
    /// The times of the restarts in the current window, oldest first. Never longer than `max`.
    admitted: VecDeque<Duration>,
}

impl Intensity {
    /// Creates an empty window.
    pub fn new(policy: &RestartPolicy) -> Self {
        Self { max: policy.max_restarts as usize, window: policy.window, admitted: VecDeque::new() }
    }

    /// Creates the window for restarts of whole groups that exceeded this policy: at most three in a day. A group
    /// takes minutes to exceed its policy, so the policy's own window would never contain two of them.
    pub fn of_groups(policy: &RestartPolicy) -> Self {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        Self { max: policy.max_restarts.min(3) as usize, window: DAY, admitted: VecDeque::new() }
    }

    /// Whether another restart is allowed at `now`. If so, it is counted. A restart that is exactly one window old no
    /// longer counts.
    pub fn admit(&mut self, now: Duration) -> bool {
        self.admitted.retain(|at| now.saturating_sub(*at) < self.window);
        if self.admitted.len() >= self.max {
            return false;
        }
        self.admitted.push_back(now);
        true
    }
}

/// Consecutive restarts of one child, without a stable period between them.
#[derive(Clone, Debug)]
pub struct Streak {
    policy: RestartPolicy,
    /// All consecutive restarts, which determine the delay.
    restarts: u32,
    /// The consecutive failures, which are limited.
    failures: u32,
    rng: fastrand::Rng,
}

impl Streak {
    /// Creates an empty streak. Equal seeds give equal delays.
    pub fn new(policy: &RestartPolicy, seed: u64) -> Self {
        Self { policy: policy.clone(), restarts: 0, failures: 0, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Records a failure after the child had run for `alive` (zero: it failed to start).
    pub fn failed(&mut self, alive: Duration) -> Decision {
        let delay = self.ended(alive);
        self.failures = self.failures.saturating_add(1);
        if self.failures > self.policy.max_restarts { Decision::GiveUp } else { Decision::Restart(delay) }
    }

    /// Records an exit that does not count as a failure. Returns the delay before the restart.
    pub fn ended(&mut self, alive: Duration) -> Duration {
        if alive >= self.policy.stable_after {
            self.restarts = 0;
            self.failures = 0;
        }
        self.restarts = self.restarts.saturating_add(1);
        match self.restarts {
            1 => self.policy.first_delay,
            n => {
                let doublings = (n - 2).min(31);
                let delay = self.policy.base_delay.saturating_mul(1 << doublings).min(self.policy.max_delay);
                let jitter = self.rng.u32(0..=u32::from(self.policy.jitter_permille.min(1000)));
                delay.saturating_mul(1000 - jitter) / 1000
            }
        }
    }
}

/// The intensity and the streak of a single child.
#[derive(Clone, Debug)]
pub struct RestartState {
    intensity: Intensity,
    streak: Streak,
}

impl RestartState {
    /// Creates a state without failures. Equal seeds give equal delays.
    pub fn new(policy: &RestartPolicy, seed: u64) -> Self {
        Self { intensity: Intensity::new(policy), streak: Streak::new(policy, seed) }
    }

    /// Records a failure at `now`, after the child had run for `alive` (zero: it failed to start).
    pub fn failed(&mut self, now: Duration, alive: Duration) -> Decision {
        let decision = self.streak.failed(alive);
        if self.intensity.admit(now) { decision } else { Decision::GiveUp }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn exact() -> RestartPolicy {
        let policy = RestartPolicy::intensity(100, ms(10_000)).delays(ms(0), ms(50), ms(400));
        RestartPolicy { jitter_permille: 0, ..policy.stable_after(ms(1000)) }
    }

    #[test]
    fn delays_start_at_zero_and_double_up_to_the_maximum() {
        let mut streak = Streak::new(&exact(), 1);
        let delays: Vec<_> = (0..6).map(|_| streak.ended(ms(10))).collect();
        assert_eq!(delays, [ms(0), ms(50), ms(100), ms(200), ms(400), ms(400)]);
    }

    #[test]
    fn a_stable_period_begins_a_new_streak() {
        let mut streak = Streak::new(&exact(), 1);
        streak.ended(ms(0));
        assert_eq!(streak.ended(ms(999)), ms(50));
        assert_eq!(streak.ended(ms(1000)), ms(0));
        assert_eq!(streak.ended(ms(0)), ms(50));
    }

    #[test]
    fn the_window_slides() {
        let mut intensity = Intensity::new(&RestartPolicy::intensity(2, ms(100)));
        assert!(intensity.admit(ms(0)));
        assert!(intensity.admit(ms(60)));
        assert!(!intensity.admit(ms(99)), "two restarts lie within 100 ms");
        assert!(intensity.admit(ms(100)), "the first is one window old");
        assert!(!intensity.admit(ms(159)));
        assert!(intensity.admit(ms(160)));
    }

    /// Returns the number of restarts of a child that fails this long after each start, or `None` if it is still
    /// restarted after a day.
    fn count_restarts(policy: &RestartPolicy, alive: Duration) -> Option<u32> {
        let mut state = RestartState::new(policy, 1);
        let (mut now, mut restarts) = (Duration::ZERO, 0);
        while now < Duration::from_secs(24 * 60 * 60) {
            now += alive;
            match state.failed(now, alive) {
                Decision::Restart(delay) => now += delay,
                Decision::GiveUp => return Some(restarts),
            }
            restarts += 1;
        }
        None
    }

    #[test]
    fn slow_failure_loops_end_too() {
        let policy = RestartPolicy::intensity(10, ms(30_000)).stable_after(ms(30_000));
        for alive in [0, 500, 4_000, 20_000, 29_999] {
            assert_eq!(count_restarts(&policy, ms(alive)), Some(10), "{alive} ms");
        }
        assert_eq!(count_restarts(&policy, ms(30_000)), None, "it is stable between its failures");
    }

    #[test]
    fn only_failures_are_limited() {
        let mut streak = Streak::new(&RestartPolicy { max_restarts: 1, ..exact() }, 1);
        for _ in 0..50 {
            streak.ended(ms(0));
        }
        assert_eq!(streak.failed(ms(0)), Decision::Restart(ms(400)));
        assert_eq!(streak.failed(ms(999)), Decision::GiveUp);
        assert_eq!(streak.failed(ms(1000)), Decision::Restart(ms(0)), "it was stable in between");
    }

    #[test]
    fn a_policy_of_zero_restarts_never_restarts() {
        let mut state = RestartState::new(&RestartPolicy { max_restarts: 0, ..exact() }, 1);
        assert_eq!(state.failed(ms(5), ms(5)), Decision::GiveUp);
    }

    #[test]
    fn jitter_is_bounded_and_depends_only_on_the_seed() {
        let policy = RestartPolicy { jitter_permille: 250, ..exact() };
        let run = |seed| {
            let mut streak = Streak::new(&policy, seed);
            (0..20).map(|_| streak.ended(ms(0))).collect::<Vec<_>>()
        };
        let delays = run(7);
        assert_eq!(delays, run(7));
        assert_ne!(delays, run(8));
        assert_eq!(delays[0], ms(0));
        for delay in &delays[4..] {
            assert!((ms(300)..=ms(400)).contains(delay), "{delay:?}");
        }
    }

    #[test]
    fn extreme_policies_do_not_overflow() {
        let policy = RestartPolicy::intensity(u32::MAX, Duration::MAX);
        let policy = policy.delays(Duration::MAX, Duration::MAX, Duration::MAX);
        let policy = RestartPolicy { jitter_permille: u16::MAX, ..policy };
        let mut state = RestartState::new(&policy, 1);
        for _ in 0..100 {
            assert!(matches!(state.failed(Duration::MAX, Duration::ZERO), Decision::Restart(_)));
        }
    }
}
