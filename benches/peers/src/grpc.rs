//! A client of gRPC, which is HTTP/2 with a five-byte prefix per message. Each call uses its own HTTP/2 stream.

use std::future::poll_fn;
use std::sync::LazyLock;

use anyhow::Context as _;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use prost::Message;
use tokio::io::{self, BufReader};

use crate::tls;

/// Large enough that flow control never delays a response.
const STREAM_WINDOW: u32 = 16 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;
/// The most that is sent at once, as in Go's client.
const WRITE_BYTES: usize = 32 << 10;
/// The size of the prefix of a message: a compression flag and the length.
const PREFIX: usize = 5;

/// The token of a login, from the environment variable `ETCD_TOKEN`.
pub static TOKEN: LazyLock<Option<HeaderValue>> =
    LazyLock::new(|| std::env::var("ETCD_TOKEN").ok().filter(|token| !token.is_empty())?.try_into().ok());

pub fn uri(endpoint: &str, path: &str) -> anyhow::Result<Uri> {
    Ok(Uri::builder().scheme("http").authority(endpoint).path_and_query(path).build()?)
}

/// Clones share the connection.
#[derive(Clone)]
pub struct Connection {
    send: SendRequest<Bytes>,
    /// The next request messages, with their prefixes.
    out: BytesMut,
    /// The last response message, with its prefix.
    input: BytesMut,
    /// Whether each call but a stream tells the server its deadline.
    has_deadlines: bool,
}

impl Connection {
    pub async fn open(endpoint: &str) -> anyhow::Result<Connection> {
        let (reader, mut socket) = io::split(tls::connect(endpoint, "h2").await?);
        // h2 would send each request in a packet of its own. Go's client sends all that are ready together.
        let (unsent, writer) = io::duplex(WRITE_BYTES);
        tokio::task::spawn_local(async move {
            io::copy_buf(&mut BufReader::with_capacity(WRITE_BYTES, unsent), &mut socket).await
        });
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .initial_max_send_streams(10_000)
            .enable_push(false)
            .handshake(io::join(reader, writer))
            .await?;
        // Requests fail when the connection ends.
        tokio::task::spawn_local(connection);
        Ok(Connection { send, out: BytesMut::new(), input: BytesMut::new(), has_deadlines: false })
    }

    pub fn with_deadlines(self) -> Connection {
        Connection { has_deadlines: true, ..self }
    }

    /// Adds a request to the next call.
    pub fn push(&mut self, request: &impl Message) -> &mut Self {
        frame(request, &mut self.out);
        self
    }

    async fn send(
        &mut self,
        uri: &Uri,
        is_last: bool,
    ) -> anyhow::Result<(ResponseFuture, SendStream<Bytes>)> {
        let messages = self.out.split().freeze();
        let mut request = Request::post(uri).body(())?;
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(token) = &*TOKEN {
            headers.insert(const { HeaderName::from_static("token") }, token.clone());
        }
        if self.has_deadlines && is_last {
            headers
                .insert(const { HeaderName::from_static("grpc-timeout") }, HeaderValue::from_static("10S"));
        }
        poll_fn(|cx| self.send.poll_ready(cx)).await?;
        let (response, mut body) = self.send.send_request(request, false)?;
        body.send_data(messages, is_last)?;
        Ok((response, body))
    }

    /// Sends the request, and returns the response message.
    pub async fn call(&mut self, uri: &Uri) -> anyhow::Result<&[u8]> {
        let (response, _) = self.send(uri, true).await?;
        let (head, mut body) = response.await?.into_parts();
        anyhow::ensure!(head.status == 200, "HTTP status {}", head.status);
        self.input.clear();
        while receive(&mut body, &mut self.input).await? {}
        // A response without a body has its gRPC status in the headers.
        check(&body.trailers().await?.unwrap_or(head.headers))?;
        message(&self.input)
    }

    /// Like [`call`](Self::call), but decodes the response. Its keys and values are not copied.
    pub async fn ask<M: Message + Default>(&mut self, uri: &Uri) -> anyhow::Result<M> {
        self.call(uri).await?;
        Ok(M::decode(self.input.split().freeze().slice(PREFIX..))?)
    }

    /// Sends the requests of a call that stays open.
    pub async fn stream(&mut self, uri: &Uri) -> anyhow::Result<Stream> {
        let (response, requests) = self.send(uri, false).await?;
        Ok(Stream { body: response.await?.into_body(), input: BytesMut::new(), requests })
    }
}

/// The responses of a call.
pub struct Stream {
    body: RecvStream,
    input: BytesMut,
    requests: SendStream<Bytes>,
}

impl Stream {
    pub fn send(&mut self, request: &impl Message) -> anyhow::Result<()> {
        let mut out = BytesMut::new();
        frame(request, &mut out);
        Ok(self.requests.send_data(out.freeze(), false)?)
    }

    pub async fn next<M: Message + Default>(&mut self) -> anyhow::Result<M> {
        loop {
            if let Some(&[_, length @ ..]) = self.input.first_chunk::<PREFIX>()
                && let length = u32::from_be_bytes(length) as usize
                && self.input.len() >= PREFIX + length
            {
                self.input.advance(PREFIX);
                return Ok(M::decode(self.input.split_to(length).freeze())?);
            }
            anyhow::ensure!(receive(&mut self.body, &mut self.input).await?, "the stream has ended");
        }
    }
}

fn frame(request: &impl Message, out: &mut BytesMut) {
    let length = request.encoded_len();
    out.reserve(PREFIX + length);
    out.put_u8(0);
    out.put_u32(length.try_into().expect("values are limited"));
    request.encode(out).expect("the buffer grows");
}

/// Appends the next bytes of a body. Returns false at its end.
async fn receive(body: &mut RecvStream, input: &mut BytesMut) -> anyhow::Result<bool> {
    let Some(chunk) = body.data().await.transpose()? else { return Ok(false) };
    body.flow_control().release_capacity(chunk.len())?;
    input.extend_from_slice(&chunk);
    Ok(true)
}

/// Checks the gRPC status.
fn check(trailers: &HeaderMap) -> anyhow::Result<()> {
    let text = |name| trailers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let status = text("grpc-status").context("the response has no gRPC status")?;
    anyhow::ensure!(status == "0", "gRPC status {status}: {}", text("grpc-message").unwrap_or_default());
    Ok(())
}

/// Returns the single message of a response.
fn message(input: &[u8]) -> anyhow::Result<&[u8]> {
    let (prefix, message) = input.split_first_chunk::<PREFIX>().context("the response has no message")?;
    let [compressed, length @ ..] = prefix;
    anyhow::ensure!(*compressed == 0, "the response is compressed");
    anyhow::ensure!(
        u32::from_be_bytes(*length) as usize == message.len(),
        "the response is not a single complete message"
    );
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_a_single_complete_message() {
        assert_eq!(message(b"\0\0\0\0\x02ab").expect("complete"), b"ab");
        assert!(message(b"\0\0\0\0\x03ab").is_err());
        assert!(message(b"\x01\0\0\0\x02ab").is_err());
        assert!(message(b"\0\0\0").is_err());
    }

    #[test]
    fn only_status_zero_is_success() {
        let trailers = |status: &'static str| {
            let mut map = HeaderMap::new();
            map.insert("grpc-status", http::HeaderValue::from_static(status));
            map
        };
        assert!(check(&trailers("0")).is_ok());
        assert!(check(&trailers("14")).is_err());
        assert!(check(&HeaderMap::new()).is_err());
    }
}
