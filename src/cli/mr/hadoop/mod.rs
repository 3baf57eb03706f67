//! hadoop: takes the command lines of Hadoop.
//!
//! * `jar.rs`: runs a job of Hadoop Streaming.
//! * `jobs.rs`: lists and kills jobs, and shows their logs.
//!
//! All that needs no cluster is in the crate [`quorate_hadoop`].
//!
//! Scripts and libraries read the output and the exit codes of these commands. So they are those of Hadoop, and the
//! rules for other commands do not apply.

mod jar;
mod jobs;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use quorate_hadoop::site::Site;
use quorate_hadoop::{Error, FAILED, HADOOP_VERSION, NAMES, UNKNOWN, fs, setup};

pub(super) use self::jobs::{Found, attempt_logs, cancel, is_id, locate};
use crate::cli::output::{self, print_text};
use crate::node::exit::Failure;

/// The name of the command.
const NAME: &str = "hadoop";

const HELP: &str = "\
Commands:
  setup DIR                            create the links hadoop, hdfs, yarn and mapred, and a directory for HDFS
  jar hadoop-streaming.jar OPTION...   run a job; the JAR file need not exist
  streaming OPTION...                  the same
  fs, dfs -COMMAND PATH...             -ls, -mkdir, -put, -get, -getmerge, -cp, -mv, -rm, -cat, -text, -test, ...
  job -list [all]|-status ID|-kill ID  watch and stop jobs
  application -list|-status|-kill ...  the same
  logs -applicationId ID               print the standard error of the attempts of a job
  version

Options of a job:
  -input PATH,...   -output DIR   -mapper COMMAND   -combiner COMMAND   -reducer COMMAND|aggregate|NONE
  -file PATH   -files PATH#NAME,...   -archives PATH#NAME,...   -cmdenv NAME=VALUE   -numReduceTasks N
  -partitioner CLASS   -inputformat CLASS   -outputformat CLASS   -lazyOutput   -D PROPERTY=VALUE   -conf FILE

Environment:
  QUORATE_HADOOP_CLUSTER   HOST:PORT,... of a cluster that runs the jobs [default: this machine]
  QUORATE_HADOOP_ROOT      directory that stands for HDFS [default: the paths of jobs are local]

Exit codes are those of Hadoop: 1 for invalid options and failed jobs, 5 if a job cannot be started.

Examples:
  quorate hadoop setup ~/hadoop
  quorate hadoop jar hadoop-streaming.jar -input books -output counts -mapper m.py -reducer r.py -file m.py r.py
  quorate hadoop jar hadoop-streaming.jar -D mapreduce.job.reduces=0 -input 'logs/{a,b}' -output out -mapper cat
  quorate hadoop fs -put books /user/me/books
  quorate hadoop fs -cat 'counts/part-*'";

/// Run a command line of Hadoop Streaming as it is.
///
/// A link to this program with the name `hadoop`, `hdfs`, `yarn` or `mapred` does the same.
#[derive(Debug, clap::Args)]
#[command(override_usage = "quorate hadoop [ARG]...", after_help = HELP)]
pub(in crate::cli) struct Args {
    /// What follows `hadoop`
    #[arg(value_name = "ARG", allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<String>,
}

/// Returns the words for the parser: with the name of the command, if the program was called by one of its names.
pub(in crate::cli) fn complete(program: &OsStr, words: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let is_name = |name: &OsStr| NAMES.iter().any(|known| name == *known);
    let mut words = words.peekable();
    let is_hadoop =
        Path::new(program).file_name().is_some_and(is_name) || words.next_if(|word| is_name(word)).is_some();
    let words: Vec<OsString> = is_hadoop.then(|| NAME.into()).into_iter().chain(words).collect();
    match words.as_slice() {
        // The parser would pass it on.
        [first, .., last] if first == NAME && last == "--help" => vec![first.clone(), last.clone()],
        _ => words,
    }
}

impl Args {
    pub(in crate::cli) fn run(self) -> Result<u8, Failure> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let (config, words) = shell_options(&words)?;
        let site = Site::find(config);
        match words {
            ["jar", jar, options @ ..] => jar::check_name(jar).and_then(|()| jar::run(&site, options)),
            ["streaming", options @ ..] => jar::run(&site, options),
            ["setup", home] => print_text(&setup::run(home)?),
            ["setup", ..] => Err(failed("write `hadoop setup` and the directory to create")),
            // Scripts ask for these before their first job. There are no classes, and HDFS is always writable.
            ["classpath"] | ["classpath", "--glob"] => print_text(""),
            ["dfsadmin", "-safemode", "get" | "leave" | "wait" | "forceExit"] => {
                print_text("Safe mode is OFF")
            }
            ["jar"] => {
                Err(Failure::new(UNKNOWN, "write `hadoop jar hadoop-streaming.jar` and the options of a job"))
            }
            ["fs" | "dfs", words @ ..] => Ok(fs::run(&site, words, HELP)?),
            ["job", words @ ..] => jobs::job(words),
            ["application" | "app", words @ ..] => jobs::application(words),
            ["logs", words @ ..] => jobs::logs(words),
            ["version"] => {
                let own = env!("CARGO_PKG_VERSION");
                print_text(&format!(
                    "Hadoop {HADOOP_VERSION}\nThis is Quorate {own}, which runs Hadoop Streaming jobs."
                ))
            }
            ["-help" | "help"] => print_text(HELP),
            [] => Err(failed(format!("a command is missing\n\n{HELP}"))),
            [other, ..] => Err(failed(format!(
                "`{}` is not supported; the commands are jar, streaming, fs, dfs, job, application, logs, setup \
                     and version",
                other.escape_debug()
            ))),
        }
    }
}

/// Reads the options before the command. Returns the directory of `--config`, and the other words.
fn shell_options<'a>(mut words: &'a [&'a str]) -> Result<(Option<&'a str>, &'a [&'a str]), Failure> {
    let mut config = None;
    loop {
        words = match words {
            ["--config", directory, ..] if !Path::new(directory).is_dir() => {
                return Err(failed(format!("Cannot find configuration directory {directory:?}")));
            }
            ["--config", directory, rest @ ..] => {
                config = Some(*directory);
                rest
            }
            ["--loglevel", _, rest @ ..] | ["--debug", rest @ ..] => rest,
            _ => return Ok((config, words)),
        };
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Usage(text) => Failure::new(UNKNOWN, text),
            Error::Invalid(text) | Error::Path(text) => failed(text),
            Error::Output(error) => output::failed(error),
        }
    }
}

fn failed(text: impl Into<String>) -> Failure {
    Failure::new(FAILED, text)
}
