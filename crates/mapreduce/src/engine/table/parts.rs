//! Divides CSV files between their rows. Only a reader from the start of a file knows whether a line end is between
//! quotes, so the planner reads each file that it divides.

use super::records::{failure, open, read_layout};
use super::row::Parser;
use crate::engine::input::local_path;
use crate::engine::plan::MAX_SPLITS;
use crate::engine::task::Control;
use crate::logic::failure::TaskFailure;
use crate::logic::job::Job;
use crate::logic::python::TableRules;
use crate::logic::split::{Compression, FileRange, InputFile};

/// A smaller file is only divided on request, because a task reads it in about a second.
const MIN_DIVIDED_BYTES: u64 = 8 << 20;
/// The maximum number of undivided files whose layout the planner checks, so that a job fails at its start.
const CHECKED_FILES: usize = 1000;

/// Returns the ranges that the mappers read, and the rules with the parts of the divided files.
pub(crate) fn divide(
    job: &Job,
    rules: &TableRules,
    files: &[InputFile],
    part_bytes: u64,
    slots: u32,
    control: &Control,
) -> Result<(Vec<FileRange>, TableRules), TaskFailure> {
    let total: u64 = files.iter().map(|file| file.version.size).sum();
    // Reading a file twice is not worthwhile if the other files keep all slots busy meanwhile.
    let min_bytes = match rules.divides_all || job.limits.split_bytes.is_some() {
        true => part_bytes,
        false => part_bytes.max(MIN_DIVIDED_BYTES).max(total / (2 * u64::from(slots.max(1)))),
    };
    let mut divided = rules.clone();
    let mut ranges = Vec::new();
    let files = files.iter().filter(|file| file.version.size > 0).cloned().map(FileRange::from);
    for (number, file) in files.enumerate() {
        if file.length <= min_bytes || file.compression != Compression::Plain || job.options.whole_files {
            if number < CHECKED_FILES && local_path(&file.file).is_some() {
                read_layout(&file.file, &mut open(&file, job, control)?, job, rules)?;
            }
            ranges.push(file);
            continue;
        }
        let starts = find_starts(&file, job, rules, part_bytes, control)?;
        let cuts = starts.iter().map(|(offset, _)| *offset);
        let bounds = std::iter::once(0).chain(cuts.clone()).zip(cuts.chain([file.length]));
        ranges.extend(bounds.map(|(offset, end)| FileRange { offset, length: end - offset, ..file.clone() }));
        divided.parts.insert(file.file, starts);
    }
    Ok((ranges, divided))
}

/// Returns the offset and the line at which each part but the first begins. The first part contains the sample.
fn find_starts(
    file: &FileRange,
    job: &Job,
    rules: &TableRules,
    part_bytes: u64,
    control: &Control,
) -> Result<Vec<(u64, u64)>, TaskFailure> {
    let path = &file.file;
    let mut lines = open(file, job, control)?;
    let (sample, layout) = read_layout(path, &mut lines, job, rules)?;
    let max_bytes = job.limits.max_record_bytes as usize;
    let mut parser = Parser::new(layout.dialect);
    let read = |parser: &mut Parser, number, line: &[u8], end| {
        let problem = match parser.is_plain(line) {
            true => None,
            false if parser.push(number, line, end) => layout.wrong_quotes(&parser.row),
            false => (parser.row.bytes() > max_bytes).then(|| layout.open_quote(&parser.row, max_bytes)),
        };
        let is_fatal = |is_local: bool| !is_local || job.options.max_bad_records.is_none();
        problem
            .filter(|problem| is_fatal(problem.is_local))
            .map_or(Ok(()), |problem| Err(failure(path, &problem)))
    };
    for line in sample.lines.iter().filter(|line| line.number >= layout.body_line) {
        read(&mut parser, line.number, &line.text, line.end)?;
    }
    let mut starts = Vec::new();
    let mut next_start = part_bytes;
    let mut number = sample.next_line;
    let mut was_filled = false;
    while let Some((offset, line, end)) = lines.next_with_end()? {
        // The meaning of a row can depend on a blank row before or after it.
        let is_filled = line.iter().any(u8::is_ascii_alphanumeric) || !line.is_ascii();
        if offset >= next_start && is_filled && was_filled && !parser.is_open() {
            starts.push((offset, number));
            next_start = offset.saturating_add(part_bytes);
            if starts.len() > MAX_SPLITS {
                let text = format!("{path} has more than {MAX_SPLITS} splits; increase their size");
                return Err(TaskFailure::permanent(text));
            }
        }
        read(&mut parser, number, line, end)?;
        was_filled = is_filled;
        number += 1;
    }
    if parser.is_open() {
        return Err(failure(path, &layout.open_quote(&parser.row, max_bytes)));
    }
    lines.finish()?;
    Ok(starts)
}
