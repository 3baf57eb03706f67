//! The client of a bucket, and its single requests.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Attribute, Attributes, GetOptions, ObjectStoreExt as _};

use crate::background::{self, Pending};
use crate::clients::{self, Client, REMOTE_SCHEMES};
use crate::error::{Error, Kind, Result};
use crate::listing::Entry;
use crate::retry::{Attempts, Patience, Work};
use crate::transport::reply_header;
use crate::url::ObjectUrl;

/// The metadata key that stores an object's label. It has no hyphen, because Azure allows none in metadata keys.
const LABEL: Attribute = Attribute::Metadata(Cow::Borrowed("quoratejob"));

/// An object of up to this size crosses even a slow link within the timeout of a query.
const QUERY_BYTES: usize = 64 << 10;

/// The client of one bucket. Its methods take full URLs in that bucket, block, and retry failed requests.
#[derive(Clone)]
pub struct Bucket<'a> {
    pub(crate) client: Arc<Client>,
    pub(crate) patience: Patience,
    pub(crate) proceed: Arc<dyn Fn() -> bool + Send + Sync + 'a>,
}

/// What a store has said about a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// Whether the object remains as an earlier version. Only S3-compatible stores report this.
    pub keeps_version: bool,
}

impl<'a> Bucket<'a> {
    /// Returns the client for the bucket of a URL. It sends no request, and shares the connections of earlier clients.
    ///
    /// `variables` take precedence over the environment of the process. `proceed` is called regularly while a method
    /// waits. If `proceed` returns false, the method fails with [`Kind::Cancelled`].
    pub fn open(
        url: &str,
        variables: &[(String, String)],
        proceed: impl Fn() -> bool + Send + Sync + 'a,
    ) -> Result<Self> {
        let url = ObjectUrl::parse("the URL", url)?;
        if !REMOTE_SCHEMES.contains(&url.scheme.as_str()) {
            let known = REMOTE_SCHEMES.join(", ");
            return Err(Error::invalid(format!(
                "the URL scheme {}:// is not supported; use {known}",
                url.scheme
            )));
        }
        let client = clients::cached(&url, variables)?;
        Ok(Self { client, patience: Patience::DEFAULT, proceed: Arc::new(proceed) })
    }

    /// Like [`open`](Self::open), but gives up sooner, because the caller is a task that can run again. Also supports
    /// [registered](crate::register) stores and `memory://`.
    pub fn for_input(
        url: &ObjectUrl,
        variables: &[(String, String)],
        proceed: impl Fn() -> bool + Send + Sync + 'a,
    ) -> Result<Self> {
        let client = clients::registered(url).map_or_else(|| clients::cached(url, variables), Ok)?;
        Ok(Self { client, patience: Patience::OF_INPUTS, proceed: Arc::new(proceed) })
    }

    /// Sets the timeouts and retry limits of the client.
    #[must_use]
    pub fn with_patience(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }

    /// Describes an object, if it exists.
    pub fn find(&self, url: &str) -> Result<Option<Entry>> {
        let head =
            self.call(Work::Query, url, |client, path| async move { client.objects.head(&path).await });
        Ok(self.if_present(url, head)?.map(Entry::from))
    }

    /// Returns the size of an object, if it exists.
    pub fn size(&self, url: &str) -> Result<Option<u64>> {
        Ok(self.find(url)?.map(|object| object.size))
    }

    /// Returns a small object, if it exists.
    pub fn get(&self, url: &str) -> Result<Option<Bytes>> {
        let get = |client: Arc<Client>, path| async move { client.objects.get(&path).await?.bytes().await };
        self.if_present(url, self.call(Work::Query, url, get))
    }

    /// Writes an object with one request.
    pub fn put(&self, url: &str, content: Bytes) -> Result<()> {
        let work = if content.len() <= QUERY_BYTES { Work::Query } else { Work::Part };
        self.call(work, url, move |client, path| {
            let content = content.clone();
            async move { client.objects.put(&path, content.into()).await.map(drop) }
        })
    }

    /// Writes an empty object, and stores a label of ASCII letters and digits in its metadata.
    pub fn put_label(&self, url: &str, label: &str) -> Result<()> {
        let attributes = Attributes::from_iter([(LABEL, label.to_owned())]);
        self.call(Work::Query, url, move |client, path| {
            let options = attributes.clone().into();
            async move { client.objects.put_opts(&path, Bytes::new().into(), options).await.map(drop) }
        })
    }

    /// Returns the label of an object, or `None` if the object does not exist. An unlabelled object has an empty label.
    pub fn label(&self, url: &str) -> Result<Option<String>> {
        let head = self.call(Work::Query, url, |client, path| async move {
            let found =
                client.objects.get_opts(&path, GetOptions { head: true, ..GetOptions::default() }).await?;
            Ok(found.attributes.get(&LABEL).map(|label| label.to_string()).unwrap_or_default())
        });
        self.if_present(url, head)
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, url: &str) -> Result<Deleted> {
        let deleted = self.call(Work::Query, url, |client, path| async move {
            client.objects.delete(&path).await?;
            // While versioning is suspended, a marker without a version replaces the object.
            let has_marker = reply_header("x-amz-delete-marker") == "true";
            Ok(Deleted { keeps_version: has_marker && reply_header("x-amz-version-id") != "null" })
        });
        match deleted {
            Err(error) if error.kind() == Kind::NotFound => Ok(Deleted::default()),
            deleted => deleted,
        }
    }

    /// Waits for a request that was started earlier.
    pub fn wait<T>(&self, pending: Pending<T>) -> Result<T> {
        pending.wait(&*self.proceed)
    }

    /// Distinguishes a missing object from a failure. S3 denies access to a missing object unless the credentials may
    /// list the whole bucket. So after a denial, a listing of the object's prefix decides whether the object exists.
    fn if_present<T>(&self, url: &str, response: Result<T>) -> Result<Option<T>> {
        match response {
            Err(error) if error.kind() == Kind::NotFound => Ok(None),
            Err(error) if error.kind() == Kind::Denied && self.is_unlisted(url) => Ok(None),
            response => response.map(Some),
        }
    }

    pub(crate) fn path(&self, url: &str) -> Result<Path> {
        let url = ObjectUrl::parse("the URL", url)?;
        assert_eq!(url.root(), self.client.root, "a client is used only for its own bucket");
        url.path()
    }

    /// Starts a request about an object. `request` is called for each attempt.
    pub(crate) fn start<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send>(
        &self,
        work: Work,
        url: &str,
        request: impl Fn(Arc<Client>, Path) -> F + Send + 'static,
    ) -> Result<Pending<T>> {
        let path = self.path(url)?;
        let client = self.client.clone();
        let mut attempts = self.attempts(work);
        background::start(async move {
            loop {
                let attempt = request(client.clone(), path.clone());
                if let Some(response) = attempts.make(attempt).await? {
                    return Ok(response);
                }
            }
        })
    }

    pub(crate) fn call<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send>(
        &self,
        work: Work,
        url: &str,
        request: impl Fn(Arc<Client>, Path) -> F + Send + 'static,
    ) -> Result<T> {
        self.wait(self.start(work, url, request)?)
    }

    pub(crate) fn attempts(&self, work: Work) -> Attempts {
        Attempts::new(self.client.clone(), self.patience, work)
    }
}
