//! Divides large CSV files between their rows, by reading them while the job is planned.

use super::input;
use super::line_reader::{LineReader, LineRules, cannot_read};
use super::plan::MAX_SPLITS;
use super::task::Control;
use crate::logic::csv_split::{CsvSplit, Division, Search};
use crate::logic::failure::TaskFailure;
use crate::logic::job::Job;
use crate::logic::options::JobOptions;
use crate::logic::split::{Compression, FileRange, Format, InputFile};

/// The limit for a row of CSV counts characters.
const MAX_CHARACTER_BYTES: u32 = 4;

/// Returns the ranges that the mappers of a job with `whole_bytes` read. If the job divides CSV files, it gets the
/// descriptions of their parts.
pub(super) fn ranges(
    job: &mut Job,
    files: &[InputFile],
    part_bytes: u64,
    control: &Control,
) -> Result<Vec<FileRange>, String> {
    let files = files.iter().cloned().map(FileRange::from);
    let Some(mut rules) = job.options.csv_split.clone() else {
        return Ok(files.collect());
    };
    let options = JobOptions { encoding: job.options.encoding, cr_ends_lines: true, ..JobOptions::default() };
    let lines = LineRules::new(&options, job.limits.max_record_bytes.saturating_mul(MAX_CHARACTER_BYTES));
    let mut ranges = Vec::new();
    for file in files {
        let division = divide(&file, &rules, lines, part_bytes, control)?;
        ranges.extend(parts(&file, &division));
        if !division.starts.is_empty() {
            rules.files.insert(file.file, division);
        }
    }
    job.options.csv_split = Some(rules);
    Ok(ranges)
}

fn parts(file: &FileRange, division: &Division) -> impl Iterator<Item = FileRange> {
    let cuts = division.starts.iter().map(|(offset, _)| *offset);
    let bounds = std::iter::once(0).chain(cuts.clone()).zip(cuts.chain([file.length]));
    bounds.map(|(offset, end)| FileRange { offset, length: end - offset, ..file.clone() })
}

fn divide(
    file: &FileRange,
    rules: &CsvSplit,
    lines: LineRules<'_>,
    part_bytes: u64,
    control: &Control,
) -> Result<Division, TaskFailure> {
    if file.length <= part_bytes || file.compression != Compression::Plain {
        return Ok(Division::default());
    }
    let head = input::head(file, control).map_err(|error| cannot_read(&file.file, 0, &error))?;
    if Format::of(&file.file, &head) != Some(Format::Plain) {
        return Ok(Division::default());
    }
    let pass = |malformed| {
        let mut search = Search::new(rules, part_bytes, malformed);
        let mut reader = LineReader::open(file, lines, control)?;
        while let Some((offset, line)) = reader.next()? {
            search.read(offset, line);
            if search.parts() > MAX_SPLITS {
                let text = format!("{} has more than {MAX_SPLITS} splits; increase their size", file.file);
                return Err(TaskFailure::permanent(text));
            }
        }
        reader.finish()?;
        Ok(search.finish())
    };
    let division = pass(Vec::new())?;
    // A dialect may have kept a quote open for much of the file before it dropped out.
    let is_uneven = parts(file, &division).any(|part| part.length / 2 > part_bytes);
    if is_uneven && !division.malformed.is_empty() { pass(division.malformed) } else { Ok(division) }
}
