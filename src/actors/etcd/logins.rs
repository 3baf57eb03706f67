//! Finds out who a client is, and whether it still has the rights with which its call began.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Client, Gateway};
use crate::logic::cluster::CatalogChange;
use crate::logic::etcd::auth::{Credentials, Login, Policy};
use crate::logic::etcd::proto::{AuthenticateRequest, AuthenticateResponse};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::features::REPLICAS;
use crate::logic::kv::op::Op;
use crate::net::passwords::LoginError;

/// How long a node waits for the newest users before it goes by those that it has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Strangers can make a node ask for the newest users. So it pauses afterwards for this multiple of the time that it
/// took, up to a limit.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Clients repeat a call after this code, and continue their watches.
const REPEAT: Status =
    Status::fixed(Code::Unavailable, "the rights of this client have changed; repeat the call");

const NO_PASSWORD: Status =
    Status::fixed(Code::Unknown, "auth: authentication failed, password was given for no password user");

/// The requests for the newest users. All calls that wait share one.
#[derive(Default)]
pub(super) struct CatchUp(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    /// When the last one that has ended began.
    last: Option<Instant>,
    /// When the next one may begin.
    next: Option<Instant>,
}

impl Gateway {
    /// Returns whom the port admits at present.
    pub(super) fn policy(&self) -> Policy {
        let has_logins = self.spec.router.has_logins() != Some(false);
        Policy { has_users: self.spec.policy.has_users || has_logins, ..self.spec.policy }
    }

    /// Waits until this node has all changes of users that were acknowledged before, if there is a leader. The
    /// controller waits for the connected nodes, so this matters only for one that was cut off or slow.
    pub(super) async fn catch_up(&self) {
        let asked = Instant::now();
        let mut rounds = self.caught_up.0.lock().await;
        if rounds.last > Some(asked) || self.spec.router.level() < REPLICAS || self.findings.is_leaderless() {
            return;
        }
        if let Some(next) = rounds.next.filter(|next| *next > asked) {
            sleep_until(next).await;
        }
        let began = Instant::now();
        // This holds if the call is cancelled.
        rounds.next = Some(began + MAX_PAUSE);
        let _ = timeout(CATCH_UP_TIMEOUT, self.own().change_catalog(CatalogChange::Nothing)).await;
        let pause = MAX_PAUSE.min(PAUSE_FACTOR * began.elapsed());
        *rounds = Rounds { last: Some(began), next: Some(Instant::now() + pause) };
    }

    /// Returns the user of a call; see [`Policy::identify`].
    pub(super) async fn identify(&self, credentials: &Credentials) -> Result<Option<Login>, Status> {
        let identify = || self.policy().identify(credentials, &self.users());
        match identify() {
            // The token or the user may be newer than what this node knows.
            Err(refusal) if refusal != Status::USER_EMPTY => {
                Box::pin(self.catch_up()).await;
                identify()
            }
            login => login,
        }
    }

    pub(super) async fn authenticate(
        &self,
        remote: &str,
        AuthenticateRequest { name, password }: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        self.catch_up().await;
        if !self.policy().has_users {
            return Err(Status::AUTH_NOT_ENABLED);
        }
        match self.spec.router.log_in(remote, &name, password.as_bytes()).await {
            Ok(token) => {
                Ok(AuthenticateResponse { header: self.last_header(), token: token.expose().to_owned() })
            }
            Err(LoginError::Wrong) => Err(Status::AUTH_FAILED),
            Err(LoginError::NoPassword) => Err(NO_PASSWORD),
            Err(LoginError::Busy) => Err(Status::TOO_MANY_REQUESTS),
        }
    }
}

impl Client<'_> {
    /// Checks that the client may go on as what it was at the start of its call. Its request may have arrived much
    /// later. Permissions on keys need no such check, because they are looked up each time.
    pub(super) fn verify(self) -> Result<(), Status> {
        let Some(credentials) = self.credentials else { return Ok(()) };
        let (policy, users) = (self.gateway.policy(), || self.gateway.users());
        let may_go_on = match self.login {
            None if !policy.has_users => true,
            None => {
                let now = policy.identify(credentials, &users());
                now.is_ok_and(|login| login.is_none_or(|login| login.user.access.admin))
            }
            Some(_) if !policy.has_users => false,
            Some(login) => {
                login.current(&users()).ok_or(Status::INVALID_TOKEN)?.access.admin || !login.user.access.admin
            }
        };
        if may_go_on { Ok(()) } else { Err(REPEAT) }
    }

    /// Checks that the client may administer the cluster. A trusted certificate is not enough if there are users.
    pub(super) fn check_admin(self) -> Result<(), Status> {
        self.verify()?;
        let is_admin = match (self.login, self.credentials) {
            (Some(login), _) => login.user.access.admin,
            (None, _) if !self.gateway.policy().has_users => true,
            // Logins may have been turned on since the start of the call.
            (None, Some(credentials)) => {
                self.gateway.policy().identify(credentials, &self.gateway.users())?.is_some()
            }
            (None, None) => false,
        };
        if is_admin { Ok(()) } else { Err(Status::PERMISSION_DENIED) }
    }

    /// Checks a read whose result does not come from a request of this user, against its present permissions.
    pub(super) fn check(self, op: &Op) -> Result<(), Status> {
        let Some(login) = self.login else { return self.verify() };
        let users = self.gateway.users();
        login
            .current(&users)
            .ok_or(Status::INVALID_TOKEN)?
            .access
            .check_op(op)
            .map_err(|_| Status::PERMISSION_DENIED)
    }
}
