//! The command line of a Rust program that is a job: the options of `mr run`.

use clap::{Args as _, FromArgMatches};

use super::executable::Executable;
use super::functions::Functions;
use super::{run, show};
use crate::cli::{report, wants_json};
use crate::node::exit::{self, Failure};

/// Runs the job that this program is, and returns the exit code.
pub(crate) fn run() -> u8 {
    let command = run::Args::augment_args(clap::Command::new("job"))
        .about("Run this MapReduce job on this machine, or with --cluster on the workers of a cluster")
        .long_about(None)
        .after_help(None)
        .mut_group("functions", |group| group.required(false))
        .mut_args(|arg| if run::is_for_functions(&arg) { arg } else { arg.hide(true) });
    let parsed = command.try_get_matches().and_then(|matches| run::Args::from_arg_matches(&matches));
    let outcome = match parsed {
        Ok(args) => submit(args),
        Err(error) if error.use_stderr() && wants_json() => Err(Failure::usage(error.to_string().trim_end())),
        Err(error) => {
            // There is no other stream to report a failure to.
            let _ = error.print();
            Ok(if error.use_stderr() { exit::USAGE } else { exit::OK })
        }
    };
    outcome.unwrap_or_else(|failure| {
        report(&Failure::new(failure.code, show::indented(&failure.message)), wants_json())
    })
}

fn submit(args: run::Args) -> Result<u8, Failure> {
    let executable = Executable::current()?;
    let executable = if args.on_cluster { executable.stripped()? } else { executable };
    args.run_with(Some(&Functions::Rust(&executable)))
}
