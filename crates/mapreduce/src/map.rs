//! Runs map tasks.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::collector::Collector;
use super::function::{Functions, Mapper, Record, TaskContext};
use super::input;
use super::line_reader::LineReader;
use super::part_writer::PartWriter;
use super::sink::{Emitter, Sink};
use super::stream::Command;
use super::task::{Control, Env, RunningTask, Task, TaskOutput, panic_text};
use crate::logic::counters::{MAP_INPUT_BYTES, MAP_INPUT_RECORDS, TASK};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Function, Role};
use crate::logic::problems::FileProblems;
use crate::logic::split::{FileRange, Split};

/// Runs a map task, and blocks the current thread. In a job without reducers, the lines of the mapper are written in
/// order, to a file of the job's output.
///
/// # Errors
/// If the task failed. The cause tells the coordinator what to do.
pub fn run_map(task: &Task, split: &Split, env: &Env, control: &Control) -> Result<TaskOutput, TaskFailure> {
    let task = &RunningTask::new(task)?;
    let locate = |failure| locate(task, split, failure);
    control.expect_bytes(split.length);
    let (mut output, damaged) = if task.setup.is_map_only() {
        let sink = PartWriter::create(task, &env.attempts).map_err(locate)?;
        let mut out = MapOutput { sink, task, split };
        let damaged = run_mapper(task, split, &env.functions, control, &mut out, u64::MAX)?;
        (out.sink.finish(control).map_err(locate)?, damaged)
    } else {
        let memory = env.memory_bytes.saturating_sub(input::memory(split));
        let sink = Collector::new(task, env, memory, control).map_err(locate)?;
        let mut out = MapOutput { sink, task, split };
        let damaged = run_mapper(task, split, &env.functions, control, &mut out, u64::MAX)?;
        (out.sink.finish().map_err(locate)?, damaged)
    };
    control.set_done(split.length);
    output.result.damaged = damaged;
    control.remarks().add_to(&mut output.result);
    Ok(output)
}

/// Adds the input to the failures of a sink, which does not know it. Readers and mappers name it themselves.
struct MapOutput<'a, S> {
    sink: S,
    task: &'a RunningTask,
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
fn locate(task: &RunningTask, split: &Split, failure: TaskFailure) -> TaskFailure {
    match failure.cause {
        Cause::Cancelled => failure,
        cause => TaskFailure::new(cause, task.setup.with_input(&failure.message, split)),
    }
}

/// Runs the mapper of a task on each file of its split, or on the first `max_bytes` bytes of the split. Returns the
/// damaged files that were read up to the damage.
pub(super) fn run_mapper(
    task: &RunningTask,
    split: &Split,
    functions: &Functions,
    control: &Control,
    out: &mut impl Sink,
    max_bytes: u64,
) -> Result<FileProblems, TaskFailure> {
    let (mut lines, mut bytes, mut damaged) = (0, 0, FileProblems::default());
    // The bytes of the split before this file.
    let mut done = 0;
    for range in split.ranges() {
        let range = range.map_err(|error| TaskFailure::permanent(error.to_string()))?;
        if bytes >= max_bytes {
            break;
        }
        let mut records = open(task, &range, control)?;
        records.limit_bytes(max_bytes - bytes);
        let start = records.offset();
        match &task.setup.job.mapper {
            Function::Builtin { name, args } => {
                let mapper = functions.make_mapper(name, args).map_err(TaskFailure::permanent)?;
                run_function(mapper, task, &range, &mut records, control, out)?;
            }
            Function::Command { line } => {
                let command = Command { role: Role::Mapper, line, task, range: Some(&range) };
                command.map(&mut records, control, out)?;
            }
        }
        records.doubts().for_each(|(name, amount)| out.counter(TASK, name, amount));
        lines += records.lines();
        bytes += records.offset() - start;
        done += range.length;
        control.set_done(done);
        match records.finish()? {
            Some(damage) if task.setup.job.allow_damaged => damaged.add(damage),
            Some(damage) => {
                return Err(TaskFailure::permanent(format!(
                    "{damage}; --allow-damaged uses the lines before the damage"
                )));
            }
            None => {}
        }
    }
    out.counter(TASK, MAP_INPUT_RECORDS, lines);
    out.counter(TASK, MAP_INPUT_BYTES, bytes);
    Ok(damaged)
}

/// Opens an input. If this worker cannot open it, another worker may.
fn open<'a>(
    task: &RunningTask,
    range: &'a FileRange,
    control: &'a Control,
) -> Result<LineReader<'a>, TaskFailure> {
    let reading = task.options.reading();
    let records = LineReader::open(range, reading, task.setup.job.limits.max_record_bytes, control);
    let mut records = records.map_err(|failure| match task.worker {
        Some(worker) if failure.cause != Cause::Cancelled => {
            TaskFailure::machine(format!("worker {worker} cannot open an input: {}", failure.message))
        }
        _ => failure,
    })?;
    if reading.header {
        records.repeat_header(reading)?;
    }
    Ok(records)
}

fn run_function(
    mut mapper: Box<dyn Mapper>,
    task: &RunningTask,
    range: &FileRange,
    records: &mut LineReader<'_>,
    control: &Control,
    out: &mut impl Sink,
) -> Result<(), TaskFailure> {
    let mut out = Emitter::new(out);
    let mut at = None;
    // After a panic, the mapper is dropped and not called again.
    let result = catch_unwind(AssertUnwindSafe(|| {
        let context = TaskContext { setup: &task.setup, attempt: task.attempt, range: Some(range) };
        mapper.begin(&context).map_err(|error| mapper_failure(task, range, None, &error))?;
        while let Some((offset, line)) = records.next()? {
            control.check()?;
            at = Some(offset);
            let record = Record { file: &range.file, offset, line };
            mapper.map(&record, &mut out).map_err(|error| mapper_failure(task, range, at, &error))?;
            out.check()?;
        }
        // An error in `finish` is not caused by the last line.
        at = None;
        mapper.finish(&mut out).map_err(|error| mapper_failure(task, range, at, &error))?;
        out.check()
    }));
    result.unwrap_or_else(|panic| {
        Err(mapper_failure(task, range, at, &format!("panicked: {}", panic_text(&*panic))))
    })
}

fn mapper_failure(
    task: &RunningTask,
    range: &FileRange,
    at: Option<u64>,
    error: &impl std::fmt::Display,
) -> TaskFailure {
    let input = match at {
        Some(at) => format!("{}, the line at byte {at}", range.file),
        None => range.to_string(),
    };
    TaskFailure::function(format!("the mapper {} failed: {error}\n  input: {input}", task.setup.job.mapper))
}
