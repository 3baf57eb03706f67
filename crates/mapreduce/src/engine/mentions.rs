//! Guesses from their text which files the commands of a job open.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use glob::Pattern;

use crate::logic::job::Job;

/// A larger file is not read as a script.
const MAX_SCRIPT_BYTES: u64 = 256 << 10;
const MAX_SCRIPTS: usize = 100;

/// The text of commands and scripts.
pub(crate) struct Mentions {
    text: String,
    /// Its words with wildcards, such as `*.bin`.
    patterns: Vec<Pattern>,
}

impl Mentions {
    pub(crate) fn of_commands(job: &Job) -> Self {
        Self::of(job.commands().collect::<Vec<_>>().join("\n"))
    }

    /// Adds the values of the job's variables, such as `PYTHONPATH`.
    pub(crate) fn with_variables(self, job: &Job) -> Self {
        let values = job.environment.iter().map(|(_, value)| value.as_str());
        Self::of(values.chain([self.text.as_str()]).collect::<Vec<_>>().join("\n"))
    }

    fn of(text: String) -> Self {
        let parts = words(&text).flat_map(|word| word.split('/'));
        // A star alone is more often a product or a `case` than a list of files.
        let patterns = parts.filter(|part| part.contains('*') && part.contains(char::is_alphanumeric));
        let patterns = patterns.filter_map(|part| Pattern::new(part).ok()).collect();
        Self { text, patterns }
    }

    /// Adds the scripts that the text names, and those that they name or import, relative to `directory`.
    pub(crate) fn with_scripts(self, directory: &Path) -> Self {
        let mut text = self.text;
        let mut pending = candidates(&text, directory);
        let mut seen = HashSet::new();
        while seen.len() < MAX_SCRIPTS
            && let Some(path) = pending.pop()
        {
            let is_small =
                path.metadata().is_ok_and(|found| found.is_file() && found.len() <= MAX_SCRIPT_BYTES);
            if !is_small || !seen.insert(path.clone()) {
                continue;
            }
            let Ok(script) = fs::read(&path) else { continue };
            if !script.contains(&0) {
                let script = String::from_utf8_lossy(&script);
                pending.extend(candidates(&script, directory));
                text.push('\n');
                text.push_str(&script);
            }
        }
        Self::of(text)
    }

    /// Whether the text has a name as a word or as a part of a path, or has a pattern for it.
    pub(crate) fn names(&self, name: &OsStr) -> bool {
        let name = name.to_string_lossy();
        let continues = |c: char| c.is_alphanumeric() || c == '_';
        let stands_alone = |(at, _)| {
            !self.text[..at].ends_with(continues) && !self.text[at + name.len()..].starts_with(continues)
        };
        self.text.match_indices(&*name).any(stands_alone)
            || self.patterns.iter().any(|pattern| pattern.matches(&name))
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "'\"=<>|;&(),:`".contains(c)).filter(|word| !word.is_empty())
}

/// Returns the paths that the words of a text may stand for: as they are, or as modules of Python.
fn candidates(text: &str, directory: &Path) -> Vec<PathBuf> {
    let distinct: HashSet<&str> = words(text).collect();
    let paths = |word: &str| [directory.join(word), directory.join(word.replace('.', "/") + ".py")];
    let mut paths: Vec<PathBuf> = distinct.into_iter().flat_map(paths).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_through_scripts_and_their_imports() {
        let directory = tempfile::tempdir().expect("created");
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).expect("written");
        write("m.py", "import helper\nopen('word lists/en')\nprint(2 * 3)");
        write("helper.py", "glob('*.bin')");
        write("unused.py", "open('archive')");
        let mentions = Mentions::of("venv/bin/python m.py".to_owned()).with_scripts(directory.path());
        for name in ["venv", "word lists", "model.bin"] {
            assert!(mentions.names(name.as_ref()), "{name}");
        }
        for name in ["archive", "env", ".git"] {
            assert!(!mentions.names(name.as_ref()), "{name}");
        }
    }
}
