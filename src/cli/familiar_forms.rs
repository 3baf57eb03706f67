//! Accepts the forms of a command line that people know from etcdctl and other programs.
//!
//! These forms are rewritten before the parser sees them. A command line is changed only if the parser would reject it,
//! or would mistake the second half of an unquoted time for a key.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, Command};

use super::cluster::ClusterArgs;
use super::times;

const PREFIX: &str = "--prefix";
const TIME_OPTIONS: [&str; 4] = ["--since", "--after", "--until", "--at"];

/// Commands of other programs, each with the command that does the same here.
pub const OTHER_NAMES: [(&str, &str); 21] = [
    ("set", "put"),
    ("delete", "del"),
    ("rm", "del"),
    ("dir", "ls"),
    ("list", "range"),
    ("scan", "range"),
    ("txn", "batch"),
    ("snapshot", "backup"),
    ("member", "node"),
    ("endpoint", "status"),
    ("compaction", "compact"),
    ("bigkeys", "du"),
    ("clients", "top"),
    ("cons", "top"),
    ("log", "history"),
    ("reflog", "history"),
    ("blame", "history"),
    ("audit", "history"),
    ("revert", "undo"),
    ("rollback", "undo"),
    ("undelete", "undo"),
];

/// Rewrites a command line, given without the name of the program. `root` is the definition of all commands.
pub fn rewrite(root: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    move_connection_options(root, &mut words);
    if words.first().is_some_and(|name| name == "get") && options(&words).any(is_prefix_option) {
        words[0] = "range".into();
    }
    if let Some(command) = words.first().and_then(|name| root.find_subcommand(name))
        && ["range", "del", "watch", "history", "undo"].contains(&command.get_name())
    {
        take_key_as_prefix(command, &mut words);
        if join_times(command, &mut words) {
            take_key_as_prefix(command, &mut words);
        }
    } else if let Some(command) = words.first().and_then(|name| root.find_subcommand(name))
        && ["get", "restore"].contains(&command.get_name())
    {
        join_times(command, &mut words);
    }
    words
}

/// If an unknown command is that of another program, suggests the right one instead of those with similar letters.
/// Also replaces the tip to pass an unknown `--dry-run` as a value.
pub(super) fn suggest(words: &[OsString], mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand)
        && words.first().is_some_and(|first| first == unknown.as_str())
        && let Some((_, name)) = OTHER_NAMES.iter().find(|(other, _)| other == unknown)
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String((*name).to_owned()));
    }
    if matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(option)) if option == "--dry-run")
        && error.get(ContextKind::Suggested).is_some()
    {
        let tip = match words.first().and_then(|name| name.to_str()) {
            Some("del") => {
                "this command has no dry run; `quorate range --prefix PREFIX --keys-only` lists the keys"
            }
            _ => "this command has no dry run",
        };
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Returns the words that may be options.
fn options(words: &[OsString]) -> impl Iterator<Item = &OsString> {
    words.iter().take_while(|word| *word != "--")
}

fn is_prefix_option(word: &OsString) -> bool {
    word == PREFIX || word.as_encoded_bytes().starts_with(b"--prefix=")
}

fn is_option(word: &OsString) -> bool {
    word.as_encoded_bytes().starts_with(b"-") && word != "-"
}

/// Returns the number of words that belong to an option of a command, or `None` if `word` is not one.
fn option_length(command: &Command, word: &OsString) -> Option<usize> {
    let option = word.to_str()?.strip_prefix("--")?;
    let name = option.split_once('=').map_or(option, |(name, _)| name);
    let argument = command.get_arguments().find(|argument| argument.get_long() == Some(name))?;
    Some(if name == option && argument.get_action().takes_values() { 2 } else { 1 })
}

/// Moves the options that stand before the command, such as `--endpoints`, behind it and its subcommands.
fn move_connection_options(root: &Command, words: &mut [OsString]) {
    let connection = ClusterArgs::augment_args(Command::new("connection"));
    let mut leading = 0;
    while let Some(length) = words.get(leading).and_then(|word| option_length(&connection, word)) {
        leading += length;
    }
    let mut end = leading;
    let mut command = root;
    while let Some(subcommand) = words.get(end).and_then(|word| command.find_subcommand(word)) {
        command = subcommand;
        end += 1;
    }
    if end > leading {
        words[..end].rotate_left(leading);
    }
}

/// Returns the options that take a time, each as its name, its value, and the index of the next word.
pub(super) fn time_options(words: &[OsString]) -> Vec<(&str, &str, usize)> {
    let option = |at: usize| {
        let word = words[at].to_str()?;
        let (name, value, next) = match word.split_once('=') {
            Some((name, value)) => (name, value, at + 1),
            None => (word, words.get(at + 1)?.to_str()?, at + 2),
        };
        TIME_OPTIONS.contains(&name).then_some((name, value, next))
    };
    (0..options(words).count()).filter_map(option).collect()
}

/// Turns `--since DAY TIME`, pasted without quotes, into `--since 'DAY TIME'`. Returns whether it changed a word.
fn join_times(command: &Command, words: &mut Vec<OsString>) -> bool {
    let is_rejected = || command.clone().try_get_matches_from(words.iter()).is_err();
    let second_half = |(_, day, next): (&str, &str, usize)| {
        let time = words.get(next)?.to_str()?;
        // A key may look like `12:30`.
        (times::is_day_and_time(day, time) && (times::has_zone(time) || is_rejected())).then_some(next)
    };
    let halves: Vec<usize> = time_options(words).into_iter().filter_map(second_half).collect();
    for &at in halves.iter().rev() {
        let time = words.remove(at);
        words[at - 1].push(" ");
        words[at - 1].push(time);
    }
    !halves.is_empty()
}

/// Turns `KEY --prefix` into `--prefix=KEY`.
fn take_key_as_prefix(command: &Command, words: &mut Vec<OsString>) {
    let end = options(words).count();
    let mut flag = None;
    let mut operands = Vec::new();
    let mut at = 1;
    while at < end {
        if words[at] == PREFIX && words.get(at + 1).is_none_or(is_option) {
            flag = Some(at);
            at += 1;
        } else if is_option(&words[at]) {
            at += option_length(command, &words[at]).unwrap_or(1);
        } else {
            operands.push(at);
            at += 1;
        }
    }
    if let (Some(flag), &[key]) = (flag, operands.as_slice()) {
        let prefix = words[key].clone();
        words[flag].push("=");
        words[flag].push(prefix);
        words.remove(key);
    }
}
