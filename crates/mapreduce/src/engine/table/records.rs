//! Reads the records of a CSV file, or of a part of it.

use std::rc::Rc;

use super::columns::Fields;
use super::layout::{Layout, Problem};
use super::row::{Parser, Row};
use super::sample::Sample;
use crate::engine::line_reader::{Content, LineReader, LineRules};
use crate::engine::task::{Control, RunningTask};
use crate::logic::counters::{BAD_RECORD, Counters, SKIPPED_BAD_RECORDS, TASK};
use crate::logic::failure::TaskFailure;
use crate::logic::job::Job;
use crate::logic::python::TableRules;
use crate::logic::split::FileRange;

/// A job stores the names of about this many skipped records, from all its tasks together.
const STORED_NAMES: u64 = 10_000;
/// The name of a counter has 128 bytes, and must also hold the line and the problem.
const NAMED_PATH_BYTES: usize = 64;

/// Takes a row, and its fields unless it is a list.
pub(crate) type Each<'a> = &'a mut dyn FnMut(&Row, Option<&Rc<Fields>>) -> Result<(), TaskFailure>;

pub(super) fn failure(path: &str, Problem { line, what, details, is_local }: &Problem) -> TaskFailure {
    let skip = if *is_local { "; to leave out up to N such rows, use --skip-bad-records N" } else { "" };
    TaskFailure::permanent(format!("{path}, line {line}: {what}{details}{skip}"))
}

/// Opens a whole file to read its rows.
pub(super) fn open<'a>(
    file: &'a FileRange,
    job: &'a Job,
    control: &'a Control,
) -> Result<LineReader<'a>, TaskFailure> {
    let rules =
        LineRules { content: Content::Rows, ..LineRules::new(&job.options, job.limits.max_record_bytes) };
    LineReader::open(file, rules, control)
}

/// Reads the first lines of a file, and decides how it is read.
pub(super) fn read_layout(
    path: &str,
    lines: &mut LineReader<'_>,
    job: &Job,
    rules: &TableRules,
) -> Result<(Sample, Layout), TaskFailure> {
    let sample = Sample::read(lines, rules.header_line.unwrap_or(0))?;
    let layout = Layout::find(path, &sample, rules);
    let may_skip =
        |line| job.options.max_bad_records.is_some() && layout.as_ref().is_ok_and(|it| line >= it.body_line);
    let invalid = sample.lines.iter().find(|line| str::from_utf8(&line.text).is_err());
    match invalid.filter(|line| !job.options.allows_invalid_text && !may_skip(line.number)) {
        Some(line) => {
            Err(TaskFailure::permanent(format!("{path}, line {}: {}", line.number, lines.why_not_text())))
        }
        None => Ok((sample, layout.map_err(|problem| failure(path, &problem))?)),
    }
}

/// Reads the tables of a map task.
pub(crate) struct Tables<'a> {
    task: &'a RunningTask<'a>,
    rules: &'a TableRules,
    /// The number and the names of the skipped rows.
    pub(crate) counters: Counters,
}

/// The state of the reader of one range.
struct Table<'a> {
    path: &'a str,
    layout: Layout,
    parser: Parser,
    /// Whether a line of the current row is not valid text.
    is_invalid: bool,
    follows_blank: bool,
    /// A row that waits, because it is a problem if no other follows.
    total: Option<(Row, Problem)>,
    why_not_text: String,
}

impl<'a> Tables<'a> {
    pub(crate) fn new(task: &'a RunningTask<'a>, rules: &'a TableRules) -> Self {
        let mut counters = Counters::default();
        if task.options.max_bad_records.is_some() {
            counters.count(SKIPPED_BAD_RECORDS, 0);
        }
        Self { task, rules, counters }
    }

    /// Calls `each` for the records of a range, whose lines are `lines`.
    pub(crate) fn read(
        &mut self,
        range: &FileRange,
        lines: &mut LineReader<'_>,
        each: Each<'_>,
    ) -> Result<(), TaskFailure> {
        let job = &self.task.setup.job;
        let path = &range.file;
        let mut parts = self.rules.parts.get(path).into_iter().flatten();
        let (mut sample, layout) = if range.offset == 0 {
            read_layout(path, lines, job, self.rules)?
        } else {
            let file = FileRange { offset: 0, length: range.version.size, ..range.clone() };
            read_layout(path, &mut open(&file, job, self.task.control)?, job, self.rules)?
        };
        if let Some((_, line)) = parts.find(|(offset, _)| *offset == range.offset) {
            sample = Sample { next_line: *line, ..Sample::default() };
        }
        sample.lines.retain(|line| line.number >= layout.body_line);
        let mut table = Table {
            path,
            parser: Parser::new(layout.dialect),
            layout,
            is_invalid: false,
            follows_blank: false,
            total: None,
            why_not_text: lines.why_not_text(),
        };
        for line in &sample.lines {
            self.push(&mut table, line.number, &line.text, line.end, each)?;
        }
        let mut number = sample.next_line;
        while let Some((_, line, end)) = lines.next_with_end()? {
            self.push(&mut table, number, line, end, each)?;
            number += 1;
        }
        if table.parser.is_open() {
            return Err(failure(path, &table.layout.open_quote(&table.parser.row, usize::MAX)));
        }
        match table.total.take() {
            Some((_, problem)) if range.offset + range.length >= range.version.size => {
                self.skip(path, &problem)
            }
            Some((row, _)) => emit(&mut table.layout, &row, each),
            None => Ok(()),
        }
    }

    fn push(
        &mut self,
        table: &mut Table<'_>,
        number: u64,
        line: &[u8],
        end: &[u8],
        each: Each<'_>,
    ) -> Result<(), TaskFailure> {
        let Table { path, layout, parser, is_invalid, follows_blank, total, why_not_text } = table;
        *is_invalid |=
            !line.is_ascii() && !self.task.options.allows_invalid_text && str::from_utf8(line).is_err();
        if !parser.push(number, line, end) {
            let max_bytes = self.task.setup.job.limits.max_record_bytes as usize;
            let is_too_long = parser.row.bytes() > max_bytes;
            return if is_too_long {
                Err(failure(path, &layout.open_quote(&parser.row, max_bytes)))
            } else {
                Ok(())
            };
        }
        let row = &mut parser.row;
        let mut is_marked = false;
        if std::mem::take(is_invalid) {
            let (what, remedy) = why_not_text.split_once("; ").expect("it has a remedy");
            return self.skip(path, &Problem { is_local: true, ..Problem::of_file(row.line, what, remedy) });
        }
        if row.has_quoted_cell {
            if let Some(problem) = layout.wrong_quotes(row) {
                return self.skip(path, &problem);
            }
            layout.unescape(row);
            is_marked = layout.is_marked(row);
        }
        let is_blank = row.is_blank();
        if is_blank && !is_marked {
            // In a table of one column, `""` is the only way to write an empty value.
            let is_value = row.has_quoted_cell
                && layout.header.as_ref().is_none_or(|it| it.row.len() == 1)
                && row.len() == 1;
            if line.is_empty() || !(is_value || self.rules.keeps_blank_rows) {
                *follows_blank = true;
                return Ok(());
            }
        }
        // What follows a total may be a note, too.
        let is_set_apart = std::mem::take(follows_blank) || total.is_some();
        let mut as_total = None;
        if let Some(header) = layout.header.as_ref().filter(|_| !self.rules.keeps_all_rows && !is_blank) {
            // A single column may have its own name as a value.
            if row.repeats(&header.row) && (row.has_mark || (header.row.width() > 1 && !is_marked)) {
                return Ok(());
            }
            if let Some(problem) = header.doubt(row, end, is_set_apart) {
                return self.skip(path, &problem);
            }
            as_total = header.total(row).filter(|_| !layout.is_part && !is_marked);
        }
        if let Some((earlier, _)) = total.take() {
            emit(layout, &earlier, each)?;
        }
        match as_total {
            Some(problem) => *total = Some((row.clone(), problem)),
            None => emit(layout, row, each)?,
        }
        Ok(())
    }

    /// Counts and names a bad row, or fails. The coordinator applies the limit to the sum of all tasks.
    #[cold]
    fn skip(&mut self, path: &str, problem: &Problem) -> Result<(), TaskFailure> {
        let limit = self.task.options.max_bad_records.filter(|_| problem.is_local);
        let limit = limit.ok_or_else(|| failure(path, problem))?;
        let skipped = self.counters.get(TASK, SKIPPED_BAD_RECORDS);
        if skipped == limit {
            let Problem { line, what, details, .. } = problem;
            return Err(TaskFailure::permanent(format!(
                "{path}, line {line}: {what}{details}\nthe job may skip only {limit} bad records; repair them, or \
                 increase --skip-bad-records"
            )));
        }
        self.counters.count(SKIPPED_BAD_RECORDS, 1);
        if skipped < (STORED_NAMES / u64::from(self.task.setup.maps)).max(1) {
            let start = path.ceil_char_boundary(path.len().saturating_sub(NAMED_PATH_BYTES));
            let dots = if start > 0 { "..." } else { "" };
            self.counters.add(
                BAD_RECORD,
                &format!("{dots}{}, line {}: {}", &path[start..], problem.line, problem.what),
                1,
            );
        }
        Ok(())
    }
}

fn emit(layout: &mut Layout, row: &Row, each: Each<'_>) -> Result<(), TaskFailure> {
    each(row, layout.header.as_mut().map(|header| header.columns.fields_of(row)))
}
