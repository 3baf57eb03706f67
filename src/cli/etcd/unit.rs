//! Finds the settings of the etcd member that systemd runs on this machine, for the subcommands in `tasks.rs`.
//!
//! The settings are spread over the unit, its drop-ins and its environment files. Debian's `/etc/default/etcd`, for
//! example, contains neither the name nor the data directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::given::Given;
use super::translate::places_of;
use crate::cli::output;
use crate::node::exit::Failure;

/// The units that may run a member, in order of precedence.
const UNITS: [&str; 2] = ["quorate-etcd.service", "etcd.service"];

/// The script that deletes [`PACKAGE_DIR`]. It also exists while the package is removed, but not purged.
const PURGE_SCRIPT: &str = "/var/lib/dpkg/info/etcd-server.postrm";
const PACKAGE_DIR: &str = "/var/lib/etcd";

/// Returns a warning if a data directory would be deleted with Debian's package.
pub(super) fn purge_warning(data_dir: &Path) -> Option<String> {
    // `rm -r` deletes only a link, and not the directory behind it.
    let is_doomed = data_dir.canonicalize().is_ok_and(|dir| dir.starts_with(PACKAGE_DIR));
    (is_doomed && Path::new(PURGE_SCRIPT).exists()).then(|| {
        format!(
            "purging the package etcd-server deletes {}, and removing it stops this member; first move the member to \
             quorate-etcd.service (see \"Remove etcd's package\" in docs/etcd-takeover.md)",
            data_dir.display()
        )
    })
}

/// How a unit starts its member.
#[derive(Debug, PartialEq)]
pub(super) struct Unit {
    name: &'static str,
    flags: Vec<String>,
    /// The `ETCD_*` and `QUORATE_*` variables. Root must not run a program with whatever else the files contain.
    variables: BTreeMap<String, String>,
    working_dir: PathBuf,
}

impl Unit {
    /// Returns the unit whose settings agree with `given`, if `given` alone does not locate a data directory.
    pub(super) fn completing(given: &Given) -> Result<Option<Unit>, Failure> {
        if given.text("data-dir").is_some() || given.file.is_some() || places_of(given)?.data_dir.exists() {
            return Ok(None);
        }
        for name in UNITS {
            let Some(properties) = show(name) else { continue };
            let Some(unit) = Unit::parse(name, &properties, |path| std::fs::read_to_string(path))? else {
                continue;
            };
            let own = unit.given().map_err(|why| Failure::usage(format!("the settings of {name}: {why}")))?;
            // Requiring a data directory also keeps the re-executed process from looking for a unit again.
            let name = own.text("name").unwrap_or("default");
            let has_dir =
                own.text("data-dir").is_some() || unit.working_dir.join(format!("{name}.etcd")).exists();
            if has_dir && given.effective().all(|(flag, value)| own.text(flag).unwrap_or_default() == value) {
                return Ok(Some(unit));
            }
        }
        Ok(None)
    }

    fn given(&self) -> Result<Given, Failure> {
        let mut given = Given::of_words(&self.flags)?;
        given.complete(self.variables.iter().map(|(name, value)| (name.into(), value.into())))?;
        Ok(given)
    }

    /// Replaces this process with one that runs a task with the settings of the unit. Returns only if that fails.
    pub(super) fn run(self, task: Vec<OsString>) -> Failure {
        output::note(format_args!("using the settings of {}", self.name));
        let error = match std::env::current_exe() {
            Ok(program) => {
                let mut command = Command::new(program);
                for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
                    command.env_remove(name);
                }
                command.arg0("etcd").args(task).args(self.flags).envs(self.variables);
                command.current_dir(self.working_dir).exec()
            }
            Err(error) => error,
        };
        Failure::usage(format!("cannot use the settings of {}: {error}; pass the member's flags", self.name))
    }

    /// Reads the output of `systemctl show`. Returns `None` unless the unit starts a member directly.
    fn parse(
        name: &'static str,
        properties: &str,
        read: impl Fn(&str) -> io::Result<String>,
    ) -> Result<Option<Unit>, Failure> {
        let values = |key: &'static str| {
            properties.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
        };
        let command =
            values("ExecStart").find_map(|value| value.split_once("argv[]=")?.1.split(" ; ").next());
        let command: Vec<&str> = command.unwrap_or_default().split_whitespace().collect();
        let is_program = |path: &str, name: &str| Path::new(path).ends_with(name);
        let arguments = match &command[..] {
            [program, arguments @ ..] if is_program(program, "etcd") => arguments,
            [program, "etcd", arguments @ ..] if is_program(program, "quorate") => arguments,
            _ => return Ok(None),
        };
        let mut assignments: Vec<String> = values("Environment").flat_map(words).collect();
        for file in values("EnvironmentFiles") {
            let path = file.rsplit_once(" (").map_or(file, |(path, _)| path);
            match read(path) {
                Ok(text) => assignments.extend(assignments_in(&text)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(Failure::usage(format!(
                        "cannot read {path} with the settings of {name}: {error}; run this as root, or pass the \
                         member's flags"
                    )));
                }
            }
        }
        let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
        let mut variables: BTreeMap<_, _> =
            pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let flags = arguments.iter().flat_map(|argument| expand(argument, &variables)).collect();
        variables.retain(|name, _| is_setting(name));
        let dir = values("WorkingDirectory")
            .map(|dir| dir.trim_start_matches('!'))
            .find(|dir| dir.starts_with('/'));
        Ok(Some(Unit { name, flags, variables, working_dir: dir.unwrap_or("/").into() }))
    }
}

fn is_setting(variable: &str) -> bool {
    variable.starts_with("ETCD_") || variable.starts_with("QUORATE_")
}

/// Returns the properties of a unit; `None` without systemd.
fn show(unit: &str) -> Option<String> {
    let properties = "--property=ExecStart,Environment,EnvironmentFiles,WorkingDirectory";
    let shown =
        Command::new("systemctl").args(["show", properties, unit]).stdin(Stdio::null()).output().ok()?;
    shown.status.success().then(|| String::from_utf8_lossy(&shown.stdout).into_owned())
}

/// Replaces the variables in an argument of `ExecStart`. Only `$NAME` as a whole argument is split into words.
fn expand(argument: &str, variables: &BTreeMap<String, String>) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if let Some(name) = argument.strip_prefix('$').filter(|name| !name.starts_with('{')) {
        return words(value(name));
    }
    let mut parts = argument.split("${");
    let mut word = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}').unwrap_or((part, ""));
        word.extend([value(name), rest]);
    }
    vec![word]
}

/// Splits a text at the spaces outside of quotes.
fn words(text: &str) -> Vec<String> {
    let mut letters = text.chars().peekable();
    let mut words = Vec::new();
    while letters.peek().is_some() {
        words.push(unquote(&mut letters, char::is_whitespace));
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns the `NAME=VALUE` assignments of an environment file. A value can continue on the next line.
fn assignments_in(text: &str) -> Vec<String> {
    let mut assignments = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let line = rest.lines().next().unwrap_or_default();
        rest = match line.split_once('=').filter(|_| !line.starts_with(['#', ';'])) {
            Some((name, _)) => {
                let mut letters = rest[name.len() + 1..].chars();
                let value = unquote(&mut letters, |letter| letter == '\n');
                assignments.push(format!("{}={}", name.trim(), value.trim()));
                letters.as_str()
            }
            None => &rest[line.len()..],
        }
        .trim_start();
    }
    assignments
}

/// Reads up to the first unquoted character for which `is_end` holds, and removes quotes and backslashes.
fn unquote(letters: &mut impl Iterator<Item = char>, is_end: impl Fn(char) -> bool) -> String {
    let mut text = String::new();
    let mut quote = None;
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (None, _) if is_end(letter) => break,
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if letter == open => quote = None,
            (None | Some('"'), '\\') => text.extend(letters.next().filter(|next| *next != '\n')),
            _ => text.push(letter),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_of_a_unit_are_combined_as_systemd_does() {
        let properties = "\
ExecStart={ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd $ARGS --name=${HOST}-a ; ignore_errors=no ; pid=0 }
Environment=ARGS= \"ETCD_DATA_DIR=/a b\" HOST=unit ETCD_LOG_LEVEL=info LD_PRELOAD=/evil
EnvironmentFiles=/missing (ignore_errors=yes)
EnvironmentFiles=/etc/default/etcd (ignore_errors=yes)
WorkingDirectory=!/var/lib/etcd
";
        let file =
            "# it's ETCD_NAME=no\n\nHOST = 'db'\nARGS=\"--debug \\\n --proxy off\"\nETCD_LOG_LEVEL=warn";
        let read =
            |path: &str| (path != "/missing").then(|| file.to_owned()).ok_or(io::ErrorKind::NotFound.into());
        let unit = Unit::parse("etcd.service", properties, read).expect("readable").expect("a member");
        assert_eq!(unit.flags, ["--debug", "--proxy", "off", "--name=db-a"]);
        let variables: Vec<String> =
            unit.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(variables, ["ETCD_DATA_DIR=/a b", "ETCD_LOG_LEVEL=warn"]);
        assert_eq!(unit.working_dir, Path::new("/var/lib/etcd"));

        let script = "ExecStart={ path=/bin/sh ; argv[]=/bin/sh -c /usr/bin/etcd ; ignore_errors=no }";
        assert_eq!(Unit::parse("etcd.service", script, read), Ok(None));
        assert_eq!(Unit::parse("etcd.service", "Environment=\n", read), Ok(None));
    }
}
