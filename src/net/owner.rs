//! Finds the account that owns the other end of a TCP connection on loopback.
//!
//! Linux answers a query for one socket from its hash table (`sock_diag(7)`), so the cost does not depend on the number
//! of sockets. Other systems cannot tell, and no connection counts as the node's own there.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::Socket;
use tokio::net::TcpStream;

/// From `linux/sock_diag.h`, `linux/netlink.h` and `net/tcp_states.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const TCP_LISTEN: u8 = 10;

/// The size of `nlmsghdr` with `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The size of `nlmsghdr` with `inet_diag_msg`, and the offsets of the fields in that answer.
const ANSWER_BYTES: usize = 88;
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// Whether an account is that of this process, or root.
#[cfg(unix)]
pub(super) fn is_trusted(uid: u32) -> bool {
    // SAFETY: the call has no arguments, and cannot fail.
    uid == 0 || uid == unsafe { libc::geteuid() }
}

#[cfg(not(unix))]
pub(super) fn is_trusted(_: u32) -> bool {
    false
}

/// Asks the kernel about the sockets in the network namespace in which it was opened.
pub(super) struct Owners(Socket);

impl Owners {
    #[cfg(target_os = "linux")]
    pub(super) fn open() -> io::Result<Owners> {
        let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
        // The answer is ready when the query has been sent.
        Socket::new(libc::AF_NETLINK.into(), socket2::Type::DGRAM.nonblocking(), protocol).map(Owners)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn open() -> io::Result<Owners> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the account that has dialled an accepted connection.
    pub(super) fn of_client(&mut self, stream: &TcpStream, client: SocketAddr) -> Option<u32> {
        let uid = self.find(client, stream.local_addr().ok()?, false)?;
        // After a reset, the addresses may belong to the connection of another account.
        stream.peer_addr().ok().map(|_| uid)
    }

    /// Returns the account that serves a dialled connection.
    pub(super) fn of_server(&mut self, stream: &TcpStream, server: SocketAddr) -> Option<u32> {
        // Until a connection is accepted, it belongs to the listener.
        let uid = self.find(server, stream.local_addr().ok()?, false).or_else(|| self.of_listener(server))?;
        stream.peer_addr().ok().map(|_| uid)
    }

    fn of_listener(&mut self, address: SocketAddr) -> Option<u32> {
        self.find(address, SocketAddr::new(address.ip(), 0), true)
    }

    /// Returns the owner of the socket that is bound to `local` and connected to `remote`, or of the listener there.
    fn find(&mut self, local: SocketAddr, remote: SocketAddr, is_listener: bool) -> Option<u32> {
        self.0.send(&request(local, remote)).ok()?;
        let mut answer = [0; ANSWER_BYTES];
        let length = self.0.read(&mut answer).ok()?;
        let number =
            |at: usize| u32::from_ne_bytes(*answer[at..].first_chunk().expect("it is within the answer"));
        let is_found =
            length == ANSWER_BYTES && answer[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        // The kernel answers with a listener if no connection matches. It may report root for a socket that has no
        // inode, which is one that its process has closed.
        let is_wanted = (answer[STATE_AT] == TCP_LISTEN) == is_listener && number(INODE_AT) != 0;
        (is_found && is_wanted).then(|| number(UID_AT))
    }
}

/// Whether this system tells the owner of a socket.
#[cfg(feature = "server")]
pub(crate) fn is_available() -> bool {
    // Without a loopback interface, the node fails with a better reason when it binds its address.
    let Ok(listener) = std::net::TcpListener::bind(("127.0.0.1", 0)) else { return true };
    listener.local_addr().ok().and_then(|address| Owners::open().ok()?.of_listener(address)).is_some()
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    // The kernel files a connection between mapped addresses under IPv4.
    let [from, to] = [local, remote].map(|address| address.ip().to_canonical());
    let padded = |ip| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = i32::from(socket2::Domain::for_address(SocketAddr::new(from, 0)));
    let (sequence_and_port, all_states, any_interface, any_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[family as u8, i32::from(socket2::Protocol::TCP) as u8, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(from),
        &padded(to),
        &any_interface,
        &any_cookie,
    ]
    .concat()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_an_open_socket_has_an_owner() {
        let me = Some(rustix::process::geteuid().as_raw());
        let mut owners = Owners::open().expect("the kernel has sock_diag");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = listener.local_addr().expect("it is bound");
        let mut dialled = TcpStream::connect(server).await.expect("it listens");
        assert_eq!(owners.of_server(&dialled, server), me, "before it is accepted");
        let (accepted, client) = listener.accept().await.expect("it is dialled");
        assert_eq!(owners.of_server(&dialled, server), me);
        assert_eq!(owners.of_client(&accepted, client), me);
        assert_eq!(owners.of_client(&accepted, server), None, "a listener is no client");
        dialled.shutdown().await.expect("it is open");
        assert_eq!(owners.of_client(&accepted, client), me, "it may still read the answer");
        drop(dialled);
        assert_eq!(
            owners.of_client(&accepted, client),
            None,
            "a closed socket must not pass for one of root"
        );
    }
}
