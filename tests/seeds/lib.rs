//! Selects the seeds of all randomized tests.
//!
//! `QUORATE_SEED_FACTOR=N` draws N times as many seeds. `QUORATE_FIRST_SEED=N` starts them at N instead of 0.
//! `QUORATE_SEED=N` runs only that seed.

pub mod values;

use std::ops::Range;
use std::time::{Duration, Instant};

/// Returns the seeds of a test that draws `count` of them by default.
pub fn draw(count: u64) -> Range<u64> {
    draw_fraction(count, 1)
}

/// Like [`draw`] with `count / divisor`, rounded up after the multiplication. It is for tests whose runs are costly.
pub fn draw_fraction(count: u64, divisor: u64) -> Range<u64> {
    if let Some(seed) = chosen() {
        return seed..seed + 1;
    }
    let first = number("QUORATE_FIRST_SEED").unwrap_or(0);
    let factor = factor();
    // The test harness names the thread after the test, and shows this line if the test fails for whatever reason.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    println!(
        "REPEAT WITH: QUORATE_FIRST_SEED={first} QUORATE_SEED_FACTOR={factor} cargo test --tests {test}"
    );
    first..first + (count * factor).div_ceil(divisor)
}

/// Returns the only seed to run, if one was chosen. A single run need not reach the totals that a test expects of many.
pub fn chosen() -> Option<u64> {
    number("QUORATE_SEED")
}

/// Returns the number by which tests multiply their number of seeds.
fn factor() -> u64 {
    let factor = number("QUORATE_SEED_FACTOR").unwrap_or(1);
    assert!(factor > 0, "QUORATE_SEED_FACTOR must be at least 1");
    factor
}

/// Runs `play` on each seed, and prints a summary line. `play` returns the virtual time that it took.
pub fn play_all(name: &str, seeds: Range<u64>, play: impl FnMut(u64) -> Duration) {
    let began = Instant::now();
    let runs = seeds.end - seeds.start;
    let virtual_time: Duration = seeds.map(play).sum();
    println!(
        "{name:66} {runs:5} runs {:9.4} virtual hours {:8.2} s",
        virtual_time.as_secs_f64() / 3600.0,
        began.elapsed().as_secs_f64()
    );
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a number")))
}
