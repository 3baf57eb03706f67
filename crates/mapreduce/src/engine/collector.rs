//! Receives the pairs of a map task, sorts or aggregates them in memory, and writes them to one partitioned file.

use std::fmt::NumBuffer;
use std::path::{Path, PathBuf};

use super::aggregator::Aggregator;
use super::combine::{Combiner, check_length};
use super::external_sort::ExternalSort;
use super::function::number;
use super::merge::{Merge, merge_to_fit};
use super::run_file::{Index, RunWriter, Source, cannot_write};
use super::sink::Sink;
use super::sorter::Sorter;
use super::task::{RunningTask, TaskOutput};
use crate::logic::counters::{self, Counters};
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Function, Role};
use crate::logic::key_fields::Order;
use crate::logic::partition::Partitions;
use crate::logic::record::TaskResult;
use quorate_logic::kv::quoted;

/// The aggregator gets this fraction of the memory, as a divisor. Its content is copied to the sorter before it is
/// written.
const AGGREGATOR_SHARE: usize = 3;
/// The output of a combiner gets this fraction of the memory to be sorted in, as a divisor.
const COMBINED_SHARE: usize = 8;
/// Memory that a merge and the writer of a file need besides the data, in bytes.
const BUFFERS: usize = 1 << 20;
/// The length of the longest number as text.
const MAX_DIGITS: usize = u64::MAX.ilog10() as usize + 1;

/// Collects the pairs of one map task.
pub(super) struct Collector<'a> {
    task: &'a RunningTask<'a>,
    scratch: &'a Path,
    memory: usize,
    /// Set if the combiner only folds numbers.
    aggregator: Option<Aggregator>,
    /// Set from when the aggregator has proved useless until the next spill.
    bypasses_aggregator: bool,
    partitions: Partitions<'a>,
    sorter: Sorter,
    combiner: Combiner<'a>,
    /// Sorted runs that were written to disk when the memory was full.
    runs: Vec<(PathBuf, Index)>,
    pairs: u64,
    counters: Counters,
}

impl<'a> Collector<'a> {
    /// Creates an empty collector that uses about `memory` bytes.
    pub(super) fn new(
        task: &'a RunningTask<'a>,
        scratch: &'a Path,
        memory: usize,
    ) -> Result<Self, TaskFailure> {
        let fold = match &task.setup.job.combiner {
            Some(Function::Builtin { name, args }) => task.functions.make_reducer(name, args)?.fold(),
            _ => None,
        };
        let mut memory = memory.saturating_sub(BUFFERS);
        let combiner = match (fold, &task.setup.job.combiner) {
            (Some(fold), _) => Combiner::Fold(fold),
            (None, Some(function)) => {
                let for_combined = memory / COMBINED_SHARE;
                memory -= for_combined;
                Combiner::Function(function, ExternalSort::new(task, scratch.join("combined"), for_combined))
            }
            (None, None) => Combiner::None,
        };
        let for_aggregator = if fold.is_some() { memory / AGGREGATOR_SHARE } else { 0 };
        Ok(Self {
            task,
            scratch,
            memory,
            aggregator: fold.map(|fold| Aggregator::new(fold, for_aggregator)),
            bypasses_aggregator: false,
            partitions: task.partitions(),
            sorter: Sorter::new(memory - for_aggregator, task.order.clone()),
            combiner,
            runs: Vec::new(),
            pairs: 0,
            counters: Counters::default(),
        })
    }

    fn sort_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        if !self.sorter.has_room(key.len() + value.len()) {
            self.spill()?;
        }
        let partition = self.partitions.partition(key);
        self.sorter.push(partition, key, value);
        Ok(())
    }

    fn sort_number(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        self.sort_pair(key, number.format_into(&mut NumBuffer::new()).as_bytes())
    }

    /// Collects a pair for a combiner that folds numbers.
    #[inline]
    fn aggregate(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        match &mut self.aggregator {
            Some(aggregator) if !self.bypasses_aggregator => {
                if aggregator.add(key, number) {
                    Ok(())
                } else {
                    self.sort_refused(key, number)
                }
            }
            _ => self.sort_number(key, number),
        }
    }

    /// Sorts a pair that the aggregator has refused, and empties the aggregator.
    #[cold]
    fn sort_refused(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        self.bypasses_aggregator = self.aggregator.as_ref().is_some_and(Aggregator::is_useless);
        self.sort_number(key, number)?;
        self.flush_aggregator()
    }

    /// Moves the aggregated numbers to the sorter.
    fn flush_aggregator(&mut self) -> Result<(), TaskFailure> {
        let Some(mut aggregator) = self.aggregator.take() else { return Ok(()) };
        for (key, number) in aggregator.iter() {
            self.sort_number(key, number)?;
        }
        aggregator.clear();
        self.aggregator = Some(aggregator);
        Ok(())
    }

    /// Writes the pairs in memory to disk as a sorted run.
    fn spill(&mut self) -> Result<(), TaskFailure> {
        if self.sorter.is_empty() {
            return Ok(());
        }
        let run = self.write_memory(&format!("run-{}", self.runs.len()))?;
        self.runs.push(run);
        // The next part of the input may have fewer keys.
        self.bypasses_aggregator = false;
        self.counters.count(counters::SPILLED_RUNS, 1);
        Ok(())
    }

    fn write_memory(&mut self, name: &str) -> Result<(PathBuf, Index), TaskFailure> {
        let RunningTask { setup, control, .. } = self.task;
        self.sorter.sort(control)?;
        let mut writer = RunWriter::create(self.scratch.join(name), setup.reducers, setup.job.compress)?;
        for partition in 0..setup.reducers {
            writer.advance_to(partition)?;
            let mut pairs = self.sorter.partition(partition, control);
            self.combiner.write(self.task, &mut pairs, &mut writer, &mut self.counters)?;
        }
        self.sorter.clear();
        writer.finish()
    }

    /// Writes the output of the task.
    pub(super) fn finish(mut self) -> Result<TaskOutput, TaskFailure> {
        self.flush_aggregator()?;
        let (path, index) = if self.runs.is_empty() {
            self.write_memory("output")?
        } else {
            self.spill()?;
            // Free the memory for the merge.
            self.sorter = Sorter::new(0, Order::Bytes);
            self.aggregator = None;
            self.merge_runs()?
        };
        let bytes = index.bytes();
        let mut counters = self.counters;
        let written: u64 = index.0.iter().map(|extent| extent.pairs).sum();
        counters.count(counters::MAP_OUTPUT_RECORDS, self.pairs);
        counters.count(counters::COMBINED_RECORDS, self.pairs.saturating_sub(written));
        counters.count(counters::MAP_OUTPUT_BYTES, bytes);
        let checksum = index.checksum(&path).map_err(|error| cannot_write(&path, &error))?;
        Ok(TaskOutput {
            path,
            index,
            result: TaskResult { bytes, checksum, counters, ..TaskResult::default() },
        })
    }

    fn merge_runs(&mut self) -> Result<(PathBuf, Index), TaskFailure> {
        let RunningTask { setup, order, control, .. } = self.task;
        let compress = setup.job.compress;
        let mut writer = RunWriter::create(self.scratch.join("output"), setup.reducers, compress)?;
        for partition in 0..setup.reducers {
            writer.advance_to(partition)?;
            let source = |(path, index): &(PathBuf, Index)| Source {
                map: None,
                path: path.clone(),
                extent: index.0[partition as usize],
            };
            let sources = self.runs.iter().map(source).collect();
            let sources = merge_to_fit(sources, order, self.memory, compress, self.scratch, control)?;
            if !sources.is_empty() {
                let mut pairs = Merge::open(&sources, order, control)?;
                self.combiner.write(self.task, &mut pairs, &mut writer, &mut self.counters)?;
            }
        }
        writer.finish()
    }
}

impl Sink for Collector<'_> {
    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        self.pairs += 1;
        check_length(&self.task.setup, Role::Mapper, key.len() + value.len())?;
        if self.aggregator.is_none() {
            return self.sort_pair(key, value);
        }
        let number = number(value).ok_or_else(|| {
            let value = quoted(value);
            TaskFailure::function(format!("the combiner expects numbers, but the mapper emitted {value}"))
        })?;
        self.aggregate(key, number)
    }

    #[inline]
    fn push_number(&mut self, key: &[u8], number: u64) -> Result<(), TaskFailure> {
        if self.aggregator.is_none() {
            return self.push(key, number.format_into(&mut NumBuffer::new()).as_bytes());
        }
        self.pairs += 1;
        // Counting the digits of every number would slow down a word count.
        if key.len() + MAX_DIGITS > self.task.setup.job.limits.max_record_bytes as usize {
            let digits = number.format_into(&mut NumBuffer::new()).len();
            check_length(&self.task.setup, Role::Mapper, key.len() + digits)?;
        }
        self.aggregate(key, number)
    }

    fn counter(&mut self, group: &str, name: &str, amount: u64) {
        self.counters.add(group, name, amount);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::builtin;
    use crate::engine::function::Functions;
    use crate::engine::groups::Pairs;
    use crate::engine::task::{Control, Task};
    use crate::logic::job::{Attempt, Setup, TaskId};

    #[test]
    fn numbers_that_bypass_the_aggregator_are_still_folded_into_one_pair_for_each_key() {
        const KEYS: u32 = 150_000;
        const ROUNDS: u64 = 4;
        let dir = tempfile::tempdir().expect("a directory");
        let job = builtin::job("wc", &[], vec!["in".into()], "out").expect("a valid job");
        let attempt = Attempt { task: TaskId::map(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 1, 1)), attempt, worker: None };
        let functions = Functions::builtin();
        let control = Control::default();
        let task = RunningTask::new(&task, &functions, &control).expect("a valid job");
        let mut collector = Collector::new(&task, dir.path(), 16 << 20).expect("created");
        let mut has_bypassed = false;
        for key in (0..ROUNDS).flat_map(|_| 0..KEYS) {
            collector.push_number(&key.to_be_bytes(), key.into()).expect("collected");
            has_bypassed |= collector.bypasses_aggregator;
        }
        assert!(has_bypassed && !collector.runs.is_empty());

        let TaskOutput { path, index, .. } = collector.finish().expect("written");
        let source = Source { map: None, path, extent: index.0[0] };
        let mut pairs = Merge::open(&[source], &Order::Bytes, &control).expect("readable");
        for key in 0..KEYS {
            let sum = (ROUNDS * u64::from(key)).to_string();
            assert_eq!(pairs.peek(), Some((&key.to_be_bytes()[..], sum.as_bytes())));
            pairs.advance().expect("readable");
        }
        assert_eq!(pairs.peek(), None);
    }

    #[test]
    fn a_pair_with_a_number_is_rejected_as_soon_as_it_is_too_long() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut job = builtin::job("wc", &[], vec!["in".into()], "out").expect("a valid job");
        job.limits.max_record_bytes = 1024;
        let attempt = Attempt { task: TaskId::map(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 1, 1)), attempt, worker: None };
        let functions = Functions::builtin();
        let control = Control::default();
        let task = RunningTask::new(&task, &functions, &control).expect("a valid job");
        let mut collector = Collector::new(&task, dir.path(), 8 << 20).expect("created");
        assert_eq!(collector.push_number(&[b'a'; 1023], 9), Ok(()));
        let failure = collector.push_number(&[b'b'; 1023], 10).expect_err("too long");
        assert!(failure.message.contains("the mapper emitted a pair of 1025 bytes"), "{failure}");
    }
}
