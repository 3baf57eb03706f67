//! The users and roles by which a node authorizes requests, and whether they are up to date.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::Router;
use crate::logic::access::{LastUses, Login, Need, Permissions, Principal, Rights, Token, Users};

/// What a node knows of rights.
#[derive(Default)]
pub(super) struct RightsState {
    users: watch::Sender<Arc<Users>>,
    rights: watch::Sender<Arc<Rights>>,
    number: AtomicU64,
    /// See [`Router::required_map`].
    required: Arc<AtomicU64>,
    /// Whether the node is still replaying its log, which may contain a newer map than the map file.
    is_replaying: AtomicBool,
    /// How long the token of a login is valid; 0: without a limit.
    token_ttl_ms: AtomicU64,
    /// Present if that time counts from the last use of a token at this node.
    last_uses: OnceLock<Mutex<LastUses>>,
}

/// The authorization context of a connection: the principal, and the cluster map by which its requests were allowed.
/// Each request carries this context, so that it can be rejected if the rights have changed since.
#[derive(Debug)]
pub(crate) struct AuthContext {
    pub(crate) principal: Principal,
    /// Whether the principal is a user on whose behalf a node asks, using that node's connection and session.
    pub(crate) is_visiting_user: bool,
    /// The number of the cluster map by which the requests were allowed.
    pub(crate) map: u64,
    /// The user's permissions in that map, if the principal is a user. Only these are stored, so that an idle
    /// connection does not keep all users of an old map in memory.
    permissions: Option<Arc<Permissions>>,
    required: Arc<AtomicU64>,
    newest: watch::Receiver<Arc<Rights>>,
}

impl AuthContext {
    /// Whether the requests must be authorized again, because the rights of their principal may have changed.
    pub(crate) fn is_outdated(&self) -> bool {
        let required = self.required.load(Ordering::Acquire);
        if self.map >= required || mutant!(IgnoresRightsNumber) {
            return false;
        }
        // Ignore changes that affect only other users: a series of them could keep a long read retrying.
        let newest = self.newest.borrow();
        let is_unchanged = match &self.principal {
            // The client's node authorizes the requests that it forwards, so that node must receive the change first.
            Principal::Node => false,
            Principal::User(login) => newest.permissions(login) == self.permissions.as_ref(),
            other => newest.decide(other, Need::Keys).is_ok(),
        };
        newest.number() < required || !is_unchanged
    }
}

/// Returns the Unix time in milliseconds. Tokens outlive processes and travel between machines.
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Users and their rights.
impl Router {
    /// Sets the users. [`adopt`](Self::adopt) does so too; call this in a process without a cluster map.
    pub fn set_users(&self, users: &Users) {
        let _one_at_a_time = self.peers.write();
        self.update_rights(Some(users), self.rights_number());
    }

    /// Returns the users of the cluster, whose tokens authenticate clients.
    pub fn users(&self) -> watch::Receiver<Arc<Users>> {
        self.access.users.subscribe()
    }

    /// Sets the names of the etcd ports and the lifetime of tokens. This must precede the first map.
    pub(crate) fn configure_rights<'a>(
        &self,
        ports: impl IntoIterator<Item = &'a str>,
        token_ttl_ms: u64,
        use_extends_tokens: bool,
    ) {
        self.access.rights.send_replace(Arc::new(Rights::with_ports(ports)));
        self.access.token_ttl_ms.store(token_ttl_ms, Ordering::Relaxed);
        if use_extends_tokens {
            self.access.last_uses.get_or_init(Mutex::default);
        }
    }

    /// Replaces the rights with those of a map and the newest catalog. The caller must hold the lock of the peers.
    pub(super) fn update_rights(&self, users: Option<&Users>, number: u64) {
        let before = self.rights();
        let mut rights = before.with_catalog(number, self.catalog());
        if let Some(users) = users.filter(|users| **users != **self.access.users.borrow()) {
            rights = rights.with_users(users);
            self.access.users.send_replace(Arc::new(users.clone()));
        }
        let has_changed = before.number() > 0 && rights.differ_from(&before);
        let known = rights.number();
        self.access.rights.send_replace(Arc::new(rights));
        self.access.number.store(known, Ordering::Release);
        if has_changed {
            self.require_map(number);
        }
    }

    /// Returns the rights of the newest cluster map.
    pub(crate) fn rights(&self) -> Arc<Rights> {
        self.access.rights.borrow().clone()
    }

    /// Returns [`Rights::number`] of the newest rights, without taking a lock.
    pub(crate) fn rights_number(&self) -> u64 {
        self.access.number.load(Ordering::Acquire)
    }

    /// Returns the rights and their later changes.
    pub(in crate::net) fn follow_rights(&self) -> watch::Receiver<Arc<Rights>> {
        self.access.rights.subscribe()
    }

    /// Returns the number of the last map that is known to have changed rights. A replica may have applied that number
    /// before the map itself arrives.
    pub(crate) fn required_map(&self) -> u64 {
        self.access.required.load(Ordering::Acquire)
    }

    /// Raises [`required_map`](Self::required_map).
    pub(crate) fn require_map(&self, number: u64) {
        if number > self.required_map() {
            self.access.required.fetch_max(number, Ordering::AcqRel);
        }
    }

    /// Waits until this node has the rights that its replicas require.
    pub(crate) async fn required_rights(&self) -> Arc<Rights> {
        let required = self.required_map();
        self.wait_until(|| Some(self.rights()).filter(|rights| rights.number() >= required)).await
    }

    /// Returns the authorization context for requests that `rights` allow. If the client runs inside a node,
    /// `relay_map` is the number of that node's map.
    pub(in crate::net) fn auth(
        &self,
        principal: Principal,
        rights: &Rights,
        relay_map: Option<u64>,
        is_visiting_user: bool,
    ) -> Arc<AuthContext> {
        // No change of users concerns a node itself.
        let map = if principal == Principal::Node { relay_map.unwrap_or(u64::MAX) } else { rights.number() };
        let permissions = principal.login().and_then(|login| rights.permissions(login)).cloned();
        let required = self.access.required.clone();
        Arc::new(AuthContext {
            principal,
            is_visiting_user,
            map,
            permissions,
            required,
            newest: self.follow_rights(),
        })
    }

    /// Returns whether authentication is enabled; `None` while this node cannot tell, because it has just joined or
    /// started.
    pub(crate) fn has_logins(&self) -> Option<bool> {
        if self.is_replaying() { None } else { self.access.rights.borrow().has_logins() }
    }

    /// Whether the node is still replaying the log that contains the cluster map. It serves no clients meanwhile.
    pub(crate) fn is_replaying(&self) -> bool {
        self.access.is_replaying.load(Ordering::Acquire)
    }

    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        self.access.is_replaying.store(is_replaying && !mutant!(ServesBeforeReplay), Ordering::Release);
        self.wake();
    }

    /// Waits until the node no longer [replays its log](Self::is_replaying).
    pub(crate) async fn replayed(&self) {
        self.wait_until(|| (!self.is_replaying()).then_some(())).await;
    }

    /// Returns the user of a token.
    pub(crate) fn user_of(&self, token: &Token) -> Option<Login> {
        self.user_in(&self.rights(), token)
    }

    /// Like [`user_of`](Self::user_of), by these rights.
    pub(crate) fn user_in(&self, rights: &Rights, token: &Token) -> Option<Login> {
        let ttl_ms = self.access.token_ttl_ms.load(Ordering::Relaxed);
        if ttl_ms == 0 {
            return rights.user_of(token, 0).cloned();
        }
        let now_ms = now_ms();
        let oldest_ms = now_ms.saturating_sub(ttl_ms);
        let Some(uses) = self.access.last_uses.get() else {
            return rights.user_of(token, oldest_ms).cloned();
        };
        let is_in_use = uses.lock().is_used_since(token, oldest_ms);
        let login = rights.user_of(token, if is_in_use { 0 } else { oldest_ms })?;
        uses.lock().note(token, now_ms, oldest_ms);
        Some(login.clone())
    }

    /// Returns a token for a user that has just given its password; see [`Rights::token_for`].
    pub(crate) fn token_for(&self, login: &Login) -> Option<Token> {
        self.rights().token_for(login, now_ms())
    }
}
