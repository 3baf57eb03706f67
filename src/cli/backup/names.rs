//! The names of the backups in a directory. They sort by time.

use chrono::{DateTime, NaiveDateTime};

const FORMAT: &str = "quorate-%Y%m%dT%H%M%SZ.backup";

/// The extension of the files that `--list` shows.
pub(super) const EXTENSION: &str = ".backup";

/// Returns the name of a backup of this date, in seconds since 1970.
pub(super) fn of(date: u64) -> String {
    let time = i64::try_from(date).ok().and_then(|date| DateTime::from_timestamp(date, 0));
    time.unwrap_or_default().format(FORMAT).to_string()
}

/// Returns the date in a generated name, or `None` for any other name.
pub(super) fn date(name: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(name, FORMAT).ok()?;
    u64::try_from(time.and_utc().timestamp()).ok().filter(|date| of(*date) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_form_has_a_date() {
        assert_eq!(of(1_798_761_601), "quorate-20270101T000001Z.backup");
        assert_eq!(date("quorate-20270101T000001Z.backup"), Some(1_798_761_601));
        for name in [
            "quorate-by-hand.backup",
            "quorate-20270101T000001Z.backup.part",
            "quorate-2027011T000001Z.backup",
        ] {
            assert_eq!(date(name), None, "{name}");
        }
    }
}
