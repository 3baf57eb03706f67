//! The problems of a configuration, each with its key and line.

use std::fmt;
use std::path::Path;

use serde::Serialize;

use crate::node::text_input::TextError;

/// One problem of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConfigProblem {
    /// Path of the key, such as `cluster.nodes[1].address`. Empty if the problem concerns the whole file.
    pub path: String,
    /// Line in the file, counted from 1, if known.
    pub line: Option<usize>,
    /// What is wrong, and how to fix it.
    pub message: String,
}

/// All problems of a configuration. Never empty when returned as an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblems {
    /// The source of the configuration: a path, or `built-in`.
    pub source: String,
    /// The problems in the order of the file. Those without a line come last.
    pub problems: Vec<ConfigProblem>,
}

impl ConfigProblems {
    pub(crate) fn new(source: &str) -> Self {
        Self { source: source.to_string(), problems: Vec::new() }
    }

    pub(super) fn unreadable(path: &Path, why: impl fmt::Display) -> Self {
        let source = path.display().to_string();
        let message = format!("cannot be read: {why}; check the path of the configuration file");
        Self { source, problems: vec![ConfigProblem { path: String::new(), line: None, message }] }
    }

    pub(super) fn undecodable(path: &Path, error: TextError) -> Self {
        let TextError::Line { number, cause } = error else { return Self::unreadable(path, error) };
        let mut problems = Self::new(&path.display().to_string());
        problems.add("", Some(number), format!("cannot be read: {cause}"));
        problems
    }

    pub(crate) fn add(&mut self, path: &str, line: Option<usize>, message: impl Into<String>) {
        self.problems.push(ConfigProblem { path: path.to_string(), line, message: message.into() });
    }
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.path.is_empty(), self.line) {
            (true, None) => write!(f, "{}", self.message),
            (true, Some(line)) => write!(f, "line {line}: {}", self.message),
            (false, None) => write!(f, "{}: {}", self.path, self.message),
            (false, Some(line)) => write!(f, "{} (line {line}): {}", self.path, self.message),
        }
    }
}

impl fmt::Display for ConfigProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.problems.as_slice() {
            [only] => write!(f, "configuration {}: {only}", self.source),
            many => {
                write!(f, "configuration {}: {} problems", self.source, many.len())?;
                many.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
            }
        }
    }
}

impl std::error::Error for ConfigProblems {}
