//! Responses in gRPC: the messages, and the status in the trailers.

use std::fmt::Write;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Response};

use super::body::Body;
use super::flow::Running;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::Status;

pub(super) const MEDIA_TYPE: &str = "application/grpc";

const STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Returns whether the headers are those of a request or a response in gRPC.
pub(super) fn is_used(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(MEDIA_TYPE.as_bytes()))
}

pub(super) async fn respond(method: Method, mut running: Running) -> Response<Body> {
    // The client of a stream may wait for the headers before it sends a request. But a stream that follows changes must
    // not seem to have begun before it has. Other responses need only one write.
    let begins_at_once = method.is_stream() && !matches!(method, Method::Watch | Method::Observe);
    let first = poll_fn(|cx| match running.poll_next_unpin(cx) {
        Poll::Pending if running.flow.is_established.get() => Poll::Ready(None),
        first => first,
    });
    let first = if begins_at_once { None } else { first.await };
    let first = match first {
        Some(Err(status)) => return refuse(&status),
        Some(Ok(message)) if running.has_succeeded() => return reply(Ok(message)),
        first => first,
    };
    let flow = running.flow.clone();
    let frames = stream::unfold(Some(stream::iter(first).chain(running)), async |parts| {
        let mut parts = parts?;
        Some(match parts.next().await {
            Some(Ok(part)) => (Frame::data(part), Some(parts)),
            Some(Err(status)) => (Frame::trailers(trailers(Some(&status))), None),
            None => (Frame::trailers(trailers(None)), None),
        })
    });
    response(HeaderMap::new(), Body::of(frames, Some(flow)))
}

/// Returns the response with this framed message, or with this error.
pub(super) fn reply(result: Result<Bytes, Status>) -> Response<Body> {
    match result {
        Ok(framed) => response(HeaderMap::with_capacity(1), Body::Message(framed)),
        Err(status) => refuse(&status),
    }
}

/// Returns the response that has only a status.
pub(super) fn refuse(status: &Status) -> Response<Body> {
    let mut response = response(trailers(Some(status)), Body::Whole(Bytes::new()));
    if *status == Status::STOPPED {
        // The call has only waited for a lock. After this reset, unlike after a status, Go repeats it by itself.
        response.extensions_mut().insert(h2::Reason::REFUSED_STREAM);
    }
    response
}

/// Parses the header `grpc-timeout`: at most eight digits, and a unit.
pub(super) fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

fn response(mut headers: HeaderMap, body: Body) -> Response<Body> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}

pub(super) fn trailers(error: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers
        .insert(STATUS, error.map_or(HeaderValue::from_static("0"), |status| (status.code as u16).into()));
    if let Some(status) = error {
        let mut text = String::new();
        for byte in status.message.bytes() {
            match byte {
                b' '..=b'~' if byte != b'%' => text.push(byte.into()),
                _ => write!(text, "%{byte:02X}").expect("a string grows"),
            }
        }
        trailers.insert("grpc-message", HeaderValue::try_from(text).expect("it is printable"));
    }
    trailers
}
