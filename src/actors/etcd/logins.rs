//! Finds out who a client is, and whether it still has the rights with which its call began.
//!
//! What this node decides is only a first answer. Each request to the store travels with its principal, and is decided
//! again by the node that serves it. What the gateway reads for a client with the rights of the node, it checks after
//! the read: by then this node has all changes of rights that precede the answer.

use std::time::Duration;

use tokio::time::timeout;

use super::{CallContext, Gateway};
use crate::logic::access::{Need, Principal, Rights, Token};
use crate::logic::cluster::CatalogChange;
use crate::logic::etcd::auth::Credentials;
use crate::logic::etcd::proto::{AuthenticateRequest, AuthenticateResponse};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::features::VISITORS;
use crate::logic::kv::op::Op;
use crate::messages::call::Action;
use crate::net::passwords::LoginError;

/// How long a node waits for the newest users before it goes by those that it has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Clients repeat a call after this code, and continue their watches.
const REPEAT: Status =
    Status::fixed(Code::Unavailable, "the rights of this client have changed; repeat the call");

const NO_PASSWORD: Status =
    Status::fixed(Code::Unknown, "auth: authentication failed, password was given for no password user");

impl Gateway {
    /// Whether the port admits only users and trusted certificates at present.
    pub(super) fn needs_login(&self) -> bool {
        self.spec.policy.needs_login(&self.spec.router.rights())
    }

    /// Waits until this node has all changes of users that were acknowledged before, if there is a leader. A
    /// linearizable read does that.
    pub(super) async fn catch_up(&self) {
        if !self.monitored.is_leaderless() {
            // A store answers this even during a restore.
            let _ = timeout(CATCH_UP_TIMEOUT, self.own().read(Op::LoadStatus)).await;
        }
    }

    pub(super) fn principal(&self, credentials: &Credentials, rights: &Rights) -> Result<Principal, Status> {
        self.spec.policy.identify(credentials, rights, self.spec.router.oldest_login_ms())
    }

    /// Returns who a client is, if it has what a call needs.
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
            Principal::User(login) if router.level() >= VISITORS => {
                Principal::User(router.rights().lasting(login))
            }
            _ => principal,
        }
    }

    pub(super) async fn authenticate(
        &self,
        remote: &str,
        AuthenticateRequest { name, password }: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        self.catch_up().await;
        if !self.needs_login() {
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
            // The members that take over from etcd must agree on their first catalog, so it has no secret.
            if router.token_for(&login).is_none() {
                self.own().change_catalog(CatalogChange::Barrier).await?;
            }
            token = router.token_for(&login).ok_or(REPEAT)?;
        }
        Ok(AuthenticateResponse { header: self.last_header(), token: token.expose().to_owned() })
    }
}

impl CallContext<'_> {
    /// Checks that the client may go on as what it was at the start of its call. Its token may have expired since.
    pub(super) fn verify(self) -> Result<(), Status> {
        self.verify_with(&self.gateway.spec.router.rights())
    }

    fn verify_with(self, rights: &Rights) -> Result<(), Status> {
        let needs_login = self.gateway.spec.policy.needs_login(rights);
        match self.principal {
            Principal::Anonymous if needs_login => Err(REPEAT),
            Principal::User(_) | Principal::Unlisted if !needs_login => Err(REPEAT),
            principal => Ok(rights.decide(principal, Need::Status)?),
        }
    }

    /// Checks that the client has what it needs, by the rights that this node has now.
    pub(super) fn require(self, need: Need<'_>) -> Result<(), Status> {
        let rights = self.gateway.spec.router.rights();
        self.verify_with(&rights)?;
        match self.credentials {
            Some(credentials) => credentials.require(&rights, self.principal, need),
            None => Ok(rights.decide(self.principal, need)?),
        }
    }

    /// Checks a read whose result does not come from a request of this client.
    pub(super) fn check(self, op: &Op) -> Result<(), Status> {
        self.require(Need::Op(op))
    }

    /// Checks a request of a user at a port with a name. The node that serves it may not have this port, and would take
    /// some of its keys for the queue of a lock.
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

    /// Finds out who the client is now, after a node has denied a request. That node may have known more than this one
    /// did at the start of the call. Returns `None` if the client is what it was.
    pub(super) fn identify_again(self) -> Result<Option<Principal>, Status> {
        let Some(credentials) = self.credentials else { return Ok(None) };
        let now = self.gateway.principal(credentials, &self.gateway.spec.router.rights())?;
        let is_same = match (&now, self.principal) {
            (Principal::User(now), Principal::User(before)) => now.seal == before.seal,
            (now, before) => now == before,
        };
        Ok((!is_same).then_some(now))
    }

    /// Returns the error with which a stream of watches ends. After an invalid token, Go's client gives up its
    /// watchers, although its certificate or its password may still be right.
    pub(super) fn end_of_watches(self, error: Status) -> Status {
        let rights = self.gateway.spec.router.rights();
        let is_user = self.principal.login().is_some_and(|login| rights.user(&login.name).is_some());
        if error == Status::INVALID_TOKEN && is_user { REPEAT } else { error }
    }

    /// Whether the client would be a user if this node knew that logins are on.
    pub(super) fn may_be_user(self) -> bool {
        *self.principal == Principal::Anonymous && self.credentials.is_some_and(|it| !it.token.is_empty())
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
