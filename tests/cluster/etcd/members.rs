//! Changes of the members through etcd's API, on clusters that are started as `quorate etcd`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use common::wait::{wait_for, wait_until, with_details};
use common::{Reserved, binary, tail};
use quorate::internal::messages::admin::ShardStatus;
use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::client::{Etcd, number, put, range};

pub(super) struct Member {
    name: &'static str,
    /// For clients, for peers, and one to move to.
    reserved: Reserved,
    peer: String,
    dir: TempDir,
    process: Option<Child>,
    /// Further flags, which replace earlier ones.
    pub(super) flags: Vec<String>,
    /// Settings of Quorate, in TOML.
    pub(super) settings: String,
}

impl Member {
    pub(super) fn new(name: &'static str) -> Member {
        let reserved = Reserved::addresses(3);
        let (peer, dir) = (reserved.addresses[1].clone(), tempfile::tempdir().expect("a directory"));
        Member { name, reserved, peer, dir, process: None, flags: Vec::new(), settings: String::new() }
    }

    pub(super) fn peer_url(&self) -> String {
        format!("http://{}", self.peer)
    }

    pub(super) fn client_url(&self) -> String {
        format!("http://{}", self.reserved.addresses[0])
    }

    pub(super) fn client_address(&self) -> &str {
        &self.reserved.addresses[0]
    }

    /// Makes the next start listen at another address than the peer URL, as if a firewall blocked that.
    pub(super) fn block_peer_url(&mut self) {
        self.flags.push(format!("--listen-peer-urls=http://{}", self.reserved.addresses[2]));
    }

    pub(super) async fn logs(&self, text: &str) {
        let path = self.dir.path().join("log");
        let has_text = async || std::fs::read_to_string(&path).is_ok_and(|log| log.contains(text));
        wait_until(with_details(text, || self.log()), has_text).await;
    }

    pub(super) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn log(&self) -> String {
        tail(&std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default(), 40)
    }

    pub(super) fn start(&mut self, others: &[&Member], state: &str) {
        let entry = |member: &Member| format!("{}={}", member.name, member.peer_url());
        let cluster: Vec<String> = others.iter().copied().chain([&*self]).map(entry).collect();
        let log = std::fs::File::options().create(true).append(true).open(self.dir.path().join("log"));
        let mut command = Command::new(binary());
        command.args(["etcd", "--name", self.name, "--data-dir"]).arg(self.data());
        for (flag, value) in [
            ("listen-client-urls", self.client_url()),
            ("advertise-client-urls", self.client_url()),
            ("listen-peer-urls", self.peer_url()),
            ("initial-advertise-peer-urls", self.peer_url()),
            ("initial-cluster", cluster.join(",")),
            ("initial-cluster-state", state.to_owned()),
            ("election-timeout", "500".to_owned()),
        ] {
            command.arg(format!("--{flag}={value}"));
        }
        command.args(&self.flags);
        if !self.settings.is_empty() {
            let file = self.dir.path().join("settings.toml");
            std::fs::write(&file, &self.settings).expect("the settings are written");
            command.env("QUORATE_ETCD_SETTINGS", file);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("a log"));
        self.process = Some(command.spawn().expect("the binary starts"));
    }

    /// Returns a connection when the member serves reads.
    pub(super) async fn etcd(&self) -> Etcd {
        wait_for(with_details(self.name, || self.log()), async || {
            let etcd = Etcd::try_connect(&self.reserved.addresses[0], None).await.ok()?;
            etcd.try_call("kv/range", range("a", "")).await.ok().map(|_| etcd)
        })
        .await
    }

    async fn wait_for_replica(&self, holds: impl Fn(&ShardStatus, NodeId) -> bool) {
        let client = Client::connect(ClientOptions::new([&*self.peer])).await.expect("the client starts");
        wait_until(with_details("the replica", || self.log()), async || {
            let map = client.cluster().await.expect("the node answers");
            let node = map.members().find(|(_, member)| member.address == self.peer).map(|(node, _)| node);
            let Some(node) = node else { return false };
            client
                .status(node)
                .await
                .is_ok_and(|status| status.shards.iter().any(|replica| holds(replica, node)))
        })
        .await;
    }

    /// A replica that catches up passes through the earlier memberships, so the role alone says nothing.
    pub(super) async fn wait_for_vote(&self, members: usize) {
        self.wait_for_replica(|replica, node| {
            let is_member = replica.members.len() == members && replica.members.contains(&node);
            is_member && replica.learners.is_empty() && !replica.is_changing
        })
        .await;
    }

    pub(super) async fn exit(&mut self) -> String {
        let process = self.process.as_mut().expect("it was started");
        wait_for("the exit", async || process.try_wait().expect("the process can be polled")).await;
        self.log()
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the ID of the new member.
pub(super) async fn add(etcd: &Etcd, member: &Member, is_learner: bool) -> Value {
    let request = json!({"peerURLs": [member.peer_url()], "isLearner": is_learner});
    etcd.call("cluster/member/add", request).await["member"]["ID"].clone()
}

pub(super) async fn list(etcd: &Etcd) -> Vec<Value> {
    let response = etcd.call("cluster/member/list", json!({"linearizable": true})).await;
    let mut members = response["members"].as_array().expect("a cluster has members").clone();
    members.sort_by_key(|member| member["name"].to_string());
    members
}

pub(super) async fn id_of(etcd: &Etcd) -> Value {
    etcd.call("maintenance/status", json!({})).await["header"]["member_id"].clone()
}

async fn refusal(etcd: &Etcd, call: &str, request: Value) -> String {
    etcd.try_call(&format!("cluster/member/{call}"), request).await.expect_err(call)
}

/// Writes one key until `is_over`, and checks that each write succeeds and takes effect once.
async fn write(etcd: Etcd, is_over: Arc<AtomicBool>) {
    let mut count = 0;
    while !is_over.load(Ordering::Relaxed) {
        etcd.call("kv/put", put("counted", "")).await;
        count += 1;
        assert_eq!(number(&etcd.call("kv/range", range("counted", "")).await["kvs"][0]["version"]), count);
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_cluster_grows_from_one_member_and_shrinks_without_a_failed_request() {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    one.start(&[], "new");
    let (etcd, is_over) = (one.etcd().await, Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn(write(etcd.clone(), is_over.clone()));
    two.start(&[&one], "existing");
    assert!(two.exit().await.contains("first add it"), "{}", two.log());

    let learner = add(&etcd, &two, true).await;
    assert_eq!(list(&etcd).await[1], json!({"ID": learner, "peerURLs": [two.peer_url()], "isLearner": true}));
    assert!(refusal(&etcd, "add", json!({"peerURLs": [two.peer_url()]})).await.contains("already exists"));
    assert!(refusal(&etcd, "promote", json!({"ID": learner})).await.contains("in sync with leader"));
    two.start(&[&one], "existing");
    two.wait_for_replica(|replica, _| replica.role == "learner" && replica.keys > 0).await;
    assert_eq!(two.etcd().await.call("maintenance/status", json!({})).await["isLearner"], true);
    // A learner is no part of a majority.
    two.kill();
    etcd.call("kv/put", put("alone", "")).await;
    two.start(&[&one], "existing");
    wait_until("the promotion", async || {
        etcd.try_call("cluster/member/promote", json!({"ID": learner})).await.is_ok()
    })
    .await;
    two.wait_for_vote(2).await;
    assert_eq!(
        refusal(&etcd, "promote", json!({"ID": learner})).await,
        "etcdserver: can only promote a learner member"
    );

    let voter = add(&etcd, &three, false).await;
    three.start(&[&one, &two], "existing");
    three.wait_for_vote(3).await;
    let started = json!({"ID": voter, "name": "three", "peerURLs": [three.peer_url()], "clientURLs": [three.client_url()]});
    let second = two.etcd().await;
    wait_until("another follower knows of the vote", async || list(&second).await[1] == started).await;

    for (member, id) in [(&mut three, voter), (&mut two, learner)] {
        etcd.call("maintenance/transfer-leadership", json!({"targetID": id})).await;
        assert_eq!(etcd.call("maintenance/status", json!({})).await["leader"], id);
        member.etcd().await.call("cluster/member/remove", json!({"ID": id})).await;
        assert!(member.exit().await.contains("was removed"), "{}", member.log());
        assert_eq!(refusal(&etcd, "remove", json!({"ID": id})).await, "etcdserver: member not found");
    }
    assert_eq!(list(&etcd).await.len(), 1);
    etcd.call("kv/put", put("alone", "")).await;
    is_over.store(true, Ordering::Relaxed);
    writer.await.expect("no write has failed");
}

#[tokio::test]
async fn members_are_replaced_while_others_stay_dead() {
    let [mut one, mut two, absent, mut four, mut five] =
        ["one", "two", "absent", "four", "five"].map(Member::new);
    one.start(&[&two, &absent], "new");
    two.start(&[&absent, &one], "new");
    let (etcd, other) = (one.etcd().await, two.etcd().await);
    etcd.call("kv/put", put("kept", "")).await;
    let (dead, second) = (list(&etcd).await[0]["ID"].clone(), id_of(&other).await);
    assert!(refusal(&etcd, "remove", json!({"ID": second})).await.contains("not enough started members"));

    // With etcd's rule, two of four members would be no majority.
    add(&etcd, &four, false).await;
    etcd.call("kv/put", put("kept", "")).await;
    four.start(&[&one, &two, &absent], "existing");
    four.wait_for_vote(4).await;
    etcd.call("cluster/member/remove", json!({"ID": dead})).await;

    // Without healing, a member that has lost its disk must not vote again under its old ID.
    two.settings = "[healing]\nenabled = false\n".to_owned();
    two.kill();
    std::fs::remove_dir_all(two.data()).expect("deleted");
    two.start(&[&one, &four], "existing");
    assert!(two.exit().await.contains("etcdctl member remove"), "{}", two.log());
    two.start(&[&one, &absent], "new");
    assert!(two.exit().await.contains("`etcdctl member remove`, move"), "{}", two.log());
    etcd.call("cluster/member/remove", json!({"ID": second})).await;
    five.peer = two.peer.clone();
    add(&etcd, &five, false).await;
    five.start(&[&one, &four], "existing");
    five.wait_for_vote(3).await;
    one.kill();
    let last = five.etcd().await;
    assert_eq!(number(&last.call("kv/range", range("kept", "")).await["kvs"][0]["version"]), 2);
    let names: Vec<Value> = list(&last).await.into_iter().map(|member| member["name"].clone()).collect();
    assert_eq!(names, ["five", "four", "one"]);
}

#[tokio::test]
async fn a_member_moves_to_another_peer_url_while_it_runs_or_is_down() {
    let [mut one, mut two, mut three] = ["one", "two", "three"].map(Member::new);
    one.start(&[], "new");
    let mut etcd = one.etcd().await;
    let header = etcd.call("kv/put", put("a", "")).await["header"].clone();
    one.peer = one.reserved.addresses[2].clone();
    etcd.call("cluster/member/update", json!({"ID": header["member_id"], "peerURLs": [one.peer_url()]}))
        .await;
    etcd.call("kv/put", put("a", "")).await;
    one.kill();
    one.start(&[], "new");
    etcd = one.etcd().await;
    let restarted = etcd.call("kv/put", put("a", "")).await["header"].clone();
    assert!(["cluster_id", "member_id"].iter().all(|id| restarted[id] == header[id]), "{restarted}");

    add(&etcd, &two, false).await;
    two.start(&[&one], "existing");
    let moved = add(&etcd, &three, false).await;
    three.start(&[&one, &two], "existing");
    for member in [&two, &three] {
        member.wait_for_vote(3).await;
    }
    three.kill();
    three.peer = three.reserved.addresses[2].clone();
    etcd.call("cluster/member/update", json!({"ID": moved, "peerURLs": [three.peer_url()]})).await;
    three.start(&[&one, &two], "existing");
    let third = three.etcd().await;
    two.kill();
    third.call("kv/put", put("a", "")).await;
    assert_eq!(list(&third).await[1]["peerURLs"], json!([three.peer_url()]));
}
