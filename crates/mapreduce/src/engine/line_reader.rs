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
use crate::logic::reading::{
    FILES_LIKE_UTF16, FILES_WITH_CR, LINES_NOT_UTF8, LINES_WITH_INVALID_CHARACTERS, LINES_WITH_OPEN_QUOTE,
    PARTS_WITHOUT_HEADER, is_header,
};
use crate::logic::split::{Compression, FileRange, Format};
use crate::logic::text::{Encoding, looks_like_utf16};

/// The size of a read request in bytes.
const READ_BYTES: usize = 256 << 10;

/// How a file is divided into lines.
#[derive(Clone, Copy)]
pub(super) struct LineRules<'a> {
    pub(super) options: &'a JobOptions,
    /// Ends lines instead of LF and CR, unless it is empty. If two occurrences of it can overlap, only whole files can
    /// be read.
    pub(super) delimiter: &'a [u8],
    pub(super) max_line: usize,
}

impl<'a> LineRules<'a> {
    /// Returns rules without a delimiter.
    pub(super) fn new(options: &'a JobOptions, max_line: u32) -> Self {
        Self { options, delimiter: &[], max_line: max_line as usize }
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
    doubts: Doubts,
}

/// Signs that the lines are not those that the user expects.
#[derive(Default)]
struct Doubts {
    first_line_has_cr: bool,
    looks_like_utf16: bool,
    invalid_lines: u64,
    lines_not_utf8: u64,
    lines_with_open_quote: u64,
    /// Whether this range was read without the header of its file. `None` until that has been checked.
    lacks_header: Option<bool>,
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
            doubts: Doubts::default(),
        })
    }

    /// Finds out the encoding from the first uncompressed bytes.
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
            None => self.doubts.looks_like_utf16 = self.encoding.width() == 1 && looks_like_utf16(head),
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
        Ok(Some((offset, line.trim_suffix(b"\r"))))
    }

    /// Like [`next`](Self::next), for the first line, and for all encodings and line ends.
    #[inline(never)]
    fn next_in_general(&mut self) -> Result<Option<(u64, &[u8])>, TaskFailure> {
        if let Some((offset, line)) = self.queued.pop() {
            self.decoded = line;
            return Ok(Some((offset, &self.decoded)));
        }
        if self.offset >= self.end {
            return Ok(None);
        }
        let Some(ending) = self.find_line_end()? else { return Ok(None) };
        let line = self.start + std::mem::take(&mut self.mark)..self.start + ending.start;
        let offset = self.offset;
        self.advance(ending.end);
        self.lines += 1;
        self.control.step();
        if !self.rules.delimiter.is_empty() {
            return Ok(Some((offset, &self.buffer[line])));
        }
        self.is_simple = self.encoding == Encoding::Utf8 && !self.rules.options.cr_ends_lines;
        let mut line = &self.buffer[line];
        if self.encoding != Encoding::Utf8 {
            self.decoded.clear();
            self.doubts.invalid_lines += u64::from(!self.encoding.decode(line, &mut self.decoded));
            line = &self.decoded;
        }
        let line = line.trim_suffix(b"\r");
        self.doubts.first_line_has_cr |= offset == 0 && line.contains(&b'\r');
        Ok(Some((offset, line)))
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
        let LineRules { options, delimiter, .. } = self.rules;
        if delimiter.is_empty() {
            return self.encoding.find_line_end(unread, from, options.cr_ends_lines, self.at_end_of_file);
        }
        match memchr::memmem::find(&unread[from..], delimiter) {
            Some(at) => Ok(from + at..from + at + delimiter.len()),
            None => Err(unread.len().saturating_sub(delimiter.len() - 1).max(from)),
        }
    }

    /// Notes how a function that takes each of these lines for a record of text may be wrong.
    pub(super) fn doubt_records(&mut self, lines: &[u8]) {
        let count = |is_doubtful: fn(&&[u8]) -> bool| {
            lines.split(|it| *it == b'\n').filter(is_doubtful).count() as u64
        };
        if str::from_utf8(lines).is_err() {
            self.doubts.lines_not_utf8 += count(|line| str::from_utf8(line).is_err());
        }
        // The last suffix may be that of a compression.
        let is_named = |suffix| self.range.file.rsplit('.').take(2).any(|it| it.eq_ignore_ascii_case(suffix));
        if is_named("csv") && lines.contains(&b'"') {
            self.doubts.lines_with_open_quote +=
                count(|line| memchr::memchr_iter(b'"', line).count() % 2 == 1);
        }
        let is_table = is_named("csv") || is_named("tsv");
        if self.doubts.lacks_header.is_none()
            && is_table
            && self.range.offset > 0
            && !self.rules.options.header
        {
            let row = lines.split(|it| *it == b'\n').next().unwrap_or_default();
            // A warning is not worth the failure of a task.
            let first = self.first_line_of_file().ok().flatten();
            self.doubts.lacks_header =
                Some(first.is_some_and(|first| is_header(&first, row, is_named("tsv"))));
        }
    }

    /// Returns the counters, with their amounts, of what the user should be warned about.
    pub(super) fn doubts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let Doubts { first_line_has_cr, looks_like_utf16, invalid_lines, .. } = self.doubts;
        let all = [
            // In UTF-16 that is not decoded, a zero byte stands between CR and LF.
            (FILES_WITH_CR, u64::from(first_line_has_cr && !looks_like_utf16)),
            (FILES_LIKE_UTF16, u64::from(looks_like_utf16)),
            (LINES_WITH_INVALID_CHARACTERS, invalid_lines),
            (LINES_NOT_UTF8, self.doubts.lines_not_utf8),
            (LINES_WITH_OPEN_QUOTE, self.doubts.lines_with_open_quote),
            (PARTS_WITHOUT_HEADER, u64::from(self.doubts.lacks_header == Some(true))),
        ];
        all.into_iter().filter(|(_, amount)| *amount > 0)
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
        self.end = self.end.min(self.offset.saturating_add(bytes));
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
        let LineRules { options, max_line, .. } = self.rules;
        let line = &self.buffer[self.start..self.filled.min(self.start + max_line)];
        let has_cr = !options.cr_ends_lines && self.encoding.find_line_end(line, 0, true, false).is_ok();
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
            let text = [&b"text"[..], &text].concat();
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
            let text = if cr_ends_lines { text.replace("\r\n", "\n").replace('\r', "\n") } else { text };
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
