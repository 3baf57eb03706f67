//! Serves HTTP/1 with the library hyper.

use std::convert::Infallible;
use std::pin::pin;

use futures_util::FutureExt;
use hyper::Request;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};

use super::connection::{Fault, IDLE_TIMEOUT, Io, Respond};
use super::incoming::Incoming;
use super::stop::Stop;

/// The most that hyper reads ahead. It also limits the head of a request.
const BUFFER_BYTES: usize = 64 << 10;

/// Serves a connection until it ends.
pub(super) async fn serve(io: Io<'_>, respond: Respond<'_>, stop: &Stop) -> Result<(), Fault> {
    let service = service_fn(|request: Request<hyper::body::Incoming>| {
        let (head, body) = request.into_parts();
        respond(head, Incoming::Http1(body)).map(Ok::<_, Infallible>)
    });
    let mut connection = pin!(
        Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            // Otherwise hyper copies a response into a buffer that counts for no budget, and keeps that.
            .writev(true)
            .max_buf_size(BUFFER_BYTES)
            .serve_connection(TokioIo::new(io), service)
    );
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = stop.begun() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    ended.map_err(|error| match error {
        _ if error.is_timeout() => Fault::Idle,
        _ if error.is_parse() => Fault::Protocol(error.to_string()),
        _ => Fault::Lost(error.to_string()),
    })
}
