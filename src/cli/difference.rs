//! Quotes two versions of a value so that a reader sees where they differ.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::ops::Range;

/// The longest value that is shown whole, and the most that is shown of one difference.
const SHOWN_BYTES: usize = 64;
/// The number of differences that are shown.
const SHOWN_DIFFERENCES: usize = 3;
/// More is shown before a difference than after it, because the name of a field comes before its value.
const BYTES_BEFORE: usize = 24;
const BYTES_AFTER: usize = 12;
/// The number of equal bytes that end a difference.
const ANCHOR_BYTES: usize = 16;
/// How many bytes are searched for the end of a difference. This bounds the memory, and the time for unrelated values.
const SEARCHED_BYTES: usize = 4096;

/// Quotes the beginning of a value.
pub(super) fn quoted_value(value: &[u8]) -> String {
    let shown = &value[whole_characters(value, 0..value.len().min(SHOWN_BYTES))];
    quoted_exactly(shown) + if shown.len() < value.len() { "..." } else { "" }
}

/// Quotes two versions of a value, each for a part of a line. Different values give different texts.
///
/// Short and equal values are quoted as by [`quoted_value`]. A long value is shortened to its first differences and
/// their context, with dots for the rest: `..."port = 8080\nhost"... [412 bytes]`.
pub(super) fn quoted_pair(one: &[u8], other: &[u8]) -> [String; 2] {
    if one == other || one.len().max(other.len()) <= SHOWN_BYTES {
        return [one, other].map(quoted_value);
    }
    let [in_one, in_other] = differences(one, other);
    [excerpt(one, &in_one), excerpt(other, &in_other)]
}

/// Returns the ranges in which the values differ. After `SHOWN_DIFFERENCES` ranges, one last range covers the rest.
fn differences(one: &[u8], other: &[u8]) -> [Vec<Range<usize>>; 2] {
    let start = equal_length(one.iter(), other.iter());
    let tail = equal_length(one[start..].iter().rev(), other[start..].iter().rev());
    let values = [one, other].map(|value| &value[..value.len() - tail]);
    let mut starts = [start; 2];
    let mut ranges = [Vec::new(), Vec::new()];
    let rests = |starts: [usize; 2]| [0, 1].map(|side| &values[side][starts[side]..]);
    while rests(starts).iter().any(|rest| !rest.is_empty()) {
        let anchor = if ranges[0].len() < SHOWN_DIFFERENCES { next_anchor(rests(starts)) } else { None };
        let lengths = anchor.unwrap_or(rests(starts).map(<[u8]>::len));
        for side in [0, 1] {
            ranges[side].push(starts[side]..starts[side] + lengths[side]);
            starts[side] += lengths[side];
        }
        let [one, other] = rests(starts);
        let equal = equal_length(one.iter(), other.iter());
        starts = starts.map(|start| start + equal);
    }
    ranges
}

fn equal_length<'a>(one: impl Iterator<Item = &'a u8>, other: impl Iterator<Item = &'a u8>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count()
}

/// Returns the nearest offsets at which the values agree again.
fn next_anchor(values: [&[u8]; 2]) -> Option<[usize; 2]> {
    let mut seen = [HashMap::new(), HashMap::new()];
    for offset in 0..SEARCHED_BYTES.min(values[0].len().max(values[1].len())) {
        for side in [0, 1] {
            let Some(anchor) = values[side].get(offset..offset + ANCHOR_BYTES) else { continue };
            if let Some(&earlier) = seen[1 - side].get(anchor) {
                return Some(if side == 0 { [offset, earlier] } else { [earlier, offset] });
            }
            seen[side].entry(anchor).or_insert(offset);
        }
    }
    None
}

/// Quotes the parts of a value around its differences.
fn excerpt(value: &[u8], differences: &[Range<usize>]) -> String {
    if value.len() <= SHOWN_BYTES {
        return quoted_exactly(value);
    }
    let mut parts: Vec<Range<usize>> = Vec::new();
    for difference in differences.iter().take(SHOWN_DIFFERENCES) {
        let end = (difference.end + BYTES_AFTER).min(difference.start + SHOWN_BYTES);
        let part = whole_characters(value, difference.start.saturating_sub(BYTES_BEFORE)..end);
        match parts.last_mut() {
            Some(last) if part.start <= last.end => last.end = last.end.max(part.end),
            _ => parts.push(part),
        }
    }
    let mut text = String::new();
    for part in &parts {
        text += if part.start > 0 { "..." } else { "" };
        text += &quoted_exactly(&value[part.clone()]);
    }
    text += if parts.last().is_some_and(|last| last.end < value.len()) { "..." } else { "" };
    let is_shown =
        |range: &Range<usize>| parts.iter().any(|part| part.start <= range.start && range.end <= part.end);
    if !is_shown(&(0..value.len())) {
        let more = if differences.iter().all(is_shown) { "" } else { ", more differences" };
        let _ = write!(text, " [{} bytes{more}]", value.len());
    }
    text
}

/// Widens a range so that it splits no character of UTF-8, and ends within the value.
fn whole_characters(value: &[u8], range: Range<usize>) -> Range<usize> {
    const MAX_CONTINUATION_BYTES: usize = 3;
    let is_boundary = |at: &usize| value.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let start = (range.start.saturating_sub(MAX_CONTINUATION_BYTES)..=range.start).rfind(is_boundary);
    let end = (range.end..=range.end + MAX_CONTINUATION_BYTES).find(is_boundary);
    start.unwrap_or(range.start)..end.unwrap_or(range.end).min(value.len())
}

/// Quotes all bytes, and invalid UTF-8 as `\xNN`.
fn quoted_exactly(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        let valid = format!("{:?}", chunk.valid());
        text += &valid[1..valid.len() - 1];
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::logic::kv::quoted;

    fn pair(one: impl AsRef<[u8]>, other: impl AsRef<[u8]>) -> [String; 2] {
        quoted_pair(one.as_ref(), other.as_ref())
    }

    /// Returns 100 lines of settings, in which those with these numbers have this value.
    fn settings(numbers: &[usize], value: &str) -> String {
        let line = |n| format!("option_{n:02}={};", if numbers.contains(&n) { value } else { "off" });
        (0..100).map(line).collect()
    }

    #[test]
    fn short_and_equal_values_are_quoted_as_in_messages() {
        let long = [b'a'; SHOWN_BYTES + 1];
        for (one, other) in [(&b"a\n\"b"[..], &b""[..]), (&long[1..], b"a"), (&long, &long)] {
            assert_eq!(pair(one, other), [one, other].map(quoted));
        }
        assert!(quoted(&long).ends_with("...") && !quoted(&long[1..]).ends_with("..."));
    }

    #[test]
    fn invalid_text_is_told_apart() {
        assert_eq!(pair(b"\xff1", b"\xff2"), [r#""\xff1""#, r#""\xff2""#]);
        assert_eq!(quoted_value(b"\xfe"), r#""\xfe""#);
        assert_eq!(pair(b"a\xff", b"a\xfe"), [r#""a\xff""#, r#""a\xfe""#]);
        assert_eq!(pair(b"\xff", "\u{fffd}"), [r#""\xff""#, "\"\u{fffd}\""]);
    }

    #[test]
    fn a_difference_is_shown_with_its_context() {
        assert_eq!(
            pair(settings(&[], ""), settings(&[50], "yes!")),
            [
                r#"..."option_49=off;option_50=off;option_51=o"... [1400 bytes]"#,
                r#"..."option_49=off;option_50=yes!;option_51=o"... [1401 bytes]"#
            ]
        );
    }

    #[test]
    fn several_differences_are_shown_and_further_ones_are_announced() {
        let [_, three] = pair(settings(&[], ""), settings(&[0, 40, 99], "enabled"));
        let [_, four] = pair(settings(&[], ""), settings(&[0, 40, 70, 99], "enabled"));
        for (text, last, end) in
            [(three, 99, "\" [1412 bytes]"), (four, 70, "... [1416 bytes, more differences]")]
        {
            assert!(
                [0, 40, last].iter().all(|n| text.contains(&format!("option_{n:02}=enabled;"))),
                "{text}"
            );
            assert!(text.starts_with('"') && text.ends_with(end), "{text}");
        }
    }

    #[test]
    fn large_values_give_short_texts() {
        const MIB: usize = 1 << 20;
        let context = "a".repeat(BYTES_BEFORE);
        assert_eq!(
            pair(vec![b'a'; MIB], vec![b'a'; MIB + 1]),
            [format!("...\"{context}\" [1048576 bytes]"), format!("...\"{context}a\" [1048577 bytes]")]
        );
        let [unrelated, _] = pair(vec![b'a'; MIB], vec![b'b'; MIB]);
        assert_eq!(unrelated, format!("{} [1048576 bytes, more differences]", quoted(&[b'a'; 100])));
    }

    /// Generates a value from these pieces, and the same value after a few edits.
    fn versions(pieces: &[&'static [u8]]) -> impl Strategy<Value = [Vec<u8>; 2]> + use<> {
        let piece = select(pieces.to_vec());
        let edit = (any::<Index>(), 0..3_usize, vec(piece.clone(), 0..3));
        (vec(piece, 0..300), vec(edit, 1..6)).prop_map(|(one, edits)| {
            let mut other = one.clone();
            for (at, removed, added) in edits {
                let at = at.index(other.len() + 1);
                other.splice(at..other.len().min(at + removed), added);
            }
            [one.concat(), other.concat()]
        })
    }

    proptest! {
        #[test]
        fn different_values_never_look_equal(
            [one, other] in prop_oneof![
                versions(&[b"\xff", b"\xfe", b"\x80", "\u{fffd}".as_bytes()]),
                versions(&[b"a", b"a", b"a", b"a", b"b"]),
                versions(&[b"\"", b"...", b"\\", b"xff", b"\xff", b"\x1b[2J", b"\n", "\u{9b}\u{202e}".as_bytes()]),
            ]
        ) {
            let texts = pair(&one, &other);
            prop_assert_eq!(texts[0] == texts[1], one == other, "{:?}", texts);
            for text in texts {
                prop_assert!(!text.contains(|c: char| c.is_control() || c == '\u{202e}'), "{}", text);
                prop_assert!(text.len() < 2000, "{}", text);
            }
        }

        #[test]
        fn characters_are_not_split(
            [one, other] in versions(&["a", "é", "è", "語", "🦀", "🦁"].map(str::as_bytes))
        ) {
            prop_assume!(one != other);
            for text in pair(&one, &other) {
                prop_assert!(!text.contains(['\\', '\u{fffd}']), "{}", text);
            }
        }

        #[test]
        fn the_values_agree_outside_their_differences(values in versions(&[b"a", b"bc", b"def", b"ghij"])) {
            let ranges = differences(&values[0], &values[1]);
            let [one, other] = [0, 1].map(|side| {
                let mut rest = values[side].clone();
                for range in ranges[side].iter().rev() {
                    rest.drain(range.clone());
                }
                rest
            });
            prop_assert_eq!(one, other);
        }
    }
}
