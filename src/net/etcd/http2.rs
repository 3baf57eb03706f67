//! Serves HTTP/2 with the library h2. Through hyper, a call could not take its frames without opening its window.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use h2::server::{Builder, SendResponse};
use h2::{Ping, Reason, SendStream};
use hyper::Response;
use hyper::body::Body as _;
use hyper::header::CONTENT_LENGTH;
use tokio::time::{sleep, timeout};

use super::backlog::{Backlog, FREE_BYTES, PROGRESS_BYTES};
use super::body::Body;
use super::connection::{Fault, Io, Respond};
use super::flow::{ASSUMED_BYTES, TURN_BYTES};
use super::grpc;
use super::incoming::{Inbox, Incoming};
use super::stop::Stop;

/// The maximum number of concurrent calls of a connection. Its client waits with further ones.
const MAX_STREAMS: u32 = 4096;

/// The bytes that a call may leave unread, and all calls of a connection together. A few calls that are slow to read
/// do not hold up the others.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;

const MAX_HEADER_BYTES: u32 = 16 << 10;

/// The time between two pings, and the time that a client has for the answer.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Serves a connection until it ends.
pub(super) async fn serve(
    io: Io<'_>,
    respond: Respond<'_>,
    backlog: &Backlog,
    stop: &Stop,
) -> Result<(), Fault> {
    // As tasks of their own, the calls would run outside the supervised actor of the connection.
    let mut calls = FuturesUnordered::new();
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        // Clients cancel many calls at once when their deadline passes.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_send_buffer_size(TURN_BYTES)
        // h2 ends a connection whose small frames exceed this budget. None of them waits for longer than a turn, but
        // those that arrive after the end of their call would use it up for good.
        .data_frame_budget(usize::MAX)
        .handshake::<_, Bytes>(io);
    let mut connection = Box::pin(handshake).await.map_err(fault)?;
    let mut pings = connection.ping_pong().expect("it is taken once");
    let mut silence = pin!(async {
        sleep(PING_INTERVAL).await;
        while timeout(PING_INTERVAL, pings.ping(Ping::opaque())).await.is_ok() {
            sleep(PING_INTERVAL).await;
        }
    });
    let mut stopping = pin!(stop.begun());
    let mut is_stopping = false;
    poll_fn(|cx| {
        // A call gets as far as it can in the turn in which it arrives.
        loop {
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(cx) {}
            if !is_stopping && stopping.as_mut().poll(cx).is_ready() {
                is_stopping = true;
                // GOAWAY precedes the ends of the streams, so that the client opens them again at another node. Calls
                // are served until it has confirmed that it sends no more.
                connection.graceful_shutdown();
            }
            if silence.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(Fault::Silent(PING_INTERVAL)));
            }
            let calls_before = calls.len();
            while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                let Some(accepted) = accepted else { return Poll::Ready(Ok(())) };
                let (request, reply) = accepted.map_err(fault)?;
                let (head, stream) = request.into_parts();
                let inbox = Inbox::new(stream);
                let response = respond(head, Incoming::Http2(inbox.clone()));
                calls.push(async move {
                    let mut sending = pin!(async {
                        send(response, reply, &inbox, backlog).await?;
                        // Dropping a stream that is still open resets it, and some clients then discard its response.
                        inbox.skip().await;
                        Some(())
                    });
                    poll_fn(|cx| {
                        inbox.fill(cx);
                        sending.as_mut().poll(cx)
                    })
                    .await;
                });
            }
            if calls.len() == calls_before {
                return Poll::Pending;
            }
        }
    })
    .await
}

fn fault(error: h2::Error) -> Fault {
    if error.is_library() { Fault::Protocol(error.to_string()) } else { Fault::Lost(error.to_string()) }
}

/// Sends a response. Returns `None`, and so drops the call, as soon as the client cancels it.
async fn send(
    mut response: LocalBoxFuture<'static, Response<Body>>,
    mut reply: SendResponse<Bytes>,
    inbox: &Inbox,
    backlog: &Backlog,
) -> Option<()> {
    let (mut stream, mut body) = {
        let response = poll_fn(|cx| match response.as_mut().poll(cx) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => reply.poll_reset(cx).map(|_| None),
        });
        let (mut head, body) = response.await?.into_parts();
        if let Some(reason) = head.extensions.remove::<Reason>() {
            reply.send_reset(reason);
            return None;
        }
        // After an error, curl stops sending without ending its request. Clients of gRPC may wait for a response first.
        if matches!(body, Body::Whole(_)) && !grpc::is_used(&head.headers) {
            inbox.skip().await;
        }
        if let Some(length) = body.size_hint().exact() {
            head.headers.insert(CONTENT_LENGTH, length.into());
        }
        (reply.send_response(Response::from_parts(head, ()), body.is_end_stream()).ok()?, body)
    };
    drop(response);
    // Most calls end here.
    if let Body::Message(message) = &mut body
        && message.len() <= FREE_BYTES
    {
        stream.reserve_capacity(message.len());
        if stream.capacity() >= message.len() {
            stream.send_data(std::mem::take(message), false).ok()?;
            return stream.send_trailers(grpc::trailers(None)).ok();
        }
    }
    let mut has_reserved = false;
    while !body.is_end_stream() {
        let frame = poll_fn(|cx| {
            if stream.poll_reset(cx).is_ready() {
                return Poll::Ready(None);
            }
            let frame = Pin::new(&mut body).poll_frame(cx);
            if frame.is_pending() && std::mem::take(&mut has_reserved) {
                // An idle call must leave the window of the connection to the others.
                stream.reserve_capacity(0);
                if let Some(flow) = body.flow() {
                    flow.set_room(flow.room().min(ASSUMED_BYTES));
                }
            }
            frame.map(Some)
        });
        let data = match frame.await? {
            None => return stream.send_data(Bytes::new(), true).ok(),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => data,
                Err(trailers) => return stream.send_trailers(trailers.into_trailers().ok()?).ok(),
            },
        };
        // h2 would buffer any amount. It gets only what the client has allowed, so that only the socket can hold it up.
        stream.reserve_capacity(data.len().min(TURN_BYTES));
        if stream.capacity() >= data.len() {
            stream.send_data(backlog.charge(data), body.is_end_stream()).ok()?;
        } else {
            Box::pin(send_slowly(&mut stream, &data, &body, backlog)).await?;
            drop(data);
        }
        if let Some(flow) = body.flow() {
            stream.reserve_capacity(TURN_BYTES);
            has_reserved = true;
            let capacity = poll_fn(|cx| match poll_capacity(cx, &mut stream, &body) {
                // Trailers need no capacity.
                Poll::Pending if !flow.is_running() => Poll::Ready(Some(0)),
                capacity => capacity,
            });
            flow.set_room(capacity.await?.max(FREE_BYTES));
        }
    }
    Some(())
}

/// Returns the number of bytes that a stream can send; `None` if it has ended. Meanwhile its call runs without room.
fn poll_capacity(cx: &mut Context<'_>, stream: &mut SendStream<Bytes>, body: &Body) -> Poll<Option<usize>> {
    let capacity = stream.capacity();
    if capacity > 0 {
        return Poll::Ready(Some(capacity));
    }
    if let Some(flow) = body.flow() {
        flow.set_room(0);
        flow.advance(cx);
    }
    stream.poll_capacity(cx).map(|capacity| capacity?.ok())
}

/// Sends data piece by piece. Resets the stream if its client does not read while others wait for this memory.
async fn send_slowly(
    stream: &mut SendStream<Bytes>,
    data: &[u8],
    body: &Body,
    backlog: &Backlog,
) -> Option<()> {
    let budget = &backlog.memory.responses;
    let memory = (data.len() > FREE_BYTES).then(|| budget.overdraw(data.len()));
    let mut left = data.len();
    for mut rest in data.chunks(PROGRESS_BYTES) {
        let mut overdue = pin!(backlog.overdue(budget));
        while !rest.is_empty() {
            stream.reserve_capacity(rest.len().min(TURN_BYTES));
            let capacity = tokio::select! {
                biased;
                capacity = poll_fn(|cx| poll_capacity(cx, stream, body)) => capacity?,
                () = &mut overdue, if memory.is_some() => {
                    // After this code, unlike after most others, Go's client opens its watches again.
                    stream.send_reset(Reason::INTERNAL_ERROR);
                    return None;
                }
            };
            // A slice would keep all of the data in memory.
            let piece = rest.copy_to_bytes(capacity.min(rest.len()));
            left -= piece.len();
            stream.send_data(backlog.charge(piece), left == 0 && body.is_end_stream()).ok()?;
        }
    }
    Some(())
}
