//! The configuration of a cluster and its nodes.
//!
//! One file serves all nodes of a cluster; a node finds its own entry by its id. `config/reference.toml` describes all
//! keys. It also defines their types and default values; the structs below only repeat the names.
//!
//! To add a key, add it to the reference, a field here, and a check in `rules.rs` unless all values are valid.
//! `settings.rs` passes it to the layer that uses it.
//!
//! ```toml
#![doc = include_str!("../../config/reference.toml")]
//! ```
#![allow(missing_docs, reason = "the reference describes the keys")]

mod hold;
mod home;
mod problems;
mod rules;
pub(crate) mod settings;
mod text;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

pub use hold::UpgradeConfig;
pub use problems::{ConfigProblem, ConfigProblems};
pub(crate) use rules::{check_address, check_level, check_listening, range_of};

use super::text_input;
use crate::logic::cluster::{Catalog, Description, Groups, Profile, founding_groups};
use crate::logic::features::{Level, NEWEST};
use crate::logic::ids::{GroupId, NodeId, ShardId};
use crate::logic::raft;
use crate::net::etcd::{Entrance, HttpRules};
use crate::net::tls::{PeerFiles, TlsRules};

/// The built-in configuration: three nodes on this machine. `quorate up` uses it without `--config`.
pub(crate) const LOCAL_TOML: &str = include_str!("../../config/local.toml");

/// The size limit of a configuration file. A thousand nodes need a tenth of it.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The placeholder for the node id in `node.data_dir`, `listen.address`, `http.address` and `etcd.address`.
pub(crate) const ID_PLACEHOLDER: &str = "{id}";

/// The placeholder for the host of a node in `etcd.client_url`.
pub(crate) const HOST_PLACEHOLDER: &str = "{host}";

/// The environment variable with which a launcher tells its nodes that it has shown the warnings of the configuration.
pub(crate) const WARNED_VARIABLE: &str = "QUORATE_CONFIG_WARNED";

/// The environment variable with the zone of a node.
pub(crate) const ZONE_VARIABLE: &str = "QUORATE_ZONE";

/// All keys. [`parse`](Self::parse) rejects invalid values. Values that a program sets itself are not checked: a node
/// may panic or not work if they are out of range.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    pub cluster: ClusterConfig,
    pub node: NodeConfig,
    pub member: MemberConfig,
    pub listen: ListenConfig,
    pub raft: RaftConfig,
    pub leaders: LeadersConfig,
    pub security: SecurityConfig,
    pub http: HttpConfig,
    pub etcd: EtcdConfig,
    pub storage: StorageConfig,
    pub scrub: ScrubConfig,
    pub volume: VolumeConfig,
    pub limits: LimitsConfig,
    pub history: HistoryConfig,
    pub restore: RestoreConfig,
    pub upgrade: UpgradeConfig,
    pub net: NetConfig,
    pub supervision: SupervisionConfig,
    pub healing: HealingConfig,
    pub runtime: RuntimeConfig,
    pub mapreduce: MapReduceConfig,
    pub log: LogConfig,
    pub requests: RequestsConfig,
    pub chaos: ChaosConfig,
    pub launcher: LauncherConfig,
    #[serde(skip)]
    #[doc(hidden)]
    pub internal: InternalConfig,
    /// What the operator should know about the file, although it is valid. One sentence each.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterConfig {
    pub id: String,
    pub shards: u32,
    pub nodes: Vec<ClusterNode>,
    pub join: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterNode {
    pub id: NodeId,
    pub address: String,
    pub data_dir: Option<PathBuf>,
    pub group: GroupId,
    pub zone: String,
}

impl Default for ClusterNode {
    /// An entry without its required keys, which `parse` reports.
    fn default() -> Self {
        Self { id: NodeId(0), address: String::new(), data_dir: None, group: GroupId(1), zone: String::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeConfig {
    pub data_dir: PathBuf,
    pub address: String,
    pub max_disk_bytes: u64,
    pub max_memory_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MemberConfig {
    pub name: String,
    pub client_urls: Vec<String>,
    pub found_with_majority: bool,
    #[serde(default)]
    pub zone: String,
    /// The members according to the flags. A majority creates the cluster with these profiles.
    #[serde(skip)]
    pub(crate) founders: Vec<Profile>,
    /// The ID that etcd would give the cluster of these members.
    #[serde(skip)]
    pub(crate) cluster_id: Option<u64>,
    /// Whether the node joins only a cluster that expects it.
    #[serde(skip)]
    pub(crate) was_added: bool,
    /// The certificates of etcd, instead of `security.certificates`.
    #[serde(skip)]
    pub(crate) tls: Option<PeerFiles>,
    /// The certificates with which a member without TLS dials the members that have it.
    #[serde(skip)]
    pub(crate) tls_to_dial: Option<PeerFiles>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ListenConfig {
    pub address: String,
    #[serde(default)]
    pub further_addresses: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RaftConfig {
    pub election_timeout_ms: u64,
    pub max_log_bytes: u64,
    pub lease_reads: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SecurityConfig {
    pub certificates: PathBuf,
    pub insecure: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpConfig {
    pub address: String,
    pub api: HttpApi,
    pub hosts: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HttpApi {
    #[default]
    Off,
    Read,
    Write,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EtcdConfig {
    pub address: String,
    #[serde(default)]
    pub listen_urls: Vec<String>,
    #[serde(default)]
    pub metrics_urls: Vec<String>,
    #[serde(default)]
    pub client_url: String,
    pub name: String,
    pub ports: Vec<EtcdPortConfig>,
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub client_authority: PathBuf,
    pub trust_certificates: bool,
    /// Whether a certificate gives a client all rights only while logins are off, as in etcd.
    #[serde(skip)]
    pub(crate) logins_end_trust: bool,
    #[serde(default = "default_password_cost")]
    pub password_cost: u32,
    #[serde(default)]
    pub token_ttl_ms: u64,
    /// Whether the time of a login token counts from its last use, as that of etcd's simple tokens does.
    #[serde(skip)]
    pub(crate) use_extends_tokens: bool,
    pub max_request_bytes: u64,
    pub max_operations: u32,
    pub progress_interval_ms: u64,
    #[serde(default)]
    pub keep_history_ms: u64,
    #[serde(default)]
    pub keep_revisions: u64,
    #[serde(default)]
    pub snapshot_format: SnapshotFormat,
    #[serde(default)]
    pub reported_version: String,
    #[serde(skip)]
    pub(crate) tls_rules: TlsRules,
    #[serde(skip)]
    pub(crate) http_rules: HttpRules,
    /// Whether the certificate of a client says nothing about its user.
    #[serde(skip)]
    pub(crate) ignores_common_names: bool,
    /// Whether node 1 has etcd's own port, whatever `address` says.
    #[serde(skip)]
    has_usual_ports: bool,
}

/// What the call `Snapshot` of the etcd port writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SnapshotFormat {
    /// A backup.
    #[default]
    Quorate,
    /// A database of etcd.
    Etcd,
}

fn default_password_cost() -> u32 {
    crate::logic::etcd::accounts::DEFAULT_COST
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct EtcdPortConfig {
    pub address: String,
    pub client_url: String,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StorageConfig {
    pub segment_bytes: u64,
    pub snapshot_after_log_bytes: u64,
    pub snapshot_rate_bytes_per_s: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct VolumeConfig {
    pub mount_point: String,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LeadersConfig {
    pub hand_over_when_slow: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScrubConfig {
    pub interval_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsConfig {
    pub max_key_bytes: u64,
    pub max_value_bytes: u64,
    pub max_txn_ops: u64,
    pub max_txn_bytes: u64,
    pub max_store_bytes: u64,
    pub session_ttl_ms: u64,
    pub max_leases: u64,
    pub max_lease_ttl_ms: u64,
    pub max_connections: u32,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HistoryConfig {
    pub max_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RestoreConfig {
    pub start_closed: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NetConfig {
    pub queue_bytes: u64,
    pub connect_timeout_ms: u64,
    pub handshake_timeout_ms: u64,
    pub idle_timeout_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HealingConfig {
    pub enabled: bool,
    pub max_per_day: u32,
    pub compare_interval_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SupervisionConfig {
    pub max_restarts: u32,
    pub window_s: u64,
    pub hang_timeout_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RuntimeConfig {
    pub arbiters: u32,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MapReduceConfig {
    pub enabled: bool,
    pub worker: bool,
    pub slots: u32,
    pub memory_bytes: u64,
    pub dir: PathBuf,
    pub worker_timeout_ms: u64,
    pub uncollected_ttl_s: u64,
    pub max_uncollected: u32,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LogConfig {
    pub level: String,
    pub format: LogFormat,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RequestsConfig {
    pub slow_ms: u64,
    pub large_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ChaosConfig {
    pub enabled: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LauncherConfig {
    pub ready_timeout_s: u64,
    pub stop_timeout_s: u64,
    pub max_restarts: u32,
    pub backoff_max_ms: u64,
}

/// Values without a key: the defaults suit every cluster. Tests change them to reach limits with little data.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct InternalConfig {
    /// The highest feature level that the node supports. Tests of upgrades set a lower one.
    pub level: Level,
    /// See [`raft::Config::max_append_bytes`].
    pub max_append_bytes: usize,
    /// See [`raft::Config::max_inflight_appends`].
    pub max_inflight_appends: usize,
    /// See [`raft::Config::max_uncommitted_bytes`]. Lowered if the log or the memory of the node is small.
    pub max_uncommitted_bytes: u64,
    /// Maximum bytes of a snapshot in one message. 1 MiB takes 10 ms at 1 Gbit/s, so it hardly delays other messages.
    pub snapshot_chunk_bytes: usize,
}

impl Default for InternalConfig {
    fn default() -> Self {
        let raft = raft::Config::new(ShardId(0), NodeId(0), 0);
        Self {
            level: NEWEST,
            max_append_bytes: raft.max_append_bytes,
            max_inflight_appends: raft.max_inflight_appends,
            max_uncommitted_bytes: raft.max_uncommitted_bytes as u64,
            snapshot_chunk_bytes: 1 << 20,
        }
    }
}

impl Default for Config {
    /// The default values of all keys, and no nodes.
    fn default() -> Self {
        text::defaults().try_into().expect("the reference has a value for every key")
    }
}

impl Config {
    /// Parses a configuration. `source` names it in error messages (a path, or `built-in`).
    ///
    /// # Errors
    /// All problems at once: invalid TOML, unknown keys, wrong types, values out of range, and values that contradict
    /// each other.
    pub fn parse(text: &str, source: &str) -> Result<Self, ConfigProblems> {
        text::parse(text, source)
    }

    /// Reads and parses a configuration file.
    ///
    /// # Errors
    /// As [`parse`](Self::parse), and as [`read`](Self::read).
    pub fn load(path: &Path) -> Result<Self, ConfigProblems> {
        Self::parse(&Self::read(path)?, &path.display().to_string())
    }

    /// Reads the text of a configuration file, which may be a pipe.
    ///
    /// # Errors
    /// If the file cannot be read, is not text in UTF-8 or UTF-16, or is larger than 1 MiB.
    pub fn read(path: &Path) -> Result<String, ConfigProblems> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
        if read.map_err(|error| ConfigProblems::unreadable(path, error))? as u64 > MAX_FILE_BYTES {
            return Err(ConfigProblems::unreadable(path, "it is larger than 1 MiB"));
        }
        text_input::decode(&bytes).map_err(|error| ConfigProblems::undecodable(path, error))
    }

    /// Returns the built-in configuration.
    pub fn local() -> Self {
        Self::parse(LOCAL_TOML, "built-in").expect("a test parses the built-in configuration")
    }

    /// Whether there is a key with this path, such as `limits.max_key_bytes`.
    #[doc(hidden)]
    pub fn has_key(path: &str) -> bool {
        path.split_once('.').and_then(|(section, key)| text::SCHEMA.get(section)?.get(key)).is_some()
    }

    /// Returns the entry of a node, if there is one.
    #[doc(hidden)]
    pub fn cluster_node(&self, id: NodeId) -> Option<&ClusterNode> {
        self.cluster.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the replica groups with which the cluster is created.
    #[doc(hidden)]
    pub fn founding_groups(&self) -> Groups {
        founding_groups(self.cluster.shards, self.cluster.nodes.iter().map(|node| (node.id, node.group)))
    }

    /// Returns the catalog with which a majority of the founders creates the cluster.
    pub(crate) fn initial_catalog(&self) -> Catalog {
        let cluster_id = self.member.cluster_id.unwrap_or_else(|| xxh3_64(self.cluster.id.as_bytes()));
        Catalog { number: 1, cluster_id, profiles: self.member.founders.clone(), ..Catalog::default() }
    }

    /// Returns what a node with this data directory tells the cluster about itself.
    pub(crate) fn description(&self, id: NodeId, store: u64) -> Description {
        let MemberConfig { name, client_urls, .. } = &self.member;
        let client_urls = client_urls.iter().map(|url| with_id(url, id)).collect();
        let listed = self.cluster_node(id).map(|node| &node.zone).filter(|zone| !zone.is_empty());
        let zone = listed.unwrap_or(&self.member.zone).clone();
        Description { store, name: with_id(name, id), client_urls, zone }
    }

    /// Returns the data directory of a node: its own `data_dir` if set, else `node.data_dir` with the node id filled
    /// in.
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        match self.cluster_node(id).and_then(|node| node.data_dir.clone()) {
            Some(own) => own,
            None => self.common_data_dir(id),
        }
    }

    /// Returns the data directory of a node that has none of its own.
    fn common_data_dir(&self, id: NodeId) -> PathBuf {
        with_id(&self.node.data_dir.to_string_lossy(), id).into()
    }

    /// Returns the HTTP address of a node, or `None` if HTTP is disabled.
    pub fn http_address(&self, id: NodeId) -> Option<String> {
        let address = &self.http.address;
        (!address.is_empty()).then(|| with_id(address, id))
    }

    /// Returns the address at which a node serves etcd's API, or `None` if it does not.
    pub(crate) fn etcd_address(&self, id: NodeId) -> Option<String> {
        let id = if self.etcd.has_usual_ports && id == NodeId(1) { String::new() } else { id.0.to_string() };
        let address = match self.etcd.listen_urls.first() {
            Some(url) => listen_address(url),
            None => self.etcd.address.clone(),
        };
        (!address.is_empty()).then(|| address.replace(ID_PLACEHOLDER, &id))
    }

    /// Returns the addresses of an etcd port, each with what it serves.
    pub(crate) fn entrances(&self, id: NodeId, port: &EtcdPortConfig) -> Vec<(String, Entrance)> {
        let of_url = |url: &String, is_for_monitoring| {
            let address = with_id(&listen_address(url), id);
            let refuses_grpc = self.etcd.http_rules.urls_without_grpc.contains(url);
            let has_tls = url.starts_with("https:") || url.starts_with("unixs:");
            (address, Entrance { has_tls, is_for_monitoring, refuses_grpc })
        };
        let is_first = !self.etcd.ports.iter().any(|further| further.name == port.name);
        let mut all = Vec::new();
        if is_first {
            all.extend(self.etcd.listen_urls.iter().map(|url| of_url(url, false)));
        }
        if all.is_empty() {
            let has_tls = !self.etcd.certificate.as_os_str().is_empty();
            all.push((
                port.address.clone(),
                Entrance { has_tls, is_for_monitoring: false, refuses_grpc: false },
            ));
        }
        if is_first {
            all.extend(self.etcd.metrics_urls.iter().map(|url| of_url(url, true)));
        }
        all
    }

    /// Returns the addresses of all etcd ports of a node.
    pub(crate) fn etcd_addresses(&self, id: NodeId) -> impl Iterator<Item = String> {
        self.etcd_ports(id).flat_map(move |port| self.entrances(id, &port)).map(|(address, _)| address)
    }

    /// Returns all ports at which a node serves etcd's API, beginning with that of `etcd.address`.
    pub(crate) fn etcd_ports(&self, id: NodeId) -> impl Iterator<Item = EtcdPortConfig> {
        let first = self.etcd_address(id).map(|address| EtcdPortConfig {
            address,
            client_url: self.etcd.client_url.clone(),
            name: self.etcd.name.clone(),
        });
        let of_node = move |port: &EtcdPortConfig| EtcdPortConfig {
            address: with_id(&port.address, id),
            ..port.clone()
        };
        first.into_iter().chain(self.etcd.ports.iter().map(of_node))
    }

    /// Unless `etcd.address` is set, serves etcd's API on the ports of its local clusters: 2379, 22379, 32379.
    pub(crate) fn enable_etcd(&mut self) {
        if self.etcd_address(NodeId(1)).is_none() {
            self.etcd.address = format!("127.0.0.1:{ID_PLACEHOLDER}2379");
            self.etcd.has_usual_ports = true;
        }
    }

    /// Returns the address on which a node listens, or `None` if it is the one at which others reach the node.
    pub(crate) fn listen_address(&self, id: NodeId) -> Option<String> {
        let address = &self.listen.address;
        (!address.is_empty()).then(|| with_id(address, id))
    }

    /// Returns the addresses on which a node also listens for nodes and native clients.
    pub(crate) fn further_addresses(&self, id: NodeId) -> impl Iterator<Item = String> {
        self.listen.further_addresses.iter().map(move |address| with_id(address, id))
    }

    /// Returns the addresses on which a node listens, as far as they are known.
    pub fn addresses(&self, id: NodeId) -> impl Iterator<Item = String> {
        self.addresses_at(id, self.cluster_node(id).map_or(&self.node.address, |node| &node.address))
    }

    /// Like [`addresses`](Self::addresses), for a node that other nodes reach at `own`.
    fn addresses_at(&self, id: NodeId, own: &str) -> impl Iterator<Item = String> {
        let known = (!own.is_empty()).then(|| own.to_owned());
        self.listen_address(id)
            .or(known)
            .into_iter()
            .chain(self.further_addresses(id))
            .chain(self.http_address(id))
    }

    /// Moves the data directories of all nodes to `root/node-1`, `root/node-2`, and so on.
    pub fn set_data_root(&mut self, root: &Path) {
        self.node.data_dir = root.join(format!("node-{ID_PLACEHOLDER}"));
        for node in &mut self.cluster.nodes {
            node.data_dir = None;
        }
    }
}

/// Replaces [`ID_PLACEHOLDER`].
pub(super) fn with_id(text: &str, id: NodeId) -> String {
    text.replace(ID_PLACEHOLDER, &id.0.to_string())
}

/// Returns what a listener binds for a URL.
fn listen_address(url: &str) -> String {
    match url.split_once("://") {
        Some(("unix" | "unixs", path)) => format!("{}{path}", crate::net::unix::PREFIX),
        Some((_, address)) => address.to_owned(),
        None => url.to_owned(),
    }
}

/// Whether a listener at this address uses a Unix socket.
pub(crate) fn is_unix_socket(address: &str) -> bool {
    address.starts_with(crate::net::unix::PREFIX)
}

#[cfg(test)]
mod tests;
