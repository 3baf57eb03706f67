//! Networking: carries packets between processes.
//!
//! This module contains plain values and futures, no actors. A supervised actor owns a listener, a link or a connection
//! by spawning its future, and stops it by dropping that future.
//!
//! In reading order:
//!
//! * `absence`: why a node has given no answer.
//! * `settings`: limits and timeouts. `log_limiter`: limits repeated log messages. `wait`: waits for a change.
//!   `budget`: limits the memory that calls and watchers hold. `backoff`: the pauses between attempts.
//! * [`codec`]: encodes and decodes frames.
//! * [`handshake`]: the rules for accepting a peer, as pure functions; [`opening`] performs the handshake on a stream.
//!   `authentication`: who may connect while logins are on. `passwords`: checks them on a thread of their own.
//!   `token_file`: reads the token of a client.
//! * [`transport`]: the byte streams: TCP, or the in-memory network of [`memory`] for tests and simulations. [`tls`]
//!   wraps either. `unix`: the sockets for local clients of etcd. `peer_urls`: dials a member as its URLs say.
//! * `outbound`: [`Outbound`], the bounded send queue of a connection; `writer` drains it in batches.
//! * [`connection`]: reads, writes and sends keep-alives, as one future; [`faults`] injects faults into it.
//!   `traffic` measures those with other nodes, and `probes` their round trips.
//! * [`link`]: keeps a connection to a peer node open. [`listener`]: accepts connections. [`serve`]: handles an
//!   accepted connection until it ends. `relay`: passes that of a client on to a node that it cannot reach.
//! * [`router`]: finds the actor for each address. [`gate`]: checks packets that arrive on accepted connections.
//!   `admission`: which requests a user may make. `translator`: serves clients that use another encoding.
//!   `clients`: what each client uses.
//! * `trust`: whether the nodes' data is sound. `health`: whether they work. `modes`: which stores take no writes.
//! * `local`: the connection of a client to the node in its own process. `shortcut`: the path of a port's short reads
//!   to the replica on its node. `etcd`: the port for clients of etcd.
//! * `exchange`: messages before the nodes run. `latecomer`: answers a member of etcd that has missed the takeover.
//! * `wrong_port`: answers a native client at an HTTP port.
//!
//! Invariants:
//!
//! * Input from the network never causes a panic, is validated before use, and makes memory grow by at most a small
//!   multiple of its size. Queues, frames, handshakes, connections and open requests are bounded.
//! * Packets of one connection arrive in order, at most once. When a connection breaks, packets in flight are lost, and
//!   the senders (Raft, clerks) retry. Raft messages queued for a lost connection are dropped because they are stale.
//! * Each node dials every other node, and sends its own Raft messages only over the connection that it dialled.
//! * Futures run on the current thread and depend only on tokio's clock and reactor. There is no global state, so the
//!   same code runs reproducibly in a simulation.
//!
//! Out of scope: retries other than redialling, deduplication, request timeouts.

pub(crate) mod absence;
pub(crate) mod admission;
mod authentication;
pub(crate) mod backoff;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes have budgets"))]
pub(crate) mod budget;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes report their clients"))]
pub(crate) mod clients;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod codec;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod connection;
#[cfg(feature = "server")]
pub(crate) mod etcd;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes prepare data directories"))]
pub(crate) mod exchange;
pub mod faults;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod gate;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod handshake;
mod healing;
#[cfg(feature = "server")]
pub(crate) mod health;
mod latecomer;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod link;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod listener;
pub(crate) mod local;
mod log_limiter;
pub mod memory;
#[cfg(feature = "server")]
pub(crate) mod modes;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod opening;
mod outbound;
#[cfg(feature = "server")]
pub(crate) mod passwords;
pub(crate) mod peer_urls;
mod probes;
mod relay;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod router;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod serve;
mod settings;
#[cfg(feature = "server")]
pub(crate) mod shortcut;
pub mod tls;
pub(crate) mod token_file;
pub(crate) mod traffic;
pub(crate) mod translator;
pub mod transport;
pub(crate) mod trust;
#[cfg(unix)]
pub(crate) mod unix;
pub(crate) mod wait;
mod watermarks;
mod writer;
#[cfg(feature = "server")]
pub(crate) mod wrong_port;

pub use log_limiter::LogLimiter;
pub use outbound::{Outbound, OutboundStats, SendError};
pub use settings::NetSettings;
