//! du: shows which folders and keys take the space.

use super::cluster::ClusterArgs;
use super::output::{note, print, warn};
use super::progress::Progress;
use super::text::{Keep, aligned, counted, escape, parse_bytes, size_text};
use crate::client::Client;
use crate::client::sizes::{Size, Sizes, Tally};
use crate::logic::clerk_error::ClerkError;
use crate::node::exit::Failure;
use crate::node::monitoring::cluster_status::leaders;

/// The number of largest keys that are shown, unless `--limit` is lower.
const KEYS: usize = 10;

/// Space that the keys do not account for is reported from this size on, if it is also at least a tenth of the keys'
/// size. Every store has a little overhead.
const NOTABLE_BYTES: u64 = 64 << 10;

/// Show which folders and keys take the most space.
///
/// A key counts with its name, its value and 128 bytes, as it does for the limit of the store. The history is not
/// included. The command reads the size of every key with the prefix, but no values. It fails if a shard does not
/// answer.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate du
  quorate du --prefix app/ --depth 2
  quorate du --prefix user: --separator :")]
pub(super) struct Args {
    /// The same as --prefix
    #[arg(value_name = "PREFIX", conflicts_with = "prefix")]
    folder: Option<String>,
    /// Count only keys that start with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Show this many levels of folders below the prefix
    #[arg(long, short, alias = "max-depth", value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=64))]
    depth: u8,
    /// Show no folders, as with --depth 0
    #[arg(long, short, conflicts_with = "depth")]
    summarize: bool,
    /// Show at most this many folders
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    /// Text that ends the name of a folder
    #[arg(long, value_name = "TEXT", default_value = "/")]
    separator: String,
    /// Read the prefix as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let prefix = parse_bytes(&self.prefix.or(self.folder).unwrap_or_default(), self.hex)?;
        let limit = self.limit as usize;
        let has_prefix = !prefix.is_empty();
        let depth = if self.summarize { 0 } else { self.depth.into() };
        let tally = Tally::new(prefix, self.separator.into(), depth, limit, limit.min(KEYS));
        let (sizes, store_bytes) = self.cluster.run(async |client| {
            let progress = Progress::waiting("measuring".to_owned());
            let show = |Size { bytes, keys }| {
                progress.set(keys, format!("measured {} with {}", counted(keys, "key"), size_text(bytes)));
            };
            let sizes = tally.measure(client, show).await.map_err(|error| match error {
                ClerkError::PermissionDenied(text) => ClerkError::PermissionDenied(format!(
                    "{text}; use --prefix for keys that this user may read"
                )),
                error => error,
            })?;
            Ok((sizes, if has_prefix { None } else { store_bytes(client, &self.cluster).await }))
        })?;
        if has_prefix && sizes.total.keys == 0 {
            warn(
                "no key has this prefix; those of a named etcd port begin with {NAME}, and `quorate du` shows all \
                 folders",
            );
        }
        let mut object = sizes.json();
        object["store_bytes"] = store_bytes.into();
        let code = print(self.cluster.json, text(&sizes), &object)?;
        if !self.cluster.json {
            gaps(&sizes, store_bytes).for_each(note);
        }
        Ok(code)
    }
}

/// Returns the size of the measured shards, as their limits count it. Returns `None` unless all their leaders answer.
async fn store_bytes(client: &Client, cluster: &ClusterArgs) -> Option<u64> {
    let map = client.cluster().await.ok()?;
    let sharding = client.sharding().await.ok()?;
    let asked = cluster.statuses(client, &map).await;
    let leaders = leaders(&asked);
    let measured = sharding.all().filter(|shard| cluster.shard.is_none_or(|chosen| chosen == shard.0));
    measured.map(|shard| Some(leaders.get(&shard)?.1.bytes)).sum()
}

/// Returns notes on the folders and the space that the tables omit.
fn gaps(sizes: &Sizes, store_bytes: Option<u64>) -> impl Iterator<Item = String> {
    let folders = (sizes.omitted_folders > 0).then(|| {
        format!("not shown: {}; raise --limit to see more", counted(sizes.omitted_folders, "smaller folder"))
    });
    let rest = store_bytes.unwrap_or(0).saturating_sub(sizes.total.bytes);
    let rest = (rest >= NOTABLE_BYTES.max(sizes.total.bytes / 10)).then(|| {
        format!(
            "not counted: {} that the store uses for the cluster's own keys, stored replies and open transactions, or \
             for keys that were written meanwhile",
            size_text(rest)
        )
    });
    folders.into_iter().chain(rest)
}

fn text(Sizes { total, folders, others, largest_keys, .. }: &Sizes) -> String {
    let row = |size: &Size, name: String| [size_text(size.bytes), size.keys.to_string(), name];
    let mut rows = vec![["SIZE", "KEYS", "FOLDER"].map(str::to_owned), row(total, "(total)".to_owned())];
    rows.extend(folders.iter().map(|(name, size)| row(size, escape(name, Keep::Nothing))));
    if others.keys > 0 && !folders.is_empty() {
        rows.push(row(others, "(others)".to_owned()));
    }
    if largest_keys.is_empty() {
        return aligned(&rows);
    }
    let mut keys = vec![["SIZE", "LARGEST KEYS"].map(str::to_owned)];
    keys.extend(largest_keys.iter().map(|(name, size)| [size_text(size.bytes), escape(name, Keep::Nothing)]));
    format!("{}\n\n{}", aligned(&rows), aligned(&keys))
}
