//! Finds the paths and patterns of Hadoop on this machine, where a directory stands for HDFS.

use std::ffi::{CStr, OsStr};
use std::fs;
use std::path::{Component, Path, PathBuf};

use glob::Pattern;
use quorate_mapreduce::logic::split::is_url;

use super::name_node;
use super::patterns::{
    expand_braces, expand_slashes, has_wildcard, name_patterns, normalize, split_list, split_pattern,
    translate,
};
use super::properties::Properties;
use crate::Error;

/// The directory that stands for HDFS.
pub(super) const ROOT_VARIABLE: &str = "QUORATE_HADOOP_ROOT";
/// The name of the user in HDFS.
pub(super) const USER_VARIABLE: &str = "HADOOP_USER_NAME";
pub(super) const LOCAL: &str = "file:///";
pub const HDFS: &str = "hdfs:///";
/// The directory in the root of HDFS for what Hadoop keeps outside of HDFS. Commands do not list it.
pub(super) const STATE_DIRECTORY: &str = ".quorate-hadoop";

/// Resolves paths.
#[derive(Clone, Debug)]
pub struct FileSystem {
    pub(super) root: Option<PathBuf>,
    /// The URL of the file system of paths without a scheme.
    pub default: String,
    /// Relative paths in HDFS begin at `/user/NAME`.
    pub user: String,
}

/// A file or directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// Its path in the form that the user wrote.
    pub(super) shown: String,
    pub path: PathBuf,
    /// Whether the user named it as a file of this machine, and not of HDFS.
    pub(super) is_local: bool,
}

impl Entry {
    pub(super) fn child(&self, name: &str) -> Self {
        let parent = if self.shown == "." { "" } else { &self.shown };
        let slash = if parent.is_empty() || parent.ends_with('/') { "" } else { "/" };
        Self { shown: format!("{parent}{slash}{name}"), path: self.path.join(name), is_local: self.is_local }
    }

    /// Returns the last part of its path.
    pub fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Whether it is a directory, and not a link to one.
    pub(super) fn is_plain_directory(&self) -> bool {
        self.path.symlink_metadata().is_ok_and(|found| found.is_dir())
    }

    /// On this machine, Hadoop keeps the checksums of `a` in `.a.crc`, and hides that file.
    fn is_listed(&self) -> bool {
        let name = self.name();
        if self.is_local {
            !(name.starts_with('.') && name.ends_with(".crc"))
        } else {
            name != STATE_DIRECTORY
        }
    }

    /// Returns the entries of a directory, sorted by name.
    pub(super) fn children(&self) -> std::io::Result<Vec<Self>> {
        let child = |entry: fs::DirEntry| Self {
            path: entry.path(),
            ..self.child(&entry.file_name().to_string_lossy())
        };
        let mut children: Vec<Self> =
            fs::read_dir(&self.path)?.map(|entry| entry.map(child)).collect::<Result<_, _>>()?;
        children.retain(|child| child.is_listed());
        children.sort();
        Ok(children)
    }
}

impl FileSystem {
    /// Returns the file system that the environment describes. HDFS is the default if there is a directory for it.
    pub fn from_environment() -> Result<Self, Error> {
        let root = std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty());
        let root = root
            .map(std::path::absolute)
            .transpose()
            .map_err(|error| Error::Path(format!("{ROOT_VARIABLE}: {error}")))?;
        if let Some(root) = root.as_ref().filter(|root| !root.is_dir()) {
            return Err(Error::Path(format!(
                "{ROOT_VARIABLE} is {}, which is not a directory; create it",
                root.display()
            )));
        }
        let default = if root.is_some() { HDFS } else { LOCAL };
        Ok(Self { root, default: default.to_owned(), user: hadoop_user() })
    }

    /// Applies the property that says where paths without a scheme are.
    pub(super) fn set_default(&mut self, properties: &mut Properties) -> Result<(), Error> {
        let Some(url) = properties.word("fs.defaultFS") else { return Ok(()) };
        // Hadoop 1 had no schemes here.
        self.default = match url.as_str() {
            "local" => LOCAL.to_owned(),
            _ if url.contains('/') => url,
            _ => format!("hdfs://{url}"),
        };
        // Its name node counts as named, even if no path uses it.
        match (&self.root, split_url(&self.default)) {
            (Some(root), (Some("hdfs"), host, _)) => name_node::check(root, host),
            _ => Ok(()),
        }
    }

    pub(super) fn is_in_hdfs(&self, path: &Path) -> bool {
        self.root.as_ref().is_some_and(|root| path.starts_with(root))
    }

    /// Returns the entry for a path that need not exist.
    pub(super) fn entry(&self, text: &str) -> Result<Entry, Error> {
        let (is_local, path) = self.locate(text)?;
        self.resolve(is_local, path, text)
    }

    /// Returns the same, except that paths without a scheme are on this machine.
    pub fn local(&self) -> Self {
        Self { default: LOCAL.to_owned(), ..self.clone() }
    }

    /// Returns the absolute path on this machine.
    pub fn path(&self, text: &str) -> Result<PathBuf, Error> {
        Ok(self.entry(text)?.path)
    }

    /// Returns whether a path is on this machine, and its end after the scheme and the host.
    fn locate<'a>(&self, text: &'a str) -> Result<(bool, &'a str), Error> {
        let (scheme, host, path) = split_url(text);
        if scheme.is_none() && !host.is_empty() {
            return Err(Error::Path(format!(
                "{text} names the host {host}, but no file system; begin a path with one slash"
            )));
        }
        let url = if scheme.is_some() { text } else { &self.default };
        match split_url(url) {
            (Some("file"), "", _) => Ok((true, path)),
            (Some("file"), ..) => Err(Error::Path(format!("Wrong FS: {url}, expected: {LOCAL}"))),
            (Some("hdfs"), host, _) => {
                self.root.as_ref().map_or(Ok(()), |root| name_node::check(root, host))?;
                Ok((false, path))
            }
            _ => Err(Error::Path(format!("{url} is neither on this machine (file:) nor in HDFS (hdfs:)"))),
        }
    }

    /// Returns the entry for a path without a scheme and a host.
    fn resolve(&self, is_local: bool, path: &str, shown: &str) -> Result<Entry, Error> {
        let path = if is_local {
            local_path(path).map_err(|error| Error::Path(format!("{shown}: {error}")))?
        } else {
            self.hdfs_path(path, shown)?
        };
        Ok(Entry { shown: shown.to_owned(), path, is_local })
    }

    fn hdfs_path(&self, path: &str, shown: &str) -> Result<PathBuf, Error> {
        let Some(root) = &self.root else {
            return Err(Error::Path(format!(
                "{shown:?} is in HDFS; set {ROOT_VARIABLE} to the directory that stands for HDFS"
            )));
        };
        let home = if path.starts_with('/') { String::new() } else { format!("/user/{}", self.user) };
        let path = normalize(&format!("{home}/{path}"));
        if path.split('/').any(|part| part == "..") {
            return Err(Error::Path(format!("{shown} is outside of HDFS")));
        }
        Ok(root.iter().chain(Path::new(&path).iter().skip(1)).collect())
    }

    /// Refuses a change in HDFS that a link would lead out of it. `follows` says whether the change applies to what the
    /// entry itself links to.
    pub(super) fn check_inside(&self, entry: &Entry, follows: bool) -> Result<(), Error> {
        let Some(root) = self.root.as_ref().filter(|root| !entry.is_local && entry.path != **root) else {
            return Ok(());
        };
        let mut ancestors = entry.path.ancestors().skip(usize::from(!follows));
        let existing = ancestors.find(|path| path.symlink_metadata().is_ok()).unwrap_or(root);
        match (fs::canonicalize(existing), fs::canonicalize(root)) {
            (Ok(path), Ok(root)) if path.starts_with(&root) => Ok(()),
            _ => Err(Error::Path(format!(
                "`{}': A link leads out of HDFS; to change what it leads to, name that with file:",
                entry.shown
            ))),
        }
    }

    /// Returns what exists of a path or pattern, sorted by name.
    pub(super) fn glob(&self, text: &str) -> Result<Vec<Entry>, Error> {
        let (is_local, path) = self.locate(text)?;
        let prefix = &text[..text.len() - path.len()];
        let mut all = Vec::new();
        if split_pattern(path).1.is_empty() {
            // After a host, no path stands for the home directory. The names of its entries must lead to them.
            let home =
                if path.is_empty() && !is_local { format!("/user/{}", self.user) } else { String::new() };
            all.push(self.resolve(is_local, path, &format!("{text}{home}"))?);
        } else {
            for path in expand_slashes(&normalize(path))? {
                let path = normalize(&path);
                let (start, parts) = split_pattern(&path);
                let start = self.resolve(is_local, start, &format!("{prefix}{start}"))?;
                all.extend(parts.into_iter().try_fold(vec![start], |found, part| matches(&found, part))?);
            }
        }
        all.retain(|entry| entry.path.symlink_metadata().is_ok());
        all.sort();
        all.dedup();
        Ok(all)
    }

    /// Like [`glob`](Self::glob), but a path without wildcards need not exist.
    pub(super) fn glob_or_new(&self, text: &str) -> Result<Vec<Entry>, Error> {
        let found = self.glob(text)?;
        let is_pattern = has_wildcard(&normalize(split_url(text).2));
        if found.is_empty() && !is_pattern { Ok(vec![self.entry(text)?]) } else { Ok(found) }
    }

    /// Returns the inputs of a job for lists of paths, patterns and URLs of objects.
    pub(super) fn inputs(&self, lists: &[String]) -> Result<Vec<String>, Error> {
        let mut inputs = Vec::new();
        for text in lists.iter().flat_map(|list| split_list(list)).filter(|text| !text.is_empty()) {
            if is_url(text) && !text.starts_with("hdfs:") && !text.starts_with("file:") {
                inputs.extend(expand_braces(&text.replacen("s3n://", "s3://", 1))?);
                continue;
            }
            let (is_local, path) = self.locate(text)?;
            let path = normalize(path);
            let (start, parts) = split_pattern(&path);
            let mut found = self.glob(text)?;
            found.retain(|entry| parts.is_empty() || !entry.path.file_name().is_some_and(is_hidden));
            // In Hadoop, wildcards match such names in the middle of a path. In the patterns of a job, they do not.
            let has_hidden_part = |entry: &Entry| entry.path.iter().rev().take(parts.len()).any(is_hidden);
            if found.is_empty() {
                let path = self.path(text)?;
                return Err(Error::Path(format!("Input path does not exist: {text} ({})", path.display())));
            } else if parts.is_empty() || text.contains('{') || found.iter().any(has_hidden_part) {
                inputs.extend(found.iter().map(|entry| utf8(&entry.path)).collect::<Result<Vec<_>, _>>()?);
            } else {
                // Every worker gets the inputs, and a pattern may match very many files.
                let start = Pattern::escape(&utf8(&self.resolve(is_local, start, text)?.path)?);
                let parts: Vec<String> = parts.into_iter().map(translate).collect();
                inputs.push(format!("{}/{}", start.trim_end_matches('/'), parts.join("/")));
            }
        }
        Ok(inputs)
    }
}

/// Returns the scheme, the host and the path. As in Hadoop, a host follows `//` even without a scheme.
fn split_url(text: &str) -> (Option<&str>, &str, &str) {
    let (scheme, rest) = match text.split_once(':') {
        Some((scheme @ ("file" | "hdfs"), rest)) if rest.starts_with('/') => (Some(scheme), rest),
        Some((scheme, rest)) if is_url(text) => (Some(scheme), rest),
        _ => (None, text),
    };
    match rest.strip_prefix("//").filter(|rest| !rest.is_empty()) {
        Some(rest) => {
            let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (scheme, host, path)
        }
        None => (scheme, "", rest),
    }
}

/// Makes a path on this machine absolute. As in Hadoop, `..` removes the part before it, even if that is a link.
fn local_path(path: &str) -> std::io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for part in std::path::absolute(if path.is_empty() { "." } else { path })?.components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
        }
    }
    Ok(resolved)
}

/// Returns the entries of directories whose names match one part of a pattern.
fn matches(entries: &[Entry], part: &str) -> Result<Vec<Entry>, Error> {
    let patterns = name_patterns(part)?;
    let mut found = Vec::new();
    for directory in entries.iter().filter(|entry| entry.path.is_dir()) {
        let children =
            directory.children().map_err(|error| Error::Path(format!("{}: {error}", directory.shown)))?;
        found.extend(children.into_iter().filter(|child| {
            let name = child.name();
            patterns.iter().any(|pattern| pattern.matches(&name))
        }));
    }
    Ok(found)
}

pub(super) fn utf8(path: &Path) -> Result<String, Error> {
    path.to_str()
        .map(str::to_owned)
        .ok_or_else(|| Error::Path(format!("the path {} is not UTF-8", path.display())))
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
