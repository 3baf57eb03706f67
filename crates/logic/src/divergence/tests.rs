use super::*;
use crate::ids::Term;
use crate::raft::entry::SnapshotMeta;
use crate::raft::lineage::tests::of;
use crate::raft::message::{Births, Chunk};

const SHARD: ShardId = ShardId(1);

const SNAPSHOT: &[Term] = &[1, 1];
const REAL: &[Term] = &[1, 1, 1, 1];
const RESTORED: &[Term] = &[1, 1, 900, 900, 900];

/// A log whose voters have changed under the placement `since`.
fn log(terms: &[Term], voters: &[u64], since: u64) -> LogSummary {
    let membership =
        Membership { placement: since, ..Membership::of_voters(voters.iter().copied().map(NodeId)) };
    let mut committed = of(terms);
    committed.note_membership(&Membership { outgoing: [NodeId(1)].into(), ..membership.clone() });
    LogSummary { committed, membership, ..LogSummary::default() }
}

/// What the node `me` knows, if the nodes from n1 on have these logs.
fn known(me: u64, logs: &[&LogSummary]) -> KnownLogs {
    let mut known = KnownLogs::new(NodeId(me), NewerMembers::new());
    for (node, log) in (1..).map(NodeId).zip(logs) {
        known.connect(node);
        known.record(node, SHARD, Some((*log).clone()));
    }
    known
}

fn from_n2(body: Message) -> Envelope {
    Envelope { shard: SHARD, from: NodeId(2), to: NodeId(1), term: 901, births: Births::default(), body }
}

#[test]
fn only_a_continuation_of_its_history_deletes_or_replaces_a_replica() {
    let own = log(REAL, &[1, 2, 3], 0);
    let last = LogPosition { index: 5, term: 900 };
    let meta = SnapshotMeta { shard: SHARD, last, membership: own.membership.clone() };
    let chunk = Chunk { meta, number: 0, last: true, data: Default::default() };
    let rebirth =
        Envelope { births: Births { to: last, ..Births::default() }, ..from_n2(Message::TimeoutNow) };
    for envelope in [from_n2(Message::Removed), rebirth, from_n2(Message::SnapshotChunk(Box::new(chunk)))] {
        assert!(is_destructive(&envelope, own.birth));
        let admits = |terms| known(1, &[&own, &log(terms, &[2, 3], 4)]).admits(&own, &envelope);
        assert!(admits(&[1, 1, 1, 1, 900]), "{envelope:?}");
        assert!(!admits(RESTORED) && !admits(SNAPSHOT), "{envelope:?}");

        let mut silent = known(1, &[&own]);
        silent.connect(NodeId(2));
        assert!(!silent.admits(&own, &envelope), "the summary has not arrived");
    }
}

#[test]
fn a_candidate_needs_the_entries_that_a_connected_voter_has_committed() {
    let old = log(SNAPSHOT, &[1, 2, 3], 0);
    let ask = |last| from_n2(Message::RequestVote { last, pre: true, transfer: false });
    let real = log(REAL, &[1, 2, 3], 0);
    let mut logs = known(1, &[&old, &old, &real]);
    assert!(!logs.admits(&old, &ask(old.last())));
    logs.disconnect(NodeId(3));
    assert!(logs.admits(&old, &ask(old.last())));

    let with_later_term = LogSummary { uncommitted: of(RESTORED), ..old };
    assert!(!known(1, &[&real, &with_later_term]).admits(&real, &ask(with_later_term.last())));
}

#[test]
fn a_newer_membership_prevails_and_otherwise_the_majority() {
    let outdated = |logs: &[&LogSummary]| -> Vec<u64> {
        (1..=logs.len() as u64).filter(|me| known(*me, logs).outdated_by(SHARD).is_some()).collect()
    };
    let restored = log(RESTORED, &[1, 2, 3], 0);
    let real = log(REAL, &[1, 2, 3], 0);
    assert_eq!(outdated(&[&restored, &restored, &real]), [3]);
    assert!(outdated(&[&restored, &log(SNAPSHOT, &[1, 2, 3], 0), &real]).is_empty());
    let moved = log(&[1; 9], &[3, 4, 5], 7);
    assert_eq!(outdated(&[&restored, &restored, &real, &moved]), [1, 2]);

    let mut founder = log(RESTORED, &[1], 0);
    founder.membership.placement = 9;
    assert_eq!(outdated(&[&founder, &log(REAL, &[1, 2, 3], 5)]), [1], "following a new map is not enough");
}

#[test]
fn a_newer_membership_counts_after_its_node_has_gone() {
    let mut logs = known(1, &[&log(SNAPSHOT, &[1], 0), &log(REAL, &[1, 2, 3], 5)]);
    logs.disconnect(NodeId(2));
    assert_eq!(logs.outdated_by(SHARD), None);
    logs.record(NodeId(1), SHARD, Some(log(RESTORED, &[1], 0)));
    assert_eq!(logs.outdated_by(SHARD), Some(NodeId(2)));
}

#[test]
fn the_nodes_of_a_restored_group_heal_one_after_the_other() {
    let outdated = LogSummary { is_outdated: true, ..log(RESTORED, &[1, 2, 3], 0) };
    let moved = log(REAL, &[4, 5, 6], 7);
    let at = |me| {
        let mut logs = known(me, &[&outdated, &outdated, &outdated, &moved, &moved]);
        for node in 1..=3 {
            logs.record(NodeId(node), ShardId(2), Some(log(REAL, &[1, 2, 3], 0)));
        }
        logs
    };
    assert_eq!([1, 2, 3].map(|me| at(me).can_spare_this_node()), [true, false, false]);
    let mut second = at(2);
    second.connect(NodeId(1));
    assert!(!second.can_spare_this_node(), "n1 is still empty");
    second.record(NodeId(1), ShardId(2), Some(log(REAL, &[1, 2, 3], 0)));
    assert!(second.can_spare_this_node());
    second.disconnect(NodeId(5));
    assert!(!second.can_spare_this_node(), "the newer history has no majority");
}

#[test]
fn a_heal_gives_up_only_entries_that_another_node_has() {
    let logs = known(1, &[&log(REAL, &[1, 2, 3], 0)]);
    let coverage = |terms| logs.coverage(NodeId(2), &[(SHARD, of(terms))].into());
    assert_eq!(
        [SNAPSHOT, &[1; 5], RESTORED].map(coverage),
        [Coverage::Complete, Coverage::Unknown, Coverage::Diverged]
    );
}

#[test]
fn a_newer_member_is_remembered_across_a_restart_until_the_replica_has_caught_up() {
    let old = log(SNAPSHOT, &[1], 0);
    let real = log(REAL, &[1, 2, 3], 4);
    let mut first = known(1, &[&old, &real]);
    assert_eq!(first.update_newer_member(SHARD, false), None, "a running replica only lags");
    let stored = first.update_newer_member(SHARD, true).expect("the member is new").clone();
    assert_eq!(first.update_newer_member(SHARD, true), None);

    let mut restarted = KnownLogs::new(NodeId(1), stored);
    assert_eq!(restarted.update_newer_member(SHARD, true), None, "the replica has not started");
    restarted.record(NodeId(1), SHARD, Some(log(RESTORED, &[1], 0)));
    assert_eq!(restarted.outdated_by(SHARD), Some(NodeId(2)));

    first.record(NodeId(1), SHARD, Some(real));
    assert_eq!(first.update_newer_member(SHARD, false), Some(&NewerMembers::new()));
}
