//! Tells a service manager such as systemd that the node is ready.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The log target, which users filter by.
const LOG: &str = "quorate::node::notify";

/// The environment variable with the socket of the service manager.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Waits for `ready`, and reports that if a service manager has asked for it. Never returns.
pub(super) async fn report_when(ready: impl Future<Output = ()>) -> std::convert::Infallible {
    ready.await;
    if let Some(socket) = std::env::var_os(SOCKET_VARIABLE).filter(|socket| !socket.is_empty())
        && let Err(error) = send(&socket, b"READY=1")
    {
        let socket = socket.display();
        tracing::warn!(target: LOG, %socket, %error, "cannot notify the service manager; check {SOCKET_VARIABLE}");
    }
    std::future::pending().await
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<usize> {
    let address = match socket.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // A manager that does not read must not block the actors of this thread.
    sender.set_nonblocking(true)?;
    sender.send_to_addr(message, &address)
}
