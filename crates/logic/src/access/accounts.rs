//! Passwords, roles, and the switch that turns logins on. The rules for changing them are those of etcd.
//!
//! They are in the catalog, which only nodes receive. Each change also writes its effect to the [`Users`] of the map:
//! the seal of a password, and the ranges of the roles. Requests are checked against those alone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Access, KeyRange, KeyRanges, PasswordHash, Rotations, Token, TokenDigest, User, Users};
use crate::kv::blob;
use crate::{hex, is_default};

/// The name of the role of administrators, and of the user that must have it while logins are on.
pub const ROOT: &str = "root";

/// The longest name of a user or a role, in bytes. A token contains the name, and must fit into a handshake.
pub const MAX_NAME_BYTES: usize = 512;

/// The maximum size of all users and roles, in bytes. Each change sends all of them to every node.
const MAX_BYTES: usize = 4 << 20;
/// What the map and the catalog need for a user, and for a role or permission, without the names and keys.
const USER_BYTES: usize = 256;
const ENTRY_BYTES: usize = 32;
/// The size in the catalog of each token of a user that has several tokens, in bytes.
const TOKEN_BYTES: usize = 96;

/// See the module documentation.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Accounts {
    /// Whether every client must be a user, whatever the settings of the nodes.
    pub is_enabled: bool,
    /// The number of changes, as etcd counts them.
    pub changes: u64,
    /// The random secret that signs the tokens of logins. It is in no backup, log or answer. While `seals` is 0, it is
    /// only a salt, and tokens are derived from the hashes of the passwords.
    pub salt: String,
    /// The users that have a password or roles, or that were added without a token.
    pub users: BTreeMap<String, Account>,
    /// The roles, with their permissions in the order of the keys.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// Counts the [seals](super::Login::seal) that passwords have got, so that none repeats. It is 0 in a
    /// catalog from before feature level 9.
    #[serde(skip_serializing_if = "is_default")]
    pub seals: u64,
    /// The users whose earlier tokens are still valid.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rotations: Rotations,
}

/// What the catalog has of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    /// How the user logs in.
    pub secret: Secret,
    /// The roles other than [`ROOT`], for which [`Access::admin`] stands.
    pub roles: BTreeSet<String>,
}

/// How a user logs in, apart from a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Secret {
    /// With the token that it was added with.
    #[default]
    Token,
    /// With a password.
    Password(PasswordHash),
    /// Not at all, and it cannot get a password.
    NoPassword,
}

/// A permission of a role. It has the form in which it was granted, because it is revoked in the same form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    /// Whether it allows reading.
    pub read: bool,
    /// Whether it allows writing, which does not include reading.
    pub write: bool,
    /// The first key.
    #[serde(with = "blob")]
    pub key: Bytes,
    /// The exclusive end: empty for a single key, and a zero byte for no end.
    #[serde(with = "blob")]
    pub range_end: Bytes,
}

/// All users of a cluster with their accounts, as a backup has them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The users.
    pub users: Users,
    /// Their passwords and roles.
    pub accounts: Accounts,
}

/// A change of the accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are names")]
pub enum AccountChange {
    /// Turns logins on.
    Enable,
    /// Turns logins off.
    Disable,
    /// Adds a user without permissions. Without a password, it can log in only with a certificate.
    AddUser { user: String, password: Option<PasswordHash> },
    /// Removes a user.
    RemoveUser { user: String },
    /// Replaces the password or the token of a user.
    SetPassword { user: String, password: PasswordHash },
    /// Gives a user a role.
    GrantRole { user: String, role: String },
    /// Takes a role from a user.
    RevokeRole { user: String, role: String },
    /// Adds a role without permissions.
    AddRole { role: String },
    /// Removes a role, also from its users.
    RemoveRole { role: String },
    /// Gives a role a permission.
    Grant { role: String, permission: Permission },
    /// Takes from a role the permissions with exactly these keys.
    Revoke {
        role: String,
        #[serde(with = "blob")]
        key: Bytes,
        #[serde(with = "blob")]
        range_end: Bytes,
    },
    /// See [`Accounts::merge`].
    Merge(Box<Roster>),
    /// Gives a user a new token. The user's earlier tokens stay valid.
    AddToken { user: String, token: TokenDigest },
    /// Makes the user's tokens that are older than `newer` expire after `overlap_ms`. The shard controller sets
    /// `now_ms`.
    RetireTokens {
        user: String,
        newer: TokenDigest,
        overlap_ms: u64,
        #[serde(default)]
        now_ms: u64,
    },
    /// Removes the retired tokens whose overlap period is over. The shard controller sets `now_ms`.
    ExpireTokens {
        #[serde(default)]
        now_ms: u64,
    },
}

/// Why an [`AccountChange`] is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages say it")]
pub enum AccountError {
    #[error("the name of the user is empty")]
    EmptyUser,
    #[error("the name of the role is empty")]
    EmptyRole,
    #[error("a name has at most {MAX_NAME_BYTES} bytes; choose a shorter one")]
    LongName,
    #[error("the user already exists; remove it first, or choose another name")]
    UserExists,
    #[error("the role already exists; remove it first, or choose another name")]
    RoleExists,
    #[error("no such user; `quorate user list` shows all")]
    NoUser,
    #[error("no such role; `quorate role list` shows all")]
    NoRole,
    #[error("the user does not have this role; `quorate user list` shows its roles")]
    RoleNotGranted,
    #[error("the role has no permission with exactly these keys; `quorate role list` shows its permissions")]
    PermissionNotGranted,
    #[error("the range has no keys; its first key must not be empty, and must precede its end")]
    EmptyRange,
    #[error("logins need the user root; add it with `quorate user add root --admin --password`")]
    NoRoot,
    #[error("the user root must be an administrator; run `quorate user grant root root`")]
    RootIsNoAdmin,
    #[error("the user root and its role are needed while logins are on; first run `quorate user logins off`")]
    RootIsNeeded,
    #[error("this user is the last administrator; add another one first")]
    LastAdmin,
    #[error("the users and roles would exceed {} MiB in total; remove some first", MAX_BYTES >> 20)]
    TooLarge,
    #[error("the user has no token; set a new password with `quorate user passwd`")]
    NoToken,
    #[error("the hash of the token is malformed, or another user has this token; create a new one")]
    UnusableToken,
}

impl AccountChange {
    /// Sets `now_ms` to this Unix time, if the change has such a field.
    pub fn set_time(&mut self, unix_ms: u64) {
        if let AccountChange::RetireTokens { now_ms, .. } | AccountChange::ExpireTokens { now_ms } = self {
            *now_ms = unix_ms;
        }
    }

    /// Whether the change can deny a request that was allowed before. It may be a repetition, whose first attempt is
    /// already in `accounts`.
    pub fn takes_rights_away(&self, accounts: &Accounts) -> bool {
        match self {
            AccountChange::Enable
            | AccountChange::RemoveUser { .. }
            | AccountChange::SetPassword { .. }
            | AccountChange::RevokeRole { .. }
            | AccountChange::RemoveRole { .. }
            | AccountChange::Revoke { .. }
            | AccountChange::ExpireTokens { .. } => true,
            AccountChange::RetireTokens { overlap_ms, .. } => *overlap_ms == 0,
            // It replaces a permission with the same keys.
            AccountChange::Grant { role, permission: new } => {
                let mut granted = accounts.roles.get(role).into_iter().flatten();
                !(new.read && new.write)
                    && granted.any(|old| old.key == new.key && old.range_end == new.range_end)
            }
            AccountChange::Disable
            | AccountChange::AddUser { .. }
            | AccountChange::GrantRole { .. }
            | AccountChange::AddRole { .. }
            | AccountChange::AddToken { .. }
            | AccountChange::Merge(_) => false,
        }
    }
}

impl Permission {
    /// Returns its keys. As in etcd, it has none if its first key is empty.
    pub fn range(&self) -> Option<KeyRange> {
        let end = match &self.range_end[..] {
            _ if self.key.is_empty() => return None,
            [] => [&self.key[..], &[0]].concat().into(),
            [0] => Bytes::new(),
            _ if self.range_end <= self.key => return None,
            _ => self.range_end.clone(),
        };
        // Only native clients can write the first of all keys as the empty one.
        Some(KeyRange(if self.key[..] == [0] { Bytes::new() } else { self.key.clone() }, end))
    }
}

fn check_name(name: &str, if_empty: AccountError) -> Result<(), AccountError> {
    match name.len() {
        0 => Err(if_empty),
        1..=MAX_NAME_BYTES => Ok(()),
        _ => Err(AccountError::LongName),
    }
}

impl Accounts {
    /// Returns the revision that etcd reports for its users and roles.
    pub fn revision(&self) -> u64 {
        self.changes.saturating_add(1)
    }

    /// Returns the roles of a user in ascending order.
    pub fn roles_of(&self, name: &str, user: &User) -> Vec<String> {
        let mut roles = self.users.get(name).map(|account| account.roles.clone()).unwrap_or_default();
        roles.extend(user.access.admin.then(|| ROOT.to_owned()));
        roles.into_iter().collect()
    }

    /// Returns how a user logs in.
    pub fn secret_of(&self, name: &str) -> &Secret {
        self.users.get(name).map_or(&Secret::Token, |account| &account.secret)
    }

    /// Returns the hash of a user's password, if the user can log in with one.
    pub fn password_of(&self, name: &str) -> Option<&PasswordHash> {
        let Secret::Password(hash) = self.secret_of(name) else { return None };
        hash.is_usable().then_some(hash)
    }

    /// Returns the token that a user gets for its password while tokens are not signed.
    pub(super) fn derived_token(&self, name: &str) -> Option<Token> {
        let Secret::Password(hash) = self.secret_of(name) else { return None };
        if self.seals == 0 { hash.token(name, &self.salt) } else { None }
    }

    /// Returns the secret that signs tokens, if the cluster has one.
    pub(super) fn secret(&self) -> Option<&str> {
        (self.seals > 0 && !self.salt.is_empty()).then_some(&self.salt)
    }

    /// Prepares the accounts of a cluster for their first password.
    pub fn prepare(&mut self) {
        if self.seals == 0 && self.salt.is_empty() {
            self.seals = 1;
        }
    }

    /// Whether the accounts have been [prepared](Self::prepare), but have no secret that signs tokens.
    pub fn lack_secret(&self) -> bool {
        self.secret().is_none() && (self.seals > 0 || !self.salt.is_empty())
    }

    /// Signs tokens with these random bytes from now on. All tokens that were derived from a salt end.
    pub fn set_secret(&mut self, users: &mut Users, random: [u8; 32]) {
        self.salt = hex::write(&random);
        if self.seals == 0 {
            self.seals = 1;
            for name in self.users.keys().cloned().collect::<Vec<_>>() {
                self.seal(users, &name);
            }
        }
    }

    /// Makes a change, and writes its effect to `users`.
    ///
    /// # Errors
    /// If the change is not possible. Both may then be changed in part.
    pub fn apply(&mut self, users: &mut Users, change: &AccountChange) -> Result<(), AccountError> {
        match change {
            AccountChange::Enable => {
                let root = users.get(ROOT).ok_or(AccountError::NoRoot)?;
                self.is_enabled = root.access.admin.then_some(true).ok_or(AccountError::RootIsNoAdmin)?;
                return Ok(());
            }
            AccountChange::Disable if !self.is_enabled => return Ok(()),
            AccountChange::Disable => self.is_enabled = false,
            AccountChange::AddUser { user, password } => self.add_user(users, user, password.clone())?,
            AccountChange::RemoveUser { user } => {
                self.check_demotion(users, user)?;
                users.remove(user).ok_or(AccountError::NoUser)?;
                self.forget(user);
            }
            AccountChange::SetPassword { user, password } => {
                let secret = &mut self.account(users, user)?.secret;
                if *secret != Secret::NoPassword {
                    *secret = Secret::Password(password.clone());
                }
                self.rotations.remove(user);
                self.seal(users, user);
            }
            AccountChange::GrantRole { user, role } => {
                if !self.set_role(users, user, role, true)? {
                    return Ok(());
                }
            }
            AccountChange::RevokeRole { user, role } => {
                if !self.set_role(users, user, role, false)? {
                    return Err(AccountError::RoleNotGranted);
                }
            }
            AccountChange::AddRole { role } => {
                check_name(role, AccountError::EmptyRole)?;
                if self.roles.insert(role.clone(), Vec::new()).is_some() {
                    return Err(AccountError::RoleExists);
                }
            }
            AccountChange::RemoveRole { role } => self.remove_role(users, role)?,
            AccountChange::Grant { role, permission } => self.grant(users, role, permission)?,
            AccountChange::Revoke { role, key, range_end } => {
                let permissions = self.roles.get_mut(role).ok_or(AccountError::NoRole)?;
                let before = permissions.len();
                permissions.retain(|granted| granted.key != *key || granted.range_end != *range_end);
                if permissions.len() == before {
                    return Err(AccountError::PermissionNotGranted);
                }
                self.derive_all(users, &self.holders(role))?;
            }
            AccountChange::Merge(saved) => return self.merge(users, saved).map(drop),
            AccountChange::AddToken { user, token } => self.add_token(users, user, token)?,
            // Retiring and expiring tokens free space, so both skip the size check.
            AccountChange::RetireTokens { user, newer, overlap_ms, now_ms } => {
                self.retire_tokens(user, newer, now_ms.saturating_add(*overlap_ms));
                if *overlap_ms == 0 {
                    self.expire_tokens(*now_ms);
                }
                return Ok(());
            }
            AccountChange::ExpireTokens { now_ms } => {
                self.expire_tokens(*now_ms);
                return Ok(());
            }
        }
        self.changes = self.changes.saturating_add(1);
        self.check_size(users)
    }

    /// Removes the account and the earlier tokens of a deleted user.
    pub(crate) fn forget(&mut self, name: &str) {
        self.users.remove(name);
        self.rotations.remove(name);
    }

    fn account(&mut self, users: &Users, name: &str) -> Result<&mut Account, AccountError> {
        users.get(name).ok_or(AccountError::NoUser)?;
        Ok(self.users.entry(name.to_owned()).or_default())
    }

    fn add_user(
        &mut self,
        users: &mut Users,
        name: &str,
        password: Option<PasswordHash>,
    ) -> Result<(), AccountError> {
        check_name(name, AccountError::EmptyUser)?;
        let user = User { token: String::new(), access: Access { etcd_rules: true, ..Access::default() } };
        if users.insert(name.to_owned(), user).is_some() {
            return Err(AccountError::UserExists);
        }
        self.account(users, name)?.secret = password.map_or(Secret::NoPassword, Secret::Password);
        self.seal(users, name);
        Ok(())
    }

    /// Checks that a user may stop being an administrator. etcd needs none while logins are off.
    fn check_demotion(&self, users: &Users, name: &str) -> Result<(), AccountError> {
        if self.is_enabled && name == ROOT {
            return Err(AccountError::RootIsNeeded);
        }
        let is_native_admin =
            users.get(name).is_some_and(|user| user.access.admin && !user.access.etcd_rules);
        if is_native_admin && users.values().filter(|user| user.access.admin).count() == 1 {
            Err(AccountError::LastAdmin)
        } else {
            Ok(())
        }
    }

    /// Returns whether the roles of the user have changed.
    fn set_role(
        &mut self,
        users: &mut Users,
        name: &str,
        role: &str,
        has: bool,
    ) -> Result<bool, AccountError> {
        if role == ROOT {
            if !has {
                self.check_demotion(users, name)?;
            }
            let admin = &mut users.get_mut(name).ok_or(AccountError::NoUser)?.access.admin;
            return Ok(std::mem::replace(admin, has) != has);
        }
        let exists = self.roles.contains_key(role);
        let roles = &mut self.account(users, name)?.roles;
        if has && !exists {
            return Err(AccountError::NoRole);
        }
        let is_changed = if has { roles.insert(role.to_owned()) } else { roles.remove(role) };
        self.derive(users, name);
        Ok(is_changed)
    }

    fn remove_role(&mut self, users: &mut Users, role: &str) -> Result<(), AccountError> {
        if self.is_enabled && role == ROOT {
            return Err(AccountError::RootIsNeeded);
        }
        self.roles.remove(role).ok_or(AccountError::NoRole)?;
        if role == ROOT {
            users.values_mut().for_each(|user| user.access.admin &= !user.access.etcd_rules);
        }
        let holders = self.holders(role);
        self.users.values_mut().for_each(|account| account.roles.retain(|held| held != role));
        self.derive_all(users, &holders)
    }

    fn grant(&mut self, users: &mut Users, role: &str, new: &Permission) -> Result<(), AccountError> {
        new.range().ok_or(AccountError::EmptyRange)?;
        let permissions = self.roles.get_mut(role).ok_or(AccountError::NoRole)?;
        // Like etcd, it replaces only the first of the permissions that begin with the same key.
        match permissions.iter_mut().find(|granted| granted.key == new.key) {
            Some(granted) if granted.range_end == new.range_end => *granted = new.clone(),
            _ => {
                permissions.insert(permissions.partition_point(|granted| granted.key <= new.key), new.clone())
            }
        }
        self.derive_all(users, &self.holders(role))
    }

    fn holders(&self, role: &str) -> Vec<String> {
        let holders = self.users.iter().filter(|(_, account)| account.roles.contains(role));
        holders.map(|(name, _)| name.clone()).collect()
    }

    /// Adds the users and roles of a backup or an import, but leaves logins as they are. Nothing that exists changes,
    /// and no user gets a role that has other permissions here. Returns a warning for each thing that was left out.
    ///
    /// A user with a token gets its saved roles if the user was added beforehand. Its earlier tokens are not restored.
    ///
    /// # Errors
    /// If a name is too long, or the result too large.
    pub fn merge(&mut self, users: &mut Users, saved: &Roster) -> Result<Vec<String>, AccountError> {
        let mut warnings = Vec::new();
        let mut changed = Vec::new();
        for (role, permissions) in &saved.accounts.roles {
            check_name(role, AccountError::EmptyRole)?;
            if *self.roles.entry(role.clone()).or_insert_with(|| permissions.clone()) != *permissions {
                warnings.push(format!(
                    "the role {role:?} was left out, also for its users, because the cluster has another one with \
                     this name; add its permissions with `quorate role`"
                ));
            }
        }
        for (name, Account { secret, roles }) in &saved.accounts.users {
            check_name(name, AccountError::EmptyUser)?;
            let Some(user) = saved.users.get(name) else { continue };
            let is_same_role = |role: &&String| {
                self.roles.get(*role).is_some_and(|own| saved.accounts.roles.get(*role) == Some(own))
            };
            let roles = roles.iter().filter(is_same_role).cloned().collect();
            let account = Account { secret: secret.clone(), roles };
            let is_added = match (secret, users.get(name)) {
                (Secret::Token, known) => {
                    known.is_some_and(|known| known.token == user.token) && !self.users.contains_key(name)
                }
                (_, None) => users.insert(name.clone(), user.clone()).is_none(),
                (_, Some(known)) => {
                    if self.users.get(name) != Some(&account) || known.access.admin != user.access.admin {
                        warnings.push(format!(
                            "the user {name:?} was left out, because the cluster has another one with this name"
                        ));
                    }
                    false
                }
            };
            if is_added {
                self.users.insert(name.clone(), account);
                self.seal(users, name);
                changed.push(name.clone());
            }
        }
        self.changes = self.changes.max(saved.accounts.changes);
        self.derive_all(users, &changed)?;
        self.check_size(users).map(|()| warnings)
    }

    /// Stops as soon as the result is too large: a role with many permissions may have many users.
    fn derive_all(&self, users: &mut Users, names: &[String]) -> Result<(), AccountError> {
        let mut bytes = 0;
        for name in names {
            self.derive(users, name);
            bytes +=
                users.get(name).map_or(0, |user| user.access.readable.bytes() + user.access.writable.bytes());
            if bytes > MAX_BYTES {
                return Err(AccountError::TooLarge);
            }
        }
        Ok(())
    }

    /// Gives a user a new seal, which ends its logins. A user with a token keeps the digest of that.
    fn seal(&mut self, users: &mut Users, name: &str) {
        let seal = match self.secret_of(name) {
            Secret::Token => return,
            Secret::Password(hash) if self.seals > 0 => {
                // A recovery can set the count back. The hash has a random salt, so its digest reveals nothing.
                let setting = Token::of_text(format!("{} {} {name}", self.seals, hash.expose()));
                self.seals += 1;
                format!("password:{}", setting.digest())
            }
            // Nodes tell users apart by the seal, so it is unique even if no token has it as its digest.
            Secret::Password(_) | Secret::NoPassword => {
                self.derived_token(name).map_or_else(|| format!("none:{name}"), |token| token.digest())
            }
        };
        if let Some(user) = users.get_mut(name) {
            user.token = seal;
        }
    }

    /// Writes the ranges of an account's roles to its user.
    pub(super) fn derive(&self, users: &mut Users, name: &str) {
        let (Some(account), Some(user)) = (self.users.get(name), users.get_mut(name)) else { return };
        let ranges = |allows: fn(&Permission) -> bool| {
            let permissions = account.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            KeyRanges::from(
                permissions.filter(|it| allows(it)).filter_map(Permission::range).collect::<Vec<_>>(),
            )
        };
        user.access.readable = ranges(|permission| permission.read);
        user.access.writable = ranges(|permission| permission.write);
    }

    fn check_size(&self, users: &Users) -> Result<(), AccountError> {
        let of_users = users.iter().map(|(name, User { access, .. })| {
            USER_BYTES + 3 * name.len() + access.readable.bytes() + access.writable.bytes()
        });
        let of_grants = self.users.values().flat_map(|account| &account.roles).map(|role| 2 + role.len());
        let of_roles = self.roles.keys().map(|role| ENTRY_BYTES + role.len());
        let of_permissions =
            self.roles.values().flatten().map(|it| ENTRY_BYTES + it.key.len() + it.range_end.len());
        let of_rotations =
            self.rotations.iter().map(|(name, it)| name.len() + TOKEN_BYTES * it.digests().count());
        let bytes: usize =
            of_users.chain(of_grants).chain(of_roles).chain(of_permissions).chain(of_rotations).sum();
        if bytes > MAX_BYTES { Err(AccountError::TooLarge) } else { Ok(()) }
    }

    /// Whether there is nothing to save or to restore.
    pub fn is_empty(&self) -> bool {
        !self.is_enabled && self.users.is_empty() && self.roles.is_empty()
    }

    /// Returns what may leave the cluster, for an administrator. Only a backup needs the hashes.
    pub fn for_client(&self, has_hashes: bool) -> Accounts {
        let mut accounts = Accounts { salt: String::new(), seals: 0, ..self.clone() };
        if has_hashes {
            return accounts;
        }
        for account in accounts.users.values_mut() {
            if let Secret::Password(hash) = &mut account.secret {
                *hash = PasswordHash::default();
            }
        }
        accounts
    }

    /// Returns the users that were added with their tokens, without what they have through roles.
    pub fn users_with_tokens(&self, users: &Users) -> Users {
        let plain = |(name, user): (&String, &User)| {
            let access = Access {
                readable: KeyRanges::default(),
                writable: KeyRanges::default(),
                ..user.access.clone()
            };
            (name.clone(), User { token: user.token.clone(), access })
        };
        users.iter().filter(|(name, _)| is_default(self.secret_of(name))).map(plain).collect()
    }
}

/// The controller logs each change, and there may be thousands of users.
impl std::fmt::Debug for Accounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Accounts { is_enabled, users, roles, .. } = self;
        write!(f, "Accounts({} users, {} roles, enabled: {is_enabled})", users.len(), roles.len())
    }
}

impl std::fmt::Debug for Roster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.accounts.fmt(f)
    }
}
