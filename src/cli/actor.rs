//! actor: lists the names of remote actors.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::text::{Keep, aligned, printable};
use crate::node::exit::Failure;
use crate::remote::inspect;

/// List the remote actors and singletons of programs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate actor list")]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the names, with their providers and the holders of singletons.
    ///
    /// This reads the names of all keys with the prefix, so give one in a large store.
    #[command(after_help = "Examples:
  quorate actor list
  quorate actor list shop/ --json")]
    List {
        /// List only the names that begin with this
        prefix: Option<String>,
    },
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Args { action: Action::List { prefix }, cluster } = self;
        let actors =
            cluster.run(async |client| Ok(inspect::list(client, &prefix.unwrap_or_default()).await?))?;
        let shown =
            |text: &str| if text.is_empty() { "-".to_owned() } else { printable(text, Keep::Nothing) };
        let mut rows = vec![["NAME", "CALLERS", "HOLDER", "CANDIDATES", "PROVIDERS"].map(str::to_owned)];
        rows.extend(actors.iter().map(|actor| {
            [
                shown(&actor.name),
                actor.callers.to_string(),
                shown(actor.holder.as_deref().unwrap_or_default()),
                actor.candidates.len().to_string(),
                shown(&actor.providers.join(" ")),
            ]
        }));
        print(cluster.json, aligned(&rows), &json!({"actors": actors}))
    }
}
