//! The state machine of the client: it finds the leader, retries requests, and classifies failures.
//!
//! A [`Clerk`] has one input method, [`Clerk::step`]. It takes a call, a response, a link event or the passing of
//! time, and returns the requests to send, the addresses to connect to, and the finished calls. [`Clerk`] lists its
//! guarantees.
//!
//! # Reading order
//!
//! | file | content |
//! |---|---|
//! | `call` | calls, and the node that can answer them |
//! | `rules` | retries without a session: which requests are safe to retry, and what a rejection then means |
//! | `session` | sequence numbers, the window, acknowledgements |
//! | `endpoints` | addresses, connecting, and the node at each address |
//! | `route`, `backoff` | finding the leader of a shard, and the pauses in between |
//! | `pending` | the calls in progress, and matching responses to them |
//! | `state` | inputs, outputs, and timeouts |
//! | `dispatch` | from a call to a request |
//! | `reads` | reads at any replica; turns and cancellation of long reads |
//! | `answers` | from a response to the result, or to a retry |
//! | `silence` | finding the successor of a silent leader |
//! | `contact` | whether the cluster serves, and whether it was replaced |
//! | `renewals` | joining the renewals of many callers, before they become calls |
//! | `invariants` | what holds between two inputs |
//!
//! The clerk opens no connections, reads no clock, and does not know its callers: `actors::clerk` does that. It does
//! not split calls that concern several shards; each call is for one shard.

mod answers;
mod backoff;
mod call;
mod contact;
mod dispatch;
mod endpoints;
mod invariants;
mod pending;
mod reads;
pub(crate) mod renewals;
mod route;
mod rules;
mod session;
mod silence;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use self::answers::is_session_full;
pub use self::call::{Call, CallId};
pub use self::endpoints::EndpointId;
pub use self::state::{Clerk, ClerkOptions, Input, Output};
use crate::logic::clerk_error::ClerkError;
use crate::messages::call::Outcome;
