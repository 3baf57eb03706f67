//! The tokens that a login returns.
//!
//! A token is `SIGNATURE.NAME.TIME` in hexadecimal. The signature covers the time and the user's
//! [seal](super::Login::seal), and is made with the secret of the cluster. So a login writes nothing, every node
//! accepts its token, and the token ends when the user gets another seal.

use ring::hmac;

use super::Token;
use crate::hex;

/// Signs and verifies tokens. Its `Debug` output hides the secret.
#[derive(Clone, Debug)]
pub struct TokenKey(hmac::Key);

/// The parts of a token, before its signature is verified.
pub(super) struct Claim {
    pub(super) name: String,
    /// The Unix time of the login in milliseconds.
    pub(super) time_ms: u64,
    signature: Vec<u8>,
}

impl Claim {
    pub(super) fn of(token: &Token) -> Option<Claim> {
        let (signature, rest) = token.text.split_once('.')?;
        let (name, time) = rest.split_once('.')?;
        Some(Claim {
            name: String::from_utf8(hex::read(name)?).ok()?,
            time_ms: u64::from_str_radix(time, 16).ok()?,
            signature: hex::read(signature)?,
        })
    }
}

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

    pub(super) fn has_signed(&self, claim: &Claim, seal: &str) -> bool {
        hmac::verify(&self.0, &signed_part(seal, claim.time_ms), &claim.signature).is_ok()
    }
}
