//! The state machine of the client: it finds the leader, retries requests, and classifies failures.
//!
//! A [`Clerk`] has one input method, [`Clerk::step`]. It takes a call, a response, a link event or the passing of
//! time, and returns the requests to send, the addresses to connect to, and the finished calls.
//!
//! # Guarantees
//!
//! * **With a session** (the default), a change takes effect exactly once, however often it is sent. The caller gets
//!   [`ClerkError::Maybe`] only if the outcome was unknown and either the session was lost, or a server limit
//!   prevented a retry.
//! * **Without a session** (stateless), the server stores nothing per client, and lost replies are visible. For
//!   example, a conditional put fails with `Maybe` if its condition does not hold and an earlier attempt may have
//!   been executed. See `rules`.
//! * Every call with a deadline ends by then, and [`ClerkError::Timeout`] says whether the change may have taken
//!   effect. Calls without a deadline are retried forever.
//! * If the cluster rejects the credentials of the client, all calls fail soon, even without a deadline. Before that,
//!   all nodes are tried, because some may not know a new user yet.
//! * After a call has failed or was abandoned, its change is never sent again, and the next acknowledgement makes the
//!   store reject copies that are still in flight (see `session`).
//! * A scan is not sent again while its node runs, and is cancelled there when its call ends.
//! * No retry storms: one request at a time probes for the leader, pauses have jitter, and everything is bounded.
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
//! | `core` | inputs, outputs, and timeouts |
//! | `dispatch` | from a call to a request |
//! | `reads` | reads at any replica; turns and cancellation of long reads |
//! | `answers` | from a response to the result, or to a retry |
//! | `renewals` | joining the renewals of many callers, before they become calls |
//!
//! The clerk opens no connections, reads no clock, and does not know its callers: `actors::clerk` does that. It does
//! not split calls that concern several shards; each call is for one shard.

mod answers;
mod backoff;
mod call;
mod core;
mod dispatch;
mod endpoints;
mod pending;
mod reads;
pub(crate) mod renewals;
mod route;
mod rules;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use self::answers::is_session_full;
pub use self::call::{Action, Call, CallId, Outcome};
pub use self::core::{Clerk, ClerkOptions, Input, Output};
pub use self::endpoints::EndpointId;
#[doc(inline)]
pub use quorate_logic::clerk_error::ClerkError;
