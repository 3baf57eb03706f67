//! Parses the commands, options, values and examples of each release from 0.8.0 on.

use serde::Deserialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate::internal::cli::check_words;

use crate::breaks::{REMOVED_DEFAULTS, REMOVED_WORDS};
use crate::recorded::{read_json, report, with_interfaces};

/// An element of `commands.json`.
#[derive(Deserialize)]
struct Command {
    command: String,
    /// Words that may follow the command: an option with a value, or arguments.
    accepted: Vec<String>,
    /// What the help says about an option, such as `[default: 5s]`.
    notes: BTreeMap<String, Vec<String>>,
    /// Whole command lines.
    examples: Vec<String>,
}

fn parse(line: &str) -> Result<(), String> {
    check_words(shlex::split(line).expect("the quotes are balanced").iter().map(String::as_str))
}

/// Returns the help of a command, or the error in the words before `--help`. The parser stops there, so it does not
/// miss required options, and hidden ones count as present.
fn help(line: &str) -> Result<String, String> {
    match parse(&format!("{line} --help")) {
        Err(text) if text.contains("\nUsage: ") && !text.starts_with("error: ") => Ok(text),
        Err(text) => Err(format!("`quorate {line}`: {}", text.lines().next().unwrap_or_default())),
        Ok(()) => Err(format!("`quorate {line}` takes the next option for a value")),
    }
}

/// Returns the paragraphs about an option, if the help lists it.
fn entry(help: &str, option: &str) -> Option<String> {
    let begins_entry = |line: &&str| line.starts_with("  -") || line.starts_with("      --");
    let names = |line: &&str| line.split_whitespace().take(2).any(|word| word == option);
    let mut lines = help.lines().skip_while(|line| !(begins_entry(line) && names(line)));
    let first = lines.next()?;
    Some(lines.take_while(|line| !begins_entry(line)).fold(first.to_owned(), |text, line| text + " " + line))
}

fn check(problems: impl Fn(&Command) -> Vec<String>) {
    for release in with_interfaces() {
        let mut commands: Vec<Command> = read_json(&release.join("commands.json"));
        for Command { command, accepted, notes, .. } in &mut commands {
            for (_, words) in REMOVED_WORDS.iter().filter(|(name, _)| name == command) {
                accepted.retain(|accepted| accepted != words);
                notes.retain(|option, _| words.split(' ').next() != Some(option));
            }
        }
        assert!(commands.len() > 50, "only {} commands", commands.len());
        report(&release, &commands.iter().flat_map(&problems).collect::<Vec<_>>());
    }
}

#[test]
fn commands_options_and_values_are_still_accepted() {
    // The releases share most of their lines.
    let checked = RefCell::new(BTreeSet::new());
    check(|Command { command, accepted, .. }| {
        let lines = accepted.iter().map(|words| format!("{command} {words}")).chain([command.clone()]);
        lines
            .filter(|line| checked.borrow_mut().insert(line.clone()))
            .filter_map(|line| help(&line).err())
            .collect()
    });
}

#[test]
fn examples_still_parse() {
    check(|command| {
        let examples = command.examples.iter().filter(|line| !line.ends_with("--help"));
        examples.filter_map(|line| Some(format!("`quorate {line}`: {}", parse(line).err()?))).collect()
    });
}

#[test]
fn options_keep_their_defaults_and_environment_variables() {
    check(|Command { command, notes, .. }| {
        let help = help(command).unwrap_or_else(|error| panic!("{error}"));
        let mut problems = Vec::new();
        for (option, notes) in notes {
            if REMOVED_DEFAULTS.contains(&(command, option)) {
                continue;
            }
            let entry = entry(&help, option).unwrap_or_default();
            let missing = notes.iter().filter(|note| !entry.contains(*note));
            problems.extend(missing.map(|note| format!("`quorate {command} {option}` has no {note}")));
        }
        problems
    });
}

#[test]
fn the_command_lines_of_the_manual_are_still_accepted() {
    for release in with_interfaces() {
        let lines: Vec<String> = read_json(&release.join("manual-commands.json"));
        assert!(lines.len() > 100, "only {} lines", lines.len());
        report(&release, &Vec::from_iter(lines.iter().filter_map(|line| help(line).err())));
    }
}
