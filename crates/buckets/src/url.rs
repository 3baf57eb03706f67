//! URLs of objects.

use object_store::path::Path;

use crate::error::{Error, Result};

/// A URL, split into a store and a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectUrl {
    /// The scheme in lower case.
    pub(crate) scheme: String,
    /// The bucket, container or host. May be empty.
    pub(crate) bucket: String,
    /// A key, a prefix or a pattern, as it was written, without the slash before it.
    pub key: String,
}

impl ObjectUrl {
    /// Parses a URL, which errors call `subject`. They repeat no secret in it.
    pub fn parse(subject: &str, url: &str) -> Result<Self> {
        let Some((scheme, rest)) = url.split_once("://") else {
            return Err(Error::invalid(format!("{url} is not a valid URL: it has no scheme")));
        };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let scheme = scheme.to_ascii_lowercase();
        if bucket.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) {
            return Err(Error::invalid(format!(
                "{subject} {scheme}://... contains a password, which would be stored and displayed; set credentials in \
                 the environment instead"
            )));
        }
        let parsed = Self { scheme, bucket: bucket.to_string(), key: key.to_string() };
        if parsed.is_http() && rest.contains('?') {
            // The query may contain a signature, which is a secret.
            let scheme = parsed.scheme;
            return Err(Error::invalid(format!(
                "{subject} {scheme}://... has a query (?...), which is not supported"
            )));
        }
        if !parsed.is_http() && bucket.contains(['*', '?', '[']) {
            return Err(Error::invalid(format!(
                "{subject} {url} has a pattern in the bucket name; patterns are supported only in keys"
            )));
        }
        Ok(parsed)
    }

    /// Returns the URL of the store.
    pub fn root(&self) -> String {
        format!("{}://{}", self.scheme, self.bucket)
    }

    /// Returns the URL of an object in this store.
    pub fn url(&self, key: &str) -> String {
        let key = if self.is_http() { key.replace('%', "%25") } else { key.to_owned() };
        format!("{}/{key}", self.root())
    }

    /// Returns the key as a listing has it, without a slash at its end.
    pub fn path(&self) -> Result<Path> {
        // Like other tools, this expects unencoded keys in URLs, except for HTTP.
        let path = if self.is_http() { Path::from_url_path(&self.key) } else { Path::parse(&self.key) };
        path.map_err(Error::invalid)
    }

    /// Returns whether the store is a web server.
    pub fn is_http(&self) -> bool {
        matches!(self.scheme.as_str(), "http" | "https")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<ObjectUrl> {
        ObjectUrl::parse("the input", url)
    }

    #[test]
    fn urls_are_parsed_and_formatted() {
        for (url, bucket, path) in [
            ("s3://b/a key/50%/x.txt", "b", "a key/50%/x.txt"),
            ("gs://b/x", "b", "x"),
            ("az://c/tmp/x#1.gz", "c", "tmp/x#1.gz"),
            (
                "abfss://container@account.dfs.core.windows.net/x",
                "container@account.dfs.core.windows.net",
                "x",
            ),
            ("https://host:8080/100%25/x", "host:8080", "100%/x"),
        ] {
            let parsed = parse(url).expect(url);
            let key = parsed.path().expect(url);
            assert_eq!((parsed.bucket.as_str(), key.as_ref()), (bucket, path), "{url}");
            assert_eq!(parsed.url(key.as_ref()), url);
        }
        assert_eq!(parse("https://h/a%20b").expect("a URL").path().expect("a path").as_ref(), "a b");
        assert_eq!(parse("S3://bucket").expect("a URL").path().expect("a path").as_ref(), "");
    }

    #[test]
    fn secrets_are_rejected_and_do_not_appear_in_errors() {
        for url in ["https://me:secret@host/x", "s3://key:secret@bucket/x", "https://host/x?sig=secret"] {
            let error = parse(url).expect_err(url).to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        let error = parse("s3://b*/x").expect_err("a pattern");
        assert!(error.to_string().contains("in the bucket name"));
        let result = parse("s3://b/a//x").expect("a URL").path();
        assert!(result.expect_err("an empty part").to_string().contains("empty path segment"));
    }
}
