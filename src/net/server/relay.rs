//! Relays the connection of a client to a node that the client cannot reach.
//!
//! The relay authenticates the client, and connects to the target node on behalf of the client's user, as an etcd port
//! does. From then on it only copies bytes. So the target node authorizes each request and detects retries, and a slow
//! reader delays only its own connection.

use std::convert::Infallible;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::authentication::Authentication;
use super::router::Router;
use crate::logic::access::Login;
use crate::logic::ids::NodeId;
use crate::messages::wire::{Hello, Packet, Welcome};
use crate::net::codec::Codec;
use crate::net::connection::{Connection, Disconnect};
use crate::net::handshake::client_hello;
use crate::net::opening::dial;
use crate::net::settings::NetSettings;
use crate::net::transport::Transport;

/// The memory of each direction of a relayed connection, in bytes.
const BUFFER: usize = 32 << 10;

/// Returns the other member that the hello of a client asks for. No other address is ever dialled.
pub(in crate::net) fn target_of(router: &Router, hello: &Hello) -> Option<NodeId> {
    if hello.node.is_some() || hello.address.is_empty() {
        return None;
    }
    let (node, _) = router.nodes().into_iter().find(|(_, address)| *address == hello.address)?;
    (node != router.me().node).then_some(node)
}

/// Connects to a node with no more rights than a client has proved to this one. The error is the text of a goodbye.
pub(in crate::net) async fn connect(
    router: &Router,
    transport: &dyn Transport,
    settings: &NetSettings,
    node: NodeId,
    login: Option<&Login>,
    authentication: Authentication,
) -> Result<(Connection, Welcome), String> {
    let me = router.me();
    let refuse = |why: &str| format!("{} cannot relay to {node}: {why}", me.node);
    let store = match authentication {
        Authentication::Known => me.store,
        Authentication::Unproven(store) => store,
        Authentication::Joining => return Err(refuse("a new node must reach the others itself")),
    };
    if !router.connected().contains(&node) {
        return Err(refuse("it is not connected to that node"));
    }
    let token = login.filter(|_| !mutant!(RelaysWithNodeRights)).map(Login::on_behalf).unwrap_or_default();
    let hello = Hello { store, token, ..client_hello(&me.cluster) };
    let dialled = dial(transport, &router.address(node), &hello, None, settings).await;
    let (connection, welcome) = dialled.map_err(|error| refuse(&error.to_string()))?;
    if welcome.node != node || !router.is_of_own_cluster(&welcome) {
        return Err(refuse("another node answers at its address"));
    }
    Ok((connection, welcome))
}

/// Names the host of the client to the node, and then copies in both directions until one side ends.
pub(in crate::net) async fn run(
    client: Connection,
    node: Connection,
    host: &str,
    settings: &NetSettings,
) -> Disconnect {
    let mut from_client = BytesMut::new();
    if let Err(error) =
        Codec::new(settings.max_frame).encode(&Packet::From { host: host.to_owned() }, &mut from_client)
    {
        return error.into();
    }
    let (client, received) = client.into_stream();
    from_client.extend_from_slice(&received);
    let (node, from_node) = node.into_stream();
    // Both ends send pings and time out earlier, so this timeout is only a fallback.
    let patience = 2 * settings.idle_timeout;
    tokio::select! {
        biased;
        Err(end) = copy(from_node, node.reader, client.writer, patience) => end,
        Err(end) = copy(from_client, client.reader, node.writer, patience) => end,
    }
}

async fn copy(
    mut buffer: BytesMut,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    patience: Duration,
) -> Result<Infallible, Disconnect> {
    let stalled = |_| Disconnect::WriteTimeout(patience);
    loop {
        timeout(patience, to.write_all(&buffer)).await.map_err(stalled)??;
        timeout(patience, to.flush()).await.map_err(stalled)??;
        buffer.clear();
        buffer.reserve(BUFFER);
        let read = timeout(patience, from.read_buf(&mut buffer)).await;
        if read.map_err(|_| Disconnect::IdleTimeout(patience))?? == 0 {
            return Err(Disconnect::Closed);
        }
    }
}
