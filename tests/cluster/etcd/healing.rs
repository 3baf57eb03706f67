//! Members that heal under `quorate etcd`, and the alarm CORRUPT.

use common::wait::{wait_for, wait_until};
use serde_json::{Value, json};

use super::client::{Etcd, put, range};
use super::members::{Member, list};
use crate::healing::{roll_back, save_volume};

const HEALED: &str = "this node has healed";

async fn start() -> [Member; 3] {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    one.start(&[&two, &three], "new");
    two.start(&[&one, &three], "new");
    three.start(&[&one, &two], "new");
    for member in [&one, &two, &three] {
        let etcd = member.etcd().await;
        let is_described = |member: &Value| member["clientURLs"].is_array();
        wait_until("all members", async || list(&etcd).await.iter().all(is_described)).await;
    }
    [one, two, three]
}

async fn ids(etcd: &Etcd) -> [Value; 2] {
    let answer = etcd.call("kv/range", range("kept", "")).await;
    ["cluster_id", "member_id"].map(|id| answer["header"][id].clone())
}

#[tokio::test]
async fn an_emptied_member_returns_with_the_same_ids_in_either_state() {
    let [mut one, mut two, mut three] = start().await;
    one.etcd().await.call("kv/put", put("kept", "")).await;
    for state in ["new", "existing"] {
        let before = ids(&one.etcd().await).await;
        one.kill();
        std::fs::remove_dir_all(one.data()).expect("deleted");
        one.start(&[&two, &three], state);
        one.logs(HEALED).await;
        one.wait_for_vote(3).await;
        assert_eq!(ids(&one.etcd().await).await, before);
        std::mem::swap(&mut one, &mut two);
    }
    three.kill();
    assert_eq!(one.etcd().await.keys(range("kept", "")).await, ["kept"]);
}

#[tokio::test]
async fn a_member_with_other_data_heals_and_leaves_an_alarm() {
    let [mut witness, mut restored, mut absent] = start().await;
    let [_, witness_id] = ids(&witness.etcd().await).await;
    for member in [&mut witness, &mut restored, &mut absent] {
        member.kill();
    }
    save_volume(&restored.data());
    witness.start(&[&restored, &absent], "new");
    restored.start(&[&witness, &absent], "new");
    for _ in 0..3 {
        witness.etcd().await.call("kv/put", put("lost", "")).await;
    }
    witness.kill();
    restored.kill();
    roll_back(&restored.data());
    // With further restarts, the term of the majority is at least that of the witness.
    for _ in 0..3 {
        restored.kill();
        absent.kill();
        restored.start(&[&witness, &absent], "new");
        absent.start(&[&witness, &restored], "new");
        absent.etcd().await.call("kv/put", put("other", "")).await;
    }

    witness.start(&[&restored, &absent], "new");
    witness.logs(HEALED).await;
    let etcd = witness.etcd().await;
    assert_eq!(etcd.keys(range("a", "z")).await, ["other"]);
    let alarms = async || etcd.call("maintenance/alarm", json!({})).await["alarms"].as_array().cloned();
    assert_eq!(wait_for("the alarm", alarms).await, [json!({"memberID": witness_id, "alarm": "CORRUPT"})]);
    let mut kept = std::fs::read_dir(witness.data().join("quorate/set-aside")).expect("the old files");
    let name = kept.next().expect("a folder").expect("an entry").file_name();
    assert!(name.to_string_lossy().starts_with("diverged-"), "{name:?}");
    let mut salvage = common::quorate(&[], &["salvage", "--json"]);
    salvage.arg(witness.data().join("saved.db")).arg(witness.data().join("quorate/set-aside").join(name));
    let (_, output, error) = common::run(&mut salvage);
    assert!(output.contains(r#""format":"etcd""#), "{output} {error}");

    etcd.call(
        "maintenance/alarm",
        json!({"action": "DEACTIVATE", "memberID": witness_id, "alarm": "CORRUPT"}),
    )
    .await;
    assert_eq!(alarms().await, None);
}
