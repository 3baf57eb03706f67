//! Leader election, and its example.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use common::wait::wait_until;
use common::{Cluster, signal};
use quorate::client::{Leader, Observer};
use quorate::{Client, Error};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);

/// A process that is killed when this is dropped.
pub(super) struct Running(pub(super) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn next(observer: &mut Observer) -> Option<Leader> {
    timeout(DEADLINE, observer.next()).await.expect("the leader changes").expect("the observer works")
}

async fn wait_for_candidates(client: &Client, waiting: u64) {
    let status = async || client.lock_status("scheduler").await.expect("the queue is read");
    wait_until("the candidates to campaign", async || status().await.waiting >= waiting).await;
}

#[tokio::test]
async fn the_next_candidate_leads_when_the_leader_dies_or_resigns() {
    let Some(program) = common::example("election") else { return };
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let client = cluster.client().await.with_deadline(DEADLINE);
    let start = |name: &str| {
        let mut command = Command::new(&program);
        Running(command.arg(name).args(&cluster.addresses).stdout(Stdio::null()).spawn().expect("it starts"))
    };
    let election = client.election("scheduler");
    let mut observer = election.observe().await.expect("the watch starts");
    assert_eq!(next(&mut observer).await, None);
    let ann = start("ann");
    let first = next(&mut observer).await.expect("a leader");
    assert_eq!(first.value, "ann");
    let mut bob = start("bob");
    wait_for_candidates(&client, 1).await;

    drop(ann);
    let second = next(&mut observer).await.expect("a leader");
    assert!(second.value == "bob" && second.fence.token > first.fence.token, "{second:?}");
    assert_eq!(election.leader().await, Ok(Some(second)));
    let late = client.fenced(first.fence).put("{scheduler}/worker", "ann").await;
    assert!(matches!(late, Err(Error::LockLost { .. })), "{late:?}");

    signal(bob.0.id(), libc::SIGINT);
    assert!(bob.0.wait().expect("it ends").success());
    assert_eq!(election.leader().await, Ok(None));
    assert_eq!(next(&mut observer).await, None);
}

#[tokio::test]
async fn a_late_observer_sees_each_leader_and_no_other_candidate() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let client = cluster.client().await.with_deadline(DEADLINE);
    let election = client.election("scheduler").with_ttl(DEADLINE);
    let ann = election.campaign("ann").await.expect("there is no other candidate");
    let mut observer = election.observe().await.expect("the watch starts");
    assert_eq!(next(&mut observer).await.map(|leader| leader.fence), Some(ann.fence()));
    let candidate = election.clone();
    let bob = tokio::spawn(async move { candidate.campaign("bob").await });
    wait_for_candidates(&client, 1).await;
    ann.resign().await.expect("ann still leads");
    let bob = bob.await.expect("no panic").expect("bob is next");
    assert!(bob.is_held());
    // A waiting candidate that is deleted in the same revision as the leader, after it, never leads.
    client.put("scheduler//9:9", "cat").await.expect("the put succeeds");
    assert_eq!(client.delete_prefix("scheduler//").await, Ok(2));
    assert_eq!(next(&mut observer).await.map(|leader| leader.fence), Some(bob.fence()));
    assert_eq!(next(&mut observer).await, None);
}
