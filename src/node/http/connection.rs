//! Serves one HTTP connection, and closes it when it is idle.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::map_request;
use axum::{Extension, Router};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::net::listener::Permit;
use crate::net::transport::Stream;
use crate::net::wrong_port;

/// The log target, which users filter by.
const LOG: &str = "quorate::node::http::connection";

/// How long a connection stays open without a request or an event. Pings of HTTP/2 do not count.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection that is being closed may take for its last responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection above the limit may stay open before it is closed, and how long that may take.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the head of a request, and what a connection holds for a client that does not read.
const BUFFER_BYTES: usize = 64 << 10;

/// Reports that a connection is in use. Handlers of long responses get it as an extension.
#[derive(Clone, Debug)]
pub(super) struct Activity(Arc<Notify>, Arc<Mutex<Option<Arc<Permit>>>>);

impl Activity {
    /// Keeps the connection open for another [`IDLE_TIMEOUT`].
    pub(super) fn record(&self) {
        self.0.notify_one();
    }

    /// Counts the connection with another permit from now on.
    pub(super) fn count_as(&self, permit: Arc<Permit>) {
        *self.1.lock() = Some(permit);
    }

    async fn wait_until_idle(&self) {
        while timeout(IDLE_TIMEOUT, self.0.notified()).await.is_ok() {}
    }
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

/// Serves a connection until it ends. One that `is_brief` is closed after a moment, even if it is in use.
/// A native client is sent to `native_address`.
pub(super) async fn serve(
    mut stream: Stream,
    routes: Router,
    is_brief: bool,
    native_address: &str,
    permit: Option<Permit>,
) {
    let mut reader = BufReader::new(stream.reader);
    match timeout(if is_brief { BRIEF_TIMEOUT } else { IDLE_TIMEOUT }, reader.fill_buf()).await {
        Ok(Ok(first)) if wrong_port::is_native(first) => {
            return wrong_port::redirect(&mut reader, &mut stream.writer, "the web port", native_address)
                .await;
        }
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return,
    }
    let activity = Activity(Arc::default(), Arc::new(Mutex::new(permit.map(Arc::new))));
    let record = map_request(async |Extension(activity): Extension<Activity>, request: Request| {
        activity.record();
        request
    });
    let routes = routes.layer(record).layer(Extension(activity.clone())).layer(Extension(stream.security));
    let (sender, mut new_streams) = unbounded_channel();
    let mut builder = Builder::new(Streams(sender));
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).keep_alive(!is_brief);
    // A body counts against a budget until it is dropped, so it must not be copied to a buffer.
    builder.http1().writev(true).max_buf_size(BUFFER_BYTES);
    builder.http2().max_send_buf_size(BUFFER_BYTES).timer(TokioTimer::new()).max_concurrent_streams(16);
    let io = TokioIo::new(tokio::io::join(reader, stream.writer));
    let mut connection = std::pin::pin!(builder.serve_connection(io, TowerToHyperService::new(routes)));
    let mut streams = FuturesUnordered::new();
    let mut close_by = None;
    let mut is_over = std::pin::pin!(async {
        if is_brief { sleep(BRIEF_TIMEOUT).await } else { activity.wait_until_idle().await }
    });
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
                    tracing::debug!(target: LOG, %error, "an HTTP connection ended");
                }
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::net::transport::Security;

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
        (client, tokio::spawn(serve(stream, routes, is_brief, "n1:1", None)))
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
    async fn a_panic_in_a_stream_reaches_its_connection() {
        async fn fail() -> &'static str {
            panic!("injected panic")
        }
        let first = [PREFACE, &request(1)].concat();
        let (_client, served) = connect(Router::new().route("/", get(fail)), false, &first).await;
        assert!(served.await.expect_err("its supervisor must see the panic").is_panic());
    }
}
