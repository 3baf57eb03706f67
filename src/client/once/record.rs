//! The record of a job's last success, as words such as `called=1767492000000`. All times are Unix times in
//! milliseconds.
//!
//! 0.7.0 reads and writes only the first four words, and ignores the others.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::periods::LONGEST_MS;
use crate::logic::kv::op::Revision;

/// A bound for the numbers of a record, so that their sums do not overflow.
const LARGEST: u64 = 1 << 60;
/// The clock skew that is always tolerated, even if the period is shorter.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The last success.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Success {
    /// The start of the success's period, as callers of 0.7.0 read it.
    pub start_ms: u64,
    /// When the run began.
    pub began_ms: u64,
    /// The fencing token of the run.
    pub token: Revision,
    /// `None` if 0.7.0 has written the record.
    pub schedule: Option<Schedule>,
    /// The name of the lock's holder.
    pub owner: Bytes,
}

/// What decides when the job is due again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Schedule {
    pub period_ms: u64,
    /// The time of the call for which the run counts: the run's own call or, for a retry, the call of the failed run.
    pub first_ms: u64,
    /// When the period of that call ends by the clock.
    pub end_ms: u64,
    /// The time of the last call. Most calls that do not change when the job is due are not recorded.
    pub seen_ms: u64,
    /// The number of runs in a row that came well before a period had passed.
    pub early_runs: u64,
    /// The number of runs in a row that came after both a skipped call and a period without any.
    pub late_runs: u64,
}

fn field<'a>(value: &'a [u8], name: &str) -> Option<&'a str> {
    let mut words = str::from_utf8(value).ok()?.split_whitespace();
    words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the number after `name=`.
pub(super) fn number(value: &[u8], name: &str) -> Option<u64> {
    field(value, name)?.parse().ok().filter(|number| *number <= LARGEST)
}

impl Success {
    /// Parses a record. Unknown words, which later releases may add, are ignored.
    pub fn parse(value: &[u8]) -> Option<Success> {
        let number = |name| number(value, name);
        let schedule = || {
            Some(Schedule {
                period_ms: number("period").filter(|period| (1..=LONGEST_MS).contains(period))?,
                first_ms: number("first")?,
                end_ms: number("end")?,
                seen_ms: number("seen")?,
                early_runs: number("early")?,
                late_runs: number("late").unwrap_or(0),
            })
        };
        number("polled")?;
        Some(Success {
            start_ms: number("start")?,
            began_ms: number("called")?,
            token: field(value, "token")?.parse().ok()?,
            schedule: schedule(),
            owner: field(value, "by").and_then(unescape).unwrap_or_default(),
        })
    }

    /// Returns from when on a caller of 0.7.0 runs the job: a quarter of a period before the next period begins.
    pub fn due_in_0_7(&self, period_ms: u64) -> u64 {
        self.start_ms.min(self.began_ms + period_ms / 4) + period_ms - period_ms / 4
    }

    pub fn with_due_in_0_7(self, due_ms: u64, period_ms: u64) -> Success {
        Success { start_ms: due_ms.saturating_sub(period_ms - period_ms / 4), ..self }
    }

    /// Returns how far the run is in the future, if a clock is so wrong that a period would be skipped.
    pub fn ahead_of(&self, now_ms: u64, period_ms: u64) -> Option<Duration> {
        let ahead_ms = self.began_ms.saturating_sub(now_ms);
        (ahead_ms > (period_ms / 4).max(CLOCK_TOLERANCE_MS)).then(|| Duration::from_millis(ahead_ms))
    }
}

impl fmt::Display for Success {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // With `polled=0`, a skipped caller of 0.7.0 would rewrite the record, and drop the other words.
        write!(f, "start={} called={} token={} polled=1", self.start_ms, self.began_ms, self.token)?;
        if let Some(Schedule { period_ms, first_ms, end_ms, seen_ms, early_runs, late_runs }) = self.schedule
        {
            write!(f, " period={period_ms} first={first_ms} end={end_ms} seen={seen_ms} early={early_runs}")?;
            if late_runs > 0 {
                write!(f, " late={late_runs}")?;
            }
        }
        write!(f, " by=")?;
        self.owner.iter().try_for_each(|byte| match byte {
            b'!'..=b'~' if *byte != b'%' => write!(f, "{}", char::from(*byte)),
            _ => write!(f, "%{byte:02X}"),
        })
    }
}

fn unescape(word: &str) -> Option<Bytes> {
    let mut parts = word.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_values_are_no_records() {
        for value in
            ["", "hello", "start=1 called=2 token=3", "start=18446744073709551615 called=2 token=3 polled=0"]
        {
            assert_eq!(Success::parse(value.as_bytes()), None);
        }
        assert!(Success::parse(b"start=1 called=2 token=3 polled=0 later=4\n").is_some());
    }

    #[test]
    fn an_owner_may_be_any_bytes() {
        for owner in [&b""[..], b"web-1:4711", b"100% a period=7\n\xff"] {
            let success = Success { owner: Bytes::from_static(owner), ..Success::default() };
            assert_eq!(Success::parse(success.to_string().as_bytes()), Some(success));
        }
    }
}
