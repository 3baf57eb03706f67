//! Serves HTTP/1 with the library hyper.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use hyper::Request;
use hyper::body::Frame;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};

use super::backlog::Backlog;
use super::body::Body;
use super::chunks::ChunkWriter;
use super::connection::{Fault, IDLE_TIMEOUT, Io, Respond};
use super::flow::{Flow, TURN_BYTES};
use super::incoming::Incoming;
use super::stop::Stop;

/// The most that hyper reads ahead. It also limits the head of a request.
const BUFFER_BYTES: usize = 64 << 10;

/// Serves a connection until it ends.
pub(super) async fn serve(
    io: Io<'_>,
    respond: Respond<'_>,
    backlog: &Rc<Backlog>,
    stop: &Stop,
) -> Result<(), Fault> {
    let (reader, writer) = io.into_inner();
    let writer = &ChunkWriter::new(writer);
    let current = &RefCell::new(Weak::<Flow>::new());
    let service = service_fn(|request: Request<hyper::body::Incoming>| {
        let (head, body) = request.into_parts();
        respond(head, Incoming::Http1(body)).map(move |response| {
            current.replace(response.body().flow().map(Rc::downgrade).unwrap_or_default());
            Ok::<_, Infallible>(response.map(|body| paced(body, backlog.clone(), writer.clone())))
        })
    });
    let mut connection = pin!(
        Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            // Otherwise hyper copies a response into a buffer that counts for no budget, and keeps that.
            .writev(true)
            .max_buf_size(BUFFER_BYTES)
            .serve_connection(TokioIo::new(tokio::io::join(reader, writer.clone())), service)
    );
    let mut stopping = pin!(stop.begun().fuse());
    let ended = poll_fn(|cx| {
        let mut ended = connection.as_mut().poll(cx);
        if ended.is_pending() && stopping.as_mut().poll(cx).is_ready() {
            connection.as_mut().graceful_shutdown();
            ended = connection.as_mut().poll(cx);
        }
        // hyper does not poll the body while its buffer is full.
        if let Some(flow) = current.borrow().upgrade().filter(|flow| flow.room() == 0) {
            flow.advance(cx);
        }
        ended
    })
    .await;
    ended.map_err(|error| match error {
        _ if error.is_timeout() => Fault::Idle,
        _ if error.is_parse() => Fault::Protocol(error.to_string()),
        _ => Fault::Lost(error.to_string()),
    })
}

/// Returns a body whose call has room only while hyper asks for a frame, and whose frames count until they are sent.
fn paced(body: Body, backlog: Rc<Backlog>, writer: ChunkWriter) -> Body {
    let (mut frames, flow) = match body {
        Body::Whole(bytes) => return Body::Whole(backlog.charge(bytes)),
        Body::Message(bytes) => return Body::Message(backlog.charge(bytes)),
        Body::Frames(frames, flow) => (frames, flow),
    };
    let charge = move |frame: Frame<Bytes>| frame.map_data(|data| backlog.charge(data));
    let Some(flow) = flow else { return Body::of(frames.map(charge), None) };
    flow.set_room(0);
    let frames = stream::poll_fn(move |cx| {
        if !writer.is_ready() {
            return Poll::Pending;
        }
        flow.set_room(TURN_BYTES);
        let frame = ready!(frames.poll_next_unpin(cx)).map(&charge);
        flow.set_room(0);
        let mut announced = flow.announced.borrow_mut();
        let (Some(length), Some(piece)) = (announced.front(), frame.as_ref().and_then(Frame::data_ref))
        else {
            return Poll::Ready(frame);
        };
        if writer.push(*length, piece.clone()) {
            announced.pop_front();
        }
        // hyper flushes in its next turn.
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    Body::of(frames, None)
}
