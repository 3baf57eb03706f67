//! The users of a cluster, their tokens and their permissions.
//!
//! Tokens are long and random, so a plain hash protects them. The users are part of the cluster
//! [configuration](super::cluster::ClusterMap), which every node has.
//!
//! Begin reading at `rights`, which authorizes every request. The other modules supply its inputs: key permissions,
//! passwords and roles, login tokens, and token rotation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::accounts::{
    Account, AccountChange, AccountError, Accounts, MAX_NAME_BYTES, Permission, ROOT, Roster, Secret,
};
#[doc(hidden)]
pub use self::login::LastUses;
#[doc(hidden)]
pub use self::password::{PASSWORD_COSTS, PasswordHash};
#[doc(hidden)]
pub use self::permissions::Permissions;
pub(crate) use self::permissions::lock_in_braces;
#[doc(hidden)]
pub use self::ranges::{KeyRange, KeyRanges};
#[doc(hidden)]
pub use self::rights::{Denial, Login, Need, Principal, Rights};
#[doc(hidden)]
pub use self::rotation::{EarlierToken, Rotation, Rotations, TokenDigest};
use super::hex;
use super::kv::op::{Command, Op};

mod accounts;
mod login;
mod password;
mod permissions;
mod ranges;
mod revocations;
mod rights;
mod rotation;

/// The beginning of a token that only names a user.
const ON_BEHALF: &str = "user:";
/// The beginning of a token that consists of a name and a password.
const LOGIN: &str = "password:";
/// bcrypt ignores the rest of a longer password.
#[doc(hidden)]
pub const PASSWORD_BYTES: usize = 72;

/// The users of a cluster, by name.
pub type Users = BTreeMap<String, User>;

/// A user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// [`Token::digest`] of the user's token.
    pub token: String,
    /// The permissions of the user.
    pub access: Access,
}

/// Leaves out the digest, because changes of users are logged.
impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("access", &self.access).finish_non_exhaustive()
    }
}

/// The permissions of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Prefixes of the keys that the user may read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub read: BTreeSet<String>,
    /// Prefixes of the keys that the user may read and write.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub write: BTreeSet<String>,
    /// Whether the user may run MapReduce jobs. A job can run any command on the worker nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jobs: bool,
    /// Whether the user may do everything, including changes to the cluster and its users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admin: bool,
    /// The keys that the user may read through its roles.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "KeyRanges::is_empty")]
    pub readable: KeyRanges,
    /// The keys that the user may write through its roles. It need not be allowed to read them.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "KeyRanges::is_empty")]
    pub writable: KeyRanges,
    /// Whether the user was added without a token, as in etcd. It then needs no permission to grant leases, and they
    /// have no owner.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub etcd_rules: bool,
}

/// The secret that authenticates a user. Its `Debug` output hides it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Token {
    text: String,
    /// For a client within a node, the ID of that node's data directory. The handshake has a field for it.
    #[serde(skip)]
    store: u64,
    /// The file from which a client reads the token again.
    #[serde(skip)]
    file: Option<std::sync::Arc<std::path::PathBuf>>,
}

impl Token {
    fn of_text(text: String) -> Token {
        Token { text, store: 0, file: None }
    }

    /// Creates a token from random bytes.
    pub fn new(random: [u8; 32]) -> Token {
        Token::of_text(hex::write(&random))
    }

    /// Returns the token with which a client presents a password.
    #[doc(hidden)]
    pub fn of_password(name: &str, password: &[u8]) -> Token {
        let password = &password[..password.len().min(PASSWORD_BYTES)];
        Token::of_text(format!("{LOGIN}{}:{}", hex::write(name.as_bytes()), hex::write(password)))
    }

    /// The inverse of [`of_password`](Self::of_password).
    #[doc(hidden)]
    pub fn password(&self) -> Option<(String, Vec<u8>)> {
        let (name, password) = self.text.strip_prefix(LOGIN)?.split_once(':')?;
        Some((String::from_utf8(hex::read(name)?).ok()?, hex::read(password)?))
    }

    /// Marks the client as a part of the node with this data directory.
    #[doc(hidden)]
    pub fn within_node(self, store: u64) -> Token {
        Token { store, ..self }
    }

    /// Returns the argument of [`within_node`](Self::within_node), or 0.
    #[doc(hidden)]
    pub fn store(&self) -> u64 {
        self.store
    }

    /// Notes the file from which the token was read.
    #[doc(hidden)]
    pub fn with_file(self, file: std::path::PathBuf) -> Token {
        Token { file: Some(file.into()), ..self }
    }

    /// Returns the argument of [`with_file`](Self::with_file).
    #[doc(hidden)]
    pub fn file(&self) -> Option<&std::path::Path> {
        self.file.as_ref().map(|file| file.as_path())
    }

    /// Returns the digest of the user, if this is a token from [`Login::on_behalf`].
    #[doc(hidden)]
    pub fn represented(&self) -> Option<&str> {
        self.text.strip_prefix(ON_BEHALF)
    }

    /// Whether it is a token or a password that proves who its sender is.
    #[doc(hidden)]
    pub fn is_secret(&self) -> bool {
        !self.is_empty() && self.represented().is_none()
    }

    /// Returns the secret as text.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Whether the token is empty, that is, the client sent none.
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns the SHA-256 hash of the token in hexadecimal, which is what the cluster stores.
    pub fn digest(&self) -> String {
        hex::write(digest(&SHA256, self.text.as_bytes()).as_ref())
    }
}

impl From<&str> for Token {
    fn from(text: &str) -> Token {
        // A token from a file may begin with a byte order mark. That of UTF-16 arrives as replacement characters.
        Token::of_text(text.trim_start_matches(['\u{feff}', char::REPLACEMENT_CHARACTER]).trim().to_owned())
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_empty() { "Token(none)" } else { "Token(secret)" })
    }
}

/// Returns the name and the user with this token.
pub fn user_of<'a>(users: &'a Users, token: &Token) -> Option<(&'a str, &'a User)> {
    let digest = token.digest();
    users.iter().find(|(_, user)| user.token == digest).map(|(name, user)| (name.as_str(), user))
}

impl Access {
    /// Checks whether the user may execute a command.
    ///
    /// # Errors
    /// The missing permission, as the end of a sentence: `write "a/b"`.
    pub fn check_command(&self, command: &Command) -> Result<(), String> {
        Permissions::of(self, Arc::default()).check_command(command).map_err(|missing| missing.to_string())
    }

    /// Checks whether the user may execute an operation.
    ///
    /// # Errors
    /// See [`check_command`](Self::check_command).
    pub fn check_op(&self, op: &Op) -> Result<(), String> {
        Permissions::of(self, Arc::default()).check_op(op).map_err(|missing| missing.to_string())
    }
}

/// Whether a key or its lock has one of the prefixes. The store applies entries with this rule below feature level
/// [`RIGHTS`](crate::features::RIGHTS), so it must not change.
pub(crate) fn begins_with_any(key: &[u8], prefixes: &BTreeSet<String>) -> bool {
    let begins = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
    begins(key) || lock_in_braces(key).is_some_and(|(name, _)| begins(&[name, b"//"].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::op::{Compare, Range, Target, Txn};

    fn access(read: &[&str], write: &[&str]) -> Access {
        let set = |prefixes: &[&str]| prefixes.iter().map(ToString::to_string).collect();
        Access { read: set(read), write: set(write), ..Access::default() }
    }

    fn get(key: &'static str) -> Op {
        Op::Get { key: key.into() }
    }

    fn range(start: &'static str, end: &'static str) -> Op {
        Op::Range(Range { start: start.into(), end: end.into(), ..Range::default() })
    }

    #[test]
    fn access_is_by_prefix_and_write_access_includes_read() {
        let app = access(&["config/"], &["app/"]);
        assert_eq!(app.check_op(&get("config/a")), Ok(()));
        assert_eq!(app.check_op(&get("app/a")), Ok(()));
        assert_eq!(app.check_op(&Op::put("app/a", "1")), Ok(()));
        assert_eq!(app.check_op(&Op::put("config/a", "1")), Err("write \"config/a\"".to_owned()));
        assert_eq!(app.check_op(&get("confi")), Err("read \"confi\"".to_owned()));
        let everything = access(&[""], &[]);
        assert_eq!(everything.check_op(&range("", "")), Ok(()));
        assert!(everything.check_op(&Op::put("a", "1")).is_err());
    }

    #[test]
    fn a_range_must_lie_within_one_prefix() {
        let app = access(&["app/"], &[]);
        assert_eq!(app.check_op(&range("app/", "app0")), Ok(()));
        assert_eq!(app.check_op(&range("app/b", "app/c")), Ok(()));
        for (start, end) in [("app/", ""), ("app/", "app1"), ("app", "app/c"), ("", "")] {
            assert!(app.check_op(&range(start, end)).is_err(), "{start:?} to {end:?}");
        }
    }

    #[test]
    fn a_prefix_covers_the_queues_of_its_locks_and_no_other_keys_in_braces() {
        let app = access(&["config/"], &["app/"]);
        assert_eq!(app.check_op(&Op::put("{app/l}//1:7", "")), Ok(()));
        assert_eq!(app.check_op(&Op::Range(Range::prefix("{config/l}//"))), Ok(()));
        for key in ["{config/l}//1:7", "{other}//1:7", "{app/l}/data", "{app/l}", "x{app/l}//1:7"] {
            assert!(app.check_op(&Op::put(key, "")).is_err(), "{key}");
        }
        for (start, end) in [("{app/l}//", ""), ("{app/l}//", "{app/l}/1"), ("{other}//", "{other}/0")] {
            assert!(app.check_op(&range(start, end)).is_err(), "{start:?} to {end:?}");
        }
    }

    #[test]
    fn a_transaction_needs_the_permissions_of_all_its_parts() {
        let app = access(&[], &["app/"]);
        let txn = |compare: &'static str, then: &'static str, or_else: &'static str| {
            let compare = Compare::new(compare, Target::Version(0));
            Command::Txn(Txn {
                compare: vec![compare],
                then: vec![Op::put(then, "1")],
                or_else: vec![get(or_else)],
            })
        };
        assert_eq!(app.check_command(&txn("app/a", "app/b", "app/c")), Ok(()));
        for (compare, then, or_else) in
            [("x", "app/b", "app/c"), ("app/a", "x", "app/c"), ("app/a", "app/b", "x")]
        {
            assert!(app.check_command(&txn(compare, then, or_else)).is_err(), "{compare} {then} {or_else}");
        }
        let everywhere = Compare { range_end: "b".into(), ..Compare::new("app/", Target::Version(0)) };
        let txn = Txn { compare: vec![everywhere], then: Vec::new(), or_else: Vec::new() };
        assert!(app.check_command(&Command::Txn(txn)).is_err());
        assert!(access(&["app/"], &[]).check_command(&Command::Grant { ttl_ms: 1, window: 1 }).is_err());
        assert!(app.check_command(&Command::RaiseRevision { to: 1 }).is_err());
        let step = Box::new(crate::kv::op::LoadStep::Begin { backup: 0 });
        assert!(app.check_command(&Command::Load { attempt: 1, step }).is_err());
        assert!(app.check_op(&Op::LoadStatus).is_err());
    }

    #[test]
    fn a_user_is_found_by_the_token_hash_and_the_token_is_not_printed() {
        let token = Token::new([7; 32]);
        let user = User { token: token.digest(), access: Access::default() };
        let users = Users::from([("app".to_owned(), user)]);
        assert_eq!(user_of(&users, &token).map(|(name, _)| name), Some("app"));
        assert_eq!(user_of(&users, &Token::default()), None);
        assert_eq!(format!("{token:?}"), "Token(secret)");
        // A published test vector.
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(Token::from("abc").digest(), known);
    }
}
