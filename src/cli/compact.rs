//! compact: forgets old revisions.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::revisions::Point;
use crate::client::{Client, Moment};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Op, Range, Revision};
use crate::node::exit::{self, Failure};

/// Forget the history below a revision.
///
/// Afterwards, reads with --at and watches cannot begin below it. The current keys are not affected. The cluster limits
/// the size of its history by itself, so this is needed only to forget old values sooner.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate compact 1000
  quorate compact 1000 --shard 2    each shard has revisions of its own
  quorate compact 2:1000            the same, as `quorate history --verbose` shows it
  quorate compact 1:870,2:1000      in two shards")]
pub(super) struct Args {
    /// Oldest revision to keep
    #[arg(value_name = "REV", value_parser = Point::parse)]
    below: Point,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let (compacted, text) = self.cluster.run(async |client| match &self.below {
            Point::Plain(below) => {
                let compacted = client.compact(*below).await?;
                Ok((compacted, outcome_text("the history", *below, compacted)))
            }
            Point::OfShards(moment) => {
                self.check(client, moment).await?;
                compact_shards(client, moment).await
            }
        })?;
        print(self.cluster.json, text, &json!({"compacted": compacted}))
    }

    /// Checks all revisions before any shard is compacted, because a compaction cannot be undone.
    async fn check(&self, client: &Client, moment: &Moment) -> Result<(), Failure> {
        let sharding = client.sharding().await?;
        for (&shard, &below) in moment {
            let ShardId(number) = shard;
            if let Some(chosen) = self.cluster.shard.filter(|chosen| *chosen != number) {
                let text = format!("{number}:{below} is not a revision of shard {chosen}; leave out --shard");
                return Err(Failure::usage(text));
            }
            let refused = |why| {
                let text = format!("{why}; `quorate history --verbose` shows the shards and their revisions");
                Err(Failure::new(exit::REFUSED, text))
            };
            if !sharding.all().any(|existing| existing == shard) {
                return refused(format!("the cluster has no shard {number}"));
            }
            let any = Op::Range(Range { max_keys: 1, keys_only: true, ..Range::default() });
            let current = match client.with_shard(shard).read(any).await {
                Err(ClerkError::PermissionDenied(text)) => {
                    Err(ClerkError::PermissionDenied(format!("a compaction needs an administrator: {text}")))
                }
                read => read.map(|reply| reply.revision),
            }?;
            if below > current {
                return refused(format!(
                    "{number}:{below} is in the future; the shard is at revision {current}"
                ));
            }
        }
        Ok(())
    }
}

/// Compacts each shard. Returns whether any history was shortened, and a line of output for each shard.
async fn compact_shards(client: &Client, moment: &Moment) -> Result<(bool, String), Failure> {
    let mut has_compacted = false;
    let mut lines = Vec::new();
    for (&shard, &below) in moment {
        let compacted = client.with_shard(shard).compact(below).await.map_err(|error| {
            let failure = Failure::from(error);
            if !has_compacted {
                return failure;
            }
            // Earlier shards were compacted, and the other exit codes would promise that nothing changed.
            Failure::new(
                exit::MAYBE,
                format!("{}; {}; repeat the command", failure.message, lines.join("; ")),
            )
        })?;
        has_compacted |= compacted;
        lines.push(outcome_text(&format!("the history of shard {}", shard.0), below, compacted));
    }
    Ok((has_compacted, lines.join("\n")))
}

fn outcome_text(history: &str, below: Revision, compacted: bool) -> String {
    if compacted {
        format!("{history} now begins at revision {below}")
    } else {
        format!("{history} has nothing below revision {below}")
    }
}
