//! Shows the output of all node processes on one stream, with the node's name before each line.

use std::io::{self, Write};
use std::time::Duration;

use crate::logic::ids::NodeId;
use crate::node::process::background_writer::BackgroundWriter;

/// The process that a line comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    Launcher,
    Node(NodeId),
    Follower,
}

/// Writes lines without blocking. If the stream is stalled and too many lines are queued, lines are dropped and
/// counted.
#[derive(Clone, Debug)]
pub struct Console {
    writer: BackgroundWriter,
    colours: bool,
}

impl Console {
    /// Starts the thread that writes. It ends once all clones are dropped and everything is written.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(out: impl Write + Send + 'static, colours: bool) -> io::Result<Self> {
        let describe_dropped = move |dropped| {
            let text = format!("({dropped} lines were dropped because this output was blocked)");
            render(Source::Launcher, text.as_bytes(), colours)
        };
        Ok(Self { writer: BackgroundWriter::start("console", out, describe_dropped)?, colours })
    }

    /// Writes a line, which need not be UTF-8.
    pub(super) fn write(&self, source: Source, line: &[u8]) {
        self.writer.put(render(source, line, self.colours));
    }

    /// Writes a line of the launcher itself.
    pub fn say(&self, text: &str) {
        self.write(Source::Launcher, text.as_bytes());
    }

    /// Waits until all lines are written. Returns `false` if that takes longer than `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        self.writer.flush(timeout)
    }
}

fn render(source: Source, line: &[u8], colours: bool) -> Vec<u8> {
    // Nodes are green, yellow, blue, magenta, cyan in turn; the others are bold.
    let (name, colour) = match source {
        Source::Launcher => ("up".to_owned(), 1),
        Source::Node(node) => (node.to_string(), 32 + node.0.wrapping_sub(1) % 5),
        Source::Follower => ("archive".to_owned(), 1),
    };
    let mut bytes = if colours {
        format!("\x1b[{colour}m{name} |\x1b[0m ").into_bytes()
    } else {
        format!("{name} | ").into_bytes()
    };
    bytes.extend_from_slice(line);
    bytes.push(b'\n');
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(colours: bool) -> String {
        let lines =
            [render(Source::Node(NodeId(2)), b"hello", colours), render(Source::Launcher, b"bye", colours)];
        String::from_utf8(lines.concat()).expect("text")
    }

    #[test]
    fn every_line_names_its_node() {
        assert_eq!(rendered(false), "n2 | hello\nup | bye\n");
        assert_eq!(rendered(true), "\x1b[33mn2 |\x1b[0m hello\n\x1b[1mup |\x1b[0m bye\n");
    }
}
