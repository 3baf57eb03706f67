//! Authenticates clients, and checks that a client still has the rights with which its call began.
//!
//! This node's decision is only preliminary: each request to the store carries its principal, and the node that serves
//! the request authorizes it again. When the gateway reads for a client with the node's own rights, it authorizes the
//! client after the read. By then, this node has all changes of rights that precede the answer.

use std::time::Duration;

use tokio::time::timeout;

use super::{CallContext, Gateway};
use crate::logic::access::{Need, Principal, Rights, Token};
use crate::logic::cluster::CatalogChange;
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::proto::{AuthenticateRequest, AuthenticateResponse};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::Op;
use crate::messages::call::Action;
use crate::net::server::passwords::LoginError;

/// How long a node waits to catch up with changes of users before it uses the users that it knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The error for a client whose rights changed during a call. After `Unavailable`, clients retry the call and resume
/// their watches.
const REPEAT: Status =
    Status::fixed(Code::Unavailable, "the rights of this client have changed; repeat the call");

const NO_PASSWORD: Status =
    Status::fixed(Code::Unknown, "auth: authentication failed, password was given for no password user");

impl Gateway {
    /// Whether the port admits only users and trusted certificates at present.
    pub(super) fn needs_login(&self) -> bool {
        self.spec.policy.needs_login(&self.spec.router.rights())
    }

    /// Waits, by means of a linearizable read, until this node has all acknowledged changes of users. Returns at once
    /// if there is no leader.
    pub(super) async fn catch_up(&self) {
        if !self.monitored.is_leaderless() {
            // A store answers this even during a restore.
            let _ = timeout(CATCH_UP_TIMEOUT, self.own().read(Op::LoadStatus)).await;
        }
    }

    pub(super) fn principal(&self, credentials: &Credentials, rights: &Rights) -> Result<Principal, Status> {
        self.spec.policy.identify(credentials, rights, |token| self.spec.router.user_in(rights, token))
    }

    /// Authenticates a client, and checks that it has the permission `need`.
    pub(super) async fn admit(&self, credentials: &Credentials, need: Need<'_>) -> Result<Principal, Status> {
        let admit = || {
            let rights = self.spec.router.rights();
            let principal = self.principal(credentials, &rights)?;
            credentials.require(&rights, &principal, need)?;
            Ok(principal)
        };
        match admit() {
            // The token or the right may be newer than what this node knows.
            Err(refusal) if refusal != Status::USER_EMPTY => {
                Box::pin(self.catch_up()).await;
                admit()
            }
            admitted => admitted,
        }
    }

    /// Returns the principal for a call without a time limit; see [`Rights::lasting`].
    pub(super) fn lasting(&self, principal: Principal) -> Principal {
        let router = &self.spec.router;
        match &principal {
            Principal::User(login) => Principal::User(router.rights().lasting(login)),
            _ => principal,
        }
    }

    pub(super) async fn authenticate(
        &self,
        remote: &str,
        AuthenticateRequest { name, password }: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        self.catch_up().await;
        if self.spec.policy.ignores_passwords && !self.needs_login() {
            return Err(Status::AUTH_NOT_ENABLED);
        }
        let router = &self.spec.router;
        let login = router.log_in(remote, &name, password.as_bytes()).await.map_err(|error| match error {
            LoginError::Wrong => Status::AUTH_FAILED,
            LoginError::NoPassword => NO_PASSWORD,
            LoginError::Busy => Status::TOO_MANY_REQUESTS,
        })?;
        let mut token = Token::from(password.as_str());
        if !router.rights().is_own_token(&login, &token) {
            // After a takeover from etcd, the catalog has no token secret, because all members had to derive the same
            // first catalog. Any change of the catalog adds the secret.
            if router.token_for(&login).is_none() {
                self.own().change_catalog(CatalogChange::Barrier).await?;
            }
            token = router.token_for(&login).ok_or(REPEAT)?;
        }
        Ok(AuthenticateResponse { header: self.last_header(), token: token.expose().to_owned() })
    }
}

impl CallContext<'_> {
    /// Checks that the principal with which the call began is still valid. The expiry of its token does not end the
    /// call.
    pub(super) fn verify(self) -> Result<(), Status> {
        self.verify_with(&self.gateway.spec.router.rights())
    }

    fn verify_with(self, rights: &Rights) -> Result<(), Status> {
        let needs_login = self.gateway.spec.policy.needs_login(rights);
        let has_token = self.credentials.is_some_and(|it| !it.token.is_empty());
        match self.principal {
            Principal::Anonymous if needs_login => Err(REPEAT),
            Principal::User(_) | Principal::Unlisted if !needs_login && !has_token => Err(REPEAT),
            principal => Ok(rights.decide(principal, Need::Status)?),
        }
    }

    /// Checks that the client has the permission `need`, according to this node's current rights.
    pub(super) fn require(self, need: Need<'_>) -> Result<(), Status> {
        let rights = self.gateway.spec.router.rights();
        self.verify_with(&rights)?;
        match self.credentials {
            Some(credentials) => credentials.require(&rights, self.principal, need),
            None => Ok(rights.decide(self.principal, need)?),
        }
    }

    /// Authorizes a read whose result the gateway obtains on the client's behalf, rather than with the client's
    /// principal.
    pub(super) fn check(self, op: &Op) -> Result<(), Status> {
        self.require(Need::Op(op))
    }

    /// Authorizes a user's request at a named port. The node that serves the request may not have this port, and would
    /// mistake some of the port's keys for the queue of a lock.
    pub(super) fn check_at_named_port(self, action: &Action) -> Result<(), Status> {
        match action {
            _ if !self.keys.has_name() || self.principal.login().is_none() => Ok(()),
            Action::Write(command) => self.require(Need::Command(command)),
            Action::Read { op, .. } => self.check(op),
            Action::Admin { .. } | Action::MapReduce(_) => Ok(()),
        }
    }

    /// Whether the client is a user that follows etcd's rules, and lacks the role `root`.
    pub(super) fn is_plain_etcd_user(self) -> bool {
        self.require(Need::Maintenance).is_err()
    }

    /// Authenticates the client again after a node has denied a request, because that node may have had newer rights
    /// than this one at the start of the call. Returns `None` if the principal is unchanged.
    pub(super) fn identify_again(self) -> Result<Option<Principal>, Status> {
        let Some(credentials) = self.credentials else { return Ok(None) };
        let now = self.gateway.principal(credentials, &self.gateway.spec.router.rights())?;
        let is_same = match (&now, self.principal) {
            (Principal::User(now), Principal::User(before)) => now.seal == before.seal,
            (now, before) => now == before,
        };
        Ok((!is_same).then_some(now))
    }

    /// Returns the error with which a watch stream ends. Avoids `INVALID_TOKEN` for an existing user: Go's client would
    /// drop its watchers, although its certificate or password may still be valid.
    pub(super) fn end_of_watches(self, error: Status) -> Status {
        let rights = self.gateway.spec.router.rights();
        let is_user = self.principal.login().is_some_and(|login| rights.user(&login.name).is_some());
        if error == Status::INVALID_TOKEN && is_user { REPEAT } else { error }
    }

    /// Returns the error for a request that a node has denied.
    pub(super) fn denial(self) -> Status {
        match self.identify_again() {
            Ok(None) => Status::PERMISSION_DENIED,
            Ok(Some(_)) => REPEAT,
            Err(status) => status,
        }
    }
}
