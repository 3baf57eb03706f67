//! Determines who a client is.

use quorate_logic::access::{Denial, Need, Principal, Rights, Token};

use super::status::Status;

/// What a client has presented.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub token: Token,
    /// The common name of a verified certificate.
    pub common_name: Option<String>,
    /// Whether the call is in JSON, where etcd ignores the certificate.
    pub is_json: bool,
}

impl Credentials {
    /// Like [`Rights::decide`], with etcd's errors for a certificate that names no user.
    pub fn require(&self, rights: &Rights, principal: &Principal, need: Need<'_>) -> Result<(), Status> {
        rights.decide(principal, need).map_err(|denial| {
            let is_nameless = self.common_name.as_deref() == Some("");
            let is_for_keys = matches!(need, Need::Keys | Need::Op(_) | Need::Command(_));
            match principal {
                Principal::Unlisted if is_nameless && (self.is_json || !is_for_keys) => Status::USER_EMPTY,
                Principal::Unlisted if !is_for_keys => Status::USER_NOT_FOUND,
                _ => denial.into(),
            }
        })
    }
}

/// Whom a port admits.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Whether clients must be users even while logins are off.
    pub has_users: bool,
    /// Whether every verified certificate gives all keys of the port.
    pub trusts_certificates: bool,
}

impl Policy {
    /// Whether a client must be a user, or have a trusted certificate.
    pub fn needs_login(self, rights: &Rights) -> bool {
        self.has_users || rights.has_logins() != Some(false)
    }

    /// Returns who a client is. A token overrides a certificate. See [`Rights::user_of`] for `oldest_ms`.
    pub fn identify(
        self,
        credentials: &Credentials,
        rights: &Rights,
        oldest_ms: u64,
    ) -> Result<Principal, Status> {
        if !self.needs_login(rights) {
            return Ok(Principal::Anonymous);
        }
        if !credentials.token.is_empty() {
            let login = rights.user_of(&credentials.token, oldest_ms).ok_or(Status::INVALID_TOKEN)?;
            return Ok(Principal::User(login.clone()));
        }
        match &credentials.common_name {
            Some(_) if self.trusts_certificates => Ok(Principal::Certified),
            Some(name) => Ok(rights.user(name).cloned().map_or(Principal::Unlisted, Principal::User)),
            None => Err(Status::USER_EMPTY),
        }
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Status {
        match denial {
            Denial::NoLogin => Status::USER_EMPTY,
            Denial::LoginEnded => Status::INVALID_TOKEN,
            Denial::Lacks(_) => Status::PERMISSION_DENIED,
        }
    }
}
