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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::capacity::{Bound, StoreLimit};
    use crate::logic::ids::NodeId;

    #[test]
    fn limit_errors_name_the_setting_unless_the_limit_is_fixed() {
        let message = |limit: &str, max| {
            let error =
                ClerkError::Limit { limit: limit.into(), what: "store size".into(), max, asked: max + 1 };
            Failure::from(error).message
        };
        let value = message("max_value_bytes", 1000);
        assert!(value.ends_with("raise limits.max_value_bytes in the nodes' configuration"), "{value}");
        let key = message("max_key_bytes", 1000);
        assert!(
            key.ends_with("; to change it, set limits.max_key_bytes in the nodes' configuration"),
            "{key}"
        );
        let limit = StoreLimit::new(1000, Bound::Disk);
        let small = message(&limit.name(NodeId(2)), limit.bytes);
        assert_eq!(
            small,
            "store size 1001 exceeds the limit set by the disk of n2 = 1000; delete keys, or give n2 more disk"
        );
        for (limit, max) in [
            ("max_value_bytes", caps::VALUE_BYTES),
            ("max_txn_effort", caps::TXN_EFFORT),
            ("max_key_ttl_ms", 1000),
        ] {
            let fixed = message(limit, max);
            assert!(fixed.ends_with("; this limit cannot be changed"), "{fixed}");
        }
    }

    #[test]
    fn only_an_unknown_outcome_is_a_maybe() {
        let timeout = |maybe| ClerkError::Timeout { maybe, cause: "no leader".into() };
        let codes = [
            (ClerkError::NotFound { key: "k".into() }, exit::REFUSED),
            (ClerkError::VersionMismatch { key: "k".into(), expected: 2, actual: 3 }, exit::REFUSED),
            (ClerkError::PermissionDenied("x".into()), exit::REFUSED),
            (timeout(false), exit::UNAVAILABLE),
            (timeout(true), exit::MAYBE),
            (ClerkError::Maybe, exit::MAYBE),
            (ClerkError::Unavailable("x".into()), exit::UNAVAILABLE),
        ];
        for (error, code) in codes {
            assert_eq!(Failure::from(error.clone()).code, code, "{error:?}");
        }
    }
}
