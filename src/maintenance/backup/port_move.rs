//! Gives a name to an etcd port that had none. The name in braces then precedes the port's keys, so the permissions
//! must follow them: at the port and outside of it, each user may do the same to each key as before.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::logic::access::{KeyRange, Permission, Roster, Users};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::Range;

/// The keys of an etcd port without a name, and the name that the port has in the new cluster.
#[derive(Clone, Debug)]
pub(crate) struct PortMove {
    pub name: String,
    /// The prefixes of its keys. Such a port shows all keys of the cluster, so only the operator knows its own.
    pub prefixes: Vec<String>,
}

/// Returns what precedes the keys of a port.
pub(super) fn tag_of(port: &str) -> String {
    format!("{{{port}}}")
}

impl PortMove {
    /// Whether a key belongs to the port.
    pub(super) fn moves(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Returns bytes that are equal for two moves with the same name and prefixes.
    pub(super) fn identity(&self) -> Vec<u8> {
        let prefixes: BTreeSet<&String> = self.prefixes.iter().collect();
        rmp_serde::to_vec(&(&self.name, prefixes)).expect("texts can be encoded")
    }

    /// Changes the permissions of a backup. Returns what prevents that.
    pub(super) fn move_rights(&self, with_tokens: &mut Users, roster: &mut Roster) -> Vec<String> {
        if mutant!(LeavesPermissions) {
            return Vec::new();
        }
        for permissions in roster.accounts.roles.values_mut() {
            *permissions = permissions.iter().flat_map(|granted| self.permissions_for(granted)).collect();
            permissions.sort_by(|one, other| one.key.cmp(&other.key));
        }
        let tag = tag_of(&self.name);
        let mut obstacles = BTreeSet::new();
        for (name, user) in with_tokens.iter_mut().chain(&mut roster.users) {
            for prefixes in [&mut user.access.read, &mut user.access.write] {
                // The prefix of all keys covers the port as it is.
                for prefix in std::mem::take(prefixes) {
                    if !prefix.is_empty() {
                        prefixes.insert(format!("{tag}{prefix}"));
                    }
                    if prefix.is_empty() || !(prefix.starts_with(&tag) || tag.starts_with(&prefix)) {
                        prefixes.insert(prefix);
                    } else if prefix.len() < tag.len() {
                        obstacles.insert(format!(
                            "the permission of the user {name} for the prefix {prefix:?} would cover all keys of the \
                             port; give the user a longer prefix or a role, or the port another name"
                        ));
                    }
                }
            }
        }
        obstacles.into_iter().collect()
    }

    /// Returns the same permission at the port, and what is left of it outside of the port.
    fn permissions_for(&self, granted: &Permission) -> Vec<Permission> {
        let Some(KeyRange(start, end)) = granted.range().filter(|it| !(it.0.is_empty() && it.1.is_empty()))
        else {
            // It has no keys, or all.
            return vec![granted.clone()];
        };
        let with_keys = |key: Bytes, range_end: Bytes| Permission { key, range_end, ..granted.clone() };
        // It has the form in which the port would have granted it, so that the port can revoke it.
        let keys = Keyspace::new(&self.name, Sharding::new(1));
        let end_at_port = match &granted.range_end[..] {
            [] => Bytes::new(),
            [0] => keys.all().end,
            _ => keys.key(&granted.range_end),
        };
        let mut permissions = vec![with_keys(keys.key(&granted.key), end_at_port)];

        let port = Range::prefix(tag_of(&self.name));
        let ends_after = |key: &Bytes| end.is_empty() || end > *key;
        if start >= port.end || !ends_after(&port.start) {
            permissions.push(granted.clone());
            return permissions;
        }
        if start < port.start {
            permissions.push(with_keys(granted.key.clone(), port.start));
        }
        if ends_after(&port.end) {
            permissions.push(with_keys(port.end, granted.range_end.clone()));
        }
        permissions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::access::{Access, KeyRanges, User};
    use crate::logic::kv::op::Op;

    const KEYS: [&str; 12] = ["\0", "/a", "/b", "z", "{", "{m", "{m}", "{m}/a", "{m}z", "{m~", "{n}/a", "~"];

    fn port() -> PortMove {
        PortMove { name: "m".to_owned(), prefixes: vec![String::new()] }
    }

    /// Checks each key at the port, and each key outside of it.
    fn compare(before: impl Fn(&str) -> bool, after: impl Fn(&str) -> bool, what: &dyn std::fmt::Debug) {
        for key in KEYS {
            assert_eq!(after(&format!("{{m}}{key}")), before(key), "{key:?} at the port, with {what:?}");
            assert!(key.starts_with("{m}") || after(key) == before(key), "{key:?} with {what:?}");
        }
    }

    #[test]
    fn a_role_allows_the_same_keys_at_the_port_and_outside_of_it() {
        let ranges = |permissions: &[Permission]| {
            KeyRanges::from(permissions.iter().filter_map(Permission::range).collect::<Vec<_>>())
        };
        for key in KEYS {
            for end in KEYS.into_iter().chain([""]) {
                let granted =
                    [Permission { read: true, write: false, key: key.into(), range_end: end.into() }];
                let before = ranges(&granted);
                let after = ranges(&port().permissions_for(&granted[0]));
                compare(
                    |key| before.contains(key.as_bytes()),
                    |key| after.contains(key.as_bytes()),
                    &granted,
                );
            }
        }
    }

    #[test]
    fn a_prefix_allows_the_same_keys_or_is_refused() {
        for prefix in KEYS.into_iter().chain([""]) {
            let before = Access { write: [prefix.to_owned()].into(), ..Access::default() };
            let mut users =
                Users::from([("ann".to_owned(), User { token: String::new(), access: before.clone() })]);
            let obstacles = port().move_rights(&mut users, &mut Roster::default());
            assert_eq!(obstacles.len(), usize::from(["{", "{m"].contains(&prefix)), "{prefix:?}");
            if obstacles.is_empty() {
                let may_put = |access: &Access, key: &str| access.check_op(&Op::put(key, "")).is_ok();
                compare(|key| may_put(&before, key), |key| may_put(&users["ann"].access, key), &prefix);
            }
        }
    }
}
