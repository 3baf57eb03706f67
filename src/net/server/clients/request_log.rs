//! Logs the requests that matter to an operator: refusals, administrative changes, range deletions, and slow or large
//! requests.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::logic::clients::ClientName;
use crate::logic::terminal::{Keep, printable};
use crate::net::LogLimiter;

/// The log target, which users filter by.
const LOG: &str = "quorate::net::gate";

/// The maximum number of lines for each kind of event in one `INTERVAL`.
const LINES: usize = 64;
const INTERVAL: Duration = Duration::from_secs(10);

/// When a request counts as slow, and as large.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    pub(crate) slow: Duration,
    pub(crate) large_bytes: u64,
}

/// Why a request is logged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event<'a> {
    /// `is_lasting` is false if the client will probably repeat the request with success.
    Refused {
        reason: &'a str,
        is_lasting: bool,
    },
    Change,
    Deletion {
        keys: u64,
    },
    Slow,
    Large,
}

/// The fields of a line.
pub(super) struct Line<'a> {
    pub(super) client: &'a ClientName,
    pub(super) operation: &'a str,
    /// The quoted key, or an empty string.
    pub(super) key: &'a str,
    pub(super) shard: Option<u32>,
    pub(super) bytes: u64,
    pub(super) duration: Duration,
}

pub(crate) struct RequestLog {
    /// The thresholds, which only a node sets. Without them, no request is logged as slow or large.
    pub(crate) thresholds: OnceLock<Thresholds>,
    limiter: LogLimiter,
    omitted: AtomicU64,
}

impl Default for RequestLog {
    fn default() -> Self {
        let limiter = LogLimiter::new(INTERVAL).with_lines(LINES);
        RequestLog { thresholds: OnceLock::new(), limiter, omitted: AtomicU64::new(0) }
    }
}

impl RequestLog {
    /// Returns the number of lines that were left out.
    pub(crate) fn omitted(&self) -> u64 {
        self.omitted.load(Ordering::Relaxed)
    }

    /// Logs once a minute how many lines were suppressed, because no later line may come to report that count. Never
    /// returns.
    pub(crate) async fn report_omissions(&self) {
        let mut reported = self.omitted();
        loop {
            tokio::time::sleep(6 * INTERVAL).await;
            let lines = self.omitted() - reported;
            reported += lines;
            if lines > 0 {
                tracing::info!(target: LOG, lines, "left out lines about requests in the last minute");
            }
        }
    }

    pub(super) fn write(&self, event: Event<'_>, line: &Line<'_>) {
        let Line { client: ClientName { user, host }, operation, key, shard, bytes, duration } = *line;
        // Limit the lines of each client, so that a flood hides no other client. Changes and deletions with different
        // keys or shards count as distinct lines, because each is of interest.
        let (kind, is_single) = match event {
            Event::Refused { is_lasting: true, .. } => ("refused", false),
            Event::Refused { is_lasting: false, .. } => ("deferred", false),
            Event::Change => ("change", true),
            Event::Deletion { .. } => ("deletion", true),
            Event::Slow => ("slow", false),
            Event::Large => ("large", false),
        };
        let subject = is_single.then_some((key, shard));
        // Limit deletions separately by order of magnitude, so that routine small deletions do not hide a large one.
        let magnitude = if let Event::Deletion { keys } = event { keys.checked_ilog10() } else { None };
        let text = format!("{:?}", (operation, subject));
        let Some(repeats) = self.limiter.admit_from((kind, magnitude), (user, host), &text) else {
            self.omitted.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let user = user.escape_debug();
        let address = host.escape_debug();
        let duration_ms = duration.as_millis() as u64;
        let key = (!key.is_empty()).then_some(tracing::field::display(key));
        macro_rules! log {
            ($level:ident, $($message:tt)*) => {
                tracing::$level!(
                    target: LOG, %user, %address, operation, key, shard, bytes, duration_ms, repeats, $($message)*
                )
            };
        }
        match event {
            Event::Refused { reason, is_lasting: true } => {
                log!(warn, "rejected request: {}", printable(reason, Keep::Nothing))
            }
            Event::Refused { reason, .. } => {
                log!(info, "rejected request: {}", printable(reason, Keep::Nothing))
            }
            Event::Change => log!(info, "change by an administrator"),
            Event::Deletion { keys } => log!(info, keys, "deleted a range"),
            Event::Slow => log!(info, "slow request"),
            Event::Large => log!(info, "large request"),
        }
    }
}
