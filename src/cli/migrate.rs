//! migrate: converts the data directories of an earlier release.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use indicatif::HumanBytes;
use serde_json::json;

use super::cluster::parse_node;
use super::node::load;
use super::output;
use super::progress::Progress;
use super::text::{counted, parse_duration};
use crate::launcher::check_addresses;
use crate::logic::ids::NodeId;
use crate::node::config::{Config, check_listening};
use crate::node::exit::Failure;
use crate::node::migration::{self, Migrated, Migration, Report};

/// Convert the data of a stopped cluster from an earlier format.
///
/// A node that needs this says so when it starts, and `quorate up` does it by itself. Stop all nodes first. Then run
/// the command on every machine, with the options of its `quorate node`. The commands wait for each other, because the
/// nodes must agree on their data.
///
/// The old files are kept until the new ones are on disk. The command can be interrupted and repeated. Afterwards, the
/// old version can no longer use the data.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate migrate --config cluster.toml --id 1               on the machine of n1; the same on the others
  quorate migrate --config cluster.toml --id 1 --without 3   the machine of n3 is lost
  quorate migrate --data /tmp/playground                     all nodes are on this machine")]
pub(super) struct Args {
    /// Configuration of the cluster [default: three nodes on this machine]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// ID of the node on this machine [default: all nodes are here]
    #[arg(long, value_name = "ID", env = "QUORATE_NODE", value_parser = parse_node)]
    id: Option<NodeId>,
    /// The data is in DIR/node-ID, instead of the configured directories
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Leave out nodes whose machines are lost; they must be replaced afterwards
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = parse_node)]
    without: Vec<NodeId>,
    /// How long to wait for the command on another machine
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
    /// Listen here, such as on 0.0.0.0:7101, instead of on the address at which others reach this node
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| check_listening(text).map(|()| text.to_owned()))]
    listen: Option<String>,
    /// Directory with the node's certificates, created by `quorate cert`
    #[arg(long, value_name = "DIR")]
    certificates: Option<PathBuf>,
    /// Without certificates, let other accounts and machines connect without credentials
    #[arg(long)]
    insecure: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let (mut config, _) = load(self.config.as_deref(), self.data.as_deref())?;
        config.security.insecure |= self.insecure;
        if let Some(certificates) = self.certificates {
            config.security.certificates = certificates;
        }
        if let Some(listen) = self.listen {
            config.listen.address = listen;
        }
        if let Some(node) =
            self.id.iter().chain(&self.without).find(|node| config.cluster_node(**node).is_none())
        {
            return Err(Failure::usage(format!("the configuration has no node {}", node.0)));
        }
        let steps = Steps::default();
        let migration =
            Migration { config: &config, without: self.without.into_iter().collect(), report: &steps };
        let migrated = match self.id {
            Some(node) if migration.without.contains(&node) => {
                return Err(Failure::usage(format!(
                    "--without names {node} itself; name only the lost nodes"
                )));
            }
            Some(node) => migration.run_with_peers(node, self.timeout),
            None => {
                // Otherwise the directory of a node on another machine would count as lost.
                check_addresses(&config).map_err(|failure| {
                    let hint =
                        "Stop all nodes first. On separate machines, run the command on each, with --id";
                    Failure::usage(format!("{}\n{hint}", failure.message))
                })?;
                migration.run_locally()
            }
        };
        drop(steps);
        let migrated = migrated?;
        if let Some(failure) = migrated.left_out {
            return Err(failure);
        }
        let Migrated { nodes, keys, notes, .. } = &migrated;
        output::print(self.json, describe(&migrated), &json!({"nodes": nodes, "keys": keys, "notes": notes}))
    }
}

/// Migrates the directories of a cluster on this machine, if one of them needs it.
pub(super) fn if_needed(config: &Config) -> Result<(), Failure> {
    if !config.cluster.nodes.iter().any(|node| migration::is_needed(&config.data_dir(node.id))) {
        return Ok(());
    }
    let steps = Steps::default();
    let migration = Migration { config, without: Default::default(), report: &steps };
    match migration.run_locally()? {
        // The other nodes may be a majority.
        Migrated { left_out: Some(failure), .. } => steps.step(&failure.message),
        Migrated { keys: None, .. } => {}
        migrated => steps.step(&describe(&migrated)),
    }
    Ok(())
}

fn describe(Migrated { nodes, keys, notes, .. }: &Migrated) -> String {
    let Some(keys) = keys else { return "nothing to migrate".to_owned() };
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    let done = format!("migrated {} with {}", names.join(", "), counted(*keys, "key"));
    [done].iter().chain(notes).cloned().collect::<Vec<_>>().join("\n")
}

/// Prints each step to standard error, and shows its progress on a terminal.
#[derive(Default)]
struct Steps(RefCell<Option<Progress>>);

impl Report for Steps {
    fn step(&self, text: &str) {
        let mut progress = self.0.borrow_mut();
        *progress = None;
        progress.insert(Progress::waiting(String::new())).print(&format!("migrate | {text}"));
    }

    fn progress(&self, bytes: u64) {
        if let Some(progress) = &*self.0.borrow() {
            progress.set(bytes, HumanBytes(bytes).to_string());
        }
    }
}
