//! Sends the HTTP requests of `object_store`, applies an idle timeout, and records how each request ended.
//!
//! Most calls of `object_store` can neither pass settings to the HTTP client nor return a status or a header. But they
//! run in the task of their caller, so the settings and the reply are passed in task-local variables.

use std::cell::RefCell;
use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use http_body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, PutPayload};
use regex::Regex;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep, timeout};

use crate::clients::Client;
use crate::headers::{self, content, has_parameter};
use crate::marks::mark_keys;

/// The size of the pieces in which content is handed to the HTTP client, which buffers only a few of them.
const PIECE_BYTES: usize = 64 << 10;
/// The slowest upload rate that is tolerated. On Linux, the HTTP client makes the kernel close a connection that
/// accepts no data for 30 s. On other systems, only this rate ends a request that stalls while it is sent.
const SLOWEST_BYTES_PER_S: usize = 4 << 10;
/// The header of the first request to the metadata service of EC2.
const METADATA_HEADER: &str = "x-aws-ec2-metadata-token-ttl-seconds";

/// The code of an error in XML.
static CODE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?s)<Error[\s>].*?<Code>([^<]*)<").expect("a regular expression"));
/// The status of the first reply within a batch.
static INNER_STATUS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?m)^HTTP/1\.1 (\d{3})").expect("a regular expression"));

tokio::task_local! {
    static TERMS: Terms;
    static REPLY: RefCell<Reply>;
}

/// How to send the requests of an attempt.
#[derive(Clone)]
pub(crate) struct Terms {
    pub(crate) client: Arc<Client>,
    pub(crate) silence: Duration,
    /// Whether an upload is completed only if its name is free.
    pub(crate) only_new: bool,
}

/// How a request has ended.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) status: Option<StatusCode>,
    /// The store's error code, such as `NoSuchUpload`. Empty if there is none.
    pub(crate) code: String,
    pub(crate) fault: Option<Fault>,
    headers: HeaderMap,
}

/// Why a request has no complete reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Broken,
    Silent,
    Untrusted,
    PlainHttp,
    MetadataDisabled,
}

impl Reply {
    /// Returns whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.fault, Some(Fault::Broken | Fault::Silent))
            || matches!(self.status.map(|status| status.as_u16()), Some(408 | 429 | 500 | 502..))
            || matches!(self.code.as_str(), "RequestTimeout" | "BadDigest" | "OperationAborted")
    }

    /// Returns whether the error may mean that the server does not support a header of the request.
    fn may_object_to_header(&self) -> bool {
        let codes =
            ["NotImplemented", "InvalidArgument", "InvalidDigest", "InvalidRequest", "UnsupportedHeader"];
        self.status == Some(StatusCode::NOT_IMPLEMENTED)
            || self.status == Some(StatusCode::BAD_REQUEST) && codes.contains(&self.code.as_str())
    }
}

/// Runs a call of `object_store`, and also returns how its last request has ended.
pub(crate) async fn observe<T>(terms: Terms, call: impl Future<Output = T>) -> (T, Reply) {
    let observed = async { (call.await, REPLY.with(RefCell::take)) };
    TERMS.scope(terms, REPLY.scope(RefCell::default(), observed)).await
}

/// Returns a header of the last reply within [`observe`], or an empty text.
pub(crate) fn reply_header(name: &str) -> String {
    REPLY.with(|reply| headers::text(&reply.borrow().headers, name).to_owned())
}

fn note(fault: Fault, error: HttpError) -> HttpError {
    REPLY.with(|reply| reply.borrow_mut().fault = Some(fault));
    error
}

fn silent(silence: Duration) -> HttpError {
    let text = format!("the store was silent for {} s", silence.as_secs());
    note(Fault::Silent, HttpError::new_boxed(HttpErrorKind::Timeout, text.into()))
}

/// Creates the HTTP clients. They work only within [`observe`].
#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let has_timeout = options.get_config_value(&ClientConfigKey::Timeout).is_some();
        Ok(HttpClient::new(Transport { http: ReqwestConnector::default().connect(options)?, has_timeout }))
    }
}

#[derive(Debug)]
struct Transport {
    http: HttpClient,
    /// Whether the user has configured a timeout, which then replaces the idle timeout.
    has_timeout: bool,
}

impl HttpService for Transport {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let terms = TERMS.get();
            REPLY.with(RefCell::take);
            if terms.client.is_metadata_disabled && request.headers().contains_key(METADATA_HEADER) {
                let error = HttpError::new_boxed(HttpErrorKind::Unknown, "not sent".into());
                return Err(note(Fault::MetadataDisabled, error));
            }
            let silence = if self.has_timeout { Duration::MAX } else { terms.silence };
            let Some(amended) = headers::amend(&request, &terms).await? else {
                return self.exchange(request, silence).await;
            };
            let has_checksum = headers::has_checksum(&amended);
            let first = self.exchange(amended, silence).await?;
            if !REPLY.with(|reply| reply.borrow().may_object_to_header()) {
                return Ok(first);
            }
            let first_reply = REPLY.with(RefCell::take);
            let second = self.exchange(request, silence).await?;
            if second.status() == StatusCode::BAD_REQUEST {
                // The added header was not the cause, and the second reply may only complain that the header is
                // missing.
                REPLY.with(|reply| reply.replace(first_reply));
                return Ok(first);
            }
            if has_checksum && second.status().is_success() {
                terms.client.has_checksums.store(false, Ordering::Relaxed);
            }
            Ok(second)
        })
    }
}

impl Transport {
    /// Sends a request, and notes the reply.
    async fn exchange(&self, request: HttpRequest, silence: Duration) -> Result<HttpResponse, HttpError> {
        let is_listing = ["list-type=2", "comp=list"].iter().any(|it| has_parameter(&request, it));
        let is_batch = has_parameter(&request, "comp=batch");
        let is_write = [Method::PUT, Method::POST].contains(request.method());
        let (mut head, body) = self.send(request, silence).await?.into_parts();
        let mut body = HttpResponseBody::new(Watched { body, silence, timer: None });
        let mut code = headers::text(&head.headers, "x-ms-error-code").to_owned();
        let mut inner_status = None;
        if is_listing && head.status.is_success() {
            body = mark_keys(&String::from_utf8_lossy(&body.bytes().await?)).into();
        } else if is_write || !head.status.is_success() {
            let bytes = body.bytes().await?;
            let text = String::from_utf8_lossy(&bytes);
            // Azure deletes an object in a batch of one, whose result is within a successful reply.
            if is_batch && let Some(found) = INNER_STATUS.captures(&text) {
                inner_status = found[1].parse().ok();
            }
            if let Some(found) = CODE.captures(&text) {
                code = found[1].to_owned();
                // S3 sends the status of a long operation before it knows the result.
                if head.status.is_success() && !is_batch {
                    head.status = match code.as_str() {
                        "PreconditionFailed" => StatusCode::PRECONDITION_FAILED,
                        _ => StatusCode::INTERNAL_SERVER_ERROR,
                    };
                }
            }
            body = bytes.into();
        }
        let reply = Reply {
            status: inner_status.or(Some(head.status)),
            code,
            fault: None,
            headers: head.headers.clone(),
        };
        REPLY.with(|last| last.replace(reply));
        Ok(HttpResponse::from_parts(head, body))
    }

    /// Sends a request, and waits for the response headers. The idle timeout starts once the body has been sent.
    async fn send(&self, mut request: HttpRequest, silence: Duration) -> Result<HttpResponse, HttpError> {
        let (in_use, sent) = oneshot::channel();
        let bytes = content(&request).await.unwrap_or_default();
        let length = bytes.len();
        let whole = Bytes::from_owner(Outgoing { bytes, _in_use: in_use });
        if length > 0 {
            let piece = |start: usize| whole.slice(start..length.min(start + PIECE_BYTES));
            *request.body_mut() = (0..length).step_by(PIECE_BYTES).map(piece).collect::<PutPayload>().into();
        }
        drop(whole);
        let is_plain = request.uri().scheme_str() == Some("http");
        let expiry = async {
            let _ = timeout(Duration::from_secs((length / SLOWEST_BYTES_PER_S) as u64), sent).await;
            sleep(silence).await;
        };
        match select(pin!(self.http.execute(request)), pin!(expiry)).await {
            Either::Left((response, _)) => response.map_err(|error| note(fault(&error, is_plain), error)),
            Either::Right(_) => Err(silent(silence)),
        }
    }
}

/// The body of a request. The HTTP client reports no progress, but drops this value after sending the last piece.
struct Outgoing {
    bytes: Bytes,
    _in_use: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Outgoing {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn fault(error: &HttpError, is_plain: bool) -> Fault {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(cause) = next {
        if let Some(rustls::Error::InvalidCertificate(_)) = cause.downcast_ref() {
            return Fault::Untrusted;
        }
        if is_plain && cause.downcast_ref().is_some_and(reqwest::Error::is_builder) {
            return Fault::PlainHttp;
        }
        // The `source` of an `io::Error` skips the error that it was created from.
        let inner = cause.downcast_ref().and_then(io::Error::get_ref);
        next = inner.map(|inner| inner as &(dyn Error + 'static)).or_else(|| cause.source());
    }
    Fault::Broken
}

/// A response body with an idle timeout. Time during which the caller does not read does not count.
struct Watched {
    body: HttpResponseBody,
    silence: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(|error| note(Fault::Broken, error))));
        }
        let silence = self.silence;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(silence))).as_mut().poll(context));
        Poll::Ready(Some(Err(silent(silence))))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
