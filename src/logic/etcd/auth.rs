//! Determines who a client is.

use super::status::Status;
use crate::logic::access::{Token, User, Users, user_of};

/// What a client has presented.
#[derive(Clone, Debug, Default)]
pub(crate) struct Credentials {
    pub(crate) token: Token,
    /// The common name of a verified certificate.
    pub(crate) common_name: Option<String>,
}

/// Whom a port admits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Whether clients must be users. Otherwise every client that can connect has all keys of the port.
    pub(crate) has_users: bool,
    /// Whether every verified certificate gives all keys of the port.
    pub(crate) trusts_certificates: bool,
}

/// The user of a call, with the permissions at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) name: String,
    pub(crate) user: User,
}

impl Login {
    /// Whether the user follows etcd's rules, and lacks the role `root`.
    pub(crate) fn is_plain_etcd_user(&self) -> bool {
        self.user.access.etcd_rules && !self.user.access.admin
    }

    /// Returns the user as it is now, unless it was removed or has another token. Its permissions may have changed.
    pub(crate) fn current<'a>(&self, users: &'a Users) -> Option<&'a User> {
        users.get(&self.name).filter(|user| user.token == self.user.token)
    }
}

impl Policy {
    /// Returns the user of a call; `None` for a client that has all keys of the port. A token overrides a certificate.
    pub(crate) fn identify(self, credentials: &Credentials, users: &Users) -> Result<Option<Login>, Status> {
        let (name, user) = match &credentials.common_name {
            _ if !self.has_users => return Ok(None),
            _ if !credentials.token.is_empty() => {
                user_of(users, &credentials.token).ok_or(Status::INVALID_TOKEN)?
            }
            Some(_) if self.trusts_certificates => return Ok(None),
            Some(name) => (name.as_str(), users.get(name).ok_or(Status::PERMISSION_DENIED)?),
            None => return Err(Status::USER_EMPTY),
        };
        Ok(Some(Login { name: name.to_owned(), user: user.clone() }))
    }
}
