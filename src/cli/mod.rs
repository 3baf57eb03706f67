//! The `quorate` command line, with one file per command or family of commands.
//!
//! Start with `main` in this file, which parses the command line and dispatches it. `kv.rs` has the commands for a
//! single key, and `cluster.rs` the options with which commands find and call the cluster. Results are printed through
//! `output.rs`.
//!
//! Rules for all commands:
//!
//! * Only results go to standard output. An error is one sentence with a remedy, on standard error.
//! * With `--json`, errors also go to standard output, as one object `{"error": {...}}`, so that a program reads a
//!   single stream. This includes errors in the command line itself.
//! * Exit codes are those of [`exit`]. A command ends quietly when its standard output is closed.
//! * Every command has examples in its help. A test parses them.
//!
//! Commands keep no state between runs: each opens and closes its own session. Programs can do the same things with
//! [`Client`](crate::Client), [`Node`](crate::node::assembly::Node) and [`Launcher`](crate::launcher::Launcher).

mod actor;
mod admin;
mod alarm;
mod archived;
mod backup;
mod batch;
mod bench;
mod cert;
mod chaos;
mod cluster;
mod compact;
mod config;
mod deletion;
mod difference;
mod du;
mod entries;
mod etcd;
mod execution;
mod familiar_forms;
mod generate;
mod group;
mod hangup;
mod history;
mod image;
mod import;
mod init;
mod input;
mod kv;
mod lease;
mod lock;
mod ls;
mod machine;
mod migrate;
mod mr;
mod node;
mod output;
mod overview;
mod partial_restore;
mod password;
mod process_tree;
mod progress;
mod range;
mod relay;
mod reshard;
mod revisions;
mod role;
mod salvage;
mod selection;
mod settle;
mod shard;
mod signals;
mod sim;
mod text;
mod times;
mod top;
mod undo;
mod up;
mod user;
mod verify;
mod version;
mod watch;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;
use tracing::Level;

#[doc(hidden)]
pub use self::{
    familiar_forms::{OTHER_NAMES, rewrite},
    overview::GROUPS,
};
use crate::node::exit::{self, Failure};
use crate::node::process::{journal, logging, notify};

pub use batch::parse as parse_batch;
#[doc(hidden)]
pub use etcd::check_file as check_etcd_file;
pub(crate) use mr::functions::{INPUT_DESCRIPTOR, OUTPUT_DESCRIPTOR, TASK_OPTION, Task};
pub(crate) use mr::program::run as run_job_program;

/// Printed instead of the help when there are no arguments.
const INTRODUCTION: &str = "\
Quorate is a replicated key/value store. To try it, start three nodes on this machine:

  quorate up

Then, in another terminal:

  quorate put greeting hello
  quorate get greeting
  quorate status

`quorate --help` lists all commands.";

const AFTER_HELP: &str = "\
Examples:
  quorate up                               run three nodes on this machine until Ctrl-C
  quorate put greeting hello
  quorate get greeting
  quorate status
  quorate up --config config/single.toml   run a single node
  quorate put --help                       show the options and examples of a command

Commands find the cluster through --endpoints, --config or QUORATE_ENDPOINTS, in this order. The default is the
cluster that `quorate up` starts on this machine. These options may also stand before the command.

Exit codes:
  0    success
  1    rejected: no such key, another version, a limit, no permission; `status` found a problem; `up` left
       nodes down
  2    invalid command line or configuration
  3    the cluster or another resource is unavailable; retrying may help
  4    the change may or may not have taken effect, or `batch --no-atomic` or `undo` applied only a part;
       the message names a receipt for `quorate settle`, or the command that finishes the work
  5    `mr run --check` is inconclusive
  6    the answer, or the undo, may lack a part; the message says which
  65   data on disk is damaged or lost, or was written by a newer version
  66   the node was removed from its cluster
  67   the cluster was recovered without this node, so its data is outdated
  70   internal error, or a failure of the machine
  130  interrupted
  141  standard output was closed early, as by `| head`

A change did not take effect if the code is 1, 2 or 3. After 70, 130 and 141, it may have taken effect,
or may still do so.

With --json, results and errors are printed to standard output as JSON.
Errors have the form {\"error\": {\"kind\", \"message\", \"code\"}}.";

/// A replicated, linearizable key/value store with locks, watches, HTTP, etcd's API and MapReduce.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = AFTER_HELP, max_term_width = 110)]
#[command(subcommand_required = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(up::Args),
    Node(node::Args),
    Etcd(etcd::Args),
    Group(group::Args),
    #[command(subcommand)]
    Shard(shard::Action),
    Get(kv::GetArgs),
    #[command(flatten)]
    Change(kv::ChangeCommand<kv::OnCluster>),
    Ls(ls::Args),
    Du(du::Args),
    Range(range::Args),
    Watch(watch::Args),
    History(history::Args),
    Undo(undo::Args),
    Batch(batch::Args),
    Settle(settle::Args),
    Compact(compact::Args),
    Alarm(alarm::Args),
    Lease(lease::Args),
    Lock(lock::Args),
    Machine(machine::Args),
    Actor(actor::Args),
    Status(admin::StatusArgs),
    Top(top::Args),
    Tree(admin::TreeArgs),
    Leader(admin::LeaderArgs),
    Chaos(chaos::Args),
    Bench(bench::Args),
    Sim(sim::Args),
    #[command(subcommand)]
    Config(config::Action),
    Mr(mr::Args),
    Hadoop(mr::hadoop::Args),
    Verify(verify::Args),
    Cert(cert::Args),
    User(user::Args),
    Role(role::Args),
    #[command(flatten)]
    Backup(backup::Command),
    Salvage(salvage::Args),
    Reshard(reshard::Args),
    ReadOnly(reshard::ReadOnlyArgs),
    Import(import::Args),
    Migrate(migrate::Args),
    #[command(subcommand)]
    Generate(generate::Action),
    Version(version::Args),
}

/// Parses the arguments of the process and runs the command.
pub fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let (cli, words) = match parse(words.next().unwrap_or_default(), words) {
        Ok(parsed) => parsed,
        Err(error) => return ExitCode::from(handle_parse_error(&error)),
    };
    if matches!(cli.command, Command::History(_) | Command::Undo(_)) {
        for (name, time, _) in familiar_forms::time_options(&words) {
            times::explain_local(name, time);
        }
    }
    let serves = cli.command.serves();
    let outcome = init::run_as_init().unwrap_or_else(|| cli.command.run());
    logging::flush();
    ExitCode::from(match outcome {
        Ok(code) => code,
        Err(failure) if serves => report_with_timeout(failure, wants_json()),
        Err(failure) => report(&failure, wants_json()),
    })
}

/// Parses a command line. Also returns its words, with familiar forms rewritten.
fn parse(
    program: OsString,
    words: impl Iterator<Item = OsString>,
) -> Result<(Cli, Vec<OsString>), clap::Error> {
    let definition = definition();
    let words = mr::hadoop::complete(&program, etcd::complete(&program, words));
    let words = familiar_forms::rewrite(&definition, words.into_iter().collect());
    let matches = definition.try_get_matches_from(std::iter::once(&program).chain(&words));
    let matches = matches.map_err(|error| familiar_forms::suggest(&words, error))?;
    Ok((Cli::from_arg_matches(&matches)?, words))
}

/// Returns the definition of the command line.
#[doc(hidden)]
pub fn definition() -> clap::Command {
    // Clients name the file of the authority in this variable. A node that is started in their shell needs a directory.
    let path = crate::client::environment::certificates().unwrap_or_default();
    let is_file =
        path.is_file() || !path.exists() && path.extension().is_some_and(|end| end == "crt" || end == "pem");
    overview::add_to(Cli::command()).mut_subcommand("node", |node| {
        node.mut_args(|arg| match arg.get_id().as_str() {
            "certificates" if is_file => arg.env(None),
            "join" => arg.value_parser(cluster::parse_endpoint),
            _ => arg,
        })
    })
}

/// Returns an error if the word that asks for help is more likely a key or value, as in `put k "$v"`. The help has exit
/// code 0, so a script would take it for success.
fn mistaken_for_help(words: &[OsString]) -> Option<Failure> {
    let is_valid = |words: &[OsString]| parse("quorate".into(), words.iter().cloned()).is_ok();
    let is_help = |word: &OsString| word == "--help" || word.as_encoded_bytes().starts_with(b"-h");
    let word = words.iter().take_while(|word| *word != "--").find(|word| is_help(word))?;
    let as_operand: Vec<_> =
        words.iter().map(|word| if is_help(word) { "1".into() } else { word.clone() }).collect();
    let without: Vec<_> = words.iter().filter(|word| !is_help(word)).cloned().collect();
    // With a single operand, as in `get -h`, the usual way to ask for help looks the same.
    let name = familiar_forms::rewrite(&definition(), words.to_vec()).swap_remove(0);
    let has_operands = ["put", "append", "cas", "lock"].iter().any(|command| name == *command);
    let is_missing = has_operands && is_valid(&as_operand) && !is_valid(&without);
    (is_missing || word != "-h" && word != "--help").then(|| {
        Failure::usage(format!(
            "{word:?} was taken for --help; if it is a key or value, write `--` before it"
        ))
    })
}

/// Prints a usage error, or the help or version that was requested. Returns the exit code.
fn handle_parse_error(error: &clap::Error) -> u8 {
    if std::env::args_os().len() < 2 {
        let _ = writeln!(std::io::stderr(), "{INTRODUCTION}");
        return exit::USAGE;
    }
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    if error.kind() == ErrorKind::DisplayHelp
        && let Some(failure) = mistaken_for_help(&words)
    {
        // A person who has added --help to an unfinished command still gets the help.
        if !wants_json() {
            let _ = error.print();
        }
        return report(&failure, wants_json());
    }
    if error.use_stderr() && wants_json() {
        let text = error.to_string();
        let failure = Failure::usage(text.trim_prefix("error: ").trim_end());
        return report(&failure, true);
    }
    if error.use_stderr() && journal::receives(&std::io::stderr()) {
        let _ = journal::print(Level::ERROR, error.to_string().trim_end());
        return exit::USAGE;
    }
    match error.print().map_err(output::failed) {
        // Help and version go to standard output. A failure to write to standard error cannot be reported.
        Err(failure) if !error.use_stderr() => report(&failure, false),
        _ => u8::try_from(error.exit_code()).unwrap_or(exit::USAGE),
    }
}

/// Whether the command line contains `--json`. Words after `--` belong to another program.
fn wants_json() -> bool {
    std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
}

/// Parses a command line, given without the program name, and does not run it.
///
/// # Errors
/// The text that the program would print instead of running the command: a usage error, help or version.
///
/// ```
/// assert!(quorate::internal::cli::check_words(["put", "k", "v", "--ttl", "30s"]).is_ok());
/// assert!(quorate::internal::cli::check_words(["put", "k", "v", "--ttl", "30"]).is_err());
/// ```
pub fn check_words<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    parse("quorate".into(), words.into_iter().map(OsString::from))
        .map(drop)
        .map_err(|error| error.to_string())
}

impl Command {
    /// Runs the command and returns the exit code of the process.
    fn run(self) -> Result<u8, Failure> {
        match self {
            Self::Up(args) => args.run(),
            Self::Node(args) => args.run(),
            Self::Etcd(args) => args.run(),
            Self::Group(args) => args.run(),
            Self::Shard(args) => args.run(),
            Self::Get(args) => args.run(),
            Self::Change(args) => args.run(),
            Self::Ls(args) => args.run(),
            Self::Du(args) => args.run(),
            Self::Range(args) => args.run(),
            Self::Watch(args) => args.run(),
            Self::History(args) => args.run(),
            Self::Undo(args) => args.run(),
            Self::Batch(args) => args.run(),
            Self::Settle(args) => args.run(),
            Self::Compact(args) => args.run(),
            Self::Alarm(args) => args.run(),
            Self::Lease(args) => args.run(),
            Self::Lock(args) => args.run(),
            Self::Machine(args) => args.run(),
            Self::Actor(args) => args.run(),
            Self::Status(args) => args.run(),
            Self::Top(args) => args.run(),
            Self::Tree(args) => args.run(),
            Self::Leader(args) => args.run(),
            Self::Chaos(args) => args.run(),
            Self::Bench(args) => args.run(),
            Self::Sim(args) => args.run(),
            Self::Config(args) => args.run(),
            Self::Mr(args) => args.run(),
            Self::Hadoop(args) => args.run(),
            Self::Verify(args) => args.run(),
            Self::Cert(args) => args.run(),
            Self::User(args) => args.run(),
            Self::Role(args) => args.run(),
            Self::Backup(command) => command.run(),
            Self::Salvage(args) => args.run(),
            Self::Reshard(args) => args.run(),
            Self::ReadOnly(args) => args.run(),
            Self::Import(args) => args.run(),
            Self::Migrate(args) => args.run(),
            Self::Generate(args) => args.run(),
            Self::Version(args) => args.run(),
        }
    }

    /// Whether the command runs until it is stopped. Such a process must not block on its output.
    fn serves(&self) -> bool {
        match self {
            Self::Up(_) | Self::Etcd(_) => true,
            Self::Node(args) => args.serves(),
            Self::Mr(args) => args.serves(),
            Self::Backup(command) => command.serves(),
            _ => false,
        }
    }
}

/// Prints a failure, and returns its exit code.
fn report(failure: &Failure, json: bool) -> u8 {
    if failure.code == exit::STDOUT_CLOSED {
        return failure.code;
    }
    let mut error = json!({"error": {
        "kind": failure.kind(), "message": failure.message, "code": failure.code,
    }});
    if let Some(receipts) = settle::RECEIPTS.get() {
        error["error"]["receipts"] = json!(receipts);
    }
    if !json || writeln!(std::io::stdout(), "{}", output::printable_json(error.to_string())).is_err() {
        // If standard error is closed, too, the failure cannot be reported.
        let message = text::printable(&failure.message, text::Keep::Lines);
        let _ = journal::print(Level::ERROR, &format!("quorate: {message}"));
    }
    failure.code
}

/// Reports a failure without blocking on a reader that has stalled.
fn report_with_timeout(failure: Failure, json: bool) -> u8 {
    let code = failure.code;
    notify::ending(&failure.message);
    let (sender, done) = std::sync::mpsc::channel();
    let work = move || sender.send(report(&failure, json));
    if std::thread::Builder::new().name("report".to_owned()).spawn(work).is_ok() {
        // After a timeout there is no other stream to report to.
        let _ = done.recv_timeout(logging::FLUSH_TIMEOUT);
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_all_exit_codes() {
        let code = |line: &str| line.split_whitespace().next()?.parse::<u8>().ok();
        let listed: Vec<u8> = AFTER_HELP.lines().filter_map(code).collect();
        let all = [
            exit::OK,
            exit::REFUSED,
            exit::USAGE,
            exit::UNAVAILABLE,
            exit::MAYBE,
            exit::INCONCLUSIVE,
            exit::INCOMPLETE,
            exit::DAMAGED,
            exit::REMOVED,
            exit::OUTDATED,
            exit::INTERNAL,
            exit::INTERRUPTED,
            exit::STDOUT_CLOSED,
        ];
        assert_eq!(listed, all);
    }
}
