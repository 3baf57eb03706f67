//! alarm: clears the alarms of a cluster.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use crate::logic::cluster::CatalogChange;
use crate::node::exit::Failure;

/// Clear the alarms that `quorate status` shows.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate alarm clear")]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Clear the alarms of all nodes.
    ///
    /// An alarm returns if its cause is still there. No file is deleted.
    #[command(after_help = "Examples:
  quorate alarm clear")]
    Clear(ClusterArgs),
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Action::Clear(cluster) = self.action;
        cluster.run(async |client| {
            Ok(client.change_catalog(fastrand::u64(1..), CatalogChange::ClearAlarms).await?)
        })?;
        print(cluster.json, "the alarms are cleared".to_owned(), &json!({"cleared": true}))
    }
}
