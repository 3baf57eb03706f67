//! Explains the errors of the client to an operator.

use super::config::Config;
use super::exit::{self, Failure};
use crate::logic::clerk::ClerkError;
use crate::logic::kv::limits::caps;

/// Adds an exit code and a remedy to an error of the client.
impl From<ClerkError> for Failure {
    fn from(error: ClerkError) -> Self {
        let code = match &error {
            error if error.is_maybe() => exit::MAYBE,
            ClerkError::Timeout { .. } | ClerkError::Unavailable(_) | ClerkError::Overloaded { .. } => {
                exit::UNAVAILABLE
            }
            _ => exit::REFUSED,
        };
        let message = match &error {
            ClerkError::Limit { limit, max, .. } => format!("{error}; {}", limit_remedy(limit, *max)),
            ClerkError::LeaseExpired => {
                "the lease has expired or never existed; create a new one with `quorate lease grant`"
                    .to_owned()
            }
            ClerkError::LockLost { .. } => format!("{error}; nothing was changed"),
            ClerkError::Timeout { maybe: true, cause } => format!(
                "no answer in time ({cause}); the change may or may not have taken effect; read the key to find out"
            ),
            ClerkError::Timeout { maybe: false, cause } => format!(
                "no answer in time: {cause}; nothing was changed. Is the cluster running? See `quorate status`"
            ),
            error => error.to_string(),
        };
        Failure::new(code, message)
    }
}

fn limit_remedy(limit: &str, max: u64) -> String {
    // A limit that follows from the size of a machine; see `StoreLimit::name`.
    if let Some((what, node)) = limit.strip_prefix("set by the ").and_then(|bound| bound.split_once(" of ")) {
        format!("delete keys, or give {node} more {what}")
    } else if max == caps::of(limit) || !Config::has_key(&format!("limits.{limit}")) {
        "this limit cannot be changed".to_owned()
    } else if matches!(limit, "max_txn_ops" | "max_txn_bytes") {
        format!("use `quorate batch --no-atomic`, or raise limits.{limit} in the nodes' configuration")
    } else if limit == "max_value_bytes" {
        format!("use several keys, or raise limits.{limit} in the nodes' configuration")
    } else {
        format!("to change it, set limits.{limit} in the nodes' configuration")
    }
}
