//! Reads the standard error of a command: parses `reporter:` lines, and keeps the end of the rest.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use crate::engine::task::Control;
use crate::logic::counters::Counters;
use crate::logic::options::{EARLIER_LOG, LOG_BYTES};
use crate::logic::record::{STDERR_BYTES, TaskResult, keep_end};

/// Longer lines are processed in pieces of this size, in bytes.
const MAX_LINE_BYTES: u64 = 4 << 10;
const COUNTER_PREFIX: &[u8] = b"reporter:counter:";
const STATUS_PREFIX: &[u8] = b"reporter:status:";
/// The line with which the program of a job of functions says that it has processed all input.
const COMPLETE: &[u8] = b"reporter:status:complete\n";

/// What commands wrote to standard error besides the amounts that they added to counters.
#[derive(Debug, Default)]
pub(crate) struct Remarks {
    /// The amounts that they subtracted from counters.
    decrements: Counters,
    /// The end of the lines that are not for the reporter.
    pub(super) tail: String,
    /// Whether the command has reported that it is complete.
    pub(super) is_complete: bool,
}

impl Remarks {
    /// Adds the remarks of a later command.
    pub(super) fn append(&mut self, other: &Self) {
        self.decrements.merge(&other.decrements);
        if !self.tail.is_empty() && !other.tail.is_empty() {
            self.tail.push('\n');
        }
        self.tail.push_str(&other.tail);
        keep_end(&mut self.tail, STDERR_BYTES);
    }

    /// Completes the result of the attempt whose commands made them.
    pub(crate) fn add_to(&self, result: &mut TaskResult) {
        result.negative_counters = result.counters.subtract(&self.decrements);
        result.stderr.clone_from(&self.tail);
    }
}

/// Counts each read as progress, so that output without line ends counts, too.
struct Progressing<'a, R>(R, &'a Control);

impl<R: Read> Read for Progressing<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|_| self.1.step())
    }
}

/// Reads until all processes of the command have closed its standard error. Returns what it added to counters, and the
/// rest.
pub(super) fn read_stderr(stderr: impl Read, log: Option<PathBuf>, control: &Control) -> (Counters, Remarks) {
    let mut counters = Counters::default();
    let mut decrements = Counters::default();
    let mut unlogged = Vec::new();
    let mut tail = VecDeque::new();
    let mut stderr = BufReader::new(Progressing(stderr, control));
    let mut line = Vec::new();
    let mut is_complete = false;
    loop {
        line.clear();
        // The next read may wait for a command that hangs.
        if !stderr.buffer().contains(&b'\n') {
            flush_log(log.as_deref(), &mut unlogged);
        }
        let Ok(1..) = (&mut stderr).take(MAX_LINE_BYTES).read_until(b'\n', &mut line) else { break };
        is_complete |= line == COMPLETE;
        let counter = line.strip_prefix(COUNTER_PREFIX).map(String::from_utf8_lossy);
        if let Some((group, name, amount)) = counter.as_deref().and_then(parse_counter) {
            let size = u64::try_from(amount.unsigned_abs()).unwrap_or(u64::MAX);
            counters.add(group, name, if amount < 0 { 0 } else { size });
            if amount < 0 {
                decrements.add(group, name, size);
            }
        } else if !line.starts_with(STATUS_PREFIX) {
            unlogged.extend(&line);
            tail.extend(&line);
            let surplus = tail.len().saturating_sub(STDERR_BYTES);
            tail.drain(..surplus);
        }
    }
    flush_log(log.as_deref(), &mut unlogged);
    let tail: Vec<u8> = tail.into();
    let tail = String::from_utf8_lossy(&tail).trim_end().to_string();
    (counters, Remarks { decrements, tail, is_complete })
}

/// Moves lines to the log of the attempt, if the job keeps logs. The file exists only once there is something in it.
fn flush_log(path: Option<&Path>, lines: &mut Vec<u8>) {
    if let Some(path) = path
        && !lines.is_empty()
    {
        // A log is no reason to fail a task, and a worker may not have the directory.
        let _ = append_to_log(path, lines);
    }
    lines.clear();
}

fn append_to_log(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(bytes)?;
    if file.metadata()?.len() >= LOG_BYTES {
        fs::rename(path, path.with_extension(EARLIER_LOG))?;
    }
    Ok(())
}

/// Parses `group,name,amount`. The name may contain commas.
fn parse_counter(text: &str) -> Option<(&str, &str, i128)> {
    let (group, rest) = text.trim().split_once(',')?;
    let (name, amount) = rest.rsplit_once(',')?;
    Some((group, name, amount.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_parsed_and_other_lines_except_the_status_are_kept() {
        let control = Control::default();
        let text = "reporter:counter:g,n,2\nhello\nreporter:counter:g,n,3\nreporter:status:half way\n\
                    reporter:counter:g,n,x\nreporter:counter:g,a,b,1\nbye\n";
        let (counters, Remarks { tail, .. }) = read_stderr(text.as_bytes(), None, &control);
        assert_eq!((counters.get("g", "n"), counters.get("g", "a,b")), (5, 1));
        assert_eq!(tail, "hello\nreporter:counter:g,n,x\nbye");
        assert!(control.progress().steps > 0);
    }

    #[test]
    fn only_the_end_is_kept() {
        let text = "x".repeat(1 << 20) + "\nthe end\n";
        let (_, Remarks { tail, .. }) = read_stderr(text.as_bytes(), None, &Control::default());
        assert!(tail.len() <= STDERR_BYTES && tail.ends_with("x\nthe end"), "{tail}");
    }
}
