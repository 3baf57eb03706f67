//! lease: grants, renews, revokes and shows leases, which delete their keys when they expire.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::cluster::ClusterArgs;
use super::execution::confirm;
use super::output::{Output, note, print, warn};
use super::progress::Progress;
use super::text::{Keep, age_text, aligned, counted, escape, parse_ttl};
use crate::client::{Client, Lease, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::hex;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{LeaseId, LeaseStatus, Op, OpResult, Range};
use crate::node::exit::{self, Failure};

/// The number of requests for leases in flight.
const IN_FLIGHT: usize = 256;

/// The number of leases that are shown before a confirmation, and the number of keys shown per lease.
const SHOWN_LEASES: usize = 40;
const SHOWN_KEYS: u32 = 2;

/// Grant, renew, revoke and show leases.
///
/// An ID is SHARD:NUMBER, such as 1:42, or an ID of etcd as etcdctl prints it, such as 694d77aa9e38260f.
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
        id: Option<Id>,
    },
    /// Renew a lease, which restarts its time.
    #[command(after_help = "Examples:
  quorate lease renew 1:42")]
    Renew {
        /// ID of the lease
        lease: Id,
    },
    /// End a lease and delete its keys.
    ///
    /// If standard input is a terminal, --owner shows the leases and asks first. Otherwise, it revokes them at once.
    #[command(after_help = "Examples:
  quorate lease revoke 1:42
  quorate lease revoke --owner bob         all leases of a user or host, which also releases its locks
  quorate lease revoke --owner 10.0.0.7 --dry-run")]
    Revoke {
        /// ID of the lease
        #[arg(required_unless_present = "owner")]
        lease: Option<Id>,
        /// End all leases of this user or client host
        #[arg(long, value_name = "NAME", conflicts_with = "lease", value_parser = NonEmptyStringValueParser::new())]
        owner: Option<String>,
        /// Revoke without asking
        #[arg(long, short)]
        yes: bool,
        /// Only show the leases of --owner, with their first keys
        #[arg(long, conflicts_with_all = ["lease", "yes"])]
        dry_run: bool,
    },
    /// Show the time that a lease has left, its owner and its keys.
    #[command(after_help = "Examples:
  quorate lease show 1:42
  quorate lease show 1:42 --prefix app/    for a user that may read only these keys")]
    Show {
        /// ID of the lease
        lease: Id,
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

/// A lease as the user names it.
#[derive(Clone, Copy, Debug)]
enum Id {
    Native(LeaseId),
    /// The lease number from an etcd lease ID, which does not identify a shard.
    Etcd(u64),
}

impl FromStr for Id {
    type Err = String;

    /// etcdctl prints 16 hexadecimal digits, or a decimal number in JSON. A shorter number is probably a mistake.
    fn from_str(text: &str) -> Result<Id, String> {
        let of_etcd = match text.len() {
            16 if text.bytes().all(|byte| byte.is_ascii_hexdigit()) => i64::from_str_radix(text, 16).ok(),
            17.. if text.bytes().all(|byte| byte.is_ascii_digit()) => text.parse().ok(),
            _ => None,
        };
        match of_etcd {
            Some(id) => Ok(Id::Etcd(Keyspace::plain().lease(id).revision)),
            None => {
                text.parse().map(Id::Native).map_err(|error| format!("{error}, or the 16 digits of etcdctl"))
            }
        }
    }
}

impl Id {
    /// Returns the leases to which this ID may refer. `shard` is the value of `--shard`.
    async fn candidates(self, client: &Client, shard: Option<u32>) -> Result<Vec<LeaseId>, ClerkError> {
        Ok(match (self, shard) {
            (Id::Native(lease), _) => vec![lease],
            (Id::Etcd(revision), Some(shard)) => vec![LeaseId { shard: ShardId(shard), revision }],
            (Id::Etcd(revision), None) => {
                client.sharding().await?.all().map(|shard| LeaseId { shard, revision }).collect()
            }
        })
    }

    /// Resolves this ID to one lease. If several shards are candidates, exactly one must have the lease.
    async fn find(self, client: &Client, shard: Option<u32>) -> Result<LeaseId, Failure> {
        let candidates = self.candidates(client, shard).await?;
        if let [only] = candidates[..] {
            return Ok(only);
        }
        let found = try_join_all(candidates.iter().map(|lease| client.lease_status(*lease))).await?;
        match Vec::from_iter(found.into_iter().flatten().map(|status| status.lease))[..] {
            [] => Err(ClerkError::LeaseExpired.into()),
            [only] => Ok(only),
            [one, other, ..] => Err(Failure::usage(format!(
                "several shards have a lease with this ID; name one of them, such as {one} or {other}"
            ))),
        }
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let json = self.cluster.json;
        let shard = self.cluster.shard;
        self.cluster.run(async |client| {
            let Lease { id, ttl } = match self.action {
                Action::Grant { ttl, id: Some(id), .. } => {
                    let [id] = id.candidates(client, shard).await?[..] else {
                        return Err(Failure::usage("an ID of etcd names no shard; choose one with --shard"));
                    };
                    client.grant_lease_with_id(id, ttl).await?
                }
                Action::Grant { ttl, key: Some(key), .. } => {
                    client.grant_lease_for(key.as_bytes(), ttl).await?
                }
                Action::Grant { ttl, .. } => client.grant_lease(ttl).await?,
                Action::Renew { lease } => client.renew_lease(lease.find(client, shard).await?).await?,
                Action::Revoke { owner: Some(owner), yes, dry_run, .. } => {
                    let owned = Owned::list(client, &owner).await?;
                    if dry_run {
                        return owned.preview(client, json).await;
                    }
                    if !yes && io::stdin().is_terminal() {
                        owned.ask(client).await?;
                    }
                    return owned.revoke(client, json).await;
                }
                Action::Revoke { lease, .. } => {
                    let lease = lease.expect("the command needs a lease or an owner");
                    client.revoke_lease(lease.find(client, shard).await?).await?;
                    return print(json, "revoked", &json!({"revoked": true}));
                }
                Action::Show { lease, prefix } => {
                    return show(client, lease.find(client, shard).await?, prefix, json).await;
                }
                Action::List { owner: Some(owner) } => {
                    let owned = Owned::list(client, &owner).await?;
                    let object = json!({"leases": owned.leases, "leases_without_client": owned.unknown});
                    return owned.print(json, list(&owned.leases), &object);
                }
                Action::List { owner: None } => {
                    let leases = client.leases().await?;
                    return print(json, list(&leases), &json!({"leases": leases}));
                }
            };
            print(json, id, &json!({"lease": id, "ttl_ms": ttl.as_millis() as u64}))
        })
    }
}

/// Whether a lease belongs to the user or host `name`.
pub(super) fn belongs_to(lease: &LeaseStatus, name: &str) -> bool {
    [&lease.owner, &lease.user, &lease.host].into_iter().any(|known| known == name)
}

/// The leases of a user or a host.
struct Owned {
    leases: Vec<LeaseStatus>,
    /// The number of other leases whose client is unknown, and which may therefore also belong to this user or host.
    unknown: u64,
}

impl Owned {
    /// Lists the leases, and warns if the list may be incomplete.
    async fn list(client: &Client, owner: &str) -> Result<Owned, Failure> {
        let (leases, others): (Vec<_>, Vec<_>) =
            client.leases().await?.into_iter().partition(|lease| belongs_to(lease, owner));
        let unknown =
            others.iter().filter(|lease| lease.user.is_empty() && lease.host.is_empty()).count() as u64;
        if unknown > 0 {
            warn(format_args!(
                "the list may be incomplete: it leaves out {} without a known client, as after an upgrade, an import \
                 or a restore; `quorate lease list` shows all",
                counted(unknown, "lease")
            ));
        } else if leases.is_empty() {
            warn(
                "no lease has this user or host; `quorate lease list` shows them, and a host has no port. Sessions \
                 are not listed; `quorate top` counts them",
            );
        }
        Ok(Owned { leases, unknown })
    }

    async fn preview(&self, client: &Client, json: bool) -> Result<u8, Failure> {
        let table = if json { String::new() } else { with_keys(client, &self.leases).await? };
        let text = format!("{table}\nwould revoke {}", counted(self.leases.len() as u64, "lease"));
        let object =
            json!({"leases": self.leases, "leases_without_client": self.unknown, "revoked_leases": 0});
        self.print(json, text, &object)
    }

    fn print(&self, json: bool, text: String, object: &Value) -> Result<u8, Failure> {
        let code = print(json, text, object)?;
        Ok(if self.unknown == 0 { code } else { exit::INCOMPLETE })
    }

    /// Shows the leases on the terminal, and fails unless the user confirms their revocation.
    async fn ask(&self, client: &Client) -> Result<(), Failure> {
        if self.leases.is_empty() {
            return Ok(());
        }
        let leases = counted(self.leases.len() as u64, "lease");
        // If standard error is redirected, also prompt on the terminal, so that the command does not seem to hang.
        if !io::stderr().is_terminal()
            && let Ok(terminal) = io::stdin().as_fd().try_clone_to_owned()
        {
            let text = "answer y or n, or use --yes. The list goes to standard error";
            let _ = writeln!(File::from(terminal), "quorate: about to revoke {leases}; {text}");
        }
        let (shown, rest) = self.leases.split_at(self.leases.len().min(SHOWN_LEASES));
        note(with_keys(client, shown).await?);
        if !rest.is_empty() {
            note(format_args!("... and {} more; --dry-run lists all", rest.len()));
        }
        if confirm(format!("revoke {leases}, which deletes their keys and releases their locks")).await {
            Ok(())
        } else {
            Err(Failure::new(exit::REFUSED, "nothing was changed"))
        }
    }

    async fn revoke(&self, client: &Client, json: bool) -> Result<u8, Failure> {
        let progress = Progress::bar("revoking", self.leases.len() as u64);
        let revoke = |status: &LeaseStatus| client.revoke_lease(status.lease);
        let mut outcomes = stream::iter(&self.leases).map(revoke).buffer_unordered(IN_FLIGHT);
        let mut revoked = 0;
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(()) => revoked += 1,
                Err(ClerkError::LeaseExpired) => {}
                // Other leases may have been revoked already, and only `MAYBE` allows for a partial effect.
                Err(error) => {
                    let text = format!(
                        "{error}; revoked {} so far, so repeat the command",
                        counted(revoked, "lease")
                    );
                    return Err(Failure::new(exit::MAYBE, text));
                }
            }
            progress.set(revoked, format!("{revoked} of {}", self.leases.len()));
        }
        drop(progress);
        let object = json!({"revoked_leases": revoked, "leases_without_client": self.unknown});
        self.print(json, format!("revoked {}", counted(revoked, "lease")), &object)
    }
}

/// Returns a table of leases with their first keys, which tell the applications of one host apart.
async fn with_keys(client: &Client, leases: &[LeaseStatus]) -> Result<String, ClerkError> {
    let row_of = async |status: &LeaseStatus| {
        let keys = Some(Box::new(Range { max_keys: SHOWN_KEYS, ..Range::default() }));
        let reply = client.read(Op::Lease { lease: status.lease, keys }).await?;
        let OpResult::LeaseStatus { records, next, .. } = reply.result else {
            return Err(unexpected_response());
        };
        let mut keys = Vec::from_iter(records.iter().map(|record| escape(&record.key, Keep::Nothing)));
        keys.extend((!next.is_empty()).then(|| "...".to_owned()));
        let [lease, ttl, left, owner] = row(status);
        Ok([
            lease,
            ttl,
            left,
            owner,
            client_of(status),
            if keys.is_empty() { name("") } else { keys.join(" ") },
        ])
    };
    let mut rows: Vec<_> = stream::iter(leases).map(row_of).buffered(IN_FLIGHT).try_collect().await?;
    let [lease, ttl, left, owner] = HEADER;
    rows.insert(0, [lease, ttl, left, owner, "CLIENT", "KEYS"].map(str::to_owned));
    Ok(aligned(&rows))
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
    let is_complete = keys.is_some();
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
    out.finish().map(|code| if is_complete { code } else { exit::INCOMPLETE })
}

const HEADER: [&str; 4] = ["LEASE", "TTL", "LEFT", "OWNER"];

fn name(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { escape(text.as_bytes(), Keep::Nothing) }
}

fn row(LeaseStatus { lease, ttl_ms, left_ms, owner, .. }: &LeaseStatus) -> [String; 4] {
    let time = |ms: u64| if ms < 1000 { format!("{ms}ms") } else { age_text(ms) };
    [lease.to_string(), time(*ttl_ms), time(*left_ms), name(owner)]
}

fn client_of(LeaseStatus { user, host, .. }: &LeaseStatus) -> String {
    if user.is_empty() { name(host) } else { format!("{}@{}", name(user), name(host)) }
}

fn list(leases: &[LeaseStatus]) -> String {
    let with_client =
        |[lease, ttl, left, owner]: [String; 4], client: String| [lease, ttl, left, owner, client];
    let rows = leases.iter().map(|status| with_client(row(status), client_of(status)));
    let header = with_client(HEADER.map(str::to_owned), "CLIENT".to_owned());
    aligned(&std::iter::once(header).chain(rows).collect::<Vec<_>>())
}
