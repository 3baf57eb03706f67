//! Errors of object stores: what they mean, and what to do about them.

use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::sync::LazyLock;

use regex::Regex;

use crate::clients::{Client, Service};
use crate::transport::{Fault, Reply};

/// The maximum length of an error message. Some servers return whole pages.
const MAX_CHARS: usize = 400;
/// The metadata service of cloud machines, which clients ask for credentials if the environment has none.
const METADATA_SERVICE: &str = "://169.254.169.254/";

/// Matches text that may contain credentials: the signature in an Azure URL, and everything after the message in an S3
/// error, which can echo the key ID and the session token.
static SECRETS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?s)([?&]sig=)[^&\s]*|(</Message>).*").expect("a regular expression"));

/// The result of a call of a [`Bucket`](crate::Bucket).
pub type Result<T> = std::result::Result<T, Error>;

/// A failed call. The message has the reason and the remedy; the caller adds the action and the URL.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: Kind,
    message: String,
}

/// The category of an [`Error`]. The first four variants say nothing about the object, and only they convert to
/// [`ErrorKind::Other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// The store does not answer, fails or throttles, despite retries. A write may have taken effect.
    Unavailable,
    /// This process cannot talk to the store, for example because it does not trust its certificate.
    Misconfigured,
    /// The caller has given up.
    Cancelled,
    /// The multipart upload no longer exists in the store.
    Ended,
    /// The store rejects the credentials, or they lack the permission for this request.
    Denied,
    /// The store refuses this request for another reason, for example because the object is archived.
    Refused,
    /// The bucket does not exist.
    NoBucket,
    /// The object does not exist.
    NotFound,
    /// Another object already has this name.
    AlreadyExists,
    /// The object has changed while it was read.
    Replaced,
    /// The URL or the configuration is invalid, or this kind of store does not support the operation.
    Invalid,
}

impl Kind {
    /// Returns the kind of the [`Error`] that an I/O error was made from.
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().map(Error::kind)
    }

    /// Whether the store has answered, and has refused the request for this object.
    pub(crate) fn is_refusal(self) -> bool {
        matches!(self, Self::Denied | Self::Refused | Self::NotFound | Self::Replaced)
    }
}

impl Error {
    /// Returns what the error means.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn new(kind: Kind, message: impl ToString) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new(Kind::Invalid, message)
    }

    pub(crate) fn cancelled() -> Self {
        Self::new(Kind::Cancelled, "cancelled")
    }

    pub(crate) fn replaced() -> Self {
        Self::new(Kind::Replaced, "the object was replaced meanwhile")
    }

    pub(crate) fn truncated() -> Self {
        Self::new(Kind::Unavailable, "the store sent less data than announced")
    }

    pub(crate) fn exists() -> Self {
        Self::new(Kind::AlreadyExists, "another object has this name")
    }

    /// Classifies a failed request by its last HTTP reply, because `object_store` exposes most of that information only
    /// in error messages. A registered store has no HTTP replies.
    pub(crate) fn of(error: &object_store::Error, reply: &Reply, client: &Client, only_new: bool) -> Self {
        use object_store::Error as Raw;
        let text = summary(error);
        let variables = variables(client.service);
        let misconfigured = |message: String| Self::new(Kind::Misconfigured, message);
        match reply.fault {
            Some(Fault::Untrusted) => return misconfigured(format!("{text}; {}", client.trust_advice)),
            Some(Fault::PlainHttp) => {
                return misconfigured(
                    "the endpoint has no TLS; to use it nevertheless, set AWS_ALLOW_HTTP=true, or the same for your \
                     store"
                        .to_owned(),
                );
            }
            Some(Fault::MetadataDisabled) => {
                return misconfigured(format!(
                    "found no credentials in the environment ({variables}), and AWS_EC2_METADATA_DISABLED forbids \
                     asking for the identity of the machine"
                ));
            }
            Some(Fault::Broken | Fault::Silent) | None => {}
        }
        let status = reply.status.map_or(0, |status| status.as_u16());
        match (error, status, reply.code.as_str()) {
            (_, _, "NoSuchBucket" | "ContainerNotFound") => {
                Self::new(Kind::NoBucket, "the bucket does not exist; create it first")
            }
            (_, _, "NoSuchUpload" | "InvalidBlockList") => Self::new(
                Kind::Ended,
                "the store no longer has the upload, because it has expired or was aborted; write it again",
            ),
            (_, 304 | 409 | 412, _) if only_new && !reply.is_transient() => Self::exists(),
            (Raw::PermissionDenied { .. } | Raw::Unauthenticated { .. }, ..) | (_, 401 | 403, _) => {
                Self::new(
                    Kind::Denied,
                    format!("access denied; check the credentials in the environment ({variables}): {text}"),
                )
            }
            _ if text.contains(METADATA_SERVICE) => Self::new(
                Kind::Unavailable,
                format!(
                    "{text}; found no credentials in the environment ({variables}) and no machine identity"
                ),
            ),
            (Raw::NotFound { .. }, ..) => Self::new(Kind::NotFound, "the object does not exist"),
            (Raw::Precondition { .. }, ..) => Self::replaced(),
            (Raw::InvalidPath { .. } | Raw::NotSupported { .. } | Raw::NotImplemented { .. }, ..) => {
                Self::invalid(text)
            }
            (_, 300..=399, _) => misconfigured(text),
            _ if status == 0 || reply.is_transient() => Self::new(Kind::Unavailable, text),
            _ => Self::new(Kind::Refused, text),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind {
            // A cancellation is not `Interrupted`, because readers and writers retry after that kind.
            Kind::Unavailable | Kind::Misconfigured | Kind::Cancelled | Kind::Ended => ErrorKind::Other,
            Kind::Denied => ErrorKind::PermissionDenied,
            Kind::Refused | Kind::Replaced => ErrorKind::InvalidData,
            Kind::NoBucket | Kind::NotFound => ErrorKind::NotFound,
            Kind::AlreadyExists => ErrorKind::AlreadyExists,
            Kind::Invalid => ErrorKind::InvalidInput,
        };
        Self::new(kind, error)
    }
}

/// Returns the names of the variables with the credentials of a store.
fn variables(service: Service) -> &'static str {
    match service {
        Service::Google => "GOOGLE_SERVICE_ACCOUNT, GOOGLE_APPLICATION_CREDENTIALS",
        Service::Azure => "AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_ACCOUNT_KEY",
        _ => "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read",
    }
}

/// Returns the first part of an error message on one line, and its root cause.
pub(crate) fn summary(error: &object_store::Error) -> String {
    let without_secrets = |text: String| SECRETS.replace_all(&text, "${1}${2}").into_owned();
    let text = without_secrets(error.to_string());
    let mut short = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = short.char_indices().nth(MAX_CHARS) {
        short.truncate(end);
        short.push_str("...");
    }
    let root_cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
    match root_cause.map(ToString::to_string).map(without_secrets) {
        // HTTP clients do not include causes such as a refused connection in their message.
        Some(cause) if cause.len() <= MAX_CHARS && !text.contains(&cause) => format!("{short}: {cause}"),
        _ => short,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    fn message(source: Box<dyn std::error::Error + Send + Sync>) -> String {
        let client =
            Client { service: Service::Google, ..Client::plain(String::new(), Arc::new(InMemory::new())) };
        let error = object_store::Error::Generic { store: "S3", source };
        Error::of(&error, &Reply::default(), &client, false).to_string()
    }

    #[test]
    fn messages_contain_the_root_cause_and_hints_about_credentials() {
        let root_cause = io::Error::other(io::Error::other(io::Error::other("Connection refused")));
        assert_eq!(message(Box::new(Wrapper(root_cause))), "Generic S3 error: wrapped: Connection refused");
        let text = message("GET http://169.254.169.254/token: 403".into());
        assert!(text.contains("no credentials in the environment (GOOGLE_SERVICE_ACCOUNT"), "{text}");
    }

    #[derive(Debug, thiserror::Error)]
    #[error("wrapped")]
    struct Wrapper(#[source] io::Error);

    #[test]
    fn long_error_messages_are_truncated() {
        let text = message(format!("<html>\n{}", "é".repeat(5000)).into());
        assert!(text.starts_with("Generic S3 error: <html> éé") && text.len() < 1000, "{text}");
    }
}
