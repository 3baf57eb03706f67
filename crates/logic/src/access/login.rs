//! The tokens that a login returns.
//!
//! A token is `SIGNATURE.NAME.TIME` in hexadecimal. The signature covers the time and the user's
//! [seal](Login::seal), and is made with the secret of the cluster. So a login writes nothing, every node
//! accepts its token, and the token ends when the user gets another seal.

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
