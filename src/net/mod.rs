//! Networking: carries packets between processes.
//!
//! This module contains plain values and futures, no actors. A supervised actor owns a listener, a link or a connection
//! by spawning its future, and stops it by dropping that future.
//!
//! Begin reading at `connection`, which runs one connection. Below it are the byte streams ([`transport`], [`tls`],
//! [`memory`]), the frames (`codec`) and the send queue (`Outbound`). `link` and `listener` open connections,
//! with the handshake of `opening`.
//!
//! Two groups build on this transport. `server` is a node's side of a connection: who may connect, what a client may
//! ask, and which actor gets each packet. `etcd` is the port for clients of etcd.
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
pub(crate) mod backoff;
pub(crate) mod codec;
pub(crate) mod connection;
#[cfg(feature = "server")]
pub(crate) mod etcd;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only nodes prepare data directories"))]
pub(crate) mod exchange;
pub(crate) mod faults;
pub(crate) mod handshake;
pub(crate) mod link;
pub(crate) mod listener;
pub(crate) mod log_limiter;
pub mod memory;
pub(crate) mod opening;
pub(crate) mod outbound;
pub(crate) mod owner;
pub(crate) mod peer_urls;
pub(crate) mod server;
mod settings;
pub mod tls;
pub(crate) mod token_file;
pub(crate) mod traffic;
pub mod transport;
#[cfg(unix)]
pub(crate) mod unix;
pub(crate) mod wait;
mod writer;
#[cfg(feature = "server")]
pub(crate) mod wrong_port;

pub(crate) use log_limiter::LogLimiter;
pub(crate) use outbound::{Outbound, SendError};
pub use settings::NetSettings;
