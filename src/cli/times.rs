//! Reads times as people type them, and writes them so that they can be typed back.
//!
//! A typed time without a zone is local. So a terminal shows local times, which mean the same whether or not the user
//! copies the offset. Other output is in UTC.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use chrono::{
    DateTime, Datelike, Days, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime,
    Offset, SecondsFormat, TimeDelta, TimeZone, Utc,
};

use super::output::note;
use super::text::{age_text, parse_ms};
use crate::node::exit::Failure;

const SECOND_MS: u64 = 1000;

/// The first and the last millisecond that a time names, since 1970. `14:30` names a whole minute.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Span {
    pub first_ms: u64,
    pub last_ms: u64,
}

pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Parses a duration before now, or a date and a time. The default zone is the local one.
pub(super) fn parse(text: &str) -> Result<Span, Failure> {
    let needs_zone =
        || parse_at(text, 0, &Utc) != parse_at(text, 0, &FixedOffset::west_opt(3600).expect("an hour"));
    if let Some(zone) = std::env::var("TZ").ok().filter(|zone| !is_zone(zone) && needs_zone()) {
        return Err(Failure::usage(format!(
            "TZ={zone} names no time zone of this machine, so {text:?} is not clear; correct it, or add a zone"
        )));
    }
    parse_at(text, now_ms(), &Local).map_err(|why| {
        Failure::usage(format!(
            "{why}; write a duration before now (15m, 2h, 1d), a time (14:30, 'yesterday 14:30'), a date and a time \
             with or without a zone ('2027-01-02 14:30', 2027-01-02T14:30:00Z, 2027-01-02T14:30+01:00), or seconds \
             since 1970 (@1798900200)"
        ))
    })
}

/// Whether the value of `TZ` is a rule with an offset, or the name of a zone. Others are silently taken for UTC.
fn is_zone(value: &str) -> bool {
    let name = value.trim_start_matches(':');
    let is_rule = name.split(',').next().is_some_and(|it| it.contains(char::is_numeric) && !it.contains('/'));
    is_rule
        || ["", "UTC", "Etc/UTC", "GMT", "localtime"].contains(&name)
        || Path::new("/usr/share/zoneinfo").join(name).is_file()
}

/// Tells a user at a terminal that a time without a zone was read as local time. The user may have copied it from a
/// pipe or a log, where times are in UTC.
pub(super) fn explain_local(name: &str, text: &str) {
    let now_ms = now_ms();
    if io::stderr().is_terminal()
        && let (Ok(local), Ok(in_utc)) = (parse_at(text, now_ms, &Local), parse_at(text, now_ms, &Utc))
        && local != in_utc
        && text.contains(':')
    {
        note(format_args!("{name} is local time, {}; for UTC, add Z", text_in(local.first_ms, &Local)));
    }
}

/// Whether two words are a date and a time of day, as when a printed time is pasted without quotes.
pub(super) fn is_day_and_time(day: &str, time: &str) -> bool {
    !day.contains(':') && time.contains(':') && parse_at(&format!("{day} {time}"), now_ms(), &Utc).is_ok()
}

/// Whether a time ends with a zone, as all printed times do.
pub(super) fn has_zone(text: &str) -> bool {
    split_zone(text).1.is_some()
}

fn parse_at(text: &str, now_ms: u64, local: &impl TimeZone) -> Result<Span, String> {
    let unclear = || format!("{text:?} is not a clear time");
    let text = text.trim();
    let instant = |unix_ms| Span { first_ms: unix_ms, last_ms: unix_ms };
    if text.eq_ignore_ascii_case("now") {
        return Ok(instant(now_ms));
    }
    if let Some(seconds) = text.strip_prefix('@') {
        let first_ms = seconds.parse::<u32>().map(u64::from).map_err(|_| unclear())? * SECOND_MS;
        return Ok(Span { first_ms, last_ms: first_ms + SECOND_MS - 1 });
    }
    let duration = text.trim_suffix("ago").trim_start_matches('-').trim();
    // A bare number could be a revision.
    if let Some(ms) = parse_ms(duration).ok().filter(|_| duration.ends_with(char::is_alphabetic)) {
        return Ok(instant(now_ms.saturating_sub(ms)));
    }
    let upper = text.to_ascii_uppercase();
    let (rest, offset) = split_zone(&upper);
    match offset {
        Some(offset) => parse_in(rest, now_ms, &offset),
        None => parse_in(rest, now_ms, local),
    }
    .map_err(|why| why.map_or_else(unclear, |why| format!("{text:?} {why}")))
}

/// Splits the name or the offset of a zone from the end of a time.
fn split_zone(text: &str) -> (&str, Option<FixedOffset>) {
    if let Some(rest) = ["Z", "UTC", "GMT"].iter().find_map(|name| text.strip_suffix(name)) {
        return (rest.trim_end(), FixedOffset::east_opt(0));
    }
    // The dashes of a date come before the first colon.
    let start = text.find(':').and_then(|colon| Some(colon + text[colon..].find(['+', '-'])?));
    let offset = start.and_then(|start| {
        let digits = &text[start..];
        let offset = if digits.len() == 3 { format!("{digits}:00").parse() } else { digits.parse() };
        Some((text[..start].trim_end(), Some(offset.ok().filter(|_| digits.len() <= 6)?)))
    });
    offset.unwrap_or((text, None))
}

/// Parses a day, a time of today, or both. The error has a reason if the text has the right form.
fn parse_in(text: &str, now_ms: u64, zone: &impl TimeZone) -> Result<Span, Option<&'static str>> {
    // The names of backups have this form.
    let compact = NaiveDateTime::parse_from_str(text, "%Y%m%dT%H%M%S").ok();
    if let Some(time) = compact.filter(|time| time.format("%Y%m%dT%H%M%S").to_string() == text) {
        return parse_in(&time.to_string(), now_ms, zone);
    }
    let today = zone.timestamp_millis_opt(now_ms as i64).single().ok_or(None)?.date_naive();
    let (day, time) = if let Some(time) = text.strip_prefix("TODAY") {
        (today, time)
    } else if let Some(time) = text.strip_prefix("YESTERDAY") {
        (today - Days::new(1), time)
    } else if text.bytes().take_while(u8::is_ascii_digit).count() == 4 {
        let date = |format| NaiveDate::parse_and_remainder(text, format).ok();
        date("%Y-%m-%d").or_else(|| date("%Y/%m/%d")).ok_or(None)?
    } else if text.contains(':') {
        (today, text)
    } else {
        return Err(None);
    };
    let time = time.trim_prefix('T').trim();
    if time.is_empty() {
        let next_ms = start_of(day + Days::new(1), zone).ok_or(None)?;
        return Ok(Span { first_ms: start_of(day, zone).ok_or(None)?, last_ms: next_ms - 1 });
    }
    let forms = [
        ("%H:%M", 60 * SECOND_MS),
        ("%H:%M:%S", SECOND_MS),
        ("%H:%M:%S%.f", 1),
        ("%I:%M %p", 60 * SECOND_MS),
    ];
    let parsed =
        forms.iter().find_map(|(format, ms)| Some((NaiveTime::parse_from_str(time, format).ok()?, ms)));
    let (time, length_ms) = parsed.ok_or(None)?;
    let [first_ms] = moments_ms(day.and_time(time), zone)[..] else {
        return Err(Some("is skipped or repeated when the clocks change, so it needs a zone"));
    };
    let first_ms = u64::try_from(first_ms).map_err(|_| None)?;
    Ok(Span { first_ms, last_ms: first_ms + length_ms - 1 })
}

/// Returns the moments at which the clocks of a zone show a time: none if they skip it, and two if they repeat it.
fn moments_ms(time: NaiveDateTime, zone: &impl TimeZone) -> Vec<i64> {
    let moments = match zone.from_local_datetime(&time) {
        MappedLocalTime::None => Vec::new(),
        MappedLocalTime::Single(only) => vec![only],
        MappedLocalTime::Ambiguous(one, other) => vec![one, other],
    };
    // At the instant of a clock change, chrono also maps the local time that has just been skipped or left. Drop that.
    let shown = moments.into_iter().filter(|moment| moment.with_timezone(zone).naive_local() == time);
    shown.map(|moment| moment.timestamp_millis()).collect()
}

/// Returns the first millisecond of a day. In some zones, the clocks skip or repeat midnight.
fn start_of(day: NaiveDate, zone: &impl TimeZone) -> Option<u64> {
    let midnight = day.and_time(NaiveTime::MIN);
    let candidates = [midnight, midnight + TimeDelta::hours(1)];
    candidates.into_iter().flat_map(|time| moments_ms(time, zone)).min()?.try_into().ok()
}

fn utc(unix_ms: u64) -> DateTime<Utc> {
    i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or(DateTime::<Utc>::MAX_UTC)
}

/// Converts a time to a zone, with the zone's offset at that time.
fn in_zone(unix_ms: u64, zone: &impl TimeZone) -> DateTime<FixedOffset> {
    let time = utc(unix_ms);
    // An offset could move the maximum time beyond what chrono can format.
    if time.year() > 9999 {
        return time.fixed_offset();
    }
    time.with_timezone(&zone.offset_from_utc_datetime(&time.naive_utc()).fix())
}

/// Whether times are shown in the zone of this machine.
fn shows_local() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    *IS_TERMINAL
}

/// Formats a time for people: `2027-01-02 15:31:40+01:00` on a terminal, and otherwise `2027-01-02 14:31:40Z`.
pub(super) fn text(unix_ms: u64) -> String {
    if shows_local() { text_in(unix_ms, &Local) } else { text_in(unix_ms, &Utc) }
}

fn text_in(unix_ms: u64, zone: &impl TimeZone) -> String {
    in_zone(unix_ms, zone).to_rfc3339_opts(SecondsFormat::Secs, true).replacen('T', " ", 1)
}

/// Formats a time in UTC, always with milliseconds, so that `--until` does not widen it to a whole second.
pub(super) fn instant(unix_ms: u64) -> String {
    utc(unix_ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Like [`instant`], for people: in the zone of this machine on a terminal.
pub(super) fn precise(unix_ms: u64) -> String {
    if shows_local() {
        in_zone(unix_ms, &Local).to_rfc3339_opts(SecondsFormat::Millis, true)
    } else {
        instant(unix_ms)
    }
}

/// Formats a time for JSON or for `--since`: in UTC, as one word, and without rounding.
pub(super) fn exact(unix_ms: u64) -> String {
    utc(unix_ms).to_rfc3339_opts(SecondsFormat::AutoSi, true)
}

/// Describes how far back a history reaches, given the time from which it is complete.
pub(super) fn reach_text(since_ms: u64) -> String {
    if since_ms == 0 {
        return "has all changes so far".to_owned();
    }
    // A time that is rounded down would be refused as `--since`.
    let since = if shows_local() {
        in_zone(since_ms, &Local).to_rfc3339_opts(SecondsFormat::AutoSi, true)
    } else {
        exact(since_ms)
    };
    format!("reaches back {}, to {since}", age_text(now_ms().saturating_sub(since_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-02 14:31:40 in UTC.
    const NOW_MS: u64 = 1_798_900_300_000;

    fn span(text: &str) -> Result<[String; 2], String> {
        let berlin = FixedOffset::east_opt(3600).expect("a valid offset");
        parse_at(text, NOW_MS, &berlin).map(|span| [span.first_ms, span.last_ms].map(exact))
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (texts, first, last) in [
            (&["15m", "15 min", "15 minutes ago", "-15m", " 900s "][..], "02T14:16:40", "02T14:16:40"),
            (&["now", "0s"], "02T14:31:40", "02T14:31:40"),
            (
                &[
                    "2027-01-02 14:02:11Z",
                    "2027-01-02t14:02:11z",
                    "2027-01-02 15:02:11",
                    "14:02:11 UTC",
                    "@1798898531",
                    "20270102T140211Z",
                ],
                "02T14:02:11",
                "02T14:02:11.999",
            ),
            (
                &[
                    "15:02",
                    "3:02 pm",
                    "today 15:02",
                    "2027/1/2 15:02",
                    "2027-01-02T09:02-05:00",
                    "16:02 +0200",
                    "16:02+02",
                ],
                "02T14:02:00",
                "02T14:02:59.999",
            ),
            (&["2027-01-02T14:02:11.250Z"], "02T14:02:11.250", "02T14:02:11.250"),
            (&["2027-01-02", "today"], "01T23:00:00", "02T22:59:59.999"),
            (&["yesterday 09:00"], "01T08:00:00", "01T08:00:59.999"),
        ] {
            for text in texts {
                assert_eq!(span(text), Ok([first, last].map(|it| format!("2027-01-{it}Z"))), "{text}");
            }
        }
    }

    #[test]
    fn a_shown_time_covers_its_moment_with_and_without_its_zone() {
        for (offset, shown) in [(0, "14:31:40Z"), (3600, "15:31:40+01:00"), (-12_600, "11:01:40-03:30")] {
            let zone = FixedOffset::east_opt(offset).expect("a valid offset");
            let second = Ok(Span { first_ms: NOW_MS, last_ms: NOW_MS + 999 });
            for unix_ms in [NOW_MS, NOW_MS + 999] {
                let text = text_in(unix_ms, &zone);
                assert_eq!(text, format!("2027-01-02 {shown}"));
                for typed in [&text[..], &text[..19], &text[11..], &text[11..19]] {
                    assert_eq!(parse_at(typed, NOW_MS, &zone), second, "{typed}");
                }
                let only = Span { first_ms: unix_ms, last_ms: unix_ms };
                assert_eq!(parse_at(&instant(unix_ms), NOW_MS, &zone), Ok(only));
            }
            assert!(text_in(u64::MAX, &zone).ends_with('Z'));
        }
    }

    #[test]
    fn an_unclear_time_is_refused() {
        let unclear =
            ["", "0", "15", "1798898531", "5M", "01/02/2027", "02-01-27", "2027-13-01", "25:00", "14:02 CET"];
        for text in
            unclear.into_iter().chain(["Z", "monday", "@", "14:02+", "14:02+01:00 x", "1969-01-01", "é:+é"])
        {
            assert!(span(text).is_err(), "{text}: {:?}", span(text));
        }
    }
}
