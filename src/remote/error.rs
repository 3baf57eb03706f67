//! Why a message to a remote actor fails.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::logic::clerk_error::ClerkError;

/// Why a message has failed, and whether it is safe to send it again.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Error {
    /// The actor has not handled the message, and never will. A retry is safe.
    #[error("the message was not delivered: {0}")]
    NotDelivered(Reason),
    /// The actor may have handled the message, or may still do so. Retry only if the message is idempotent.
    #[error("the message may have been handled: {0}")]
    Maybe(Reason),
}

impl Error {
    /// Whether the actor may have handled the message.
    pub fn is_maybe(&self) -> bool {
        matches!(self, Error::Maybe(_))
    }

    /// Returns the cause of the failure.
    pub fn reason(&self) -> &Reason {
        let (Error::NotDelivered(reason) | Error::Maybe(reason)) = self;
        reason
    }
}

/// The cause of a failure.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// No process provides this name, or the chosen [member](super::Member) no longer does.
    #[error("no provider of {0:?} is registered")]
    NoProvider(String),
    /// A provider is registered, but the connection to it has failed.
    #[error("{0}")]
    Unreachable(String),
    /// The user of the client lacks a permission for the keys of the name.
    #[error("{0}")]
    Denied(String),
    /// The store has failed a request about the name.
    #[error("the store cannot look up the name: {0}")]
    Store(ClerkError),
    /// The name is not valid.
    #[error("{0}")]
    InvalidName(String),
    /// The [child](super::Bridge::child) of the bridge is not running.
    #[error("the bridge is not running; add `bridge.child()` to a running supervision tree")]
    BridgeStopped,
    /// Too many messages wait for this actor.
    #[error("the queue of messages for this actor is full; use `send` to wait for room")]
    Full,
    /// The deadline has passed, or the provider has refused the ask because its actor is overloaded.
    #[error("the deadline has passed, or the actor is overloaded")]
    Timeout,
    /// The provider does not accept messages with this [name](super::RemoteMessage::NAME).
    #[error("the provider does not accept the message {0:?}; add it with `accept`, or upgrade the provider")]
    UnknownMessage(String),
    /// The message exceeds a limit, or cannot be encoded or decoded.
    #[error("{0}")]
    BadMessage(String),
    /// The actor has handled the message, but its reply exceeds a limit, or cannot be encoded or decoded.
    #[error("{0}")]
    BadReply(String),
    /// The actor has ended, for example by a panic.
    #[error("the actor has ended")]
    ActorEnded,
}

impl Reason {
    pub(super) fn of(error: impl Into<ClerkError>) -> Reason {
        match error.into() {
            ClerkError::PermissionDenied(text) => Reason::Denied(text),
            error => Reason::Store(error),
        }
    }

    /// Whether waiting does not help.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, Reason::Denied(_) | Reason::InvalidName(_))
    }
}
