//! Connects the migrations on several machines, at the addresses of their nodes.
//!
//! A connection carries one [`Request`] and its replies, each as MessagePack after a length (u32). Only programs that
//! migrate at the same time exchange these, so they are no part of the released protocol.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_legacy::format1::{self, Piece};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::plan::{Plan, Summary};
use crate::logic::ids::{LogPosition, NodeId};
use crate::net::exchange::{
    self, DATA_TIMEOUT, MAX_REQUEST, REQUEST_TIMEOUT, receive, send, unexpected, within,
};
use crate::net::transport::{Incoming, Security, Transport};
use crate::storage::SnapshotStore;

/// What a node tells the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    pub cluster: String,
    pub node: NodeId,
    /// The nodes that the operator has left out.
    pub without: BTreeSet<NodeId>,
    pub data: Option<Summary>,
    /// The plan, once the node is migrated.
    pub plan: Option<Plan>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Is answered with the offer of the other side.
    Offer(Box<Offer>),
    /// Asks for the old data of a group, which must end at this position.
    Group(u32, LogPosition),
    /// Asks a migrated node for the chunks of the new snapshot, as they are stored.
    Snapshot,
}

pub(super) type Reply = exchange::Reply<Box<Offer>, Piece>;

/// What this node serves.
pub(super) struct Served {
    pub offer: Offer,
    pub old: Option<Arc<format1::Directory>>,
    pub snapshots: Option<SnapshotStore>,
    /// The nodes that are migrated, and know that this one is.
    pub confirmed: BTreeSet<NodeId>,
}

impl Served {
    /// Records that two offers were exchanged.
    fn exchanged(&mut self, own: &Offer, other: &Offer) {
        if own.plan.is_some() && own.plan == other.plan {
            self.confirmed.insert(other.node);
        }
    }
}

/// This node's side of the exchange. It answers requests on a thread of its own until it is dropped.
pub(super) struct Exchange {
    transport: Arc<dyn Transport>,
    runtime: Runtime,
    served: Arc<Mutex<Served>>,
    _stop: oneshot::Sender<()>,
}

impl Exchange {
    /// Starts to listen on `address`.
    pub fn listen(transport: Arc<dyn Transport>, address: &str, served: Served) -> io::Result<Exchange> {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
        let server = runtime()?;
        let served = Arc::new(Mutex::new(served));
        let (stop, stopped) = oneshot::channel();
        let acceptor = server.block_on(transport.bind(address))?;
        let shared = served.clone();
        let accepting = exchange::serve(acceptor, Semaphore::MAX_PERMITS, move |incoming| {
            answer(incoming, shared.clone())
        });
        std::thread::Builder::new().name("migration".to_owned()).spawn(move || {
            server.spawn(accepting);
            let _ = server.block_on(stopped);
        })?;
        Ok(Exchange { transport, runtime: runtime()?, served, _stop: stop })
    }

    pub fn served(&self) -> MutexGuard<'_, Served> {
        self.served.lock()
    }

    /// Exchanges offers with the migration at `address`.
    pub fn offer(&self, address: &str) -> io::Result<Offer> {
        let own = self.served().offer.clone();
        let other = self.runtime.block_on(within(REQUEST_TIMEOUT, async {
            let mut stream = self.transport.dial(address).await?;
            send(&mut stream, &Request::Offer(Box::new(own.clone()))).await?;
            receive(&mut stream, MAX_REQUEST).await
        }))?;
        let Reply::Offer(other) = other else { return unexpected() };
        self.served().exchanged(&own, &other);
        Ok(*other)
    }

    /// Passes the replies to a request for data to `each`, until it returns `false`.
    pub fn fetch(
        &self,
        address: &str,
        request: &Request,
        mut each: impl FnMut(Reply) -> bool,
    ) -> io::Result<()> {
        self.runtime.block_on(async {
            let mut stream = within(REQUEST_TIMEOUT, self.transport.dial(address)).await?;
            within(REQUEST_TIMEOUT, send(&mut stream, request)).await?;
            stream.reader = Box::new(tokio::io::BufReader::new(stream.reader));
            while let Some(reply) = Reply::next(&mut stream).await? {
                if !each(reply) {
                    break;
                }
            }
            Ok(())
        })
    }
}

async fn answer(incoming: Incoming, served: Arc<Mutex<Served>>) -> io::Result<()> {
    let mut stream = within(REQUEST_TIMEOUT, incoming.stream).await?;
    if stream.security == Security::Client {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let request = within(REQUEST_TIMEOUT, receive(&mut stream, MAX_REQUEST)).await?;
    let (own, old, snapshots) = {
        let served = served.lock();
        (served.offer.clone(), served.old.clone(), served.snapshots.clone())
    };
    if let Request::Offer(other) = request {
        within(REQUEST_TIMEOUT, send(&mut stream, &Reply::Offer(Box::new(own.clone())))).await?;
        served.lock().exchanged(&own, &other);
        return Ok(());
    }
    let (sender, mut replies) = mpsc::channel(4);
    tokio::task::spawn_blocking(move || {
        let reply = |reply| sender.blocking_send(reply).is_ok();
        let read = match (request, old, snapshots.zip(own.plan)) {
            (Request::Group(group, last), Some(old), _) if old.last().get(&group) == Some(&last) => {
                old.read(group, |piece| reply(Reply::Piece(piece))).map_err(|error| error.to_string())
            }
            (Request::Snapshot, _, Some((snapshots, plan))) => {
                super::read_chunks(&snapshots, &plan, |chunk| reply(Reply::Chunk(chunk)))
                    .map_err(|error| error.to_string())
            }
            _ => Err("its data has changed".to_owned()),
        };
        reply(read.map_or_else(Reply::Failed, |()| Reply::End));
    });
    while let Some(reply) = replies.recv().await {
        within(DATA_TIMEOUT, send(&mut stream, &reply)).await?;
    }
    Ok(())
}
