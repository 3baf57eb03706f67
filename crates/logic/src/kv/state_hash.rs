//! A hash of the replicated state.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A 128-bit hash of the whole replicated state. It detects diverging replicas, but does not protect against an
/// attacker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StateHash(pub(super) u128);

impl StateHash {
    /// Returns the hash as bytes, for a log entry or a snapshot.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// The inverse of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: [u8; 16]) -> StateHash {
        StateHash(u128::from_le_bytes(bytes))
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
