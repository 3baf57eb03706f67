//! Reads the lines of a file or a part of it.

use std::io::{self, Read};
use std::ops::Range;
use std::time::Instant;

use super::decompress;
use super::input::{self, ChangeDetector, OpenInput};
use super::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Limits;
use crate::logic::options::JobOptions;
use crate::logic::split::{Compression, FileRange, Format};
use crate::logic::text::Encoding;

/// The size of a read request in bytes.
const READ_BYTES: usize = 256 << 10;
/// The size of the prefix that decides a file's line ending: CR, if the prefix has a CR but no LF.
const LINE_END_BYTES: usize = 64 << 10;
/// For an error, the lines before a range are counted up to this offset.
const MAX_COUNTED_BYTES: u64 = 256 << 20;
/// A byte that UTF-8 never contains.
pub(super) const NOT_UTF8: u8 = 0xff;

/// The offset of a line, its text, and its line end.
type EndedLine<'a> = (u64, &'a [u8], &'static [u8]);
/// Where a line is in the buffer. `None`: it is in `decoded`.
type Place = Option<Range<usize>>;

/// What a mapper needs of its lines. In any case, a line that is converted must be valid in its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Bytes,
    /// ASCII must be written as in UTF-8. Other bytes do not matter.
    Ascii,
    Utf8,
    /// Like `Utf8`, but the caller checks each line, because it may skip those that are invalid.
    Rows,
}

/// How a file is divided into lines.
#[derive(Clone, Copy)]
pub(super) struct LineRules<'a> {
    pub(super) options: &'a JobOptions,
    /// Ends lines instead of LF and CR, unless it is empty. If two occurrences of it can overlap, only whole files can
    /// be read.
    pub(super) delimiter: &'a [u8],
    pub(super) max_line: usize,
    pub(super) content: Content,
}

impl<'a> LineRules<'a> {
    /// Returns rules for lines of bytes, without a delimiter.
    pub(super) fn new(options: &'a JobOptions, max_line: u32) -> Self {
        Self { options, delimiter: &[], max_line: max_line as usize, content: Content::Bytes }
    }
}

/// Reads the lines that begin in a range, and updates the progress of the task. Call [`finish`](Self::finish) after the
/// last line.
pub(super) struct LineReader<'a> {
    range: &'a FileRange,
    from: Box<dyn Read + Send + 'a>,
    changes: Option<ChangeDetector>,
    buffer: Vec<u8>,
    /// The first byte of the buffer that has not been returned yet.
    start: usize,
    filled: usize,
    /// The offset of `start` in the uncompressed file.
    offset: u64,
    /// The first offset after the range. Lines that begin here belong to the next one.
    end: u64,
    /// The number of lines that were returned.
    lines: u64,
    rules: LineRules<'a>,
    at_end_of_file: bool,
    /// Why a compressed file cannot be read to its end.
    damage: Option<String>,
    control: &'a Control,
    /// The progress of the task before this file, in bytes.
    done_before: u64,
    is_compressed: bool,
    encoding: Encoding,
    /// Whether the next line needs nothing but the search for its LF. It keeps everything below out of the loop over
    /// ordinary lines.
    is_simple: bool,
    /// The length of the byte order mark before the next line.
    mark: usize,
    /// Lines with their offsets that are returned first, in reverse order: the header of the file, or a sample.
    queued: Vec<(u64, Vec<u8>)>,
    /// The last line, unless it is returned from the buffer.
    decoded: Vec<u8>,
    /// The line end of the last line. Only set if a CR ends lines.
    line_end: &'static [u8],
    cr_ends_lines: bool,
    /// Whether the reader continues beyond its range up to an LF. It does if it has found out that a CR ends lines,
    /// because the readers of the other ranges do not know that.
    reads_up_to_lf: bool,
    checks_utf8: bool,
}

impl<'a> LineReader<'a> {
    /// Opens a file, reads its first bytes, and moves to the first line of the range. This and all reads return soon
    /// after the task is cancelled.
    pub(super) fn open(
        range: &'a FileRange,
        rules: LineRules<'a>,
        control: &'a Control,
    ) -> Result<Self, TaskFailure> {
        let mut records = Self::open_file(range, rules, control)
            .map_err(|error| cannot_read(&range.file, range.offset, &error))?;
        if range.offset == 0 {
            records.inspect_start()?;
        } else {
            // The line that contains the character before the range belongs to the previous range.
            records.skip_line()?;
        }
        Ok(records)
    }

    /// Opens a file at its start, or at the last code unit that begins before the range, or the length of the delimiter
    /// before the range.
    fn open_file(range: &'a FileRange, rules: LineRules<'a>, control: &'a Control) -> io::Result<Self> {
        let LineRules { options, delimiter, .. } = rules;
        let end = range.offset.saturating_add(range.length);
        let (from, changes, format, encoding, offset) = if range.offset == 0 {
            let OpenInput { reader, changes } = input::open(range, control)?;
            let (format, from) = decompress::open(&range.file, reader)?;
            (from, changes, format, options.encoding.unwrap_or_default(), 0)
        } else {
            // The first bytes of an object cost a request.
            let needs_head = options.has_new_formats || input::local_path(&range.file).is_some();
            let head = if needs_head { input::head(range, control)? } else { Vec::new() };
            let format = Format::of(&range.file, &head).ok_or_else(|| decompress::unsupported(&head))?;
            let mark = if delimiter.is_empty() { Encoding::of_mark(&head) } else { None };
            let encoding = mark.map_or(options.encoding.unwrap_or_default(), |(encoding, _)| encoding);
            let before = range.offset.saturating_sub(delimiter.len().max(1) as u64);
            let offset = before - before % encoding.width() as u64;
            let aligned = FileRange { offset: offset + 1, length: end - (offset + 1), ..range.clone() };
            let OpenInput { reader, changes } = input::open(&aligned, control)?;
            (reader, changes, format, encoding, offset)
        };
        // An older planner may have divided a compressed file that it did not recognize. The first part reads it all.
        let end = match format {
            Format::Plain => end,
            _ if range.offset == 0 => u64::MAX,
            _ => range.offset,
        };
        let buffer = READ_BYTES.min(usize::try_from(end - range.offset).unwrap_or(READ_BYTES));
        Ok(Self {
            range,
            from,
            changes,
            buffer: vec![0; buffer.max(4 << 10)],
            start: 0,
            filled: 0,
            offset,
            end,
            lines: 0,
            rules,
            at_end_of_file: false,
            damage: None,
            control,
            done_before: control.progress().bytes,
            is_compressed: format != Format::Plain,
            encoding,
            is_simple: false,
            mark: 0,
            queued: Vec::new(),
            decoded: Vec::new(),
            line_end: b"",
            cr_ends_lines: options.cr_ends_lines || rules.content == Content::Rows,
            reads_up_to_lf: false,
            checks_utf8: rules.content == Content::Utf8 && !options.allows_invalid_text,
        })
    }

    /// Finds out the encoding and the line end from the first uncompressed bytes.
    fn inspect_start(&mut self) -> Result<(), TaskFailure> {
        while self.filled < Compression::HEAD as usize && !self.at_end_of_file {
            self.fill()?;
        }
        let head = &self.buffer[..self.filled.min(Compression::HEAD as usize)];
        if Format::binary_records(head).is_some() {
            let problem = input::unsupported_format(head);
            return Err(TaskFailure::permanent(format!("the content of {} {problem}", self.range.file)));
        }
        if self.is_compressed && Format::of_head(head) != Some(Format::Plain) {
            return Err(TaskFailure::permanent(format!(
                "{} contains an archive or another compressed file; unpack it",
                self.range.file
            )));
        }
        match Encoding::of_mark(head) {
            Some((encoding, _)) if encoding != Encoding::Utf8 && !self.rules.delimiter.is_empty() => {}
            Some(found) => (self.encoding, self.mark) = found,
            None => {}
        }
        if !self.rules.delimiter.is_empty() {
            return Ok(());
        }
        let first_end = loop {
            let head = &self.buffer[..self.filled.min(LINE_END_BYTES)];
            let found = self.encoding.find_line_end(head, 0, self.cr_ends_lines, false);
            if found.is_ok() || self.at_end_of_file || self.filled >= LINE_END_BYTES {
                break found;
            }
            self.fill()?;
        };
        let head = &self.buffer[..self.filled.min(LINE_END_BYTES)];
        // In UTF-16 that is not decoded, a zero byte precedes or follows the line end.
        let first_line = &head[..first_end.as_ref().map_or(head.len(), |end| head.len().min(end.end + 1))];
        let needs_text = self.rules.content != Content::Bytes && !self.rules.options.allows_invalid_text;
        if needs_text && self.encoding.width() == 1 && first_line.contains(&0) {
            return Err(TaskFailure::permanent(format!(
                "{}, line 1: the file has zero bytes; if it is text in UTF-16, use `--encoding {}`; read a binary file \
                 with map_file, or as it is with --allow-invalid-text",
                self.range.file,
                if memchr::memchr(0, head).is_some_and(|at| at % 2 == 0) { "utf-16be" } else { "utf-16le" }
            )));
        }
        let options = self.rules.options;
        if let Ok(end) = &first_end
            && needs_text
            && options.framed_input
            && !options.lines_are_records
            && self.encoding.find_line_end(head, 0, true, true).is_ok_and(|first| first.end < end.end)
        {
            return Err(TaskFailure::permanent(format!(
                "{}, line 1: the file has both CR and LF; if both end lines, use `--cr-ends-lines`, and otherwise \
                 `--allow-invalid-text`",
                self.range.file
            )));
        }
        if first_end.is_err() && !self.cr_ends_lines {
            self.cr_ends_lines = self.encoding.find_line_end(head, 0, true, true).is_ok();
            self.reads_up_to_lf = self.cr_ends_lines;
        }
        Ok(())
    }

    /// If the rules ask for it, returns the first line of the file before the lines of the range, unless it is one of
    /// them. It is not counted.
    pub(super) fn repeat_header(&mut self) -> Result<(), TaskFailure> {
        if self.rules.options.header && self.range.offset > 0 {
            let first = self.first_line_of_file()?;
            self.queued.extend(first.map(|line| (0, line)));
        }
        Ok(())
    }

    fn first_line_of_file(&self) -> Result<Option<Vec<u8>>, TaskFailure> {
        let start = FileRange { offset: 0, length: 1, ..self.range.clone() };
        let rules = LineRules { delimiter: &[], ..self.rules };
        let mut first = LineReader::open(&start, rules, self.control)?;
        Ok(first.next()?.map(|(_, line)| line.to_vec()))
    }

    /// Returns the next line in UTF-8 without its line ending, and its offset. Returns `None` after the last line of
    /// the range.
    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<(u64, &[u8])>, TaskFailure> {
        if !self.is_simple {
            return self.next_in_general();
        }
        if self.offset >= self.end {
            return Ok(None);
        }
        let mut searched = 0;
        let length = loop {
            let unread = &self.buffer[self.start..self.filled];
            if let Some(length) = memchr::memchr(b'\n', &unread[searched..]) {
                break searched + length;
            }
            searched = unread.len();
            if self.at_end_of_file {
                // At the damage of a file, the last line is incomplete.
                if searched == 0 || self.damage.is_some() {
                    return Ok(None);
                }
                break searched;
            }
            if searched > self.rules.max_line {
                return Err(self.too_long());
            }
            self.fill()?;
        };
        if length > self.rules.max_line {
            return Err(self.too_long());
        }
        let line = self.start..self.start + length;
        let offset = self.offset;
        self.start = (line.end + 1).min(self.filled);
        self.offset += (self.start - line.start) as u64;
        self.lines += 1;
        self.control.step();
        let line = &self.buffer[line];
        if self.checks_utf8 && str::from_utf8(line).is_err() {
            return Err(self.failure_at(offset, &self.why_not_text()));
        }
        Ok(Some((offset, line.trim_suffix(b"\r"))))
    }

    /// Like [`next`](Self::next), and also returns the line end. It is only known if a CR ends lines.
    pub(super) fn next_with_end(&mut self) -> Result<Option<EndedLine<'_>>, TaskFailure> {
        let Some((offset, line)) = self.find_next()? else { return Ok(None) };
        Ok(Some((offset, self.line(line), self.line_end)))
    }

    /// Like [`next`](Self::next), for the first line, and for all encodings and line ends.
    #[inline(never)]
    fn next_in_general(&mut self) -> Result<Option<(u64, &[u8])>, TaskFailure> {
        let Some((offset, line)) = self.find_next()? else { return Ok(None) };
        let line = self.line(line);
        if self.checks_utf8 && str::from_utf8(line).is_err() {
            return Err(self.failure_at(offset, &self.why_not_text()));
        }
        Ok(Some((offset, line)))
    }

    fn line(&self, place: Place) -> &[u8] {
        place.map_or(&self.decoded, |place| &self.buffer[place])
    }

    /// Returns the offset of the next line and its place.
    fn find_next(&mut self) -> Result<Option<(u64, Place)>, TaskFailure> {
        if let Some((offset, line)) = self.queued.pop() {
            self.decoded = line;
            return Ok(Some((offset, None)));
        }
        if self.offset >= self.end && !(self.reads_up_to_lf && self.line_end == b"\r") {
            return Ok(None);
        }
        let Some(ending) = self.find_line_end()? else { return Ok(None) };
        let mut line = self.start + std::mem::take(&mut self.mark)..self.start + ending.start;
        self.line_end = match &self.buffer[line.end..self.start + ending.end] {
            [] => b"",
            end if end.len() > self.encoding.width() => b"\r\n",
            end if end.contains(&b'\r') => b"\r",
            _ => b"\n",
        };
        let offset = self.offset;
        self.advance(ending.end);
        self.lines += 1;
        self.control.step();
        if !self.rules.delimiter.is_empty() {
            return Ok(Some((offset, Some(line))));
        }
        if self.encoding == Encoding::Utf8 {
            self.is_simple = !self.cr_ends_lines;
            line.end -= usize::from(self.buffer[line.clone()].ends_with(b"\r"));
            return Ok(Some((offset, Some(line))));
        }
        let (text, is_valid) = self.encoding.decode(&self.buffer[line]);
        text.trim_suffix('\r').as_bytes().clone_into(&mut self.decoded);
        match self.rules.content {
            _ if is_valid || self.rules.options.allows_invalid_text => {}
            Content::Rows => self.decoded.push(NOT_UTF8),
            _ => return Err(self.failure_at(offset, &self.why_not_text())),
        }
        Ok(Some((offset, None)))
    }

    /// Returns the problem of an invalid line, with the remedy.
    pub(super) fn why_not_text(&self) -> String {
        let remedy = match self.encoding {
            _ if self.rules.options.streaming.is_some() => "repair the line",
            Encoding::Utf8 => {
                "if all files of the job have another encoding, name it, as in `--encoding latin1` for Latin-1 and \
                 Windows-1252; otherwise convert this one with iconv, or read it as it is with --allow-invalid-text"
            }
            _ => "check --encoding, or let --allow-invalid-text replace what is invalid",
        };
        format!("this is not text in {}; {remedy}", self.encoding.name())
    }

    /// Returns a failure that names the last line, which is at this offset.
    #[cold]
    pub(super) fn failure_at(&self, offset: u64, problem: &str) -> TaskFailure {
        let place = match self.line_number(offset) {
            Some(number) => format!("line {number}"),
            None => format!("the line at byte {offset}"),
        };
        TaskFailure::permanent(format!("{}, {place}: {problem}", self.range.file))
    }

    fn line_number(&self, offset: u64) -> Option<u64> {
        if self.range.offset == 0 {
            return Some(self.lines);
        }
        let before = FileRange { offset: 0, length: offset, ..self.range.clone() };
        let options = JobOptions { allows_invalid_text: true, ..self.rules.options.clone() };
        let rules = LineRules { options: &options, ..self.rules };
        let mut reader =
            (offset <= MAX_COUNTED_BYTES).then(|| LineReader::open(&before, rules, self.control))?.ok()?;
        while reader.next().ok()?.is_some() {}
        Some(reader.lines + 1)
    }

    /// Reads until the buffer has a whole line. Returns where its line ending is, counted from its start.
    fn find_line_end(&mut self) -> Result<Option<Range<usize>>, TaskFailure> {
        let mut searched = self.mark;
        let ending = loop {
            let unread = &self.buffer[self.start..self.filled];
            match self.search(unread, searched) {
                Ok(ending) => break ending,
                Err(next) => searched = next,
            }
            if self.at_end_of_file {
                if unread.len() == self.mark || self.damage.is_some() {
                    return Ok(None);
                }
                break unread.len()..unread.len();
            }
            if searched > self.rules.max_line {
                return Err(self.too_long());
            }
            self.fill()?;
        };
        if ending.start > self.rules.max_line { Err(self.too_long()) } else { Ok(Some(ending)) }
    }

    /// Returns the first line ending at or after `from`, or else where the search must continue with more bytes.
    #[inline]
    fn search(&self, unread: &[u8], from: usize) -> Result<Range<usize>, usize> {
        let delimiter = self.rules.delimiter;
        if delimiter.is_empty() {
            return self.encoding.find_line_end(unread, from, self.cr_ends_lines, self.at_end_of_file);
        }
        match memchr::memmem::find(&unread[from..], delimiter) {
            Some(at) => Ok(from + at..from + at + delimiter.len()),
            None => Err(unread.len().saturating_sub(delimiter.len() - 1).max(from)),
        }
    }

    /// Completes reading. If the file is damaged, the lines before the damage were returned, and this describes the
    /// damage.
    ///
    /// # Errors
    /// If the file changed while it was read.
    pub(super) fn finish(mut self) -> Result<Option<String>, TaskFailure> {
        if let Some(changes) = &mut self.changes {
            changes.check().map_err(|error| cannot_read(&self.range.file, self.offset, &error))?;
        }
        Ok(self.damage)
    }

    /// Returns the offset of the next line.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the number of lines that were returned.
    pub(super) fn lines(&self) -> u64 {
        self.lines
    }

    /// Reads only the lines that begin in the next `bytes` bytes.
    pub(super) fn limit_bytes(&mut self, bytes: u64) {
        let limit = self.offset.saturating_add(bytes);
        self.reads_up_to_lf &= limit >= self.range.version.size;
        self.end = self.end.min(limit);
    }

    /// Reads the range to its end, or until the deadline, and keeps evenly spaced lines of about `bytes` bytes. The
    /// reader then returns only these lines. The first line is always among them, because it may be a header.
    pub(super) fn thin_out(&mut self, bytes: u64, deadline: Instant) -> Result<(), TaskFailure> {
        // With some overhead, so that empty lines cannot fill the memory.
        let size = |line: &[u8]| line.len() as u64 + 8;
        let mut kept: Vec<(u64, Vec<u8>)> = Vec::new();
        let mut kept_bytes = 0;
        let mut stride = 1;
        for number in 0_u64.. {
            let Some((offset, line)) = self.next()? else { break };
            if number & (stride - 1) != 0 {
                continue;
            }
            kept_bytes += size(line);
            kept.push((offset, line.to_vec()));
            if kept_bytes > bytes && kept.len() > 1 {
                kept = kept.into_iter().step_by(2).collect();
                kept_bytes = kept.iter().map(|(_, line)| size(line)).sum();
                stride *= 2;
            }
            if stride > 1 && Instant::now() >= deadline {
                break;
            }
        }
        kept.reverse();
        self.queued = kept;
        self.is_simple = false;
        self.reads_up_to_lf = false;
        self.limit_bytes(0);
        Ok(())
    }

    fn skip_line(&mut self) -> Result<(), TaskFailure> {
        loop {
            let unread = &self.buffer[self.start..self.filled];
            match self.search(unread, 0) {
                Ok(ending) => break self.advance(ending.end),
                Err(_) if self.at_end_of_file => break self.advance(unread.len()),
                Err(searched) => self.advance(searched),
            }
            self.fill()?;
        }
        Ok(())
    }

    fn advance(&mut self, bytes: usize) {
        self.start += bytes;
        self.offset += bytes as u64;
    }

    fn fill(&mut self) -> Result<(), TaskFailure> {
        self.control.check()?;
        let FileRange { file, offset, length, .. } = self.range;
        // The size of uncompressed data is unknown, so it counts at most as much as the range.
        let done = self.offset.saturating_sub(*offset).min(*length);
        self.control.set_done(self.done_before + done);
        self.buffer.copy_within(self.start..self.filled, 0);
        self.filled -= self.start;
        self.start = 0;
        if self.filled == self.buffer.len() {
            let max_buffer = self.rules.max_line + self.rules.delimiter.len() + READ_BYTES;
            self.buffer.resize((2 * self.filled).min(max_buffer), 0);
        }
        let read = loop {
            match self.from.read(&mut self.buffer[self.filled..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        let offset = self.offset + self.filled as u64;
        let read = match read {
            Err(error) if self.is_compressed && input::is_damage(&error) => {
                self.damage = Some(describe_damage(file, offset, &error));
                0
            }
            read => read.map_err(|error| cannot_read(file, offset, &error))?,
        };
        self.filled += read;
        self.at_end_of_file = read == 0;
        Ok(())
    }

    fn too_long(&self) -> TaskFailure {
        let max_line = self.rules.max_line;
        let line = &self.buffer[self.start..self.filled.min(self.start + max_line)];
        let has_cr = !self.cr_ends_lines && self.encoding.find_line_end(line, 0, true, false).is_ok();
        let hint = if has_cr { "if CR is the line end of the file, use --cr-ends-lines; " } else { "" };
        TaskFailure::permanent(format!(
            "{}: the line at byte {} is longer than {max_line} bytes; {hint}{}",
            self.range.file,
            self.offset,
            Limits::record_remedy(max_line)
        ))
    }
}

pub(super) fn cannot_read(file: &str, offset: u64, error: &io::Error) -> TaskFailure {
    if let Some(failure) = input::task_failure_in(error) {
        return failure.clone();
    }
    let message = format!("cannot read {file} at byte {offset}: {error}");
    // The file existed when the job was planned, so its mount may return.
    let may_pass = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref().is_some_and(|error: &io::Error| {
            error.raw_os_error().is_some()
                && !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::IsADirectory)
        })
    };
    if input::causes(error).any(may_pass) {
        TaskFailure::machine(message)
    } else {
        TaskFailure::permanent(message)
    }
}

fn describe_damage(file: &str, offset: u64, error: &io::Error) -> String {
    let is_end = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref().is_some_and(|error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof)
    };
    if input::causes(error).any(is_end) {
        return format!(
            "{file} is damaged: it ends within compressed data, after {offset} uncompressed bytes"
        );
    }
    // The outer errors only name the parts of the decoder.
    let reason = input::causes(error).last().expect("the first cause is the error itself");
    format!("{file} is damaged after {offset} uncompressed bytes: {reason}")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;
    use crate::logic::failure::Cause;
    use crate::logic::split::cut;

    fn lines(range: &FileRange, max_line: u32) -> Result<Vec<(u64, Vec<u8>)>, TaskFailure> {
        lines_with(range, &JobOptions::default(), max_line)
    }

    fn lines_with(
        range: &FileRange,
        options: &JobOptions,
        max_line: u32,
    ) -> Result<Vec<(u64, Vec<u8>)>, TaskFailure> {
        let control = Control::default();
        let mut records = LineReader::open(range, LineRules::new(options, max_line), &control)?;
        let mut found = Vec::new();
        while let Some((offset, line)) = records.next()? {
            found.push((offset, line.to_vec()));
        }
        assert_eq!(records.finish()?, None);
        Ok(found)
    }

    /// Divides a file into ranges of this size.
    fn ranges(path: &Path, size: u64) -> Vec<FileRange> {
        let inputs = [path.to_str().expect("UTF-8").to_string()];
        let splits = cut(&input::find(&inputs, &[]).expect("readable").files, size, 1);
        splits.iter().flat_map(|split| split.ranges()).collect::<Result<_, _>>().expect("valid")
    }

    /// Returns the lines of a text and their offsets.
    fn expected(text: &[u8]) -> Vec<(u64, Vec<u8>)> {
        let mut offset = 0;
        let pieces = text.split_inclusive(|byte| *byte == b'\n').map(|line| {
            let start = offset;
            offset += line.len() as u64;
            let line = line.trim_suffix(b"\n");
            (start, line.trim_suffix(b"\r").to_vec())
        });
        pieces.collect()
    }

    proptest! {
        #[test]
        fn every_line_belongs_to_exactly_one_range(
            text in proptest::collection::vec(prop_oneof![Just(b'\n'), Just(b'\r'), any::<u8>()], 0..300),
            size in 1u64..60,
        ) {
            let file = tempfile::NamedTempFile::new().expect("a file");
            // The first bytes must not look like those of a compressed file.
            let text = [&b"text\n"[..], &text].concat();
            std::fs::write(file.path(), &text).expect("written");
            let mut found = Vec::new();
            for part in ranges(file.path(), size) {
                found.extend(lines(&part, 1024).expect("readable"));
            }
            prop_assert_eq!(found, expected(&text));
        }

        #[test]
        fn encodings_and_line_ends_do_not_depend_on_the_ranges(
            // These characters contain the bytes of LF and CR.
            text in "[a\r\n\u{a00}\u{100}\u{d0a}\u{1000a}]{0,60}",
            encoding in 0..5,
            cr_ends_lines: bool,
            size in 1u64..40,
        ) {
            let marked = format!("\u{feff}{text}");
            let bytes: Vec<u8> = match encoding {
                0 => marked.into_bytes(),
                1 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                2 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                3 => marked.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect(),
                _ => marked.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect(),
            };
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(file.path(), bytes).expect("written");
            let options = JobOptions { cr_ends_lines, ..JobOptions::default() };
            let parts = ranges(file.path(), size);
            let found = parts.iter().flat_map(|part| lines_with(part, &options, 1024).expect("readable"));
            let splits_at_cr = cr_ends_lines || !text.contains('\n');
            let text = if splits_at_cr { text.replace("\r\n", "\n").replace('\r', "\n") } else { text };
            let expected: Vec<_> = expected(text.as_bytes()).into_iter().map(|(_, line)| line).collect();
            prop_assert_eq!(found.map(|(_, line)| line).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_compressed_file_that_an_older_planner_has_divided_is_read_once() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let frame = zstd::encode_all(&b"one\ntwo\nthree\n"[..], 1).expect("no I/O error in memory");
        std::fs::write(file.path(), [&b"\x50\x2a\x4d\x18\0\0\0\0"[..], &frame].concat()).expect("written");
        let whole = FileRange { compression: Compression::Plain, ..ranges(file.path(), 1).remove(0) };
        let parts = [(0, 10), (10, whole.length - 10)];
        let parts = parts.map(|(offset, length)| FileRange { offset, length, ..whole.clone() });
        let found = parts.map(|part| lines(&part, 1024).expect("readable"));
        assert_eq!(found, [expected(b"one\ntwo\nthree\n"), Vec::new()]);
    }

    #[test]
    fn a_file_that_changes_while_it_is_read_is_an_error() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = "some words\n".repeat(100_000);
        std::fs::write(file.path(), &text).expect("written");
        let range = ranges(file.path(), u64::MAX).remove(0);
        let control = Control::default();
        let read = |change: &dyn Fn()| {
            let options = JobOptions::default();
            let mut records =
                LineReader::open(&range, LineRules::new(&options, 1024), &control).expect("it is unchanged");
            change();
            while records.next().expect("readable").is_some() {}
            records.finish()
        };
        assert_eq!(read(&|| ()), Ok(None));
        let failure = read(&|| std::fs::write(file.path(), &text[..500_000]).expect("written"));
        let failure = failure.expect_err("it is shorter");
        assert!(failure.message.contains("changed during the job") && failure.cause == Cause::Permanent);
    }

    #[test]
    fn a_zstd_file_with_a_large_window_is_not_called_damaged() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        // The header of a frame with a window of 256 MiB, and an empty last block.
        std::fs::write(file.path(), [0x28, 0xb5, 0x2f, 0xfd, 0, 18 << 3, 1, 0, 0]).expect("written");
        let range = ranges(file.path(), u64::MAX).remove(0);
        let failure = lines(&range, 1024).expect_err("the window is too large");
        assert!(failure.message.contains("window of more than 128 MiB"), "{failure}");
    }

    #[test]
    fn damage_is_described_without_the_parts_of_the_decoder() {
        let text: String = (0..10_000).map(|n| format!("line {n}\n")).collect();
        let mut whole = zstd::encode_all(text.as_bytes(), 1).expect("no I/O error in memory");
        whole.truncate(whole.len() / 2);
        for (bytes, expected) in [
            (&whole[..], "it ends within compressed data, after "),
            (b"some plain text", "after 0 uncompressed bytes: Unknown frame descriptor"),
        ] {
            let file = tempfile::Builder::new().suffix(".zst").tempfile().expect("a file");
            std::fs::write(file.path(), bytes).expect("written");
            let (range, control) = (ranges(file.path(), u64::MAX).remove(0), Control::default());
            let options = JobOptions::default();
            let mut records =
                LineReader::open(&range, LineRules::new(&options, 1024), &control).expect("readable");
            while records.next().expect("damage is not an error here").is_some() {}
            let damage = records.finish().expect("unchanged").expect("it is damaged");
            assert!(damage.contains(expected), "{damage}");
        }
    }

    #[test]
    fn lines_may_be_longer_than_the_buffer() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let long = vec![b'x'; 3 * READ_BYTES];
        std::fs::write(file.path(), [&b"a\n"[..], &long, b"\nb"].concat()).expect("written");
        let range = ranges(file.path(), u64::MAX).remove(0);
        let found = lines(&range, 3 * READ_BYTES as u32).expect("readable");
        let lengths: Vec<(u64, usize)> = found.iter().map(|(offset, line)| (*offset, line.len())).collect();
        assert_eq!(lengths, [(0, 1), (2, 3 * READ_BYTES), (3 + 3 * READ_BYTES as u64, 1)]);

        let failure = lines(&range, 3 * READ_BYTES as u32 - 1).expect_err("too long");
        assert!(failure.message.contains("the line at byte 2 is longer than"), "{failure}");
    }
}
