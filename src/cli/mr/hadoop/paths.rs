//! Finds the paths and patterns of Hadoop on this machine, where a directory stands for HDFS.

use std::ffi::{CStr, OsStr};
use std::fs;
use std::path::{Path, PathBuf};

use glob::Pattern;

use super::properties::Properties;
use crate::logic::mapreduce::split::is_url;

/// The directory that stands for HDFS.
pub(super) const ROOT_VARIABLE: &str = "QUORATE_HADOOP_ROOT";
/// The name of the user in HDFS.
pub(super) const USER_VARIABLE: &str = "HADOOP_USER_NAME";
/// A part of a path with one of these is a pattern.
const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];
/// The maximum number of paths that the braces in a pattern stand for.
const MAX_ALTERNATIVES: usize = 100_000;

/// Resolves paths.
#[derive(Clone, Debug)]
pub(super) struct FileSystem {
    pub(super) root: Option<PathBuf>,
    /// Whether a path without a scheme is on this machine, and not in HDFS.
    pub(super) is_local: bool,
    /// Relative paths in HDFS begin at `/user/NAME`.
    pub(super) user: String,
}

/// A file or directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// Its path in the form that the user wrote.
    pub(super) shown: String,
    pub(super) path: PathBuf,
}

impl Entry {
    pub(super) fn child(&self, name: &str) -> Self {
        let parent = if self.shown == "." { "" } else { &self.shown };
        let slash = if parent.is_empty() || parent.ends_with('/') { "" } else { "/" };
        Self { shown: format!("{parent}{slash}{name}"), path: self.path.join(name) }
    }

    /// Returns the last part of its path.
    pub(super) fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Whether it is a directory, and not a link to one.
    pub(super) fn is_plain_directory(&self) -> bool {
        self.path.symlink_metadata().is_ok_and(|found| found.is_dir())
    }

    /// Returns the entries of a directory, sorted by name.
    pub(super) fn children(&self) -> std::io::Result<Vec<Self>> {
        let child = |entry: fs::DirEntry| Self {
            path: entry.path(),
            ..self.child(&entry.file_name().to_string_lossy())
        };
        let mut children: Vec<Self> =
            fs::read_dir(&self.path)?.map(|entry| entry.map(child)).collect::<Result<_, _>>()?;
        children.sort();
        Ok(children)
    }
}

impl FileSystem {
    /// Returns the file system that the environment describes. HDFS is the default if there is a directory for it.
    pub(super) fn from_environment() -> Result<Self, String> {
        let root = std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty());
        let root =
            root.map(std::path::absolute).transpose().map_err(|error| format!("{ROOT_VARIABLE}: {error}"))?;
        if let Some(root) = root.as_ref().filter(|root| !root.is_dir()) {
            return Err(format!(
                "{ROOT_VARIABLE} is {}, which is not a directory; create it",
                root.display()
            ));
        }
        Ok(Self { is_local: root.is_none(), root, user: hadoop_user() })
    }

    /// Applies the property that says where paths without a scheme are.
    pub(super) fn set_default(&mut self, properties: &mut Properties) {
        if let Some(default) = properties.word("fs.defaultFS") {
            self.is_local = default == "local" || default.starts_with("file:");
        }
    }

    pub(super) fn is_in_hdfs(&self, path: &Path) -> bool {
        self.root.as_ref().is_some_and(|root| path.starts_with(root))
    }

    /// Returns the entry for a path that need not exist.
    pub(super) fn entry(&self, text: &str) -> Result<Entry, String> {
        Ok(Entry { shown: text.to_owned(), path: self.path(text)? })
    }

    /// Returns the same, except that paths without a scheme are on this machine.
    pub(super) fn local(&self) -> Self {
        Self { is_local: true, ..self.clone() }
    }

    /// Returns the absolute path on this machine.
    pub(super) fn path(&self, text: &str) -> Result<PathBuf, String> {
        let (is_local, path) = match text.split_once(":/") {
            Some((scheme @ ("file" | "hdfs"), _)) => {
                let rest = &text[scheme.len() + 1..];
                let without_host =
                    |rest: &'_ str| rest.find('/').map_or("/".to_owned(), |at| rest[at..].to_owned());
                (scheme == "file", rest.strip_prefix("//").map_or(rest.to_owned(), without_host))
            }
            _ if is_url(text) => {
                return Err(format!("{text} is neither on this machine (file:) nor in HDFS (hdfs:)"));
            }
            _ => (self.is_local, text.to_owned()),
        };
        if is_local {
            let path = std::path::absolute(if path.is_empty() { "." } else { &path });
            return path.map(|path| path.components().collect()).map_err(|error| format!("{text}: {error}"));
        }
        let Some(root) = &self.root else {
            return Err(format!(
                "{text:?} is in HDFS; set {ROOT_VARIABLE} to the directory that stands for HDFS"
            ));
        };
        let mut parts = if path.starts_with('/') { vec![] } else { vec!["user", &self.user] };
        for part in path.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop().ok_or_else(|| format!("{text} is outside of HDFS"))?),
                _ => parts.push(part),
            }
        }
        Ok(parts.into_iter().fold(root.clone(), |path, part| path.join(part)))
    }

    /// Returns what exists of a path or pattern, sorted by name.
    pub(super) fn glob(&self, text: &str) -> Result<Vec<Entry>, String> {
        let mut all = Vec::new();
        for text in expand_braces(text)? {
            let (start, parts) = split_pattern(&text);
            let mut found = vec![self.entry(start)?];
            for part in parts {
                let pattern = Pattern::new(&part)
                    .map_err(|error| format!("invalid pattern {text:?}: {}", error.msg))?;
                let mut matches = Vec::new();
                for directory in found.iter().filter(|entry| entry.path.is_dir()) {
                    let children =
                        directory.children().map_err(|error| format!("{}: {error}", directory.shown))?;
                    matches.extend(children.into_iter().filter(|child| {
                        child.path.file_name().is_some_and(|name| pattern.matches(&name.to_string_lossy()))
                    }));
                }
                found = matches;
            }
            all.extend(found.into_iter().filter(|entry| entry.path.symlink_metadata().is_ok()));
        }
        all.sort();
        all.dedup();
        Ok(all)
    }

    /// Returns the inputs of a job for a list of paths, patterns and URLs of objects.
    pub(super) fn inputs(&self, list: &str) -> Result<Vec<String>, String> {
        let mut inputs = Vec::new();
        for text in split_list(list).into_iter().filter(|text| !text.is_empty()) {
            if is_url(text) && !text.starts_with("hdfs:") && !text.starts_with("file:") {
                inputs.extend(expand_braces(&text.replacen("s3n://", "s3://", 1))?);
                continue;
            }
            let (start, parts) = split_pattern(text);
            let mut found = self.glob(text)?;
            found.retain(|entry| parts.is_empty() || !entry.path.file_name().is_some_and(is_hidden));
            // In Hadoop, wildcards match such names in the middle of a path. In the patterns of a job, they do not.
            let has_hidden_part = |entry: &Entry| entry.path.iter().rev().take(parts.len()).any(is_hidden);
            if found.is_empty() {
                let path = self.path(text)?;
                return Err(format!("Input path does not exist: {text} ({})", path.display()));
            } else if parts.is_empty() || text.contains('{') || found.iter().any(has_hidden_part) {
                inputs.extend(found.iter().map(|entry| utf8(&entry.path)).collect::<Result<Vec<_>, _>>()?);
            } else {
                // Every worker gets the inputs, and a pattern may match very many files.
                let start = Pattern::escape(&utf8(&self.path(start)?)?);
                inputs.push(format!("{}/{}", start.trim_end_matches('/'), parts.join("/")));
            }
        }
        Ok(inputs)
    }
}

pub(super) fn utf8(path: &Path) -> Result<String, String> {
    path.to_str().map(str::to_owned).ok_or_else(|| format!("the path {} is not UTF-8", path.display()))
}

/// Whether jobs do not read a file with this name.
fn is_hidden(name: &OsStr) -> bool {
    matches!(name.as_encoded_bytes().first(), Some(b'.' | b'_'))
}

/// Returns the name of the user in HDFS.
pub(super) fn hadoop_user() -> String {
    let variable = |name: &str| std::env::var(name).ok().filter(|user| !user.is_empty());
    let own_name = || user_name(rustix::process::geteuid().as_raw());
    [USER_VARIABLE, "LOGNAME", "USER"].into_iter().find_map(variable).unwrap_or_else(own_name)
}

/// Returns the name of a user of this machine, or else the number.
pub(super) fn user_name(id: libc::uid_t) -> String {
    let mut buffer = [0; 4096];
    let mut found = std::ptr::null_mut();
    // SAFETY: all zeros is a valid entry, and the pointers are valid during the call. If it finds the user, the name is
    // a C string in the buffer.
    unsafe {
        let mut entry: libc::passwd = std::mem::zeroed();
        libc::getpwuid_r(id, &raw mut entry, buffer.as_mut_ptr(), buffer.len(), &raw mut found);
        if found.is_null() {
            id.to_string()
        } else {
            CStr::from_ptr(entry.pw_name).to_string_lossy().into_owned()
        }
    }
}

/// Divides a path before its first part that is a pattern. Returns the other parts in the syntax of [`Pattern`].
fn split_pattern(text: &str) -> (&str, Vec<String>) {
    let Some(special) = text.find(SPECIAL) else { return (text, Vec::new()) };
    let (start, rest) = text.split_at(text[..special].rfind('/').map_or(0, |slash| slash + 1));
    (start, rest.split('/').filter(|part| !["", "."].contains(part)).map(translate).collect())
}

/// Returns a pattern without braces in the syntax of [`Pattern`].
fn translate(part: &str) -> String {
    let (mut pattern, mut chars) = (String::new(), part.chars());
    while let Some(c) = chars.next() {
        match c {
            '\\' => pattern += &Pattern::escape(&chars.next().unwrap_or(c).to_string()),
            '^' if pattern.ends_with('[') => pattern.push('!'),
            '*' if pattern.ends_with('*') => {}
            _ => pattern.push(c),
        }
    }
    pattern
}

/// Returns the alternatives of a pattern for names.
pub(super) fn name_patterns(text: &str) -> Result<Vec<Pattern>, String> {
    let parse = |one: &String| {
        Pattern::new(&translate(one)).map_err(|error| format!("invalid pattern {text:?}: {}", error.msg))
    };
    expand_braces(text)?.iter().map(parse).collect()
}

/// Returns each character that is not escaped, with its position and the number of braces around it.
fn with_depth(text: &str) -> impl Iterator<Item = (usize, char, usize)> {
    let (mut depth, mut is_escaped) = (0_usize, false);
    text.char_indices().filter_map(move |(at, c)| {
        if std::mem::take(&mut is_escaped) {
            return None;
        }
        is_escaped = c == '\\';
        depth = depth.saturating_sub(usize::from(c == '}'));
        let around = depth;
        depth += usize::from(c == '{');
        Some((at, c, around))
    })
}

/// Divides a list at the commas that are not in braces.
fn split_list(list: &str) -> Vec<&str> {
    let commas = with_depth(list).filter(|(_, c, depth)| (*c, *depth) == (',', 0)).map(|(at, ..)| at);
    let mut start = 0;
    commas.chain([list.len()]).map(|end| &list[std::mem::replace(&mut start, end + 1)..end]).collect()
}

/// Returns the alternatives of a pattern with `{a,b}`, in their order.
fn expand_braces(text: &str) -> Result<Vec<String>, String> {
    let (mut pending, mut expanded) = (vec![text.to_owned()], Vec::new());
    while let Some(next) = pending.pop() {
        let Some((open, ..)) = with_depth(&next).find(|(_, c, _)| *c == '{') else {
            expanded.push(next);
            continue;
        };
        let close = with_depth(&next).find(|(at, c, depth)| *at > open && (*c, *depth) == ('}', 0));
        let (close, ..) = close.ok_or_else(|| format!("invalid pattern {text:?}: a brace is not closed"))?;
        let alternatives = split_list(&next[open + 1..close]).into_iter().rev();
        pending.extend(alternatives.map(|one| format!("{}{one}{}", &next[..open], &next[close + 1..])));
        if pending.len() + expanded.len() > MAX_ALTERNATIVES {
            return Err(format!("the pattern {text:?} has more than {MAX_ALTERNATIVES} alternatives; use *"));
        }
    }
    Ok(expanded)
}
