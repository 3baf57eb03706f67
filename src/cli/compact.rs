//! compact: forgets old revisions.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::text::parse_revision;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::Revision;
use crate::node::exit::Failure;

/// Forget the history below a revision.
///
/// Afterwards, reads with --at and watches cannot begin below it. The current keys are not affected. The cluster limits
/// the size of its history by itself, so this is needed only to forget old values sooner.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate compact 1000
  quorate compact 1000 --shard 2    each shard has revisions of its own")]
pub(super) struct Args {
    /// Oldest revision to keep
    #[arg(value_name = "REV", value_parser = parse_revision)]
    below: Revision,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let below = self.below;
        let compacted =
            self.cluster.run(async |client| Ok(client.compact(below).await.map_err(ClerkError::from)?))?;
        let text = if compacted {
            format!("the history now begins at revision {below}")
        } else {
            format!("the history has nothing below revision {below}")
        };
        print(self.cluster.json, text, &json!({"compacted": compacted}))
    }
}
