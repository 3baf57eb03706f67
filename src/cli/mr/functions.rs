//! Jobs that are two functions, in a Python file or in this program.
//!
//! Workers run them as streaming commands with a shipped file. The command gets a [`Task`] as its argument. It reads
//! from descriptor 3 and writes to descriptor 4, so that the user's code cannot disturb the data: standard input is
//! empty, and standard output is standard error. A mapper reads frames with the path of each file. It also combines
//! its pairs, so a task needs only one process. At its end, the command writes the line `reporter:status:complete` to
//! standard error. Without that line, a worker does not take exit code 0 for success.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::path::Path;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

use super::executable::Executable;
use super::python::PythonArgs;
use crate::logic::mapreduce::job::{Function, Job};
use crate::mapreduce::builtin::APPLICATIONS;
use crate::node::exit::Failure;

/// The first argument of a Rust program that is started for a task.
pub(crate) const TASK_OPTION: &str = "--quorate-task";
pub(crate) const INPUT_DESCRIPTOR: i32 = 3;
pub(crate) const OUTPUT_DESCRIPTOR: i32 = 4;

/// What the command of a task does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Turns input into pairs for the reducers.
    Map,
    /// Turns input into the output of a job without reducers.
    MapOnly,
    Reduce,
}

impl Task {
    pub(crate) const ALL: [Self; 3] = [Self::Map, Self::MapOnly, Self::Reduce];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Map => "map",
            Self::MapOnly => "map-only",
            Self::Reduce => "reduce",
        }
    }
}

/// Where the functions of a job are.
pub(super) enum Functions<'a> {
    /// In the file with this path.
    Python(&'a str),
    Rust(&'a Executable),
}

impl Functions<'_> {
    /// Gives a job its name and its commands, and adds what these need. Returns the descriptors that they inherit.
    pub(super) fn apply(&self, job: &mut Job, python: &PythonArgs) -> Result<Vec<OwnedFd>, Failure> {
        let (path, is_shipped) = match self {
            Self::Python(path) => (*path, true),
            Self::Rust(executable) => (executable.path(), executable.is_copy()),
        };
        let name = Path::new(path).file_name().and_then(OsStr::to_str).filter(|_| Path::new(path).is_file());
        let name = name.ok_or_else(|| Failure::usage(format!("cannot find the file {path} of the job")))?;
        name.clone_into(&mut job.name);
        if is_shipped && !job.files.iter().any(|file| file == path) {
            job.files.push(path.to_owned());
        }
        job.options.framed_input = true;
        let program = match self {
            Self::Python(_) => return python.apply(path.as_ref(), name, job),
            Self::Rust(_) if is_shipped => format!("./{}", quote(name)),
            Self::Rust(executable) => quote(&executable.running_version()),
        };
        let run = |task: Task| command(&format!("{program} {TASK_OPTION} {}", task.name()));
        if job.reducers == Some(0) {
            job.mapper = run(Task::MapOnly);
        } else {
            job.mapper = run(Task::Map);
            job.reducer = run(Task::Reduce);
        }
        Ok(Vec::new())
    }
}

pub(super) fn quote(word: &str) -> String {
    shlex::try_quote(word).expect("an argument has no zero byte").into_owned()
}

/// Returns the command that runs a program with the streams of a task.
pub(super) fn command(program: &str) -> Function {
    Function::command(format!("exec {program} {INPUT_DESCRIPTOR}<&0 {OUTPUT_DESCRIPTOR}>&1 </dev/null >&2"))
}

pub(super) fn is_python(application: &str) -> bool {
    Path::new(application).extension().is_some_and(|extension| extension == "py")
}

/// Accepts the name of a built-in application, or the path of a Python file.
#[derive(Clone)]
pub(super) struct ApplicationParser;

impl TypedValueParser for ApplicationParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        match value.to_str() {
            Some(path) if is_python(path) => Ok(path.to_owned()),
            _ => PossibleValuesParser::new(APPLICATIONS).parse_ref(command, arg, value),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(APPLICATIONS.into_iter().map(PossibleValue::new)))
    }
}
