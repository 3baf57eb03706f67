//! Members that have lost their disks or their majority.

use std::process::Command;

use serde_json::json;

use super::client::{Etcd, number, put, range, with};
use super::members::{Member, add, list};

const FORCE: &str = "--force-new-cluster";

#[tokio::test]
async fn empty_members_create_no_cluster_once_they_have_met_another() {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    // As after a takeover, the flags of the others do not give the name of this cluster.
    one.start(&[], "new");
    one.etcd().await.call("kv/put", put("kept", "")).await;
    two.start(&[&one, &three], "new");
    two.logs("creates no cluster, because another one has answered").await;
    one.kill();
    // This one has not met it, and must not count the other for its majority.
    three.start(&[&one, &two], "new");
    three.logs("link up").await;
    let etcd = Etcd::connect(three.client_address()).await;
    assert_eq!(etcd.try_call("kv/put", put("a", "")).await, Err("etcdserver: no leader".to_owned()));
}

#[tokio::test]
async fn a_forced_member_goes_on_alone_and_keeps_new_members_if_the_flag_stays() {
    let [mut one, mut two, mut three, mut four] = ["one", "two", "three", "four"].map(Member::new);
    one.start(&[&two, &three], "new");
    two.start(&[&one, &three], "new");
    three.start(&[&one, &two], "new");
    for member in [&two, &three] {
        member.etcd().await;
    }
    let etcd = one.etcd().await;
    let before = number(&etcd.call("kv/put", put("kept", "")).await["header"]["revision"]);
    // The hash waits for the replica of this member.
    assert_eq!(number(&etcd.call("maintenance/hashkv", json!({})).await["hash_revision"]), before);

    one.kill();
    one.flags.push(FORCE.to_owned());
    one.start(&[&two, &three], "new");
    assert!(one.exit().await.contains("are a majority"), "the others still run");

    two.kill();
    three.kill();
    one.start(&[&two, &three], "new");
    let etcd = one.etcd().await;
    assert_eq!(etcd.keys(range("kept", "")).await, ["kept"]);
    let listed = &etcd.call("kv/range", range("kept", "")).await["header"]["revision"];
    let mut watch = etcd.watch(with(range("\0", "\0"), json!({"start_revision": listed}))).await;
    let after = number(&etcd.call("kv/put", put("new", "")).await["header"]["revision"]);
    assert_eq!(number(&watch.events(1).await[0]["kv"]["mod_revision"]), after);
    assert!(after > before + 1_000_000_000 && after < 100_000_000_000_000, "{after}");
    assert_eq!(list(&etcd).await.len(), 1);

    // A template gives the flag to the new member, too.
    add(&etcd, &four, false).await;
    four.flags.push(FORCE.to_owned());
    four.start(&[&one], "existing");
    four.wait_for_vote(2).await;
    one.kill();
    four.kill();
    one.start(&[&four], "new");
    four.start(&[&one], "existing");
    for member in [&one, &four] {
        member.logs("--force-new-cluster is ignored").await;
        assert_eq!(list(&member.etcd().await).await.len(), 2);
    }

    // A start without the flag arms it again.
    one.kill();
    one.flags.clear();
    one.start(&[&four], "new");
    one.etcd().await;
    one.kill();
    four.kill();
    one.flags.push(FORCE.to_owned());
    one.start(&[&four], "new");
    let again = number(&one.etcd().await.call("kv/put", put("new", "")).await["header"]["revision"]);
    assert!(again > after + 1_000_000_000 && again < 100_000_000_000_000, "{again}");
}

#[tokio::test]
async fn a_recovered_copy_raises_alarms_and_stops_no_member_of_the_original() {
    let [mut one, mut two, mut three, mut drill] = ["one", "two", "three", "drill"].map(Member::new);
    one.start(&[&two, &three], "new");
    two.start(&[&one, &three], "new");
    three.start(&[&one, &two], "new");
    for member in [&one, &two, &three] {
        member.etcd().await;
        member.wait_for_vote(3).await;
    }
    // A recovery is refused while it can reach the others.
    for member in [&mut one, &mut two, &mut three] {
        member.kill();
    }
    assert!(
        Command::new("cp").arg("-a").args([one.data(), drill.data()]).status().expect("it runs").success()
    );
    drill.flags.push(FORCE.to_owned());
    drill.start(&[], "new");
    drill.etcd().await;
    drill.kill();

    // The copy first meets a member without a majority, and then a working cluster.
    two.start(&[&one, &three], "new");
    Etcd::connect(two.client_address()).await;
    drill.start(&[], "new");
    two.logs("a recovered copy of this cluster runs").await;
    drill.logs("of the original cluster runs").await;
    drill.kill();
    one.start(&[&two, &three], "new");
    three.start(&[&one, &two], "new");
    three.etcd().await;
    drill.start(&[], "new");
    three.logs("a recovered copy of this cluster runs").await;

    drill.etcd().await.call("kv/put", put("drill", "")).await;
    for member in [&one, &two, &three] {
        let etcd = member.etcd().await;
        etcd.call("kv/put", put("live", "")).await;
        assert_eq!(etcd.keys(range("a", "z")).await, ["live"]);
    }
    assert_eq!(drill.etcd().await.keys(range("a", "z")).await, ["drill"]);
}

#[tokio::test]
async fn a_learner_that_is_forced_to_go_on_alone_is_listed_as_a_voter() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[], "new");
    let etcd = one.etcd().await;
    etcd.call("kv/put", put("kept", "")).await;
    add(&etcd, &two, true).await;
    two.start(&[&one], "existing");
    two.logs("ready to serve client requests").await;
    one.kill();
    two.kill();
    two.flags.push(FORCE.to_owned());
    two.start(&[&one], "existing");
    let etcd = two.etcd().await;
    assert_eq!(etcd.keys(range("kept", "")).await, ["kept"]);
    let members = list(&etcd).await;
    assert!(members.len() == 1 && members[0]["isLearner"].is_null(), "{members:?}");
    assert!(etcd.call("maintenance/status", json!({})).await["isLearner"].is_null());
}
