//! Adds the headers that `object_store` cannot send: a checksum, and `If-None-Match` on the completion of an upload.
//!
//! The checksum is `Content-MD5`, which Object Lock accepts, and which concerns only its own request. The checksums
//! built into `object_store` are announced when an upload begins, and are repeated in the tags of its parts. So the
//! server, and every process that continues the upload, would have to agree on them.

use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest};
use reqwest::Method;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, IF_NONE_MATCH};

use crate::transport::Terms;

const CONTENT_MD5: &str = "content-md5";

/// The credentials of a store whose signatures cover an added header.
pub(crate) enum Signer {
    Aws(AwsCredentialProvider),
    Azure(AzureCredentialProvider),
}

/// Returns a copy of the request with an added header, or `None` if the request needs no header.
pub(crate) async fn amend(request: &HttpRequest, terms: &Terms) -> Result<Option<HttpRequest>, HttpError> {
    let client = &terms.client;
    let is_completion = has_parameter(request, "comp=blocklist")
        || request.method() == Method::POST && has_parameter(request, "uploadId");
    let mut amended = request.clone();
    let signer = if is_completion && terms.only_new && client.has_conditions {
        amended.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
        // S3 does not require this header to be signed, and S3 Express would need its session's signature.
        client.signer.as_ref().filter(|signer| matches!(signer, Signer::Azure(_)))
    } else if client.has_checksums.load(Ordering::Relaxed)
        && !has_checksum(request)
        && let Some(content) = content(request).await
    {
        // All requests share one thread, which hashing must not block.
        let digest = tokio::task::spawn_blocking(move || Md5::digest(&content)).await.map_err(unsent)?;
        let value = BASE64_STANDARD.encode(digest).try_into().expect("Base64 is valid in a header");
        amended.headers_mut().insert(CONTENT_MD5, value);
        client.signer.as_ref()
    } else {
        return Ok(None);
    };
    if let Some(signer) = signer {
        signer.sign_again(&mut amended).await.map_err(unsent)?;
    }
    Ok(Some(amended))
}

fn unsent(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

impl Signer {
    /// Replaces the signature of a request, if it has one. The region or the account is taken from the old signature.
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let old = text(request.headers(), AUTHORIZATION.as_str()).to_owned();
        match self {
            Self::Aws(credentials) => {
                let Some((scope, _)) = old.split_once("/s3/aws4_request") else { return Ok(()) };
                let region = scope.rsplit('/').next().unwrap_or_default();
                let digest = from_hex(text(request.headers(), "x-amz-content-sha256"));
                let credential = credentials.get_credential().await?;
                let authorizer = AwsAuthorizer::new(&credential, "s3", region);
                authorizer.with_sign_payload(digest.is_some()).try_authorize(request, digest.as_deref())
            }
            Self::Azure(credentials) => {
                let Some(("SharedKey", signature)) = old.split_once(' ') else { return Ok(()) };
                let account = signature.split(':').next().unwrap_or_default();
                let credential = credentials.get_credential().await?;
                request.headers_mut().remove(AUTHORIZATION);
                AzureAuthorizer::new(&credential, account).try_authorize(request)
            }
        }
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

/// Returns the object or part data that a request uploads. Returns `None` for other requests, even if they have a body.
pub(crate) async fn content(request: &HttpRequest) -> Option<Bytes> {
    if request.body().as_bytes().is_some() {
        return None;
    }
    Some(request.body().clone().collect().await.ok()?.to_bytes())
}

pub(crate) fn has_checksum(request: &HttpRequest) -> bool {
    request.headers().keys().any(|name| name == CONTENT_MD5 || name.as_str().starts_with("x-amz-checksum-"))
}

/// Returns whether the query string of a request contains `wanted`, which is a name or a `name=value` pair.
pub(crate) fn has_parameter(request: &HttpRequest, wanted: &str) -> bool {
    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    pairs.any(|pair| pair == wanted || pair.split('=').next() == Some(wanted))
}

/// Returns the value of a header, or an empty text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
