use std::time::Duration;

use super::progress::Lag;
use super::*;

const SHARD: ShardId = ShardId(1);

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Returns the reports of voters that n1 leads. A node is good (`.`), has a hung (`h`), full (`f`) or untested (`u`)
/// disk, is of an old release (`o`), is behind (`b`), is dead (`x`), or only fails to report (`?`).
fn reports(states: &str) -> BTreeMap<NodeId, Report> {
    let all = || (1..).map(NodeId).zip(states.chars());
    let leading = Leading {
        quorums: vec![all().map(|(node, _)| node).collect()],
        behind: all().filter(|(_, state)| "bx".contains(*state)).map(|(node, _)| node).collect(),
        ..Leading::default()
    };
    let report = |(node, state)| {
        let disk = match state {
            'x' | '?' => return None,
            'h' => Some(Disk::Stalled),
            'u' => Some(Disk::Unconfirmed),
            'o' => None,
            _ => Some(Disk::Working),
        };
        let leading = (node == NodeId(1)).then(|| leading.clone());
        let replica = Replica {
            leader: Some(NodeId(1)),
            disk,
            lacks_space: state == 'f',
            leading,
            is_restarting: false,
            is_replaced: false,
        };
        Some((node, Report { replicas: [(SHARD, replica)].into(), is_healing: false }))
    };
    all().filter_map(report).collect()
}

#[test]
fn only_voters_that_are_known_to_write_count() {
    for (states, commits, tolerated, ready) in [
        ("...", Commits::Yes, Some(1), "yyy"),
        (".oo", Commits::Yes, Some(1), "yyy"),
        ("h..", Commits::Yes, Some(0), "nyy"),
        ("..f", Commits::Yes, Some(0), "yyn"),
        ("..b..", Commits::Yes, Some(1), "yynyy"),
        ("..?", Commits::Yes, None, "yyn"),
        (".u?", Commits::Unknown, None, "nnn"),
        ("?..", Commits::Unknown, None, "nnn"),
        (".hh", Commits::NoMajority, Some(0), "nnn"),
        (".bx", Commits::NoMajority, Some(0), "nnn"),
        (".fx", Commits::OnlyDeletes, Some(0), "yyn"),
        ("f", Commits::OnlyDeletes, Some(0), "y"),
    ] {
        let all = || (1..=states.len() as u64).map(NodeId);
        let health = assess(&[(SHARD, all().collect())].into(), &reports(states));
        let found: String = all().map(|node| if health.ready(node).is_ok() { 'y' } else { 'n' }).collect();
        assert_eq!(
            (health.shards[&SHARD].commits, health.tolerated_failures(), &*found),
            (commits, tolerated, ready),
            "{states}"
        );
    }
}

#[test]
fn a_full_node_of_a_replaced_cluster_says_that_it_is_replaced() {
    let mut all = reports("ff.");
    for replica in all.values_mut().flat_map(|report| report.replicas.values_mut()) {
        replica.is_replaced = true;
    }
    let health = assess(&[(SHARD, nodes(&[1, 2, 3]))].into(), &all);
    assert_eq!([1, 2, 3].map(|node| health.ready(NodeId(node))), [Err(Unready::Replaced); 3]);
}

#[test]
fn a_change_of_members_needs_both_majorities() {
    let leading = Leading { quorums: vec![nodes(&[1, 2, 3]), nodes(&[3, 4, 5])], ..Leading::default() };
    assert_eq!([5, 4, 3].map(|last| leading.spare(|node| node.0 <= last)), [Some(1), Some(0), None]);
}

#[test]
fn a_node_that_is_being_filled_is_not_ready_unless_it_only_gains_a_shard() {
    let mut all = reports("...");
    let other = reports(".")[&NodeId(1)].replicas[&SHARD].clone();
    all.entry(NodeId(1)).or_default().replicas.insert(ShardId(2), other);
    all.entry(NodeId(3)).or_default().is_healing = true;
    all.extend([4, 5].map(|node| (NodeId(node), Report::default())));
    let health = assess(&[(SHARD, nodes(&[1, 2, 3])), (ShardId(2), nodes(&[2, 4]))].into(), &all);
    let expected = [Ok(()), Err(Unready::Healing), Err(Unready::Joining), Ok(())];
    assert_eq!([2, 3, 4, 5].map(|node| health.ready(NodeId(node))), expected);
}

#[test]
fn a_disk_is_tested_only_on_request_and_without_other_evidence() {
    let at = Duration::from_secs;
    let mut disk = DiskEvidence::default();
    assert!(!disk.take_request());
    disk.observe(at(0), 0);
    disk.observe(at(1), 4096);
    let tests = [2, 6, 7].map(|now| {
        disk.request();
        disk.take_request() && disk.start_test(at(now))
    });
    assert_eq!(tests, [false, true, false]);
    assert_eq!([14, 15].map(|now| disk.state(at(now))), [Disk::Working, Disk::Stalled]);
    disk.end_test(at(20));
    assert_eq!([20, 99].map(|now| disk.state(at(now))), [Disk::Working, Disk::Unconfirmed]);
}

#[test]
fn a_member_is_late_from_a_missed_goal_until_it_keeps_up_again() {
    let mut lag = Lag::default();
    for (second, reached, target, is_late) in [
        (50, 5, 5, false),
        (99, 5, 9, false),
        (108, 9, 20, false),
        (117, 19, 30, false),
        (118, 19, 40, true),
        (119, 20, 50, true),
        (120, 49, 60, true),
        (121, 50, 70, false),
    ] {
        lag.observe(Duration::from_secs(second), reached, target);
        assert_eq!(lag.is_late(), is_late, "{second}");
    }
}
