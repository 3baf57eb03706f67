//! Translates users, roles and their changes from and to the forms that etcd has in its API, its database and its log.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use quorate_logic::access::{
    Access, Account, AccountChange, AccountError, Accounts, KeyRanges, PasswordHash, Permission, ROOT,
    Roster, Secret, User, Users,
};
use quorate_logic::cluster::{Catalog, ClusterMap};
use quorate_logic::kv::op::Range;
use ring::digest::{Context, SHA256};

use super::keyspace::{ALL, Keyspace};
use super::proto::stored::{AccountRequest, StoredRole, StoredUser};
use super::proto::{
    self, GrantPermissionRequest, PasswordRequest, PermissionType, RevokePermissionRequest, UserAddOptions,
    UserAddRequest, UserRoleRequest,
};

/// A number that is no [`PermissionType`]. etcd stores such a permission, which allows nothing.
const NOTHING: i32 = 3;

/// The cost with which etcd hashes passwords by default.
pub const DEFAULT_COST: u32 = 10;

/// Why the users and roles of etcd, or a change of them in its log, cannot be converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoredError {
    #[error("the {kind} \"{name}\" of etcd is damaged, or its name is not UTF-8")]
    Damaged { kind: &'static str, name: String },
    #[error("cannot take the users and roles of etcd: {0}")]
    Merge(AccountError),
    #[error(transparent)]
    Limit(AccountError),
}

/// Users and roles as etcd stores them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Stored {
    /// `authEnabled` and `authRevision` of the bucket `auth`.
    pub is_enabled: bool,
    pub revision: u64,
    /// The keys and values of the buckets `authUsers` and `authRoles`, in ascending order.
    pub users: Vec<(Bytes, Bytes)>,
    pub roles: Vec<(Bytes, Bytes)>,
}

/// The values have the hashes of passwords.
impl std::fmt::Debug for Stored {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Stored { is_enabled, revision, users, roles } = self;
        write!(f, "Stored({is_enabled}, revision {revision}, {} users, {} roles)", users.len(), roles.len())
    }
}

/// Returns a permission on the keys of a port as one on the keys of the store.
pub fn permission(keys: &Keyspace, granted: &proto::Permission) -> Permission {
    let proto::Permission { kind, key, range_end } = granted;
    let range_end = match &range_end[..] {
        [] => Bytes::new(),
        [0] if keys.all().end.is_empty() => ALL,
        [0] => keys.last(),
        _ => keys.key(range_end),
    };
    let key = if key.is_empty() { Bytes::new() } else { keys.key(key) };
    let kind = PermissionType::try_from(*kind);
    Permission {
        read: matches!(kind, Ok(PermissionType::Read | PermissionType::ReadWrite)),
        write: matches!(kind, Ok(PermissionType::Write | PermissionType::ReadWrite)),
        key,
        range_end,
    }
}

/// The inverse of [`permission`]. Returns the part that concerns the port, if there is one.
pub fn permission_at(keys: &Keyspace, granted: &Permission) -> Option<proto::Permission> {
    let kind = match (granted.read, granted.write) {
        (true, false) => PermissionType::Read.into(),
        (false, true) => PermissionType::Write.into(),
        (true, true) => PermissionType::ReadWrite.into(),
        (false, false) => NOTHING,
    };
    let all = keys.all();
    if all.end.is_empty() {
        let Permission { key, range_end, .. } = granted.clone();
        return Some(proto::Permission { kind, key, range_end });
    }
    let range = granted.range()?;
    let key = keys.strip(&range.0.max(all.start))?;
    let range_end = match range.1 {
        end if end.is_empty() || end >= all.end => ALL,
        end => keys.strip(&end).filter(|end| *end > key)?,
    };
    let range_end = if granted.range_end.is_empty() { Bytes::new() } else { range_end };
    Some(proto::Permission { kind, key, range_end })
}

/// Returns the permission that etcd shows for the role `root`.
pub fn root_permission() -> proto::Permission {
    proto::Permission { kind: PermissionType::ReadWrite.into(), key: Bytes::new(), range_end: ALL }
}

/// Decodes the field `hashedPassword`.
pub fn decode_hash(text: &str) -> Option<PasswordHash> {
    BASE64_STANDARD.decode(text).ok().map(|hash| PasswordHash::new(&hash))
}

/// Hashes a password, which is slow to resist guessing. Only its first 72 bytes count.
pub fn hash_password(password: &str, cost: u32, random: &[u8]) -> PasswordHash {
    let salt = *random.first_chunk().expect("there must be 16 random bytes");
    let parts = bcrypt::hash_with_salt(password, cost, salt).expect("the cost must be valid");
    // This is the variant that etcd writes.
    PasswordHash::new(parts.format_for_version(bcrypt::Version::TwoA).as_bytes())
}

/// Returns the users and roles for the keys of a port. Their tokens and ranges follow when they are merged.
///
/// # Errors
/// If a user or role cannot be decoded.
pub fn roster(stored: &Stored, keys: &Keyspace) -> Result<Roster, StoredError> {
    let invalid = |kind, key: &[u8]| StoredError::Damaged {
        kind,
        name: key[..key.len().min(64)].escape_ascii().to_string(),
    };
    let changes = stored.revision.saturating_sub(1);
    let mut accounts = Accounts { is_enabled: stored.is_enabled, changes, ..Accounts::default() };
    for (key, value) in &stored.roles {
        let role = StoredRole::decode(value.clone()).ok().filter(|role| *key == role.name);
        let StoredRole { name, permissions } = role.ok_or_else(|| invalid("role", key))?;
        accounts.roles.insert(name, permissions.iter().map(|granted| permission(keys, granted)).collect());
    }
    let mut users = Users::new();
    for (key, value) in &stored.users {
        let user = StoredUser::decode(value.clone()).ok().filter(|user| *key == user.name);
        let StoredUser { name, password, roles, options } = user.ok_or_else(|| invalid("user", key))?;
        let secret = if options.is_some_and(|options| options.no_password) {
            Secret::NoPassword
        } else {
            Secret::Password(PasswordHash::new(&password))
        };
        let access =
            Access { admin: roles.iter().any(|role| role == ROOT), etcd_rules: true, ..Access::default() };
        let roles = roles.into_iter().filter(|role| role != ROOT).collect();
        users.insert(name.clone(), User { token: String::new(), access });
        accounts.users.insert(name, Account { secret, roles });
    }
    Ok(Roster { users, accounts })
}

/// Adds the users and roles of etcd to a new cluster, and turns logins on if etcd has them. The result depends on the
/// arguments alone.
///
/// # Errors
/// If a user or role is damaged, or a limit is exceeded.
pub fn import(stored: &Stored, map: &mut ClusterMap, catalog: &mut Catalog) -> Result<(), StoredError> {
    let saved = roster(stored, &Keyspace::plain())?;
    catalog.accounts.prepare();
    catalog.accounts.merge(&mut map.users, &saved).map_err(StoredError::Merge)?;
    catalog.accounts.is_enabled |= stored.is_enabled;
    Ok(())
}

/// Returns the users and roles as etcd stores them. `has_users`: the settings of the port ask for a login.
///
/// The prefixes of a user become a role. etcd has no tokens, so a user with one gets no password.
pub fn export_port(users: &Users, accounts: &Accounts, keys: &Keyspace, has_users: bool) -> Stored {
    let mut roles = accounts.roles.clone();
    let mut stored = Stored {
        is_enabled: accounts.is_enabled || has_users,
        revision: accounts.revision(),
        ..Stored::default()
    };
    for (name, user) in users {
        let mut own_roles = accounts.roles_of(name, user);
        let permissions = permissions_for_prefixes(&user.access);
        if !permissions.is_empty() {
            let mut names = (1..).map(|number| format!("{name}-keys-{number}"));
            let role = names.find(|role| !roles.contains_key(role)).expect("there are more names than roles");
            roles.insert(role.clone(), permissions);
            own_roles.push(role);
            // etcd searches them by bisection.
            own_roles.sort();
        }
        let hash =
            if let Secret::Password(hash) = accounts.secret_of(name) { Some(hash.expose()) } else { None };
        let user = StoredUser {
            name: name.clone(),
            password: hash.unwrap_or_default().to_owned().into(),
            roles: own_roles,
            options: Some(UserAddOptions { no_password: hash.is_none() }),
        };
        stored.users.push((name.clone().into(), user.encode_to_vec().into()));
    }
    for (name, permissions) in roles {
        let permissions = permissions.iter().filter_map(|granted| permission_at(keys, granted)).collect();
        stored.roles.push((name.clone().into(), StoredRole { name, permissions }.encode_to_vec().into()));
    }
    stored
}

/// Returns the permission for all keys with a prefix.
pub fn permission_for_prefix(prefix: &[u8], read: bool, write: bool) -> Permission {
    let Range { start, end, .. } = Range::prefix(prefix);
    let or_all = |bound: Bytes| if bound.is_empty() { ALL } else { bound };
    Permission { read, write, key: or_all(start), range_end: or_all(end) }
}

fn permissions_for_prefixes(access: &Access) -> Vec<Permission> {
    let of_prefix =
        |prefix: &String| permission_for_prefix(prefix.as_bytes(), true, access.write.contains(prefix));
    access.read.union(&access.write).map(of_prefix).collect()
}

impl Stored {
    fn user(&self, name: &str) -> Option<StoredUser> {
        StoredUser::decode(self.users.iter().find(|(key, _)| *key == name)?.1.clone()).ok()
    }

    /// Whether etcd lets a user change users and roles, and use every lease.
    pub(crate) fn is_root(&self, user: &str) -> bool {
        !self.is_enabled || self.user(user).is_some_and(|user| user.roles.iter().any(|role| role == ROOT))
    }

    /// Whether etcd lets an entry with this `auth_revision` in its header use keys. It skips the entry otherwise,
    /// whatever [`permits`] says.
    pub(crate) fn accepts_revision(&self, revision: u64) -> bool {
        !self.is_enabled || revision >= self.revision.max(1)
    }

    /// Returns a salt that all nodes compute alike, and that only those who know the other hashes can predict.
    fn salt(&self, name: &str) -> Vec<u8> {
        let mut hasher = Context::new(&SHA256);
        hasher.update(&self.revision.to_be_bytes());
        hasher.update(name.as_bytes());
        self.users.iter().for_each(|(_, value)| hasher.update(value));
        hasher.finish().as_ref().to_vec()
    }
}

/// Whether etcd lets a user read or else write a range, which has the form of its API.
pub fn permits(stored: &Stored, user: &str, key: &[u8], range_end: &[u8], write: bool) -> bool {
    if stored.is_root(user) {
        return true;
    }
    let keys = Keyspace::plain();
    let held = stored.user(user).unwrap_or_default().roles;
    let roles = stored.roles.iter().filter(|(name, _)| held.iter().any(|role| name == role));
    let granted =
        roles.flat_map(|(_, role)| StoredRole::decode(role.clone()).unwrap_or_default().permissions);
    let allowing =
        granted.map(|it| permission(&keys, &it)).filter(|it| if write { it.write } else { it.read });
    let Range { start, end, .. } =
        keys.range(&Bytes::copy_from_slice(key), &Bytes::copy_from_slice(range_end));
    KeyRanges::from(allowing.filter_map(|it| it.range()).collect::<Vec<_>>()).covers(&start, &end)
}

/// Applies a request in etcd's log. The caller has checked
/// [`Stored::is_root`]. A request that only reads, or that etcd refuses, has no effect and is no error.
///
/// # Errors
/// If the request cannot be replayed.
pub(crate) fn apply_stored(stored: &mut Stored, request: AccountRequest) -> Result<(), StoredError> {
    let Some(change) = logged_change(stored, request) else { return Ok(()) };
    let Roster { mut users, mut accounts } = roster(stored, &Keyspace::plain())?;
    match accounts.apply(&mut users, &change) {
        Ok(()) => *stored = export_port(&users, &accounts, &Keyspace::plain(), false),
        Err(error @ (AccountError::LongName | AccountError::TooLarge)) => {
            return Err(StoredError::Limit(error));
        }
        Err(_) => {}
    }
    Ok(())
}

fn logged_change(stored: &Stored, request: AccountRequest) -> Option<AccountChange> {
    // etcd 3.4 logs the password itself, and later versions its hash.
    let hash = |user: &str, password: &str, hashed: &str, may_be_empty: bool| {
        if hashed.is_empty() && (may_be_empty || !password.is_empty()) {
            Some(hash_password(password, DEFAULT_COST, &stored.salt(user)))
        } else {
            decode_hash(hashed)
        }
    };
    Some(match request {
        AccountRequest::Enable(_) => AccountChange::Enable,
        AccountRequest::Disable(_) => AccountChange::Disable,
        AccountRequest::AddUser(UserAddRequest { name, password, options, hashed_password }) => {
            let password = if options.is_some_and(|options| options.no_password) {
                None
            } else {
                Some(hash(&name, &password, &hashed_password, true)?)
            };
            AccountChange::AddUser { user: name, password }
        }
        AccountRequest::RemoveUser(user) => AccountChange::RemoveUser { user: user.name },
        AccountRequest::SetPassword(PasswordRequest { name, password, hashed_password }) => {
            let password = hash(&name, &password, &hashed_password, false)?;
            AccountChange::SetPassword { user: name, password }
        }
        AccountRequest::GrantRole(UserRoleRequest { user, role }) => AccountChange::GrantRole { user, role },
        AccountRequest::RevokeRole(UserRoleRequest { user, role }) => {
            AccountChange::RevokeRole { user, role }
        }
        AccountRequest::AddRole(role) => AccountChange::AddRole { role: role.name },
        AccountRequest::RemoveRole(role) => AccountChange::RemoveRole { role: role.name },
        AccountRequest::Grant(GrantPermissionRequest { name, perm }) => {
            AccountChange::Grant { role: name, permission: permission(&Keyspace::plain(), &perm?) }
        }
        AccountRequest::Revoke(RevokePermissionRequest { role, key, range_end }) => {
            AccountChange::Revoke { role, key, range_end }
        }
        AccountRequest::Authenticate(_)
        | AccountRequest::Status(_)
        | AccountRequest::GetUser(_)
        | AccountRequest::ListUsers(_)
        | AccountRequest::GetRole(_)
        | AccountRequest::ListRoles(_) => return None,
    })
}
