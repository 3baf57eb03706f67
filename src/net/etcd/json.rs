//! Responses in JSON: one object, or a line for each message of a stream.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use super::body::Body;
use super::budget::Share;
use super::call::Running;
use crate::logic::etcd::framing::Deframer;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};

/// The size limit of a response in protobuf. It is converted as a whole, which blocks the thread.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// The responses of a call.
struct Messages {
    method: Method,
    running: Running,
    deframer: Deframer,
    share: Share,
}

/// Text that counts for the budget of responses until it has been written.
struct Counted {
    text: String,
    _share: Share,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Messages {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let too_large =
            |_| Status::fixed(Code::ResourceExhausted, "the response exceeds 32 MiB; set a limit");
        loop {
            if let Some(message) = self.deframer.pop().map_err(too_large)? {
                self.share.resize(0)?;
                let value = self.method.response_to_json(message);
                let text = if self.method.is_stream() {
                    format!("{{\"result\":{value}}}\n")
                } else {
                    value.to_string()
                };
                let mut share = self.share.another();
                share.resize(text.len().saturating_sub(64 << 10))?;
                return Ok(Some(Bytes::from_owner(Counted { text, _share: share })));
            }
            self.share.resize(self.deframer.buffered())?;
            let Some(part) = self.running.next().await else { return Ok(None) };
            self.deframer.push(&part?);
        }
    }
}

pub(super) async fn respond(method: Method, running: Running, share: Share) -> Response<Body> {
    let mut messages = Messages { method, running, deframer: Deframer::grpc(MAX_RESPONSE_BYTES), share };
    let first = match messages.next().await {
        Ok(Some(first)) if method.is_stream() => first,
        Ok(only) => return response(200, Body::Whole(only.unwrap_or_default())),
        Err(status) if method.is_stream() => {
            return response(status.code.http(), Body::Whole(last_line(&status)));
        }
        Err(status) => return refuse(&status),
    };
    let rest = stream::unfold(Some(messages), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await {
            Ok(line) => (line?, Some(messages)),
            Err(status) => (last_line(&status), None),
        })
    });
    response(200, Body::of(stream::iter([first]).chain(rest).map(Frame::data)))
}

/// Returns the error of a stream, with the fields of all versions of etcd.
fn last_line(Status { code, message }: &Status) -> Bytes {
    let number = *code as u16;
    let error = json!({"code": number, "grpc_code": number, "http_code": code.http(), "message": message});
    format!("{{\"error\":{error}}}\n").into()
}

pub(super) fn refuse(Status { code, message }: &Status) -> Response<Body> {
    object(code.http(), &json!({"error": message, "message": message, "code": *code as u16}))
}

pub(super) fn object(status: u16, value: &Value) -> Response<Body> {
    response(status, Body::Whole(value.to_string().into()))
}

fn response(status: u16, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).expect("a valid status");
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
