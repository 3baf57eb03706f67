//! Finds out what a Python file needs, from its text. The machine that submits a job need not have Python.
//!
//! What this misses ends in an error of the runner, which names the option that says it instead.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use crate::engine::job_files::JobFiles;
use crate::logic::shipped::MAX_BYTES;

/// The task reports a file that cannot be read.
fn read(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').replace("\r\n", "\n").replace("\\\n", " ")
}

fn statements(text: &str) -> impl Iterator<Item = &str> {
    let code = text.lines().filter_map(|line| line.split('#').next());
    code.flat_map(|line| line.split([';', ':'])).map(str::trim)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"_*".contains(c)).filter(|word| !word.is_empty())
}

/// Returns the names that a text defines, assigns or imports.
fn bound_names(text: &str) -> BTreeSet<&str> {
    let targets = statements(text).filter_map(|statement| match words(statement).next()? {
        "def" => statement.split('(').next(),
        "from" => Some(statement.split_once(" import")?.1),
        _ => statement.split('=').next().filter(|left| !left.contains('(') && words(left).count() <= 4),
    });
    targets.flat_map(words).collect()
}

/// Whether the file has `map_file`, and certainly no `map` or `map_batch`. It may be the helper of one of these.
pub fn maps_files(path: &Path) -> bool {
    let text = read(path);
    let names = bound_names(&text);
    names.contains("map_file")
        && !names.contains("map")
        && !names.contains("map_batch")
        && !text.contains("import *")
}

/// Returns the first part of each module that a text imports.
fn imports(text: &str) -> impl Iterator<Item = &str> {
    let lists = statements(text).filter_map(|statement| {
        let from = || Some(statement.strip_prefix("from ")?.split_once(" import")?.0);
        statement.strip_prefix("import ").or_else(from)
    });
    let modules = lists.flat_map(|list| list.split(',')).filter(|module| !module.trim().starts_with('.'));
    modules.filter_map(|module| words(module).next())
}

/// Adds the modules and packages beside a file that it imports, directly or through one of them.
pub fn add_neighbours(path: &Path, files: &mut Vec<String>) {
    let mut unread = vec![path.to_owned()];
    let mut seen = BTreeSet::new();
    while let Some(source) = unread.pop() {
        for module in imports(&read(&source)).filter(|module| seen.insert((*module).to_owned())) {
            for name in [format!("{module}.py"), module.to_owned()] {
                let neighbour = path.with_file_name(&name).to_string_lossy().into_owned();
                let Ok(found) = JobFiles::find(std::slice::from_ref(&neighbour)) else { continue };
                let bytes: u64 =
                    found.files.iter().flat_map(|(_, file)| file.metadata()).map(|it| it.len()).sum();
                let mut sources = found.files;
                sources.retain(|(name, _)| name.ends_with(".py"));
                // A directory of data may be named like a library. A large package may be installed on the workers.
                if sources.is_empty() || bytes > MAX_BYTES / 2 {
                    continue;
                }
                unread.extend(sources.into_iter().map(|(_, source)| source));
                if !files.iter().any(|file| Path::new(file).file_name() == Some(OsStr::new(&name))) {
                    files.push(neighbour);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_and_definitions_are_found() {
        let text = "import a, b.c as d # import x\nfrom e.f import (\n  g,\n)\ntry: import h; from . import i\n\
                    def map_file(path, file):\n  j, k = map(int, file)\n";
        assert_eq!(imports(text).collect::<Vec<_>>(), ["a", "b", "e", "h"]);
        let names = bound_names(text);
        assert!(
            ["g", "i", "map_file", "k"].iter().all(|name| names.contains(name)) && !names.contains("map")
        );
    }
}
