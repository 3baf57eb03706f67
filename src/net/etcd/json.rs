//! Responses in JSON: one object, or a line for each message of a stream.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::body::Frame;
use hyper::{Response, Version};
use serde_json::{Value, json};

use super::body::Body;
use super::flow::Running;
use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::Status;
use crate::logic::etcd::transcode::Transcoder;
use crate::net::server::budget::Share;

const MEDIA_TYPE: &str = "application/json";
/// Converting more than this at once needs free memory. Less is no more than a record with its previous one.
const LARGE_BYTES: usize = 4 << 20;

/// The responses of a call.
struct Messages {
    running: Running,
    transcoder: Transcoder,
    share: Share,
}

impl Messages {
    /// Returns the text of the next frame.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut text) = self.next_piece().await? else { return Ok(None) };
        let flow = &self.running.flow;
        let collects = flow.joins_messages.get() && flow.announced.borrow().is_empty();
        while collects && self.transcoder.is_within_message() {
            let Some(piece) = self.next_piece().await? else { return Ok(None) };
            text += &piece;
        }
        Ok(Some(text.into()))
    }

    async fn next_piece(&mut self) -> Result<Option<String>, Status> {
        loop {
            if let Some(text) = self.transcoder.pop() {
                self.share.set(self.transcoder.buffered());
                return Ok(Some(text));
            }
            match self.transcoder.buffered() {
                // It is there as bytes, decoded, and as text.
                bytes if bytes > LARGE_BYTES => self.share.resize(4 * bytes)?,
                bytes => self.share.set(bytes),
            }
            let Some(part) = self.running.next().await else { return Ok(None) };
            self.transcoder.push(&part?);
        }
    }
}

pub(super) async fn respond(method: Method, version: Version, running: Running) -> Response<Body> {
    let flow = running.flow.clone();
    // etcd sends each message of a stream as one chunk, and clients such as etcd3gw parse each chunk by itself.
    flow.joins_messages.set(version == Version::HTTP_11 && method.is_stream() && !method.is_download());
    let share = flow.backlog.memory.responses.share();
    let mut messages = Messages { running, transcoder: Transcoder::new(method), share };
    let first = match messages.next().await {
        Ok(Some(first)) if method.is_stream() || messages.transcoder.is_within_message() => first,
        Ok(only) => return Body::Whole(only.unwrap_or_default()).respond(200, MEDIA_TYPE),
        Err(status) if method.is_stream() => {
            return Body::Whole(last_line(&status)).respond(status.code.http(), MEDIA_TYPE);
        }
        Err(status) => return refuse(&status),
    };
    let rest = stream::unfold(Some(messages), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await {
            Ok(line) => (line?, Some(messages)),
            // No client can take the rest for a whole object.
            Err(_) if messages.transcoder.is_within_message() => return None,
            Err(status) => {
                messages.running.flow.announced.take();
                (last_line(&status), None)
            }
        })
    });
    Body::of(stream::iter([first]).chain(rest).map(Frame::data), Some(flow)).respond(200, MEDIA_TYPE)
}

/// Returns the error of a stream, with the fields of all versions of etcd.
fn last_line(Status { code, message }: &Status) -> Bytes {
    let number = *code as u16;
    let error = json!({"code": number, "grpc_code": number, "http_code": code.http(), "message": message});
    format!("{{\"error\":{error}}}\n").into()
}

pub(super) fn refuse(Status { code, message }: &Status) -> Response<Body> {
    object(
        code.http(),
        &[("error", json!(message)), ("code", json!(*code as u16)), ("message", json!(message))],
    )
}

/// Returns an object with the fields in this order. A [`Value`] would sort them by name.
pub(super) fn object(status: u16, fields: &[(&str, Value)]) -> Response<Body> {
    let fields: Vec<String> = fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    Body::Whole(format!("{{{}}}", fields.join(",")).into()).respond(status, MEDIA_TYPE)
}
