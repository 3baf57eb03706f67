//! Connects the members that take over, at their peer addresses.
//!
//! A connection begins with [`Packet::EtcdMember`]. A node that runs answers with its cluster. One that is still taking
//! over answers `Founding`, and then serves one [`Request`]. Only programs that take over at the same time exchange
//! these, so they are no part of the released protocol.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_etcd::files::agreement::{Ballot, Offer};
use quorate_etcd::files::data::Plan;
use serde::{Deserialize, Serialize};

use crate::logic::cluster::{Catalog, ClusterMap, address_of};
use crate::messages::wire::Packet;
use crate::net::exchange::{
    self, DATA_TIMEOUT, MAX_REPLY, MAX_REQUEST, REQUEST_TIMEOUT, receive, send, unexpected, within,
};
use crate::net::handshake::{MAX_HELLO, printable};
use crate::net::transport::{Incoming, Security, Stream, Transport};
use crate::storage::SnapshotStore;

/// The maximum number of addresses at which a member looks for others, and of the connections that it serves.
pub(super) const MAX_PEERS: usize = 512;
/// The maximum length of an address or a name, in bytes.
const MAX_TEXT: usize = 300;

/// The names of members, by their addresses.
pub(super) type Peers = BTreeMap<String, String>;

/// Returns an item of [`Peers`] for each peer URL of a member. Any of them may be the only one that works.
pub(super) fn peers_at(urls: &[String], name: &str) -> impl Iterator<Item = (String, String)> {
    urls.iter().filter_map(move |url| Some((address_of(url)?, name.to_owned())))
}

#[derive(Serialize, Deserialize)]
enum Request {
    /// Asks for the offer. The sender may know members that were added after the last entry of the other side.
    Offer(Peers),
    /// Asks for the accepted plan, and the chunks of its snapshot as they are stored.
    Copy,
}

pub(super) type Reply = exchange::Reply<Offer, (Ballot, Box<Plan>)>;

/// What answers at an address.
#[derive(Clone)]
pub(super) enum Heard {
    Offer(Offer),
    Running(Box<(ClusterMap, Catalog)>),
    /// The cluster runs, and will never take this member, for this reason.
    Refused(String),
    /// Why nothing useful answers.
    Problem(String),
}

/// What this member serves.
#[derive(Default)]
pub(super) struct Served {
    pub(super) offer: Offer,
    pub(super) accepted: Option<(Ballot, Plan)>,
    pub(super) peers: Peers,
}

impl Served {
    pub(super) fn add_peers(&mut self, peers: impl IntoIterator<Item = (String, String)>) {
        for (address, name) in peers {
            if self.peers.len() < MAX_PEERS && address.len().max(name.len()) <= MAX_TEXT {
                self.peers.entry(address).or_insert(name);
            }
        }
    }
}

/// This member's side of the exchange.
pub(super) struct Exchange {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) snapshots: SnapshotStore,
    pub(super) served: Mutex<Served>,
}

impl Exchange {
    /// Returns a connection, and the first packet of the other side.
    async fn dial(&self, address: &str) -> io::Result<(Stream, Packet)> {
        let mut stream = self.transport.dial(address).await?;
        send(&mut stream, &Packet::EtcdMember { cluster_id: self.cluster_id, member_id: self.member_id })
            .await?;
        let first = receive(&mut stream, MAX_REPLY).await?;
        Ok((stream, first))
    }

    pub(super) async fn ask(&self, address: &str) -> io::Result<Heard> {
        within(REQUEST_TIMEOUT, async {
            let (mut stream, first) = self.dial(address).await?;
            match first {
                Packet::Founding(_) => {
                    let peers = self.served.lock().peers.clone();
                    send(&mut stream, &Request::Offer(peers)).await?;
                    let Reply::Offer(offer) = receive(&mut stream, MAX_REQUEST).await? else {
                        return unexpected();
                    };
                    if !offer.is_possible() {
                        return Ok(Heard::Problem("its offer is invalid".to_owned()));
                    }
                    Ok(Heard::Offer(offer))
                }
                Packet::Catalog(catalog) => {
                    let Packet::Map(map) = receive(&mut stream, MAX_REPLY).await? else {
                        return unexpected();
                    };
                    Ok(Heard::Running(Box::new((*map, *catalog))))
                }
                Packet::Goodbye { reason, fatal: true } => Ok(Heard::Refused(printable(&reason))),
                Packet::Goodbye { reason, .. } => Ok(Heard::Problem(printable(&reason))),
                _ => unexpected(),
            }
        })
        .await
    }

    /// Asks a member for what it has accepted. The chunks follow on the connection.
    pub(super) async fn copy(&self, address: &str) -> io::Result<(Ballot, Plan, Stream)> {
        within(DATA_TIMEOUT, async {
            let (mut stream, Packet::Founding(_)) = self.dial(address).await? else { return unexpected() };
            send(&mut stream, &Request::Copy).await?;
            let Reply::Plan((ballot, plan)) = receive(&mut stream, MAX_REPLY).await? else {
                return unexpected();
            };
            Ok((ballot, *plan, stream))
        })
        .await
    }

    /// Answers one request of another member.
    pub(super) async fn answer(self: Arc<Self>, incoming: Incoming) -> io::Result<()> {
        let (mut stream, request) = within(REQUEST_TIMEOUT, self.open(incoming)).await?;
        if let Request::Offer(peers) = request {
            self.served.lock().add_peers(peers);
            let offer = self.served.lock().offer;
            return within(REQUEST_TIMEOUT, send(&mut stream, &Reply::Offer(offer))).await;
        }
        let accepted = self.served.lock().accepted.clone();
        let Some((ballot, plan)) = accepted else { return unexpected() };
        let reader = self.snapshots.read(&plan.mark()).map_err(io::Error::other)?;
        within(DATA_TIMEOUT, send(&mut stream, &Reply::Plan((ballot, Box::new(plan))))).await?;
        for number in 0..reader.chunk_count() {
            let chunk = reader.stored_chunk(number).map_err(io::Error::other)?;
            within(DATA_TIMEOUT, send(&mut stream, &Reply::Chunk(chunk))).await?;
        }
        within(DATA_TIMEOUT, send(&mut stream, &Reply::End)).await
    }

    async fn open(&self, incoming: Incoming) -> io::Result<(Stream, Request)> {
        let mut stream = incoming.stream.await?;
        let reason = match receive(&mut stream, MAX_HELLO as u32).await? {
            _ if stream.security == Security::Client => "a member needs the certificate of a peer",
            Packet::EtcdMember { cluster_id, .. } if cluster_id != self.cluster_id => {
                "it belongs to another cluster"
            }
            Packet::EtcdMember { member_id, .. } if member_id == self.member_id => {
                "it has a copy of the files of this member; restore a snapshot on each member with its own flags"
            }
            Packet::EtcdMember { .. } => {
                send(&mut stream, &Packet::Founding(0)).await?;
                let request = receive(&mut stream, MAX_REQUEST).await?;
                return Ok((stream, request));
            }
            _ => "this node is taking over the data of etcd",
        };
        send(&mut stream, &Packet::Goodbye { reason: reason.to_owned(), fatal: false }).await?;
        unexpected()
    }
}
