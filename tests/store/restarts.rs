//! Tests of actors and nodes that stop and start, in virtual time.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quorate::internal::maintenance::backup;
use quorate::internal::sim::panics::INJECTED_PANIC;
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::logic::ids::{NodeId, ShardId};
use quorate::node::exit::DAMAGED;

/// It starts an election right away. The only lease that could delay it is its own, which is gone.
#[test]
fn a_leader_whose_actor_panics_is_reelected_within_the_election_timeout() {
    for lease_reads in [false, true] {
        simulate(async || {
            let mut options = ClusterOptions::new(1, 3);
            options.config.raft.lease_reads = lease_reads;
            let timeout = Duration::from_millis(options.config.raft.election_timeout_ms);
            let cluster = Cluster::start(options);
            let leader = cluster.wait_for_leader(Duration::from_secs(5)).await.expect("a leader");
            let term = || cluster.watch().replica(leader, |replica| replica.term).expect("it is up");
            let before = term();
            let registry = cluster.registry(leader).expect("it is up");
            let paths = registry.actors();
            let raft = paths.iter().find(|path| path.ends_with("/raft")).expect("there is a Raft peer");
            registry.crash(raft, INJECTED_PANIC).expect("the Raft peer is running");
            cluster.run_for(timeout / 2).await;
            assert_eq!((cluster.leader(), term()), (Some(leader), before + 1), "{lease_reads}");
        });
    }
}

/// The first requests for votes are lost, because no link exists yet, and the other nodes may start later.
#[test]
fn a_restarted_cluster_has_a_leader_soon_after_it_has_a_majority() {
    for delay_ms in [0, 700] {
        simulate(async || {
            let mut options = ClusterOptions::new(1, 3);
            options.config.raft.election_timeout_ms = 8000;
            let cluster = Cluster::start(options);
            let leader = cluster.wait_for_leader(Duration::from_secs(30)).await.expect("a leader");
            cluster.run_for(Duration::from_secs(1)).await;
            cluster.nodes().into_iter().for_each(|node| cluster.crash(node));
            cluster.start_node(leader);
            cluster.run_for(Duration::from_millis(delay_ms)).await;
            cluster
                .nodes()
                .into_iter()
                .filter(|node| *node != leader)
                .for_each(|node| cluster.start_node(node));
            assert_eq!(cluster.wait_for_leader(Duration::from_secs(1)).await, Ok(leader), "{delay_ms}");
        });
    }
}

#[test]
fn an_actor_that_hangs_is_reported_as_hung() {
    simulate(async || {
        let limit = Duration::from_secs(60);
        let cluster = Cluster::start(ClusterOptions::new(1, 1));
        let node = cluster.wait_for_leader(limit).await.expect("a leader");
        let client = cluster.client("client", |_| {}).await.expect("the client starts");
        let registry = cluster.registry(node).expect("it is up");
        registry.stall("node/host", Duration::MAX).expect("the host is running");
        cluster.run_for(2 * limit).await;

        let host = registry.status("node/host").expect("the path exists");
        assert_eq!(host.last_exit, Some(actix_supervision::Exit::Hung(limit)));
        let tree = client.tree(node).await.expect("the node answers");
        let host = tree.children.iter().find(|child| child.name == "host").expect("it is listed");
        assert_eq!(host.last_cause.as_deref(), Some("hung: no progress for 60s"));
    });
}

#[test]
fn a_stopped_leader_transfers_its_leadership_first() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        let leader = cluster.wait_for_leader(Duration::from_secs(5)).await.expect("a leader");
        let term = |node| cluster.watch().replica(node, |replica| replica.term).expect("it is up");
        let before = term(leader);
        cluster.stop(leader).await;
        let next = cluster.leader().expect("another node leads before the election timeout");
        assert_eq!((next == leader, term(next)), (false, before + 1));
    });
}

/// Otherwise it would wait for the other founders, and create a second cluster when they start without data, too.
#[test]
fn a_founder_without_data_stops_even_if_only_later_nodes_are_left() {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions { spares: 1, ..ClusterOptions::new(1, 2) });
        cluster.wait_for_leader(Duration::from_secs(5)).await.expect("a leader");
        let client = cluster.client("operator", |_| {}).await.expect("a client");
        let [replaced, wiped, joined] = [1, 2, 3].map(NodeId);
        assert_eq!(cluster.join(&client, Some(replaced)).await, Some(joined));
        cluster.run_for(Duration::from_secs(10)).await;
        assert_eq!(cluster.members(ShardId(1)), [BTreeSet::from([wiped, joined])]);
        cluster.crash(replaced);
        cluster.lose_power(wiped);
        cluster.machine(wiped).wipe();
        cluster.start_node(wiped);
        cluster.run_for(Duration::from_secs(10)).await;
        let failure = cluster.failure(wiped).expect("it stops");
        assert_eq!(failure.code, DAMAGED, "{failure}");
        assert!(failure.message.contains("replace this node with a new one"), "{failure}");
    });
}

/// A leak would add up over thousands of runs in one process.
#[test]
fn dropping_a_cluster_with_running_nodes_leaks_nothing() {
    let owned = simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 3));
        cluster.wait_for_leader(Duration::from_secs(5)).await.expect("a leader");
        // The cluster owns the machine, and the machine owns this.
        Rc::downgrade(&cluster.machine(NodeId(1)).latency)
    });
    assert!(owned.upgrade().is_none());
}

#[test]
fn a_restore_waits_for_a_cluster_that_is_being_created() {
    simulate(async || {
        let old = Cluster::start(ClusterOptions::new(1, 1));
        let client = old.client("client", |_| {}).await.expect("the client starts");
        client.put("color", "red").await.expect("it is acknowledged");
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let mut target = backup::Target::Stream(Box::new(file.reopen().expect("it exists")));
        backup::save(&client, &mut target, &|_, _| {}).await.expect("it is saved");

        let new = Cluster::start(ClusterOptions::new(2, 3));
        new.crash(NodeId(3));
        let client = new.client("client", |_| {}).await.expect("the client starts");
        let client = client.with_deadline(Duration::from_secs(20));
        let start_late = async {
            new.run_for(Duration::from_secs(5)).await;
            new.start_node(NodeId(3));
        };
        let (restored, ()) = tokio::join!(backup::restore(&client, &file, &|_| {}), start_late);
        assert_eq!(restored.expect("it has waited"), 1);
    });
}
