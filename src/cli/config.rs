//! config: checks a configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::output;
use crate::logic::cluster::{ClusterMap, Member, Zones};
use crate::logic::features::NEWEST;
use crate::logic::ids::NodeId;
use crate::net::tls::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::node::config::{Config, ConfigProblems};
use crate::node::etcd;
use crate::node::exit::{self, Failure};

/// Check configuration files.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// Check a configuration file and print all its errors.
    ///
    /// The exit code is 0 if the file is valid, and 2 if it is not.
    #[command(after_help = "Examples:
  quorate config check config/local.toml
  quorate config check config/local.toml --json")]
    Check {
        /// Configuration file to check
        file: PathBuf,
        /// Print results and errors as JSON
        #[arg(long)]
        json: bool,
    },
}

/// Names the zones whose loss would stop a shard of the cluster that this configuration founds.
fn zone_warnings(config: &Config) -> Vec<String> {
    let cluster = &config.cluster;
    let mut zones = Zones::default();
    let mut founders = BTreeMap::new();
    for node in &cluster.nodes {
        zones.set(node.id, &node.zone);
        founders.insert(node.id, Member { address: node.address.clone(), store: 0, removed: false });
    }
    if zones.is_empty() {
        return Vec::new();
    }
    let map = ClusterMap::initial(&cluster.id, cluster.shards, NEWEST, founders, config.founding_groups());
    zones.risks(&map, &BTreeSet::new()).into_iter().map(|risk| risk.text).collect()
}

/// Applies the rules for etcd ports that a node applies at its start.
fn check_etcd(config: Config, file: &Path) -> Result<Config, ConfigProblems> {
    let joining = config.cluster.nodes.is_empty().then_some(NodeId(1));
    let mut nodes = config.cluster.nodes.iter().map(|node| node.id).chain(joining);
    let Some(failure) = nodes.find_map(|node| etcd::check_layout(&config, node).err()) else {
        return Ok(config);
    };
    let mut problems = ConfigProblems::new(&file.display().to_string());
    problems.add("etcd", None, failure.message);
    Err(problems)
}

impl Action {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Action::Check { file, json } = self;
        let config = match Config::load(&file).and_then(|config| check_etcd(config, &file)) {
            Ok(config) => config,
            Err(ConfigProblems { source, problems }) if json => {
                output::print(json, "", &json!({"ok": false, "source": source, "problems": problems}))?;
                return Ok(exit::USAGE);
            }
            Err(problems) => return Err(problems.into()),
        };
        let first = config.cluster.nodes.first().map_or(NodeId(1), |node| node.id);
        let of_etcd: Vec<String> = etcd::warnings(&config, first).collect();
        let of_zones = zone_warnings(&config);
        let Config { cluster, security, mut warnings, .. } = config;
        warnings.extend(of_etcd);
        warnings.extend(of_zones);
        // This is no error, because the file may be meant for other machines.
        let certificates = Some(security.certificates).filter(|dir| !dir.as_os_str().is_empty());
        let mut files = certificates
            .iter()
            .flat_map(|dir| [CA_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| dir.join(name)));
        if let Some(missing) = files.find(|file| matches!(file.try_exists(), Ok(false))) {
            warnings.push(format!(
                "security.certificates: {} does not exist, so no node can start on this machine; see `quorate cert`",
                missing.display()
            ));
        }
        let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.id.to_string()).collect();
        let value = json!({
            "ok": true, "cluster": cluster.id, "nodes": nodes, "shards": cluster.shards, "warnings": warnings,
        });
        if !json {
            for warning in &warnings {
                output::warn(format_args!("configuration {}: {warning}", file.display()));
            }
        }
        let text = if nodes.is_empty() {
            "for nodes that join a running cluster".to_owned()
        } else {
            format!("cluster {:?}, nodes {}, shards: {}", cluster.id, nodes.join(", "), cluster.shards)
        };
        output::print(json, format_args!("{} is valid: {text}", file.display()), &value)
    }
}
