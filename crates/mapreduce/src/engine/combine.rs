//! Combines the sorted pairs of a map task before they are written.

use std::fmt::NumBuffer;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use super::aggregator::Fold;
use super::external_sort::ExternalSort;
use super::function::number;
use super::groups::Pairs;
use super::merge::Merge;
use super::reduce::run_function;
use super::run_file::RunWriter;
use super::sink::Sink;
use super::task::RunningTask;
use crate::logic::counters::Counters;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Function, Limits, Role, Setup};
use crate::logic::partition::Partitions;
use crate::logic::streaming::Streaming;
use quorate_logic::kv::quoted;

/// How a map task combines its sorted pairs.
pub(super) enum Combiner<'a> {
    /// The job has no combiner.
    None,
    /// The job's combiner only folds numbers.
    Fold(Fold),
    /// Any other combiner. Its output is sorted again.
    Function(&'a Function, ExternalSort<'a>),
}

impl Combiner<'_> {
    /// Combines pairs, and writes them to the current partition of a file.
    pub(super) fn write<P: Pairs + Send>(
        &mut self,
        task: &RunningTask<'_>,
        pairs: &mut P,
        writer: &mut RunWriter,
        counters: &mut Counters,
    ) -> Result<(), TaskFailure> {
        let (function, sort) = match self {
            Self::Fold(fold) => return fold_numbers(*fold, pairs, writer),
            Self::Function(function, sort) if pairs.peek().is_some() => (*function, sort),
            _ => return writer.push_all(pairs),
        };
        let partitions = (!task.options.hadoop_combiner).then(|| task.partitions());
        let mut out = CombinerOutput { task, partitions, partition: writer.partition(), counters, sort };
        let combined = match &task.options.streaming {
            Some(rules) if task.options.hadoop_combiner => {
                let mut pairs = Unambiguous::new(pairs, rules, writer.path().with_extension("uncombined"))?;
                let combined = match pairs.peek() {
                    Some(_) => run_function(Role::Combiner, function, task, &mut pairs, &mut out),
                    None => Ok(()),
                };
                combined.and_then(|()| pairs.push_others(task, &mut out))
            }
            _ => run_function(Role::Combiner, function, task, pairs, &mut out),
        };
        combined.inspect_err(|_| task.has_combiner_failed.store(true, Ordering::Relaxed))?;
        out.sort.drain_into(writer)
    }
}

/// Writes one pair for each key to the current partition of a file. The values must be numbers.
fn fold_numbers(fold: Fold, pairs: &mut impl Pairs, writer: &mut RunWriter) -> Result<(), TaskFailure> {
    let number = |value: &[u8]| number(value).expect("the collector has checked the value");
    let mut key = Vec::new();
    while let Some((first, value)) = pairs.peek() {
        first.clone_into(&mut key);
        let mut folded = number(value);
        pairs.advance()?;
        while let Some((next, value)) = pairs.peek()
            && next == key
        {
            folded = fold(folded, number(value));
            pairs.advance()?;
        }
        writer.push(&key, folded.format_into(&mut NumBuffer::new()).as_bytes())?;
    }
    Ok(())
}

/// The pairs for a combiner of Hadoop Streaming that it can pass on unchanged.
///
/// The line of another pair, such as one whose key contains the separator, would be divided in another place. Such
/// pairs go past the combiner, which need not see every pair.
struct Unambiguous<'a, P> {
    pairs: &'a mut P,
    rules: &'a Streaming,
    line: Vec<u8>,
    path: PathBuf,
    /// The other pairs, and their last key. Its later values follow them, to keep their order.
    others: Option<(RunWriter, Vec<u8>)>,
}

impl<'a, P: Pairs> Unambiguous<'a, P> {
    fn new(pairs: &'a mut P, rules: &'a Streaming, path: PathBuf) -> Result<Self, TaskFailure> {
        let mut pairs = Self { pairs, rules, line: Vec::new(), path, others: None };
        pairs.skip_others()?;
        Ok(pairs)
    }

    fn skip_others(&mut self) -> Result<(), TaskFailure> {
        while let Some((key, value)) = self.pairs.peek() {
            self.line.clear();
            for part in [key, self.rules.reduce_input.as_bytes(), value] {
                self.line.extend_from_slice(part);
            }
            let is_kept = self.rules.cut_combined(&self.line) == (key, value)
                && memchr::memchr2(b'\n', b'\r', &self.line).is_none();
            if is_kept && self.others.as_ref().is_none_or(|(_, last)| last != key) {
                break;
            }
            let (writer, last) = match &mut self.others {
                Some(others) => others,
                none => none.insert((RunWriter::create(self.path.clone(), 1, false)?, Vec::new())),
            };
            key.clone_into(last);
            writer.push(key, value)?;
            self.pairs.advance()?;
        }
        Ok(())
    }

    fn push_others(self, task: &RunningTask<'_>, out: &mut dyn Sink) -> Result<(), TaskFailure> {
        let Some((writer, _)) = self.others else { return Ok(()) };
        let mut others = Merge::open(&[writer.into_source()?], &task.order, task.control)?;
        others.drain(|key, value| out.push(key, value))
    }
}

impl<P: Pairs> Pairs for Unambiguous<'_, P> {
    fn peek(&self) -> Option<(&[u8], &[u8])> {
        self.pairs.peek()
    }

    fn advance(&mut self) -> Result<(), TaskFailure> {
        self.pairs.advance()?;
        self.skip_others()
    }
}

/// Checks and sorts the pairs that a combiner emits.
struct CombinerOutput<'a, 'b> {
    task: &'a RunningTask<'a>,
    /// Set if the keys must keep their partition.
    partitions: Option<Partitions<'a>>,
    /// The partition of its input.
    partition: u32,
    counters: &'a mut Counters,
    sort: &'a mut ExternalSort<'b>,
}

impl Sink for CombinerOutput<'_, '_> {
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        if self.partitions.as_ref().is_some_and(|partitions| partitions.partition(key) != self.partition) {
            return Err(TaskFailure::function(format!(
                "the combiner emitted the key {}, which belongs to a different reducer than its input; it must not \
                 change keys",
                quoted(key)
            )));
        }
        check_length(&self.task.setup, Role::Combiner, key.len() + value.len())?;
        self.sort.push(key, value)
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
        "the {role} emitted a pair of {length} bytes, but the maximum record size is {max}; {}",
        Limits::record_remedy(max)
    )))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::function::{Emit, FunctionResult, Functions, Reducer, Values};
    use crate::engine::task::{Control, Task};
    use crate::logic::job::{Attempt, Job, TaskId};
    use crate::logic::key_fields::Order;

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
            let source = writer.into_source().expect("finished");
            Merge::open(&[source], &Order::Bytes, &control).expect("readable")
        };
        let mut functions = Functions::builtin();
        functions.reducer("delayed", |_: &[String]| Ok(DelayedCount::default()));
        let delayed = || Function::builtin("delayed", Vec::new());
        let mut job = Job::new("t", vec!["in".into()], delayed(), delayed(), "out");
        job.combiner = Some(delayed());
        let attempt = Attempt { task: TaskId::map(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 1, 1)), attempt, worker: None };
        let task = RunningTask::new(&task, &functions, &control).expect("a valid job");
        let function = delayed();
        let mut combiner =
            Combiner::Function(&function, ExternalSort::new(&task, dir.path().join("sort"), 1 << 20));
        // Run it twice: the state of the first run must not leak into the second.
        for keys in [["a", "a", "b"], ["a", "c", "c"]] {
            let mut run = RunWriter::create(dir.path().join("run"), 1, false).expect("created");
            keys.iter().for_each(|key| run.push(key.as_bytes(), b"").expect("written"));
            let mut combined = RunWriter::create(dir.path().join("combined"), 1, false).expect("created");
            let mut counters = Counters::default();
            combiner.write(&task, &mut open(run), &mut combined, &mut counters).expect("combined");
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
