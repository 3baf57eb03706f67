//! What `del --prefix` and `status` say about a large deletion, and its undo.

use common::shell::bash;
use common::{Cluster, Shell};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

fn json_of(shell: &Shell, line: &str) -> Value {
    serde_json::from_str(&shell.run(&format!("{line} --json"))).expect("JSON")
}

fn fill(shell: &Shell, keys: usize) {
    shell.run(&format!("seq -f 'put app/%07g {}' {keys} | quorate batch --no-atomic -", "v".repeat(60)));
}

#[test]
fn a_deletion_that_exceeds_the_history_says_how_long_it_stays_and_is_undone() {
    let cluster = Cluster::launch(2, &[1], "[history]\nmax_bytes = 1048576\n", |_| {});
    let shell = Shell::new(bash).calling(&cluster.addresses);
    fill(&shell, 10);
    assert_eq!(json_of(&shell, "quorate del --prefix app/"), json!({"deleted_range": 10}));
    assert!(!shell.run("quorate status").contains("deletion"));

    fill(&shell, 40_000);
    let (stdout, stderr) = shell.outputs("quorate del --prefix app/");
    assert_eq!(stdout, "deleted 40000 keys\n");
    assert!(stderr.starts_with("The history keeps this deletion for 1h0"), "{stderr}");
    let status = shell.run("quorate status");
    assert!(status.contains("\nlarge deletion: 7.6 MiB in 2 shards, in requests from "), "{status}");
    assert!(json_of(&shell, "quorate status")["undoable_ms"].as_u64() > Some(HOUR_MS / 2));

    let undo = stderr.lines().last().expect("the command");
    let (_, warnings) = shell.outputs(&format!("{undo} --yes"));
    assert!(!warnings.contains("warning"), "{warnings}");
    assert_eq!(shell.run("quorate range --prefix app/ --count"), "40000\n");
    assert_eq!(json_of(&shell, "quorate del --prefix app/"), json!({"deleted_range": 40_000}));
}

#[test]
fn a_full_store_promises_nothing() {
    let cluster = Cluster::launch(
        1,
        &[1],
        "[history]\nmax_bytes = 1048576\n[limits]\nmax_store_bytes = 2097152\n",
        |_| {},
    );
    let shell = Shell::new(bash).calling(&cluster.addresses);
    fill(&shell, 10_000);
    let (_, stderr) = shell.outputs("quorate del --prefix app/");
    assert!(stderr.starts_with("warning: the history has ") && !stderr.contains("keeps"), "{stderr}");
    assert!(!shell.run("quorate status").contains("keeps"));
}
