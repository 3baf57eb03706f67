//! Formats messages, outputs and states for the golden scripts.

use std::collections::BTreeMap;

use quorate_logic::ids::NodeId;
use quorate_logic::raft::entry::{Entry, Payload};
use quorate_logic::raft::membership::Membership;
use quorate_logic::raft::message::{AppendOutcome, Envelope, Message};
use quorate_logic::raft::{Output, PeerMode, Persist, RoleChange, StoreChunk};

use crate::cluster::Node;

fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
}

fn show_membership(membership: &Membership) -> String {
    let mut text = format!("voters={}", list(&membership.voters));
    for (name, nodes) in [("outgoing", &membership.outgoing), ("learners", &membership.learners)] {
        if !nodes.is_empty() {
            text += &format!(" {name}={}", list(nodes));
        }
    }
    if membership.placement > 0 {
        text += &format!(" placement={}", membership.placement);
    }
    text
}

fn show_entry(entry: &Entry) -> String {
    let payload = match &entry.payload {
        Payload::Noop => "-".into(),
        Payload::Command(data) => String::from_utf8_lossy(data).into_owned(),
        Payload::Membership(membership) => format!("({})", show_membership(membership)),
    };
    format!("{} {payload}", entry.position())
}

fn show_entries(entries: &[Entry]) -> String {
    entries.iter().map(show_entry).collect::<Vec<_>>().join(", ")
}

/// The name by which scripts select messages.
pub fn kind(message: &Message) -> &'static str {
    match message {
        Message::RequestVote { .. } => "vote",
        Message::VoteReply { .. } => "vote-reply",
        Message::Append { entries, .. } if entries.is_empty() => "heartbeat",
        Message::Append { .. } => "append",
        Message::AppendReply { .. } => "append-reply",
        Message::SnapshotChunk(_) => "chunk",
        Message::SnapshotReply { .. } => "chunk-reply",
        Message::TimeoutNow => "timeout-now",
        Message::StoreLimit(_) => "store-limit",
        Message::AskMembership => "ask-membership",
        Message::Removed => "removed",
    }
}

fn show_message(message: &Message) -> String {
    match message {
        Message::RequestVote { last, pre, transfer } => {
            let pre = if *pre { " pre-vote" } else { "" };
            let transfer = if *transfer { " transfer" } else { "" };
            format!("RequestVote{pre}{transfer} last={last}")
        }
        Message::VoteReply { pre, granted } => {
            let pre = if *pre { " pre-vote" } else { "" };
            format!("VoteReply{pre} {}", if *granted { "granted" } else { "refused" })
        }
        Message::Append { prev, entries, commit, round, .. } => {
            format!(
                "Append prev={prev} [{}] commit={commit} round={}",
                show_entries(entries),
                show_round(*round)
            )
        }
        Message::AppendReply { outcome: AppendOutcome::Accepted { matched }, round } => {
            format!("AppendReply accepted match={matched} round={}", show_round(*round))
        }
        Message::AppendReply { outcome: AppendOutcome::Rejected { prev, hint }, round } => {
            format!("AppendReply rejected prev={prev} hint={hint} round={}", show_round(*round))
        }
        Message::SnapshotChunk(chunk) => {
            let last = if chunk.last { " (last)" } else { "" };
            format!("SnapshotChunk {}{last} of {}", chunk.number, chunk.meta.last)
        }
        Message::SnapshotReply { last, installed: true, .. } => format!("SnapshotReply {last} installed"),
        Message::SnapshotReply { last, next, .. } => format!("SnapshotReply {last} next={next}"),
        Message::TimeoutNow => "TimeoutNow".into(),
        Message::StoreLimit(limit) => format!("StoreLimit {} bytes", limit.bytes),
        Message::AskMembership => "AskMembership".into(),
        Message::Removed => "Removed".into(),
    }
}

/// Formats a message with sender, recipient and term.
pub fn show_envelope(envelope: &Envelope) -> String {
    let Envelope { from, to, term, body, .. } = envelope;
    format!("{from}->{to} term {term}: {}", show_message(body))
}

fn show_persist(persist: &Persist) -> String {
    let mut parts = Vec::new();
    if let Some(meta) = &persist.snapshot {
        parts.push(format!("snapshot {} replaces the log", meta.last));
    }
    if let Some(hard_state) = &persist.hard_state {
        let vote = hard_state.vote.map_or("-".into(), |node| node.to_string());
        parts.push(format!("term={} vote={vote}", hard_state.term));
    }
    if !persist.entries.is_empty() {
        parts.push(format!("[{}]", show_entries(&persist.entries)));
    }
    format!("#{} {}", persist.ticket, parts.join(" "))
}

/// Formats the actions of a node, one per line.
pub fn show_output(node: NodeId, output: &Output, names: &BTreeMap<u64, String>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |text: String| lines.push(format!("{node} {text}"));
    if let Some(persist) = &output.persist {
        add(format!("writes {}", show_persist(persist)));
    }
    for envelope in &output.send {
        add(format!("sends {} term {}: {}", envelope.to, envelope.term, show_message(&envelope.body)));
    }
    for StoreChunk { chunk, .. } in &output.store_chunks {
        add(format!("stores chunk {} of {}", chunk.number, chunk.meta.last));
    }
    for (id, position) in &output.accepted {
        add(format!("accepts {} at {position}", names[id]));
    }
    for (id, refusal) in &output.refused {
        add(format!("refuses {}: {refusal:?}", names[id]));
    }
    if let Some(meta) = &output.load {
        add(format!("loads snapshot {} {}", meta.last, show_membership(&meta.membership)));
    }
    if !output.committed.is_empty() {
        add(format!("applies {}", show_entries(&output.committed)));
    }
    for (id, index) in &output.reads {
        add(format!("answers {} at index {index}", names[id]));
    }
    for wanted in &output.entries_wanted {
        add(format!("reads entries from {} for {}", wanted.first, wanted.to));
    }
    for wanted in &output.snapshot_wanted {
        add(format!("fetches chunk {} of {} for {}", wanted.number, wanted.snapshot, wanted.to));
    }
    if let Some(position) = &output.compact {
        add(format!("compacts up to {position}"));
    }
    if output.removed {
        add("was removed and deletes its data".into());
    }
    if let Some(loss) = &output.loss {
        add(format!("stops: {loss:?}"));
    }
    if let Some(RoleChange { role, term, leader }) = &output.role {
        let leader = leader.map_or("-".into(), |leader| leader.to_string());
        add(format!("becomes {role:?} term={term} leader={leader}"));
    }
    lines
}

/// Formats the state of a replica on one line, followed by one line for each peer of a leader.
pub fn show_status(node: &Node) -> String {
    let Some(raft) = &node.raft else { return format!("{} is down", node.config.id) };
    let status = raft.status();
    let vote = status.hard_state.vote.map_or("-".into(), |vote| vote.to_string());
    let leader = status.leader.map_or("-".into(), |leader| leader.to_string());
    let mut text = format!(
        "{} {:?} term={} vote={vote} leader={leader} log={}..{} durable={} commit={} {}",
        status.id,
        status.role,
        status.hard_state.term,
        status.base,
        status.last,
        status.durable,
        status.commit,
        show_membership(&status.membership)
    );
    for peer in &status.peers {
        let mode = match peer.mode {
            PeerMode::Probe => "probe".into(),
            PeerMode::Replicate => "replicate".into(),
            PeerMode::Snapshot { stored } => format!("snapshot, {stored} chunks"),
        };
        text += &format!("\n   {} match={} next={} {mode}", peer.node, peer.matched, peer.next);
    }
    text
}

/// A leader with lease reads counts its rounds in steps of two from 2⁶² on, and adds 1 if they can extend its lease.
fn show_round(round: u64) -> String {
    match round.checked_sub(1 << 62) {
        None => round.to_string(),
        Some(marked) => format!("{}{}", marked / 2, if marked % 2 == 1 { "" } else { " (no lease)" }),
    }
}
