//! Serves one HTTP connection, and closes it when it is idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request, Version};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use hyper::body::{Body, Incoming};
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Remote;
use super::activity::{Activity, Observed, Shortage};
use crate::net::server::clients::ConnectionUsage;
use crate::net::transport::Stream;
use crate::net::wrong_port;

/// How long a connection that is being closed may take for its last responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection above the limit may stay open before it is closed, and how long that may take.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough to tell a native client by its first frame.
const FIRST_BYTES: usize = 512;
/// Limits the head of a request, and what a connection holds for a client that does not read.
const BUFFER_BYTES: usize = 64 << 10;

/// Which part of the port's capacity a connection uses. Handlers get it as an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// The connections that all ports share.
    Shared,
    /// The port's reserve, for short requests.
    Reserve,
    /// None, so it is closed after a moment, even if it is in use.
    Brief,
}

/// Hands the streams of HTTP/2 to their connection. As tasks of their own, they would run outside its supervised actor.
#[derive(Clone)]
struct Streams(UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        // If the connection has ended, so has the stream.
        let _ = self.0.send(Box::pin(stream));
    }
}

/// Serves a connection until it ends. A native client is sent to `native_address`.
pub(super) async fn serve(
    mut stream: Stream,
    usage: Option<Arc<ConnectionUsage>>,
    routes: Router,
    room: Room,
    native_address: &str,
    shortage: impl Fn() -> Option<Shortage>,
) {
    let is_brief = room == Room::Brief;
    let shortage = || if room == Room::Shared { shortage() } else { Some(Shortage::Connections) };
    let activity = Activity::new();
    let mut is_over = std::pin::pin!(async {
        if is_brief { sleep(BRIEF_TIMEOUT).await } else { activity.wait_until_idle(shortage).await }
    });
    let mut reader = BufReader::with_capacity(FIRST_BYTES, stream.reader);
    let is_native = tokio::select! {
        biased;
        first = reader.fill_buf() => first.is_ok_and(wrong_port::is_native),
        () = &mut is_over => return,
    };
    if is_native {
        return wrong_port::redirect(&mut reader, &mut stream.writer, "the web port", native_address).await;
    }
    let routes = TowerToHyperService::new(routes);
    let remote = Remote(stream.remote.into());
    let has_refused = Arc::new(AtomicBool::new(false));
    let service = service_fn(|mut request: Request<Incoming>| {
        let handling = activity.begin_request();
        // Unlike closing it later, this cannot cross the next request.
        let closes = request.version() < Version::HTTP_2 && shortage() == Some(Shortage::Connections);
        let extensions = request.extensions_mut();
        extensions.insert(activity.clone());
        extensions.insert(stream.security);
        extensions.insert(remote.clone());
        extensions.insert(room);
        if let Some(usage) = &usage {
            extensions.insert(usage.clone());
        }
        let has_body = !request.body().is_end_stream();
        let has_refused = has_refused.clone();
        let response = routes.call(request);
        async move {
            let Ok(mut response) = response.await;
            drop(handling);
            has_refused.store(has_body && !response.status().is_success(), Ordering::Relaxed);
            if closes {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let (sender, mut new_streams) = unbounded_channel();
    let mut builder = Builder::new(Streams(sender));
    builder.http1().keep_alive(!is_brief);
    // A body counts against a budget until it is dropped, so it must not be copied to a buffer.
    builder.http1().writev(true).max_buf_size(BUFFER_BYTES);
    builder.http2().max_send_buf_size(BUFFER_BYTES).timer(TokioTimer::new()).max_concurrent_streams(16);
    let socket = Arc::new(Mutex::new(tokio::io::join(reader, stream.writer)));
    let io = TokioIo::new(Observed(socket.clone(), activity.clone()));
    let mut connection = Box::pin(builder.serve_connection(io, service));
    let mut streams = FuturesUnordered::new();
    let mut close_by = None;
    loop {
        tokio::select! {
            biased;
            () = &mut is_over, if close_by.is_none() => {
                connection.as_mut().graceful_shutdown();
                close_by = Some(Instant::now() + if is_brief { BRIEF_TIMEOUT } else { CLOSE_TIMEOUT });
            }
            () = sleep_until(close_by.unwrap_or_else(Instant::now)), if close_by.is_some() => return,
            Some(()) = streams.next() => {}
            Some(stream) = new_streams.recv() => streams.push(stream),
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "an HTTP connection ended");
                }
                break;
            }
        }
    }
    drop((connection, streams));
    if has_refused.load(Ordering::Relaxed) && !is_brief {
        let _ = timeout(CLOSE_TIMEOUT, discard_input(Observed(socket, activity.clone()))).await;
    }
}

/// Reads the rest of a request that was refused early. Closing a socket with unread input resets the connection, and
/// a client that is still sending would then never see the response.
async fn discard_input(mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    // The library has not done this if the connection has failed.
    let _ = socket.shutdown().await;
    let mut buffer = vec![0; BUFFER_BYTES / 8];
    // A client that does send more is in the middle of its body, and may pause for longer.
    if let Ok(Ok(1..)) = timeout(BRIEF_TIMEOUT, socket.read(&mut buffer)).await {
        while let Ok(1..) = socket.read(&mut buffer).await {}
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{DuplexStream, duplex, split};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::net::transport::Security;
    use crate::node::http::activity::IDLE_TIMEOUT;

    /// The preface of HTTP/2, and empty settings.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingping";

    /// Returns the frame of `GET /` on a stream.
    fn request(stream: u8) -> [u8; 15] {
        [0, 0, 6, 1, 5, 0, 0, 0, stream, 0x82, 0x86, 0x84, 1, 1, b'x']
    }

    async fn connect(routes: Router, is_brief: bool, first: &[u8]) -> (DuplexStream, JoinHandle<()>) {
        let (mut client, server) = duplex(1 << 20);
        let (reader, writer) = split(server);
        let (reader, writer) = (Box::new(reader), Box::new(writer));
        let stream = Stream { reader, writer, remote: String::new(), security: Security::Plain };
        client.write_all(first).await.expect("open");
        let room = if is_brief { Room::Brief } else { Room::Shared };
        (client, tokio::spawn(serve(stream, None, routes, room, "n1:1", || None)))
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_keep_a_connection_open() {
        type Next = fn(u8) -> Vec<u8>;
        let (nothing, ping, get_root): (Next, Next, Next) =
            (|_| Vec::new(), |_| PING.to_vec(), |round| request(2 * round + 1).to_vec());
        for (first, next, is_brief, stays_open) in [
            (&b""[..], nothing, false, false),
            (b"PRI * HT", nothing, false, false),
            (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", nothing, false, false),
            (PREFACE, nothing, false, false),
            (PREFACE, ping, false, false),
            (PREFACE, get_root, true, false),
            (PREFACE, get_root, false, true),
        ] {
            let (mut client, served) = connect(Router::new().route("/", get("hello")), is_brief, first).await;
            for round in 0..10 {
                // This fails once the connection is closed.
                let _ = client.write_all(&next(round)).await;
                sleep(IDLE_TIMEOUT / 2).await;
            }
            assert_eq!(!served.is_finished(), stays_open, "{first:?}, then {:?}", next(0));
            served.abort();
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.expect("closed");
            assert!(!stays_open || String::from_utf8_lossy(&received).matches("hello").count() == 10);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_slow_handler_nor_a_slow_reader_is_idle() {
        const BYTES: usize = 8 << 20;
        let slow = async || {
            sleep(3 * IDLE_TIMEOUT).await;
            vec![0; BYTES]
        };
        let (mut client, _served) =
            connect(Router::new().route("/", get(slow)), false, b"GET / HTTP/1.1\r\n\r\n").await;
        for _ in 0..16 {
            client.read_exact(&mut vec![0; BYTES / 16]).await.expect("the connection is open");
            sleep(IDLE_TIMEOUT / 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_in_a_stream_reaches_its_connection() {
        async fn fail() -> &'static str {
            panic!("injected panic")
        }
        let first = [PREFACE, &request(1)].concat();
        let (_client, served) = connect(Router::new().route("/", get(fail)), false, &first).await;
        assert!(served.await.expect_err("its supervisor must see the panic").is_panic());
    }
}
