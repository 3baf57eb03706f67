//! What `del --prefix` and `status` say about a large deletion, and its undo.

use std::process::Command;

use common::{Cluster, binary, run};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

/// Runs a script in which `quorate` calls the cluster. Returns its standard output and its standard error.
#[track_caller]
fn shell(cluster: &Cluster, script: &str) -> (String, String) {
    let mut command = Command::new("bash");
    command.arg("-ec").arg(format!("quorate() {{ \"$QUORATE\" --timeout 60s \"$@\"; }}\n{script}"));
    command.env("QUORATE", binary()).env("QUORATE_ENDPOINTS", cluster.addresses.join(","));
    let (code, stdout, stderr) = run(&mut command);
    assert_eq!(code, Some(0), "{script}\n{stdout}{stderr}");
    (stdout, stderr)
}

fn json_of(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&shell(cluster, &format!("{line} --json")).0).expect("JSON")
}

fn fill(cluster: &Cluster, keys: usize) {
    shell(cluster, &format!("seq -f 'put app/%07g {}' {keys} | quorate batch --no-atomic -", "v".repeat(60)));
}

#[test]
fn a_deletion_that_exceeds_the_history_says_how_long_it_stays_and_is_undone() {
    let cluster = Cluster::launch(2, &[1], "[history]\nmax_bytes = 1048576\n", |_| {});
    fill(&cluster, 10);
    assert_eq!(json_of(&cluster, "quorate del --prefix app/"), json!({"deleted_range": 10}));
    assert!(!shell(&cluster, "quorate status").0.contains("deletion"));

    fill(&cluster, 40_000);
    let (stdout, stderr) = shell(&cluster, "quorate del --prefix app/");
    assert_eq!(stdout, "deleted 40000 keys\n");
    assert!(stderr.starts_with("The history keeps this deletion for 1h0"), "{stderr}");
    let status = shell(&cluster, "quorate status").0;
    assert!(status.contains("\nlarge deletion: 7.6 MiB in 2 shards, in requests from "), "{status}");
    assert!(json_of(&cluster, "quorate status")["undoable_ms"].as_u64() > Some(HOUR_MS / 2));

    let undo = stderr.lines().last().expect("the command");
    let (_, warnings) = shell(&cluster, &format!("{undo} --yes"));
    assert!(!warnings.contains("warning"), "{warnings}");
    assert_eq!(shell(&cluster, "quorate range --prefix app/ --count").0, "40000\n");
    assert_eq!(json_of(&cluster, "quorate del --prefix app/"), json!({"deleted_range": 40_000}));
}

#[test]
fn a_full_store_promises_nothing() {
    let cluster = Cluster::launch(
        1,
        &[1],
        "[history]\nmax_bytes = 1048576\n[limits]\nmax_store_bytes = 2097152\n",
        |_| {},
    );
    fill(&cluster, 10_000);
    let (_, stderr) = shell(&cluster, "quorate del --prefix app/");
    assert!(stderr.starts_with("warning: the history has ") && !stderr.contains("keeps"), "{stderr}");
    assert!(!shell(&cluster, "quorate status").0.contains("keeps"));
}
