//! Who may do what, as the manual says it. The model shares no code with the decisions of the nodes.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::client::Consistency;

/// The name of a user or a role.
pub(super) type Name = &'static str;

/// The role of administrators, and the user that logins need.
pub(super) const ROOT: Name = "root";

/// A prefix of keys. Permissions concern whole directories.
pub(super) type Directory = &'static str;

/// The directory whose keys are spread over all shards. The others belong to the etcd port.
pub(super) const SPREAD: Directory = "c/";
pub(super) const DIRECTORIES: [Directory; 3] = ["a/", "b/", SPREAD];

const MAX_EARLIER_TOKENS: usize = 8;

/// What a user proves its name with. No number is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Secret {
    /// A password, or the token that a login has returned for it.
    Password(usize),
    Token(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Credential {
    pub(super) user: Name,
    pub(super) secret: Secret,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Read,
    Write,
    ReadWrite,
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    LogIn,
    Read(Directory, Consistency),
    Watch(Directory, Consistency),
    Put(Directory),
    /// Puts a key under a new lease, or renews or revokes that lease.
    Hold(Directory),
    Txn {
        read: Option<Directory>,
        write: Option<Directory>,
    },
    /// Adds a user without a password or permissions, which the model can ignore.
    AddUser,
}

/// A change of users, roles or logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Logins(bool),
    /// Only a user with a token has a directory of its own, which it may read and write.
    AddUser(Credential, Option<Directory>),
    RemoveUser(Name),
    SetPassword(Credential),
    /// The first step of a rotation: the user gets this token, and keeps the others.
    AddToken(Credential),
    /// The second step of a rotation, including its overlap: the user's tokens that are older than `newer` expire.
    RetireTokens {
        newer: Credential,
        overlap_ms: u64,
    },
    GrantRole {
        user: Name,
        role: Name,
    },
    RevokeRole {
        user: Name,
        role: Name,
    },
    AddRole(Name),
    RemoveRole(Name),
    Grant {
        role: Name,
        directory: Directory,
        access: Access,
    },
    Revoke {
        role: Name,
        directory: Directory,
    },
}

/// The users and roles of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rights {
    pub(super) has_logins: bool,
    users: BTreeMap<Name, User>,
    roles: BTreeMap<Name, BTreeMap<Directory, Access>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct User {
    secret: Secret,
    /// The replaced tokens that are still valid, oldest first.
    earlier: Vec<Secret>,
    directory: Option<Directory>,
    roles: BTreeSet<Name>,
}

impl Rights {
    /// Returns the rights after a change; `None` if the cluster refuses the change.
    pub(super) fn after(&self, change: Change) -> Option<Rights> {
        let mut next = self.clone();
        let Rights { has_logins, users, roles } = &mut next;
        let is_possible = match change {
            Change::Logins(are_on) => {
                *has_logins = are_on;
                true
            }
            Change::AddUser(Credential { user, secret }, directory) => users
                .insert(user, User { secret, earlier: Vec::new(), directory, roles: BTreeSet::new() })
                .is_none(),
            Change::RemoveUser(user) => users.remove(user).is_some(),
            Change::SetPassword(Credential { user, secret }) => {
                let user = users.get_mut(user)?;
                user.secret = secret;
                user.earlier.clear();
                true
            }
            Change::AddToken(Credential { user, secret }) => {
                let user = users.get_mut(user).filter(|user| matches!(user.secret, Secret::Token(_)))?;
                user.earlier.push(std::mem::replace(&mut user.secret, secret));
                user.earlier.retain(|earlier| *earlier != secret);
                user.earlier.drain(..user.earlier.len().saturating_sub(MAX_EARLIER_TOKENS));
                true
            }
            Change::RetireTokens { newer: Credential { user, secret }, .. } => {
                if let Some(user) = users.get_mut(user) {
                    let older = user.earlier.iter().chain([&user.secret]).position(|it| *it == secret);
                    user.earlier.drain(..older.unwrap_or(0));
                }
                true
            }
            Change::GrantRole { user, role } => {
                users.get_mut(user)?.roles.insert(role);
                role == ROOT || roles.contains_key(role)
            }
            Change::RevokeRole { user, role } => users.get_mut(user)?.roles.remove(role),
            Change::AddRole(role) => roles.insert(role, BTreeMap::new()).is_none(),
            Change::RemoveRole(role) => {
                users.values_mut().for_each(|user| user.roles.retain(|held| *held != role));
                roles.remove(role).is_some()
            }
            Change::Grant { role, directory, access } => {
                roles.get_mut(role)?.insert(directory, access);
                true
            }
            Change::Revoke { role, directory } => roles.get_mut(role)?.remove(directory).is_some(),
        };
        is_possible.then_some(next)
    }

    /// Returns the rights that a backup gives a new cluster: each user has only its newest token.
    pub(super) fn restored(&self) -> Rights {
        let mut restored = self.clone();
        restored.users.values_mut().for_each(|user| user.earlier.clear());
        restored
    }

    pub(super) fn allows(&self, credential: Option<Credential>, request: Request) -> bool {
        let user = credential.and_then(|Credential { user, secret }| {
            self.users.get(user).filter(|user| user.secret == secret || user.earlier.contains(&secret))
        });
        let is_admin =
            (!self.has_logins && credential.is_none()) || user.is_some_and(|user| user.roles.contains(ROOT));
        let may =
            |access, directory| is_admin || user.is_some_and(|user| self.permits(user, access, directory));
        match request {
            Request::LogIn => user.is_some(),
            Request::Read(directory, _) | Request::Watch(directory, _) => may(Access::Read, directory),
            Request::Put(directory) | Request::Hold(directory) => may(Access::Write, directory),
            Request::Txn { read, write } => {
                read.is_none_or(|it| may(Access::Read, it)) && write.is_none_or(|it| may(Access::Write, it))
            }
            Request::AddUser => is_admin,
        }
    }

    fn permits(&self, user: &User, access: Access, directory: Directory) -> bool {
        let mut granted = user.roles.iter().filter_map(|role| self.roles.get(role)?.get(directory));
        user.directory == Some(directory) || granted.any(|it| [access, Access::ReadWrite].contains(it))
    }
}
