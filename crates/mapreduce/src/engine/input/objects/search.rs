//! Finds the objects of an input.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use glob::{MatchOptions, Pattern};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt as _};

use super::background::with_timeout;
use super::error::StoreError;
use super::listing::unreadable;
use super::url::ObjectUrl;
use super::version;
use crate::engine::input::exclude::{Exclusions, OPTIONS, invalid_pattern};
use crate::engine::input::{HIDDEN, WILDCARDS};
use crate::logic::split::{Compression, InputFile};

/// The objects of an input.
pub(super) enum Objects {
    /// The input is the URL of this object.
    Named(InputFile),
    /// The objects below a prefix, or the matches of a pattern, sorted by key.
    Found(Vec<InputFile>),
}

/// Returns the objects of an input. If there are more than `max_files`, it stops after one more.
pub(super) async fn find_objects(
    store: Arc<dyn ObjectStore>,
    url: ObjectUrl,
    exclusions: Exclusions,
    max_files: usize,
) -> Result<Objects, StoreError> {
    let path = url.path().map_err(|failure| StoreError::InvalidKey(failure.message))?;
    let mut empty = None;
    if !url.key.is_empty() && !url.key.ends_with('/') {
        match with_timeout(store.head(&path)).await {
            // It may stand for a folder. Spark leaves such blobs on Azure.
            Ok(found) if found.size == 0 && !url.key.contains(WILDCARDS) => empty = Some(input(&url, &found)),
            Ok(found) => return Ok(Objects::Named(input(&url, &found))),
            Err(StoreError::Store(Error::NotFound { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    match (list(&*store, &url, &path, &exclusions, max_files).await, empty) {
        (Err(StoreError::NoMatch | StoreError::Store(Error::PermissionDenied { .. })), Some(empty)) => {
            Ok(Objects::Named(empty))
        }
        (listed, _) => listed.map(Objects::Found),
    }
}

/// Returns the objects below a prefix, or the matches of a pattern.
async fn list(
    store: &dyn ObjectStore,
    url: &ObjectUrl,
    path: &Path,
    exclusions: &Exclusions,
    max_files: usize,
) -> Result<Vec<InputFile>, StoreError> {
    let filter = Filter::new(path)?;
    let mut listing = store.list(Some(&filter.prefix));
    let mut found = Vec::new();
    let mut has_matches = false;
    let explain = |error: StoreError| match error {
        // Few web servers support listing. The previous request has found no object with content.
        StoreError::Store(_) if url.is_http() && filter.pattern.is_none() => StoreError::NoMatch,
        error => error,
    };
    while let Some(object) = with_timeout(listing.try_next()).await.map_err(explain)? {
        let key = object.location.as_ref();
        if filter.matches(key) {
            has_matches = true;
            let relative = &key[filter.prefix.as_ref().len()..];
            if !exclusions.matches(unreadable(relative).as_deref().unwrap_or(relative)) {
                found.push(input(url, &object));
            }
        }
        if found.len() > max_files {
            break;
        }
    }
    if !has_matches {
        return Err(StoreError::NoMatch);
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

fn input(url: &ObjectUrl, object: &ObjectMeta) -> InputFile {
    let path = url.url(&object.location);
    let compression = Compression::of(&path);
    InputFile { path, compression, version: version(object.e_tag.as_deref(), object.size) }
}

/// Selects objects by prefix or pattern.
struct Filter {
    /// A common prefix of all matching objects.
    prefix: Path,
    pattern: Option<Pattern>,
}

impl Filter {
    fn new(path: &Path) -> Result<Self, StoreError> {
        let key = path.as_ref();
        let Some(wildcard) = key.find(WILDCARDS) else {
            return Ok(Self { prefix: path.clone(), pattern: None });
        };
        let pattern = Pattern::new(key)
            .map_err(|error| StoreError::InvalidKey(invalid_pattern("the input pattern", key, &error)))?;
        let literal = key[..wildcard].rsplit_once('/').map_or("", |(literal, _)| literal);
        let prefix = Path::parse(literal)
            .map_err(|error| StoreError::InvalidKey(format!("the input pattern {key:?}: {error}")))?;
        Ok(Self { prefix, pattern: Some(pattern) })
    }

    /// As for files, a pattern may also match a prefix that ends at a slash. It then includes all objects below it.
    fn matches(&self, key: &str) -> bool {
        match &self.pattern {
            None => is_visible(&key[self.prefix.as_ref().len()..]),
            Some(pattern) => {
                let options = MatchOptions { require_literal_leading_dot: true, ..OPTIONS };
                let mut ends = key.match_indices('/').map(|(at, _)| at).chain([key.len()]);
                // With more such names than the pattern, a wildcard has matched the `_` of one.
                let underscored = |path: &str| path.split('/').filter(|name| name.starts_with('_')).count();
                underscored(key) <= underscored(pattern.as_str())
                    && ends.any(|end| pattern.matches_with(&key[..end], options) && is_visible(&key[end..]))
            }
        }
    }
}

/// Returns whether no part of the path begins with `.` or `_`.
fn is_visible(suffix: &str) -> bool {
    !suffix.split('/').any(|name| name.starts_with(HIDDEN))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 8] =
        ["a.txt", "b.txt", "c.log", "d/deep/e.txt", "d/f", "d/.hidden", "d/_tmp/g.txt", "odd[1].txt"];

    fn find(pattern: &str) -> Vec<&'static str> {
        let filter = Filter::new(&Path::parse(pattern).expect("a path")).expect("a pattern");
        let below = KEYS.into_iter().filter(|key| key.starts_with(filter.prefix.as_ref()));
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
        assert!(
            Filter::new(&Path::parse("a/[.txt").expect("a path"))
                .is_err_and(|error| error.message("", "").contains("is invalid"))
        );
    }

    #[test]
    fn the_longest_literal_prefix_is_listed() {
        for (pattern, prefix) in [("a/b*/c", "a"), ("*", ""), ("a/b/c?", "a/b"), ("ab*", "")] {
            let filter = Filter::new(&Path::parse(pattern).expect("a path")).expect("a pattern");
            assert_eq!(filter.prefix.as_ref(), prefix);
        }
    }
}
