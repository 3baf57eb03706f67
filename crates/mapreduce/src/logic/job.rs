//! Jobs, and the IDs of their tasks and attempts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::carriers::{StoredJob, is_option};
use super::options::JobOptions;
use super::order::KeyOrder;
use super::partition::{Partitioner, Partitioning};
use super::problems::FileProblems;
use super::shipped::ShippedFiles;
use super::split::Split;
use super::stores::check_output;

/// The maximum number of reducers. Each map output has an index entry for every reducer.
#[doc(hidden)]
pub const MAX_REDUCERS: u32 = 10_000;

/// The empty file that marks the output as complete.
#[doc(hidden)]
pub const SUCCESS: &str = "_SUCCESS";

/// A job as the user describes it. Serializable, so that it can be stored and sent to workers.
///
/// Later releases may add fields, so create a job with [`Job::new`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StoredJob", into = "StoredJob")]
pub struct Job {
    /// A name for the user, which commands also get. It need not be unique.
    pub name: String,
    /// Files, directories and glob patterns, as the user wrote them.
    pub inputs: Vec<String>,
    /// Glob patterns for the names, and the paths below an input, of files that are left out.
    pub exclude: Vec<String>,
    /// Whether to use the lines before the damage if a compressed file is damaged. If not, the job fails.
    pub allow_damaged: bool,
    /// Turns records into pairs.
    pub mapper: Function,
    /// Turns the pairs of a key into fewer pairs of that key, within a map task. It may run any number of times, or not
    /// at all.
    pub combiner: Option<Function>,
    /// Turns a key and all its values into lines of output.
    pub reducer: Function,
    /// The order of keys, within each reducer and in the ranges of [`Partitioning::Range`].
    pub order: KeyOrder,
    /// Distributes keys over reducers.
    pub partitioning: Partitioning,
    /// The number of reducers, at most [`MAX_REDUCERS`]. `None`: chosen by input size and slots. 0: the output of the
    /// mapper is the output of the job, in one file per map task.
    pub reducers: Option<u32>,
    /// The output directory and format.
    pub output: Output,
    /// Environment variables for commands.
    pub environment: Vec<(String, String)>,
    /// Files and directories that commands find in their working directory under their last path component. The paths
    /// are those on the machine of the user.
    pub files: Vec<String>,
    /// How to divide the output lines of commands into key and value.
    pub fields: Fields,
    /// Whether to compress map output (lz4). This helps when the disk or the network is slower than the CPU.
    pub compress: bool,
    /// Limits for its tasks.
    pub limits: Limits,
    /// What the methods of the job, and the commands of Quorate, have set.
    #[doc(hidden)]
    pub options: JobOptions,
}

impl Job {
    /// Creates a job with default settings: keys are partitioned by hash, and the input size determines the number of
    /// reducers.
    pub fn new(
        name: impl Into<String>,
        inputs: Vec<String>,
        mapper: Function,
        reducer: Function,
        output_directory: impl Into<String>,
    ) -> Self {
        Self {
            name: name.into(),
            inputs,
            exclude: Vec::new(),
            allow_damaged: false,
            mapper,
            combiner: None,
            reducer,
            order: KeyOrder::default(),
            partitioning: Partitioning::Hash,
            reducers: None,
            output: Output { directory: output_directory.into(), form: Form::Parts, shared: None },
            environment: Vec::new(),
            files: Vec::new(),
            fields: Fields::default(),
            compress: false,
            limits: Limits::default(),
            options: JobOptions::default(),
        }
    }

    /// Returns whether the mapper, combiner or reducer is a command.
    #[doc(hidden)]
    pub fn runs_commands(&self) -> bool {
        self.commands().next().is_some()
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &str> {
        let functions = [&self.mapper, &self.reducer].into_iter().chain(&self.combiner);
        functions.filter_map(|function| match function {
            Function::Command { line } => Some(line.as_str()),
            Function::Builtin { .. } => None,
        })
    }

    /// Returns the separator between key and value in the output.
    #[doc(hidden)]
    pub fn output_separator(&self) -> u8 {
        match self.output.form {
            Form::Parts => self.fields.separator,
            Form::Labs => b' ',
        }
    }

    /// Checks everything that does not require access to files.
    ///
    /// # Errors
    /// A message for the user.
    pub fn check(&self) -> Result<(), String> {
        if self.inputs.is_empty() {
            return Err("the job has no input; name files, directories or globs".into());
        }
        if self.output.directory.is_empty() {
            return Err("the job has no output directory".into());
        }
        check_output(&self.output.directory)?;
        if let Some(reducers) = self.reducers
            && reducers > MAX_REDUCERS
        {
            return Err(format!("{reducers} reducers are not possible; choose at most {MAX_REDUCERS}"));
        }
        if let Some((name, _)) = self.environment.iter().find(|(name, _)| is_option(name)) {
            return Err(format!(
                "the variable {name} is reserved for the options of a job; choose another name"
            ));
        }
        let options = &self.options;
        if options.partition_keys.is_some() && self.partitioning != Partitioning::Hash {
            return Err("the job has two ways to select the reducer of a key; leave out one".into());
        }
        let uses_keys = self.combiner.is_some()
            || options.sort_keys.is_some()
            || options.partition_keys.is_some()
            || matches!(self.reducer, Function::Command { .. })
            || self.partitioning != Partitioning::Hash
            || self.order != KeyOrder::default();
        if self.reducers == Some(0) && uses_keys {
            return Err(
                "a job without reducers has no use for a combiner, a reducer command, an order of keys or partitions; \
                 leave them out"
                    .into(),
            );
        }
        if !self.files.is_empty() && !self.runs_commands() {
            return Err("files are shipped only for commands, and the job has none; leave out --file".into());
        }
        if self.commands().any(|line| line.trim().is_empty()) {
            return Err(
                "the mapper, the combiner or the reducer is an empty command, which writes nothing".into()
            );
        }
        if self.fields.key_fields == 0 {
            return Err("a key needs at least one field".into());
        }
        if let Partitioning::Fields { first: 0, .. } = self.partitioning {
            return Err("partitioning by fields needs at least one field".into());
        }
        self.limits.check()
    }
}

/// The function of a mapper, combiner or reducer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Function {
    /// A built-in function.
    Builtin {
        /// Its name.
        name: String,
        /// Its arguments.
        args: Vec<String>,
    },
    /// A command for `sh -c` that follows the protocol of Hadoop Streaming.
    Command {
        /// The command line.
        line: String,
    },
}

impl Function {
    /// Creates a built-in function.
    pub fn builtin(name: impl Into<String>, args: Vec<String>) -> Self {
        Self::Builtin { name: name.into(), args }
    }

    /// Creates a command.
    pub fn command(line: impl Into<String>) -> Self {
        Self::Command { line: line.into() }
    }
}

impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Builtin { name, args } if args.is_empty() => f.write_str(name),
            Self::Builtin { name, args } => write!(f, "{name} {}", args.join(" ")),
            Self::Command { line } => f.write_str(line),
        }
    }
}

/// What a [`Function`] is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Role {
    Mapper,
    Combiner,
    Reducer,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mapper => "mapper",
            Self::Combiner => "combiner",
            Self::Reducer => "reducer",
        })
    }
}

/// The output directory and format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The directory, or a URL such as `s3://bucket/out`. It must not exist.
    pub directory: String,
    /// The file names, and the separator between key and value.
    pub form: Form,
    /// Set if the workers write to the directory themselves, because all of them share its file system. The random
    /// number identifies the job in the directory. `None`: the workers keep the output until it is collected.
    pub shared: Option<u64>,
}

/// The format of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// Like Hadoop: files named `part-r-00000`, with the separator of [`Job::fields`] between key and value.
    Parts,
    /// Like the MIT labs: files named `mr-out-0`, with a space between key and value.
    Labs,
}

impl Form {
    /// Returns the name of the output file of a task.
    #[doc(hidden)]
    pub fn file_name(self, TaskId { phase, index }: TaskId) -> String {
        match (self, phase) {
            (Self::Parts, Phase::Reduce) => format!("part-r-{index:05}"),
            (Self::Parts, Phase::Map) => format!("part-m-{index:05}"),
            (_, Phase::Commit) => SUCCESS.to_owned(),
            (Self::Labs, _) => format!("mr-out-{index}"),
        }
    }
}

/// The value in a line `key TAB` of a command. The value of a line without a tab is empty instead, so that both lines
/// are written as they were read. Other values of commands contain no line ending.
#[doc(hidden)]
pub const EMPTY_VALUE: &[u8] = b"\n";

/// Divides an output line of a command into fields. The first fields are the key, the rest is the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields {
    /// The separator between fields.
    pub separator: u8,
    /// The number of fields in the key, at least 1.
    pub key_fields: u32,
}

impl Default for Fields {
    fn default() -> Self {
        Self { separator: b'\t', key_fields: 1 }
    }
}

impl Fields {
    /// Divides a line into key and value. If it has too few fields, the whole line is the key, and the value is empty.
    /// If nothing follows the separator, the value is [`EMPTY_VALUE`].
    pub fn cut<'a>(&self, line: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let mut ends = line.iter().enumerate().filter(|(_, byte)| **byte == self.separator);
        match ends.nth(self.key_fields.saturating_sub(1) as usize) {
            Some((end, _)) if end + 1 == line.len() => (&line[..end], EMPTY_VALUE),
            Some((end, _)) => (&line[..end], &line[end + 1..]),
            None => (line, &[]),
        }
    }
}

/// Limits for the tasks of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum size of a split in bytes. `None`: chosen by input size and slots.
    pub split_bytes: Option<u64>,
    /// The maximum number of lines in a split, instead of its size.
    pub lines_per_task: Option<u64>,
    /// The maximum size of an input line, and of a key with its value, in bytes.
    pub max_record_bytes: u32,
    /// The number of failures of a task after which the job fails, at least 1.
    pub attempts: u32,
    /// An attempt that makes no progress for this many milliseconds has failed. At least 100.
    pub task_timeout_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            split_bytes: None,
            lines_per_task: None,
            max_record_bytes: 16 << 20,
            attempts: 4,
            task_timeout_ms: 60_000,
        }
    }
}

impl Limits {
    /// The valid range of [`max_record_bytes`](Self::max_record_bytes). A record must fit into the memory of a task.
    pub const RECORD_BYTES: std::ops::RangeInclusive<u32> = 1024..=64 << 20;

    /// Returns the end of an error about a record that is longer than `max` bytes: how to raise this limit.
    pub(crate) fn record_remedy(max: usize) -> &'static str {
        let can_grow = max < *Self::RECORD_BYTES.end() as usize;
        if can_grow { "if this is intended, increase --max-record" } else { "no job can have longer records" }
    }

    fn check(&self) -> Result<(), String> {
        if self.split_bytes == Some(0) {
            return Err("a split needs at least one byte".into());
        }
        if self.lines_per_task == Some(0) {
            return Err("a map task needs at least one line".into());
        }
        if self.split_bytes.is_some() && self.lines_per_task.is_some() {
            return Err("limit the input of a map task either by its size or by its number of lines".into());
        }
        if !Self::RECORD_BYTES.contains(&self.max_record_bytes) {
            let (least, most) = Self::RECORD_BYTES.into_inner();
            return Err(format!(
                "the longest record must be {least} to {most} bytes, not {}",
                self.max_record_bytes
            ));
        }
        if self.attempts == 0 {
            return Err("a task needs at least one attempt".into());
        }
        if self.task_timeout_ms < 100 {
            return Err("the timeout of a task must be at least 100 ms".into());
        }
        Ok(())
    }
}

/// A job with its splits, ready to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The part that all tasks need.
    pub setup: Setup,
    /// The input of each map task.
    pub splits: Vec<Split>,
    /// Files in input directories, and matches of patterns, that cannot be read.
    pub skipped: FileProblems,
}

/// The part of a plan that all tasks need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The ID of the job, which is unique where it runs.
    pub id: String,
    /// The job.
    pub job: Job,
    /// The number of map tasks.
    pub maps: u32,
    /// The number of reduce tasks.
    pub reducers: u32,
    /// Assigns keys to reduce tasks.
    pub partitioner: Partitioner,
    /// The contents of [`Job::files`] for the workers of a cluster. Empty if the job runs on the machine of the user.
    pub shipped: ShippedFiles,
}

impl Setup {
    /// Creates the setup of a job that distributes keys by their hash and has no shipped files.
    pub fn new(id: String, job: Job, maps: u32, reducers: u32) -> Self {
        let partitioner = Partitioner::Hash;
        let shipped = ShippedFiles::default();
        Self { id, job, maps, reducers, partitioner, shipped }
    }

    /// Returns whether the job has no reducers, so that the output of the mappers is that of the job.
    #[doc(hidden)]
    pub fn is_map_only(&self) -> bool {
        self.reducers == 0
    }

    /// Returns whether a task writes a file of the job's output, and not map output for reducers.
    #[doc(hidden)]
    pub fn writes_output(&self, task: TaskId) -> bool {
        task.phase == Phase::Reduce || self.is_map_only()
    }

    /// Returns a file name for the output of an attempt that has not been accepted.
    #[doc(hidden)]
    pub fn attempt_file(&self, attempt: Attempt) -> String {
        format!("{}-{attempt}", self.id)
    }

    /// Adds the functions and the input to an error of a map task that was raised where neither is known.
    pub(crate) fn with_input(&self, why: &str, split: &Split) -> String {
        let combiner =
            self.job.combiner.as_ref().filter(|function| matches!(function, Function::Command { .. }));
        let combiner = combiner.map(|function| format!(", or the combiner {function}")).unwrap_or_default();
        format!("{why}\n  function: {}{combiner}\n  input: {split}", self.job.mapper)
    }
}

/// A phase of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// Map tasks turn a split into one partitioned file.
    Map,
    /// Reduce tasks turn one partition of all these files into one output file.
    Reduce,
    /// If the workers share the output directory, a single task gives the accepted files their final names.
    Commit,
}

impl Phase {
    /// All phases, in order.
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::Map, Self::Reduce, Self::Commit];
}

/// The ID of a task within its job, such as `map-3` or `reduce-0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskId {
    /// The phase of the task.
    pub phase: Phase,
    /// The number of the split or partition.
    pub index: u32,
}

impl TaskId {
    /// Returns the ID of the map task of a split.
    pub fn map(index: u32) -> Self {
        Self { phase: Phase::Map, index }
    }

    /// Returns the ID of the reduce task of a partition.
    pub fn reduce(index: u32) -> Self {
        Self { phase: Phase::Reduce, index }
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phase = match self.phase {
            Phase::Map => "map",
            Phase::Reduce => "reduce",
            Phase::Commit => "commit",
        };
        write!(f, "{phase}-{}", self.index)
    }
}

/// The ID of an attempt within its job, such as `map-3.1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Attempt {
    /// The task.
    pub task: TaskId,
    /// The number of the attempt, from 1.
    pub number: u32,
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.task, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> Job {
        Job::new(
            "t",
            vec!["in".into()],
            Function::builtin("wc", vec![]),
            Function::builtin("sum", vec![]),
            "out",
        )
    }

    #[test]
    fn a_line_is_divided_after_its_key_fields() {
        let two = Fields { separator: b',', key_fields: 2 };
        for (fields, line, key, value) in [
            (Fields::default(), "a\tb\tc", "a", "b\tc"),
            (Fields::default(), "a", "a", ""),
            (Fields::default(), "", "", ""),
            (Fields::default(), "\tb", "", "b"),
            (Fields::default(), "a\t", "a", "\n"),
            (Fields::default(), "a\t\t", "a", "\t"),
            (two, "a,b,c", "a,b", "c"),
            (two, "a,b", "a,b", ""),
            (two, "a,", "a,", ""),
        ] {
            assert_eq!(fields.cut(line.as_bytes()), (key.as_bytes(), value.as_bytes()), "{line:?}");
        }
    }

    #[test]
    fn invalid_jobs_are_rejected_with_a_message() {
        assert_eq!(job().check(), Ok(()));
        type Invalidate = fn(&mut Job);
        let cases: [(Invalidate, &str); 12] = [
            (|job| job.inputs.clear(), "no input"),
            (|job| job.output.directory.clear(), "no output directory"),
            (|job| job.reducers = Some(10_001), "10001 reducers"),
            (|job| (job.reducers, job.partitioning) = (Some(0), Partitioning::Range), "without reducers"),
            (|job| (job.reducers, job.order.reverse) = (Some(0), true), "without reducers"),
            (|job| (job.reducers, job.reducer) = (Some(0), Function::command("uniq")), "without reducers"),
            (|job| job.mapper = Function::command(" "), "empty command"),
            (|job| job.limits.attempts = 0, "at least one attempt"),
            (|job| job.limits.max_record_bytes = 1, "longest record"),
            (|job| job.files.push("x".into()), "only for commands"),
            (|job| job.fields.key_fields = 0, "at least one field"),
            (|job| (job.limits.split_bytes, job.limits.lines_per_task) = (Some(1), Some(1)), "either by"),
        ];
        for (invalidate, word) in cases {
            let mut job = job();
            invalidate(&mut job);
            let problem = job.check().expect_err(word);
            assert!(problem.contains(word), "{problem}");
        }
    }

    #[test]
    fn tasks_and_files_have_conventional_names() {
        assert_eq!(Attempt { task: TaskId::map(3), number: 1 }.to_string(), "map-3.1");
        assert_eq!(Form::Parts.file_name(TaskId::reduce(7)), "part-r-00007");
        assert_eq!(Form::Parts.file_name(TaskId::map(7)), "part-m-00007");
        assert_eq!(Form::Labs.file_name(TaskId::reduce(7)), "mr-out-7");
    }
}
