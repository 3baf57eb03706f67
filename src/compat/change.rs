//! The changes of release c8b55f2, and their conditions.
//!
//! The condition of a change was tested after the earlier changes of its batch. The conditions of a transaction are all
//! tested first. Each change has a known effect on the version of its key, so the one can be computed from the other.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::logic::hex;
use crate::logic::kv::op::{Compare, Lifetime, Op, Relation, Txn, Version};

/// Why a line of a batch or a history is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("missing field `{0}`")]
    Missing(&'static str),
    #[error("{0:?} is not hexadecimal, with two digits per byte")]
    NotHex(String),
    #[error("{0:?} is not ok, no_key, version, maybe, unknown or failed")]
    UnknownResult(String),
    /// The fields do not fit together.
    #[error("{0}")]
    Invalid(&'static str),
}

/// A change of a key.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` for `check`, which only has a condition.
    pub(super) op: Option<Op>,
    /// The version that the key must have.
    pub(super) expect: Option<Version>,
}

impl Change {
    /// Creates a `put`, `append`, `delete` or `check`. `None` if the value does not fit the name.
    pub(super) fn new(
        name: &str,
        key: Bytes,
        value: Option<Bytes>,
        expect: Option<Version>,
    ) -> Option<Change> {
        let op = match (name, value) {
            ("put", Some(value)) => Some(Op::Put { key: key.clone(), value, lifetime: Lifetime::Forever }),
            ("append", Some(value)) => Some(Op::Append { key: key.clone(), value }),
            ("delete", None) => Some(Op::Delete { key: key.clone() }),
            ("check", None) => None,
            _ => return None,
        };
        Some(Change { key, op, expect })
    }
}

/// Reads a key or value that is given as text or in hexadecimal.
pub(super) fn bytes(text: Option<String>, digits: Option<String>) -> Result<Option<Bytes>, LineError> {
    match (text, digits) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(digits)) => Ok(Some(hex::read(&digits).ok_or(LineError::NotHex(digits))?.into())),
        (Some(_), Some(_)) => {
            Err(LineError::Invalid("a key or value is given both as text and in hexadecimal"))
        }
    }
}

/// Builds a transaction from changes.
#[derive(Default)]
pub(super) struct Sequence {
    pub(super) txn: Txn,
    effects: BTreeMap<Bytes, Effect>,
}

/// The effect of the changes so far on a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Effect {
    pub(super) deleted: bool,
    /// The number of puts and appends since the start, or since the last delete.
    pub(super) writes: u64,
}

impl Sequence {
    pub(super) fn push(&mut self, Change { key, op, expect }: Change) {
        if let Some(version) = expect {
            self.require(&key, version, true);
        }
        let Some(op) = op else { return };
        let effect = self.effects.entry(key).or_default();
        match op {
            Op::Delete { .. } => *effect = Effect { deleted: true, writes: 0 },
            _ => effect.writes += 1,
        }
        self.txn.then.push(op);
    }

    /// Returns the effect of the changes so far on a key.
    pub(super) fn effect(&self, key: &Bytes) -> Effect {
        self.effects.get(key).copied().unwrap_or_default()
    }

    /// Requires that the key has this version after the changes so far, or that it has another one.
    pub(super) fn require(&mut self, key: &Bytes, version: Version, equal: bool) {
        let Effect { deleted, writes } = self.effect(key);
        let compare = match version.checked_sub(writes) {
            Some(before) if !deleted => {
                let result = if equal { Relation::Equal } else { Relation::NotEqual };
                Compare { result, ..Compare::version(key.clone(), before) }
            }
            // The outcome does not depend on the store: the condition holds always, or never.
            before if (before == Some(0)) == equal => return,
            _ => Compare::version(key.clone(), Version::MAX),
        };
        self.txn.compare.push(compare);
    }
}
