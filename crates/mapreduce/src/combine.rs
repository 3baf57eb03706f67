//! Combines the sorted pairs of a map task before they are written.

use super::external_sort::ExternalSort;
use super::function::Functions;
use super::groups::Pairs;
use super::reduce::run_function;
use super::run_file::RunWriter;
use super::sink::Sink;
use super::task::{Control, RunningTask};
use crate::logic::counters::Counters;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Role, Setup};
use crate::logic::key_fields::Order;
use crate::logic::partition::Partitions;
use quorate_logic::kv::quoted;

/// Writes pairs to the current partition of a file, and runs the job's combiner on them, if it has one. `sort` sorts
/// what the combiner emits. Without it, the combiner must keep the order of the keys.
pub(super) fn combine<P: Pairs + Send>(
    task: &RunningTask,
    functions: &Functions,
    pairs: &mut P,
    control: &Control,
    writer: &mut RunWriter,
    counters: &mut Counters,
    sort: Option<&mut ExternalSort<'_>>,
) -> Result<(), TaskFailure> {
    match &task.setup.job.combiner {
        Some(combiner) if pairs.peek().is_some() => {
            let mut out = CombinerOutput {
                setup: &task.setup,
                order: &task.order,
                partitions: task.partitions(),
                writer,
                counters,
                sort,
                last_key: None,
            };
            run_function((Role::Combiner, combiner), task, functions, pairs, control, &mut out)?;
            out.sort.map_or(Ok(()), |sort| sort.drain_into(out.writer))
        }
        _ => writer.push_all(pairs),
    }
}

/// Writes the pairs that a combiner emits. It may change values, but the keys must keep their partition.
struct CombinerOutput<'a, 'b> {
    setup: &'a Setup,
    order: &'a Order,
    partitions: Partitions<'a>,
    writer: &'a mut RunWriter,
    counters: &'a mut Counters,
    sort: Option<&'a mut ExternalSort<'b>>,
    /// The last key that was written without sorting.
    last_key: Option<Vec<u8>>,
}

impl Sink for CombinerOutput<'_, '_> {
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        if let Some(last_key) = &self.last_key
            && self.order.compare(key, last_key).is_lt()
        {
            return Err(TaskFailure::function(format!(
                "the combiner emitted the key {} after {}; it must keep the order of its input",
                quoted(key),
                quoted(last_key)
            )));
        }
        if self.partitions.partition(key) != self.writer.partition() {
            return Err(TaskFailure::function(format!(
                "the combiner emitted the key {}, which belongs to a different reducer than its input; it must not \
                 change keys",
                quoted(key)
            )));
        }
        check_length(self.setup, Role::Combiner, key.len() + value.len())?;
        if let Some(sort) = &mut self.sort {
            return sort.push(key, value);
        }
        let last_key = self.last_key.get_or_insert_default();
        last_key.clear();
        last_key.extend_from_slice(key);
        self.writer.push(key, value)
    }

    fn counter(&mut self, group: &str, name: &str, amount: u64) {
        self.counters.add(group, name, amount);
    }
}

/// Returns an error if a pair is longer than the maximum record size.
pub(super) fn check_length(setup: &Setup, role: Role, length: usize) -> Result<(), TaskFailure> {
    let max = setup.job.limits.max_record_bytes as usize;
    if length <= max {
        return Ok(());
    }
    Err(TaskFailure::permanent(format!(
        "the {role} emitted a pair of {length} bytes, but the maximum record size is {max}; if this is \
         intended, increase --max-record"
    )))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::function::{Emit, FunctionResult, Reducer, Values};
    use crate::logic::job::{Attempt, Function, Job, TaskId};
    use crate::merge::Merge;
    use crate::run_file::Source;
    use crate::task::Task;

    /// Counts the values of each key, and emits the count only when the next key or the end is reached.
    #[derive(Default)]
    struct DelayedCount(Option<(Vec<u8>, u64)>);

    impl DelayedCount {
        fn flush(&mut self, out: &mut dyn Emit) {
            if let Some((key, count)) = self.0.take() {
                out.emit_number(&key, count);
            }
        }
    }

    impl Reducer for DelayedCount {
        fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
            self.flush(out);
            let mut count = 0;
            while values.next().is_some() {
                count += 1;
            }
            self.0 = Some((key.to_vec(), count));
            Ok(())
        }

        fn finish(&mut self, out: &mut dyn Emit) -> FunctionResult {
            self.flush(out);
            Ok(())
        }
    }

    #[test]
    fn a_combiner_may_emit_pairs_when_it_finishes() {
        let dir = tempfile::tempdir().expect("a directory");
        let control = Control::default();
        let open = |writer: RunWriter| {
            let (path, index) = writer.finish().expect("finished");
            let source = Source { map: None, path, extent: index.0[0] };
            Merge::open(&[source], &Order::Bytes, &control).expect("readable")
        };
        let mut functions = Functions::builtin();
        functions.reducer("delayed", |_: &[String]| Ok(DelayedCount::default()));
        let delayed = || Function::builtin("delayed", Vec::new());
        let mut job = Job::new("t", vec!["in".into()], delayed(), delayed(), "out");
        job.combiner = Some(delayed());
        let attempt = Attempt { task: TaskId::map(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 1, 1)), attempt, worker: None };
        let task = RunningTask::new(&task).expect("a valid job");
        // Run it twice: the state of the first run must not leak into the second.
        for keys in [["a", "a", "b"], ["a", "c", "c"]] {
            let mut run = RunWriter::create(dir.path().join("run"), 1, false).expect("created");
            keys.iter().for_each(|key| run.push(key.as_bytes(), b"").expect("written"));
            let mut combined = RunWriter::create(dir.path().join("combined"), 1, false).expect("created");
            let mut counters = Counters::default();
            combine(&task, &functions, &mut open(run), &control, &mut combined, &mut counters, None)
                .expect("combined");
            let pair = |key: &str, count: &str| (key.to_string(), count.to_string());
            let expected = match keys[1] {
                "a" => [pair("a", "2"), pair("b", "1")],
                _ => [pair("a", "1"), pair("c", "2")],
            };
            let (mut pairs, mut found) = (open(combined), Vec::new());
            while let Some((key, value)) = pairs.peek() {
                let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
                found.push((text(key), text(value)));
                pairs.advance().expect("readable");
            }
            assert_eq!(found, expected);
        }
    }
}
