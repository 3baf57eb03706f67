//! Limits repeated log messages, so that a peer that is refused over and over does not flood the log.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Admits each distinct message once per interval, and a limited number of distinct messages of each kind, because
/// remote peers influence their text.
#[derive(Debug)]
pub struct LogLimiter {
    every: Duration,
    /// The maximum number of distinct messages of a kind per interval.
    most_lines: usize,
    /// By the hash of the kind.
    kinds: Mutex<BTreeMap<u64, Kind>>,
}

#[derive(Debug, Default)]
struct Kind {
    lines: BTreeMap<String, Line>,
    /// The number of messages suppressed because there were too many distinct ones.
    overflow: u64,
}

#[derive(Debug)]
struct Line {
    logged: Instant,
    source: Option<u64>,
    suppressed: u64,
}

impl LogLimiter {
    const LINES: usize = 8;

    /// Admits each message at most once per `every`.
    pub fn new(every: Duration) -> Self {
        LogLimiter { every, most_lines: Self::LINES, kinds: Mutex::default() }
    }

    /// Admits this many distinct messages of a kind per interval.
    pub(crate) fn with_lines(self, most_lines: usize) -> Self {
        LogLimiter { most_lines, ..self }
    }

    /// Returns `None` if the message must not be logged now. Otherwise returns how many messages were suppressed since
    /// the last time: identical ones, and others of its kind above the limit.
    pub fn admit(&self, line: &str) -> Option<u64> {
        self.admit_as((), line)
    }

    /// Like [`admit`](Self::admit), for a message that a flood of other kinds must not suppress. Kinds are never
    /// forgotten, so they must not contain anything from a peer.
    pub(crate) fn admit_as(&self, kind: impl Hash, line: &str) -> Option<u64> {
        self.admit_hashed(hash_of(kind), None, line)
    }

    /// Like [`admit_as`](Self::admit_as), but one source gets at most a quarter of the lines, so that it cannot crowd
    /// out the others.
    pub(crate) fn admit_from(&self, kind: impl Hash, source: impl Hash, line: &str) -> Option<u64> {
        let source = hash_of(source);
        self.admit_hashed(hash_of(kind), Some(source), &format!("{source} {line}"))
    }

    fn admit_hashed(&self, kind: u64, source: Option<u64>, line: &str) -> Option<u64> {
        let now = Instant::now();
        let fresh = |known: &Line| now.duration_since(known.logged) < self.every;
        let mut kinds = self.kinds.lock();
        let Kind { lines, overflow } = kinds.entry(kind).or_default();
        if let Some(known) = lines.get_mut(line).filter(|known| fresh(known)) {
            known.suppressed += 1;
            return None;
        }
        let of_source = lines.values().filter(|known| known.source == source && fresh(known));
        if source.is_some() && of_source.count() >= self.most_lines / 4 {
            *overflow += 1;
            return None;
        }
        if !lines.contains_key(line) && lines.len() >= self.most_lines {
            *overflow +=
                lines.extract_if(.., |_, known| !fresh(known)).map(|(_, old)| old.suppressed).sum::<u64>();
            if lines.len() >= self.most_lines {
                *overflow += 1;
                return None;
            }
        }
        let before = lines.insert(line.to_owned(), Line { logged: now, source, suppressed: 0 });
        Some(before.map_or(0, |known| known.suppressed) + std::mem::take(overflow))
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Default for LogLimiter {
    /// Admits each message once per 30 seconds.
    fn default() -> Self {
        LogLimiter::new(Duration::from_secs(30))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_message_is_repeated_after_the_interval_with_the_number_suppressed() {
        let log = LogLimiter::new(Duration::from_secs(30));
        assert_eq!(log.admit("a"), Some(0));
        assert_eq!((log.admit("a"), log.admit("a"), log.admit("b")), (None, None, Some(0)));
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!((log.admit("a"), log.admit("a")), (Some(2), None));
    }

    #[tokio::test(start_paused = true)]
    async fn one_source_leaves_lines_for_the_others() {
        let log = LogLimiter::new(Duration::from_secs(30));
        let admitted = (0..100).filter(|key| log.admit_from((), "busy", &key.to_string()).is_some()).count();
        assert_eq!(admitted, LogLimiter::LINES / 4);
        assert_eq!(log.admit_from((), "other", "0"), Some(100 - admitted as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn many_distinct_messages_neither_flood_the_log_nor_hide_another_kind() {
        let log = LogLimiter::new(Duration::from_secs(30));
        let admitted = (0..1000).filter(|node| log.admit(&format!("n{node} is not known")).is_some()).count();
        assert_eq!(admitted, LogLimiter::LINES, "their words do not make them different kinds");
        assert_eq!(log.admit("something else"), None);
        assert_eq!(log.admit_as("other", "n1 has another store"), Some(0));
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(log.admit("noise again"), Some(1001 - LogLimiter::LINES as u64));
        assert_eq!(log.admit("n999 is not known"), Some(0));
    }
}
