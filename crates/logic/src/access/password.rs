//! The hashes of passwords.

use ring::hmac;
use serde::{Deserialize, Serialize};

use super::Token;
use crate::hex;

/// The costs of bcrypt that a node computes. One hash of the highest takes seconds, in which all other logins wait.
pub const PASSWORD_COSTS: std::ops::RangeInclusive<u32> = 4..=16;

/// The length of a hash in bcrypt's format.
const HASH_BYTES: usize = 60;

/// The hash of a password in bcrypt's format; empty if no password fits. Its `Debug` output hides it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(String);

impl PasswordHash {
    /// Takes a hash. Anything of another form becomes the empty one.
    pub fn new(hash: &[u8]) -> PasswordHash {
        let text =
            str::from_utf8(hash).ok().filter(|text| text.len() == HASH_BYTES && text.starts_with("$2"));
        PasswordHash(text.unwrap_or_default().to_owned())
    }

    /// Returns the hash as text.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the cost with which the hash was computed.
    pub fn cost(&self) -> Option<u32> {
        self.0.get(4..6)?.parse().ok()
    }

    /// Whether a node checks passwords against this hash.
    pub fn is_usable(&self) -> bool {
        self.0.len() == HASH_BYTES && self.cost().is_some_and(|cost| PASSWORD_COSTS.contains(&cost))
    }

    /// Returns the token of the user with this hash below feature level [`RIGHTS`](crate::features::RIGHTS).
    pub(super) fn token(&self, name: &str, salt: &str) -> Option<Token> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        let secret = hex::write(hmac::sign(&key, [salt, name].concat().as_bytes()).as_ref());
        self.is_usable().then(|| Token::of_text(format!("{secret}.{}", hex::write(name.as_bytes()))))
    }
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordHash(secret)")
    }
}
