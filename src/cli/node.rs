//! node: runs a node in this process; lists, drains and removes the nodes of a cluster.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::cluster::{ClusterArgs, each_endpoint, parse_node};
use super::group::{ChangeArgs, group_name};
use super::hangup::{self, Settings};
use super::text::aligned;
use super::{image, output};
use crate::client::environment::CERTIFICATES_VARIABLE;
use crate::logic::cluster::{ClusterChange, ClusterMap, check_zone};
use crate::logic::features::{Level, NEWEST, OLDEST};
use crate::logic::ids::NodeId;
use crate::node::config::{Config, HttpApi, WARNED_VARIABLE, ZONE_VARIABLE, check_address, check_listening};
use crate::node::exit::{self, Failure};
use crate::node::monitoring::cluster_status::{NodeResponse, ask_zones, is_learner, is_leaving};
use crate::node::platform::identity::DataDir;
use crate::node::process::{logging, run};

/// Run a single node, or list, drain and remove nodes.
///
/// Without a subcommand, runs a node until Ctrl-C or SIGTERM. Use this for clusters on several machines, under a
/// service manager; `quorate up` runs a whole cluster on one machine. The log goes to standard error, and QUORATE_LOG
/// sets its level. In an upgrade, QUORATE_HOLD_LEVEL=13 keeps the way back to 0.8.0 open.
///
/// SIGHUP reads the log level from the configuration again, and logs the changed settings that need a restart.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  quorate node --config config/cluster/three-machines.toml --id 1
  quorate node --id 2                                    run n2 of the three local nodes
  quorate node --config config/single.toml               run the only node of a configuration
  quorate node --join 127.0.0.1:7101 --data /tmp/new     join a running cluster as a new node
  quorate node --data /tmp/new                           restart that node
  quorate node --join n1:7101 --data /data --replace 3   replace a node that is gone for good
  quorate node list")]
pub(super) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Configuration of the cluster [default: three nodes on this machine]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// ID of this node in the configuration
    #[arg(long, value_name = "ID", env = "QUORATE_NODE", value_parser = parse_node)]
    id: Option<NodeId>,
    /// Keep the data in DIR/node-ID; with --join, or to restart a node that joined, in DIR itself
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Join the running cluster at these addresses as a new node; safe to repeat
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with = "id")]
    join: Vec<String>,
    /// New address of this node [default: unchanged; with --join, a free port from 7101]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: Option<String>,
    /// Listen here, such as on 0.0.0.0:7101, instead of on the address at which others reach this node
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| check_listening(text).map(|()| text.to_owned()))]
    listen: Option<String>,
    /// Zone of this node, such as eu-west-1a, or "none" [default: as configured, or unchanged]
    #[arg(long, env = ZONE_VARIABLE, value_parser = |text: &str| check_zone(text).map(|()| text.to_owned()))]
    zone: Option<String>,
    /// Directory with the node's certificates, created by `quorate cert`
    #[arg(long, value_name = "DIR", env = CERTIFICATES_VARIABLE)]
    certificates: Option<PathBuf>,
    /// Without certificates, let other accounts and machines connect without credentials
    #[arg(long)]
    insecure: bool,
    /// Serve etcd's API [default address: 127.0.0.1:2379 for node 1, :22379 for node 2, and so on]
    #[arg(long)]
    etcd: bool,
    /// Behave like an older version with this feature level, to test upgrades
    #[arg(long, value_name = "N", hide = true, default_value_t = NEWEST)]
    level: Level,
    /// With --join: replace this node, which leaves the cluster when its replicas have moved
    #[arg(long, value_name = "ID", requires = "join", value_parser = parse_node)]
    replace: Option<NodeId>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the nodes of the cluster.
    ///
    /// A node that is leaving belongs to no replica group, but its replicas have not moved yet. Keep it running.
    #[command(after_help = "Examples:
  quorate node list")]
    List(ClusterArgs),
    /// Move all replicas away from a node, so that it can be shut down.
    ///
    /// The replicas move to a node that has none and answers, if possible in a zone that their group lacks. With
    /// --wait, the node can be shut down afterwards. A later drain chooses it only if it still answers, and there is no
    /// other spare. The command names the nodes that must keep running, and can be interrupted and repeated.
    #[command(after_help = "Examples:
  quorate node drain 3 --wait")]
    Drain {
        /// Node to drain
        #[arg(value_parser = parse_node)]
        node: NodeId,
        /// Continue with fewer than three replicas if there is no free node
        #[arg(long)]
        shrink: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove a node without replicas from the cluster, which ends its process.
    ///
    /// Waits for replicas that are still moving away from the node: until the timeout, or with --wait until they have
    /// moved. A removed node can be switched off.
    #[command(after_help = "Examples:
  quorate node remove 3")]
    Remove {
        /// Node to remove
        #[arg(value_parser = parse_node)]
        node: NodeId,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

impl Args {
    pub(super) fn serves(&self) -> bool {
        self.action.is_none()
    }

    pub(super) fn run(self) -> Result<u8, Failure> {
        match self.action {
            None => self.serve(),
            Some(Action::List(cluster)) => list(&cluster),
            Some(Action::Drain { node, shrink, change }) => {
                change.run(ClusterChange::Drain { node, shrink }, &|map| describe_drain(node, map))
            }
            Some(Action::Remove { node, change }) => change
                .run(ClusterChange::Remove { node }, &|_| format!("{node} was removed from the cluster")),
        }
    }

    fn serve(self) -> Result<u8, Failure> {
        // A data directory that was used before identifies the node.
        let rejoins = match &self.data {
            Some(dir) => DataDir::has_lost_owner(dir) || DataDir::owner(dir)?.is_some(),
            None => false,
        };
        let (mut config, text) = match (&self.config, rejoins || !self.join.is_empty()) {
            (None, true) => (Config::default(), None),
            (file, true) => load(file.as_deref(), None)?,
            (file, false) => load(file.as_deref(), self.data.as_deref())?,
        };
        let settings = Settings::of_text(&config, &text.unwrap_or_default());
        config.security.insecure |= self.insecure;
        if let Some(certificates) = self.certificates {
            config.security.certificates = certificates;
        }
        if let Some(listen) = self.listen {
            config.listen.address = listen;
        }
        if let Some(zone) = self.zone.filter(|zone| !zone.is_empty()) {
            config.cluster.nodes.iter_mut().for_each(|node| node.zone.clear());
            config.member.zone = zone;
        }
        if self.etcd {
            config.enable_etcd();
        }
        config.internal.level = self.level.clamp(OLDEST, NEWEST);
        config.upgrade.read_environment()?;
        if !self.join.is_empty() {
            let has_tls = !config.security.certificates.as_os_str().is_empty();
            config.cluster.join = each_endpoint(&self.join, has_tls)?;
        }
        if let Some(address) = &self.address {
            config.node.address.clone_from(address);
        }
        if !rejoins && config.cluster.join.is_empty() {
            let id = choose_node(&config, self.id)?;
            let node = config.cluster.nodes.iter_mut().find(|node| node.id == id);
            if let (Some(node), Some(address)) = (node, self.address) {
                node.address = address;
            }
            start_log(&config, self.config, settings)?;
            run::run(&config, id)?;
            return Ok(exit::OK);
        }
        if let Some(dir) = self.data {
            config.node.data_dir = dir;
        }
        config.cluster.nodes.clear();
        start_log(&config, self.config, settings)?;
        run::join_and_run(config, self.replace)?;
        Ok(exit::OK)
    }
}

/// Installs the logger, and rereads its level from `file` at each SIGHUP.
fn start_log(config: &Config, file: Option<PathBuf>, settings: Settings) -> Result<(), Failure> {
    logging::init(&config.log)?;
    let Some(file) = file else { return hangup::listen_without_files() };
    hangup::listen(vec![file.clone()], settings, move || {
        let text = Config::read(&file)?;
        Ok(Settings::of_text(&Config::parse(&text, &file.display().to_string())?, &text))
    })
}

/// Describes a finished drain. Lists the nodes that must keep running, because they now include a former spare.
fn describe_drain(node: NodeId, map: &ClusterMap) -> String {
    let needed = map.members().filter(|(other, _)| map.groups_of(*other).next().is_some());
    let needed: Vec<String> = needed.map(|(other, _)| other.to_string()).collect();
    format!("no replicas are assigned to {node}; keep {} running", needed.join(", "))
}

fn list(args: &ClusterArgs) -> Result<u8, Failure> {
    let (map, asked, zones) = args.run(async |client| {
        let map = client.cluster().await?;
        let asked = args.statuses(client, &map).await;
        let up = asked.iter().find(|asked| asked.answer.is_ok()).map(|asked| asked.node);
        let zones = ask_zones(client, &map, up).await;
        Ok((map, asked, zones))
    })?;
    let mut rows = vec![["NODE", "ADDRESS", "STATE", "GROUP", "ZONE"].map(str::to_owned)];
    let mut values = Vec::new();
    for NodeResponse { node, address, answer } in &asked {
        let is_up = answer.is_ok();
        let groups = map.groups_of(*node).collect::<Vec<_>>();
        let is_leaving = is_leaving(*node, &asked, &map);
        let state = match (is_leaving, is_up) {
            (true, true) => "leaving",
            (true, false) => "leaving, down",
            (false, true) if is_learner(*node, &asked) => "learner",
            (false, true) => "up",
            (false, false) => "down",
        };
        let names: Vec<String> = groups.iter().map(|group| group_name(*group)).collect();
        let names = if names.is_empty() { "-".to_owned() } else { names.join(", ") };
        let mut value =
            json!({"node": node, "address": address, "up": is_up, "leaving": is_leaving, "groups": groups});
        if !zones.is_empty() {
            value["zone"] = json!(zones.of(*node));
        }
        values.push(value);
        let zone = zones.of(*node).unwrap_or("-").to_owned();
        rows.push([node.to_string(), address.clone(), state.to_owned(), names, zone]);
    }
    let table = if zones.is_empty() {
        aligned(&rows.into_iter().map(|[others @ .., _zone]| others).collect::<Vec<_>>())
    } else {
        aligned(&rows)
    };
    output::print(args.json, table, &json!({"map": map.number, "nodes": values}))
}

/// Loads the configuration and its text from `file`, or returns the built-in one. `data` overrides the data directory.
pub(super) fn load(file: Option<&Path>, data: Option<&Path>) -> Result<(Config, Option<String>), Failure> {
    let (mut config, text) = match file {
        Some(path) => {
            if matches!(path.try_exists(), Ok(false))
                && let Some(advice) = image::advice()
            {
                let path = path.display();
                return Err(Failure::usage(format!(
                    "{path} does not exist; mount your configuration there, or {advice}"
                )));
            }
            let text = Config::read(path)?;
            (Config::parse(&text, &path.display().to_string())?, Some(text))
        }
        None => {
            if let Some(advice) = image::advice().filter(|_| std::env::var_os(WARNED_VARIABLE).is_none()) {
                output::warn(format_args!(
                    "the built-in configuration listens only on loopback, which published ports do not reach; {advice}"
                ));
            }
            // Not in local.toml, on which existing files and programs are based.
            let mut config = Config::local();
            config.http.api = HttpApi::Write;
            (config, None)
        }
    };
    if let Some(root) = data {
        config.set_data_root(root);
    }
    Ok((config, text))
}

fn parse_address(text: &str) -> Result<String, Failure> {
    check_address(text).map(|()| text.to_owned()).map_err(Failure::usage)
}

/// What to do with a node that is not in the configuration.
const LATER: &str = "to restart a node that joined later, use --data DIR";

fn choose_node(config: &Config, id: Option<NodeId>) -> Result<NodeId, Failure> {
    let nodes = &config.cluster.nodes;
    let known = || nodes.iter().map(|node| node.id.0.to_string()).collect::<Vec<_>>().join(", ");
    match (id, nodes.as_slice()) {
        (Some(id), _) if config.cluster_node(id).is_some() => Ok(id),
        (Some(id), _) => {
            Err(Failure::usage(format!("the configuration has no node {}, only {}; {LATER}", id.0, known())))
        }
        (None, [only]) => Ok(only.id),
        (None, _) => Err(Failure::usage(format!(
            "the configuration has several nodes; choose one with --id ID or QUORATE_NODE=ID, one of {}; {LATER}",
            known()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_http_api_is_on_without_a_configuration_file() {
        assert_eq!(load(None, None).expect("it is built in").0.http.api, HttpApi::Write);
    }

    #[test]
    fn the_id_can_be_omitted_if_there_is_a_single_node() {
        let mut config = Config::local();
        assert_eq!(choose_node(&config, Some(NodeId(3))), Ok(NodeId(3)));
        let unknown = choose_node(&config, Some(NodeId(4))).expect_err("there is none").message;
        assert!(unknown.starts_with("the configuration has no node 4, only 1, 2, 3; "), "{unknown}");
        let ambiguous = choose_node(&config, None).expect_err("there are three").message;
        assert!(ambiguous.contains("one of 1, 2, 3; "), "{ambiguous}");
        config.cluster.nodes.truncate(1);
        assert_eq!(choose_node(&config, None), Ok(NodeId(1)));
    }
}
