//! Formats what users or their programs wrote, so that it cannot control a terminal.

use std::fmt::Write as _;

/// The characters that [`escape`] keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Newlines and tabs, for a single value on a terminal.
    Lines,
    /// Neither newlines nor tabs, for a field in a line.
    Nothing,
}

/// Formats bytes as printable text. Backslashes, control characters and invalid UTF-8 are escaped as `\\`, `\n`, `\t`,
/// `\r` and `\xNN`. Different bytes give different texts, and no byte can control the terminal.
pub fn escape(bytes: &[u8], keep: Keep) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' | '\t' if keep == Keep::Lines => text.push(c),
                '\n' => text.push_str("\\n"),
                '\t' => text.push_str("\\t"),
                '\r' => text.push_str("\\r"),
                '\\' => text.push_str("\\\\"),
                c if c.is_control() => escape_raw(c.encode_utf8(&mut [0; 4]).as_bytes(), &mut text),
                c => text.push(c),
            }
        }
        escape_raw(chunk.invalid(), &mut text);
    }
    text
}

/// Escapes the control characters of a text that may contain what users or their programs wrote. Unlike [`escape`], it
/// keeps backslashes, so that commands and paths in a message can be copied.
pub fn printable(text: &str, keep: Keep) -> String {
    let parts: Vec<String> = text.split('\\').map(|part| escape(part.as_bytes(), keep)).collect();
    parts.join("\\")
}

fn escape_raw(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// Formats a name that a user or a program chose, for a part of a line.
pub fn field(name: &str) -> String {
    printable(name, Keep::Nothing)
}

/// Indents the lines of a message after the first, so that a name with a line end cannot pass for another message.
pub fn indented(message: &str) -> String {
    let mut lines = message.split('\n');
    let first = lines.next().unwrap_or_default().to_owned();
    lines.fold(first, |text, line| text + if line.starts_with(' ') { "\n" } else { "\n  " } + line)
}

/// Formats a message of several lines that contains such names.
pub fn message(text: &str) -> String {
    printable(&indented(text), Keep::Lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_is_unambiguous_and_has_no_control_characters() {
        assert_eq!(
            escape(b"a\\b\n\t\r\x1b[2J\xff\xc3\xa9", Keep::Nothing),
            "a\\\\b\\n\\t\\r\\x1b[2J\\xff\u{e9}"
        );
        assert_eq!(escape(b"a\n\tb\x07", Keep::Lines), "a\n\tb\\x07");
        assert_eq!(escape("\u{9b}".as_bytes(), Keep::Lines), "\\xc2\\x9b");
    }
}
