//! Lets a listing succeed although it contains keys that `object_store` cannot represent: keys with an empty segment
//! (`a//b`), a `.` or `..` segment, or a control character. `object_store` fails the whole listing at the first such
//! key, so this module inserts a mark into these keys before the server's response is parsed.

use std::sync::LazyLock;

use regex::{Captures, Regex};

/// Marks a part of a key that cannot be read. Unicode reserves this code point for such uses within a program.
const MARK: &str = "\u{fdd0}";

/// Matches a key in a listing: `Key` in S3 and Google Cloud, `Name` in Azure, and `Prefix` for a directory.
static KEY: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("<(Key|Name|Prefix)>([^<]*)<").expect("a regular expression"));
/// A control character in XML.
static CONTROL: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?i)[\x00-\x1f\x7f]|&#0*([12]?[0-9]|3[01]|127);|&#x0*(1?[0-9a-f]|7f);")
        .expect("a regular expression")
});

/// Returns a marked key or URL with its marks removed, or `None` if it has no marks.
pub fn unreadable(key: &str) -> Option<String> {
    key.contains(MARK).then(|| key.replace(MARK, ""))
}

/// Marks the keys in the XML of a listing.
pub(crate) fn mark_keys(listing: &str) -> String {
    let mark_key = |element: &Captures<'_>| {
        let key = CONTROL.replace_all(&element[2], format!("{MARK}\u{fffd}"));
        // A key that ends with a slash stands for a directory.
        let mark_part = |part: &str| match part.trim_end_matches('/') {
            "" | "." | ".." => format!("{MARK}{part}"),
            _ => part.to_owned(),
        };
        format!("<{}>{}<", &element[1], key.split_inclusive('/').map(mark_part).collect::<String>())
    };
    KEY.replace_all(listing, mark_key).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_cannot_be_read_are_marked() {
        let marked = |key: &str| mark_keys(&format!("<Key>{key}</Key>")).replace(MARK, "!");
        for key in ["a/b", "a/", "a/.b/c..", "a&amp;b&#32;&#x20;&#100;"] {
            assert_eq!(marked(key), format!("<Key>{key}</Key>"));
        }
        for (key, expected) in [
            ("a//b", "a/!/b"),
            ("/a//", "!/a/!/"),
            ("a/../b", "a/!../b"),
            ("a\tb&#xA;&#13;", "a!\u{fffd}b!\u{fffd}!\u{fffd}"),
        ] {
            assert_eq!(marked(key), format!("<Key>{expected}</Key>"));
        }
    }
}
