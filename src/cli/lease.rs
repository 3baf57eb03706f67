//! lease: grants, renews, revokes and shows leases, which delete their keys when they expire.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::output::{Output, print, warn};
use super::progress::Progress;
use super::text::{Keep, age_text, aligned, counted, escape, parse_ttl};
use crate::client::{Client, Lease};
use crate::logic::clerk_error::ClerkError;
use crate::logic::hex;
use crate::logic::kv::op::{LeaseId, LeaseStatus, Range};
use crate::node::exit::{self, Failure};

/// The number of revocations in flight.
const REVOCATIONS: usize = 256;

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
  quorate lease revoke 1:42
  quorate lease revoke --owner bob         all leases of a user or host, which also releases its locks")]
    Revoke {
        /// ID of the lease
        #[arg(required_unless_present = "owner")]
        lease: Option<LeaseId>,
        /// End all leases of this user or client host
        #[arg(long, value_name = "NAME", conflicts_with = "lease", value_parser = NonEmptyStringValueParser::new())]
        owner: Option<String>,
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
  quorate lease list --shard 2
  quorate lease list --owner 10.0.0.7")]
    List {
        /// List only the leases of this user or client host
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        owner: Option<String>,
    },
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
                Action::Revoke { owner: Some(owner), .. } => return revoke_all(client, &owner, json).await,
                Action::Revoke { lease, .. } => {
                    client.revoke_lease(lease.expect("the command needs a lease or an owner")).await?;
                    return print(json, "revoked", &json!({"revoked": true}));
                }
                Action::Show { lease, prefix } => return show(client, lease, prefix, json).await,
                Action::List { owner } => {
                    let mut leases = client.leases().await?;
                    leases.retain(|lease| owner.as_ref().is_none_or(|owner| belongs_to(lease, owner)));
                    return print(json, list(&leases), &json!({"leases": leases}));
                }
            };
            print(json, id, &json!({"lease": id, "ttl_ms": ttl.as_millis() as u64}))
        })
    }
}

/// Whether a lease is that of a user or a host.
pub(super) fn belongs_to(lease: &LeaseStatus, name: &str) -> bool {
    [&lease.owner, &lease.user, &lease.host].into_iter().any(|known| known == name)
}

async fn revoke_all(client: &Client, owner: &str, json: bool) -> Result<u8, Failure> {
    let mut leases = client.leases().await?;
    leases.retain(|lease| belongs_to(lease, owner));
    if leases.is_empty() {
        warn("no lease has this user or host; `quorate lease list` shows them, and a host has no port");
    }
    let progress = Progress::bar("revoking", leases.len() as u64);
    let revoke = |status: &LeaseStatus| client.revoke_lease(status.lease);
    let mut outcomes = stream::iter(&leases).map(revoke).buffer_unordered(REVOCATIONS);
    let mut revoked = 0;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(()) => revoked += 1,
            Err(ClerkError::LeaseExpired) => {}
            // Others may have been revoked, which only this exit code allows.
            Err(error) => {
                let text =
                    format!("{error}; revoked {} so far, so repeat the command", counted(revoked, "lease"));
                return Err(Failure::new(exit::MAYBE, text));
            }
        }
        progress.set(revoked, format!("{revoked} of {}", leases.len()));
    }
    drop(progress);
    print(json, format_args!("revoked {}", counted(revoked, "lease")), &json!({"revoked_leases": revoked}))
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
        out.line(aligned(&[HEADER.map(str::to_owned), row(&status)]))?;
        if let Some(keys) = keys {
            out.line(if keys.is_empty() { "\nno keys" } else { "\nKEYS" })?;
            keys.iter().try_for_each(|key| out.line(escape(key, Keep::Nothing)))?;
        }
    }
    out.finish()
}

const HEADER: [&str; 4] = ["LEASE", "TTL", "LEFT", "OWNER"];

fn name(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { escape(text.as_bytes(), Keep::Nothing) }
}

fn row(LeaseStatus { lease, ttl_ms, left_ms, owner, .. }: &LeaseStatus) -> [String; 4] {
    let time = |ms: u64| if ms < 1000 { format!("{ms}ms") } else { age_text(ms) };
    [lease.to_string(), time(*ttl_ms), time(*left_ms), name(owner)]
}

fn list(leases: &[LeaseStatus]) -> String {
    let with_client =
        |[lease, ttl, left, owner]: [String; 4], client: String| [lease, ttl, left, owner, client];
    let rows = leases.iter().map(|status| {
        let host = name(&status.host);
        with_client(
            row(status),
            if status.user.is_empty() { host } else { format!("{}@{host}", name(&status.user)) },
        )
    });
    let header = with_client(HEADER.map(str::to_owned), "CLIENT".to_owned());
    aligned(&std::iter::once(header).chain(rows).collect::<Vec<_>>())
}
