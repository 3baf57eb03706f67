//! Patterns for files that are left out.

use glob::{MatchOptions, Pattern, PatternError};

use crate::logic::failure::TaskFailure;

/// The options of all patterns for paths: `*` does not match a slash.
pub(super) const OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

/// Returns the error message for a pattern. `what` says where the user wrote it.
pub(super) fn invalid_pattern(what: &str, pattern: &str, error: &PatternError) -> String {
    format!("{what} {pattern:?} is invalid at character {}: {}", error.pos, error.msg)
}

/// The patterns of a job.
#[derive(Clone, Debug, Default)]
pub(super) struct Exclusions(Vec<Pattern>);

impl Exclusions {
    pub(super) fn new(patterns: &[String]) -> Result<Self, TaskFailure> {
        let parse = |pattern: &String| {
            Pattern::new(pattern.trim_end_matches('/'))
                .map_err(|error| TaskFailure::permanent(invalid_pattern("--exclude", pattern, &error)))
        };
        patterns.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether a file is left out, or a directory with all files below it. `path` is relative to the input. A
    /// pattern can match the path or the name of the file, or those of a directory that contains it.
    pub(super) fn matches(&self, path: &str) -> bool {
        let path = path.trim_matches('/');
        if self.0.is_empty() || path.is_empty() {
            return false;
        }
        let mut ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
        ends.any(|end| {
            let path = &path[..end];
            let name = path.rsplit('/').next().unwrap_or(path);
            self.0
                .iter()
                .any(|pattern| pattern.matches_with(path, OPTIONS) || pattern.matches_with(name, OPTIONS))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names_paths_and_directories() {
        let excluded = |pattern: &str, path: &str| {
            Exclusions::new(&[pattern.to_string()]).expect("a pattern").matches(path)
        };
        for (pattern, path) in [
            ("*.tmp", "a/b.tmp"),
            ("a/*.tmp", "a/b.tmp"),
            ("a", "a/b/c"),
            ("b/", "a/b/c"),
            ("a/b", "/a/b/c"),
            ("**/c", "a/b/c"),
        ] {
            assert!(excluded(pattern, path), "{pattern} {path}");
        }
        for (pattern, path) in [("*.tmp", "a.tmp2"), ("*/c", "a/b/c"), ("b/c", "a/b/c"), ("*", "")] {
            assert!(!excluded(pattern, path), "{pattern} {path}");
        }
        let error = Exclusions::new(&["[".to_string()]).expect_err("no pattern").to_string();
        assert!(error.starts_with("--exclude \"[\" is invalid at character"), "{error}");
    }
}
