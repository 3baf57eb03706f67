//! Token rotation: replaces a user's token without changing the user's roles or permissions.
//!
//! A rotation has two steps. The first gives the user a new token, and leaves the earlier tokens valid. The second sets
//! their expiry time, and is sent only after the client has stored the new token. So neither an interruption nor a lost
//! response locks a user out, not even the last administrator.
//!
//! The cluster map stores the newest token, and the catalog stores the earlier tokens. A token is valid for as long as
//! it is stored. Only the shard controller reads a clock, and it removes expired tokens with an ordinary change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AccountError, Accounts, Secret, Users};

/// The maximum number of earlier tokens of a user. A further rotation invalidates the oldest.
pub(super) const MAX_EARLIER_TOKENS: usize = 8;

/// The length of a [digest](super::Token::digest).
const DIGEST_BYTES: usize = 64;

/// The users that have earlier tokens, by name.
pub type Rotations = BTreeMap<String, Rotation>;

/// The valid tokens of a user that has several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Rotation {
    /// The newest token. A node may receive the catalog before the matching map, and uses this field to tell this user
    /// from another user of the same name.
    newest: TokenDigest,
    /// The earlier tokens, oldest first.
    pub earlier: Vec<EarlierToken>,
}

/// A token that has been replaced, and is still valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EarlierToken {
    /// The digest of the token.
    pub digest: TokenDigest,
    /// The Unix time in milliseconds at which the token expires; `None` between the two steps of a rotation.
    pub until_ms: Option<u64>,
}

/// The [digest](super::Token::digest) of a token. Its `Debug` output hides it, because changes are logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenDigest(pub String);

impl std::fmt::Debug for TokenDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

impl Rotation {
    /// Returns the digests of all tokens, oldest first.
    pub fn digests(&self) -> impl Iterator<Item = &str> {
        self.earlier.iter().map(|token| &token.digest).chain([&self.newest]).map(|digest| digest.0.as_str())
    }

    /// Whether one of the tokens has this digest.
    pub fn contains(&self, digest: &str) -> bool {
        self.digests().any(|own| own == digest)
    }

    /// Whether the second step of a rotation is missing, so that an earlier token has no expiry time.
    pub fn is_unfinished(&self) -> bool {
        self.earlier.iter().any(|token| token.until_ms.is_none())
    }
}

impl EarlierToken {
    fn has_ended(&self, now_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms <= now_ms)
    }
}

impl Accounts {
    /// Returns the name of the user for which a token is valid.
    pub fn holder_of<'a>(&'a self, users: &'a Users, digest: &str) -> Option<&'a str> {
        let newest = users.iter().find(|(_, user)| user.token == digest).map(|(name, _)| name);
        let earlier = || self.rotations.iter().find(|(_, it)| it.contains(digest)).map(|(name, _)| name);
        newest.or_else(earlier).map(String::as_str)
    }

    /// Whether any earlier token has expired at this Unix time.
    pub fn has_expired_tokens(&self, now_ms: u64) -> bool {
        self.rotations.values().flat_map(|rotation| &rotation.earlier).any(|token| token.has_ended(now_ms))
    }

    pub(super) fn add_token(
        &mut self,
        users: &mut Users,
        name: &str,
        token: &TokenDigest,
    ) -> Result<(), AccountError> {
        // Any other text could equal the seal of a user with a password.
        let is_digest = token.0.len() == DIGEST_BYTES && token.0.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_digest || self.holder_of(users, &token.0).is_some_and(|holder| holder != name) {
            return Err(AccountError::UnusableToken);
        }
        let user = users.get_mut(name).ok_or(AccountError::NoUser)?;
        if *self.secret_of(name) != Secret::Token {
            return Err(AccountError::NoToken);
        }
        if user.token == token.0 {
            return Ok(());
        }
        let replaced = TokenDigest(std::mem::replace(&mut user.token, token.0.clone()));
        let Rotation { newest, earlier } = self.rotations.entry(name.to_owned()).or_default();
        *newest = token.clone();
        earlier.retain(|earlier| earlier.digest != *token);
        earlier.push(EarlierToken { digest: replaced, until_ms: None });
        earlier.drain(..earlier.len().saturating_sub(MAX_EARLIER_TOKENS));
        Ok(())
    }

    /// Makes the tokens that are older than `newer` expire at `until_ms`, unless they expire sooner. Newer tokens
    /// belong to another rotation, whose command may not have printed its token yet.
    pub(super) fn retire_tokens(&mut self, name: &str, newer: &TokenDigest, until_ms: u64) {
        let Some(rotation) = self.rotations.get_mut(name) else { return };
        let count = rotation.digests().position(|digest| digest == newer.0).unwrap_or(0);
        for token in &mut rotation.earlier[..count] {
            token.until_ms = Some(token.until_ms.map_or(until_ms, |set_ms| set_ms.min(until_ms)));
        }
    }

    pub(super) fn expire_tokens(&mut self, now_ms: u64) {
        self.rotations.retain(|_, rotation| {
            rotation.earlier.retain(|token| !token.has_ended(now_ms));
            !rotation.earlier.is_empty()
        });
    }
}
