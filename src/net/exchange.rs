//! Messages between programs that prepare the data directories of a cluster, before its nodes run. Each is MessagePack
//! after a length (u32), like a packet.
//!
//! In a migration and in a takeover from etcd, each program asks the others for their offers, one of them converts its
//! data into a snapshot, and the others copy that. A connection carries one request and its [`Reply`] or replies.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::transport::{Acceptor, Incoming, Stream};
use crate::logic::messagepack;

/// The maximum size of a request, and of a reply, which may contain a chunk of a snapshot.
pub(crate) const MAX_REQUEST: u32 = 4 << 20;
pub(crate) const MAX_REPLY: u32 = 65 << 20;
/// The time limit for a connection and a request, and for each piece of data, which a busy disk may delay.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const DATA_TIMEOUT: Duration = Duration::from_secs(60);

/// The answer to a request for an offer, or a part of the answer to a request for data. Variants are encoded by name.
#[derive(Serialize, Deserialize)]
pub(crate) enum Reply<Offer, Data> {
    Offer(Offer),
    /// Precedes the chunks in a takeover.
    Plan(Data),
    /// A part of the old data in a migration.
    Piece(Data),
    /// A chunk of the new snapshot, as it is stored.
    Chunk(Bytes),
    End,
    /// Ends the data early in a migration.
    Failed(String),
}

impl<Offer: DeserializeOwned, Data: DeserializeOwned> Reply<Offer, Data> {
    /// Receives the next part of the data; `None` after the last one.
    pub(crate) async fn next(stream: &mut Stream) -> io::Result<Option<Self>> {
        match within(DATA_TIMEOUT, receive(stream, MAX_REPLY)).await? {
            Reply::End => Ok(None),
            Reply::Failed(why) => Err(io::Error::other(why)),
            reply => Ok(Some(reply)),
        }
    }
}

/// Answers connections forever, at most `limit` at a time.
pub(crate) async fn serve<F: Future<Output = io::Result<()>> + Send + 'static>(
    mut acceptor: Box<dyn Acceptor>,
    limit: usize,
    answer: impl Fn(Incoming) -> F,
) {
    let places = Arc::new(Semaphore::new(limit));
    while let Ok(place) = places.clone().acquire_owned().await {
        let Ok(incoming) = acceptor.accept().await else {
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let answering = answer(incoming);
        tokio::spawn(async move {
            // Clients, running nodes and etcd connect, too. They, and programs whose request fails, try again.
            let _ = answering.await;
            drop(place);
        });
    }
}

/// Returns the error for a message that the protocol does not allow here.
pub(crate) fn unexpected<T>() -> io::Result<T> {
    Err(io::ErrorKind::InvalidData.into())
}

pub(crate) async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let body = rmp_serde::to_vec_named(message).expect("plain data can be encoded");
    stream.writer.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body].concat()).await?;
    stream.writer.flush().await
}

/// Receives a message. The error has the kind `InvalidData` if the other side speaks another protocol.
pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut Stream, limit: u32) -> io::Result<T> {
    let length = stream.reader.read_u32().await?;
    if length > limit {
        return unexpected();
    }
    let mut body = Vec::new();
    if (&mut stream.reader).take(length.into()).read_to_end(&mut body).await? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    messagepack::from_slice(&body).map_err(|_| io::ErrorKind::InvalidData.into())
}

pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
