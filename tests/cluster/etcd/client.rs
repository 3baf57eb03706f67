//! A small client of the etcd port, for JSON and for gRPC.

use std::convert::Infallible;
use std::io::BufRead;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use quorate_etcd::logic::proto;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const DEADLINE: Duration = Duration::from_secs(120);

type Error = Box<dyn std::error::Error + Send + Sync>;

pub fn b64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub fn text(value: &Value) -> String {
    let bytes = BASE64_STANDARD.decode(value.as_str().unwrap_or_default()).expect("base64");
    String::from_utf8(bytes).expect("UTF-8")
}

pub fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().expect("a number"))
}

pub fn put(key: &str, value: &str) -> Value {
    json!({"key": b64(key), "value": b64(value)})
}

pub fn range(key: &str, end: &str) -> Value {
    json!({"key": b64(key), "range_end": b64(end)})
}

/// Returns the first object with the fields of the second.
pub fn with(mut object: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("an object") };
    object.as_object_mut().expect("an object").extend(more);
    object
}

/// A connection of HTTP/2.
#[derive(Clone)]
pub struct Etcd {
    sender: http2::SendRequest<BoxBody<Bytes, Infallible>>,
    headers: Vec<(&'static str, String)>,
}

impl Etcd {
    pub async fn connect(address: &str) -> Etcd {
        let deadline = tokio::time::Instant::now() + DEADLINE;
        loop {
            // The port opens shortly after that of the node.
            match Etcd::try_connect(address, None).await {
                Ok(etcd) => return etcd,
                Err(error) => assert!(tokio::time::Instant::now() < deadline, "{address}: {error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn try_connect(address: &str, tls: Option<ClientConfig>) -> Result<Etcd, Error> {
        async fn open(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Etcd, Error> {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            Ok(Etcd { sender, headers: Vec::new() })
        }
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = tls else { return open(tcp).await };
        open(TlsConnector::from(Arc::new(tls)).connect(ServerName::try_from("localhost")?, tcp).await?).await
    }

    pub fn with_header(&self, name: &'static str, value: &str) -> Etcd {
        let mut etcd = self.clone();
        etcd.headers.push((name, value.to_owned()));
        etcd
    }

    pub async fn post(&self, path: &str, body: impl Into<Bytes>) -> Result<Response<Incoming>, Error> {
        self.send(path, Full::new(body.into()).boxed()).await
    }

    pub async fn get(&self, path: &str) -> Result<Response<Incoming>, Error> {
        let request = Request::get(format!("http://localhost{path}")).body(Full::default().boxed())?;
        Ok(timeout(DEADLINE, self.sender.clone().send_request(request)).await.expect("the node answers")?)
    }

    /// Sends the beginning of a body that never ends.
    pub async fn post_unfinished(&self, path: &str, first: Bytes) -> Result<Response<Incoming>, Error> {
        let frames = stream::iter([Ok(Frame::data(first))]).chain(stream::pending());
        self.send(path, BodyExt::boxed(StreamBody::new(frames))).await
    }

    async fn send(&self, path: &str, body: BoxBody<Bytes, Infallible>) -> Result<Response<Incoming>, Error> {
        let mut request = Request::post(format!("http://localhost{path}"));
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let response = self.sender.clone().send_request(request.body(body)?);
        Ok(timeout(DEADLINE, response).await.expect("the node answers")?)
    }

    /// Makes a call in JSON. The error is the message.
    pub async fn try_call(&self, path: &str, request: impl ToString) -> Result<Value, String> {
        self.stream(path, &[request.to_string()]).await.next().await
    }

    pub async fn call(&self, path: &str, request: Value) -> Value {
        self.try_call(path, request).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Returns the keys of a range.
    pub async fn keys(&self, request: Value) -> Vec<String> {
        let response = self.call("kv/range", request).await;
        response["kvs"].as_array().into_iter().flatten().map(|kv| text(&kv["key"])).collect()
    }

    pub async fn stream(&self, path: &str, requests: &[impl ToString]) -> Lines {
        let body: String = requests.iter().map(ToString::to_string).collect();
        let response = self.post(&format!("/v3/{path}"), body).await.expect("the connection is open");
        Lines { body: response.into_body(), buffer: BytesMut::new() }
    }

    /// Starts a watcher, and waits until it is created.
    pub async fn watch(&self, request: Value) -> Lines {
        let mut lines = self.stream("watch", &[json!({"create_request": request})]).await;
        let created = lines.next().await.expect("a response");
        assert!(created["created"] == true && created["canceled"].is_null(), "{created}");
        lines
    }

    /// Reads a key with a serializable range, which only gRPC has. With `in_txn`, the range is in a transaction.
    /// Returns the record, or the message of the error.
    pub async fn serializable(&self, key: &str, in_txn: bool) -> Result<proto::KeyValue, String> {
        let range =
            proto::RangeRequest { key: key.to_owned().into(), serializable: true, ..Default::default() };
        let call = async |method: &str, request: Vec<u8>| {
            let response = self.grpc(&format!("/etcdserverpb.KV/{method}"), frame(&request)).await;
            response.map(|framed| framed.slice(5..)).map_err(|(_, message)| message)
        };
        let mut response = if in_txn {
            let txn = proto::TxnRequest {
                success: vec![proto::Operation::Range(range).into()],
                ..Default::default()
            };
            let mut txn =
                proto::TxnResponse::decode(call("Txn", txn.encode_to_vec()).await?).expect("a response");
            let Some(proto::Outcome::Range(range)) = txn.responses.remove(0).response else {
                panic!("a range")
            };
            range
        } else {
            proto::RangeResponse::decode(call("Range", range.encode_to_vec()).await?).expect("a response")
        };
        Ok(response.kvs.remove(0))
    }

    /// Makes a call in gRPC with these bytes. Returns those of the response, or the code and the message.
    pub async fn grpc(&self, path: &str, framed: Vec<u8>) -> Result<Bytes, (String, String)> {
        let etcd = self.with_header("content-type", "application/grpc");
        let (head, body) = etcd.post(path, framed).await.expect("the connection is open").into_parts();
        let body = timeout(DEADLINE, body.collect()).await.expect("it ends").expect("it is complete");
        let status: &HeaderMap = body.trailers().unwrap_or(&head.headers);
        let field = |name| status[name].to_str().expect("text").to_owned();
        if field("grpc-status") != "0" {
            return Err((field("grpc-status"), field("grpc-message")));
        }
        Ok(body.to_bytes())
    }
}

pub fn frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// The responses of a call in JSON.
pub struct Lines {
    body: Incoming,
    buffer: BytesMut,
}

impl Lines {
    pub async fn next(&mut self) -> Result<Value, String> {
        let mut searched = 0;
        while !self.buffer[searched..].contains(&b'\n') {
            searched = self.buffer.len();
            let Some(frame) = timeout(DEADLINE, self.body.frame()).await.expect("the node sends") else {
                break;
            };
            self.buffer
                .extend_from_slice(&frame.map_err(|error| error.to_string())?.into_data().expect("data"));
        }
        let length = searched + (&self.buffer[searched..]).skip_until(b'\n').expect("in memory");
        let value: Value =
            serde_json::from_slice(&self.buffer.split_to(length)).map_err(|_| "the stream has ended")?;
        match value.get("error") {
            Some(error) => Err(error.get("message").unwrap_or(error).as_str().expect("a message").to_owned()),
            None => Ok(value.get("result").unwrap_or(&value).clone()),
        }
    }

    /// Returns at least this many events.
    pub async fn events(&mut self, count: usize) -> Vec<Value> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await.expect("the watch goes on");
            assert!(response["canceled"].is_null(), "{response}");
            events.extend(response["events"].as_array().into_iter().flatten().cloned());
        }
        events
    }
}
