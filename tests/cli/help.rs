//! Checks the definition of the command line, and the lists of the manual that must equal those of the program.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::Command;

use quorate::internal::cli::{GROUPS, OTHER_NAMES, check_words, definition, rewrite};
use quorate::internal::logic::features::{Level, NEWEST, OLDEST};

fn read(page: &str) -> String {
    std::fs::read_to_string(common::project_file(page)).expect("the page exists")
}

/// Returns the first word of each entry below this heading in the help of a command.
fn help_entries(command: &str, heading: &str) -> Vec<String> {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .arg("help")
        .args(command.split_whitespace())
        .output()
        .expect("the binary starts");
    assert!(output.status.success(), "`quorate help {command}` failed");
    let help = String::from_utf8(output.stdout).expect("the help is UTF-8");
    // The commands of `quorate` itself are in several groups, such as "Data commands:".
    let group = format!(" {}", heading.to_lowercase());
    let has_heading = |first: &str| first == heading || (command.is_empty() && first.ends_with(&group));
    let mut section = Vec::new();
    let mut lines = help.lines();
    while lines.any(has_heading) {
        section.extend(lines.by_ref().take_while(|line| !line.is_empty()));
    }
    // A line that is indented further continues the entry before it.
    let words = section.into_iter().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    words.filter(|word| !["", "help"].contains(word)).map(str::to_owned).collect()
}

/// Returns the first cell of each table row of a page.
fn first_cells(page: &str) -> impl Iterator<Item = &str> {
    page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next())
}

#[test]
fn the_commands_and_exit_codes_are_those_of_the_help() {
    let page = read("docs/commands.md");
    let (commands, rest) = page.split_once("\n## Options").expect("the options follow the commands");
    let listed: BTreeSet<&str> =
        first_cells(commands).flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let (mut problems, mut known) = (Vec::new(), BTreeSet::new());
    let mut pending = help_entries("", "Commands:");
    while let Some(command) = pending.pop() {
        // The commands that the help of `hadoop` lists are Hadoop's.
        let below = if command == "hadoop" { Vec::new() } else { help_entries(&command, "Commands:") };
        if below.is_empty() && !listed.contains(command.as_str()) {
            problems.push(format!("docs/commands.md does not list `{command}`"));
        }
        pending.extend(below.iter().map(|word| format!("{command} {word}")));
        known.insert(command);
    }
    let unknown = listed.iter().filter(|command| !known.contains(**command));
    problems
        .extend(unknown.map(|command| format!("docs/commands.md lists `{command}`, which does not exist")));
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
    let codes: Vec<&str> = first_cells(rest).filter(|cell| cell.parse::<u8>().is_ok()).collect();
    assert_eq!(codes, help_entries("", "Exit codes:"));
}

#[test]
fn every_feature_level_is_listed() {
    let page = read("docs/upgrade.md");
    let section =
        page.split("\n## ").find(|it| it.starts_with("Feature levels\n")).expect("the section exists");
    let listed: Vec<Level> = first_cells(section).filter_map(|cell| cell.parse().ok()).collect();
    assert_eq!(listed, Vec::from_iter(OLDEST..=NEWEST), "the levels in docs/upgrade.md");
}

#[test]
fn clap_accepts_the_command_definitions() {
    definition().debug_assert();
}

/// Collects the commands that have no subcommands, each with its full name.
fn leaves(command: &clap::Command, words: &str, found: &mut Vec<(String, clap::Command)>) {
    let words = format!("{words} {}", command.get_name());
    let mut subcommands = command.get_subcommands().filter(|sub| sub.get_name() != "help").peekable();
    if subcommands.peek().is_none() {
        found.push((words.trim().to_string(), command.clone()));
    }
    for sub in subcommands {
        leaves(sub, &words, found);
    }
}

/// Splits a shell command line into words. Only single quotes are supported.
fn shell_words(line: &str) -> Vec<String> {
    let quoted = |(i, part): (usize, &str)| match i % 2 {
        1 => vec![part.to_string()],
        _ => part.split_whitespace().map(ToString::to_string).collect(),
    };
    line.split('\'').enumerate().flat_map(quoted).collect()
}

#[test]
fn every_command_has_a_description_and_examples_that_parse() {
    let mut found = Vec::new();
    leaves(&definition(), "", &mut found);
    assert!(found.len() > 20, "{} commands", found.len());
    let mut descriptions = BTreeSet::new();
    for (words, command) in found {
        let about = command.get_about().map(ToString::to_string).expect("a description");
        // The doc comment of a flattened struct can replace the description of a command.
        assert!(descriptions.insert(about), "{words} has the description of another command");
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples: Vec<&str> = help.lines().map(str::trim).filter(|l| l.starts_with("quorate ")).collect();
        assert!(!examples.is_empty(), "{words} has no example");
        for example in examples {
            // Text after two spaces is an explanation. Pipes and redirections belong to the shell.
            let line = example.split("  ").next().expect("a first part");
            let line = line.split([';', '|', '>', '<']).next().expect("a first part");
            if let Err(error) = check_words(shell_words(line).iter().skip(1).map(String::as_str)) {
                panic!("the example {example:?} does not parse: {error}");
            }
        }
    }
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let root = definition();
    let mut commands: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
    let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    commands.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, commands);
}

fn rewritten(line: &str) -> String {
    let words = rewrite(&definition(), line.split(' ').map(OsString::from).collect());
    words.join(" ".as_ref()).into_string().expect("UTF-8")
}

#[test]
fn the_forms_of_etcdctl_become_valid_command_lines() {
    for (line, expected) in [
        ("get a --prefix", "range --prefix=a"),
        ("get --prefix a", "range --prefix a"),
        ("get --limit 3 a --prefix --keys-only", "range --limit 3 --prefix=a --keys-only"),
        ("get --prefix --keys-only a", "range --prefix=a --keys-only"),
        ("del a --prefix --timeout 1s", "del --prefix=a --timeout 1s"),
        ("watch a --prefix -- cat --prefix", "watch --prefix=a -- cat --prefix"),
        ("--endpoints h:1 --json get a", "get --endpoints h:1 --json a"),
        ("--endpoints=h:1 shard list", "shard list --endpoints=h:1"),
        ("--timeout 1s del a --prefix", "del --timeout 1s --prefix=a"),
        ("--config get lock a -- true", "lock --config get a -- true"),
    ] {
        assert_eq!(rewritten(line), expected);
        assert_eq!(check_words(line.split(' ')), Ok(()), "{line}");
    }
}

#[test]
fn keys_values_and_unclear_command_lines_stay_as_they_are() {
    for line in [
        "get -- --prefix",
        "put a -- --prefix",
        "del --prefix a",
        "del a --prefix b",
        "del a b --prefix",
        "del --timeout 1s --prefix",
        "--endpoints",
        "--endpoints h:1 unknown",
        "--version",
    ] {
        assert_eq!(rewritten(line), line);
    }
}

#[test]
fn commands_of_other_programs_suggest_their_equivalents() {
    for (other, name) in OTHER_NAMES {
        assert!(definition().find_subcommand(name).is_some(), "{name}");
        let error = check_words([other, "a"]).expect_err("no such command");
        assert!(error.contains(&format!("a similar subcommand exists: '{name}'")), "{error}");
    }
}
