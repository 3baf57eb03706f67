use std::time::Duration;

use bytes::Bytes;

use super::entry::{Entry, HardState, Payload, SnapshotMeta};
use super::membership::{Membership, Placement};
use super::message::{AppendOutcome, Births, Chunk, Envelope, Message};
use super::*;
use crate::ids::{Index, LogPosition, NodeId, ShardId, Term};

const SHARD: ShardId = ShardId(1);

fn at(index: Index, term: Term) -> LogPosition {
    LogPosition { index, term }
}

fn entry(index: Index, term: Term) -> Entry {
    Entry { index, term, payload: Payload::Command(Bytes::from_static(b"command")) }
}

fn entries(terms: &[Term]) -> Vec<Entry> {
    terms.iter().zip(1..).map(|(term, index)| entry(index, *term)).collect()
}

fn voters(nodes: &[u64]) -> Membership {
    Membership::of_voters(nodes.iter().copied().map(NodeId))
}

fn meta(index: Index, term: Term) -> SnapshotMeta {
    SnapshotMeta { shard: SHARD, last: at(index, term), membership: voters(&[1, 2, 3]) }
}

fn restored(term: Term, snapshot: Option<SnapshotMeta>, entries: Vec<Entry>) -> Restored {
    let hard_state = HardState { term, vote: None };
    Restored { hard_state, snapshot, entries, bootstrap: voters(&[1, 2, 3]), ..Restored::default() }
}

fn start(restored: Restored) -> Result<Raft, String> {
    Raft::new(Config::new(SHARD, NodeId(1), 1), restored)
}

fn from(node: u64, term: Term, body: Message) -> Input {
    let births = Births::default();
    Input::Message(Envelope { shard: SHARD, from: NodeId(node), to: NodeId(1), term, births, body })
}

impl Output {
    /// Whether there is nothing to do.
    fn is_empty(&self) -> bool {
        *self == Output::default()
    }
}

/// Steps, takes the output, and completes the write that it requests.
fn drive(raft: &mut Raft, input: Input) -> Output {
    raft.step(input);
    let mut output = raft.ready();
    if let Some(persist) = &output.persist {
        raft.step(Input::Persisted { ticket: persist.ticket });
        let more = raft.ready();
        output.send.extend(more.send);
        output.committed.extend(more.committed);
    }
    output
}

/// Makes node 1 the leader of nodes 2 and 3 in the next term.
fn lead(raft: &mut Raft) {
    drive(raft, Input::Campaign);
    let term = raft.term() + 1;
    drive(raft, from(2, term, Message::VoteReply { pre: true, granted: true }));
    drive(raft, from(2, term, Message::VoteReply { pre: false, granted: true }));
    assert_eq!(raft.role(), Role::Leader);
}

#[test]
fn a_log_that_does_not_match_the_snapshot_is_deleted() {
    let mismatches = [(entries(&[1, 1, 1, 1, 1]), "another term"), (entries(&[1, 1]), "too short")];
    for (stored, why) in mismatches {
        let mut raft = start(restored(3, Some(meta(4, 3)), stored)).expect(why);
        let persist = raft.ready().persist.expect(why);
        assert_eq!((persist.snapshot, persist.entries), (Some(meta(4, 3)), vec![]), "{why}");
        assert_eq!((raft.status().base, raft.status().last, raft.commit()), (at(4, 3), at(4, 3), 4), "{why}");
    }
}

fn acknowledge(node: u64, raft: &mut Raft, matched: Index) -> Output {
    let reply = Message::AppendReply { outcome: AppendOutcome::Accepted { matched }, round: 0 };
    drive(raft, from(node, raft.term(), reply))
}

/// Returns a leader whose followers have its whole log, and that has begun the trial of node 2.
fn in_trial() -> Raft {
    let mut raft = start(restored(0, None, Vec::new())).expect("valid state");
    lead(&mut raft);
    acknowledge(2, &mut raft, 1);
    acknowledge(3, &mut raft, 1);
    assert!(raft.transfer_after_trial(7, NodeId(2)));
    assert!(!sends_timeout_now(&raft.ready()), "having all entries says nothing about the disk");
    raft
}

fn sends_timeout_now(output: &Output) -> bool {
    output.send.iter().any(|envelope| envelope.body == Message::TimeoutNow)
}

#[test]
fn a_transfer_holds_back_proposals_only_after_its_trial() {
    let mut raft = in_trial();
    let propose = || Input::Propose { id: 1, command: Bytes::from_static(b"command") };
    for _ in 0..2 {
        assert_eq!(drive(&mut raft, propose()).refused, []);
    }
    assert!(!sends_timeout_now(&acknowledge(2, &mut raft, 2)));
    assert_eq!(drive(&mut raft, propose()).refused, [(1, Refusal::Transferring)]);
    assert!(sends_timeout_now(&acknowledge(2, &mut raft, 3)));
}

#[test]
fn a_leader_that_appends_nothing_hands_over_without_a_trial() {
    let mut raft = in_trial();
    let hands_over = (0..100).any(|_| {
        let output = drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(50) });
        for envelope in output.send.iter().filter(|envelope| envelope.to == NodeId(2)) {
            if let Message::Append { round, .. } = envelope.body {
                let reply = Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 1 }, round };
                raft.step(from(2, raft.term(), reply));
            }
        }
        sends_timeout_now(&output)
    });
    assert!(hands_over);
}

#[test]
fn rare_proposals_are_announced_at_once_and_replace_heartbeats() {
    let mut raft = start(restored(0, None, Vec::new())).expect("valid state");
    raft.announce_commits(Duration::from_millis(1));
    lead(&mut raft);
    acknowledge(2, &mut raft, 1);
    acknowledge(3, &mut raft, 1);
    // Returns the numbers of messages in the pause, and after the commit.
    let propose_after = |raft: &mut Raft, pause_us| {
        let in_pause = drive(raft, Input::Tick { elapsed: Duration::from_micros(pause_us) }).send.len();
        drive(raft, Input::Propose { id: 1, command: Bytes::from_static(b"command") });
        let last = raft.status().last.index;
        (in_pause, acknowledge(2, raft, last).send.len() + acknowledge(3, raft, last).send.len())
    };
    assert_eq!(propose_after(&mut raft, 500), (0, 0), "the next append will carry the commit index");
    assert_eq!(propose_after(&mut raft, 10_000), (2, 2));
    for _ in 0..50 {
        assert_eq!(propose_after(&mut raft, 10_000), (0, 2));
    }
    let elapsed = raft.until_timer().max(Duration::from_millis(60));
    assert_eq!(drive(&mut raft, Input::Tick { elapsed }).send.len(), 2, "heartbeats resume");
}

#[test]
fn overlapping_reads_ask_the_quickest_follower_first_and_a_single_read_asks_both() {
    let mut raft = start(restored(0, None, Vec::new())).expect("valid state");
    raft.announce_commits(Duration::from_millis(1));
    lead(&mut raft);
    acknowledge(2, &mut raft, 1);
    acknowledge(3, &mut raft, 1);
    let asked = |output: Output| {
        Vec::from_iter(output.send.iter().map(|envelope| match envelope.body {
            Message::Append { round, .. } => (envelope.to.0, round),
            _ => panic!("{envelope:?}"),
        }))
    };
    let wait = |raft: &mut Raft, ms| asked(drive(raft, Input::Tick { elapsed: Duration::from_millis(ms) }));
    let read = |raft: &mut Raft, id| asked(drive(raft, Input::Read { id, lease: false }));
    let confirm = |raft: &mut Raft, (node, round)| {
        let reply = Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 1 }, round };
        drive(raft, from(node, raft.term(), reply)).reads
    };
    for quickest in [2, 3, 2] {
        let mut heartbeats = wait(&mut raft, 60);
        assert_eq!(heartbeats.len(), 2);
        heartbeats.sort_by_key(|(node, _)| *node != quickest);
        for heartbeat in heartbeats {
            confirm(&mut raft, heartbeat);
            wait(&mut raft, 1);
        }
        assert_eq!(read(&mut raft, 0).len(), 2, "no reads have overlapped since the last heartbeat");
        let [request] = read(&mut raft, 1)[..] else { panic!("one follower completes the quorum") };
        assert_eq!(request.0, quickest);
        assert_eq!(confirm(&mut raft, request), [(0, 1), (1, 1)]);
        assert_eq!(wait(&mut raft, 10), []);
    }
    let [(2, round)] = read(&mut raft, 2)[..] else { panic!("n2 was the quickest") };
    assert_eq!(raft.until_timer(), Duration::from_millis(3));
    assert_eq!((wait(&mut raft, 2), wait(&mut raft, 1)), (vec![], vec![(3, round)]));
    assert!(raft.until_timer() > Duration::from_millis(3), "all were asked");
    assert_eq!(confirm(&mut raft, (3, round)), [(2, 1)]);
    assert!(matches!(read(&mut raft, 3)[..], [(3, _)]), "only one read waits for the silent follower");
}

#[test]
fn a_leader_without_answers_outlasts_a_long_election_timeout_only_briefly() {
    for (timeout_ms, lasts_ms) in [(100, 200), (300, 600), (1000, 1300), (8000, 8300)] {
        let timeouts = Timeouts::new(Duration::from_millis(timeout_ms));
        let config = Config { timeouts, ..Config::new(SHARD, NodeId(1), 1) };
        let mut raft = Raft::new(config, restored(0, None, Vec::new())).expect("valid state");
        lead(&mut raft);
        drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(lasts_ms - 1) });
        assert_eq!(raft.role(), Role::Leader, "{timeout_ms}");
        drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(1) });
        assert_ne!(raft.role(), Role::Leader, "{timeout_ms}");
    }
}

#[test]
fn only_a_follower_with_a_backlog_gets_fewer_heartbeats_and_no_read_waits_for_that() {
    let mut raft = start(restored(0, None, Vec::new())).expect("valid state");
    lead(&mut raft);
    let reply = |raft: &mut Raft, node, outcome, round| {
        drive(raft, from(node, raft.term(), Message::AppendReply { outcome, round }));
    };
    let stored = AppendOutcome::Accepted { matched: 1 };
    reply(&mut raft, 2, stored, 0);
    reply(&mut raft, 3, stored, 0);
    let round_to_n3 = |output: Output| {
        output.send.iter().find_map(|envelope| match envelope.body {
            Message::Append { round, .. } if envelope.to == NodeId(3) => Some(round),
            _ => None,
        })
    };
    // Returns the longest time between two heartbeats to n3, in intervals.
    let longest_gap = |raft: &mut Raft, is_receiving: bool, answers: bool| {
        let mut sent = Vec::new();
        for interval in 0..30 {
            reply(raft, 2, stored, 0);
            if is_receiving {
                reply(raft, 3, backlog::STILL_RECEIVING, 0);
            }
            if let Some(round) = round_to_n3(drive(raft, Input::Tick { elapsed: Duration::from_millis(60) }))
            {
                sent.push(interval);
                if answers {
                    reply(raft, 3, stored, round);
                }
            }
        }
        sent[5..].windows(2).map(|pair| pair[1] - pair[0]).max()
    };
    assert_eq!(longest_gap(&mut raft, true, true), Some(1), "it keeps up with long messages");
    assert_eq!(longest_gap(&mut raft, true, false), Some(3), "its election timeout is five intervals");
    reply(&mut raft, 3, backlog::STILL_RECEIVING, 0);
    for id in 0..2 {
        assert!(round_to_n3(drive(&mut raft, Input::Read { id, lease: false })).is_some());
    }
    assert_eq!(longest_gap(&mut raft, false, false), Some(1), "it is only distant, or has lost them");
}

#[test]
fn idle_leaders_of_a_node_send_their_heartbeats_together_and_never_later() {
    let mut config = Config::new(SHARD, NodeId(1), 1);
    config.timeouts = config.timeouts.for_shards(16);
    let interval = config.timeouts.idle_heartbeat;
    // Returns the time of the tenth heartbeat on the clock of the node.
    let tenth_heartbeat = |started_ms| {
        let mut now = Duration::from_millis(started_ms);
        let mut raft = Raft::new(config.clone(), restored(0, None, Vec::new())).expect("valid state");
        raft.align_idle_heartbeats(now);
        lead(&mut raft);
        for _ in 0..10 {
            acknowledge(2, &mut raft, 1);
            acknowledge(3, &mut raft, 1);
            let elapsed = raft.until_timer();
            assert!(elapsed <= interval, "followers wait no longer");
            now += elapsed;
            assert_eq!(drive(&mut raft, Input::Tick { elapsed }).send.len(), 2);
        }
        now
    };
    assert_eq!([0, 7, 500].map(tenth_heartbeat), [interval * 5; 3]);
}

#[test]
fn a_follower_answers_heartbeats_but_no_announcement() {
    let mut raft = start(restored(1, None, Vec::new())).expect("valid state");
    let mut answers = |prev, entries, commit, round| {
        let append = Message::Append { prev, entries, commit, round, acknowledged: 0 };
        (drive(&mut raft, from(2, 1, append)).send.len(), raft.commit())
    };
    assert_eq!(answers(at(0, 0), entries(&[1, 1]), 0, 0), (1, 0));
    assert_eq!(answers(at(2, 1), Vec::new(), 1, 0), (0, 1));
    assert_eq!(answers(at(2, 1), Vec::new(), 1, 0), (1, 1));
    assert_eq!(answers(at(2, 1), Vec::new(), 2, 1), (1, 2));
}

#[test]
fn a_log_that_matches_the_snapshot_is_kept() {
    let mut raft = start(restored(2, Some(meta(3, 1)), entries(&[1, 1, 1, 2, 2]))).expect("valid state");
    assert!(raft.ready().is_empty());
    assert_eq!((raft.status().base, raft.status().last, raft.commit()), (at(1, 1), at(5, 2), 3));
    let behind = entries(&[1, 1, 1, 2, 2]).split_off(3);
    let raft = start(restored(2, Some(meta(3, 1)), behind)).expect("valid state");
    assert_eq!((raft.status().base, raft.status().last, raft.commit()), (at(3, 1), at(5, 2), 3));
}

#[test]
fn unread_entries_belong_to_the_log_and_are_read_for_a_follower() {
    let all = entries(&[1, 1, 2, 2, 2, 3]);
    let cost = all[0].cost();
    let lean = |runs| Restored {
        unread: Unread { base: at(1, 1), runs },
        ..restored(3, Some(meta(5, 2)), all[5..].to_vec())
    };
    let mut raft = start(lean(vec![(at(2, 1), cost), (at(5, 2), 3 * cost)])).expect("consistent");
    let whole = start(restored(3, Some(meta(5, 2)), all.clone())).expect("consistent");
    let view = |raft: &Raft| {
        let positions: Vec<_> = (0..8).map(|index| raft.position(index)).collect();
        (positions, raft.log_bytes(), raft.bytes_since_snapshot(), raft.commit(), raft.applied())
    };
    assert_eq!(view(&raft), view(&whole));

    lead(&mut raft);
    let reply = |outcome| from(2, 4, Message::AppendReply { outcome, round: 0 });
    drive(&mut raft, reply(AppendOutcome::Rejected { prev: 6, hint: at(2, 1) }));
    let output = drive(&mut raft, reply(AppendOutcome::Accepted { matched: 2 }));
    assert_eq!(
        output.entries_wanted.iter().map(|it| (it.to, it.first)).collect::<Vec<_>>(),
        [(NodeId(2), 3)]
    );

    for ends in [&[at(4, 2)][..], &[at(5, 1)], &[at(3, 3), at(5, 2)], &[at(1, 1), at(5, 2)]] {
        let error = start(lean(ends.iter().map(|end| (*end, cost)).collect())).expect_err("inconsistent");
        assert!(error.contains("unread"), "{error}");
    }
}

#[test]
fn inconsistent_state_is_rejected() {
    let gap = vec![entry(5, 1)];
    let not_consecutive = vec![entry(1, 1), entry(3, 1)];
    let terms_go_back = entries(&[2, 1]);
    for (term, snapshot, stored) in [
        (1, Some(meta(3, 1)), gap.clone()),
        (1, None, gap),
        (1, None, not_consecutive),
        (2, None, terms_go_back),
        (1, None, entries(&[1, 2])),
        (5, Some(meta(2, 3)), entries(&[1, 1, 2]).split_off(2)),
        (u64::MAX, None, vec![]),
    ] {
        let what = format!("{stored:?}");
        let problem = start(restored(term, snapshot, stored)).expect_err(&what);
        assert!(problem.starts_with("inconsistent Raft state on disk: "), "{what}: {problem}");
    }
    let config = Config { max_append_bytes: 0, ..Config::new(SHARD, NodeId(1), 1) };
    let problem = Raft::new(config, restored(0, None, vec![])).expect_err("the configuration is invalid");
    assert!(problem.starts_with("invalid Raft configuration: "), "{problem}");
}

#[test]
fn a_snapshot_of_a_later_term_than_the_hard_state_raises_the_term() {
    let mut raft =
        start(restored(1, Some(meta(4, 3)), vec![])).expect("entries may be applied before they are durable");
    assert_eq!(raft.term(), 3);
    let persist = raft.ready().persist.expect("the term must be stored");
    assert_eq!(persist.hard_state, Some(HardState { term: 3, vote: None }));
}

#[test]
fn entries_are_not_applied_again_to_a_running_state_machine() {
    let mut state = restored(1, None, entries(&[1, 1, 1]));
    state.applied = 2;
    let mut raft = start(state).expect("valid state");
    let body =
        Message::Append { prev: at(3, 1), entries: vec![entry(4, 1)], commit: 4, round: 0, acknowledged: 0 };
    let output = drive(&mut raft, from(2, 1, body));
    assert_eq!(output.committed, [entry(3, 1), entry(4, 1)]);
}

#[test]
fn invalid_messages_are_ignored() {
    let mut raft = start(restored(2, None, entries(&[1, 1, 2]))).expect("valid state");
    drive(
        &mut raft,
        from(2, 2, Message::Append { prev: at(3, 2), entries: vec![], commit: 2, round: 7, acknowledged: 0 }),
    );
    let before = raft.status();
    let append = |prev, entries| Message::Append { prev, entries, commit: 2, round: 8, acknowledged: 0 };
    let chunk =
        |meta| Message::SnapshotChunk(Box::new(Chunk { meta, number: 0, last: true, data: Bytes::new() }));
    let invalid = [
        from(1, 3, Message::TimeoutNow),
        from(2, 0, append(at(3, 2), vec![])),
        from(2, u64::MAX, append(at(3, 2), vec![])),
        from(2, 2, append(at(3, 2), vec![entry(5, 2)])),
        from(2, 2, append(at(3, 2), vec![entry(4, 1)])),
        from(2, 2, append(at(3, 2), vec![entry(4, 3)])),
        from(2, 2, append(at(0, 2), vec![])),
        from(2, 2, append(at(3, 0), vec![])),
        from(2, 2, append(at(0, 0), vec![entry(1, 0)])),
        from(2, 2, append(at(u64::MAX, 2), vec![entry(0, 2)])),
        from(3, 2, append(at(3, 2), vec![entry(4, 2)])),
        from(2, 2, chunk(meta(9, 3))),
        from(2, 2, chunk(meta(0, 0))),
        from(2, 2, chunk(meta(u64::MAX, 2))),
        from(2, 2, chunk(SnapshotMeta { shard: ShardId(9), ..meta(9, 2) })),
        from(2, 2, chunk(SnapshotMeta { membership: Membership::default(), ..meta(9, 2) })),
        from(9, 2, Message::VoteReply { pre: false, granted: true }),
        from(9, 2, Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 3 }, round: 0 }),
        from(3, 2, Message::TimeoutNow),
    ];
    for input in invalid {
        let text = format!("{input:?}");
        assert!(drive(&mut raft, input).is_empty(), "{text}");
        assert_eq!(raft.status(), before, "{text}");
    }
    let misdirected = [(ShardId(2), NodeId(1)), (SHARD, NodeId(2))].map(|(shard, to)| {
        let (births, body) = (Births::default(), append(at(3, 2), vec![]));
        Input::Message(Envelope { shard, from: NodeId(2), to, term: 9, births, body })
    });
    for input in misdirected {
        assert!(drive(&mut raft, input).is_empty());
        assert_eq!(raft.status(), before);
    }
}

#[test]
fn a_leader_ignores_impossible_replies() {
    let mut raft = start(restored(2, None, entries(&[1, 1, 2]))).expect("valid state");
    lead(&mut raft);
    let before = raft.status();
    let accepted =
        |matched, round| Message::AppendReply { outcome: AppendOutcome::Accepted { matched }, round };
    let reply = |last, next| Message::SnapshotReply { last, next, installed: true };
    for body in
        [accepted(5, 0), accepted(u64::MAX, 0), accepted(4, 99), reply(at(4, 3), 0), reply(at(9, 9), 1)]
    {
        let text = format!("{body:?}");
        assert!(drive(&mut raft, from(3, 3, body)).is_empty(), "{text}");
        assert_eq!(raft.status(), before, "{text}");
    }
    let non_member = drive(&mut raft, from(7, 3, accepted(4, 0)));
    assert!(non_member.is_empty());
    assert_eq!(raft.commit(), 0);
}

#[test]
fn a_new_replica_takes_no_snapshot_before_it_knows_the_membership() {
    let mut raft = start(Restored::default()).expect("an empty disk is valid");
    let joined = Entry { index: 3, term: 1, payload: Payload::Membership(voters(&[1, 2])) };
    let entries = vec![entry(1, 1), entry(2, 1), joined];
    drive(
        &mut raft,
        from(2, 1, Message::Append { prev: at(0, 0), entries, commit: 3, round: 0, acknowledged: 0 }),
    );
    assert_eq!(raft.snapshot_meta(0), None);
    assert_eq!(raft.snapshot_meta(2), None);
    assert!(drive(&mut raft, Input::SnapshotTaken { position: at(2, 1), keep_bytes: 0 }).is_empty());
    assert_eq!(raft.status().snapshot, None);
    assert_eq!(raft.snapshot_meta(3).map(|meta| meta.membership), Some(voters(&[1, 2])));
    assert_eq!(raft.snapshot_meta(4), None);
}

/// A full log does not grow, so no new snapshot would compact it.
#[test]
fn a_log_is_compacted_once_it_is_durable() {
    let config = Config { keep_bytes: 0, ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(1, None, vec![])).expect("valid state");
    lead(&mut raft);
    let term = raft.term();
    for id in 1..=3 {
        raft.step(Input::Propose { id, command: Bytes::from_static(b"command") });
    }
    let ticket = raft.ready().persist.expect("three entries").ticket;
    let outcome = AppendOutcome::Accepted { matched: 4 };
    for node in [2, 3] {
        raft.step(from(node, term, Message::AppendReply { outcome, round: 0 }));
    }
    assert_eq!(raft.ready().committed.len(), 4);
    raft.step(Input::SnapshotTaken { position: at(4, term), keep_bytes: 0 });
    assert_eq!((raft.ready().compact, raft.status().base.index), (Some(at(1, term)), 1));
    raft.step(Input::Persisted { ticket });
    assert_eq!((raft.ready().compact, raft.status().base.index), (Some(at(4, term)), 4));
}

/// For example because its disk is full.
#[test]
fn a_snapshot_that_cannot_be_stored_is_sent_again_after_a_pause() {
    let config = Config { keep_bytes: 0, ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(0, None, vec![])).expect("valid state");
    lead(&mut raft);
    let alive = |node, matched| {
        let outcome = AppendOutcome::Accepted { matched };
        from(node, 1, Message::AppendReply { outcome, round: 0 })
    };
    drive(&mut raft, alive(2, 1));
    let failed = || from(3, 1, Message::SnapshotReply { last: at(1, 1), next: 0, installed: false });
    let taken = Input::SnapshotTaken { position: at(1, 1), keep_bytes: 0 };
    assert_eq!(drive(&mut raft, taken).snapshot_wanted.len(), 1);
    assert_eq!(drive(&mut raft, failed()).snapshot_wanted.len(), 1, "the follower may have restarted");
    for pause in [600, 1200] {
        assert!(drive(&mut raft, failed()).snapshot_wanted.is_empty());
        let mut waited = 0;
        let mut wanted = 0;
        while wanted == 0 {
            waited += 60;
            wanted =
                drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(60) }).snapshot_wanted.len();
            drive(&mut raft, alive(3, 0));
        }
        assert_eq!((waited, wanted), (pause, 1));
    }
}

/// The follower loads the state into memory before it acknowledges the snapshot, which takes a while for a large one.
#[test]
fn a_snapshot_is_kept_while_a_follower_loads_it() {
    let config = Config { keep_bytes: 0, ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(0, None, vec![])).expect("valid state");
    lead(&mut raft);
    let outcome = AppendOutcome::Accepted { matched: 1 };
    drive(&mut raft, from(2, 1, Message::AppendReply { outcome, round: 0 }));
    drive(&mut raft, Input::SnapshotTaken { position: at(1, 1), keep_bytes: 0 });
    let chunk = |number, last| Input::ChunkRead {
        to: NodeId(3),
        chunk: Chunk { meta: meta(1, 1), number, last, data: Bytes::new() },
    };
    drive(&mut raft, chunk(0, false));
    drive(&mut raft, chunk(1, false));
    drive(&mut raft, chunk(2, true));
    let mut kept_with_replies = |next| {
        for _ in 0..1000 {
            drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(60) });
            let outcome = AppendOutcome::Accepted { matched: 1 };
            drive(&mut raft, from(2, 1, Message::AppendReply { outcome, round: 0 }));
            drive(&mut raft, from(3, 1, Message::SnapshotReply { last: at(1, 1), next, installed: false }));
        }
        raft.snapshot_in_use()
    };
    assert_eq!(kept_with_replies(2), Some(at(1, 1)));
    assert_eq!(kept_with_replies(1), None, "the transfer makes no progress");
}

#[test]
fn an_unreadable_snapshot_makes_the_leader_append_an_entry() {
    let config = Config { keep_bytes: 0, ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(0, None, vec![])).expect("valid state");
    lead(&mut raft);
    let accepted = |matched| {
        let outcome = AppendOutcome::Accepted { matched };
        from(2, 1, Message::AppendReply { outcome, round: 0 })
    };
    drive(&mut raft, accepted(1));
    let wanted =
        |output: Output| output.snapshot_wanted.iter().map(|chunk| chunk.snapshot).collect::<Vec<_>>();
    assert_eq!(
        wanted(drive(&mut raft, Input::SnapshotTaken { position: at(1, 1), keep_bytes: 0 })),
        [at(1, 1)]
    );
    let unreadable = || Input::ChunkUnavailable { to: NodeId(3), snapshot: at(1, 1) };
    let persist = drive(&mut raft, unreadable()).persist.expect("an entry after the snapshot");
    assert_eq!(persist.entries, [Entry { index: 2, term: 1, payload: Payload::Noop }]);
    assert_eq!(drive(&mut raft, unreadable()).persist, None, "one entry is enough");
    drive(&mut raft, accepted(2));
    drive(&mut raft, Input::SnapshotTaken { position: at(2, 1), keep_bytes: 0 });
    assert_eq!(wanted(drive(&mut raft, unreadable())), [at(2, 1)]);
}

/// The leader sent the newer snapshot before its mark was durable, and lost it in a crash.
#[test]
fn a_leader_may_send_an_older_snapshot_in_a_later_term() {
    let mut raft = start(restored(3, None, vec![])).expect("valid state");
    let chunk = |index, number| {
        let data = Bytes::from_static(b"chunk");
        Message::SnapshotChunk(Box::new(Chunk { meta: meta(index, 2), number, last: false, data }))
    };
    assert_eq!(drive(&mut raft, from(2, 3, chunk(200, 0))).store_chunks.len(), 1);
    assert!(drive(&mut raft, from(2, 3, chunk(150, 0))).store_chunks.is_empty(), "a delayed chunk");
    let asked = drive(&mut raft, from(2, 4, chunk(150, 3))).send;
    let wanted = Message::SnapshotReply { last: at(150, 2), next: 0, installed: false };
    assert_eq!(asked.last().map(|envelope| &envelope.body), Some(&wanted));
    assert_eq!(drive(&mut raft, from(2, 4, chunk(150, 0))).store_chunks.len(), 1);
}

#[test]
fn a_rejection_makes_the_leader_probe_from_the_match_index() {
    let mut raft = start(restored(0, None, vec![])).expect("valid state");
    lead(&mut raft);
    let accepted = AppendOutcome::Accepted { matched: 1 };
    drive(&mut raft, from(2, 1, Message::AppendReply { outcome: accepted, round: 0 }));
    drive(&mut raft, Input::Propose { id: 1, command: Bytes::from_static(b"lost") });
    assert_eq!(raft.status().peers[0].next, 3);
    let rejected = AppendOutcome::Rejected { prev: 2, hint: at(1, 1) };
    let output = drive(&mut raft, from(2, 1, Message::AppendReply { outcome: rejected, round: 0 }));
    assert_eq!(raft.status().peers[0].mode, PeerMode::Probe);
    let Message::Append { prev, entries, .. } = &output.send[0].body else { panic!("{output:?}") };
    assert_eq!((*prev, entries.len()), (at(1, 1), 1));
}

#[test]
fn the_timer_fires_at_the_next_deadline() {
    let mut raft = start(restored(0, None, vec![])).expect("valid state");
    let wait = raft.until_timer();
    assert!((Duration::from_millis(300)..Duration::from_millis(600)).contains(&wait));
    assert!(drive(&mut raft, Input::Tick { elapsed: wait - Duration::from_nanos(1) }).is_empty());
    assert!(!drive(&mut raft, Input::Tick { elapsed: Duration::from_nanos(1) }).is_empty());
    lead(&mut raft);
    assert_eq!(raft.until_timer(), Duration::from_millis(60));
}

#[test]
fn a_candidate_waits_longer_after_each_undecided_election() {
    let mut raft = start(restored(1, None, vec![])).expect("valid state");
    let elect = |raft: &mut Raft, doublings: u32| {
        let term = raft.term() + 1;
        drive(raft, from(2, term, Message::VoteReply { pre: true, granted: true }));
        assert_eq!(raft.role(), Role::Candidate);
        let (wait, shortest) = (raft.until_timer(), Duration::from_millis(300) * (1 << doublings));
        assert!((shortest..2 * shortest).contains(&wait), "{wait:?} after {doublings} doublings");
        drive(raft, Input::Tick { elapsed: wait });
        assert_eq!(raft.role(), Role::PreCandidate);
    };
    drive(&mut raft, Input::Campaign);
    for doublings in [0, 1, 2, 3, 4, 4] {
        elect(&mut raft, doublings);
    }
    // An undecided pre-vote means that the other replicas are not reachable, so the disks are not the problem.
    let elapsed = raft.until_timer();
    drive(&mut raft, Input::Tick { elapsed });
    elect(&mut raft, 0);
}

#[test]
fn a_replica_starts_no_election_while_its_vote_is_being_written() {
    let mut raft = start(restored(1, None, vec![])).expect("valid state");
    let request = Message::RequestVote { last: at(0, 0), pre: false, transfer: false };
    raft.step(from(2, 2, request));
    let ticket = raft.ready().persist.expect("the vote must be stored").ticket;
    for _ in 0..5 {
        raft.step(Input::Tick { elapsed: Duration::from_millis(600) });
        assert!(raft.ready().is_empty());
    }
    raft.step(Input::Persisted { ticket });
    let reply = Message::VoteReply { pre: false, granted: true };
    assert_eq!(raft.ready().send.into_iter().map(|sent| sent.body).collect::<Vec<_>>(), [reply]);
    drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(600) });
    assert_eq!(raft.role(), Role::PreCandidate);
}

#[test]
fn a_lease_read_needs_a_tick_after_it() {
    let config = Config { lease_reads: true, ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(0, None, vec![])).expect("valid state");
    lead(&mut raft);
    let echo = |round| Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 1 }, round };
    drive(&mut raft, from(2, 1, echo(0)));
    let heartbeats = drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(60) }).send;
    let Message::Append { round, .. } = heartbeats[0].body else { panic!("{heartbeats:?}") };
    drive(&mut raft, from(2, 1, echo(round)));
    raft.step(Input::Read { id: 1, lease: true });
    raft.step(Input::Tick { elapsed: Duration::from_millis(1) });
    assert_eq!(raft.ready().reads, [(1, 1)]);
    // The process may have been suspended since the last tick, and another leader elected.
    let output = drive(&mut raft, Input::Read { id: 2, lease: true });
    assert_eq!((output.reads, output.send.len()), (vec![], 2), "the read needs a heartbeat round");
}

#[test]
fn leader_contact_counts_from_the_next_tick() {
    let mut raft = start(restored(1, None, vec![])).expect("valid state");
    drive(
        &mut raft,
        from(2, 1, Message::Append { prev: at(0, 0), entries: vec![], commit: 0, round: 0, acknowledged: 0 }),
    );
    // The message may have arrived at the very end of these 299 ms.
    drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(299) });
    drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(299) });
    let ask = || from(3, 2, Message::RequestVote { last: at(9, 1), pre: true, transfer: false });
    let granted = |output: &Output| matches!(output.send[0].body, Message::VoteReply { granted: true, .. });
    assert!(!granted(&drive(&mut raft, ask())));
    raft.step(Input::Tick { elapsed: Duration::from_millis(1) });
    raft.ready();
    assert!(granted(&drive(&mut raft, ask())));
}

#[test]
fn an_interrupted_compaction_is_finished_at_the_start() {
    let config = Config { keep_bytes: entry(1, 1).cost(), ..Config::new(SHARD, NodeId(1), 1) };
    let mut raft = Raft::new(config, restored(1, Some(meta(3, 1)), entries(&[1; 5]))).expect("valid state");
    assert_eq!((raft.ready().compact, raft.status().base), (Some(at(2, 1)), at(2, 1)));
}

/// Its state machine may be slow, or its snapshots may fail.
#[test]
fn a_follower_with_a_full_log_accepts_no_entries_until_it_is_compacted() {
    // The log is full in the second case.
    for committed in [0, 5] {
        let config = Config {
            max_log_bytes: 150,
            max_uncommitted_bytes: 50,
            keep_bytes: 0,
            ..Config::new(SHARD, NodeId(1), 1)
        };
        let state = Restored { commit: committed, ..restored(1, None, entries(&[1; 5])) };
        let mut raft = Raft::new(config, state).expect("valid state");
        let mut answer = |index, commit| {
            let prev = at(index - 1, if index > 6 { 2 } else { 1 });
            let append =
                Message::Append { prev, entries: vec![entry(index, 2)], commit, round: 0, acknowledged: 0 };
            let output = drive(&mut raft, from(2, 2, append));
            let Message::AppendReply { outcome, .. } = output.send[0].body else { panic!("{output:?}") };
            (outcome, raft.status().last.index, raft.commit())
        };
        let accepted = |matched| AppendOutcome::Accepted { matched };
        assert_eq!(answer(6, 0), (accepted(6), 6, committed), "a new leader cannot commit without it");
        assert_eq!(answer(7, 6), (accepted(7), 7, 6));
        assert_eq!(answer(8, 7), (accepted(7), 7, 7));
        assert_eq!(answer(9, 8), (accepted(7), 7, 7), "a full log does not reject the append");
        drive(&mut raft, Input::SnapshotTaken { position: at(7, 2), keep_bytes: 0 });
        let append =
            Message::Append { prev: at(9, 2), entries: vec![], commit: 9, round: 0, acknowledged: 0 };
        let output = drive(&mut raft, from(2, 2, append));
        let outcome = AppendOutcome::Rejected { prev: 9, hint: at(7, 2) };
        assert_eq!(output.send[0].body, Message::AppendReply { outcome, round: 0 });
    }
}

/// Lets the leader n1 of the voters 1, 2 and 3 follow a placement, while the nodes `dead` do not answer any more.
/// Returns after how long the voters change, or `None` if they do not.
fn time_until_moved(wanted: &[u64], dead: &[u64]) -> Option<Duration> {
    let mut raft = start(restored(1, None, vec![])).expect("valid state");
    lead(&mut raft);
    let timeouts = Config::new(SHARD, NodeId(1), 1).timeouts;
    let heartbeat = |raft: &mut Raft, dead: &[u64]| {
        for sent in drive(raft, Input::Tick { elapsed: timeouts.heartbeat }).send {
            let Message::Append { prev, entries, round, .. } = sent.body else { continue };
            let outcome = AppendOutcome::Accepted { matched: prev.index + entries.len() as u64 };
            let reply = Envelope {
                from: sent.to,
                to: sent.from,
                births: Births { from: sent.births.to, to: sent.births.from },
                body: Message::AppendReply { outcome, round },
                ..sent
            };
            if !dead.contains(&reply.from.0) {
                drive(raft, Input::Message(reply));
            }
        }
    };
    heartbeat(&mut raft, &[]);
    let (before, wanted) = (raft.membership().voters.clone(), voters(wanted).voters);
    raft.step(Input::Place(Placement { number: 1, nodes: wanted.clone(), ..Placement::default() }));
    let mut time = Duration::ZERO;
    while raft.membership().voters == before && time < 2 * timeouts.placement {
        time += timeouts.heartbeat;
        heartbeat(&mut raft, dead);
    }
    let has_moved = raft.membership().voters == wanted;
    assert!(has_moved || raft.role() == Role::Leader, "the shard must stay available");
    has_moved.then_some(time)
}

#[test]
fn a_learner_that_has_caught_up_does_not_wait_for_a_voter_that_is_down() {
    let timeouts = Config::new(SHARD, NodeId(1), 1).timeouts;
    for wanted in [&[1, 2, 4][..], &[1, 2, 3, 4], &[1, 3]] {
        let time = time_until_moved(wanted, &[2]);
        assert!(time.is_some_and(|time| time <= timeouts.election.start), "{wanted:?}: {time:?}");
    }
}

#[test]
fn a_new_node_that_never_answers_does_not_replace_a_voter() {
    for (wanted, dead) in
        [(&[1, 2, 4][..], &[4][..]), (&[1, 2, 4], &[3, 4]), (&[1, 2, 3, 4], &[4]), (&[1, 4, 5], &[5])]
    {
        assert_eq!(time_until_moved(wanted, dead), None, "{wanted:?} without {dead:?}");
    }
}

/// Node 2 has answered a moment before the placement arrives.
#[test]
fn the_voters_do_not_change_to_nodes_without_a_live_majority() {
    for (wanted, dead) in [(&[1, 2][..], &[2][..]), (&[1, 2, 4], &[2, 4]), (&[4, 5, 6], &[5, 6])] {
        assert_eq!(time_until_moved(wanted, dead), None, "{wanted:?} without {dead:?}");
    }
}

#[test]
fn a_new_node_that_never_answers_does_not_hold_up_the_others() {
    let pause = Config::new(SHARD, NodeId(1), 1).timeouts.learner_contact;
    for (wanted, dead) in [(&[4, 5, 6][..], &[6][..]), (&[1, 4, 5], &[2, 5])] {
        let time = time_until_moved(wanted, dead);
        assert!(time.is_some_and(|time| (pause..2 * pause).contains(&time)), "{wanted:?}: {time:?}");
    }
}

fn with_lease(restored: Restored) -> Raft {
    let config = Config { lease_reads: true, ..Config::new(SHARD, NodeId(1), 1) };
    Raft::new(config, restored).expect("valid state")
}

fn campaigns(output: &Output) -> bool {
    output.send.iter().any(|envelope| matches!(envelope.body, Message::RequestVote { .. }))
}

/// The election timeout has passed, but the heartbeat, which may just have arrived, is processed before the tick.
#[test]
fn a_follower_does_not_campaign_while_a_lease_may_be_valid() {
    let mut raft = with_lease(restored(1, None, vec![]));
    let heartbeat = Message::Append { prev: at(0, 0), entries: vec![], commit: 0, round: 1, acknowledged: 0 };
    drive(&mut raft, from(2, 1, heartbeat));
    for elapsed in [600, 299] {
        let output = drive(&mut raft, Input::Tick { elapsed: Duration::from_millis(elapsed) });
        assert!(!campaigns(&output) && !campaigns(&drive(&mut raft, Input::Campaign)), "{elapsed}");
    }
    raft.step(Input::Tick { elapsed: Duration::from_millis(1) });
    assert!(campaigns(&drive(&mut raft, Input::Campaign)));
}

/// A vote for itself is not enough: another replica may have won that term.
#[test]
fn with_leases_only_a_former_leader_campaigns_immediately_after_a_restart() {
    for (led, expected) in [(Some(2), true), (Some(1), false), (None, false)] {
        let hard_state = HardState { term: 2, vote: Some(NodeId(1)) };
        let mut raft = with_lease(Restored { hard_state, led, ..restored(2, None, entries(&[1, 2])) });
        assert_eq!(campaigns(&drive(&mut raft, Input::Campaign)), expected, "{led:?}");
    }
}

/// The sender may also lead the current term, and have started a round with the same number since.
#[test]
fn a_heartbeat_round_of_an_earlier_term_is_not_confirmed() {
    let mut raft = start(restored(3, None, vec![])).expect("valid state");
    let late = Message::Append { prev: at(5, 2), entries: vec![], commit: 0, round: 7, acknowledged: 0 };
    let output = drive(&mut raft, from(2, 2, late));
    assert_eq!(output.send[0].term, 3);
    assert!(matches!(output.send[0].body, Message::AppendReply { round: 0, .. }), "{output:?}");
}

/// Without a durable term it would not know after a restart that a lease may depend on it.
#[test]
fn a_heartbeat_round_is_not_confirmed_before_the_term_is_durable() {
    let mut raft = with_lease(restored(0, None, vec![]));
    let append =
        |round| Message::Append { prev: at(5, 1), entries: vec![], commit: 0, round, acknowledged: 0 };
    let echo = |output: &Output| match output.send[..] {
        [Envelope { body: Message::AppendReply { round, .. }, .. }] => round,
        _ => panic!("{output:?}"),
    };
    assert_eq!(echo(&drive(&mut raft, from(2, 1, append(1)))), 0);
    assert_eq!(echo(&drive(&mut raft, from(2, 1, append(2)))), 2);
}

fn heartbeat(prev: LogPosition, acknowledged: Index) -> Input {
    from(2, 2, Message::Append { prev, entries: vec![], commit: 0, round: 1, acknowledged })
}

#[test]
fn a_replica_that_lost_acknowledged_entries_stops() {
    let lost = [
        (at(3, 1), 3, false),
        (at(0, 0), 3, false),
        // The log ends too early.
        (at(0, 0), 4, true),
        (at(3, 2), 2, false),
        // The disk holds an older copy of the log with a different entry there.
        (at(3, 2), 3, true),
    ];
    for (prev, acknowledged, is_lost) in lost {
        let mut raft = start(restored(2, None, entries(&[1, 1, 1]))).expect("valid state");
        let output = drive(&mut raft, heartbeat(prev, acknowledged));
        let loss = DataLoss::Here { leader: NodeId(2), acknowledged, last: at(3, 1) };
        assert_eq!(output.loss, is_lost.then_some(loss), "{prev} {acknowledged}");
        if is_lost {
            assert_eq!(output, Output { loss: Some(loss), ..Output::default() });
            let vote = Message::RequestVote { last: at(9, 2), pre: false, transfer: true };
            assert!(drive(&mut raft, from(3, 3, vote)).is_empty());
            assert!(drive(&mut raft, Input::Tick { elapsed: Duration::from_secs(9) }).is_empty());
        }
    }
}

#[test]
fn a_follower_confirms_no_entry_that_a_new_leader_may_lack() {
    let mut raft =
        start(Restored { commit: 4, ..restored(2, None, entries(&[1, 1, 1, 1])) }).expect("valid state");
    let probe = Message::Append { prev: at(1, 1), entries: vec![], commit: 2, round: 1, acknowledged: 0 };
    let replies: Vec<_> =
        drive(&mut raft, from(2, 2, probe)).send.into_iter().map(|sent| sent.body).collect();
    assert_eq!(replies, [Message::AppendReply { outcome: AppendOutcome::Accepted { matched: 2 }, round: 1 }]);
}

#[test]
fn a_replica_does_not_follow_a_leader_that_lacks_committed_entries() {
    let stored = Restored { commit: 3, ..restored(2, None, entries(&[1, 1, 1, 1])) };
    let compacted = restored(2, Some(meta(3, 1)), entries(&[1, 1, 1, 1]).split_off(3));
    let append =
        |prev, entries| from(2, 2, Message::Append { prev, entries, commit: 0, round: 1, acknowledged: 0 });
    let lost = [
        (append(at(4, 2), vec![]), false),
        (append(at(3, 1), vec![entry(4, 2)]), false),
        (append(at(3, 2), vec![]), true),
        (append(at(1, 1), vec![entry(2, 2)]), true),
    ];
    for restored in [stored, compacted] {
        for (input, is_lost) in &lost {
            let mut raft = start(restored.clone()).expect("valid state");
            let loss = DataLoss::Elsewhere { leader: NodeId(2), committed: at(3, 1) };
            assert_eq!(drive(&mut raft, input.clone()).loss, is_lost.then_some(loss), "{input:?}");
        }
    }
}

#[test]
fn messages_of_other_incarnations_are_ignored() {
    let birth = at(7, 2);
    let later = at(9, 3);
    let config = Config { birth, ..Config::new(SHARD, NodeId(1), 1) };
    let vote = |births: Births| {
        let body = Message::RequestVote { last: at(20, 4), pre: false, transfer: true };
        Input::Message(Envelope { shard: SHARD, from: NodeId(2), to: NodeId(1), term: 5, births, body })
    };
    let added = || Restored { bootstrap: Membership::default(), ..restored(0, None, vec![]) };
    let replica = || Raft::new(config.clone(), added()).expect("valid state");
    let granted = |output: &Output| output.send.iter().any(|sent| sent.births.from == birth);
    assert!(granted(&drive(&mut replica(), vote(Births { from: at(8, 2), to: birth }))));
    // The message is for an earlier incarnation on this node.
    assert!(drive(&mut replica(), vote(Births { from: at(8, 2), to: Default::default() })).is_empty());
    // The message is for a later incarnation, so this one was removed.
    let output = drive(&mut replica(), vote(Births { from: at(8, 2), to: later }));
    assert_eq!(output, Output { removed: true, ..Output::default() });
    // The message comes from an earlier incarnation of a member.
    let mut founder = replica();
    let mut known = voters(&[1, 2, 3]);
    known.births = [(NodeId(1), birth), (NodeId(2), later)].into();
    let entries = vec![Entry { index: 1, term: 1, payload: Payload::Membership(known) }];
    let body = Message::Append { prev: at(0, 0), entries, commit: 1, round: 0, acknowledged: 0 };
    let births = Births { from: Default::default(), to: birth };
    let append = Envelope { shard: SHARD, from: NodeId(3), to: NodeId(1), term: 4, births, body };
    assert!(!drive(&mut founder, Input::Message(append)).committed.is_empty());
    assert!(drive(&mut founder, vote(Births { from: at(8, 2), to: birth })).is_empty());
    assert!(granted(&drive(&mut founder, vote(Births { from: later, to: birth }))));
}

/// A replica that catches up reads the memberships in which an earlier replica on its node was a voter.
#[test]
fn a_replica_does_not_campaign_as_an_earlier_incarnation() {
    let birth = at(7, 2);
    for (listed, expected) in [(at(1, 1), false), (birth, true)] {
        let membership = Membership { births: [(NodeId(1), listed)].into(), ..voters(&[1, 2, 3]) };
        let log = vec![Entry { index: 1, term: 1, payload: Payload::Membership(membership) }];
        let state = Restored { bootstrap: Membership::default(), ..restored(2, None, log) };
        let config = Config { birth, ..Config::new(SHARD, NodeId(1), 1) };
        let mut raft = Raft::new(config, state).expect("valid state");
        assert_eq!(campaigns(&drive(&mut raft, Input::Campaign)), expected, "{listed}");
    }
}

/// Numbers that a broken or malicious peer might send.
fn number(rng: &mut fastrand::Rng) -> u64 {
    const EXTREMES: [u64; 6] = [0, 1 << 32, (1 << 62) - 1, 1 << 62, u64::MAX - 1, u64::MAX];
    if rng.u8(0..8) == 0 { EXTREMES[rng.usize(0..EXTREMES.len())] } else { rng.u64(0..8) }
}

fn any_entries(rng: &mut fastrand::Rng, prev: LogPosition) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for offset in 0..rng.u64(0..4) {
        let index = if rng.u8(0..9) == 0 { number(rng) } else { prev.index.wrapping_add(1 + offset) };
        let term = if rng.u8(0..9) == 0 { number(rng) } else { prev.term.max(1) };
        let payload = match rng.u8(0..3) {
            0 => Payload::Noop,
            1 => Payload::Command(Bytes::from_static(b"x")),
            _ => Payload::Membership(any_membership(rng)),
        };
        entries.push(Entry { index, term, payload });
    }
    entries
}

fn any_membership(rng: &mut fastrand::Rng) -> Membership {
    let mut set = || (0..rng.u64(0..4)).map(|_| NodeId(rng.u64(0..5))).collect();
    Membership { voters: set(), outgoing: set(), learners: set(), ..Membership::default() }
}

fn any_message(rng: &mut fastrand::Rng) -> Message {
    let mut position = || at(number(rng), number(rng));
    let (prev, last) = (position(), position());
    match rng.u8(0..8) {
        0 => Message::RequestVote { last, pre: rng.bool(), transfer: rng.bool() },
        1 => Message::VoteReply { pre: rng.bool(), granted: rng.bool() },
        2 | 3 => {
            let entries = any_entries(rng, prev);
            // A plausible value would stop the replica, so keep it rare.
            let acknowledged = if rng.u8(0..50) == 0 { number(rng) } else { 0 };
            Message::Append { prev, entries, commit: number(rng), round: number(rng), acknowledged }
        }
        4 => {
            let outcome = if rng.bool() {
                AppendOutcome::Accepted { matched: number(rng) }
            } else {
                AppendOutcome::Rejected { prev: number(rng), hint: last }
            };
            Message::AppendReply { outcome, round: number(rng) }
        }
        5 => {
            let meta = SnapshotMeta { shard: SHARD, last, membership: any_membership(rng) };
            let number = u32::try_from(number(rng)).unwrap_or(u32::MAX);
            Message::SnapshotChunk(Box::new(Chunk { meta, number, last: rng.bool(), data: Bytes::new() }))
        }
        6 => {
            let next = u32::try_from(number(rng)).unwrap_or(u32::MAX);
            Message::SnapshotReply { last, next, installed: rng.bool() }
        }
        _ => Message::TimeoutNow,
    }
}

#[test]
fn random_messages_cause_no_panic() {
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut raft = start(restored(2, None, entries(&[1, 1, 2]))).expect("valid state");
        for _ in 0..300 {
            let term = if rng.u8(0..4) == 0 { number(&mut rng) } else { raft.term() };
            let input = match rng.u8(0..12) {
                0 => Input::Tick { elapsed: Duration::from_millis(rng.u64(0..700)) },
                1 => Input::Propose { id: 1, command: Bytes::new() },
                2 => Input::Read { id: 1, lease: rng.bool() },
                3 => Input::TransferLeader { id: 1, to: rng.bool().then_some(NodeId(2)) },
                _ => {
                    let body = any_message(&mut rng);
                    from(rng.u64(0..5), term, body)
                }
            };
            let output = drive(&mut raft, input);
            if output.loss.is_some() {
                raft = start(restored(2, None, entries(&[1, 1, 2]))).expect("valid state");
            }
            for chunk in output.store_chunks {
                raft.step(Input::ChunkStored { transfer: chunk.transfer, number: chunk.chunk.number });
            }
        }
    }
}

#[test]
fn entries_that_were_compacted_while_they_were_read_are_replaced_by_the_snapshot() {
    let all = entries(&[1, 1, 2, 2, 2, 3]);
    let cost = all[0].cost();
    let unread = Unread { base: at(1, 1), runs: vec![(at(2, 1), cost), (at(5, 2), 3 * cost)] };
    let mut raft = start(Restored { unread, ..restored(3, Some(meta(5, 2)), all[5..].to_vec()) }).unwrap();
    lead(&mut raft);
    let reply = |outcome| from(2, 4, Message::AppendReply { outcome, round: 0 });
    drive(&mut raft, reply(AppendOutcome::Rejected { prev: 6, hint: at(2, 1) }));
    drive(&mut raft, reply(AppendOutcome::Accepted { matched: 2 }));
    raft.limit_log(cost);
    raft.step(Input::SnapshotTaken { position: at(5, 2), keep_bytes: 0 });
    raft.step(Input::EntriesRead { to: NodeId(2), entries: all[2..5].to_vec() });
    assert!(raft.ready().snapshot_wanted.iter().any(|wanted| wanted.to == NodeId(2)));
}

#[test]
fn only_the_first_pre_vote_of_a_shard_comes_before_a_long_election_timeout() {
    let timeout = Duration::from_secs(10);
    let after_a_second = |term| {
        let config = Config { timeouts: Timeouts::new(timeout), ..Config::new(SHARD, NodeId(1), 1) };
        let mut raft = Raft::new(config, restored(term, None, Vec::new())).expect("a valid state");
        drive(&mut raft, Input::Tick { elapsed: Duration::from_secs(1) });
        raft
    };
    assert_eq!(after_a_second(1).role(), Role::Follower);

    let mut new = after_a_second(0);
    assert_eq!(new.role(), Role::PreCandidate);
    drive(&mut new, from(2, 1, Message::VoteReply { pre: true, granted: true }));
    assert_eq!(new.role(), Role::Candidate);
    assert!(new.until_timer() >= timeout, "the votes may need the whole timeout to reach slow disks");
}
