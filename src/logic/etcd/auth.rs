//! Determines who a client is.

use super::proto::AuthenticateRequest;
use super::status::Status;
use crate::logic::access::{Token, User, Users, user_of};
use crate::logic::kv::op::Op;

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
    /// Whether the user still exists, with the same token and permissions.
    pub(crate) fn is_current(&self, users: &Users) -> bool {
        users.get(&self.name) == Some(&self.user)
    }

    /// Checks a read whose result does not come from a request of this user.
    pub(crate) fn check(&self, op: &Op) -> Result<(), Status> {
        self.user.access.check_op(op).map_err(|_| Status::PERMISSION_DENIED)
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

    /// Checks a password, which is the token of the user. It also serves as the token of later calls, so that every
    /// node accepts it, also after a restart.
    pub(crate) fn authenticate(self, request: &AuthenticateRequest, users: &Users) -> Result<Token, Status> {
        let token = Token::from(request.password.as_str());
        match user_of(users, &token) {
            _ if !self.has_users => Err(Status::AUTH_NOT_ENABLED),
            Some((name, _)) if name == request.name => Ok(token),
            _ => Err(Status::AUTH_FAILED),
        }
    }
}
