//! Limits repeated log messages, so that a peer that is refused over and over does not flood the log.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Admits each distinct message once per interval, and a limited number of distinct messages of each kind, because
/// remote peers influence their text. Messages that start with the same word are of the same kind.
#[derive(Debug)]
pub struct LogLimiter {
    every: Duration,
    kinds: Mutex<BTreeMap<String, Kind>>,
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
    suppressed: u64,
}

impl LogLimiter {
    /// The maximum number of distinct messages of a kind per interval.
    const LINES: usize = 8;
    /// The maximum number of kinds.
    const KINDS: usize = 64;

    /// Admits each message at most once per `every`.
    pub fn new(every: Duration) -> Self {
        LogLimiter { every, kinds: Mutex::default() }
    }

    /// Returns `None` if the message must not be logged now. Otherwise returns how many messages were suppressed since
    /// the last time: identical ones, and others of its kind above the limit.
    pub fn admit(&self, line: &str) -> Option<u64> {
        let now = Instant::now();
        let fresh = |known: &Line| now.duration_since(known.logged) < self.every;
        let mut kinds = self.kinds.lock();
        let word = line.split(' ').next().unwrap_or_default();
        if !kinds.contains_key(word) && kinds.len() >= Self::KINDS {
            kinds.retain(|_, kind| kind.lines.values().any(fresh));
            if kinds.len() >= Self::KINDS {
                return None;
            }
        }
        let Kind { lines, overflow } = kinds.entry(word.to_owned()).or_default();
        if let Some(known) = lines.get_mut(line).filter(|known| fresh(known)) {
            known.suppressed += 1;
            return None;
        }
        if !lines.contains_key(line) && lines.len() >= Self::LINES {
            lines.retain(|_, known| fresh(known));
            if lines.len() >= Self::LINES {
                *overflow += 1;
                return None;
            }
        }
        let before = lines.insert(line.to_owned(), Line { logged: now, suppressed: 0 });
        Some(before.map_or(0, |known| known.suppressed) + std::mem::take(overflow))
    }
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
    async fn many_distinct_messages_neither_flood_the_log_nor_hide_another_kind() {
        let log = LogLimiter::new(Duration::from_secs(30));
        let lines =
            |kind: &str| (0..1000).filter(|number| log.admit(&format!("{kind} {number}")).is_some()).count();
        assert_eq!(lines("noise"), LogLimiter::LINES);
        assert_eq!(log.admit("something else"), Some(0));
        let kinds = (0..1000).filter(|kind| log.admit(&format!("n{kind} is not known")).is_some()).count();
        assert_eq!(kinds, LogLimiter::KINDS - 2);
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(log.admit("noise again"), Some(1000 - LogLimiter::LINES as u64));
        assert_eq!(log.admit("n999 is not known"), Some(0));
    }
}
