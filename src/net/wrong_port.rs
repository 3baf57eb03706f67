//! Tells a native client that has connected to an HTTP port of a node where to connect instead.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, copy, sink};
use tokio::time::timeout;

use super::opening::goodbye;

/// How long the client may take to read the answer and close the connection.
const LINGER: Duration = Duration::from_secs(1);

/// Whether the first bytes of a connection are those of a hello. Its length begins with a zero, unlike HTTP and TLS.
pub(crate) fn is_native(first: &[u8]) -> bool {
    first.first() == Some(&0)
}

/// Refuses a native client. `port` names the port that it has reached, and `address` is the right one.
pub(crate) async fn redirect(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    port: &str,
    address: &str,
) {
    let reason =
        format!("this is {port} of a node; `quorate` commands and native clients connect to {address}");
    goodbye(writer, reason, false).await;
    // Closing a socket with unread input resets the connection, which may discard the answer.
    let _ = timeout(LINGER, copy(reader, &mut sink())).await;
}
