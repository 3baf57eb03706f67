//! Divides the local time into periods. All times are Unix times in milliseconds.

pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// 1970-01-05, from which periods are counted, so that weeks begin on Monday.
const FIRST_MONDAY_MS: i64 = 4 * DAY_MS as i64;
/// The Gregorian calendar repeats after this many days, which are 400 years.
const CYCLE_DAYS: i64 = 146_097;

/// Returns how many milliseconds the local clock is ahead of UTC at a time.
pub(in crate::client) type Zone = fn(u64) -> i64;

/// Returns the end of the period that contains `time_ms`.
pub(super) fn end_of_period(time_ms: u64, period_ms: u64, zone: Zone) -> u64 {
    let offset_ms = zone(time_ms);
    let local_ms = time_ms as i64 + offset_ms;
    let length_ms = period_ms as i64;
    let local_end_ms = if [30 * DAY_MS, 31 * DAY_MS].contains(&period_ms) {
        first_of_next_month(local_ms.div_euclid(DAY_MS as i64)) * DAY_MS as i64
    } else {
        local_ms + length_ms - (local_ms - FIRST_MONDAY_MS).rem_euclid(length_ms)
    };
    let steady_end_ms = (local_end_ms - offset_ms) as u64;
    // A daylight saving change may come before the end. It moves the end only if the period is longer than the change.
    let step_ms = zone(steady_end_ms) - offset_ms;
    let end_ms = steady_end_ms.saturating_add_signed(-step_ms);
    if step_ms.abs() < length_ms && zone(end_ms) == offset_ms + step_ms { end_ms } else { steady_end_ms }
}

/// Returns the first day of the month after `day`. Both are counted in days since 1970.
pub(super) fn first_of_next_month(day: i64) -> i64 {
    let mut first = day - day.rem_euclid(CYCLE_DAYS);
    for year in 1970..1970 + 400 {
        let february = if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) { 29 } else { 28 };
        for days in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
            first += days;
            if first > day {
                return first;
            }
        }
    }
    unreachable!("the day is within the cycle")
}

/// The time zone of this process, which `TZ` overrides.
#[cfg(unix)]
pub(in crate::client) fn system_zone(time_ms: u64) -> i64 {
    let Ok(seconds) = (time_ms / 1000).try_into() else { return 0 };
    // SAFETY: all zeros is a valid value of this struct, and the call only writes to it. A failure leaves the offset 0.
    let local = unsafe {
        let mut local: libc::tm = std::mem::zeroed();
        libc::localtime_r(&seconds, &mut local);
        local
    };
    i64::from(local.tm_gmtoff as i32) * 1000
}

/// Periods follow UTC on other systems.
#[cfg(not(unix))]
pub(in crate::client) fn system_zone(_: u64) -> i64 {
    0
}
