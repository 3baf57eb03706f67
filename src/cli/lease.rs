//! lease: grants, renews, revokes and shows leases, which delete their keys when they expire.

use std::time::Duration;

use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::output::{Output, print, warn};
use super::text::{Keep, age_text, aligned, escape, parse_ttl};
use crate::client::{Client, Lease};
use crate::logic::clerk_error::ClerkError;
use crate::logic::hex;
use crate::logic::kv::op::{LeaseId, LeaseStatus, Range};
use crate::node::exit::Failure;

/// Grant, renew, revoke and show leases.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Grant a lease and print its ID.
    #[command(after_help = "Examples:
  quorate lease grant 30s
  quorate put worker:1 here --lease 1:42       with the ID that was printed
  quorate lease grant 30s --for worker:1       for a cluster with several shards
  quorate lease grant 30s --id 1:7000          with an ID of your choice")]
    Grant {
        /// Time after which the lease expires unless it is renewed (500ms, 30s, 5m)
        #[arg(value_name = "TIME", value_parser = parse_ttl)]
        ttl: Duration,
        /// Grant the lease for this key; required if the cluster has several shards
        #[arg(long = "for", value_name = "KEY")]
        key: Option<String>,
        /// Give the lease this ID, SHARD:NUMBER; fails if it is in use
        #[arg(long, value_name = "LEASE", conflicts_with = "key")]
        id: Option<LeaseId>,
    },
    /// Renew a lease, which restarts its time.
    #[command(after_help = "Examples:
  quorate lease renew 1:42")]
    Renew {
        /// ID of the lease
        lease: LeaseId,
    },
    /// End a lease and delete its keys.
    #[command(after_help = "Examples:
  quorate lease revoke 1:42")]
    Revoke {
        /// ID of the lease
        lease: LeaseId,
    },
    /// Show the time that a lease has left, its owner and its keys.
    #[command(after_help = "Examples:
  quorate lease show 1:42
  quorate lease show 1:42 --prefix app/    for a user that may read only these keys")]
    Show {
        /// ID of the lease
        lease: LeaseId,
        /// Show only keys that start with this prefix
        #[arg(long)]
        prefix: Option<String>,
    },
    /// List the leases of all shards, including those of locks.
    #[command(after_help = "Examples:
  quorate lease list
  quorate lease list --shard 2")]
    List,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let json = self.cluster.json;
        self.cluster.run(async |client| {
            let Lease { id, ttl } = match self.action {
                Action::Grant { ttl, id: Some(id), .. } => {
                    client.grant_lease_with_id(id, ttl).await.map_err(ClerkError::from)?
                }
                Action::Grant { ttl, key: Some(key), .. } => {
                    client.grant_lease_for(key.as_bytes(), ttl).await?
                }
                Action::Grant { ttl, .. } => client.grant_lease(ttl).await?,
                Action::Renew { lease } => client.renew_lease(lease).await?,
                Action::Revoke { lease } => {
                    client.revoke_lease(lease).await?;
                    return print(json, "revoked", &json!({"revoked": true}));
                }
                Action::Show { lease, prefix } => return show(client, lease, prefix, json).await,
                Action::List => {
                    let leases = client.leases().await?;
                    return print(json, table(&leases), &json!({"leases": leases}));
                }
            };
            print(json, id, &json!({"lease": id, "ttl_ms": ttl.as_millis() as u64}))
        })
    }
}

async fn show(client: &Client, lease: LeaseId, prefix: Option<String>, json: bool) -> Result<u8, Failure> {
    let status = client.lease_status(lease).await?.ok_or(ClerkError::LeaseExpired)?;
    let keys = match client.lease_keys(lease, Range::prefix(prefix.as_deref().unwrap_or_default())).await {
        Err(ClerkError::PermissionDenied(_)) if prefix.is_none() => {
            warn("the keys are not shown, because the user may not read all keys; add --prefix");
            None
        }
        keys => Some(keys?),
    };
    let mut out = Output::new(json);
    if json {
        let blob = |key: &[u8]| {
            std::str::from_utf8(key).map_or_else(|_| json!({"hex": hex::write(key)}), Value::from)
        };
        let mut value = json!(status);
        value["keys"] = keys.map_or(Value::Null, |keys| keys.iter().map(|key| blob(key)).collect());
        out.value(&value)?;
    } else {
        out.line(table(&[status]))?;
        if let Some(keys) = keys {
            out.line(if keys.is_empty() { "\nno keys" } else { "\nKEYS" })?;
            keys.iter().try_for_each(|key| out.line(escape(key, Keep::Nothing)))?;
        }
    }
    out.finish()
}

fn table(leases: &[LeaseStatus]) -> String {
    let time = |ms: u64| if ms < 1000 { format!("{ms}ms") } else { age_text(ms) };
    let row = |LeaseStatus { lease, ttl_ms, left_ms, owner, .. }: &LeaseStatus| {
        let owner = if owner.is_empty() { "-".to_owned() } else { escape(owner.as_bytes(), Keep::Nothing) };
        [lease.to_string(), time(*ttl_ms), time(*left_ms), owner]
    };
    let header = ["LEASE", "TTL", "LEFT", "OWNER"].map(str::to_owned);
    aligned(&std::iter::once(header).chain(leases.iter().map(row)).collect::<Vec<_>>())
}
