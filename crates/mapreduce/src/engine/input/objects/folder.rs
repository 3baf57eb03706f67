//! The requests with which a job writes its output.

use std::collections::BTreeSet;
use std::io::Write;

use quorate_buckets::{Bucket, Error, Kind, ObjectUrl};

use super::unusable;
use crate::engine::input::Folder;
use crate::engine::output::ATTEMPTS;
use crate::engine::task::Control;
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::stores::StoreVariables;

struct Prefix {
    /// The URL of the prefix, without a trailing slash.
    url: String,
    is_whole_bucket: bool,
    variables: StoreVariables,
}

/// Returns the folder at a URL. It sends no request.
pub(crate) fn open_folder(url: &str, variables: &StoreVariables) -> Result<Box<dyn Folder>, TaskFailure> {
    let url =
        ObjectUrl::parse("the output", url).map_err(|error| TaskFailure::permanent(error.to_string()))?;
    let invalid = |error| TaskFailure::permanent(format!("the output is not a valid URL: {error}"));
    let path = url.path().map_err(invalid)?;
    Bucket::open(&url.root(), &variables.0, || true).map_err(|error| unusable(&url, &error))?;
    let is_whole_bucket = path.as_ref().is_empty();
    let url = if is_whole_bucket { url.root() } else { url.url(path.as_ref()) };
    Ok(Box::new(Prefix { url, is_whole_bucket, variables: variables.clone() }))
}

impl Prefix {
    fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// Calls `request` with the URL of a name.
    fn call<T>(
        &self,
        verb: &str,
        name: &str,
        control: &Control,
        request: impl FnOnce(&Bucket<'_>, &str) -> Result<T, Error>,
    ) -> Result<T, TaskFailure> {
        control.check()?;
        // Waiting counts as progress: each request has its own timeout, whose error says more than a stalled task's.
        let proceed = || {
            control.step();
            !control.is_cancelled()
        };
        let url = self.url(name);
        let response =
            Bucket::open(&url, &self.variables.0, proceed).and_then(|bucket| request(&bucket, &url));
        control.step();
        response.map_err(|error| {
            let cause = match error.kind() {
                Kind::Cancelled => return TaskFailure::cancelled(),
                Kind::Invalid => Cause::Permanent,
                // Workers have their own credentials and endpoints.
                Kind::Denied | Kind::NoBucket | Kind::Misconfigured => Cause::Unsuitable,
                _ => Cause::Machine,
            };
            TaskFailure::new(cause, format!("cannot {verb} {url}: {error}"))
        })
    }
}

fn list_top(bucket: &Bucket<'_>, url: &str) -> Result<Vec<(String, u64)>, Error> {
    let mut entries = BTreeSet::new();
    // One user directory is enough to refuse the prefix, so further directories are not checked for objects.
    let mut has_other_directory = false;
    for entry in bucket.entries(url)? {
        let entry = entry?;
        let name = entry.name();
        if !entry.is_directory {
            entries.insert((name.to_owned(), entry.size));
        } else if has_other_directory
            || bucket.objects(&format!("{url}/{name}"), &[""])?.next().transpose()?.is_some()
        {
            has_other_directory |= name != ATTEMPTS;
            entries.insert((format!("{name}/"), 0));
        }
    }
    Ok(entries.into_iter().collect())
}

fn list_whole(bucket: &Bucket<'_>, url: &str) -> Result<Vec<(String, u64)>, Error> {
    let prefix = format!("{}/", ObjectUrl::parse("the output", url)?.path()?);
    let mut entries = BTreeSet::new();
    for object in bucket.objects(url, &[""])? {
        let object = object?;
        let name = object.key.strip_prefix(&prefix).and_then(|path| path.split_inclusive('/').next());
        entries.extend(name.map(|name| (name.to_owned(), if name.ends_with('/') { 0 } else { object.size })));
    }
    Ok(entries.into_iter().collect())
}

impl Folder for Prefix {
    fn list(&self, directory: &str, control: &Control) -> Result<Vec<(String, u64)>, TaskFailure> {
        self.call("list", directory, control, |bucket, url| {
            let url = url.trim_end_matches('/');
            // With versioning, stores also list the directories of deleted objects, and each job leaves one in
            // `_attempts`. So subdirectories are listed recursively. The folder itself is not, because it may be huge.
            if directory.is_empty() { list_top(bucket, url) } else { list_whole(bucket, url) }
        })
    }

    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, TaskFailure> {
        if name.is_empty() && self.is_whole_bucket {
            return Ok(None);
        }
        self.call("find", name, control, |bucket, url| match bucket.size(url) {
            // Rights to `out/*` do not cover `out`.
            Err(error) if name.is_empty() && error.kind() == Kind::Denied => Ok(None),
            size => size,
        })
    }

    fn get(&self, name: &str, control: &Control) -> Result<Option<Vec<u8>>, TaskFailure> {
        self.call("read", name, control, |bucket, url| Ok(bucket.get(url)?.map(Vec::from)))
    }

    fn download(&self, name: &str, to: &mut dyn Write, control: &Control) -> Result<(), TaskFailure> {
        let written = self.call("read", name, control, |bucket, url| {
            let mut download = bucket.read(url, 0)?;
            while !control.is_cancelled() {
                control.step();
                let chunk = download.next_chunk()?;
                let written = to.write_all(&chunk);
                if written.is_err() || chunk.is_empty() {
                    return Ok(
                        written.map_err(|error| TaskFailure::machine(format!("cannot copy {name}: {error}")))
                    );
                }
            }
            Ok(Err(TaskFailure::cancelled()))
        });
        written?
    }

    fn put(&self, name: &str, content: Vec<u8>, control: &Control) -> Result<(), TaskFailure> {
        self.call("write", name, control, |bucket, url| bucket.put(url, content.into()))
    }

    fn put_label(&self, name: &str, label: &str, control: &Control) -> Result<(), TaskFailure> {
        self.call("write", name, control, |bucket, url| bucket.put_label(url, label))
    }

    fn label(&self, name: &str, control: &Control) -> Result<Option<String>, TaskFailure> {
        self.call("find", name, control, |bucket, url| bucket.label(url))
    }

    fn copy(&self, from: &str, to: &str, size: u64, control: &Control) -> Result<bool, TaskFailure> {
        self.call("write", to, control, |bucket, url| bucket.copy(&self.url(from), url, size))
    }

    fn delete(&self, name: &str, control: &Control) -> Result<(), TaskFailure> {
        self.call("delete", name, control, |bucket, url| bucket.delete(url).map(drop))
    }

    fn begin(&self, name: &str, control: &Control) -> Result<String, TaskFailure> {
        self.call("write", name, control, |bucket, url| bucket.begin(url))
    }

    fn add(
        &self,
        name: &str,
        upload: &str,
        index: usize,
        chunk: Vec<u8>,
        control: &Control,
    ) -> Result<String, TaskFailure> {
        self.call("write", name, control, |bucket, url| {
            bucket.wait(bucket.add(url, upload, index, chunk.into())?)
        })
    }

    fn complete(
        &self,
        name: &str,
        upload: &str,
        tags: &[String],
        control: &Control,
    ) -> Result<bool, TaskFailure> {
        self.call("write", name, control, |bucket, url| match bucket.complete(url, upload, tags) {
            Err(error) if error.kind() == Kind::Ended => Ok(false),
            completed => completed.map(|()| true),
        })
    }

    fn abort(&self, name: &str, upload: &str, control: &Control) -> Result<(), TaskFailure> {
        self.call("abort the upload of", name, control, |bucket, url| bucket.abort(url, upload))
    }
}
