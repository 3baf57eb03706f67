//! Turns the flags into the configuration of a node, which the ordinary rules check.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::access;
use super::given::Given;
use super::tls::{self, SelfSigned};
use super::urls::{Url, Urls, texts_of};
use crate::logic::ids::NodeId;
use crate::maintenance::takeover::Places;
use crate::node::config::{Config, ID_PLACEHOLDER, ZONE_VARIABLE, range_of};
use crate::node::etcd;
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::RealFiles;
use crate::node::process::member::Bootstrap;

/// The environment variable with a file of settings for which etcd has no flags.
const SETTINGS_VARIABLE: &str = "QUORATE_ETCD_SETTINGS";
/// The environment variable with the version of etcd that the member reports, and its key.
const VERSION_VARIABLE: &str = "QUORATE_ETCD_VERSION";
const VERSION_KEY: &str = "etcd.reported_version";
const ZONE_KEY: &str = "member.zone";
/// What only the flags may say, because etcd must be able to take over again.
const SECTIONS_OF_FLAGS: [&str; 5] = ["cluster", "member", "listen", "security", "etcd"];

/// All that is needed to start a member.
pub(super) struct Member {
    pub(super) config: Config,
    pub(super) bootstrap: Bootstrap,
    pub(super) self_signed: Vec<SelfSigned>,
    pub(super) places: Places,
    /// What the [file of settings](settings_file) has contributed to `config`.
    pub(super) further_settings: Table,
}

pub(super) fn places_of(given: &Given) -> Result<Places, Failure> {
    let data_dir = given.text("data-dir").map_or_else(|| format!("{}.etcd", name_of(given)), str::to_owned);
    if data_dir.contains(ID_PLACEHOLDER) {
        return Err(given.invalid("data-dir", format!("it must not contain {ID_PLACEHOLDER}")));
    }
    // As in etcd, `~` is then an ordinary name.
    let data_dir = std::path::absolute(data_dir).map_err(|error| given.invalid("data-dir", error))?;
    let wal_dir = given.text("wal-dir").map(PathBuf::from);
    Ok(Places { own_dir: data_dir.join("quorate"), data_dir, wal_dir })
}

/// Returns the value for `etcd.reported_version`.
pub(super) fn wanted_version() -> String {
    std::env::var(VERSION_VARIABLE).unwrap_or_default()
}

fn name_of(given: &Given) -> &str {
    given.text("name").unwrap_or("default")
}

/// The keys of the configuration, each with the flag that it comes from.
struct Settings<'a> {
    given: &'a mut Given,
    table: Table,
    flags: BTreeMap<&'static str, &'static str>,
}

/// Changes no file.
pub(super) fn translate(given: &mut Given) -> Result<Member, Failure> {
    let name = name_of(given).to_owned();
    let places = places_of(given)?;
    let Places { data_dir, own_dir, .. } = &places;
    let has_data = data_dir.join("member").exists() || RealFiles(own_dir.clone()).read_map()?.is_some();
    given.treat_others(has_data)?;
    access::check_token_provider(given)?;

    let urls = Urls::read(given, &name)?;
    // The flags for the first start may be outdated or gone.
    let mut bootstrap = match urls.bootstrap(given, &name) {
        Err(_) if has_data => Bootstrap::default(),
        bootstrap => bootstrap?,
    };
    bootstrap.forces_new_cluster = given.is_on("force-new-cluster")?;
    let protocols = tls::protocols(given)?;
    let mut files = tls::Files { given, protocols, data_dir, self_signed: Vec::new() };
    let for_clients = [&urls.clients[..], &urls.metrics].concat();
    let clients = files.for_serving(&tls::CLIENTS, &for_clients)?;
    let peers = files.for_serving(&tls::PEERS, &urls.peers)?;
    let to_dial = if peers.is_none() { files.for_dialling(&urls.peers) } else { None };
    let self_signed = files.self_signed;

    let further_settings = further_settings()?;
    let mut settings = Settings { given, table: further_settings.clone(), flags: BTreeMap::new() };
    settings.set("member.name", "name", name);
    settings.set_path("node.data_dir", "data-dir", own_dir);
    settings.addresses(&urls);
    let (section, key) = settings.section("etcd.snapshot_format");
    section.entry(key).or_insert("etcd".into());
    let (section, key) = settings.section(VERSION_KEY);
    section.insert(key.to_owned(), wanted_version().into());
    let (section, key) = settings.section(ZONE_KEY);
    section.insert(key.to_owned(), std::env::var(ZONE_VARIABLE).unwrap_or_default().into());
    if let Some(files) = &clients {
        settings.set_path("etcd.certificate", "cert-file", &files.certificate);
        settings.set_path("etcd.key", "key-file", &files.key);
        if let Some(authority) = &files.authority {
            settings.set_path("etcd.client_authority", "trusted-ca-file", authority);
            settings.set("etcd.trust_certificates", "trusted-ca-file", true);
        }
    }
    settings.limits()?;
    settings.compaction()?;
    settings.log()?;
    let mut config = settings.check()?;
    config.cluster.join.clear();
    config.upgrade.read_environment()?;
    config.member.tls = peers;
    config.member.tls_to_dial = to_dial;
    config.etcd.tls_rules = clients.map(|files| files.rules).unwrap_or_default();
    config.etcd.http_rules = access::http_rules(given, &urls)?;
    config.etcd.ignores_common_names = !given.is_on("client-cert-auth")?;
    config.etcd.logins_end_trust = true;
    config.etcd.use_extends_tokens = access::use_extends_tokens(given);
    etcd::check(&config, NodeId(1))?;
    Ok(Member { config, bootstrap, self_signed, places, further_settings })
}

/// Returns the file with the settings for which etcd has no flags.
pub(super) fn settings_file() -> Option<PathBuf> {
    std::env::var_os(SETTINGS_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn further_settings() -> Result<Table, Failure> {
    let Some(path) = settings_file() else { return Ok(Table::new()) };
    let invalid = |problem: String| Failure::usage(format!("{SETTINGS_VARIABLE}: {problem}"));
    let table = Config::read(&path)?.parse::<Table>().map_err(|error| invalid(error.to_string()))?;
    match table.iter().find(|(name, value)| SECTIONS_OF_FLAGS.contains(&name.as_str()) || !value.is_table()) {
        Some((name, _)) => Err(invalid(format!(
            "it cannot set {name:?}; it may have all sections of a configuration but {}",
            SECTIONS_OF_FLAGS.join(", ")
        ))),
        None => Ok(table),
    }
}

impl Settings<'_> {
    fn section(&mut self, path: &'static str) -> (&mut Table, &'static str) {
        let (section, key) = path.split_once('.').expect("a key has a section");
        let section = self.table.entry(section).or_insert(Table::new().into());
        (section.as_table_mut().expect("the further settings have only sections"), key)
    }

    fn set(&mut self, path: &'static str, flag: &'static str, value: impl Into<Value>) {
        let (section, key) = self.section(path);
        section.insert(key.to_owned(), value.into());
        self.flags.insert(path, flag);
    }

    fn set_path(&mut self, path: &'static str, flag: &'static str, value: &Path) {
        self.set(path, flag, &*value.to_string_lossy());
    }

    /// Sets the nearest value that the key allows. etcd has wider ranges, and few use all that they ask for.
    fn set_within_range(&mut self, path: &'static str, flag: &'static str, value: i64) {
        let (least, greatest) = range_of(path);
        let allowed = value.clamp(least, greatest);
        if allowed != value {
            let origin = self.given.origin(flag);
            self.given
                .warnings
                .push(format!("{origin} is out of the range of {path}, which is set to {allowed}"));
        }
        self.set(path, flag, allowed);
    }

    fn addresses(&mut self, urls: &Urls) {
        let peers: Vec<String> = urls.peers.iter().map(Url::address).collect();
        self.set("listen.address", "listen-peer-urls", &*peers[0]);
        self.set("listen.further_addresses", "listen-peer-urls", peers[1..].to_vec());
        self.set("etcd.listen_urls", "listen-client-urls", texts_of(&urls.clients));
        self.set("etcd.metrics_urls", "listen-metrics-urls", texts_of(&urls.metrics));
        self.set("member.client_urls", "advertise-client-urls", texts_of(&urls.advertised_clients));
        // The URLs say what is exposed.
        self.set("security.insecure", "listen-client-urls", true);
        // The rules ask for other nodes. They are known only at the start.
        self.set("cluster.join", "initial-cluster", vec!["localhost:2380"]);
    }

    fn limits(&mut self) -> Result<(), Failure> {
        const TIMEOUT: &str = "raft.election_timeout_ms";
        let (section, key) = self.section(TIMEOUT);
        // Networks and disks of etcd are chosen for its default.
        section.entry(key).or_insert(1000.into());
        for (path, flag) in [
            (TIMEOUT, "election-timeout"),
            ("etcd.max_request_bytes", "max-request-bytes"),
            ("etcd.max_operations", "max-txn-ops"),
            ("limits.max_store_bytes", "quota-backend-bytes"),
        ] {
            match self.given.number(flag)? {
                None | Some(0) => {}
                Some(..0) if flag == "quota-backend-bytes" => self.set(path, flag, range_of(path).1),
                Some(..0) => return Err(self.given.invalid(flag, "it must not be negative")),
                Some(value) => self.set_within_range(path, flag, value),
            }
        }
        match self.given.number("bcrypt-cost")? {
            // etcd uses its default instead.
            None | Some(..4 | 32..) => {}
            Some(cost) => self.set("etcd.password_cost", "bcrypt-cost", cost),
        }
        match access::token_ttl(self.given)? {
            Some((flag, ttl_ms)) => self.set_within_range("etcd.token_ttl_ms", flag, ttl_ms),
            None => {
                let (section, key) = self.section("etcd.token_ttl_ms");
                section.entry(key).or_insert(access::DEFAULT_TOKEN_TTL_MS.into());
            }
        }
        // Replicas are always compared, so etcd's switches have nothing to turn on.
        for flag in ["compact-hash-check-time", "corrupt-check-time"] {
            if let Some(interval @ 1..) = self.given.milliseconds(flag)? {
                self.set_within_range("healing.compare_interval_ms", flag, interval);
            }
        }
        let flag = "watch-progress-notify-interval";
        if let Some(interval @ 1..) = self.given.milliseconds(flag)? {
            self.set_within_range("etcd.progress_interval_ms", flag, interval);
        }
        Ok(())
    }

    fn compaction(&mut self) -> Result<(), Failure> {
        const FLAG: &str = "auto-compaction-retention";
        let is_periodic = self.given.choice("auto-compaction-mode", &["periodic", "revision"])? == "periodic";
        let Some(text) = self.given.text(FLAG) else { return Ok(()) };
        let count = text.parse::<i64>().ok().filter(|count| *count >= 0);
        match (is_periodic, count) {
            (true, Some(hours)) => {
                self.set_within_range("etcd.keep_history_ms", FLAG, hours.saturating_mul(3_600_000))
            }
            (false, Some(revisions)) => self.set("etcd.keep_revisions", FLAG, revisions),
            (_, None) => {
                let ms = self.given.milliseconds(FLAG)?.unwrap_or_default();
                if is_periodic {
                    self.set_within_range("etcd.keep_history_ms", FLAG, ms);
                } else {
                    // etcd takes its nanoseconds for revisions.
                    let origin = self.given.origin(FLAG);
                    let warning =
                        format!("{origin} is a duration, but the mode is revision, so nothing is compacted");
                    self.given.warnings.push(warning);
                }
            }
        }
        Ok(())
    }

    fn log(&mut self) -> Result<(), Failure> {
        if self.given.text("log-level").is_some() {
            let levels = ["debug", "info", "warn", "error", "dpanic", "panic", "fatal"];
            let level = match self.given.choice("log-level", &levels)? {
                "dpanic" | "panic" | "fatal" => "error",
                // The libraries would log every frame.
                "debug" => "info,quorate=debug",
                level => level,
            };
            self.set("log.level", "log-level", level);
        } else if self.given.is_on("debug")? {
            self.set("log.level", "debug", "info,quorate=debug");
        }
        if self.given.choice("log-format", &["console", "json"])? == "json" {
            self.set("log.format", "log-format", "json");
        }
        // Quorate has one threshold, for the whole request. etcd's flag for whole requests comes last, so it wins.
        for flag in ["warning-apply-duration", "warning-unary-request-duration"] {
            if let Some(duration @ 1..) = self.given.milliseconds(flag)? {
                self.set_within_range("requests.slow_ms", flag, duration);
            }
        }
        Ok(())
    }

    /// Applies the rules of all configurations, and names the flag of each problem.
    fn check(self) -> Result<Config, Failure> {
        Config::parse(&self.table.to_string(), "").map_err(|found| {
            let lines = found.problems.iter().map(|problem| {
                let origin = match self.flags.get(problem.path.split('[').next().unwrap_or_default()) {
                    Some(flag) => self.given.origin(flag),
                    None if problem.path == VERSION_KEY => VERSION_VARIABLE.to_owned(),
                    None if problem.path == ZONE_KEY => ZONE_VARIABLE.to_owned(),
                    None => format!("{SETTINGS_VARIABLE}: {}", problem.path),
                };
                format!("{origin}: {}", problem.message)
            });
            Failure::usage(lines.collect::<Vec<_>>().join("\n"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_of(line: &str) -> Config {
        let words = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        translate(&mut Given::of_words(&words).expect("valid flags")).expect("a valid member").config
    }

    #[test]
    fn login_tokens_expire_as_in_etcd() {
        for (line, expected) in [
            ("", (300_000, true)),
            ("--auth-token-ttl 7", (7000, true)),
            ("--auth-token jwt,priv-key=key", (300_000, false)),
        ] {
            let etcd = config_of(line).etcd;
            assert_eq!((etcd.token_ttl_ms, etcd.use_extends_tokens), expected, "{line}");
        }
    }

    #[test]
    fn a_peer_url_needs_a_user_unless_a_client_url_would_serve_its_callers() {
        for (clients, peer, needs_user) in [
            ("http://127.0.0.1:2379", "127.0.0.1", false),
            ("http://127.0.0.1:2379,http://192.0.2.1:2379", "192.0.2.1", false),
            ("http://0.0.0.0:2379", "127.0.0.1", false),
            ("http://127.0.0.1:2379", "192.0.2.1", true),
            ("http://127.0.0.1:2379 --listen-metrics-urls http://0.0.0.0:2381", "0.0.0.0", true),
            ("unix://etcd.sock:0", "127.0.0.1", true),
            ("https://192.0.2.1:2379 --auto-tls", "192.0.2.1", true),
        ] {
            let line = format!(
                "--listen-peer-urls http://{peer}:2380 --advertise-client-urls http://a:2379 \
                 --listen-client-urls {clients}"
            );
            assert_eq!(etcd::peer_urls_need_user(&config_of(&line), NodeId(1)), needs_user, "{line}");
        }
    }
}
