//! Finds the releases that `script record` has recorded, and reads their files.

use std::path::{Path, PathBuf};

use common::project_file;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The releases that lack some recordings, from the first to the last, with their feature levels.
const EARLY_RELEASES: [(&str, u32); 8] = [
    ("d425237", 5),
    ("5d6c033", 6),
    ("64dbc58", 8),
    ("b8324ef", 10),
    ("2bb2aa3", 11),
    ("32633a6", 11),
    ("c3af60e", 12),
    ("097e793", 13),
];

/// Returns the directory of each recorded release.
fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(project_file("tests/releases")).expect("the directory is readable");
    let paths = entries.map(|entry| entry.expect("the entry is readable").path());
    let mut releases: Vec<_> = paths.filter(|path| path.join("release.json").exists()).collect();
    assert!(!releases.is_empty(), "tests/releases has no recorded release");
    releases.sort();
    releases
}

/// Returns the directory of each release whose programs keep working: 0.8.0, and the later ones.
pub fn with_interfaces() -> Vec<PathBuf> {
    releases_after("097e793")
}

/// Returns the directory of each release that supports this feature level.
pub fn releases_from_level(level: u32) -> Vec<PathBuf> {
    let mut later = releases();
    later.retain(|release| !EARLY_RELEASES.iter().any(|&(name, own)| release.ends_with(name) && own < level));
    assert!(!later.is_empty(), "no release has feature level {level}");
    later
}

/// Returns the directory of each release that is later than this one.
pub fn releases_after(commit: &str) -> Vec<PathBuf> {
    let last = EARLY_RELEASES.iter().position(|&(name, _)| name == commit).expect("the release is listed");
    let mut later = releases();
    later.retain(|release| !EARLY_RELEASES[..=last].iter().any(|(name, _)| release.ends_with(name)));
    assert!(!later.is_empty(), "no release is later than {commit}");
    later
}

/// Returns the directories that may have a recorded archive. Its first format was recorded before its release.
pub fn with_archives() -> Vec<PathBuf> {
    let mut later = with_interfaces();
    later.push(project_file("tests/releases/archive-1"));
    later.push(project_file("tests/releases/archive-2"));
    later
}

/// Leaves out each release that has omitted this recording, because an earlier release has recorded its formats.
pub fn with_recording(name: &str, mut releases: Vec<PathBuf>) -> Vec<PathBuf> {
    releases.retain(|release| {
        let file = release.join("release.json");
        let description: Value = if file.exists() { read_json(&file) } else { Value::Null };
        !description["omitted"].as_array().is_some_and(|omitted| omitted.contains(&name.into()))
    });
    assert!(!releases.is_empty(), "each release has omitted the recording {name}");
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
