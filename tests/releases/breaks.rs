//! What the changelog lists as broken since 0.8.0. The recordings stay as they are, so their tests leave these out.

use std::time::Duration;

use actix_supervision::{Child, Registry, Strategy, Tree};
use common::{Cluster, feed, quorate};
use quorate::Error;
use quorate::client::{Op, Range, Select};
use quorate::logic::mapreduce::job::{Function, Job};
use quorate::node::config::{Config, HttpApi};
use serde_json::{Value, json};

/// Words that a command no longer accepts.
pub const REMOVED_WORDS: [(&str, &str); 1] = [("batch", "--syntax auto")];

/// Options that no longer have their default.
pub const REMOVED_DEFAULTS: [(&str, &str); 1] = [("import", "--idle")];

/// Follows the changelog's steps for a recorded command, so that it does what it did.
pub fn upgrade_command(line: &mut String) {
    for (old, new) in [
        ("quorate range", "quorate range --locks"),
        ("quorate watch", "quorate watch --locks"),
        // These times are after the last file of a follower that has left no evidence of idle time.
        (" --at 2027-01-05T08:23:09.368+00:00", ""),
        (" --at 2027-01-08T21:40:11.174+00:00", ""),
        (" --backup backups/ --at now", " --backup backups/"),
        ("restore backups/ --at", "restore backups/ --old-users --at"),
        (" - --timeout 120s ", " --timeout 120s -- - "),
    ] {
        *line = line.replace(old, new);
    }
    if !line.contains("--prefix") && !line.contains("--match") {
        *line = line.replace("quorate restore ", "quorate restore --old-ttls ");
    }
}

/// Follows the changelog's step for a recorded configuration, so that `/keys` answers.
pub fn upgrade_config(lines: &[String]) -> String {
    let text = lines.join("\n");
    if text.contains("\napi = ") { text } else { text.replace("[http]", "[http]\napi = \"read\"") }
}

/// Cuts the cursors in today's output at the `@`, as the changelog says.
pub fn cut_cursors(output: &str) -> String {
    let cursor = regex::Regex::new(r"(\d:\d+(\+\d+)?)@[0-9a-f]{8}\b").expect("it is valid");
    cursor.replace_all(output, "$1").into_owned()
}

/// Adds the quotes that CSV output now has around an escaped formula.
pub fn quote_formulas(line: &mut String) {
    if let Some((cell, rest)) = line.split_once(',').filter(|_| line.starts_with("'=")) {
        *line = format!("\"{cell}\",{rest}");
    }
}

/// Removes the fields that releases up to 0.8.0 have added to their output for older programs.
pub fn remove_old_fields(line: &mut String) {
    let Ok(recorded) = serde_json::from_str::<Value>(line) else { return };
    let mut value = recorded.clone();
    remove_from(&mut value);
    if value != recorded {
        *line = value.to_string();
    }
}

fn remove_from(value: &mut Value) {
    /// Each old field, after a field that tells its object from others with a field of that name.
    const OLD: [(&str, &str); 11] = [
        ("key", "key_hex"),
        ("value", "value_hex"),
        ("deleted", "existed"),
        ("shards_without_leader", "groups_without_leader"),
        ("shards", "groups"),
        ("map", "map_tasks"),
        ("map", "reduce_tasks"),
        ("map", "failed_attempts"),
        ("map", "skipped"),
        ("tenths", "threads"),
        ("log_bytes", "allows_exact_encoding"),
    ];
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(remove_from),
        Value::Object(fields) => {
            for (beside, old) in OLD {
                if fields.contains_key(beside) {
                    fields.remove(old);
                }
            }
            fields.values_mut().for_each(remove_from);
        }
        _ => {}
    }
}

#[test]
fn a_batch_that_is_not_quoted_as_in_a_shell_is_refused_until_it_is() {
    let cluster = Cluster::start(1, "");
    let batch = |lines: &str| {
        feed(&mut quorate(&cluster.addresses, &["batch", "--json", "--timeout", "60s"]), lines.as_bytes())
    };
    for old in ["put name O'Brien", "put name Ann version=0"] {
        let (code, error, _) = batch(&format!("put first 1\n{old}"));
        assert!(code == Some(2) && error.contains("line 2"), "{code:?}: {error}");
    }
    let (_, output, errors) = batch("cas first 0 1\nput name \"O'Brien\"\nget name\ndel name");
    let output: Value = serde_json::from_str(&output).expect(&errors);
    assert_eq!(output["results"][0], json!({"version": 1}));
    assert_eq!(output["results"][2]["record"]["value"], "O'Brien");
    assert_eq!(output["results"][3], json!({"deleted": true}));
}

#[test]
fn text_that_would_be_stored_wrongly_is_refused_until_it_is_quoted() {
    let cluster = Cluster::start(1, "");
    let batch =
        |line: &str| feed(&mut quorate(&cluster.addresses, &["batch", "--timeout", "60s"]), line.as_bytes());
    for text in [r#"{"a":1}"#, "Issue #12", r"C:\temp\new"] {
        assert_eq!(batch(&format!("put k {text}")).0, Some(2), "{text}");
        assert_eq!(batch(&format!("put k '{text}'")).0, Some(0), "{text}");
        assert_eq!(cluster.run(&["get", "k"]).1, text);
    }
    for text in ["-", concat!("@", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")] {
        let (code, _, errors) = cluster.run(&["put", "k", text]);
        assert!(code == Some(2) && errors.contains("write -- before it"), "{code:?}: {errors}");
        assert_eq!(common::run(&mut quorate(&cluster.addresses, &["put", "k", "--", text])).0, Some(0));
        assert_eq!(cluster.run(&["get", "k"]).1, text);
    }

    let if_absent = |rest: &str| {
        let txn =
            r#""compare": [{"key": "k", "target": {"version": 0}}], "then": [{"delete": {"key": "k"}}]"#;
        batch(&format!("put other 1\n{{\"txn\": {{{txn}{rest}}}}}")).0
    };
    assert_eq!((if_absent(""), cluster.run(&["get", "other"]).0), (Some(1), Some(1)));
    assert_eq!(
        (if_absent(r#", "else": [{"get": {"key": "k"}}]"#), cluster.run(&["get", "other"]).0),
        (Some(0), Some(0))
    );
}

#[test]
fn settings_of_the_first_release_are_refused_until_they_are_renamed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let load = |text: &str| {
        let file = dir.path().join("cluster.toml");
        let node = "[[cluster.nodes]]\nid = 1\naddress = '127.0.0.1:7101'\n";
        std::fs::write(&file, format!("{node}{text}")).expect("it is written");
        Config::load(&file)
    };
    let old = "[raft]\nelection_timeout_min_ms = 700\nheartbeat_ms = 50\n[limits]\nmax_batch_changes = 9\n";
    let problems = load(old).expect_err("the keys are unknown").to_string();
    for key in ["raft.election_timeout_min_ms", "raft.heartbeat_ms", "limits.max_batch_changes"] {
        assert!(problems.contains(key), "{problems}");
    }
    let config = load("[raft]\nelection_timeout_ms = 700\n[limits]\nmax_txn_ops = 9\n").expect("it is valid");
    assert_eq!((config.raft.election_timeout_ms, config.limits.max_txn_ops), (700, 9));
}

#[test]
fn the_section_http_has_all_its_keys() {
    let text = "[[cluster.nodes]]\nid = 1\naddress = '127.0.0.1:7101'\n[http]\naddress = '127.0.0.1:7201'\n\
                api = 'read'\nhosts = ['db']\n";
    let http = Config::parse(text, "test").expect("it is valid").http;
    assert_eq!((http.api, http.hosts), (HttpApi::Read, vec!["db".to_owned()]));
}

#[tokio::test]
async fn reads_and_transactions_tell_that_the_history_lacks_a_revision() {
    let cluster = Cluster::start(1, "");
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    client.put("key", "value").await.expect("it is written");
    let select = Op::Select(Box::new(Select { at: 1000, ..Range::prefix("key").into() }));
    let errors = [
        client.get_at("key", 1000).await.expect_err("it is in the future"),
        client.read(select.clone()).await.expect_err("it is in the future"),
        client.batch(vec![Op::put("key", "later"), select]).await.expect_err("it is in the future"),
    ];
    for error in errors {
        assert!(
            matches!(error, Error::FutureRevision { asked: 1000, .. }) && error.is_history_lost(),
            "{error:?}"
        );
    }
    assert!(!Error::Maybe.is_history_lost());
}

#[test]
fn a_job_is_completed_from_its_constructor_and_has_no_option_in_its_environment() {
    let cat = || Function::command("cat");
    let mut job = Job { reducers: Some(2), ..Job::new("cat", vec!["in".to_owned()], cat(), cat(), "out") };
    job.repeat_header();
    assert_eq!((job.check(), job.environment.len()), (Ok(()), 0));
    job.environment.push(("QUORATE_MR_OPTION_HEADER".to_owned(), "1".to_owned()));
    assert!(job.check().is_err_and(|error| error.contains("QUORATE_MR_OPTION_HEADER is reserved")));
}

#[actix::test]
async fn a_supervisor_becomes_a_tree_of_the_crate() {
    struct Idle;

    impl actix::Actor for Idle {
        type Context = actix::Context<Self>;
    }

    let (registry, limit) = (Registry::new(1), Duration::from_secs(600));
    let tree = Tree::new("root").strategy(Strategy::OneForAll).start_timeout(limit).hang_timeout(limit);
    let app = tree.child(Child::new("idle", |_| Idle)).start_in(&registry);
    app.ready().await.expect("it starts");
    assert_eq!(registry.actors(), ["root/idle"]);
    registry.block("root/idle", Duration::ZERO).expect("it runs");
}
