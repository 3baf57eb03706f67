//! Runs map tasks.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::builtin;
use super::collector::Collector;
use super::function::{Mapper, Record, TaskContext};
use super::input;
use super::line_reader::{Content, LineReader, LineRules};
use super::part_writer::PartWriter;
use super::python::RowWriter;
use super::sink::{Emitter, Sink};
use super::stream::{Command, source, write_file};
use super::table::Tables;
use super::task::{Control, Env, RunningTask, Task, TaskOutput, catch};
use crate::logic::counters::{Counters, MAP_INPUT_BYTES, MAP_INPUT_RECORDS, TASK};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Function, Role};
use crate::logic::problems::FileProblems;
use crate::logic::python::TableRules;
use crate::logic::split::{FileRange, Split};

/// Runs a map task, and blocks the current thread. In a job without reducers, the lines of the mapper are written in
/// order, to a file of the job's output.
///
/// # Errors
/// If the task failed. The cause tells the coordinator what to do.
pub fn run_map(task: &Task, split: &Split, env: &Env, control: &Control) -> Result<TaskOutput, TaskFailure> {
    let task = &RunningTask::new(task, &env.functions, control)?;
    let locate = |failure| locate(task, split, failure);
    control.expect_bytes(split.length);
    let (mut output, damaged) = if task.setup.is_map_only() {
        let sink = PartWriter::create(task, &env.attempts).map_err(locate)?;
        let mut out = MapOutput { sink, task, split };
        let damaged = run_mapper(task, split, &mut out, u64::MAX)?;
        (out.sink.finish(control).map_err(locate)?, damaged)
    } else {
        let memory = env.memory_bytes.saturating_sub(input::memory(split));
        let sink = Collector::new(task, &env.scratch, memory).map_err(locate)?;
        let mut out = MapOutput { sink, task, split };
        let damaged = run_mapper(task, split, &mut out, u64::MAX)?;
        (out.sink.finish().map_err(locate)?, damaged)
    };
    control.set_done(split.length);
    output.result.damaged = damaged;
    control.remarks.lock().add_to(&mut output.result);
    Ok(output)
}

/// Adds the input to the failures of a sink, which does not know it. Readers and mappers name it themselves.
struct MapOutput<'a, S> {
    sink: S,
    task: &'a RunningTask<'a>,
    split: &'a Split,
}

impl<S: Sink> Sink for MapOutput<'_, S> {
    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        self.sink.push(key, value).map_err(|failure| locate(self.task, self.split, failure))
    }

    #[inline]
    fn push_number(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        self.sink.push_number(key, number).map_err(|failure| locate(self.task, self.split, failure))
    }

    fn counter(&mut self, group: &str, name: &str, amount: u64) {
        self.sink.counter(group, name, amount);
    }
}

#[cold]
fn locate(task: &RunningTask<'_>, split: &Split, mut failure: TaskFailure) -> TaskFailure {
    let job = &task.setup.job;
    let function = match &job.combiner {
        Some(combiner) if task.has_combiner_failed.load(Ordering::Relaxed) => combiner,
        _ => &job.mapper,
    };
    if failure.cause != Cause::Cancelled {
        // The command of a job with frames is Quorate's own, and would tell the user nothing.
        if !task.options.framed_input {
            failure.message += &format!("\n  function: {function}");
        }
        failure.message += &format!("\n  input: {split}");
    }
    failure
}

/// Runs the mapper of a task on each file of its split, or on the first `max_bytes` bytes of the split. Returns the
/// damaged files that were read up to the damage.
pub(super) fn run_mapper(
    task: &RunningTask<'_>,
    split: &Split,
    out: &mut impl Sink,
    max_bytes: u64,
) -> Result<FileProblems, TaskFailure> {
    let (counters, damaged) = match &task.setup.job.mapper {
        Function::Builtin { name, args } => read_split(task, split, max_bytes, &mut |range, records| {
            let mapper = task.functions.make_mapper(name, args)?;
            run_function(mapper, task, range, records, out)
        })?,
        Function::Command { line } if task.options.has_one_mapper() => {
            let first = split.ranges().flatten().next();
            let command = Command { role: Role::Mapper, line, task, range: first.as_ref(), position: 0 };
            let mut summary = Summary::default();
            let mut feed = |stdin: &mut dyn Write| {
                if task.options.whole_bytes {
                    summary.0.count(MAP_INPUT_BYTES, write_files(task, split, max_bytes, stdin)?);
                    return Ok(());
                }
                if let Some(rules) = task.options.table() {
                    summary = write_tables(task, rules, split, max_bytes, stdin).map_err(io::Error::other)?;
                    return Ok(());
                }
                let read = read_split(task, split, max_bytes, &mut |range, records| {
                    // Any other error means that the command has stopped reading.
                    let error = command.write_records(range, records, stdin).err();
                    error.as_ref().and_then(input::task_failure_in).cloned().map_or(Ok(()), Err)
                });
                summary = read.map_err(io::Error::other)?;
                Ok(())
            };
            command.run(&mut feed, out).map_err(|failure| locate(task, split, failure))?;
            summary
        }
        Function::Command { line } => {
            let mut position = 0;
            read_split(task, split, max_bytes, &mut |range, records| {
                let command = Command { role: Role::Mapper, line, task, range: Some(range), position };
                position += 1;
                command.run(&mut |stdin| command.write_records(range, records, stdin), out)
            })?
        }
    };
    counters.iter().for_each(|(group, name, amount)| out.counter(group, name, amount));
    Ok(damaged)
}

/// Writes the bytes of the files of a split, until they have `max_bytes`. Returns the number of bytes.
fn write_files(task: &RunningTask<'_>, split: &Split, max_bytes: u64, to: &mut dyn Write) -> io::Result<u64> {
    let mut bytes = 0;
    for range in split.ranges() {
        let range = range.map_err(|error| io::Error::other(TaskFailure::permanent(error.to_string())))?;
        bytes += write_file(&range, task, to)?;
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(bytes)
}

/// Writes the records of the tables of a split. If they have more than `max_bytes`, it writes evenly spaced ones.
fn write_tables(
    task: &RunningTask<'_>,
    rules: &TableRules,
    split: &Split,
    max_bytes: u64,
    to: &mut dyn Write,
) -> Result<Summary, TaskFailure> {
    let mut tables = Tables::new(task, rules);
    let mut writer = RowWriter::default();
    let read = read_split(task, split, max_bytes, &mut |range, lines| {
        let source = source(&range.file, &task.options);
        let stride = range.length.div_ceil(max_bytes).max(1);
        let mut number = 0;
        let stopped = |_| TaskFailure::cancelled();
        tables.read(range, lines, &mut |row, fields| {
            number += 1;
            if stride > 1 && number % stride != 1 {
                return Ok(());
            }
            writer.push(&source, row, fields, to).map_err(stopped)?;
            if task.sample_deadline.is_some_and(|deadline| stride > 1 && Instant::now() >= deadline) {
                writer.flush(&source, to).map_err(stopped)?;
                return Err(TaskFailure::cancelled());
            }
            Ok(())
        })?;
        writer.flush(&source, to).map_err(stopped)
    });
    match read {
        // The command has stopped reading, or the time for a sample is up. The caller notices if the task must stop.
        Err(failure) if failure.cause == Cause::Cancelled => Ok(Summary::default()),
        read => read.map(|(mut counters, damaged)| {
            counters.merge(&tables.counters);
            (counters, damaged)
        }),
    }
}

/// The counters of what was read, and the damaged files.
type Summary = (Counters, FileProblems);

/// Takes the lines of a file or a part of it.
type Consumer<'a> = &'a mut dyn FnMut(&FileRange, &mut LineReader<'_>) -> Result<(), TaskFailure>;

/// Reads the files of a split one after the other.
fn read_split(
    task: &RunningTask<'_>,
    split: &Split,
    max_bytes: u64,
    consume: Consumer<'_>,
) -> Result<Summary, TaskFailure> {
    let mut counters = Counters::default();
    let mut damaged = FileProblems::default();
    let mut lines = 0;
    let mut bytes = 0;
    // The bytes of the split before this file.
    let mut done = 0;
    for range in split.ranges() {
        let range = range.map_err(|error| TaskFailure::permanent(error.to_string()))?;
        if bytes >= max_bytes {
            break;
        }
        let mut records = open(task, &range)?;
        let start = records.offset();
        match task.sample_deadline {
            // A row may have several lines.
            _ if task.options.table().is_some() => {}
            Some(deadline) if !task.can_split(&range) => records.thin_out(max_bytes - bytes, deadline)?,
            _ => records.limit_bytes(max_bytes - bytes),
        }
        consume(&range, &mut records)?;
        lines += records.lines();
        bytes += records.offset() - start;
        done += range.length;
        task.control.set_done(done);
        match records.finish()? {
            Some(damage) if task.setup.job.allow_damaged => damaged.add(damage),
            Some(damage) => {
                let remedy = task
                    .options
                    .wording("--allow-damaged uses the lines before the damage", "repair or remove it");
                return Err(TaskFailure::permanent(format!("{damage}; {remedy}")));
            }
            None => {}
        }
    }
    counters.add(TASK, MAP_INPUT_RECORDS, lines);
    counters.add(TASK, MAP_INPUT_BYTES, bytes);
    Ok((counters, damaged))
}

/// Opens an input. If this worker cannot open it, another worker may.
fn open<'a>(task: &'a RunningTask<'a>, range: &'a FileRange) -> Result<LineReader<'a>, TaskFailure> {
    let options = &task.options;
    let delimiter = options.record_delimiter.as_deref().unwrap_or_default().as_bytes();
    let max_line = task.setup.job.limits.max_record_bytes as usize;
    let content = match &task.setup.job.mapper {
        _ if options.table().is_some() => Content::Rows,
        _ if options.framed_input => Content::Utf8,
        Function::Builtin { name, args } => builtin::content(name, args),
        Function::Command { .. } => Content::Bytes,
    };
    let records = LineReader::open(range, LineRules { options, delimiter, max_line, content }, task.control);
    let mut records = records.map_err(|failure| match task.worker {
        Some(worker) if failure.cause != Cause::Cancelled => {
            let message = format!("worker {worker} cannot open an input: {}", failure.message);
            TaskFailure { message, ..failure }.of_this_worker()
        }
        _ => failure,
    })?;
    if content != Content::Rows {
        records.repeat_header()?;
    }
    Ok(records)
}

fn run_function(
    mut mapper: Box<dyn Mapper>,
    task: &RunningTask<'_>,
    range: &FileRange,
    records: &mut LineReader<'_>,
    out: &mut impl Sink,
) -> Result<(), TaskFailure> {
    let control = task.control;
    let mut out = Emitter::new(out);
    let mut at = None;
    let function = &task.setup.job.mapper;
    let mapper_failure = |at: Option<u64>, error: &dyn Display| {
        let input = match at {
            Some(at) => format!("{}, the line at byte {at}", range.file),
            None => range.to_string(),
        };
        TaskFailure::function(format!("the mapper {function} failed: {error}\n  input: {input}"))
    };
    // After a panic, the mapper is dropped and not called again.
    let result = catch(|| {
        let context = TaskContext { setup: &task.setup, attempt: task.attempt, range: Some(range) };
        mapper.begin(&context).map_err(|error| mapper_failure(None, &error))?;
        while let Some((offset, line)) = records.next()? {
            control.check()?;
            at = Some(offset);
            let record = Record { file: &range.file, offset, line };
            mapper.map(&record, &mut out).map_err(|error| mapper_failure(at, &error))?;
            out.check()?;
        }
        // An error in `finish` is not caused by the last line.
        at = None;
        mapper.finish(&mut out).map_err(|error| mapper_failure(at, &error))?;
        out.check()
    });
    result.map_err(|panic| mapper_failure(at, &panic))?
}
