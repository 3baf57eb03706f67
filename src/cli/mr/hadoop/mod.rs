//! hadoop: takes the command lines of Hadoop.
//!
//! * `jar.rs`: runs a job of Hadoop Streaming. `options.rs` and `properties.rs` read its command line, `translate.rs`
//!   and `command.rs` turn it into a job, `stage.rs` gathers its files, and `log.rs` reports on it.
//! * `fs.rs`: the commands for files. `paths.rs`: where Hadoop's paths are on this machine.
//!
//! Scripts and libraries read the output and the exit codes of these commands. So they are those of Hadoop, and the
//! rules for other commands do not apply.

mod command;
mod fs;
mod jar;
mod log;
mod options;
mod paths;
mod properties;
mod stage;
mod translate;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::cli::output::print;
use crate::node::exit::Failure;

/// The name of the command, and of a link to the program that stands for it.
const NAME: &str = "hadoop";
/// The release of Hadoop that `version` names. Libraries choose commands and names of properties by it.
const HADOOP_VERSION: &str = "3.4.0";
/// Hadoop's exit code for invalid options and for failures.
const FAILED: u8 = 1;
/// Hadoop's exit code if `jar` or `fs` cannot make sense of its arguments.
const UNKNOWN: u8 = 255;

const HELP: &str = "\
Commands:
  jar hadoop-streaming.jar OPTION...   run a job; the JAR file need not exist
  fs -COMMAND PATH...                  -ls, -mkdir, -put, -get, -getmerge, -cat, -rm, -du, -touchz, -test
  version

Options of a job:
  -input PATH,...   -output DIR   -mapper COMMAND   -combiner COMMAND   -reducer COMMAND|aggregate|NONE
  -file PATH   -files PATH#NAME,...   -archives PATH#NAME,...   -cmdenv NAME=VALUE   -numReduceTasks N
  -partitioner CLASS   -inputformat CLASS   -lazyOutput   -D PROPERTY=VALUE

Environment:
  QUORATE_HADOOP_CLUSTER   HOST:PORT,... of a cluster that runs the jobs [default: this machine]
  QUORATE_HADOOP_ROOT      directory that stands for HDFS [default: the paths of jobs are local]

Exit codes are those of Hadoop: 1 for invalid options and failed jobs, 5 if a job cannot be started.

Examples:
  quorate hadoop jar hadoop-streaming.jar -input books -output counts -mapper m.py -reducer r.py -file m.py r.py
  quorate hadoop jar hadoop-streaming.jar -D mapreduce.job.reduces=0 -input 'logs/{a,b}' -output out -mapper cat
  quorate hadoop fs -put books /user/me/books
  quorate hadoop fs -cat 'counts/part-*'";

/// Run a command line of Hadoop Streaming as it is.
///
/// A link to this program with the name `hadoop` does the same.
#[derive(Debug, clap::Args)]
#[command(override_usage = "quorate hadoop [ARG]...", after_help = HELP)]
pub(in crate::cli) struct Args {
    /// What follows `hadoop`
    #[arg(value_name = "ARG", allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<String>,
}

/// Returns the words for the parser: with the name of the command, if the program was called by this name.
pub(in crate::cli) fn complete(program: &OsStr, words: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let is_link = Path::new(program).file_name().is_some_and(|name| name == NAME);
    let words: Vec<OsString> = is_link.then(|| NAME.into()).into_iter().chain(words).collect();
    match words.as_slice() {
        // The parser would pass it on.
        [first, .., last] if first == NAME && last == "--help" => vec![first.clone(), last.clone()],
        _ => words,
    }
}

impl Args {
    pub(in crate::cli) fn run(self) -> Result<u8, Failure> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        match words.as_slice() {
            ["jar", jar, options @ ..] => jar::run(jar, options),
            ["jar"] => {
                Err(Failure::new(UNKNOWN, "write `hadoop jar hadoop-streaming.jar` and the options of a job"))
            }
            ["fs" | "dfs", words @ ..] => fs::run(words),
            ["version"] => {
                let own = env!("CARGO_PKG_VERSION");
                print_text(&format!(
                    "Hadoop {HADOOP_VERSION}\nThis is Quorate {own}, which runs Hadoop Streaming jobs."
                ))
            }
            ["-help" | "help"] => print_text(HELP),
            [] => Err(Failure::new(FAILED, format!("a command is missing\n\n{HELP}"))),
            [other, ..] => Err(Failure::new(
                FAILED,
                format!(
                    "`hadoop {}` is not supported; the commands are jar, fs and version",
                    other.escape_debug()
                ),
            )),
        }
    }
}

fn print_text(text: &str) -> Result<u8, Failure> {
    print(false, text, &serde_json::Value::Null)
}
