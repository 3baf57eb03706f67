//! Checks the values of a configuration beyond their types.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use toml::{Table, Value};

use super::text::Walk;
use super::{ClusterNode, Config, HOST_PLACEHOLDER, ID_PLACEHOLDER, hold};
use crate::actors::mapreduce::journal::MIN_STORE_LIMITS;
use crate::logic::access::PASSWORD_COSTS;
use crate::logic::cluster::check_zone;
use crate::logic::ids::NodeId;
use crate::logic::kv::limits::caps;
use crate::logic::notation::parse_endpoint;
use crate::storage::MAX_SEGMENT;

/// The longest path of a Unix socket on Linux, in bytes.
const MAX_SOCKET_PATH: usize = 107;

const KIB: i64 = 1024;
const MIB: i64 = 1024 * KIB;
const TIB: i64 = 1024 * 1024 * MIB;
const HOUR_MS: i64 = 3_600_000;
const DAY_S: i64 = 86_400;
const DAY_MS: i64 = 1000 * DAY_S;

/// Minimum and maximum of every integer key. Some maxima are the limits that the state machine itself enforces when
/// it applies the log.
const RANGES: &[(&str, i64, i64)] = &[
    ("cluster.shards", 1, 1024),
    ("node.max_disk_bytes", 0, 1024 * TIB),
    ("node.max_memory_bytes", 0, 1024 * TIB),
    ("etcd.max_request_bytes", KIB, caps::VALUE_BYTES as i64),
    ("etcd.max_operations", 1, 2048),
    ("etcd.password_cost", *PASSWORD_COSTS.start() as i64, *PASSWORD_COSTS.end() as i64),
    ("etcd.token_ttl_ms", 0, 3650 * DAY_MS),
    ("etcd.progress_interval_ms", 100, HOUR_MS),
    ("etcd.keep_history_ms", 0, 3650 * DAY_MS),
    ("etcd.keep_revisions", 0, i64::MAX),
    ("raft.election_timeout_ms", 50, 60_000),
    ("raft.max_log_bytes", 128 * KIB, TIB),
    ("storage.segment_bytes", MIB, MAX_SEGMENT as i64),
    ("storage.snapshot_after_log_bytes", 64 * KIB, TIB),
    ("storage.snapshot_rate_bytes_per_s", 0, TIB),
    ("scrub.interval_ms", 0, 365 * 86_400_000),
    ("limits.max_key_bytes", 1, caps::KEY_BYTES as i64),
    ("limits.max_value_bytes", 1, caps::VALUE_BYTES as i64),
    ("limits.max_txn_ops", 1, caps::TXN_OPS as i64),
    // With its headers, a transaction must fit in a frame of 16 MiB.
    ("limits.max_txn_bytes", 1, 15 * MIB),
    ("limits.max_store_bytes", MIB, 1024 * TIB),
    ("limits.session_ttl_ms", 1000, 365 * DAY_MS),
    ("limits.max_leases", 1, caps::LEASES as i64),
    ("limits.max_lease_ttl_ms", 1000, 9_000_000_000_000),
    ("limits.max_connections", 1, 1_000_000),
    ("history.max_bytes", MIB, 1024 * TIB),
    ("upgrade.hold_level", 0, u32::MAX as i64),
    ("net.queue_bytes", 64 * KIB, TIB),
    ("net.connect_timeout_ms", 10, HOUR_MS),
    ("net.handshake_timeout_ms", 10, HOUR_MS),
    ("net.idle_timeout_ms", 100, HOUR_MS),
    ("supervision.max_restarts", 0, 1_000_000),
    ("supervision.window_s", 1, DAY_S),
    ("supervision.hang_timeout_ms", 100, HOUR_MS),
    ("healing.max_per_day", 1, 100),
    ("healing.compare_interval_ms", 1000, 24 * HOUR_MS),
    ("runtime.arbiters", 0, 64),
    ("mapreduce.slots", 0, 1024),
    ("mapreduce.memory_bytes", 16 * MIB, TIB),
    ("mapreduce.worker_timeout_ms", 1000, HOUR_MS),
    // Output must not expire while it is being collected.
    ("mapreduce.uncollected_ttl_s", 3600, 3650 * DAY_S),
    ("mapreduce.max_uncollected", 1, 100_000),
    ("requests.slow_ms", 1, DAY_MS),
    ("requests.large_bytes", 1, TIB),
    ("launcher.ready_timeout_s", 1, DAY_S),
    ("launcher.stop_timeout_s", 1, DAY_S),
    ("launcher.max_restarts", 0, 1_000_000),
    ("launcher.backoff_max_ms", 100, HOUR_MS),
];

/// Returns the minimum and maximum of an integer key.
pub(crate) fn range_of(path: &str) -> (i64, i64) {
    let (_, least, greatest) =
        RANGES.iter().find(|(key, ..)| *key == path).expect("the key must be an integer");
    (*least, *greatest)
}

/// Applies all rules. Keys that already have a problem are skipped. `values` are those of `config`, by name.
pub(super) fn check(config: &Config, values: Table, walk: &mut Walk<'_>) {
    let mut rules = Rules { config, values: Value::Table(values), walk };
    rules.ranges();
    rules.node_limits();
    rules.largest_change();
    rules.job_limits();
    rules.require("upgrade.hold_level", hold::check(config.upgrade.hold_level));
    rules.names();
    rules.nodes();
    rules.member();
    rules.etcd_urls();
    rules.etcd();
}

struct Rules<'a, 't> {
    config: &'a Config,
    values: Value,
    walk: &'a mut Walk<'t>,
}

impl Rules<'_, '_> {
    fn report(&mut self, path: &str, message: impl Into<String>) {
        if !self.walk.has_problem(path) {
            self.walk.report(path, message);
        }
    }

    /// Reports the problem that a check has found, if any.
    fn require(&mut self, path: &str, checked: Result<(), impl Into<String>>) {
        if let Err(message) = checked {
            self.report(path, message);
        }
    }

    fn number(&self, path: &str) -> i64 {
        let value = path.split('.').try_fold(&self.values, |value, key| value.get(key));
        value
            .and_then(Value::as_integer)
            .expect("the tables of rules name integer keys; a test compares them")
    }

    fn ranges(&mut self) {
        for &(path, least, greatest) in RANGES {
            let value = self.number(path);
            if value < least || value > greatest {
                self.report(path, format!("{value} is out of range; use a value from {least} to {greatest}"));
            }
        }
    }

    /// A node needs a minimum of disk and memory to work at all.
    fn node_limits(&mut self) {
        for (path, least) in [("node.max_disk_bytes", 16 * MIB), ("node.max_memory_bytes", 128 * MIB)] {
            let value = self.number(path);
            if 0 < value && value < least {
                self.report(path, format!("{value} is too small; use at least {least}, or 0 for no limit"));
            }
        }
    }

    /// The largest key and value must fit in a transaction.
    fn largest_change(&mut self) {
        let limits = &self.config.limits;
        let change = limits.max_key_bytes.saturating_add(limits.max_value_bytes);
        let txn = "limits.max_txn_bytes";
        let value = "limits.max_value_bytes";
        if limits.max_txn_bytes < change && !self.walk.has_problem(value) {
            let message = format!(
                "{txn} = {} must be at least max_key_bytes + max_value_bytes = {change}: otherwise the largest key \
                 and value cannot be written",
                limits.max_txn_bytes
            );
            // Blame the key that the user has set, not one with its default value.
            let is_set = |key: &str| self.walk.lines.contains_key(key);
            let blamed = if is_set(value) && !is_set(txn) { value } else { txn };
            self.report(blamed, message);
        }
    }

    /// The MapReduce coordinator keeps its jobs in the store, within the limits of a client.
    fn job_limits(&mut self) {
        for (key, least) in MIN_STORE_LIMITS {
            let path = format!("limits.{key}");
            let allowed = self.number(&path);
            if self.config.mapreduce.enabled && allowed < least {
                let message = format!(
                    "{allowed} is too small for mapreduce.enabled = true; jobs need at least {least}"
                );
                self.report(&path, message);
            }
        }
    }

    fn names(&mut self) {
        let id = &self.config.cluster.id;
        if id.is_empty() || !is_plain_name(id) {
            self.report("cluster.id", "must have 1 to 64 letters, digits, dots, dashes or underscores");
        }
        self.require("log.level", check_level(&self.config.log.level));
        if self.config.node.data_dir.as_os_str().is_empty() {
            self.report(
                "node.data_dir",
                format!("must not be empty; use a path such as \"data/node-{ID_PLACEHOLDER}\""),
            );
        }
    }

    fn port_name(&mut self, path: &str, name: &str) {
        if !is_plain_name(name) {
            self.report(path, "must have at most 64 letters, digits, dots, dashes or underscores");
        }
    }

    fn client_url(&mut self, path: &str, url: &str) {
        let example = url.replace(ID_PLACEHOLDER, "1").replace(HOST_PLACEHOLDER, "host");
        let address = example.strip_prefix("https://").or(example.strip_prefix("http://"));
        let is_valid =
            address.is_some_and(|address| !address.contains([',', '/']) && check_address(address).is_ok());
        if !url.is_empty() && !is_valid {
            self.report(path, "must be one URL with a port, such as \"https://etcd-{id}.example.org:2379\"");
        }
    }

    fn member(&mut self) {
        let member = &self.config.member;
        self.require("member.zone", check_zone(&member.zone));
        if member.name.len() > 255 {
            self.report("member.name", "must have at most 255 bytes");
        }
        if member.client_urls.len() > 16 {
            self.report("member.client_urls", "must have at most 16 URLs");
        }
        for (position, url) in member.client_urls.iter().enumerate() {
            if url.len() > 280 || !url.contains("://") {
                let message =
                    "must be a URL of at most 280 bytes, such as \"https://etcd-{id}.example.org:2379\"";
                self.report(&format!("member.client_urls[{position}]"), message);
            }
        }
    }

    fn etcd_urls(&mut self) {
        let etcd = &self.config.etcd;
        if !etcd.address.is_empty() && !etcd.listen_urls.is_empty() {
            self.report("etcd.listen_urls", "cannot be combined with etcd.address; add that to the list");
        }
        if !etcd.metrics_urls.is_empty() && self.config.etcd_address(NodeId(1)).is_none() {
            self.report("etcd.metrics_urls", "also needs etcd.address or etcd.listen_urls");
        }
        for (path, urls) in
            [("etcd.listen_urls", &etcd.listen_urls), ("etcd.metrics_urls", &etcd.metrics_urls)]
        {
            for (position, url) in urls.iter().enumerate() {
                let problem = match url.replace(ID_PLACEHOLDER, "1").split_once("://") {
                    Some(("https" | "unixs", _)) if etcd.certificate.as_os_str().is_empty() => {
                        "also needs etcd.certificate"
                    }
                    Some(("http" | "https", address)) if check_listening(address).is_ok() => continue,
                    Some(("unix" | "unixs", path)) if (1..=MAX_SOCKET_PATH).contains(&path.len()) => continue,
                    Some(("unix" | "unixs", _)) => "needs the path of a socket, with at most 107 bytes",
                    _ => "must be a URL with a port and no path, such as \"http://127.0.0.1:2379\"",
                };
                self.report(&format!("{path}[{position}]"), problem);
            }
        }
    }

    fn etcd(&mut self) {
        let etcd = &self.config.etcd;
        let address = self.config.etcd_address(NodeId(1));
        if etcd.listen_urls.is_empty()
            && let Some(Err(message)) = address.as_deref().map(check_listening)
        {
            self.report("etcd.address", message);
        }
        if etcd.keep_history_ms > 0 && etcd.keep_revisions > 0 {
            self.report("etcd.keep_revisions", "cannot be combined with etcd.keep_history_ms");
        }
        let version = &etcd.reported_version;
        let is_version =
            version.split('.').count() == 3 && version.split('.').all(|part| part.parse::<u16>().is_ok());
        if !version.is_empty() && !is_version {
            self.report("etcd.reported_version", "must be three numbers, such as \"3.5.24\"");
        }
        self.port_name("etcd.name", &etcd.name);
        self.client_url("etcd.client_url", &etcd.client_url);
        let mut addresses = BTreeSet::from([&etcd.address]);
        for (position, port) in etcd.ports.iter().enumerate() {
            let is_new_address = addresses.insert(&port.address);
            let path = format!("etcd.ports[{position}]");
            if port.name.is_empty() || port.address.is_empty() {
                self.report(&path, "needs a name and an address");
            } else if let Err(message) = check_listening(&port.address.replace(ID_PLACEHOLDER, "1")) {
                self.report(&format!("{path}.address"), message);
            } else if !is_new_address {
                self.report(&format!("{path}.address"), "is also the address of another port");
            }
            self.port_name(&format!("{path}.name"), &port.name);
            self.client_url(&format!("{path}.client_url"), &port.client_url);
        }
        let [certificate, key, authority] =
            [&etcd.certificate, &etcd.key, &etcd.client_authority].map(|path| !path.as_os_str().is_empty());
        for (path, is_set, needed, has_it) in [
            ("etcd.certificate", certificate, "etcd.key", key),
            ("etcd.key", key, "etcd.certificate", certificate),
            ("etcd.client_authority", authority, "etcd.certificate", certificate),
            ("etcd.trust_certificates", etcd.trust_certificates, "etcd.client_authority", authority),
        ] {
            if is_set && !has_it {
                self.report(path, format!("also needs {needed}"));
            }
        }
    }

    fn nodes(&mut self) {
        let nodes = &self.config.cluster.nodes;
        let join = &self.config.cluster.join;
        if nodes.is_empty() && join.is_empty() {
            self.report(
                "cluster.nodes",
                "no nodes; add a [[cluster.nodes]] table with an id and an address, or set cluster.join to the address \
                 of a running cluster",
            );
        }
        if !nodes.is_empty() && !join.is_empty() {
            self.report(
                "cluster.join",
                "cannot be combined with cluster.nodes: a node either founds a cluster or joins one",
            );
        }
        for (i, address) in join.iter().enumerate() {
            self.require(&format!("cluster.join[{i}]"), check_address(address));
        }
        let own = &self.config.node.address;
        if !own.is_empty() {
            self.require("node.address", check_address(own));
        }
        if let Some(Err(message)) = self.config.listen_address(NodeId(1)).as_deref().map(check_listening) {
            self.report("listen.address", message);
        }
        for (position, address) in self.config.further_addresses(NodeId(1)).enumerate() {
            self.require(&format!("listen.further_addresses[{position}]"), check_listening(&address));
        }
        if let Some(http) = self.config.http_address(NodeId(1)) {
            self.require("http.address", check_listening(&http));
        }
        let shared_http = |(id, address)| {
            let http = self.config.http_address(id).filter(|http| !http.ends_with(":0"))?;
            let all = self.config.addresses_at(id, address).chain(self.config.etcd_addresses(id));
            (all.filter(|other| *other == http).count() > 1).then_some(http)
        };
        // A node that joins has no ID yet.
        let joining = nodes.is_empty().then_some((NodeId(1), &own[..]));
        if let Some(http) =
            nodes.iter().map(|node| (node.id, &node.address[..])).chain(joining).find_map(shared_http)
        {
            self.report(
                "http.address",
                format!("the node already listens on \"{http}\"; choose another port"),
            );
        }
        for (i, node) in nodes.iter().enumerate() {
            let path = |key: &str| format!("cluster.nodes[{i}].{key}");
            if node.id.0 == 0 {
                self.report(&path("id"), "0 is out of range; node ids start at 1");
            }
            self.require(&path("address"), check_address(&node.address));
            self.require(&path("zone"), check_zone(&node.zone));
            if node.data_dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
                self.report(&path("data_dir"), "must not be empty; remove it to use node.data_dir");
            }
        }
        self.distinct_nodes();
    }

    /// Two nodes must not have the same id, address or data directory.
    fn distinct_nodes(&mut self) {
        let nodes = &self.config.cluster.nodes;
        // The position of the first node with each value.
        let mut ids = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        let mut dirs: BTreeMap<(Option<&str>, PathBuf), usize> = BTreeMap::new();
        for (i, node) in nodes.iter().enumerate() {
            let path = |key: &str| format!("cluster.nodes[{i}].{key}");
            let first = *ids.entry(node.id).or_insert(i);
            if first < i && node.id.0 != 0 {
                self.report(
                    &path("id"),
                    format!("{} is already used by cluster.nodes[{first}].id", node.id.0),
                );
            }
            // A node with a repeated ID has been reported.
            let first = *addresses.entry(&node.address).or_insert(i);
            if nodes[first].id != node.id && !node.address.is_empty() {
                let message =
                    format!("\"{}\" is already used by cluster.nodes[{first}].address", node.address);
                self.report(&path("address"), message);
            }
            let dir = node.data_dir.clone().unwrap_or_else(|| self.config.common_data_dir(node.id));
            let earlier = nodes[*dirs.entry((host(node), dir.clone())).or_insert(i)].id;
            if earlier != node.id {
                let both = format!("{earlier} and {} would share the data directory {dir:?}", node.id);
                match node.data_dir {
                    Some(_) => self.report(&path("data_dir"), both),
                    None => self.report("node.data_dir", format!("{both}; add {ID_PLACEHOLDER} to the path")),
                }
            }
        }
    }
}

fn is_plain_name(name: &str) -> bool {
    name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn host(node: &ClusterNode) -> Option<&str> {
    node.address.rsplit_once(':').map(|(host, _)| host)
}

/// Checks an address at which other nodes connect.
pub(crate) fn check_address(address: &str) -> Result<(), String> {
    check_listening(address)?;
    match address.rsplit_once(':') {
        Some(("0.0.0.0" | "[::]", _)) => Err(format!(
            "{address:?} stands for all interfaces, and other nodes cannot connect to it; \
             use the address of one interface, and set listen.address (or --listen) to listen on all"
        )),
        _ => Ok(()),
    }
}

/// Checks the form `host:port`. The host name is resolved only when it is used.
pub(crate) fn check_listening(address: &str) -> Result<(), String> {
    const FORM: &str = "write host:port, such as \"127.0.0.1:7101\"";
    if parse_endpoint(address)? == address {
        Ok(())
    } else {
        Err(format!("{address:?} has another form; {FORM}"))
    }
}

/// Checks log directives: a level or `target=level`, several separated by commas.
pub(crate) fn check_level(level: &str) -> Result<(), String> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    let known = |word: &str| LEVELS.contains(&word.to_ascii_lowercase().as_str());
    for directive in level.split(',').map(str::trim) {
        let word = directive.rsplit_once('=').map_or(directive, |(_, level)| level);
        if !known(word) {
            return Err(format!(
                "{word:?} is not a log level; use {}, or directives such as \"info,quorate::net=debug\"",
                LEVELS.join(", ")
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::text::defaults;

    #[test]
    fn every_integer_key_has_a_range_that_admits_its_default() {
        let mut expected = Vec::new();
        for (section, value) in &defaults() {
            for (key, value) in value.as_table().expect("sections are tables") {
                if let Some(default) = value.as_integer() {
                    expected.push((format!("{section}.{key}"), default));
                }
            }
        }
        assert_eq!(expected.len(), RANGES.len(), "one row for each integer key");
        for (path, default) in expected {
            let row =
                RANGES.iter().find(|row| row.0 == path).unwrap_or_else(|| panic!("no range for {path}"));
            assert!((row.1..=row.2).contains(&default), "the default of {path} is out of its own range");
        }
    }

    #[test]
    fn the_http_port_needs_its_own_address() {
        let parse = |port| {
            let text = format!(
                "[[cluster.nodes]]\nid = 2\naddress = 'localhost:7102'\n[http]\naddress = 'localhost:{port}'"
            );
            Config::parse(&text, "test")
        };
        assert!(parse("720{id}").is_ok());
        assert!(parse("710{id}").is_err_and(|problems| problems.to_string().contains("already listens")));
    }

    #[test]
    fn addresses_need_a_host_and_a_port() {
        for good in ["127.0.0.1:7101", "db-1.example.org:1", "localhost:65535", "[::1]:7101"] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for bad in
            ["", "localhost", ":7101", "a:0", "a:65536", "a:b", "::1:7101", "[x]:1", "a b:1", "0.0.0.0:1"]
        {
            assert!(check_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn log_levels_are_valid_alone_or_after_a_target() {
        for good in ["info", "OFF", "info,quorate::net=debug", "warn, quorate=trace"] {
            assert_eq!(check_level(good), Ok(()), "{good}");
        }
        for bad in ["", "verbose", "info,", "quorate=loud", "quorate"] {
            assert!(check_level(bad).is_err(), "{bad}");
        }
    }
}
