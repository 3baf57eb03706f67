//! MapReduce jobs as two closures. The program runs on its own machine, or ships itself to the workers of a cluster.
//!
//! ```no_run
//! use quorate::job::MapReduce;
//!
//! fn main() -> std::process::ExitCode {
//!     MapReduce::new(
//!         |_path, line, out| line.split_whitespace().for_each(|word| out.emit(word.to_owned(), 1)),
//!         |word, counts, out| out.emit(word, counts.sum::<u64>()),
//!     )
//!     .run()
//! }
//! ```
//!
//! The program takes the options of `quorate mr run`, such as `-i books -o counts --cluster`. Each task starts the
//! program again, without these arguments, so the code before [`MapReduce::run`] also runs in each task. Pass
//! parameters with `--env`, and files with `--file`.
//!
//! `docs/mapreduce-functions.md` describes the output, the order of keys, and what workers need.

// `task` calls the closures for one task. `text` turns keys and values into text.
mod task;
mod text;

use std::fmt;
use std::process::ExitCode;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::{TASK_OPTION, Task, run_job_program};

type Map<'a, K, V> = Box<dyn FnMut(&str, &str, &mut Emitter<'_, K, V>) + 'a>;
type Combine<'a, V> = Box<dyn FnMut(V, V) -> V + 'a>;
type Reduce<'a, K, V, L, W> = Box<dyn FnMut(K, Values<'_, V>, &mut Emitter<'_, L, W>) + 'a>;

/// A job that maps lines to pairs of `K` and `V`, and reduces these to pairs of `L` and `W`, its output.
///
/// Two keys are the same if they serialize to the same data. `K: Ord` rules out types such as `HashSet`, whose equal
/// values serialize differently.
#[must_use = "a job does nothing until `run` is called"]
pub struct MapReduce<'a, K, V, L, W> {
    map: Map<'a, K, V>,
    combine: Option<Combine<'a, V>>,
    reduce: Reduce<'a, K, V, L, W>,
}

impl<'a, K, V, L, W> MapReduce<'a, K, V, L, W>
where
    K: Serialize + DeserializeOwned + Ord,
    V: Serialize + DeserializeOwned,
    L: Serialize,
    W: Serialize,
{
    /// Creates a job.
    ///
    /// `map` gets the absolute path or URL of a file, and one of its lines without the line end. Bytes that are not
    /// UTF-8 are replaced by U+FFFD. `reduce` gets a key and its values. A panic in a closure fails the attempt, and
    /// the error shows the line or the key.
    pub fn new(
        map: impl FnMut(&str, &str, &mut Emitter<'_, K, V>) + 'a,
        reduce: impl FnMut(K, Values<'_, V>, &mut Emitter<'_, L, W>) + 'a,
    ) -> Self {
        Self { map: Box::new(map), combine: None, reduce: Box::new(reduce) }
    }

    /// Lets map tasks merge two values of a key, the earlier and the later one, so that fewer pairs are sorted. The
    /// result of the job must not depend on how often this happens.
    pub fn combine(self, combine: impl FnMut(V, V) -> V + 'a) -> Self {
        Self { combine: Some(Box::new(combine)), ..self }
    }

    /// Runs the job as the command line of the process says, and returns the exit code that `quorate mr run` would
    /// have. If a worker has started the process, runs one task instead, and exits if that fails.
    #[must_use = "return the exit code from `main`"]
    pub fn run(self) -> ExitCode {
        let words: Vec<_> = std::env::args_os().skip(1).collect();
        match Task::ALL.into_iter().find(|task| words == [TASK_OPTION, task.name()]) {
            Some(task) => task::run(self, task),
            None => ExitCode::from(run_job_program()),
        }
    }
}

impl<K, V, L, W> fmt::Debug for MapReduce<'_, K, V, L, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MapReduce").finish_non_exhaustive()
    }
}

/// Receives the pairs of a closure.
pub struct Emitter<'a, K, V>(&'a mut dyn FnMut(K, V));

impl<K, V> Emitter<'_, K, V> {
    /// Emits a pair. If it cannot be serialized, the attempt fails.
    pub fn emit(&mut self, key: K, value: V) {
        (self.0)(key, value);
    }
}

impl<K, V> fmt::Debug for Emitter<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emitter").finish_non_exhaustive()
    }
}

/// The values of a key, in the order of the input. They are read one at a time, so they need not fit into memory.
pub struct Values<'a, V>(&'a mut dyn FnMut() -> Option<V>);

impl<V> Iterator for Values<'_, V> {
    type Item = V;

    fn next(&mut self) -> Option<V> {
        (self.0)()
    }
}

impl<V> fmt::Debug for Values<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").finish_non_exhaustive()
    }
}
