//! Lists objects, a page at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{ListResult, ObjectMeta};

use crate::background;
use crate::bucket::Bucket;
use crate::clients::{Client, Service};
use crate::error::Result;
use crate::retry::Work;

/// The page size for stores without paginated listings.
const PAGE_OBJECTS: usize = 1000;

/// An object or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The whole key, without a slash at its end. It may be [unreadable](crate::unreadable).
    pub key: String,
    /// The size in bytes, or 0 for a directory.
    pub size: u64,
    /// The ETag, which changes with the content. Stores format it differently in listings and in single-object replies.
    pub tag: Option<String>,
    /// Whether this entry is a directory, that is, a common prefix of objects.
    pub is_directory: bool,
}

impl Entry {
    /// Returns the last part of the key.
    pub fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

impl From<ObjectMeta> for Entry {
    fn from(object: ObjectMeta) -> Self {
        Self { key: object.location.into(), size: object.size, tag: object.e_tag, is_directory: false }
    }
}

impl<'a> Bucket<'a> {
    /// Lists the objects and directories right below a prefix, in any order. A directory may appear on several pages.
    pub fn entries(&self, directory: &str) -> Result<Listing<'a>> {
        Ok(self.listing([Cursor::new(self.path(directory)?, "", false)]))
    }

    /// Returns the names and sizes of the objects right below a prefix.
    pub fn list(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let objects =
            self.entries(directory)?.filter(|entry| !entry.as_ref().is_ok_and(|it| it.is_directory));
        objects.map(|entry| entry.map(|object| (object.name().to_owned(), object.size))).collect()
    }

    /// Lists the objects at any depth below `directory` whose relative keys start with one of `stems`, in any order.
    /// The listing may also include other objects below `directory`. No stem may be a prefix of another stem.
    pub fn objects(&self, directory: &str, stems: &[&str]) -> Result<Listing<'a>> {
        let directory = self.path(directory)?;
        let takes_stems = matches!(self.client.service, Service::S3 | Service::Google | Service::Azure);
        let stems = if takes_stems { stems } else { &[""] };
        Ok(self.listing(stems.iter().map(|stem| Cursor::new(directory.clone(), stem, true))))
    }

    /// Returns whether a listing confirms that this object is missing. Always false for stores other than S3.
    pub(crate) fn is_unlisted(&self, url: &str) -> bool {
        let Ok(path) = self.path(url) else { return false };
        let (directory, name) = path.as_ref().rsplit_once('/').unwrap_or(("", path.as_ref()));
        self.client.service == Service::S3
            && Path::parse(directory).is_ok_and(|directory| {
                let mut entries = self.listing([Cursor::new(directory, name, false)]);
                entries.all(|entry| entry.is_ok_and(|it| it.is_directory || it.key != path.as_ref()))
            })
    }

    fn listing(&self, cursors: impl IntoIterator<Item = Cursor>) -> Listing<'a> {
        Listing { bucket: self.clone(), cursors: cursors.into_iter().collect(), page: Vec::new().into_iter() }
    }
}

/// An iterator over a listing. It requests each page only when the previous one is used up, and ends after an error.
pub struct Listing<'a> {
    bucket: Bucket<'a>,
    cursors: VecDeque<Cursor>,
    page: std::vec::IntoIter<Entry>,
}

impl Listing<'_> {
    fn request(&self, mut cursor: Cursor) -> Result<(Cursor, Vec<Entry>)> {
        let client = self.bucket.client.clone();
        let mut attempts = self.bucket.attempts(Work::Listing);
        self.bucket.wait(background::start(async move {
            loop {
                if let Some(page) = attempts.make(cursor.next_page(&client)).await? {
                    return Ok((cursor, page));
                }
            }
        })?)
    }
}

impl Iterator for Listing<'_> {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.page.next() {
                return Some(Ok(entry));
            }
            let cursor = self.cursors.pop_front()?;
            match self.request(cursor) {
                Ok((cursor, page)) => {
                    self.page = page.into_iter();
                    if cursor.token.is_some() || cursor.stream.is_some() {
                        self.cursors.push_front(cursor);
                    }
                }
                Err(error) => {
                    self.cursors.clear();
                    return Some(Err(error));
                }
            }
        }
    }
}

/// A position in the listing of a directory.
struct Cursor {
    directory: Path,
    stem: String,
    is_recursive: bool,
    /// The continuation token for the next page, in a cloud store.
    token: Option<String>,
    /// The remaining objects, in a store without paginated listings.
    stream: Option<BoxStream<'static, object_store::Result<ObjectMeta>>>,
}

impl Cursor {
    fn new(directory: Path, stem: &str, is_recursive: bool) -> Self {
        Self { directory, stem: stem.to_owned(), is_recursive, token: None, stream: None }
    }

    async fn next_page(&mut self, client: &Arc<Client>) -> object_store::Result<Vec<Entry>> {
        let Some(pages) = &client.pages else { return self.next_plain_page(client).await };
        let slash = if self.directory.as_ref().is_empty() { "" } else { "/" };
        let start = format!("{}{slash}{}", self.directory, self.stem);
        let mut prefix = start.clone();
        if client.service == Service::Azure && !self.stem.is_empty() {
            // `object_store` hides a blob whose name is the whole prefix.
            prefix.pop();
        }
        let delimiter = (!self.is_recursive).then(|| "/".into());
        let options =
            PaginatedListOptions { delimiter, page_token: self.token.clone(), ..Default::default() };
        let page = pages.list_paginated((!prefix.is_empty()).then_some(prefix.as_str()), options).await?;
        self.token = page.page_token.filter(|token| !token.is_empty());
        let mut entries = entries(page.result);
        // Web consoles create a placeholder object for the directory itself. A job treats it as an empty input.
        entries.retain(|entry| entry.key.starts_with(&start) || self.is_recursive && self.stem.is_empty());
        Ok(entries)
    }

    async fn next_plain_page(&mut self, client: &Arc<Client>) -> object_store::Result<Vec<Entry>> {
        if !self.is_recursive {
            return client.objects.list_with_delimiter(Some(&self.directory)).await.map(entries);
        }
        let mut stream = self.stream.take().unwrap_or_else(|| client.objects.list(Some(&self.directory)));
        let page: Vec<Entry> = stream.by_ref().take(PAGE_OBJECTS).map_ok(Entry::from).try_collect().await?;
        self.stream = (page.len() == PAGE_OBJECTS).then_some(stream);
        Ok(page)
    }
}

fn entries(page: ListResult) -> Vec<Entry> {
    let directory = |path: Path| Entry { key: path.into(), size: 0, tag: None, is_directory: true };
    page.objects.into_iter().map(Entry::from).chain(page.common_prefixes.into_iter().map(directory)).collect()
}
