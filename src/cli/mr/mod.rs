//! mr: runs MapReduce jobs.
//!
//! Start with `run.rs`, which builds a job from the command line. `local.rs` runs the job on this machine, and
//! `submit.rs` on a cluster. `jobs.rs` has the commands that manage submitted jobs. `hadoop/` implements
//! `quorate hadoop`, which translates the command lines of Hadoop Streaming.

mod buckets;
mod cat;
mod check;
mod collect;
mod executable;
mod files;
pub(super) mod functions;
mod generate;
pub(super) mod hadoop;
mod jobs;
mod local;
mod options;
mod pipes;
mod problems;
pub(super) mod program;
mod python;
mod reading;
mod run;
mod show;
mod submit;
mod worker;
mod workers;

use crate::node::exit::Failure;

/// Run MapReduce jobs: count words, build indexes, sort, or run your own commands over many files.
///
/// A job turns each line of its input into pairs of a key and a value (map), sorts the pairs by key, and turns the
/// values of each key into output (reduce).
#[derive(Debug, clap::Args)]
#[command(after_help = "Count how often each word occurs, on all processors of this machine:

  quorate mr run wc -i books -o counts

Use your own commands. The mapper writes a line for each pair: the key, a tab, and the value. The
reducer reads these lines, sorted by key. Here, each word is a key without a value:

  quorate mr run --mapper 'tr -s \" \" \"\\n\"' --reducer 'uniq -c' -i books -o counts2

Run the same job on a cluster. It must be configured for jobs, and all workers must find the input
under the same path:

  quorate mr run --mapper 'tr -s \" \" \"\\n\"' --reducer 'uniq -c' -i books -o counts3 --cluster

`quorate mr run --help` describes all options.")]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    Run(Box<run::Args>),
    Generate(generate::Args),
    Cat(cat::Args),
    #[command(flatten)]
    Jobs(jobs::Command),
    Worker(worker::Args),
}

impl Args {
    pub(super) fn serves(&self) -> bool {
        matches!(self.action, Action::Worker(_))
    }

    pub(super) fn run(self) -> Result<u8, Failure> {
        let result = match self.action {
            Action::Run(args) => args.run(),
            Action::Generate(args) => args.run(),
            Action::Cat(args) => args.run(),
            Action::Jobs(command) => command.run(),
            Action::Worker(args) => args.run(),
        };
        result.map_err(|failure| Failure::new(failure.code, show::indented(&failure.message)))
    }
}
