//! A TCP proxy in front of a node, which can make it look dead to one other node.

use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use quorate::internal::messages::wire::Packet;
use quorate::internal::net::codec::Codec;
use quorate::logic::ids::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The connections of other nodes. Dropping a sender closes its connection.
type Connections = Arc<Mutex<Vec<(NodeId, oneshot::Sender<()>)>>>;

pub struct Proxy {
    address: String,
    target: String,
    listener: Option<JoinHandle<()>>,
    connections: Connections,
}

impl Proxy {
    pub async fn start(address: &str, target: &str) -> Proxy {
        let (address, target) = (address.to_owned(), target.to_owned());
        let mut proxy = Proxy { address, target, listener: None, connections: Arc::default() };
        proxy.listen().await;
        proxy
    }

    /// Accepts connections.
    pub async fn listen(&mut self) {
        let listener = TcpListener::bind(&self.address).await.expect("the address is reserved");
        let (target, connections) = (self.target.clone(), self.connections.clone());
        self.listener = Some(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(forward(stream, target.clone(), connections.clone()));
            }
        }));
    }

    /// Closes the connections of a node, and refuses all new ones. The other connections continue.
    pub async fn reject(&mut self, node: NodeId) {
        let listener = self.listener.take().expect("it listens");
        listener.abort();
        listener.await.expect_err("it ends only when it is aborted");
        self.connections.lock().expect("not poisoned").retain(|(from, _)| *from != node);
    }

    /// Whether a connection of this node is open.
    pub fn carries(&self, node: NodeId) -> bool {
        let connections = self.connections.lock().expect("not poisoned");
        connections.iter().any(|(from, close)| *from == node && !close.is_closed())
    }
}

async fn forward(mut outside: TcpStream, target: String, connections: Connections) -> Option<()> {
    let mut received = BytesMut::new();
    let from = loop {
        outside.read_buf(&mut received).await.ok().filter(|count| *count > 0)?;
        if let Some(Packet::Hello(hello)) = Codec::new(1 << 20).decode(&mut received.clone()).ok()? {
            break hello.node;
        }
    };
    let mut inside = TcpStream::connect(target).await.ok()?;
    inside.write_all(&received).await.ok()?;
    inside.set_nodelay(true).and(outside.set_nodelay(true)).ok()?;
    // Wait for the welcome: before it, the node would see a failed attempt instead of a broken connection.
    received.clear();
    inside.read_buf(&mut received).await.ok()?;
    outside.write_all(&received).await.ok()?;
    let (close, closed) = oneshot::channel();
    // Clients count as node 0, which is never rejected.
    connections.lock().expect("not poisoned").push((from.unwrap_or(NodeId(0)), close));
    tokio::select! {
        _ = closed => None,
        _ = copy_bidirectional(&mut outside, &mut inside) => None,
    }
}
