//! The tokens that a login returns.
//!
//! A token is `SIGNATURE.NAME.TIME` in hexadecimal. The signature covers the time and the user's
//! [seal](Login::seal), and is made with the secret of the cluster. So a login writes nothing, every node
//! accepts its token, and the token ends when the user gets another seal.

use std::collections::BTreeMap;

use ring::hmac;

use super::{Login, Rights, Token};
use crate::hex;

/// Signs and verifies tokens. Its `Debug` output hides the secret.
#[derive(Clone, Debug)]
pub(super) struct TokenKey(hmac::Key);

fn signed_part(seal: &str, time_ms: u64) -> Vec<u8> {
    [seal.as_bytes(), &time_ms.to_be_bytes()].concat()
}

impl TokenKey {
    pub(super) fn new(secret: &str) -> TokenKey {
        TokenKey(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }

    pub(super) fn sign(&self, name: &str, seal: &str, time_ms: u64) -> Token {
        let signature = hex::write(hmac::sign(&self.0, &signed_part(seal, time_ms)).as_ref());
        Token::of_text(format!("{signature}.{}.{time_ms:012x}", hex::write(name.as_bytes())))
    }

    /// Returns the user for which this key has signed the token, if that was at the Unix time `oldest_ms` or later.
    pub(super) fn verify<'a>(&self, token: &Token, oldest_ms: u64, rights: &'a Rights) -> Option<&'a Login> {
        let (signature, rest) = token.text.split_once('.')?;
        let (name, time) = rest.split_once('.')?;
        let time_ms = u64::from_str_radix(time, 16).ok().filter(|time_ms| *time_ms >= oldest_ms)?;
        let login = rights.user(str::from_utf8(&hex::read(name)?).ok()?)?;
        hmac::verify(&self.0, &signed_part(&login.seal, time_ms), &hex::read(signature)?).ok()?;
        Some(login)
    }
}

/// When a node has last accepted each token. A token that is in use does not expire there.
#[derive(Default)]
pub struct LastUses {
    times_ms: BTreeMap<String, u64>,
    /// When the unused tokens were last dropped.
    swept_ms: u64,
}

impl LastUses {
    /// Whether the token was accepted at this Unix time or later.
    pub fn is_used_since(&self, token: &Token, oldest_ms: u64) -> bool {
        self.times_ms.get(&token.text).is_some_and(|time_ms| *time_ms >= oldest_ms)
    }

    /// Notes that a token was accepted. The uses before `oldest_ms` no longer matter.
    pub fn note(&mut self, token: &Token, now_ms: u64, oldest_ms: u64) {
        if self.swept_ms < oldest_ms {
            self.times_ms.retain(|_, time_ms| *time_ms >= oldest_ms);
            self.swept_ms = now_ms;
        }
        match self.times_ms.get_mut(&token.text) {
            Some(time_ms) => *time_ms = now_ms,
            None => drop(self.times_ms.insert(token.text.clone(), now_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tokens_of_two_lifetimes_are_remembered() {
        const TTL_MS: u64 = 1000;
        let (mut uses, busy) = (LastUses::default(), Token::from("busy"));
        for now_ms in TTL_MS..100_000 {
            assert_eq!(uses.is_used_since(&busy, now_ms - TTL_MS), now_ms > TTL_MS);
            uses.note(&busy, now_ms, now_ms - TTL_MS);
            uses.note(&Token::of_text(now_ms.to_string()), now_ms, now_ms - TTL_MS);
            assert!(uses.times_ms.len() as u64 <= 2 * TTL_MS + 3);
        }
        assert!(uses.is_used_since(&"99000".into(), 99_000) && !uses.is_used_since(&"98999".into(), 99_000));
    }
}
