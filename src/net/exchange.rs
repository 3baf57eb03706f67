//! Messages between programs that prepare the data directories of a cluster, before its nodes run. Each is MessagePack
//! after a length (u32), like a packet.

use std::io;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::transport::Stream;
use crate::logic::messagepack;

/// The maximum size of a request, and of a reply, which may contain a chunk of a snapshot.
pub(crate) const MAX_REQUEST: u32 = 4 << 20;
pub(crate) const MAX_REPLY: u32 = 65 << 20;
/// The time limit for a connection and a request, and for each piece of data, which a busy disk may delay.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const DATA_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let body = rmp_serde::to_vec_named(message).expect("plain data can be encoded");
    stream.writer.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body].concat()).await?;
    stream.writer.flush().await
}

/// Receives a message. The error has the kind `InvalidData` if the other side speaks another protocol.
pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut Stream, limit: u32) -> io::Result<T> {
    let length = stream.reader.read_u32().await?;
    if length > limit {
        return Err(io::ErrorKind::InvalidData.into());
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
