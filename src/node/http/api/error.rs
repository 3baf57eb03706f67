//! The errors of the API. Their bodies are those of a command with `--json`.

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::client::named::name_is_taken;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::named;
use crate::node::exit::{self, Failure};

pub(super) struct Error {
    status: StatusCode,
    failure: Failure,
}

impl Error {
    pub(super) fn usage(text: impl Into<String>) -> Error {
        Error { status: StatusCode::BAD_REQUEST, failure: Failure::usage(text) }
    }

    pub(super) fn refused(status: StatusCode, text: impl Into<String>) -> Error {
        Error { status, failure: Failure::new(exit::REFUSED, text) }
    }

    pub(super) fn busy(what: &str) -> Error {
        ClerkError::Unavailable(format!("this node has no more {what}; try again, or use another node"))
            .into()
    }

    pub(super) fn with(self, status: StatusCode) -> Error {
        Error { status, ..self }
    }

    pub(super) fn message(&self) -> &str {
        &self.failure.message
    }

    pub(super) fn json(&self) -> Value {
        let Failure { message, code } = &self.failure;
        json!({"error": {"kind": self.failure.kind(), "message": message, "code": code, "maybe": *code == exit::MAYBE}})
    }
}

fn status_of(error: &ClerkError) -> StatusCode {
    match error {
        ClerkError::Maybe | ClerkError::Timeout { maybe: true, .. } => StatusCode::GATEWAY_TIMEOUT,
        ClerkError::Timeout { .. } | ClerkError::Unavailable(_) | ClerkError::Overloaded { .. } => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        ClerkError::NotFound { .. } => StatusCode::NOT_FOUND,
        ClerkError::VersionMismatch { .. } => StatusCode::PRECONDITION_FAILED,
        ClerkError::Limit { limit, .. } if Exceeded::of(limit).is_store_size() => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        ClerkError::Limit { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        ClerkError::LeaseExpired | ClerkError::LockLost { .. } => StatusCode::CONFLICT,
        ClerkError::Operation { error, .. } => status_of(error),
        ClerkError::Invalid(_) if *error == name_is_taken() => StatusCode::UNPROCESSABLE_ENTITY,
        ClerkError::PermissionDenied(_) => StatusCode::FORBIDDEN,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl From<ClerkError> for Error {
    fn from(error: ClerkError) -> Error {
        if matches!(&error, ClerkError::Limit { limit, .. } if limit == named::LIMIT) {
            let text = "the shard has no room to remember another Idempotency-Key; try again in a minute";
            return ClerkError::Unavailable(text.to_owned()).into();
        }
        if error == ClerkError::LeaseExpired {
            return Error::refused(
                status_of(&error),
                "the lease has ended, and with it its keys or its lock; get a new one",
            );
        }
        Error { status: status_of(&error), failure: error.into() }
    }
}

impl Error {
    /// Converts the error of a call that follows the history, and can start over.
    pub(super) fn of_watch(error: ClerkError) -> Error {
        let cause = match error {
            ClerkError::Compacted { asked, oldest } => {
                format!("the watch needs revision {asked}, but the history begins at revision {oldest}")
            }
            ClerkError::HistoryReplaced => error.to_string(),
            ClerkError::FutureRevision { .. } => format!("{error}, so this cluster has not sent that ID"),
            error => return error.into(),
        };
        Error::refused(
            StatusCode::GONE,
            format!("{cause}; start over with initial=true, and without a cursor"),
        )
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let challenge = (self.status == StatusCode::UNAUTHORIZED)
            .then_some([(WWW_AUTHENTICATE, "Basic realm=\"Quorate\"")]);
        (self.status, challenge, Json(self.json())).into_response()
    }
}
