//! The traits of mappers and reducers, and the table that finds them by name.
//!
//! Find the length of the longest line that contains each word:
//!
//! ```
//! use std::sync::Arc;
//! use std::sync::atomic::AtomicBool;
//!
//! use quorate_mapreduce::logic::job::{Function, Job};
//! use quorate_mapreduce::function::{Emit, FunctionResult, Functions, Mapper, Record, Reducer, Values};
//! use quorate_mapreduce::local;
//!
//! struct LineLengths;
//!
//! impl Mapper for LineLengths {
//!     fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
//!         let words = record.line.split(|byte| *byte == b' ');
//!         words.for_each(|word| out.emit_number(word, record.line.len() as u64));
//!         Ok(())
//!     }
//! }
//!
//! struct Longest;
//!
//! impl Reducer for Longest {
//!     fn reduce(&mut self, word: &[u8], lengths: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
//!         let mut longest = 0;
//!         while let Some(length) = lengths.next() {
//!             longest = longest.max(std::str::from_utf8(length)?.parse()?);
//!         }
//!         out.emit_number(word, longest);
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut functions = Functions::builtin();
//! functions.mapper("line-lengths", |_: &[String]| Ok(LineLengths));
//! functions.reducer("longest", |_: &[String]| Ok(Longest));
//! let options = local::LocalOptions { functions: Arc::new(functions), ..Default::default() };
//!
//! let dir = tempfile::tempdir()?;
//! let (input, output) = (dir.path().join("in.txt"), dir.path().join("out"));
//! std::fs::write(&input, "a bee\na bird\n")?;
//! let (mapper, reducer) = (Function::builtin("line-lengths", vec![]), Function::builtin("longest", vec![]));
//! let job = Job::new("longest", vec![input.display().to_string()], mapper, reducer, output.display().to_string());
//!
//! local::run(job, &options, &AtomicBool::new(false), |_| ())?;
//! assert_eq!(std::fs::read_to_string(output.join("part-r-00000"))?, "a\t6\nbee\t5\nbird\t6\n");
//! # Ok(())
//! # }
//! ```

use std::collections::BTreeMap;
use std::fmt::NumBuffer;

use super::{builtin, hadoop_classes};
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Attempt, Setup};
use crate::logic::split::FileRange;

/// The result of a mapper or reducer. An error fails the attempt, and its message is shown to the user.
pub type FunctionResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// A line of input.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The path of the file.
    pub file: &'a str,
    /// The offset of the line in the uncompressed file, in bytes.
    pub offset: u64,
    /// The line without its line ending (`\n` or `\r\n`). If the file has another encoding, it is converted to UTF-8.
    pub line: &'a [u8],
}

/// Describes the task that runs a function.
#[derive(Clone, Copy, Debug)]
pub struct TaskContext<'a> {
    /// The settings that all tasks of the job share.
    pub setup: &'a Setup,
    /// The task and the number of this attempt.
    pub attempt: Attempt,
    /// The file, or the part of a file, that a mapper reads.
    pub range: Option<&'a FileRange>,
}

/// Turns records into pairs. A mapper reads one file, or a part of a large one. A task with several small files uses a
/// new mapper for each.
pub trait Mapper: Send {
    /// Called before the first record.
    ///
    /// # Errors
    /// Fails the attempt.
    fn begin(&mut self, _context: &TaskContext<'_>) -> FunctionResult {
        Ok(())
    }

    /// Called for each line, in order.
    ///
    /// # Errors
    /// Fails the attempt.
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult;

    /// Called after the last record.
    ///
    /// # Errors
    /// Fails the attempt.
    fn finish(&mut self, _out: &mut dyn Emit) -> FunctionResult {
        Ok(())
    }
}

/// Turns a key and its values into lines of output. As a combiner, it emits pairs with the same key. Each task, and
/// each run of a combiner, uses a new reducer.
pub trait Reducer: Send {
    /// Called before the first key.
    ///
    /// # Errors
    /// Fails the attempt.
    fn begin(&mut self, _context: &TaskContext<'_>) -> FunctionResult {
        Ok(())
    }

    /// Called for each key, in order. It need not read all values.
    ///
    /// # Errors
    /// Fails the attempt.
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult;

    /// Called after the last key.
    ///
    /// # Errors
    /// Fails the attempt.
    fn finish(&mut self, _out: &mut dyn Emit) -> FunctionResult {
        Ok(())
    }

    /// Returns a function if the reducer only folds numbers. As a combiner, it is then applied while pairs are emitted,
    /// and a map task keeps one number for each key instead of all pairs. The function must be associative and
    /// commutative.
    fn fold(&self) -> Option<fn(u64, u64) -> u64> {
        None
    }
}

/// Receives pairs.
///
/// The methods return no errors. A record that is too long or a full disk fails the attempt after the function has
/// returned.
pub trait Emit {
    /// Emits a pair. In the output of a job, it becomes a line; if the value is empty, the line is the key only.
    fn emit(&mut self, key: &[u8], value: &[u8]);

    /// Emits a pair with a number as its value, in decimal.
    fn emit_number(&mut self, key: &[u8], number: u64) {
        self.emit(key, number.format_into(&mut NumBuffer::new()).as_bytes());
    }

    /// Adds to a counter of the job.
    fn counter(&mut self, group: &str, name: &str, amount: u64);
}

/// The values of a key. They are read one at a time, so they need not fit into memory.
pub trait Values {
    /// Returns the next value, or `None` after the last. If the mapper is a command, it can be
    /// [`EMPTY_VALUE`](crate::logic::job::EMPTY_VALUE).
    fn next(&mut self) -> Option<&[u8]>;
}

/// Parses a number in the format of [`Emit::emit_number`].
#[inline]
pub(super) fn number(text: &[u8]) -> Option<u64> {
    match text {
        // Most counts of a job with many keys are that small.
        [digit @ b'0'..=b'9'] => Some(u64::from(digit - b'0')),
        _ => std::str::from_utf8(text).ok()?.parse().ok(),
    }
}

/// Creates a function from its arguments.
type Make<F> = Box<dyn Fn(&[String]) -> Result<Box<F>, String> + Send + Sync>;

/// The functions that jobs can use by name. All workers of a cluster must have the same functions.
pub struct Functions {
    mappers: BTreeMap<String, Make<dyn Mapper>>,
    reducers: BTreeMap<String, Make<dyn Reducer>>,
}

impl Functions {
    /// Returns the functions that come with Quorate: the mappers `wc`, `indexer`, `grep` and `sort`, and the reducers
    /// `sum`, `indexer`, `values` and `pairs`. Jobs written for Hadoop use `identity`, `aggregate` and
    /// `aggregate-combiner`.
    pub fn builtin() -> Self {
        let mut functions = Self { mappers: BTreeMap::new(), reducers: BTreeMap::new() };
        builtin::register(&mut functions);
        hadoop_classes::register(&mut functions);
        functions
    }

    /// Adds or replaces a mapper. `make` creates the mapper for a task from the arguments that the job specifies, or
    /// returns an error message about them.
    pub fn mapper<M: Mapper + 'static>(
        &mut self,
        name: impl Into<String>,
        make: impl Fn(&[String]) -> Result<M, String> + Send + Sync + 'static,
    ) {
        self.mappers.insert(name.into(), Box::new(move |args| Ok(Box::new(make(args)?))));
    }

    /// Adds or replaces a reducer, which can also be used as a combiner.
    pub fn reducer<R: Reducer + 'static>(
        &mut self,
        name: impl Into<String>,
        make: impl Fn(&[String]) -> Result<R, String> + Send + Sync + 'static,
    ) {
        self.reducers.insert(name.into(), Box::new(move |args| Ok(Box::new(make(args)?))));
    }

    pub(super) fn make_mapper(&self, name: &str, args: &[String]) -> Result<Box<dyn Mapper>, TaskFailure> {
        make("mapper", &self.mappers, name, args)
    }

    pub(super) fn make_reducer(&self, name: &str, args: &[String]) -> Result<Box<dyn Reducer>, TaskFailure> {
        make("reducer", &self.reducers, name, args)
    }
}

fn make<F: ?Sized>(
    kind: &str,
    available: &BTreeMap<String, Make<F>>,
    name: &str,
    args: &[String],
) -> Result<Box<F>, TaskFailure> {
    let make = available.get(name).ok_or_else(|| {
        let names = available.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        TaskFailure::permanent(format!("unknown {kind} {name:?}; the available {kind}s are {names}"))
    })?;
    make(args).map_err(TaskFailure::permanent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_and_parsed() {
        for n in [0, 1, 9, 10, 12_345, u64::MAX] {
            assert_eq!(number(n.format_into(&mut NumBuffer::new()).as_bytes()), Some(n));
        }
        assert_eq!(number(b"-1"), None);
        assert_eq!(number(b"\xff"), None);
    }
}
