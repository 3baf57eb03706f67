//! Finds the objects of an input.

use std::collections::BTreeSet;

use glob::{MatchOptions, Pattern};
use quorate_buckets::{Bucket, Entry, Error, Kind, Listing, ObjectUrl, unreadable};

use super::{failure, version};
use crate::engine::input::exclude::{Exclusions, OPTIONS, invalid_pattern};
use crate::engine::input::{WILDCARDS, is_hidden, unfinished_output};
use crate::engine::output::{ATTEMPTS, is_part};
use crate::logic::failure::TaskFailure;
use crate::logic::job::SUCCESS;
use crate::logic::split::{Compression, InputFile};

/// The objects of an input.
pub(super) enum Objects {
    /// The input is the URL of this object.
    Named(InputFile),
    /// The objects below a prefix, or the matches of a pattern, sorted by key.
    Found(Vec<InputFile>),
}

/// Returns the objects of an input. If there are more than `max_files`, it stops after one more.
pub(super) fn find_objects(
    bucket: &Bucket<'_>,
    input: &str,
    url: &ObjectUrl,
    exclusions: &Exclusions,
    max_files: usize,
) -> Result<Objects, TaskFailure> {
    let fail = |error: Error| failure(&format!("find {input}"), &error);
    let is_pattern = url.key.contains(WILDCARDS);
    let mut empty = None;
    let mut denial = None;
    if !url.key.is_empty() && !url.key.ends_with('/') {
        match bucket.find(input) {
            // It may stand for a folder. Spark leaves such blobs on Azure.
            Ok(Some(found)) if found.size == 0 && !is_pattern => empty = Some(file(url, &found)),
            Ok(Some(found)) => return Ok(Objects::Named(file(url, &found))),
            Ok(None) => {}
            // Rights to `in/*` do not cover `in`.
            Err(error) if error.kind() == Kind::Denied => denial = Some(error),
            Err(error) => return Err(fail(error)),
        }
    }
    let filter = Filter::new(url.path().map_err(fail)?.as_ref()).map_err(TaskFailure::permanent)?;
    let listed = match list(bucket, url, &filter, exclusions, max_files) {
        // Few web servers support listing. The previous request has found no object with content.
        Err(error) if url.is_http() && !is_pattern && error.kind() != Kind::Cancelled => Listed::Nothing,
        Err(error) if error.kind() == Kind::Denied && empty.is_some() => Listed::Nothing,
        listed => listed.map_err(fail)?,
    };
    match (listed, empty, denial) {
        (Listed::Files(files), ..) => Ok(Objects::Found(files)),
        (Listed::Unfinished(output), ..) => Err(TaskFailure::permanent(unfinished_output(&output))),
        (Listed::Nothing, Some(empty), _) => Ok(Objects::Named(empty)),
        (Listed::Nothing, _, Some(denial)) if !is_pattern => Err(fail(denial)),
        (Listed::Nothing, ..) => Err(TaskFailure::permanent(format!("no object matches {input}"))),
    }
}

/// What is below a prefix, or matches a pattern.
enum Listed {
    /// The objects that are not excluded, sorted by key.
    Files(Vec<InputFile>),
    /// The input includes this prefix, where a job has not completed its output.
    Unfinished(String),
    Nothing,
}

fn list(
    bucket: &Bucket<'_>,
    url: &ObjectUrl,
    filter: &Filter,
    exclusions: &Exclusions,
    max_files: usize,
) -> Result<Listed, Error> {
    let mut outputs = Outputs::default();
    let is_excluded = |key: &str| {
        let relative = &key[filter.prefix.len()..];
        exclusions.matches(unreadable(relative).as_deref().unwrap_or(relative))
    };
    let mut found = Vec::new();
    let mut has_matches = false;
    for object in filter.candidates(bucket, url)? {
        let object = object?;
        let key = &object.key;
        outputs.note(key);
        if filter.matches(key) {
            has_matches = true;
            if !is_excluded(key) {
                outputs.note_input(key);
                found.push(file(url, &object));
            }
        }
        if found.len() > max_files {
            break;
        }
    }
    let is_wanted = |key: &str| key.starts_with(&filter.prefix) && filter.matches(key) && !is_excluded(key);
    if let Some(directory) = outputs.unfinished(is_wanted) {
        return Ok(Listed::Unfinished(format!("{}/{directory}", url.root())));
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(if has_matches { Listed::Files(found) } else { Listed::Nothing })
}

fn file(url: &ObjectUrl, object: &Entry) -> InputFile {
    let path = url.url(&object.key);
    let compression = Compression::of(&path);
    InputFile { path, compression, version: version(object.tag.as_deref(), object.size) }
}

/// The outputs of jobs in a listing, as prefixes that are empty or end with a slash.
#[derive(Default)]
struct Outputs {
    begun: BTreeSet<String>,
    complete: BTreeSet<String>,
    /// The outputs with a part that the job would read.
    read: BTreeSet<String>,
}

impl Outputs {
    fn note(&mut self, key: &str) {
        let (directory, name) = split_name(key);
        if name == SUCCESS {
            self.complete.insert(directory.to_owned());
        } else if let (output, ATTEMPTS) = split_name(directory.trim_end_matches('/')) {
            self.begun.insert(output.to_owned());
        }
    }

    fn note_input(&mut self, key: &str) {
        let (directory, name) = split_name(key);
        if is_part(name) {
            self.read.insert(directory.to_owned());
        }
    }

    /// Returns an incomplete output in which the input matches an existing part, or would match a future one.
    fn unfinished(&self, is_wanted: impl Fn(&str) -> bool) -> Option<&String> {
        let mut incomplete = self.begun.difference(&self.complete);
        incomplete.find(|output| self.read.contains(*output) || is_wanted(&format!("{output}part-r-00000")))
    }
}

/// Divides a key after its last slash.
fn split_name(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |at| at + 1))
}

/// Selects objects by prefix or pattern.
struct Filter {
    /// A common prefix of all matching objects.
    prefix: String,
    pattern: Option<Pattern>,
}

impl Filter {
    fn new(key: &str) -> Result<Self, String> {
        let Some(wildcard) = key.find(WILDCARDS) else {
            return Ok(Self { prefix: key.to_owned(), pattern: None });
        };
        let pattern = Pattern::new(key).map_err(|error| invalid_pattern("the input pattern", key, &error))?;
        let literal = key[..wildcard].rsplit_once('/').map_or("", |(literal, _)| literal);
        Ok(Self { prefix: literal.to_owned(), pattern: Some(pattern) })
    }

    /// Lists all objects that can match, and the `_SUCCESS` and `_attempts` objects that reveal unfinished output.
    fn candidates<'a>(&self, bucket: &Bucket<'a>, url: &ObjectUrl) -> Result<Listing<'a>, Error> {
        let literal = self.pattern.as_ref().and_then(|pattern| pattern.as_str().split(WILDCARDS).next());
        let (_, stem) = split_name(literal.unwrap_or_default());
        let attempts = format!("{ATTEMPTS}/");
        let mut stems = vec![SUCCESS, &attempts];
        stems.retain(|marker| !marker.starts_with(stem) && !stem.starts_with(marker));
        stems.push(stem);
        bucket.objects(&url.url(&self.prefix), &stems)
    }

    /// As for files, a pattern may also match a prefix that ends at a slash. It then includes all objects below it.
    fn matches(&self, key: &str) -> bool {
        match &self.pattern {
            None => is_visible(&key[self.prefix.len()..]),
            Some(pattern) => {
                let options = MatchOptions { require_literal_leading_dot: true, ..OPTIONS };
                let mut ends = key.match_indices('/').map(|(at, _)| at).chain([key.len()]);
                // With more such names than the pattern, a wildcard has matched the `_` of one.
                let underscored = |path: &str| {
                    path.split('/').filter(|name| name.starts_with('_') && is_hidden(name)).count()
                };
                underscored(key) <= underscored(pattern.as_str())
                    && ends.any(|end| pattern.matches_with(&key[..end], options) && is_visible(&key[end..]))
            }
        }
    }
}

/// Returns whether no part of the path is hidden.
fn is_visible(suffix: &str) -> bool {
    !suffix.split('/').any(is_hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 8] =
        ["a.txt", "b.txt", "c.log", "d/deep/e.txt", "d/f", "d/.hidden", "d/_tmp/g.txt", "odd[1].txt"];

    fn find(pattern: &str) -> Vec<&'static str> {
        let filter = Filter::new(pattern).expect("a pattern");
        let below = KEYS.into_iter().filter(|key| key.starts_with(&filter.prefix));
        below.filter(|key| filter.matches(key)).collect()
    }

    #[test]
    fn prefixes_and_patterns_work_as_for_files() {
        assert_eq!(find("*.txt"), ["a.txt", "b.txt", "odd[1].txt"]);
        assert_eq!(find("d"), ["d/deep/e.txt", "d/f"]);
        assert_eq!(find("d/*"), ["d/deep/e.txt", "d/f"]);
        assert_eq!(find("d/_*"), ["d/_tmp/g.txt"]);
        assert_eq!(find("d/.h*"), ["d/.hidden"]);
        assert_eq!(find("**/e.txt"), ["d/deep/e.txt"]);
        assert_eq!(find("?.[lt]*"), ["a.txt", "b.txt", "c.log"]);
        assert_eq!(find(""), ["a.txt", "b.txt", "c.log", "d/deep/e.txt", "d/f", "odd[1].txt"]);
        assert!(Filter::new("a/[.txt").is_err_and(|error| error.contains("is invalid")));
    }

    #[test]
    fn a_partition_with_an_underscore_is_not_hidden() {
        for pattern in ["t", "t/*", "**/p"] {
            assert!(Filter::new(pattern).expect("a pattern").matches("t/_year=2020/p"), "{pattern}");
        }
    }

    #[test]
    fn the_longest_literal_prefix_is_listed() {
        for (pattern, prefix) in [("a/b*/c", "a"), ("*", ""), ("a/b/c?", "a/b"), ("ab*", "")] {
            let filter = Filter::new(pattern).expect("a pattern");
            assert_eq!(filter.prefix, prefix);
        }
    }
}
