//! Reports tests that cannot run on this machine.

use std::io::Write;

/// `.ci/run` sets this variable, because it provides everything that tests need.
const REQUIRE: &str = "QUORATE_REQUIRE_TOOLS";

/// Says that the calling test, or a part of it, does not run, because the machine lacks `what`.
///
/// # Panics
/// If all tests are required to run.
#[track_caller]
pub fn skip_without(what: &str) {
    assert!(std::env::var_os(REQUIRE).is_none(), "{REQUIRE} is set, but this test needs {what}");
    // The test harness would hide the output of `eprintln!`, because the test passes.
    let line = format!("SKIPPED: the test at {} needs {what}\n", std::panic::Location::caller());
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}
