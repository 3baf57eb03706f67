//! Replicates a state machine of your own: a queue, a ledger, a scheduler.
//!
//! ```
//! use quorate::rsm::{Meta, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Tickets {
//!     issued: u64,
//! }
//!
//! impl StateMachine for Tickets {
//!     type Command = u64;
//!     type Reply = u64;
//!
//!     fn apply(&mut self, count: u64, _: &Meta) -> u64 {
//!         self.issued += count;
//!         self.issued
//!     }
//! }
//!
//! # async fn run(client: quorate::Client) -> Result<(), quorate::rsm::Error> {
//! let tickets = client.replicate::<Tickets>("tickets").await?;
//! let last = tickets.submit(3).await?; // exactly once
//! let issued = tickets.query(|it| it.issued).await?; // linearizable
//! # Ok(())
//! # }
//! ```
//!
//! The store is the log of the machine. Each process that opens the machine has a *copy*, which applies the log in
//! order. `docs/rsm.md` is the guide, and `docs/reference/rust.md` has the limits.
//!
//! # Files
//!
//! | file | contents |
//! |---|---|
//! | `handle` | [`Replicated`], through which a program uses its copy |
//! | `format` | core: the keys and values in the store |
//! | `state` | core: applies entries to the user's machine, and takes and restores its snapshots |
//! | `calls` | core: the commands and queries that wait |
//! | `identity` | core: what a machine is, and which code belongs to it |
//! | `room` | core: keeps room in the store for the next snapshot |
//! | `shared` | what the handles share with the copy, and the timer for their deadlines |
//! | `status` | [`Status`] |
//! | `inspect` | reads machines without their code, for `quorate machine` |
//! | `store` | the requests to the store |
//! | `copy` | the actor around these |
//! | `check` | finds machines that are not deterministic |
//! | `audit` | finds them in the simulation of a user |
//! | `replies` | compares replies of the standard types, for `audit` |

pub(crate) mod audit;
mod calls;
mod check;
mod copy;
mod error;
mod format;
mod handle;
mod identity;
pub(crate) mod inspect;
mod replies;
mod room;
mod shared;
mod state;
mod status;
mod store;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::check::{Flaw, check};
pub use self::error::{Error, Reason};
pub use self::handle::{Changes, Replicated};
pub use self::status::{Snapshot, Status};

const DEFAULT_SNAPSHOT_AFTER_BYTES: u64 = 256 << 10;

/// A deterministic state machine. It begins as the `Default` of the code that submits its first command, and its
/// serialized form is its snapshot.
pub trait StateMachine: Default + Serialize + DeserializeOwned + 'static {
    /// A change of the state. Commands are stored, so later versions of the program must still decode them.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. It is not stored.
    type Reply: Send + 'static;

    /// The newest version of the rules that this code has; see [`Replicated::upgrade`].
    const VERSION: u32 = 1;

    /// A name for what the machine is, which stays the same in all releases of the program. Code of another kind cannot
    /// open it. Without a kind, the names of the type, its fields and its commands decide.
    const KIND: &'static str = "";

    /// A snapshot is taken when the log has this size, and is at least as large as the last snapshot. The default is
    /// 256 KiB. A simulation lowers the default for most seeds, but leaves any other value unchanged.
    const SNAPSHOT_AFTER_BYTES: u64 = DEFAULT_SNAPSHOT_AFTER_BYTES;

    /// Executes a command. Every copy must get the same state and reply, so this may depend only on its arguments: not
    /// on clocks, files, random numbers or the order of a `HashMap`. Return an error as a reply. A panic stops all
    /// copies until the code is corrected.
    fn apply(&mut self, command: Self::Command, meta: &Meta) -> Self::Reply;

    /// Converts the state when [`Replicated::upgrade`] raises the version from `from` to `meta.version`.
    fn upgrade(&mut self, from: u32, meta: &Meta) {
        let _ = (from, meta);
    }

    /// Returns whether two copies have given the same reply, or `None` if that is unknown. Only a simulation calls it,
    /// and warns of `None`. If the reply implements `PartialEq`, return `Some(first == second)`.
    ///
    /// The default compares `()`, `bool`, integers and `String`, also in an `Option`, or in a `Result` whose error is
    /// `()`, `String` or `&str`.
    fn replies_match(first: &Self::Reply, second: &Self::Reply) -> Option<bool> {
        replies::compare(first, second)
    }
}

/// What [`StateMachine::apply`] may know besides its command. It is the same in every copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Meta {
    /// The number of this command: 1, 2 and so on. An upgrade has a number, too.
    pub position: u64,
    /// Unix time in milliseconds: the highest that the clock of any submitter has shown so far, but at most a second
    /// ahead of the store's clock. It never falls. A submitter's clock is
    /// [`Client::unix_time_ms`](crate::Client::unix_time_ms).
    pub time_ms: u64,
    /// A random number, which differs from command to command. It is no secret.
    pub seed: u64,
    /// The version of the rules that apply to this command.
    pub version: u32,
}

/// Compiles and runs the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rsm.md")]
struct Manual;
