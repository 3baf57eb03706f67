//! Old data rises to the oldest feature level that nodes serve, through kills and without one of its nodes.

use std::fs;
use std::time::Duration;

use common::project_file;
use common::wait::{wait_until, with_details};
use quorate::internal::logic::features::{NEWEST, OLDEST};
use serde_json::Value;
use tokio::time::sleep;

use crate::replay::{Action, Replay, load};

/// A member of the group that has the system shard in both recordings.
const ABSENT: usize = 3;

macro_rules! test_releases {
    ($($test:ident: $commit:literal),*) => {$(
        #[tokio::test]
        async fn $test() {
            tokio::join!(rise($commit, "one-shard"), rise($commit, "shards"));
        }
    )*};
}

test_releases!(
    from_level_5: "d425237",
    from_level_6: "5d6c033",
    from_level_8: "64dbc58",
    from_level_10: "b8324ef",
    from_level_11_of_0_4_0: "2bb2aa3",
    from_level_11_of_0_5_0: "32633a6",
    from_level_12: "c3af60e"
);

async fn status(replay: &Replay<'_>) -> Value {
    serde_json::from_str(&replay.output("quorate status --json --timeout 2s").await).unwrap_or_default()
}

/// Whether the log of a node says that it has raised the level of the map.
fn has_raised(replay: &Replay<'_>) -> bool {
    let log = |node| fs::read_to_string(replay.dir.path().join(format!("n{node}.log"))).unwrap_or_default();
    (1..ABSENT).any(|node| log(node).contains("Raise"))
}

async fn rise(commit: &str, name: &str) {
    let recording = load(&project_file("tests/releases").join(commit), name);
    let start = recording.steps.iter().position(|step| matches!(step.action, Action::Start));
    let (before, after) = recording.steps.split_at(start.expect("the recording starts its nodes"));
    let [_, is_healthy, has_expired, has_all_keys, ..] = after else { panic!("{commit} lacks steps") };
    let mut replay = Replay::prepare(&recording).await;
    for step in before {
        replay.expect(step).await;
    }
    let start_others = |replay: &mut Replay<'_>, first| {
        let nodes = (first..=recording.addresses.len()).filter(|node| *node != ABSENT);
        nodes.for_each(|node| replay.start_node(node).expect("the program starts"));
    };

    // Without a majority, nothing rises, and the operator and the clients are told so.
    replay.start_node(1).expect("the program starts");
    let is_told = async || status(&replay).await["missing"].to_string().contains("risen from feature level");
    wait_until(with_details("the status to name the rise", || replay.logs()), is_told).await;
    if name == "one-shard" {
        let refusal =
            replay.output("quorate get expires --consistency stale --node 1 --timeout 2s --json").await;
        assert!(refusal.contains("before old data has risen"), "{commit}: {refusal}");
    }

    // The first kill follows the entry that raises the map, and the others hit the restarts and the shards' entries.
    start_others(&mut replay, 2);
    wait_until(with_details("the map to rise", || replay.logs()), async || has_raised(&replay)).await;
    for pause_ms in [0, 300, 900] {
        sleep(Duration::from_millis(pause_ms)).await;
        replay.kill().expect("the nodes are killed");
        start_others(&mut replay, 1);
    }
    replay.expect(has_expired).await;
    replay.expect(has_all_keys).await;
    assert_eq!(
        status(&replay).await["upgrade"]["level"],
        OLDEST,
        "{commit}: the absent node may have a hold"
    );

    replay.start_node(ABSENT).expect("the program starts");
    replay.expect(is_healthy).await;
    let has_settled = async || {
        let status = status(&replay).await;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let replicas = Vec::from_iter(nodes.flat_map(|node| node["status"]["shards"].as_array()).flatten());
        let mut has_settled = status["upgrade"]["level"] == NEWEST && status["missing"][0].is_null();
        for (one, other) in replicas.iter().flat_map(|one| replicas.iter().map(move |other| (one, other))) {
            if one["shard"] == other["shard"] {
                let is_same_index = one["applied"] == other["applied"];
                assert!(!is_same_index || one["hash"] == other["hash"], "{commit}: {one} {other}");
                has_settled &= is_same_index && one["hash"].as_str().is_some_and(|hash| !hash.is_empty());
            }
        }
        has_settled && replicas.len() >= recording.addresses.len()
    };
    wait_until(with_details("all replicas to apply the same entries", || replay.logs()), has_settled).await;
    for node in status(&replay).await["nodes"].as_array().expect("the status lists the nodes") {
        assert_eq!(node["integrity"]["heals"], 0, "{commit}: {node}");
    }
    replay.expect(has_all_keys).await;
}
