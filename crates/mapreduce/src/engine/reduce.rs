//! Runs reduce tasks, and combiners.

use std::fmt::Display;

use super::encoder::ENCODER_MEMORY;
use super::function::TaskContext;
use super::groups::{Group, Pairs};
use super::merge::{Merge, merge_to_fit, unreadable_sources};
use super::part_writer::{OUTPUT_BUFFER, PartWriter};
use super::run_file::Source;
use super::sink::{Emitter, Sink};
use super::stream::Command;
use super::task::{Control, Env, RunningTask, Task, TaskOutput, catch};
use crate::logic::counters::{REDUCE_INPUT_KEYS, REDUCE_INPUT_RECORDS, TASK};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Function, Role};
use quorate_logic::kv::quoted;

/// Runs a reduce task, and blocks the current thread. `sources` are its partition of every map output, in the order of
/// the map tasks.
///
/// # Errors
/// If the task failed. The cause tells the coordinator what to do. If map output is lost, it names all map tasks whose
/// output is lost.
pub fn run_reduce(
    task: &Task,
    sources: &[Source],
    env: &Env,
    control: &Control,
) -> Result<TaskOutput, TaskFailure> {
    reduce(&RunningTask::new(task, &env.functions, control)?, sources, env).map_err(|mut failure| {
        // Checks the other sources, too. If each lost output were reported by a separate attempt, the job could fail
        // because the task lost too many attempts. If the check fails, the next attempt will find the others.
        if let Cause::Lost { maps } = &mut failure.cause
            && let Ok(mut others) = unreadable_sources(sources, control)
        {
            others.retain(|other| !maps.contains(other));
            if !others.is_empty() {
                failure.message += &format!(" (and that of {} more map tasks)", others.len());
            }
            maps.append(&mut others);
        }
        failure
    })
}

fn reduce(task: &RunningTask<'_>, sources: &[Source], env: &Env) -> Result<TaskOutput, TaskFailure> {
    let RunningTask { setup, order, control, .. } = task;
    let job = &setup.job;
    let for_output = OUTPUT_BUFFER + task.options.codec.map_or(0, |_| ENCODER_MEMORY);
    let memory = env.memory_bytes.saturating_sub(for_output);
    let sources = merge_to_fit(sources.to_vec(), order, memory, job.compress, &env.scratch, control)?;
    control.expect_bytes(sources.iter().map(|source| source.extent.length).sum());
    let mut out = PartWriter::create(task, &env.attempts)?;
    if !sources.is_empty() {
        let mut pairs = Merge::open(&sources, order, control)?;
        run_function(Role::Reducer, &job.reducer, task, &mut pairs, &mut out)?;
        out.counter(TASK, REDUCE_INPUT_RECORDS, pairs.pairs);
    } else if let Function::Command { line } = &job.reducer
        && (task.options.streaming.is_some() || (setup.reducers == 1 && !task.options.framed_input))
    {
        // Some reducers write a header or a count. Hadoop starts them all.
        Command { role: Role::Reducer, line, task, range: None, position: 0 }
            .run(&mut |_| Ok(()), &mut out)?;
    }
    let mut output = out.finish(control)?;
    control.remarks.lock().add_to(&mut output.result);
    Ok(output)
}

/// Runs a combiner or a reducer on all keys.
pub(super) fn run_function<P: Pairs + Send>(
    role: Role,
    function: &Function,
    task: &RunningTask<'_>,
    pairs: &mut P,
    out: &mut impl Sink,
) -> Result<(), TaskFailure> {
    let (name, args) = match function {
        Function::Builtin { name, args } => (name, args),
        Function::Command { line } => {
            return Command { role, line, task, range: None, position: 0 }.reduce(pairs, out);
        }
    };
    let control = task.control;
    let mut reducer = task.functions.make_reducer(name, args)?;
    let mut emitter = Emitter::new(out);
    let mut key = Vec::new();
    let mut keys = 0;
    let function_failure = |key: &[u8], error: &dyn Display| {
        let task = task.attempt.task;
        let key = quoted(key);
        TaskFailure::function(format!("the {role} {function} failed: {error}\n  {task}, key {key}"))
    };
    // After a panic, the reducer is dropped and not called again.
    let result = catch(|| {
        let context = TaskContext { setup: &task.setup, attempt: task.attempt, range: None };
        reducer.begin(&context).map_err(|error| function_failure(&key, &error))?;
        while let Some((next, _)) = pairs.peek() {
            key.clear();
            key.extend_from_slice(next);
            keys += 1;
            control.check()?;
            control.step();
            let mut group = Group::new(pairs, &key);
            let result = reducer.reduce(&key, &mut group, &mut emitter);
            // If a source failed, the reducer did not get all values, so its own result is irrelevant.
            group.end()?;
            result.map_err(|error| function_failure(&key, &error))?;
            emitter.check()?;
        }
        reducer.finish(&mut emitter).map_err(|error| function_failure(&key, &error))?;
        emitter.check()
    });
    result.map_err(|panic| function_failure(&key, &panic))??;
    if role == Role::Reducer {
        out.counter(TASK, REDUCE_INPUT_KEYS, keys);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::engine::function::Functions;
    use crate::engine::run_file::RunWriter;
    use crate::logic::job::{Attempt, Job, Setup, TaskId};

    /// Writes the output of a map task with one pair. It is damaged if the task's index is odd.
    fn source(dir: &Path, map: u32) -> Source {
        let mut writer = RunWriter::create(dir.join(format!("map-{map}")), 1, false).expect("created");
        writer.push(b"key", b"1").expect("written");
        let (path, index) = writer.finish().expect("finished");
        if map % 2 == 1 {
            let mut bytes = std::fs::read(&path).expect("readable");
            bytes[13] ^= 1;
            std::fs::write(&path, bytes).expect("written");
        }
        Source { map: Some(map), path, extent: index.0[0] }
    }

    #[test]
    fn all_damaged_outputs_are_reported_at_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let sources: Vec<Source> = (0..90).map(|map| source(dir.path(), map)).collect();
        let function = |name: &str| Function::builtin(name, Vec::new());
        let job = Job::new("t", vec!["in".into()], function("wc"), function("sum"), "out");
        let attempt = Attempt { task: TaskId::reduce(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 90, 1)), attempt, worker: None };
        for memory_bytes in [0, 1 << 30] {
            let functions = Arc::new(Functions::builtin());
            let (scratch, attempts) = (dir.path().into(), dir.path().into());
            let env = Env { scratch, attempts, memory_bytes, functions };
            let failure = run_reduce(&task, &sources, &env, &Control::default()).expect_err("damaged");
            let Cause::Lost { mut maps } = failure.cause else { panic!("{failure}") };
            maps.sort_unstable();
            assert_eq!(maps, (0..90).filter(|map| map % 2 == 1).collect::<Vec<_>>());
            assert!(failure.message.contains("44 more map tasks"), "{}", failure.message);
        }
    }
}
