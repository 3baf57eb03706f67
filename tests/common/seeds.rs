//! Runs a lab scenario on the seeds that the environment selects.

use std::time::{Duration, Instant};

/// Runs `play` on each seed and prints a summary line. `play` returns the virtual time that it took.
///
/// `QUORATE_LAB_SEED` selects a single seed and `QUORATE_LAB_SEEDS` the number of seeds, `default_count` otherwise.
pub fn run_seeds(name: &str, default_count: u64, play: impl FnMut(u64) -> Duration) {
    let seeds = match number("QUORATE_LAB_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("QUORATE_LAB_SEEDS").unwrap_or(default_count),
    };
    let began = Instant::now();
    let runs = seeds.end - seeds.start;
    let virtual_time: Duration = seeds.map(play).sum();
    println!(
        "{name:66} {runs:5} runs {:9.4} virtual hours {:8.2} s",
        virtual_time.as_secs_f64() / 3600.0,
        began.elapsed().as_secs_f64()
    );
}

/// Returns the number in an environment variable, if the variable is set.
pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}
