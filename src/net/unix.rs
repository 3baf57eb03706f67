//! Listens on Unix sockets.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;

use socket2::SockRef;
use tokio::net::{UnixListener, UnixStream};

use super::owner::is_trusted;
use super::transport::{Acceptor, BACKLOG, BoxFuture, Incoming, Security, Stream};

/// The start of an address whose rest is the path of a socket.
pub(crate) const PREFIX: &str = "unix://";

/// As in Go, a name that begins with `@` is in Linux's abstract namespace, and has no file.
pub(super) async fn bind(name: &str, is_insecure: bool) -> io::Result<Box<dyn Acceptor>> {
    let file = (!name.starts_with('@')).then(|| name.to_owned());
    let listener = match &file {
        None => UnixListener::bind(name.replacen('@', "\0", 1))?,
        Some(path) => {
            if is_abandoned(path).await {
                fs::remove_file(path)?;
            }
            UnixListener::bind(path)?
        }
    };
    SockRef::from(&listener).listen(BACKLOG)?;
    Ok(Box::new(UnixAcceptor { listener, address: format!("{PREFIX}{name}"), file, is_insecure }))
}

/// Whether this is the socket of a process that was killed.
async fn is_abandoned(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket())
        && UnixStream::connect(path).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

struct UnixAcceptor {
    listener: UnixListener,
    address: String,
    file: Option<String>,
    is_insecure: bool,
}

impl Drop for UnixAcceptor {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            // If this fails, the next listener deletes the file.
            let _ = fs::remove_file(file);
        }
    }
}

impl Acceptor for UnixAcceptor {
    fn local_address(&self) -> String {
        self.address.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            let is_trusted = self.is_insecure || stream.peer_cred().is_ok_and(|peer| is_trusted(peer.uid()));
            let security = if is_trusted { Security::Plain } else { Security::Client };
            // Registered again by the thread that serves it.
            let stream = stream.into_std()?;
            let remote = self.address.clone();
            let stream = Box::pin(async move {
                let (reader, writer) = UnixStream::from_std(stream)?.into_split();
                Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), remote, security })
            });
            Ok(Incoming { remote: self.address.clone(), stream })
        })
    }
}
