//! Authorization. Every request is allowed or denied in one place: [`Rights::decide`].
//!
//! Each listener authenticates its client as a [`Principal`], and each kind of request names its [`Need`]. A decision
//! is valid for the cluster map whose number is [`Rights::number`]. The request carries that number, and the shard that
//! orders the request rejects it for a retry if a later map has revoked any rights.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::login::TokenKey;
use super::permissions::Missing;
use super::{ON_BEHALF, Permissions, Secret, Token, Users};
use crate::cluster::Catalog;
use crate::kv::op::{Command, Op};

/// The identity behind a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// A node, or a client with a node's certificate.
    Node,
    /// An unauthenticated client. It may do everything while authentication is disabled.
    Anonymous,
    /// A client whose certificate the etcd port trusts for all keys.
    Certified,
    /// A client of an etcd port whose certificate is valid, but names no user.
    Unlisted,
    /// An unauthenticated process that claims to be a new node.
    Newcomer,
    /// A user.
    User(Login),
}

/// A user's identity at the time of authentication.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Login {
    /// The name of the user.
    pub name: Arc<str>,
    /// The value of [`User::token`](super::User::token), which identifies the user's credentials and is not secret. It
    /// changes when the password is set, when the token is rotated, and when another user gets the name.
    pub seal: Arc<str>,
    /// The digest of the password hash, if the login belongs to an open stream. Such a login stays valid while the user
    /// has this hash, even if the seal changes.
    pub password: Option<Arc<str>>,
}

/// The permission that a request requires.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// No permission.
    Nothing,
    /// To read the cluster map, which a new node needs, too.
    Map,
    /// To join as a member that an administrator has added.
    Join,
    /// To see the state of the nodes.
    Status,
    /// To use keys at all. Each operation is then authorized separately.
    Keys,
    /// To execute a read.
    Op(&'a Op),
    /// To execute a command.
    Command(&'a Command),
    /// To make a call that etcd allows only to `root`, even if the user may read all keys that the call reads.
    Maintenance,
    /// To operate the nodes and their stores.
    Operate,
    /// To run MapReduce jobs.
    Jobs,
    /// To read the roles of this user.
    Account(&'a str),
    /// To read the permissions of this role.
    Role(&'a str),
    /// To read or change users, roles and members.
    Administer,
}

/// Why a request is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// Authentication is enabled, and the client has not authenticated.
    NoLogin,
    /// The user was removed, or has a new password or token.
    LoginEnded,
    /// The missing permission, as the end of a sentence: `write "a/b"`.
    Lacks(String),
}

/// The authorization state (users, roles and credentials) of one cluster map. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Rights {
    number: u64,
    users: Arc<Directory>,
    catalog: Arc<Catalog>,
    key: Option<TokenKey>,
    /// The logins of the users that have several tokens, by their seals.
    rotating: Arc<BTreeMap<Arc<str>, Login>>,
    /// The hash tags of the etcd ports; see [`Permissions`].
    ports: Arc<[Bytes]>,
}

#[derive(Debug, Default)]
struct Directory {
    by_name: BTreeMap<Arc<str>, (Login, Arc<Permissions>)>,
    by_seal: BTreeMap<Arc<str>, Login>,
}

impl Login {
    /// Creates a login that is valid for as long as its seal is.
    pub fn new(name: &str, seal: &str) -> Login {
        Login { name: name.into(), seal: seal.into(), password: None }
    }

    /// Returns the token with which a client that has node rights impersonates this user. The token is not secret,
    /// because it gives other clients no rights.
    pub fn on_behalf(&self) -> Token {
        Token::of_text(format!("{ON_BEHALF}{}", self.seal))
    }
}

impl Principal {
    /// Returns the login, if this is a user.
    pub fn login(&self) -> Option<&Login> {
        if let Principal::User(login) = self { Some(login) } else { None }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Principal::Node => f.write_str("a node"),
            Principal::Anonymous => f.write_str("a client without a login"),
            Principal::Certified => f.write_str("a client with a trusted certificate"),
            Principal::Unlisted => f.write_str("a client whose certificate names no user"),
            Principal::Newcomer => f.write_str("a new node"),
            Principal::User(login) => write!(f, "the user {}", login.name.escape_debug()),
        }
    }
}

impl Rights {
    /// Decides whether a request is allowed.
    ///
    /// # Errors
    /// The reason for the denial.
    pub fn decide(&self, principal: &Principal, need: Need<'_>) -> Result<(), Denial> {
        let allow_if = |is_allowed: bool, what: &str| {
            if is_allowed { Ok(()) } else { Err(Denial::Lacks(what.to_owned())) }
        };
        const ADMINISTER: &str = "administer the cluster";
        let (login, user) = match (principal, need) {
            (_, Need::Nothing) | (Principal::Node, _) => return Ok(()),
            (Principal::Anonymous, _) if self.has_logins() == Some(false) => return Ok(()),
            (Principal::Newcomer, Need::Map | Need::Join) => return Ok(()),
            (Principal::Anonymous | Principal::Newcomer, _) => return Err(Denial::NoLogin),
            (Principal::Unlisted, _) => return allow_if(matches!(need, Need::Status), "use keys"),
            (Principal::Certified, Need::Jobs) => return allow_if(false, "run jobs"),
            (Principal::Certified, Need::Join | Need::Account(_) | Need::Role(_) | Need::Administer) => {
                return allow_if(false, ADMINISTER);
            }
            (
                Principal::Certified,
                Need::Map
                | Need::Status
                | Need::Keys
                | Need::Op(_)
                | Need::Command(_)
                | Need::Maintenance
                | Need::Operate,
            ) => return Ok(()),
            (Principal::User(login), _) => (login, self.permissions(login).ok_or(Denial::LoginEnded)?),
        };
        let lacks = |missing: Missing| Denial::Lacks(missing.to_string());
        match need {
            Need::Nothing | Need::Map | Need::Status | Need::Keys => Ok(()),
            Need::Op(op) => user.check_op(op).map_err(lacks),
            Need::Command(command) => user.check_command(command).map_err(lacks),
            Need::Maintenance => allow_if(user.admin || !user.etcd_rules, ADMINISTER),
            Need::Jobs => allow_if(user.admin || user.jobs, "run jobs"),
            Need::Account(name) => allow_if(user.admin || *login.name == *name, ADMINISTER),
            Need::Role(role) => {
                let account = self.catalog.accounts.users.get(&*login.name);
                allow_if(user.admin || account.is_some_and(|it| it.roles.contains(role)), ADMINISTER)
            }
            Need::Join | Need::Operate | Need::Administer => allow_if(user.admin, ADMINISTER),
        }
    }

    /// Creates the rights of a node that has no cluster map yet. `ports` are the names of the etcd ports.
    pub fn with_ports<'a>(ports: impl IntoIterator<Item = &'a str>) -> Rights {
        let tags = ports.into_iter().filter(|name| !name.is_empty()).map(|name| format!("{{{name}}}").into());
        Rights { ports: tags.collect(), ..Rights::default() }
    }

    /// Returns a copy of these rights with the users replaced.
    pub fn with_users(&self, users: &Users) -> Rights {
        let mut directory = Directory::default();
        for (name, user) in users {
            let login = Login::new(name, &user.token);
            let permissions = Arc::new(Permissions::of(&user.access, self.ports.clone()));
            directory.by_seal.entry(login.seal.clone()).or_insert_with(|| login.clone());
            directory.by_name.insert(login.name.clone(), (login, permissions));
        }
        Rights { users: Arc::new(directory), ..self.clone() }
    }

    /// Returns these rights with the number and the catalog of another map.
    pub fn with_catalog(&self, number: u64, catalog: Arc<Catalog>) -> Rights {
        let key = catalog.accounts.secret().map(TokenKey::new);
        // A map cannot authorize requests until its catalog has arrived.
        let number = if catalog.is_awaited { 0 } else { number };
        let rotations = catalog.accounts.rotations.iter();
        let logins = rotations.flat_map(|(name, it)| it.digests().map(move |seal| Login::new(name, seal)));
        let rotating = Arc::new(logins.map(|login| (login.seal.clone(), login)).collect());
        Rights { number, key, rotating, catalog, ..self.clone() }
    }

    /// Returns the number of the cluster map; 0 if the node lacks the map or its catalog.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the catalog of the map, or a newer one.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Whether these rights may decide any request differently than `earlier` did.
    pub fn differ_from(&self, earlier: &Rights) -> bool {
        !Arc::ptr_eq(&self.users, &earlier.users)
            || self.has_logins() != earlier.has_logins()
            || self.rotating != earlier.rotating
    }

    /// Returns whether authentication is enabled; `None` while a newly joined node cannot tell.
    pub fn has_logins(&self) -> Option<bool> {
        if !self.catalog.is_awaited {
            return Some(self.catalog.accounts.is_enabled);
        }
        // Authentication cannot be enabled without users.
        self.users.by_name.is_empty().then_some(false)
    }

    /// Returns what a user may do, unless its login has ended.
    pub fn permissions(&self, login: &Login) -> Option<&Arc<Permissions>> {
        let (current, permissions) = self.users.by_name.get(&login.name)?;
        let has_same_password =
            || login.password.is_some() && login.password == self.password_of(&login.name);
        let is_in_overlap = || {
            let rotation = self.catalog.accounts.rotations.get(&*login.name);
            rotation.is_some_and(|it| it.contains(&login.seal) && it.contains(&current.seal))
        };
        (current.seal == login.seal || has_same_password() || is_in_overlap()).then_some(permissions)
    }

    /// Returns a login for a long-lived stream. It stays valid if the same password is set again.
    pub fn lasting(&self, login: &Login) -> Login {
        // If the login is outdated, or the catalog is ahead of the map, the catalog may contain a password that the
        // client never knew.
        let is_current = self.catalog.number <= self.number && self.user(&login.name) == Some(login);
        Login { password: self.password_of(&login.name).filter(|_| is_current), ..login.clone() }
    }

    fn password_of(&self, name: &str) -> Option<Arc<str>> {
        let hash = self.catalog.accounts.password_of(name)?;
        Some(Token::from(hash.expose()).digest().into())
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Option<&Login> {
        self.users.by_name.get(name).map(|(login, _)| login)
    }

    /// Returns the user with this seal.
    pub fn user_with_seal(&self, seal: &str) -> Option<&Login> {
        let in_overlap = || self.rotating.get(seal).filter(|login| self.permissions(login).is_some());
        self.users.by_seal.get(seal).or_else(in_overlap)
    }

    /// Returns the user that a token authenticates. A token from a password login is valid only if it was issued at
    /// `oldest_ms` or later.
    pub fn user_of(&self, token: &Token, oldest_ms: u64) -> Option<&Login> {
        let logged_in = self.key.as_ref().and_then(|key| key.verify(token, oldest_ms, self));
        logged_in.or_else(|| self.user_with_seal(&token.digest()))
    }

    /// Whether `token` is the user's permanent token, as opposed to a token from a password login.
    pub fn is_own_token(&self, login: &Login, token: &Token) -> bool {
        *self.catalog.accounts.secret_of(&login.name) == Secret::Token && *login.seal == token.digest()
    }

    /// Returns the token for a user that has logged in with its password at this Unix time. Until the cluster has
    /// chosen its signing secret, the token is derived from the account, and is `None` if it does not match the login.
    pub fn token_for(&self, login: &Login, time_ms: u64) -> Option<Token> {
        match &self.key {
            Some(key) => Some(key.sign(&login.name, &login.seal, time_ms)),
            // The user may have another password by now.
            None => self.catalog.accounts.derived_token(&login.name).filter(|it| it.digest() == *login.seal),
        }
    }
}

#[cfg(test)]
mod tests;
