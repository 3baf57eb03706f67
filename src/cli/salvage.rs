//! salvage: save what is readable in damaged data directories.

use std::path::PathBuf;

use serde_json::json;

use super::output;
use super::progress::Progress;
use super::text::counted;
use crate::maintenance::check::{is_set_aside_by_member, own_dir_of_member};
use crate::maintenance::salvage::{Options, Salvaged, salvage};
use crate::node::exit::{self, Failure};

/// Save what is readable in the damaged data directories of stopped nodes.
///
/// For a cluster that has lost its majority to damage. Name the directories of all nodes that you have: each shard is
/// taken from the log with the highest term and index, and one directory fills the gaps of another. The directories are
/// only read. The exit code is 65 if the file was written, but lacks data; the output says which.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate salvage saved.backup node-1 node-2 node-3
  quorate salvage saved.db /var/lib/etcd
  quorate salvage more.backup node-1 --past-gaps")]
pub(super) struct Args {
    /// File to write
    file: PathBuf,
    /// Data directories of nodes of one cluster
    #[arg(value_name = "DATA_DIR", required = true)]
    dirs: Vec<PathBuf>,
    /// Format of the file [default: etcd for the --data-dir of `quorate etcd`, else quorate]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Also save the data after a loss; the result may be a state that the cluster never had
    #[arg(long)]
    past_gaps: bool,
    /// Print results and errors as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// A backup for `quorate restore`
    Quorate,
    /// A snapshot for `etcdutl snapshot restore` or `quorate restore`
    Etcd,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let dirs: Vec<_> =
            self.dirs.iter().map(|dir| own_dir_of_member(dir).unwrap_or_else(|| dir.clone())).collect();
        let is_of_member = dirs != self.dirs || dirs.iter().any(|dir| is_set_aside_by_member(dir));
        let for_etcd = self.format.map_or(is_of_member, |format| format == Format::Etcd);
        let waiting = Progress::waiting("reading the directories".to_owned());
        let Salvaged { keys, damage, shards } =
            salvage(&dirs, &self.file, Options { for_etcd, past_gaps: self.past_gaps })?;
        drop(waiting);
        let mut lines = damage.clone();
        for it in &shards {
            lines.push(match &it.dir {
                Some(dir) => {
                    format!("{}: saved up to term {} and entry {}, from {dir}", it.shard, it.term, it.index)
                }
                None => format!("{}: nothing saved", it.shard),
            });
            lines.extend(it.missing.iter().map(|missing| format!("  missing: {missing}")));
        }
        let is_complete = shards.iter().all(|shard| shard.missing.is_empty());
        if is_complete {
            lines.push(
                "Nothing that these directories had is missing. Other nodes may have later writes."
                    .to_owned(),
            );
        } else if shards.len() > 1 {
            lines.push("A transaction over several shards may be saved in part.".to_owned());
        }
        if shards.iter().any(|shard| shard.has_more) {
            lines.push("More is readable after the first loss; --past-gaps saves that, too.".to_owned());
        }
        let file = self.file.display().to_string();
        let command = if for_etcd { "etcdutl snapshot restore" } else { "quorate restore" };
        lines.push(format!(
            "Saved {} to {file}. Keep the directories, and restore the file to a new cluster with `{command}`.",
            counted(keys, "key")
        ));
        let format = if for_etcd { "etcd" } else { "quorate" };
        let value = json!({
            "file": file, "format": format, "keys": keys, "complete": is_complete, "damage": damage, "shards": shards
        });
        output::print(self.json, lines.join("\n"), &value)?;
        Ok(if is_complete { exit::OK } else { exit::DAMAGED })
    }
}
