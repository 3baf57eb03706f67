//! Waits for a condition, instead of sleeping for a time that may be too short or too long.
//!
//! `what` is formatted only after a timeout, so it can show the state at that time: see [`with_details`].

use std::fmt::{self, Display};
use std::time::{Duration, Instant};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Less than the time to live of a session, whose expiry would hide a command that does not clean up.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);

/// Repeats `check` until it returns a value.
pub async fn wait_for<T>(what: impl Display, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let since = Instant::now();
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(since.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Repeats `holds` until it returns true.
pub async fn wait_until(what: impl Display, mut holds: impl AsyncFnMut() -> bool) {
    wait_for(what, async || holds().await.then_some(())).await;
}

/// Like [`wait_until`], for a test without a runtime.
pub fn block_until(what: impl Display, mut holds: impl FnMut() -> bool) {
    let since = Instant::now();
    while !holds() {
        assert!(since.elapsed() < BLOCKING_TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(PAUSE);
    }
}

/// Adds details, such as the end of a log, to what a test waits for.
pub fn with_details(what: impl Display, details: impl Fn() -> String) -> impl Display {
    fmt::from_fn(move |f| write!(f, "{what}\n{}", details()))
}
