//! Priorities for systemd's journal, which reads them from a prefix such as `<4>` on each line.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use tracing::Level;

/// Whether a stream goes to the journal. That `JOURNAL_STREAM` is set is not enough, because child processes inherit it
/// even if their output is redirected.
pub(crate) fn receives(stream: &impl AsFd) -> bool {
    let Ok(journal) = std::env::var("JOURNAL_STREAM") else { return false };
    let found = stream.as_fd().try_clone_to_owned().and_then(|copy| File::from(copy).metadata());
    found.is_ok_and(|found| journal == format!("{}:{}", found.dev(), found.ino()))
}

/// Puts the priority before each line.
pub(crate) fn with_priority(level: Level, text: &[u8]) -> Vec<u8> {
    let prefix = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    lines(text).flat_map(|line| [&prefix[..], line]).collect::<Vec<_>>().concat()
}

/// Reverses [`with_priority`].
pub(crate) fn without_priority(text: &[u8]) -> Vec<u8> {
    let rests = lines(text).map(|line| match line {
        [b'<', _, b'>', rest @ ..] => rest,
        line => line,
    });
    rests.collect::<Vec<_>>().concat()
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// Prints a message to standard error, with its priority if that is the journal.
pub(crate) fn print(level: Level, message: &str) -> io::Result<()> {
    let text = format!("{message}\n").into_bytes();
    let text = if receives(&io::stderr()) { with_priority(level, &text) } else { text };
    io::Write::write_all(&mut io::stderr(), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_the_priority_whatever_it_begins_with() {
        let marked = with_priority(Level::WARN, b"first\n<0>second\n");
        assert_eq!(marked, b"<4>first\n<4><0>second\n");
        assert_eq!(without_priority(&marked), b"first\n<0>second\n");
    }
}
