//! Parses and formats keys, values, durations and sizes.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Fence;
pub(super) use crate::logic::capacity::size_text;
use crate::logic::hex;
pub(super) use crate::logic::notation::{parse_ms, parse_size};
pub(super) use crate::logic::terminal::{Keep, escape, printable};
use crate::node::exit::Failure;
pub(super) use crate::node::remedies::shell_word;

/// Parses a duration, as [`parse_ms`] does.
pub(super) fn parse_duration(text: &str) -> Result<Duration, Failure> {
    parse_ms(text).map(Duration::from_millis).map_err(Failure::usage)
}

/// Parses a duration of at least 1 ms.
pub(super) fn parse_ttl(text: &str) -> Result<Duration, Failure> {
    match parse_duration(text)? {
        Duration::ZERO => Err(Failure::usage("the time must be at least 1ms")),
        ttl => Ok(ttl),
    }
}

/// Parses a fence: the holder's key in the queue of a lock, a colon and the fencing token.
pub(super) fn parse_fence(text: &str) -> Result<Fence, Failure> {
    Fence::parse(text).map_err(Failure::usage)
}

/// Formats a fence for [`parse_fence`]. The name of the lock comes from a command line, so it is UTF-8.
pub(super) fn fence_text(fence: &Fence) -> String {
    format!("{}:{}", String::from_utf8_lossy(&fence.place), fence.token)
}

/// Parses a key or value of the command line: hexadecimal with `--hex`, else UTF-8.
pub(super) fn parse_bytes(text: &str, hex: bool) -> Result<Bytes, Failure> {
    if !hex {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let invalid = || format!("{text:?} is not hexadecimal; write two digits per byte, such as 00ff");
    hex::read(text).map(Bytes::from).ok_or_else(|| Failure::usage(invalid()))
}

/// Formats an option and its value for a shell.
pub(super) fn option(name: &str, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { "=" } else { " " }, shell_word(value))
}

/// Formats a number of things, such as `1 key` or `2 keys`.
pub(super) fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration in its two largest units.
pub(super) fn age_text(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3600 => format!("{}m{:02}s", s / 60, s % 60),
        s @ 3600..86_400 => format!("{}h{:02}m", s / 3600, s / 60 % 60),
        s => format!("{}d{:02}h", s / 86_400, s / 3600 % 24),
    }
}

/// Formats a table with aligned columns.
pub(super) fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    aligned_cells(rows.as_flattened(), N)
}

/// The part of [`aligned`] that would otherwise be compiled for each number of columns.
fn aligned_cells(cells: &[String], columns: usize) -> String {
    let rows = cells.chunks(columns);
    let width = |column: usize| rows.clone().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &[String]| {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_is_not_zero() {
        assert_eq!(parse_ttl("250ms"), Ok(Duration::from_millis(250)));
        assert!(parse_ttl("0s").is_err());
    }

    #[test]
    fn hexadecimal_round_trips() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(parse_bytes(&hex::write(&bytes), true), Ok(Bytes::from(bytes)));
        assert_eq!(parse_bytes("FFfe", true), Ok(Bytes::from_static(&[0xff, 0xfe])));
        for bad in ["f", "fg", "0x00", "+1", "é"] {
            assert!(parse_bytes(bad, true).is_err(), "{bad}");
        }
    }

    #[test]
    fn keys_are_utf8_unless_hex_is_requested() {
        assert_eq!(parse_bytes("ff", false), Ok(Bytes::from_static(b"ff")));
        assert_eq!(parse_bytes("ff", true), Ok(Bytes::from_static(&[0xff])));
        assert_eq!(parse_bytes("é", false), Ok(Bytes::from_static(&[0xc3, 0xa9])));
        assert_eq!(parse_bytes("", false), Ok(Bytes::new()));
    }

    #[test]
    fn fences_round_trip() {
        for place in ["l/1:7", "", "a:b/1:7", "é/1:7"] {
            let fence = Fence { place: Bytes::copy_from_slice(place.as_bytes()), token: 42 };
            assert_eq!(parse_fence(&fence_text(&fence)), Ok(fence));
        }
        for bad in ["", "l", "l:", "l:x", "l:-1", "l:0", "42"] {
            assert!(parse_fence(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_and_durations_are_short() {
        let sizes = [0, 1023, 1024, 1536, 5 << 30].map(size_text);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 GiB"]);
        let ages = [999, 61_000, 3_660_000, 90_000_000].map(age_text);
        assert_eq!(ages, ["0s", "1m01s", "1h01m", "1d01h"]);
    }
}
