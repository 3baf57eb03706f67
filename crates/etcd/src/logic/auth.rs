//! Determines who a client is.

use quorate_logic::access::{Denial, Login, Need, Principal, Rights, Token};

use super::status::{Code, Status};

const STRANGER: Status = Status::fixed(
    Code::Unauthenticated,
    "authentication required: only the node's own account and root need no credentials; log in, as with `etcdctl \
     --user NAME`, as a user that one of them has added with `quorate user add`",
);

/// What a client has presented.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub token: Token,
    /// The common name of a verified certificate.
    pub common_name: Option<String>,
    /// Whether the call is in JSON, where etcd ignores the certificate.
    pub is_json: bool,
    /// Whether the client is another account or machine, and the port does not trust every caller.
    pub is_stranger: bool,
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
    /// Whether `Authenticate` only reports that logins are off, as in etcd. Clients then go on without a token.
    pub ignores_passwords: bool,
}

impl Policy {
    /// Whether a client must be a user, or have a trusted certificate.
    pub fn needs_login(self, rights: &Rights) -> bool {
        self.has_users || rights.has_logins() != Some(false)
    }

    /// Returns who a client is. A token is always checked, with `user_of`, and overrides a certificate.
    pub fn identify(
        self,
        credentials: &Credentials,
        rights: &Rights,
        user_of: impl FnOnce(&Token) -> Option<Login>,
    ) -> Result<Principal, Status> {
        if !credentials.token.is_empty() {
            return user_of(&credentials.token).map(Principal::User).ok_or(Status::INVALID_TOKEN);
        }
        if !self.needs_login(rights) {
            let is_trusted = !credentials.is_stranger || credentials.common_name.is_some();
            return if is_trusted { Ok(Principal::Anonymous) } else { Err(STRANGER) };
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
