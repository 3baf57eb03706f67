//! Turns the command of a mapper, combiner or reducer into a line for the shell.
//!
//! Hadoop runs it without a shell, so `$`, `*`, `\` and `|` reach the program as they are.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::options::Shipped;
use super::paths::utf8;
use crate::Error;

/// What all commands of a job have in common.
pub(super) struct Commands<'a> {
    pub(super) shipped: &'a [Shipped],
    /// Whether they run in a copy of the current directory.
    pub(super) run_here: bool,
    /// Whether an exit code other than 0 fails the attempt.
    pub(super) check_exit: bool,
}

impl Commands<'_> {
    /// Returns the line for a command. `variables` is a list `NAME=VALUE,...`, whose values may contain `$NAME`.
    pub(super) fn line(
        &self,
        command: &str,
        variables: &str,
        notes: &mut Vec<String>,
    ) -> Result<String, Error> {
        let mut words = split(command);
        if let Some(program) = words.first_mut() {
            *program = self.locate(program);
        }
        if self.run_here {
            // The copy has other neighbours.
            for word in words.iter_mut().filter(|word| word.starts_with("../") && Path::new(word).exists()) {
                let absolute =
                    std::path::absolute(&*word).map_err(|error| Error::Path(format!("{word}: {error}")))?;
                *word = utf8(&absolute)?;
            }
        }
        let is_operator = |word: &&String| ["|", "||", "&&", ">", "<"].contains(&word.as_str());
        // An operator in quotes is meant as an argument.
        if let Some(operator) =
            words.iter().filter(is_operator).find(|word| command.contains(&format!(" {word} ")))
        {
            notes.push(format!(
                "as in Hadoop, {operator} in {command:?} is an argument of the program; for a pipeline, write \
                 sh -c '...'"
            ));
        }
        let line = shlex::try_join(words.iter().map(String::as_str)).map_err(Error::invalid)?;
        if line.is_empty() {
            return Ok(line);
        }
        let line = assignments(variables)? + &line;
        // A program that cannot be started fails in any case.
        Ok(if self.check_exit { line } else { line + " || case $? in 126|127) exit 127;; esac" })
    }

    /// Returns the path of a program in the working directory, where Hadoop searches first.
    fn locate(&self, program: &str) -> String {
        let path = Path::new(program);
        let Some(file) = fs::canonicalize(path).ok().filter(|file| file.is_file()) else {
            return program.to_owned();
        };
        let is_it = |shipped: &&Shipped| fs::canonicalize(&shipped.path).is_ok_and(|other| other == file);
        let shipped =
            self.shipped.iter().filter(|shipped| shipped.is_local && !shipped.is_archive).find(is_it);
        let name = shipped.and_then(|shipped| {
            shipped.name.as_deref().or_else(|| Path::new(&shipped.path).file_name()?.to_str())
        });
        match name {
            Some(name) => format!("./{name}"),
            None if self.run_here && !program.contains('/') && is_program(&file) => format!("./{program}"),
            None => program.to_owned(),
        }
    }
}

/// Whether a file is meant to be run, and does not just have the name of a command.
fn is_program(file: &Path) -> bool {
    file.extension().is_some()
        || fs::metadata(file).is_ok_and(|metadata| metadata.permissions().mode() & 0o111 != 0)
}

/// Divides a command into words as Hadoop does: at spaces and at quotes. Quoted text is one word, unless it is empty.
fn split(command: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for c in command.chars() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, ' ') => {}
            _ => {
                words.last_mut().expect("there is a current word").push(c);
                continue;
            }
        }
        words.push(String::new());
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns assignments for the shell, which expands the variables in their values.
fn assignments(variables: &str) -> Result<String, Error> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let assignment = |text: &str| match text.trim().split_once('=') {
        Some((name, value)) if is_name(name) => {
            let value =
                value.replace('\\', "\\\\").replace('"', "\\\"").replace('`', "\\`").replace("$(", "\\$(");
            Ok(format!("{name}=\"{value}\" "))
        }
        _ => Err(Error::Invalid(format!("{text:?} in the environment of the tasks is not NAME=VALUE"))),
    };
    variables.split(',').filter(|text| !text.trim().is_empty()).map(assignment).collect()
}
