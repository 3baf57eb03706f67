//! Explains the errors of the client to an operator.

use super::config::Config;
use super::exit::{self, Failure};
use crate::client::environment::{FENCE_VARIABLE, outer_locks};
use crate::logic::capacity::DELETING_IS_USELESS;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::quoted;
use crate::net::absence::may_be_down;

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
            _ if let Some((limit, max)) = exceeded_limit(&error) => {
                format!("{error}; {}", limit_remedy(limit, max))
            }
            ClerkError::LeaseExpired => {
                "the lease has expired or never existed; create a new one with `quorate lease grant`"
                    .to_owned()
            }
            ClerkError::LockLost { lock } => {
                let text = format!(
                    "the lock {} is no longer held under this fence; nothing was changed",
                    quoted(lock)
                );
                if outer_locks().is_empty() {
                    text
                } else {
                    format!("{text}. To write without the lock, unset {FENCE_VARIABLE}")
                }
            }
            ClerkError::Timeout { maybe: true, cause } => {
                format!("no answer in time ({cause}); the change may or may not have taken effect")
            }
            ClerkError::Timeout { maybe: false, cause } => {
                let question = if may_be_down(cause) { "Is the cluster running? " } else { "" };
                format!("no answer in time: {cause}; nothing was changed. {question}See `quorate status`")
            }
            error => error.to_string(),
        };
        Failure::new(code, message)
    }
}

/// Returns the key and the value of the limit that the request, or one of its operations, has exceeded.
fn exceeded_limit(error: &ClerkError) -> Option<(&str, u64)> {
    match error {
        ClerkError::Limit { limit, max, .. } => Some((limit, *max)),
        ClerkError::Operation { error, .. } => exceeded_limit(error),
        _ => None,
    }
}

fn limit_remedy(key: &str, max: u64) -> String {
    const UNCHANGEABLE: &str = "this limit cannot be changed";
    let setting = format!("limits.{key}");
    match Exceeded::of(key) {
        Exceeded::Capacity if max == 0 => format!("free space on that node; {DELETING_IS_USELESS}"),
        Exceeded::Capacity => "free space on that node, give it more capacity, or delete keys".to_owned(),
        Exceeded::Limit(limit) if Config::has_key(&setting) => {
            let way_around = match limit {
                Limit::TxnOps => Some("use `quorate batch --no-atomic`"),
                Limit::TxnBytes => Some("use smaller values, or `quorate batch --no-atomic`"),
                Limit::ValueBytes => Some("use several keys"),
                _ => None,
            };
            match (way_around, max == limit.cap()) {
                (Some(way), true) => format!("{way}. {setting} cannot be higher, and may be set lower"),
                (Some(way), false) => format!("{way}, or raise {setting} in the nodes' configuration"),
                (None, true) => UNCHANGEABLE.to_owned(),
                (None, false) => format!("to change it, set {setting} in the nodes' configuration"),
            }
        }
        Exceeded::Limit(Limit::TxnParts | Limit::TxnEffort | Limit::TxnReplyBytes) => {
            format!("use several transactions; {UNCHANGEABLE}")
        }
        Exceeded::Limit(_) | Exceeded::Unknown => UNCHANGEABLE.to_owned(),
    }
}

/// Formats a word for a shell.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/.,:_+-@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::capacity::{Bound, StoreLimit};
    use crate::logic::ids::NodeId;
    use crate::logic::kv::limits::caps;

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
            "store size 1001 exceeds the limit set by the disk of n2 = 1000; free space on that node, give it more \
             capacity, or delete keys"
        );
        let taken = message(&limit.name(NodeId(2)), 0);
        assert!(taken.ends_with("= 0; free space on that node; deleting keys does not help"), "{taken}");
        let reworded = message("that n2 can hold", 1000);
        assert!(reworded.ends_with(" give it more capacity, or delete keys"), "{reworded}");
        let highest = message("max_value_bytes", caps::VALUE_BYTES);
        assert!(highest.contains("; use several keys. limits.max_value_bytes cannot be higher"), "{highest}");
        for (limit, max) in [
            ("max_key_bytes", caps::KEY_BYTES),
            ("max_txn_effort", caps::TXN_EFFORT),
            ("max_key_ttl_ms", 1000),
            ("max_unknown", 1000),
        ] {
            let fixed = message(limit, max);
            assert!(fixed.ends_with("; this limit cannot be changed"), "{fixed}");
        }
    }

    #[test]
    fn a_limit_within_a_transaction_has_a_remedy() {
        let within = |error| ClerkError::Operation { position: 0, error: Box::new(error) };
        for (limit, remedy) in
            [("max_value_bytes", "several keys"), ("max_txn_effort", "several transactions")]
        {
            let error = ClerkError::Limit { limit: limit.into(), what: "size".into(), max: 1, asked: 2 };
            let message = Failure::from(within(within(error))).message;
            assert!(message.contains(&format!("{limit} = 1; use {remedy}")), "{message}");
        }
    }

    #[test]
    fn a_cluster_that_has_answered_is_not_suspected_to_be_down() {
        let asks = |cause: &str| {
            let error = ClerkError::Timeout { maybe: false, cause: cause.into() };
            Failure::from(error).message.contains("Is the cluster running?")
        };
        assert!(asks("no node can be reached (a:1: cannot connect: Connection refused (os error 111))"));
        assert!(!asks("no node can be reached (a:1: cannot connect: the certificate has expired)"));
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
