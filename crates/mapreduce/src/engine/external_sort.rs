//! Sorts the pairs of one partition within a memory budget, for combiners, which may emit their keys in any order.

use std::fs;
use std::path::PathBuf;

use super::merge::{Merge, merge_to_fit};
use super::run_file::{RunWriter, Source, cannot_write};
use super::sorter::Sorter;
use super::task::RunningTask;
use crate::logic::failure::TaskFailure;

/// Pairs in memory, and sorted runs of those that did not fit. Pairs with equal keys keep their order.
pub(super) struct ExternalSort<'a> {
    task: &'a RunningTask<'a>,
    /// The directory for the runs, which exists only while there are some.
    directory: PathBuf,
    memory: usize,
    sorter: Sorter,
    runs: Vec<Source>,
}

impl<'a> ExternalSort<'a> {
    pub(super) fn new(task: &'a RunningTask<'a>, directory: PathBuf, memory: usize) -> Self {
        Self { task, directory, memory, sorter: Sorter::new(memory, task.order.clone()), runs: Vec::new() }
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        if !self.sorter.has_room(key.len() + value.len()) {
            self.spill()?;
        }
        self.sorter.push(0, key, value);
        Ok(())
    }

    /// Moves all pairs to the current partition of a file.
    pub(super) fn drain_into(&mut self, writer: &mut RunWriter) -> Result<(), TaskFailure> {
        if self.runs.is_empty() {
            return self.write_memory(writer);
        }
        self.spill()?;
        let RunningTask { setup, order, control, .. } = self.task;
        let runs = std::mem::take(&mut self.runs);
        // Frees the memory for the merge.
        self.sorter = Sorter::new(self.memory, order.clone());
        let runs = merge_to_fit(runs, order, self.memory, setup.job.compress, &self.directory, control)?;
        writer.push_all(&mut Merge::open(&runs, order, control)?)?;
        // What is left is removed with the scratch directory of the attempt.
        let _ = fs::remove_dir_all(&self.directory);
        Ok(())
    }

    fn spill(&mut self) -> Result<(), TaskFailure> {
        fs::create_dir_all(&self.directory).map_err(|error| cannot_write(&self.directory, &error))?;
        let path = self.directory.join(format!("run-{}", self.runs.len()));
        let mut writer = RunWriter::create(path, 1, self.task.setup.job.compress)?;
        self.write_memory(&mut writer)?;
        self.runs.push(writer.into_source()?);
        Ok(())
    }

    fn write_memory(&mut self, writer: &mut RunWriter) -> Result<(), TaskFailure> {
        self.sorter.sort(self.task.control)?;
        writer.push_all(&mut self.sorter.partition(0, self.task.control))?;
        self.sorter.clear();
        Ok(())
    }
}
