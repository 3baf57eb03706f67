//! Shows the output of all node processes on one stream, with the node's name before each line.

use std::io::{self, Write};
use std::time::Duration;

use crate::logic::ids::NodeId;
use crate::node::process::background_writer::BackgroundWriter;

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
            render(None, text.as_bytes(), colours)
        };
        Ok(Self { writer: BackgroundWriter::start("console", out, describe_dropped)?, colours })
    }

    /// Writes a line, which need not be UTF-8, of this node; `None` for the launcher itself.
    pub(super) fn write(&self, node: Option<NodeId>, line: &[u8]) {
        self.writer.put(render(node, line, self.colours));
    }

    /// Writes a line of the launcher itself.
    pub fn say(&self, text: &str) {
        self.write(None, text.as_bytes());
    }

    /// Waits until all lines are written. Returns `false` if that takes longer than `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        self.writer.flush(timeout)
    }
}

fn render(node: Option<NodeId>, line: &[u8], colours: bool) -> Vec<u8> {
    let name = node.map_or("up".to_string(), |node| node.to_string());
    let mut bytes = if colours {
        // Green, yellow, blue, magenta, cyan in turn; the launcher is bold.
        let colour = node.map_or(1, |node| 32 + node.0.wrapping_sub(1) % 5);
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
        let lines = [render(Some(NodeId(2)), b"hello", colours), render(None, b"bye", colours)];
        String::from_utf8(lines.concat()).expect("text")
    }

    #[test]
    fn every_line_names_its_node() {
        assert_eq!(rendered(false), "n2 | hello\nup | bye\n");
        assert_eq!(rendered(true), "\x1b[33mn2 |\x1b[0m hello\n\x1b[1mup |\x1b[0m bye\n");
    }
}
