//! put, append, cas, del, expire, incr, get: commands for a single key, and `del --prefix`.

use std::mem::take;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::backup::At;
use super::cluster::ClusterArgs;
use super::output::{Output, print};
use super::revisions::{Named, check_shard};
use super::text::{self, Keep, escape};
use super::{backup, deletion, input};
use crate::client::{Client, Fence, only};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::{Compare, LeaseId, Lifetime, Op, OpResult, Range, Record, Target, Version};
use crate::logic::kv::quoted;
use crate::messages::client::Consistency;
use crate::node::exit::Failure;

/// The commands that change one key. `T` has their common arguments, which a line of `quorate batch` does not take.
#[derive(Debug, clap::Subcommand)]
pub(super) enum ChangeCommand<T: clap::Args> {
    /// Set a key to a value.
    ///
    /// Prints the new version of the key. Use --hex, --stdin or --file for values that are not UTF-8.
    #[command(override_usage = "quorate put [OPTIONS] <KEY> <VALUE | --stdin | --file PATH>")]
    #[command(after_help = "Examples:
  quorate put greeting hello
  quorate put session:7 alice --ttl 30s       expire after 30 seconds
  quorate put worker:1 here --lease 1:42      delete the key when the lease ends; see `quorate lease`
  quorate put session:7 bob --keep-lifetime   change only the value
  quorate put seat ann --modified 42          only if unchanged since `get --revision` printed 42
  quorate put photo --file cat.jpg
  quorate put blob --stdin < data.bin
  quorate put --hex 00ff 0102                 key and value in hexadecimal
  quorate put -- dash --value                 nothing after -- is an option")]
    Put {
        /// Key to set
        key: String,
        #[command(flatten)]
        value: ValueArgs,
        #[command(flatten)]
        lifetime: LifetimeArgs,
        #[command(flatten)]
        only_if: Conditions,
        #[command(flatten)]
        common: T,
    },
    /// Append to the value of a key.
    ///
    /// Creates the key if it does not exist. Prints the new version of the key.
    #[command(override_usage = "quorate append [OPTIONS] <KEY> <VALUE | --stdin | --file PATH>")]
    #[command(after_help = "Examples:
  quorate append log 'one more line'
  quorate append log more --version 3     only if the key has version 3")]
    Append {
        /// Key to append to
        key: String,
        #[command(flatten)]
        value: ValueArgs,
        /// Append only if the key has this version; 0: only if it does not exist
        #[arg(long, value_name = "N")]
        version: Option<Version>,
        #[command(flatten)]
        only_if: Conditions,
        #[command(flatten)]
        common: T,
    },
    /// Set a key to a value if the key has the given version.
    ///
    /// Prints the new version of the key. The exit code is 1 if the key has another version. Versions begin again when
    /// a key is deleted or expires, so for a compare-and-set, prefer `put --modified`.
    #[command(override_usage = "quorate cas [OPTIONS] <KEY> <VERSION> <VALUE | --stdin | --file PATH>")]
    #[command(after_help = "Examples:
  quorate cas greeting 0 hello      only if the key does not exist
  quorate cas greeting 1 goodbye    only if it has version 1")]
    Cas {
        /// Key to set
        key: String,
        /// Expected version of the key; 0: the key must not exist
        version: Version,
        #[command(flatten)]
        value: ValueArgs,
        #[command(flatten)]
        lifetime: LifetimeArgs,
        #[command(flatten)]
        common: T,
    },
    /// Delete a key, or all keys with a prefix.
    ///
    /// Deleting a key that does not exist succeeds, unless --version is given.
    ///
    /// With --prefix, deletes all keys that start with it in one transaction, and prints their number. The
    /// cluster's own keys and the keys of locks are not deleted. To make a --once-per job due, delete the key
    /// NAME/once. To release a lock by force, use `quorate lease revoke`.
    ///
    /// On a terminal, and after a large deletion, the output also has the command that undoes the deletion. For a large
    /// deletion, the output says how long that command will work.
    #[command(after_help = "Examples:
  quorate del greeting
  quorate del greeting --version 2    only if it has version 2
  quorate del --prefix session:
  quorate del session: --prefix       the same
  quorate del --prefix '' --all       all keys")]
    #[command(override_usage = "quorate del [OPTIONS] <KEY | --prefix PREFIX>")]
    Del {
        /// Name of the key
        #[arg(required_unless_present = "prefix")]
        key: Option<String>,
        /// Delete all keys that start with this prefix
        #[arg(long, conflicts_with_all = ["key", "version", "expected", "modified"])]
        prefix: Option<String>,
        /// Allow an empty prefix, which deletes all keys
        #[arg(long, requires = "prefix", conflicts_with = "key")]
        all: bool,
        /// Names the default
        #[arg(long, hide = true, requires = "prefix", conflicts_with = "key")]
        atomic: bool,
        /// Let each shard delete its keys on its own, which is cheaper; the exit code is 4 if only some do
        #[arg(long, requires = "prefix", conflicts_with_all = ["key", "atomic"])]
        no_atomic: bool,
        /// Read the key or prefix as hexadecimal
        #[arg(long)]
        hex: bool,
        /// Delete only if the key has this version
        #[arg(long, value_name = "N")]
        version: Option<Version>,
        #[command(flatten)]
        only_if: Conditions,
        #[command(flatten)]
        common: T,
    },
    /// Set when a key expires, and keep its value.
    ///
    /// Prints the new version of the key. The exit code is 1 if the key does not exist.
    #[command(override_usage = "quorate expire [OPTIONS] <KEY> <TIME | --lease LEASE | --never>")]
    #[command(after_help = "Examples:
  quorate expire session:7 30s
  quorate expire worker:1 --lease 1:42    delete the key when the lease ends
  quorate expire session:7 --never")]
    Expire {
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        expiry: ExpiryArgs,
        #[command(flatten)]
        only_if: Conditions,
        #[command(flatten)]
        common: T,
    },
    /// Add a number to the value of a key.
    ///
    /// The value must be a number. A key that does not exist counts as 0. Prints the sum.
    #[command(after_help = "Examples:
  quorate incr visits
  quorate incr stock -3")]
    Incr {
        #[command(flatten)]
        key: KeyArgs,
        /// Number to add; may be negative
        #[arg(default_value = "1", allow_negative_numbers = true)]
        by: i64,
        #[command(flatten)]
        only_if: Conditions,
        #[command(flatten)]
        common: T,
    },
}

/// Conditions on a key. Unlike a version, a revision is not repeated after the key is deleted and created again.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Conditions {
    /// Only if the key has this value now
    #[arg(long = "value", value_name = "OLD", allow_negative_numbers = true)]
    expected: Option<String>,
    /// Only if the key was last changed at this revision (42, or SHARD:42); 0: only if it does not exist
    #[arg(long, value_name = "REV", value_parser = Named::parse_or_zero)]
    modified: Option<Named>,
}

impl Conditions {
    /// Returns the shard that `--modified` names.
    pub(super) fn shard(&self) -> Option<ShardId> {
        self.modified?.shard
    }

    pub(super) fn on(
        self,
        key: &Bytes,
        version: Option<Version>,
        hex: bool,
    ) -> Result<Vec<Compare>, Failure> {
        let value = self.expected.map(|value| text::parse_bytes(&value, hex)).transpose()?;
        let targets = [
            version.map(Target::Version),
            self.modified.map(|named| Target::Modified(named.revision)),
            value.map(Target::Value),
        ];
        Ok(targets.into_iter().flatten().map(|target| Compare::new(key.clone(), target)).collect())
    }
}

/// The common arguments of changes on the command line.
#[derive(Debug, clap::Args)]
pub(super) struct OnCluster {
    /// Reject the change if the lock is no longer held under this fence; not needed below `quorate lock`
    #[arg(long, value_name = "FENCE", value_parser = text::parse_fence)]
    fence: Option<Fence>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl OnCluster {
    /// Like [`ClusterArgs::run`], but the changes of the client are rejected if the lock of `--fence` is lost.
    pub(super) fn run<T>(&self, work: impl AsyncFnOnce(&Client) -> Result<T, Failure>) -> Result<T, Failure> {
        self.cluster.run(async |client| {
            let client = match &self.fence {
                Some(fence) => client.fenced(resolve(client, fence).await?),
                None => client.clone(),
            };
            work(&client).await
        })
    }
}

/// Finds the holder's key if a fence consists only of the name of a lock and a fencing token.
async fn resolve(client: &Client, fence: &Fence) -> Result<Fence, ClerkError> {
    let Fence { place: name, token } = fence.clone();
    if name.windows(2).any(|bytes| bytes == b"//") {
        return Ok(fence.clone());
    }
    let holders = client.lock_queue(name.clone()).await?.holders;
    if let Some((place, _)) = holders.into_iter().find(|(_, holder)| holder.token == token) {
        return Ok(Fence { place, token });
    }
    Err(ClerkError::LockLost { lock: name })
}

/// Print the value of a key.
///
/// Writes the value unchanged to a pipe or file. On a terminal, unprintable bytes are escaped.
///
/// `quorate get KEY --prefix` is the same as `quorate range --prefix KEY`, and takes the options of that command.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate get greeting
  quorate get photo > cat.jpg
  quorate get user: --prefix                           all keys that start with user:, and their values
  quorate get greeting --json                          include its version and revisions
  quorate get greeting --at 42                         its value at revision 42
  quorate get greeting --backup monday.backup          its value in a backup; needs no cluster
  quorate get greeting --backup backups/ --at 3d       its value three days ago, from the archive
  quorate get greeting --consistency lease             save a round trip if raft.lease_reads is on
  quorate get greeting --consistency stale --node 2    read what n2 has applied, which may be old")]
pub(super) struct GetArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Read the key as it was at this revision of its shard: 42, or SHARD:42 as `quorate history --verbose` shows it
    ///
    /// With --backup, read it as it was at this time: 3d, 14:31 or '2027-01-04 14:31:20Z'.
    #[arg(long, value_name = "REV", value_parser = At::parse)]
    at: Option<At>,
    /// Read the key from this backup, or this directory of backups, instead of a cluster; `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["consistency", "node", "shard"])]
    backup: Option<PathBuf>,
    /// Print the revision of the key's last change, or 0 if it does not exist, for `put --modified`
    #[arg(long, conflicts_with = "backup")]
    revision: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// Name of the key
    key: String,
    /// Read the key as hexadecimal
    #[arg(long)]
    pub(super) hex: bool,
}

impl KeyArgs {
    pub(super) fn read(&self) -> Result<Bytes, Failure> {
        text::parse_bytes(&self.key, self.hex)
    }
}

/// The value, or where to read it from.
#[derive(Debug, clap::Args)]
pub(super) struct ValueArgs {
    #[command(flatten)]
    source: ValueSource,
    /// Read the KEY and VALUE arguments as hexadecimal
    #[arg(long)]
    hex: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ValueSource {
    /// Value to write
    // Other words with a dash are rejected: a misspelt option must not become a value.
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from standard input
    #[arg(long)]
    stdin: bool,
    /// Read the value from a file
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
}

/// When a key expires.
#[derive(Debug, clap::Args)]
pub(super) struct LifetimeArgs {
    /// Expire the key after this time (250ms, 30s, 5m, 2h, 1d); a later put without --ttl makes it permanent
    #[arg(long, value_name = "TIME", value_parser = text::parse_ttl, conflicts_with = "lease")]
    ttl: Option<Duration>,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "LEASE")]
    lease: Option<LeaseId>,
    /// Keep the time to live or the lease of the key, which must exist
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    keep_lifetime: bool,
}

/// The new lifetime of an existing key.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct ExpiryArgs {
    /// Expire the key after this time (250ms, 30s, 5m, 2h, 1d)
    #[arg(value_name = "TIME", value_parser = text::parse_ttl)]
    ttl: Option<Duration>,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "LEASE")]
    lease: Option<LeaseId>,
    /// Make the key permanent
    #[arg(long)]
    never: bool,
}

/// The consistency of a read.
#[derive(Debug, clap::Args)]
pub(super) struct ReadArgs {
    /// Consistency of the read
    #[arg(long, value_enum, default_value = "linearizable")]
    consistency: Freshness,
    /// Read from this node; requires --consistency stale
    #[arg(long, value_name = "ID", value_parser = super::cluster::parse_node)]
    node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Freshness {
    /// Reflects every write that was acknowledged before the read
    Linearizable,
    /// Linearizable as long as the clocks of the nodes run at about the same speed
    Lease,
    /// Linearizable, but any replica answers, which takes load off the leader
    Replica,
    /// Returns what the node has applied, which may be old
    Stale,
}

impl ReadArgs {
    /// Returns a clone of the client that reads in this way.
    pub(super) fn apply(&self, client: &Client) -> Result<Client, Failure> {
        Ok(match (self.node, self.consistency) {
            (Some(node), Freshness::Stale) => client.reading_from(node),
            (Some(_), _) => return Err(Failure::usage("--node requires --consistency stale")),
            (None, Freshness::Linearizable) => client.with_consistency(Consistency::Linearizable),
            (None, Freshness::Lease) => client.with_consistency(Consistency::Lease),
            (None, Freshness::Replica) => client.with_consistency(Consistency::Replica),
            (None, Freshness::Stale) => client.with_consistency(Consistency::Stale),
        })
    }
}

impl ValueArgs {
    /// Returns the key and the value as bytes.
    fn read(&self, key: &str) -> Result<(Bytes, Bytes), Failure> {
        let value = match &self.source {
            ValueSource { value: Some(value), .. } => text::parse_bytes(value, self.hex)?,
            ValueSource { file, .. } => input::read(file.as_deref())?.into(),
        };
        Ok((text::parse_bytes(key, self.hex)?, value))
    }
}

impl LifetimeArgs {
    /// Returns the operation that sets a key to a value with this lifetime.
    fn put(self, key: Bytes, value: Bytes) -> Op {
        if self.keep_lifetime {
            Op::SetValue { key, value }
        } else {
            Op::Put { key, value, lifetime: lifetime_of(self.ttl, self.lease) }
        }
    }
}

fn lifetime_of(ttl: Option<Duration>, lease: Option<LeaseId>) -> Lifetime {
    let ttl = ttl.map(|ttl| Lifetime::Ttl(ttl.as_millis() as u64));
    ttl.or(lease.map(Lifetime::Lease)).unwrap_or_default()
}

impl<T: clap::Args> ChangeCommand<T> {
    /// Whether the command makes its change in all shards together.
    pub(super) fn is_atomic(&self) -> bool {
        !matches!(self, Self::Del { no_atomic: true, .. })
    }

    /// Returns the shard that a condition names for the key.
    pub(super) fn named_shard(&self) -> Option<ShardId> {
        match self {
            Self::Put { only_if, .. }
            | Self::Append { only_if, .. }
            | Self::Del { only_if, .. }
            | Self::Expire { only_if, .. }
            | Self::Incr { only_if, .. } => only_if.shard(),
            Self::Cas { .. } => None,
        }
    }

    /// Returns the operation, its conditions, and the common arguments.
    pub(super) fn read(mut self) -> Result<(Op, Vec<Compare>, T), Failure> {
        let (conditions, hex) = match &mut self {
            Self::Put { only_if, value, .. } | Self::Append { only_if, value, .. } => {
                (take(only_if), value.hex)
            }
            Self::Expire { only_if, key, .. } | Self::Incr { only_if, key, .. } => (take(only_if), key.hex),
            Self::Del { only_if, hex, .. } => (take(only_if), *hex),
            Self::Cas { .. } => Default::default(),
        };
        let (op, version, common) = self.operation()?;
        let compare = conditions.on(op.key(), version, hex)?;
        Ok((op, compare, common))
    }

    /// Returns the operation, the version that its key must have, if any, and the common arguments.
    fn operation(self) -> Result<(Op, Option<Version>, T), Failure> {
        Ok(match self {
            Self::Put { key, value, lifetime, common, .. } => {
                let (key, value) = value.read(&key)?;
                (lifetime.put(key, value), None, common)
            }
            Self::Append { key, value, version, common, .. } => {
                let (key, value) = value.read(&key)?;
                (Op::Append { key, value }, version, common)
            }
            Self::Cas { key, version, value, lifetime, common } => {
                let (key, value) = value.read(&key)?;
                (lifetime.put(key, value), Some(version), common)
            }
            Self::Del { prefix: Some(prefix), all, hex, common, .. } => {
                if prefix.is_empty() && !all {
                    return Err(Failure::usage("the prefix is empty; to delete all keys, add --all"));
                }
                (Op::delete_prefix(text::parse_bytes(&prefix, hex)?), None, common)
            }
            Self::Del { key, hex, version, common, .. } => {
                let key = key.expect("the parser requires a key or a prefix");
                (Op::Delete { key: text::parse_bytes(&key, hex)? }, version, common)
            }
            Self::Expire { key, expiry: ExpiryArgs { ttl, lease, .. }, common, .. } => {
                (Op::SetLifetime { key: key.read()?, lifetime: lifetime_of(ttl, lease) }, None, common)
            }
            Self::Incr { key, by, common, .. } => (Op::Incr { key: key.read()?, by }, None, common),
        })
    }
}

impl ChangeCommand<OnCluster> {
    /// Makes the change and prints its result.
    pub(super) fn run(self) -> Result<u8, Failure> {
        let is_atomic = self.is_atomic();
        if let Self::Put { value, .. } | Self::Append { value, .. } | Self::Cas { value, .. } = &self
            && let Some(text) = &value.source.value
            && !std::env::args_os().skip_while(|word| word != "--").any(|word| word == **text)
        {
            let misuse = match text.strip_prefix('@') {
                _ if text == "-" || text == "@-" => Some("standard input, use --stdin"),
                Some(path) if PathBuf::from(path).is_file() => Some("that file, use --file"),
                _ => None,
            };
            if let Some(source) = misuse {
                let text = format!(
                    "to read the value from {source}; to store the text {text:?}, write -- before it"
                );
                return Err(Failure::usage(text));
            }
        }
        let named_shard = self.named_shard();
        let (op, compare, args) = self.read()?;
        let mut deleted = None;
        let result = args.run(async |client| {
            if let Some(shard) = named_shard {
                check_shard(client, op.key(), shard).await?;
            }
            let client = &if is_atomic { client.clone() } else { client.non_atomic() };
            Ok(match op {
                _ if !compare.is_empty() => only(execute_batch(client, compare, vec![op]).await)?,
                Op::DeleteRange { start, .. } => {
                    let done = deletion::delete_prefix(client, start, &args.cluster).await?;
                    OpResult::DeletedRange(deleted.insert(done).count)
                }
                op => execute(client, op).await?,
            })
        })?;
        if let Some(deleted) = deleted {
            return deleted.print(args.cluster.json);
        }
        let mut out = Output::new(args.cluster.json);
        out.result(&result)?;
        out.finish()
    }
}

/// Executes an operation on its own. A range is deleted in all shards that may have its keys.
pub(super) async fn execute(client: &Client, op: Op) -> Result<OpResult, ClerkError> {
    match op {
        Op::DeleteRange { start, end } => {
            client.delete_range(Range { start, end, ..Range::default() }).await.map(OpResult::DeletedRange)
        }
        Op::Incr { .. } => only(execute_batch(client, Vec::new(), vec![op]).await),
        op => client.execute(op).await,
    }
}

/// Like [`Client::batch_if`]. If a key cannot be incremented, adds its value to the error. The cause is often a line
/// end.
pub(super) async fn execute_batch(
    client: &Client,
    compare: Vec<Compare>,
    ops: Vec<Op>,
) -> Result<Vec<OpResult>, ClerkError> {
    let counters: Vec<Option<Bytes>> =
        ops.iter().map(|op| matches!(op, Op::Incr { .. }).then(|| op.key().clone())).collect();
    let unmet = match &compare[..] {
        [Compare { key, .. }] => {
            Some(format!("the condition on {} does not hold; read the key and retry", quoted(key)))
        }
        _ => None,
    };
    let mut result = client.batch_or_explain(compare, ops, unmet.as_deref()).await;
    // An increment is invalid only because of the value. Problems of the whole request have no position.
    if let Err(ClerkError::Operation { position, error }) = &mut result
        && let ClerkError::Invalid(text) = &mut **error
        && let Some(Some(key)) = counters.get(*position as usize)
        && let Ok(Some(record)) = client.get(key.clone()).await
    {
        *text += &format!("; its value is {}", quoted(&record.value));
    }
    result
}

impl GetArgs {
    fn find(&self, key: &Bytes) -> Result<Option<Record>, Failure> {
        if let Some(file) = &self.backup {
            let mut saved = backup::list(file, self.at.as_ref(), &Range::version_of(key), &self.cluster)?;
            return saved.items().and_then(|mut items| items.next()).map_err(backup::unsortable);
        }
        let at = self.at.as_ref().map(At::point).transpose()?;
        self.cluster.run(async |client| {
            let client = self.read.apply(client)?;
            Ok(match &at {
                Some(at) => {
                    let at = at.of_key(&client, key).await?;
                    client.get_at(key.clone(), at).await?
                }
                None => client.get(key.clone()).await?,
            })
        })
    }

    pub(super) fn run(self) -> Result<u8, Failure> {
        let key = self.key.read()?;
        let record = self.find(&key)?;
        if self.revision {
            let modified = record.map_or(0, |record| record.modified);
            return print(self.cluster.json, modified, &json!({"modified": modified}));
        }
        let record = record.ok_or(ClerkError::NotFound { key })?;
        let mut out = Output::new(self.cluster.json);
        if out.json {
            out.value(&record)?;
        } else if out.terminal {
            out.line(escape(&record.value, Keep::Lines))?;
        } else {
            out.raw(&record.value)?;
        }
        out.finish()
    }
}
