//! role: manages roles, which give their users ranges of keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::text::{Keep, aligned, escape, parse_bytes};
use crate::logic::access::{AccountChange, Permission, ROOT};
use crate::logic::etcd::accounts::permission_for_prefix;
use crate::node::exit::Failure;

/// Manage roles and their permissions.
///
/// These are also the roles of etcd's API. `quorate user grant` gives a role to a user.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Add a role without permissions.
    #[command(after_help = "Examples:
  quorate role add backend")]
    Add {
        /// Name of the role
        role: String,
    },
    /// Allow a role to read or write a key, or a range of keys.
    #[command(after_help = "Examples:
  quorate role grant backend readwrite app/ --prefix
  quorate role grant backend read config/a --end config/m
  quorate role grant backend write 00ff --hex")]
    Grant {
        /// Name of the role
        role: String,
        /// What the role may do; writing does not include reading
        #[arg(value_parser = ["read", "write", "readwrite"])]
        kind: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// Take a permission from a role. Name its keys as they were granted.
    #[command(after_help = "Examples:
  quorate role revoke backend app/ --prefix")]
    Revoke {
        /// Name of the role
        role: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// List the roles and their permissions.
    #[command(after_help = "Examples:
  quorate role list")]
    List,
    /// Remove a role, also from its users.
    #[command(after_help = "Examples:
  quorate role remove backend")]
    Remove {
        /// Name of the role
        role: String,
    },
}

#[derive(Debug, clap::Args)]
struct Keys {
    /// The key, or the first key of the range
    key: String,
    /// All keys that start with KEY
    #[arg(long, conflicts_with = "end")]
    prefix: bool,
    /// All keys from KEY to before this one; '' for no end
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Read the keys as hexadecimal
    #[arg(long)]
    hex: bool,
}

impl Keys {
    fn permission(&self, read: bool, write: bool) -> Result<Permission, Failure> {
        let key = parse_bytes(&self.key, self.hex)?;
        let or_all = |bound: Bytes| if bound.is_empty() { Bytes::from_static(&[0]) } else { bound };
        Ok(match &self.end {
            Some(end) => {
                Permission { read, write, key: or_all(key), range_end: or_all(parse_bytes(end, self.hex)?) }
            }
            None if self.prefix => permission_for_prefix(&key, read, write),
            None => Permission { read, write, key, range_end: Bytes::new() },
        })
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let (role, done, change) = match self.action {
            Action::List => return list(&self.cluster),
            Action::Add { role } => (role.clone(), "added", AccountChange::AddRole { role }),
            Action::Remove { role } => (role.clone(), "removed", AccountChange::RemoveRole { role }),
            Action::Grant { role, kind, keys } => {
                let permission = keys.permission(kind != "write", kind != "read")?;
                (role.clone(), "changed", AccountChange::Grant { role, permission })
            }
            Action::Revoke { role, keys } => {
                let Permission { key, range_end, .. } = keys.permission(false, false)?;
                (role.clone(), "changed", AccountChange::Revoke { role, key, range_end })
            }
        };
        self.cluster.run(async |client| Ok(client.change_accounts(change).await?))?;
        print(self.cluster.json, format_args!("{done} role {}", shown(&role)), &json!({done: role}))
    }
}

/// Returns a name for a terminal. etcd's API accepts any characters.
pub(super) fn shown(name: &str) -> String {
    escape(name.as_bytes(), Keep::Nothing)
}

fn list(cluster: &ClusterArgs) -> Result<u8, Failure> {
    let roles = cluster.run(async |client| Ok(client.roster(false).await?.accounts.roles))?;
    let mut rows = vec![["ROLE", "PERMISSIONS"].map(str::to_owned)];
    for (role, permissions) in &roles {
        let text = if role == ROOT {
            "everything".to_owned()
        } else {
            permissions.iter().map(permission_text).collect::<Vec<_>>().join(", ")
        };
        rows.push([shown(role), text]);
    }
    print(cluster.json, aligned(&rows), &json!(BTreeMap::from_iter(roles)))
}

fn permission_text(permission: &Permission) -> String {
    let Permission { read, write, key, range_end } = permission;
    let kind = match (read, write) {
        (true, true) => "readwrite",
        (true, false) => "read",
        (false, true) => "write",
        (false, false) => "nothing with",
    };
    let first = escape(key, Keep::Nothing);
    match &range_end[..] {
        [] => format!("{kind} {first}"),
        [0] if key[..] == [0] => format!("{kind} all keys"),
        [0] => format!("{kind} all keys from {first}"),
        _ if *permission == permission_for_prefix(key, *read, *write) => format!("{kind} {first}*"),
        end => format!("{kind} {first} to before {}", escape(end, Keep::Nothing)),
    }
}
