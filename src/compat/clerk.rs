//! The state machine of the client: it finds the leader, retries requests, and classifies failures.
//!
//! A [`Clerk`] has one input method, [`Clerk::step`]. It takes a call, a response, a link event or the passing of
//! time, and returns the requests to send, the addresses to connect to, and the finished calls.

pub use crate::actors::clerk::core::{Call, CallId, Clerk, ClerkOptions, EndpointId, Input, Output};
#[doc(inline)]
pub use crate::logic::clerk_error::ClerkError;
pub use crate::messages::call::{Action, Outcome};
