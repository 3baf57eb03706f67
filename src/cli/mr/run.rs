//! mr run: describes a job, and runs it on this machine or on a cluster.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::{Arg, ArgGroup};

use super::functions::{ApplicationParser, Functions, is_python};
use super::options::WorkArgs;
use super::pipes::{self, PrintedOutput};
use super::python::{self, PythonArgs};
use super::reading::ReadingArgs;
use super::{buckets, check, files, local, problems, show, submit};
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::{print, warn};
use crate::cli::text::parse_size;
use crate::logic::mapreduce::job::{Fields, Function, Job};
use crate::logic::mapreduce::key_fields::KeyField;
use crate::logic::mapreduce::options::JobOptions;
use crate::logic::mapreduce::partition::Partitioning;
use crate::logic::mapreduce::split::is_url;
use crate::logic::mapreduce::stores::is_store_variable;
use crate::mapreduce::builtin;
use crate::mapreduce::local::LocalOptions;
use crate::node::exit::{self, Failure};
use crate::node::mapreduce::overwrite::Replacement;

/// The headings of options that apply only to some jobs, which [`restrict`] enforces.
const COMMANDS: &str = "Your own commands";
const LOCAL: &str = "Only without --cluster";
const CLUSTER: &str = "Cluster";

/// Run a job on this machine, or on a cluster.
///
/// A job is a Python file with two functions, or a built-in application, or is made of your own commands, like Hadoop
/// Streaming. It uses all processors of this machine, or with --cluster the workers of a cluster.
#[derive(Debug, clap::Args)]
#[command(
    group = ArgGroup::new("functions").required(true),
    mut_args = restrict,
    after_help = "The output directory contains a file for each reducer (part-r-00000, ...), and the empty file
_SUCCESS when the output is complete. If the job fails or is interrupted, the directory is removed.
A job on a cluster continues after an interruption; `quorate mr collect` fetches its output.

A Python file defines map(path, line) and reduce(key, values), and may define combine(key, values).
Each of them yields pairs of a key and a value. map_batch(path, records) can replace map, and gets
lists of records; map_file(path, file) gets each whole file. The last function may also yield a row
of any length, or a line as a string.

A mapper command reads the lines of the input and writes lines KEY TAB VALUE. The reducer reads
these lines, sorted by key, and writes the output. If a command exits with a code other than 0, its
task is repeated. On standard error, it can write reporter:counter:GROUP,NAME,AMOUNT and
reporter:status:TEXT. These environment variables describe the task: mapreduce_map_input_file,
mapreduce_map_input_start, mapreduce_map_input_length, mapreduce_task_id,
mapreduce_task_attempt_id, mapreduce_task_partition, mapreduce_task_ismap, mapreduce_job_id,
mapreduce_job_name, mapreduce_job_maps, mapreduce_job_reduces.

Examples:
  quorate mr run job.py --input books --output counts
  quorate mr run job.py --format csv --input sales.csv --output totals --output-format csv --overwrite
  quorate mr run join.py --format csv --input users=users.csv --input orders=orders --output joined
  quorate mr run job.py --check --input books
  quorate mr run job.py --inline --input sample.txt --output -
  quorate mr run wc --input 'books/*.txt' --output counts
  quorate mr run grep 'err(or)?' --input /var/log/app --output found
  quorate mr run sort --input big.txt --output sorted --memory 1G --json
  quorate mr run sort --separator , -k1,1 -k3,3nr --input big.csv --output sorted --compress-output gzip
  quorate mr run --mapper ./mapper.py --reducer ./reducer.py --input logs --output out
  quorate mr run --mapper ./m.py --file m.py --file helpers/ --input /data/logs --output out --cluster
  quorate mr run --mapper 'sed /DEBUG/d' --reducers 0 --input logs --output shorter
  quorate mr run --mapper cat --total-order --input data.tsv --output sorted
  quorate mr run indexer --input /data/books --output index --cluster
  quorate mr run sort --input /data/big --output sorted --cluster --detach
  quorate mr run sort --input /nfs/big --output /nfs/sorted --cluster --shared-output"
)]
pub(super) struct Args {
    /// Python file (FILE.py), or built-in application: wc counts words (sequences of letters), indexer lists the files
    /// that contain each word, grep finds lines that match a regular expression, sort sorts lines by their bytes
    #[arg(group = "functions", value_parser = ApplicationParser, hide_possible_values = true)]
    application: Option<String>,
    /// Argument of the application: the regular expression of grep
    #[arg(value_name = "ARG")]
    arguments: Vec<String>,

    /// Run the job on the workers of a cluster instead of on this machine
    #[arg(long = "cluster")]
    pub(super) on_cluster: bool,
    /// Name of the job [default: the application, or stream]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// File, directory, quoted pattern such as 'books/*.txt', or object (s3://bucket/key); compressed files are
    /// decompressed. Can be repeated. All workers of a cluster must find it under the same path. - is standard
    /// input. With NAME=PATH, the functions of a Python file find NAME in path.input
    #[arg(long, short, required = true, value_name = "PATH", help_heading = "Files")]
    input: Vec<String>,
    /// Directory on this machine, or URL (s3://bucket/out), for the output; it must not exist. - is standard output
    #[arg(
        long,
        short,
        value_name = "DIR",
        required = false,
        required_unless_present = "check",
        default_value_if("check", "true", "-"),
        help_heading = "Files"
    )]
    output: String,
    /// If the output directory contains the output of an earlier job, replace that when this job has succeeded
    #[arg(long, conflicts_with = "detach", help_heading = "Files")]
    overwrite: bool,
    #[command(flatten)]
    reading: ReadingArgs,
    #[command(flatten)]
    python: PythonArgs,

    /// Command that reads lines and writes lines KEY TAB VALUE. Commands are run by `sh -c`, so they may contain pipes
    #[arg(long, group = "functions", value_name = "COMMAND", help_heading = COMMANDS)]
    mapper: Option<String>,
    /// Command that reads lines KEY TAB VALUE, sorted by key, and writes the output [default: write the lines
    /// unchanged]
    #[arg(long, value_name = "COMMAND", help_heading = COMMANDS)]
    reducer: Option<String>,
    /// Command like a reducer that runs on the output of each map task, and writes lines KEY TAB VALUE
    #[arg(long, value_name = "COMMAND", help_heading = COMMANDS)]
    combiner: Option<String>,
    /// File or directory that the commands need; it will be in their working directory. Can be repeated
    #[arg(long, value_name = "PATH", help_heading = COMMANDS)]
    file: Vec<String>,
    /// Start each mapper and reducer in a directory of its own, with copies of the files of --file, or else of the
    /// current directory
    #[arg(long, conflicts_with = "worker_directory", help_heading = COMMANDS)]
    isolate: bool,
    /// Separator between fields, a single byte
    #[arg(long, value_name = "C", default_value = "\t", value_parser = parse_separator, help_heading = "Keys")]
    separator: u8,
    /// Number of leading fields that form the key
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = COMMANDS)]
    key_fields: u32,
    /// Number of leading fields that select the reducer of a key
    #[arg(long, value_name = "N", help_heading = COMMANDS)]
    partition_fields: Option<u32>,
    /// Fields of the key that select its reducer, written as for --sort-key. Can be repeated
    #[arg(
        long,
        value_name = "FIELDS",
        conflicts_with_all = ["partition_fields", "total_order"],
        help_heading = COMMANDS
    )]
    partition_key: Vec<KeyField>,
    /// Partition by key ranges, so that the concatenated output files are sorted by key
    #[arg(long, conflicts_with = "partition_fields", help_heading = COMMANDS)]
    total_order: bool,
    /// Set an environment variable for the commands. AWS_*, GOOGLE_* and AZURE_* also apply to the objects that the job
    /// reads and writes. NAME alone passes on your own variable, so that `ps` does not show a secret. Can be repeated
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = parse_variable, help_heading = COMMANDS)]
    env: Vec<(String, String)>,

    /// Sort keys by these fields, like `sort -k`: 1,1 is the first field, 2,2nr the second as a number in descending
    /// order. Can be repeated
    #[arg(long, short = 'k', value_name = "FIELDS", help_heading = "Keys")]
    sort_key: Vec<KeyField>,
    /// Let a combiner or reducer command read the separator after each key, also after a key without a value
    #[arg(long, help_heading = "Keys")]
    always_separator: bool,

    #[command(flatten)]
    work: WorkArgs,

    /// Number of tasks that run at the same time [default: number of processors]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..), help_heading = LOCAL)]
    slots: Option<u16>,
    /// Memory of all tasks together
    #[arg(long, value_name = "SIZE", default_value = "256M", value_parser = parse_size, help_heading = LOCAL)]
    memory: u64,
    /// Directory for temporary map output [default: in the output directory, or TMPDIR if that is a URL]
    #[arg(long, value_name = "DIR", help_heading = LOCAL)]
    scratch: Option<PathBuf>,

    /// Do not wait for the job; print its number. `quorate mr collect` fetches its output
    #[arg(long, help_heading = CLUSTER)]
    detach: bool,
    /// Let the workers write to the output directory, on a file system that they share with this machine (NFS)
    #[arg(long, help_heading = CLUSTER)]
    shared_output: bool,
    /// Run the commands in the directory in which each worker was started, instead of shipping files with --file
    #[arg(long, conflicts_with = "file", help_heading = CLUSTER)]
    worker_directory: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Rejects options that do not apply to the job, according to their heading.
fn restrict(arg: Arg) -> Arg {
    match (arg.get_id().as_str(), arg.get_help_heading()) {
        ("json", _) => arg.help_heading(Resettable::Reset),
        // These options of all commands have no effect on jobs.
        ("shard" | "stateless", _) => arg.requires("on_cluster").hide(true),
        ("mapper", _) => arg,
        // Python files take these, too, so `Args::check_application` rejects them.
        ("file" | "isolate" | "env" | "total_order", _) => arg,
        (_, Some(COMMANDS)) => arg.conflicts_with("application"),
        (_, Some(LOCAL)) => arg.conflicts_with("on_cluster"),
        (_, Some(CLUSTER)) => arg.requires("on_cluster").help_heading("Only with --cluster"),
        _ => arg,
    }
}

/// Returns whether an option applies to jobs that are two functions. `Args::check_functions` rejects the others.
pub(super) fn is_for_functions(arg: &Arg) -> bool {
    match (arg.get_id().as_str(), arg.get_help_heading()) {
        ("file" | "isolate" | "env" | "total_order" | "reverse", _) => true,
        ("worker_directory", _) | (_, Some(COMMANDS | "Keys" | python::HEADING)) => false,
        _ => !arg.is_positional(),
    }
}

/// Fails at the first option that is set.
fn reject(options: &[(bool, &str)], job: &str) -> Result<(), Failure> {
    match options.iter().find(|(is_set, _)| *is_set) {
        Some((_, option)) => Err(Failure::usage(format!("{option} cannot be used with {job}"))),
        None => Ok(()),
    }
}

impl Args {
    pub(super) fn run(mut self) -> Result<u8, Failure> {
        if self.python.check {
            // The job of a check must not learn where the real output is.
            "-".clone_into(&mut self.output);
        }
        let script = self.application.take_if(|application| is_python(application));
        self.run_with(script.as_deref().map(Functions::Python).as_ref())
    }

    /// Runs a job with these functions, or else the application or commands of the command line.
    pub(super) fn run_with(self, functions: Option<&Functions<'_>>) -> Result<u8, Failure> {
        let (mut job, _terminal) = self.job(functions)?;
        if self.python.check {
            return check::run(job, &self.local_options(), self.cluster.json);
        }
        self.check_pipes()?;
        let scratch = self.scratch.as_deref();
        let _stdin = pipes::copy_stdin(&mut job.inputs, scratch)?;
        let printed =
            pipes::is_stdout(self.output.as_ref()).then(|| PrintedOutput::create(scratch)).transpose()?;
        let replacement = if self.overwrite && printed.is_none() && !is_url(&self.output) {
            Replacement::prepare(&job)?
        } else {
            None
        };
        let in_bucket = if self.overwrite { buckets::prepare(&job)? } else { None };
        let staged =
            in_bucket.as_ref().map(|it| it.staged_url()).or(replacement.as_ref().map(|it| it.new.clone()));
        let output =
            printed.as_ref().map(|printed| &printed.path).or(staged.as_ref()).unwrap_or(&self.output);
        job.output.directory.clone_from(output);
        let ships = self.on_cluster || !job.files.is_empty();
        if ships || self.isolate {
            // Commands run in other directories, and see these paths in their environment.
            for path in job.inputs.iter_mut().chain([&mut job.output.directory]) {
                *path = absolute(path)?;
            }
            if !ships {
                files::note_left_out(&job).into_iter().for_each(warn);
            } else if !self.worker_directory && functions.is_none() {
                files::check_commands(&job, "--")?;
            }
        }
        let (mut finished, mut report) = if self.on_cluster {
            if self.detach {
                return submit::submit_detached(job, &self.cluster);
            }
            let ended = submit::run_on_cluster(job, Path::new(output), &self.cluster, &mut |_| ());
            let (finished, report) = ended.map_err(|mut failure| {
                if replacement.is_some() && failure.code == exit::INTERRUPTED {
                    failure.message += "; the earlier output stays until `quorate mr collect` replaces it";
                }
                failure
            })?;
            (Some(finished), report)
        } else {
            let report = local::run_locally(job, &self.local_options(), !self.python.inline, &mut |_| true)?;
            (None, report)
        };
        if let Some(replacement) = &in_bucket {
            buckets::replace(replacement, report.status.input_bytes > 0)?;
            report.output = self.output.clone().into();
        }
        if let Some(replacement) = &replacement {
            replacement.complete(report.status.input_bytes, warn)?;
            report.output = self.output.clone().into();
            for file in finished.iter_mut().flat_map(|finished| finished.files.iter_mut().flatten()) {
                *file = report.output.join(file.file_name().unwrap_or_default());
            }
        }
        problems::warn("damaged input files, read up to the damage", &report.status.damaged);
        problems::warn_of_commands(&report.status);
        if let Some(printed) = printed {
            return printed.print(&report.status.counters);
        }
        let text = show::report(finished.as_ref().map(|finished| finished.job), &report);
        print(self.cluster.json, text, &show::report_value(finished, &report))
    }

    /// Refuses standard input and output if the job cannot use them.
    fn check_pipes(&self) -> Result<(), Failure> {
        if self.on_cluster && self.input.iter().any(|input| pipes::is_stdin(input)) {
            return Err(Failure::usage(
                "workers cannot read standard input; save it in a file that they all find, or leave out --cluster",
            ));
        }
        let others = [
            ("--json", self.cluster.json),
            ("--detach", self.detach),
            ("--shared-output", self.shared_output),
        ];
        match others.into_iter().find(|(_, is_set)| *is_set) {
            Some((option, _)) if pipes::is_stdout(self.output.as_ref()) => Err(Failure::usage(format!(
                "with {option}, the output cannot go to standard output; name a directory"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the job with paths as the user wrote them, and the descriptors that its commands inherit.
    fn job(&self, functions: Option<&Functions<'_>>) -> Result<(Job, Vec<OwnedFd>), Failure> {
        if !matches!(functions, Some(Functions::Python(_))) {
            self.python.reject()?;
        }
        let mut job = match (functions, &self.mapper) {
            (Some(_), _) => {
                self.check_functions()?;
                self.command_job("")
            }
            (None, Some(mapper)) => self.command_job(mapper),
            (None, None) => {
                self.check_application()?;
                let application = self.application.as_deref().unwrap_or_default();
                let mut job = builtin::job(application, &self.arguments, self.input.clone(), &self.output)
                    .map_err(Failure::usage)?;
                job.environment.extend(self.env.iter().cloned());
                job
            }
        };
        job.output.shared = (self.shared_output || is_url(&self.output)).then(|| fastrand::u64(..));
        let JobOptions { header, cr_ends_lines, encoding, allows_invalid_text, .. } = self.reading.options();
        job.options = JobOptions { header, cr_ends_lines, encoding, allows_invalid_text, ..job.options };
        self.apply_key_fields(&mut job)?;
        self.work.apply(&mut job);
        let inherited = functions.map(|functions| functions.apply(&mut job, &self.python)).transpose()?;
        if let Some(name) = &self.name {
            job.name.clone_from(name);
        }
        job.check().map_err(Failure::usage)?;
        if job.order.numeric && job.fields.key_fields > 1 && self.sort_key.is_empty() {
            warn(
                "--numeric compares only the number at the start of a key; for other fields, use -k1,1 -k2,2n",
            );
        }
        Ok((job, inherited.unwrap_or_default()))
    }

    /// Rejects the options of commands that a built-in application has no use for.
    fn check_application(&self) -> Result<(), Failure> {
        let options = [
            (!self.file.is_empty(), "--file"),
            (self.isolate, "--isolate"),
            (self.env.iter().any(|(name, _)| !is_store_variable(name)), "--env"),
            (self.total_order, "--total-order"),
            // It would take each copy of the header for data.
            (self.reading.options().header, "--header"),
        ];
        reject(&options, "a built-in application; leave it out")
    }

    /// Rejects the options that select other functions, or that take a key for a line of text.
    fn check_functions(&self) -> Result<(), Failure> {
        let has_arguments = self.application.is_some() || !self.arguments.is_empty();
        let advice =
            "map and reduce functions; pass parameters with --env, and repeat --input for several files";
        reject(&[(has_arguments, "a further argument")], advice)?;
        let others = [
            (self.mapper.is_some(), "--mapper"),
            (self.reducer.is_some(), "--reducer"),
            (self.combiner.is_some(), "--combiner"),
            (self.worker_directory, "--worker-directory"),
        ];
        reject(&others, "map and reduce functions; leave it out")?;
        let of_text = [
            (self.separator != b'\t', "--separator"),
            (self.key_fields != 1, "--key-fields"),
            (self.partition_fields.is_some(), "--partition-fields"),
            (!self.partition_key.is_empty(), "--partition-key"),
            (!self.sort_key.is_empty(), "--sort-key"),
            (self.always_separator, "--always-separator"),
            (self.work.is_numeric(), "--numeric"),
        ];
        reject(&of_text, "map and reduce functions, whose keys have types; use numbers or tuples as keys")
    }

    /// Applies the options that name fields of the key.
    fn apply_key_fields(&self, job: &mut Job) -> Result<(), Failure> {
        let last = self.sort_key.iter().chain(&self.partition_key).map(|field| field.last_field()).max();
        match (&self.mapper, last) {
            (Some(_), Some(last)) if last > self.key_fields => {
                return Err(Failure::usage(format!(
                    "field {last} is not part of the key, which ends after field {}; add --key-fields {last}",
                    self.key_fields
                )));
            }
            (None, None) if self.separator != b'\t' => {
                return Err(Failure::usage("a built-in application uses --separator only for --sort-key"));
            }
            _ => {}
        }
        let separator = char::from(self.separator).to_string();
        if !self.sort_key.is_empty() {
            job.sort_by_fields(&separator, &self.sort_key);
        }
        if !self.partition_key.is_empty() {
            job.partition_by_fields(&separator, &self.partition_key);
        }
        Ok(())
    }

    /// Returns a job made of commands. Without a reducer, the lines of the mapper are written.
    fn command_job(&self, mapper: &str) -> Job {
        let reducer = match &self.reducer {
            Some(line) => Function::command(line),
            None => Function::builtin("pairs", Vec::new()),
        };
        let mut job =
            Job::new("stream", self.input.clone(), Function::command(mapper), reducer, &self.output);
        job.combiner = self.combiner.as_ref().map(Function::command);
        job.environment.clone_from(&self.env);
        let &Self { always_separator, worker_directory, isolate: isolated, .. } = self;
        job.options.always_separator = always_separator;
        job.options.worker_directory = worker_directory;
        job.options.isolated = isolated;
        job.files.clone_from(&self.file);
        job.fields = Fields { separator: self.separator, key_fields: self.key_fields };
        job.partitioning = match self.partition_fields {
            Some(first) => Partitioning::Fields { separator: self.separator, first },
            None if self.total_order => Partitioning::Range,
            None => Partitioning::Hash,
        };
        job
    }

    fn local_options(&self) -> LocalOptions {
        let defaults = LocalOptions::default();
        LocalOptions {
            slots: self.slots.map_or(defaults.slots, usize::from),
            memory_bytes: usize::try_from(self.memory).unwrap_or(usize::MAX),
            scratch: self.scratch.clone(),
            ..defaults
        }
    }
}

/// Makes a path absolute. Returns URLs unchanged.
pub(super) fn absolute(path: &str) -> Result<String, Failure> {
    if is_url(path) {
        return Ok(path.to_owned());
    }
    let absolute = std::path::absolute(path)
        .map_err(|error| Failure::usage(format!("{path:?} is not a valid path: {error}")))?;
    let text = absolute.into_os_string().into_string();
    text.map_err(|path| Failure::usage(format!("the path {} is not UTF-8", path.display())))
}

fn parse_variable(text: &str) -> Result<(String, String), Failure> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.into(), value.into())),
        None if let Ok(value) = std::env::var(text) => Ok((text.into(), value)),
        _ => Err(Failure::usage(format!(
            "{text:?} is not NAME=VALUE, and not the name of an exported variable"
        ))),
    }
}

fn parse_separator(text: &str) -> Result<u8, Failure> {
    match text.as_bytes() {
        [byte] if *byte != b'\n' => Ok(*byte),
        b"\\t" => Ok(b'\t'),
        _ => Err(Failure::usage(format!("{text:?} is not a single byte; write a tab as \\t"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_made_absolute_and_urls_are_kept() {
        assert_eq!(absolute("s3://bucket/a/*.txt").expect("a URL"), "s3://bucket/a/*.txt");
        assert!(absolute("a/*.txt").expect("a path").ends_with("/a/*.txt"));
    }
}
