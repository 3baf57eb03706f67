//! Carries the values of keys from the mappers to the reducers, without decoding them.
//!
//! A mapper writes lists with three items for each key: the text by which it is sorted, the key itself, and a list of
//! values. The key is `None` if it is the text without its first character. Keys and values that are not plain are
//! `bytes` with a pickle. The engine cuts the values into pairs:
//!
//! ```text
//! key     the text
//! value   whether a value is a pickle u8 | number of values u16 | length of the key u32 | key | values
//! ```
//!
//! A reducer gets frames that each hold a list of tuples: the key of the first pair, a list of values, and flags.

use std::io::{self, BufRead, BufReader, Read, Write};

use super::marshal::{self, BYTES, INT, LIST, NONE, STRING, TUPLE, push_head, push_sized, read_head};
use crate::engine::groups::Pairs;
use crate::engine::sink::Sink;
use crate::engine::stream::write_frame;
use crate::engine::task::RunningTask;
use crate::logic::counters::{MAP_OUTPUT_RECORDS, TASK};
use crate::logic::failure::TaskFailure;
use crate::logic::job::Limits;

const READ_BYTES: usize = 64 << 10;
/// The size of a pair with several values. Each takes at least a byte, so their number fits into the head.
const PAIR_BYTES: usize = 32 << 10;
const HEAD_BYTES: usize = 7;
/// The size at which a frame ends after a key.
const FRAME_BYTES: usize = 64 << 10;
/// The size at which the values of a key continue in another frame.
const CHUNK_BYTES: usize = 512 << 10;
/// The flags, as the runner's `values.py` names them.
const HAS_PICKLES: usize = 1;
const CONTINUES: usize = 2;

/// Passes the output of a mapper to a sink.
pub(crate) fn read_groups(
    from: impl Read,
    task: &RunningTask<'_>,
    out: &mut impl Sink,
) -> Result<(), TaskFailure> {
    let max_bytes = task.setup.job.limits.max_record_bytes as usize;
    let mut from = BufReader::with_capacity(READ_BYTES, from);
    let mut reader = GroupReader { task, max_bytes, text: Vec::new(), pair: Vec::new(), uncounted: 0 };
    let mut read = || -> io::Result<()> {
        while !from.fill_buf()?.is_empty() {
            for _ in 0..read_head(&mut from, LIST)? / 3 {
                reader.read_group(&mut from, out)?;
            }
        }
        Ok(())
    };
    match read().map_err(io::Error::downcast::<TaskFailure>) {
        Ok(()) => out.counter(TASK, MAP_OUTPUT_RECORDS, reader.uncounted),
        Err(Ok(failure)) => return Err(failure),
        // The mapper has not reported that it is complete, and its exit tells why.
        Err(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
        Err(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
            let remedy = Limits::record_remedy(max_bytes);
            return Err(TaskFailure::permanent(format!(
                "map yielded a pair of more than {max_bytes} bytes; {remedy}"
            )));
        }
        Err(Err(error)) => {
            return Err(TaskFailure::function(format!("cannot read the pairs of map: {error}")));
        }
    }
    Ok(())
}

struct GroupReader<'a> {
    task: &'a RunningTask<'a>,
    max_bytes: usize,
    text: Vec<u8>,
    pair: Vec<u8>,
    /// The sink counts pairs, and so misses this many values.
    uncounted: u64,
}

impl GroupReader<'_> {
    fn read_group(&mut self, from: &mut impl BufRead, out: &mut impl Sink) -> io::Result<()> {
        let length = read_head(from, STRING)?;
        let room = self.max_bytes.checked_sub(length).ok_or(io::ErrorKind::FileTooLarge)?;
        self.text.resize(length, 0);
        from.read_exact(&mut self.text)?;
        self.pair.clear();
        self.pair.resize(HEAD_BYTES, 0);
        marshal::copy(from, &mut self.pair, room)?;
        let start = self.pair.len();
        self.pair[3..HEAD_BYTES].copy_from_slice(&((start - HEAD_BYTES) as u32).to_le_bytes());
        // The ranges of a sample depend on how often each key occurs.
        let wanted = if self.task.sample_deadline.is_some() { 0 } else { room.min(start + PAIR_BYTES) };
        let mut count = 0;
        let mut has_pickles = false;
        for _ in 0..read_head(from, LIST)? {
            let mut end = self.pair.len();
            marshal::copy(from, &mut self.pair, end + room.saturating_sub(start))?;
            if self.pair.len() > wanted && count > 0 {
                self.push(end, std::mem::take(&mut count), std::mem::take(&mut has_pickles), out)?;
                self.pair.drain(start..end);
                end = start;
            }
            has_pickles |= self.pair[end] == BYTES;
            count += 1;
        }
        if count > 0 { self.push(self.pair.len(), count, has_pickles, out) } else { Ok(()) }
    }

    fn push(&mut self, end: usize, count: u16, has_pickles: bool, out: &mut impl Sink) -> io::Result<()> {
        self.pair[0] = has_pickles.into();
        self.pair[1..3].copy_from_slice(&count.to_le_bytes());
        self.uncounted += u64::from(count) - 1;
        self.task.control.step();
        out.push(&self.text, &self.pair[..end]).map_err(io::Error::other)
    }
}

/// Writes the input of a reducer. Returns by how many the values outnumber the pairs.
pub(crate) fn write_groups(
    pairs: &mut impl Pairs,
    task: &RunningTask<'_>,
    to: &mut dyn Write,
) -> io::Result<u64> {
    let mut frame = Vec::new();
    let mut groups = 0;
    let mut text = Vec::new();
    let mut uncounted = 0;
    while let Some((next, value)) = pairs.peek() {
        next.clone_into(&mut text);
        push_head(&mut frame, TUPLE, 3);
        match divide(value)?.key {
            [NONE] => push_sized(&mut frame, STRING, text.get(1..).unwrap_or_default()),
            key => frame.extend_from_slice(key),
        }
        push_head(&mut frame, LIST, 0);
        let start = frame.len();
        let mut count = 0;
        let mut flags = 0;
        while let Some((_, value)) = pairs.peek().filter(|(key, _)| *key == text) {
            if frame.len() - start >= CHUNK_BYTES {
                flags |= CONTINUES;
                break;
            }
            let pair = divide(value)?;
            frame.extend_from_slice(pair.values);
            count += u32::from(pair.count);
            uncounted += u64::from(pair.count.saturating_sub(1));
            flags |= if pair.has_pickles { HAS_PICKLES } else { 0 };
            pairs.advance().map_err(io::Error::other)?;
            task.control.step();
        }
        frame[start - 4..start].copy_from_slice(&count.to_le_bytes());
        push_head(&mut frame, INT, flags);
        groups += 1;
        if frame.len() >= FRAME_BYTES || pairs.peek().is_none() {
            let mut head = Vec::new();
            push_head(&mut head, LIST, std::mem::take(&mut groups));
            write_frame("", &[&head, &frame], to)?;
            frame.clear();
        }
    }
    Ok(uncounted)
}

/// The parts of the value of a pair.
struct Pair<'a> {
    has_pickles: bool,
    count: u16,
    key: &'a [u8],
    values: &'a [u8],
}

fn divide(value: &[u8]) -> io::Result<Pair<'_>> {
    let divided =
        value.split_first_chunk::<HEAD_BYTES>().and_then(|(&[flag, low, high, length @ ..], rest)| {
            let (key, values) = rest.split_at_checked(u32::from_le_bytes(length) as usize)?;
            Some(Pair { has_pickles: flag != 0, count: u16::from_le_bytes([low, high]), key, values })
        });
    divided.ok_or_else(|| io::Error::other(TaskFailure::permanent("a map task has written an invalid pair")))
}
