//! Finds the releases that `script record` has recorded, and reads their files.

use std::path::{Path, PathBuf};

use common::project_file;
use serde::de::DeserializeOwned;

/// Returns the directory of each recorded release.
pub fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(project_file("tests/releases")).expect("the directory is readable");
    let paths = entries.map(|entry| entry.expect("the entry is readable").path());
    let mut releases: Vec<_> = paths.filter(|path| path.join("release.json").exists()).collect();
    assert!(!releases.is_empty(), "tests/releases has no recorded release");
    releases.sort();
    releases
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> T {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Fails with all problems at once, so that one run shows them all.
pub fn report(release: &Path, problems: &[String]) {
    assert!(problems.is_empty(), "no longer as in {}:\n{}\n", release.display(), problems.join("\n"));
}
