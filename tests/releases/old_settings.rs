//! Configuration files of release c8b55f2.

use common::{Cluster, project_file};
use quorate::node::config::Config;
use serde_json::{Value, json};

const NODE: &str = "[[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n";

fn old_file(name: &str) -> Config {
    Config::load(&project_file(&format!("tests/releases/c8b55f2/config/{name}"))).expect("it is valid")
}

fn parse(text: &str) -> Config {
    Config::parse(&format!("{text}\n{NODE}"), "test").unwrap_or_else(|problems| panic!("{problems}"))
}

fn problems(text: &str) -> String {
    Config::parse(&format!("{text}\n{NODE}"), "test").expect_err("it is invalid").to_string()
}

#[test]
fn the_example_files_keep_their_meaning() {
    let mut local = Config::local();
    local.http.address.clear();
    assert_eq!(old_file("local.toml"), local);

    let mut chaos = local.clone();
    chaos.chaos.enabled = true;
    assert_eq!(old_file("chaos.toml"), chaos);

    let mut single = local.clone();
    single.cluster.id = "single".into();
    single.cluster.nodes.truncate(1);
    assert_eq!(old_file("single.toml"), single);

    let mut machines = local;
    machines.cluster.id = "production".into();
    machines.cluster.nodes.iter_mut().for_each(|node| node.address = format!("10.0.0.{}:7101", node.id.0));
    machines.node.data_dir = "/var/lib/quorate".into();
    machines.log.format = quorate::node::config::LogFormat::Json;
    assert_eq!(old_file("cluster/three-machines.toml"), machines);
}

#[test]
fn the_reference_gives_the_defaults_and_one_warning() {
    let old = old_file("reference.toml");
    let mut expected = Config { warnings: old.warnings.clone(), ..Config::default() };
    expected.cluster.nodes = old.cluster.nodes.clone();
    expected.raft.max_log_bytes = 512 << 20;
    expected.runtime.arbiters = 1;
    expected.limits.max_connections = 1024;
    assert_eq!(old, expected);
    let [warning] = &old.warnings[..] else { panic!("{:?}", old.warnings) };
    let (_, keys) = warning.split_once("can be removed: ").expect("a list");
    assert_eq!(keys.split(", ").count(), 27, "{warning}");
    assert!(keys.starts_with("raft.heartbeat_ms, ") && keys.ends_with(", launcher.stable_s"), "{warning}");
}

#[test]
fn renamed_settings_are_translated() {
    for (old, new) in [
        ("cluster.groups = 1", ""),
        ("raft = { election_timeout_min_ms = 0x400 }", "raft.election_timeout_ms = 1024"),
        ("limits.max_batch_changes = 7", "limits.max_txn_ops = 7"),
        ("limits.max_batch_bytes = 4_000_000", "limits.max_txn_bytes = 4_000_000"),
        ("limits = { max_sessions = 5, max_leases = 7 }", "limits.max_leases = 12"),
        ("limits.max_sessions = 5", "limits.max_leases = 100_005"),
        ("limits.max_sessions = 1_048_576", "limits.max_leases = 1_048_576"),
    ] {
        assert_eq!(parse(old), parse(new), "{old}");
    }
}

#[test]
fn settings_with_another_effect_are_named_in_the_warning() {
    for (old, new, named) in [
        ("cluster.groups = 3", "", "the keys of group 2 now begin with _quorate-group-2/"),
        ("raft.election_timeout_min_ms = 20", "raft.election_timeout_ms = 50", "election_timeout_ms is 50"),
        ("launcher = { backoff_min_ms = 1, backoff_max_ms = 5 }", "launcher.backoff_max_ms = 100", "is 100"),
        (
            "limits = { max_batch_changes = 7, max_txn_ops = 8 }",
            "limits.max_txn_ops = 8",
            "max_batch_changes",
        ),
    ] {
        let mut config = parse(old);
        let warnings = std::mem::take(&mut config.warnings);
        assert_eq!(config, parse(new), "{old}");
        assert!(matches!(&warnings[..], [warning] if warning.contains(named)), "{old}: {warnings:?}");
    }
}

#[test]
fn mistakes_are_still_errors() {
    for (text, expected) in [
        ("[raft]\nheartbeat_ms = 60\nheartbeet_ms = 60", "raft.heartbeet_ms (line 3): unknown key"),
        ("[net]\nheartbeat_ms = 60", "net.heartbeat_ms (line 2): unknown key"),
        ("[raft]\nheartbeat_ms = -1", "raft.heartbeat_ms (line 2): "),
        ("[limits]\n\nmax_batch_changes = 0", "limits.max_txn_ops (line 3): 0 is out of range"),
        ("limits.max_batch_bytes = 1", "limits.max_txn_bytes (line 1): limits.max_txn_bytes = 1 must"),
        ("launcher.backoff_max_ms = 5", "launcher.backoff_max_ms (line 1): 5 is out of range"),
    ] {
        let found = problems(text);
        assert!(found.starts_with(&format!("configuration test: {expected}")), "{found}");
    }
}

#[test]
fn config_check_warns_once() {
    let file = project_file("tests/releases/c8b55f2/config/reference.toml");
    let (code, stdout, stderr) = common::run(common::quorate(&[], &["config", "check"]).arg(&file));
    assert_eq!((code, stderr.lines().count()), (Some(0), 1), "{stdout}{stderr}");
    assert!(stderr.starts_with("warning: ") && stderr.contains("net.ping_ms"), "{stderr}");

    let (code, stdout, stderr) = common::run(common::quorate(&[], &["config", "check", "--json"]).arg(&file));
    let value: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!((code, &*stderr, &value["ok"], &value["groups"]), (Some(0), "", &json!(true), &json!(1)));
    assert_eq!(value["warnings"].as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn up_and_node_warn_once() {
    let old = "[raft]\nheartbeat_ms = 60\n[net]\nping_ms = 900\n[storage]\nsegment_bytes = 1048576\n";
    for cluster in [Cluster::start(2, old), Cluster::start_without_launcher(1, old).await] {
        let log = cluster.log();
        let warnings: Vec<&str> = log.lines().filter(|line| line.contains("raft.heartbeat_ms")).collect();
        assert!(matches!(warnings[..], [warning] if warning.contains("net.ping_ms")), "{log}");
    }
}
