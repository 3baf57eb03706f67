//! Typed messages between the actix actors of different processes, and actors that run in only one of them.
//!
//! A [`Bridge`] connects a process to the others. It [exposes](Bridge::expose) a supervised actor under a name, offers
//! a [singleton](Bridge::singleton), and returns [handles](Remote) to names. The store keeps the names, and its
//! permissions decide who may serve and call them. Messages travel directly between the processes, over TLS.
//! `docs/remote.md` is the guide, and `docs/reference/rust.md` has the limits.
//!
//! ```
//! use actix::prelude::*;
//! use actix_supervision::{Child, Tree};
//! use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
//!
//! #[derive(Message, serde::Serialize, serde::Deserialize)]
//! #[rtype(result = "u64")]
//! struct Add(u64, u64);
//!
//! impl RemoteMessage for Add {
//!     const NAME: &str = "calc.add";
//! }
//!
//! struct Calc;
//!
//! impl Actor for Calc {
//!     type Context = Context<Self>;
//! }
//!
//! impl Handler<Add> for Calc {
//!     type Result = u64;
//!
//!     fn handle(&mut self, Add(a, b): Add, _: &mut Context<Self>) -> u64 {
//!         a + b
//!     }
//! }
//!
//! # #[actix::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = quorate::sim::TestCluster::start(1).await;
//! # let client = cluster.client().await;
//! let bridge = Bridge::bind(&client, BridgeOptions::default()).await?;
//! let calc = Child::new("calc", |_| Calc);
//! let exposed = bridge.expose("calc", &calc.address()).accept::<Add>();
//! let app = Tree::new("app").child(bridge.child()).child(calc).child(exposed).start().await?;
//!
//! // In this process, or in any other:
//! assert_eq!(bridge.remote::<Add>("calc").ask(Add(1, 2)).await?, 3);
//! # drop(app);
//! # Ok(())
//! # }
//! ```
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `bridge`, `status` | the shared state, and what it tells about itself |
//! | `threads` | the supervised child that runs the listener and all connections |
//! | `inspect` | the names, for operators |
//! | `handle` | the typed handles of callers |
//! | `outbox` | the messages that wait for one actor, and the asks that wait for its replies |
//! | `link`, `outbound` | finds and dials the providers of an outbox, and one connection to a provider |
//! | `view` | what a caller knows of a name |
//! | `expose`, `singleton` | the supervised children that provide a name |
//! | `fences` | revokes the fence of a singleton's failed actor |
//! | `routes` | turns bytes into the messages that an actor accepts |
//! | `places` | bounds the unfinished handlers of a name |
//! | `triage`, `ticket` | decides which waiting asks are skipped, and knows whether a message has started |
//! | `service`, `inbound` | a provided name, and one connection to it |
//! | `names`, `members` | the keys of a name in the store, and the providers that they list |
//! | `frame`, `wire`, `tls` | the protocol, buffered connections, and their encryption |
//! | `value` | encodes messages and replies within the limits |
//! | `task` | a supervised future that finishes its work when it is stopped |

mod bridge;
mod error;
mod expose;
mod fences;
#[allow(missing_docs, reason = "only tests and fuzz targets reach it")]
pub(crate) mod frame;
mod handle;
mod inbound;
#[cfg(feature = "cli")]
pub(crate) mod inspect;
mod link;
mod members;
mod names;
mod outbound;
mod outbox;
mod places;
mod routes;
mod service;
mod singleton;
mod status;
mod task;
#[cfg(all(test, feature = "simulation"))]
mod tests;
mod threads;
mod ticket;
#[allow(missing_docs, reason = "only tests and fuzz targets reach it")]
pub(crate) mod tls;
mod triage;
mod value;
mod view;
#[allow(missing_docs, reason = "only tests and fuzz targets reach it")]
pub(crate) mod wire;

use actix::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::bridge::{Bridge, BridgeOptions};
pub use self::error::{Error, Reason};
pub use self::expose::Exposed;
pub use self::handle::{Monitor, Presence, Remote};
pub use self::members::{Member, Members};
pub use self::singleton::Singleton;
pub use self::status::Status;

/// An actix message that can be sent to another process.
pub trait RemoteMessage:
    Message<Result: Serialize + DeserializeOwned + Send> + Serialize + DeserializeOwned + Send + 'static
{
    /// Identifies this type of message between processes, so keep it the same in all releases of your program. It has
    /// at most 255 bytes.
    const NAME: &'static str;
}

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/remote.md")]
struct Manual;
