//! Tracks disk writes and what waits for them. A message that promises durability is held until the write with its
//! ticket has completed.

use std::collections::VecDeque;
use std::time::Duration;

use super::entry::SnapshotMeta;
use super::message::{AppendOutcome, Births, Envelope, Message};
use super::output::Persist;
use super::replica::Raft;
use crate::ids::{NodeId, Term};

/// The pending writes, and the messages that wait for them.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// Whether the hard state has changed since it was last written.
    pub hard_state_changed: bool,
    /// The ticket of the last write of the hard state.
    hard_state_ticket: u64,
    /// A received snapshot that will replace the stored log; see [`Persist::snapshot`].
    pub install: Option<SnapshotMeta>,
    issued: u64,
    durable: u64,
    /// The time since which no write has completed; `None` if no write is pending.
    busy_since: Option<Duration>,
    /// The messages that wait for the write with this ticket.
    held: VecDeque<(u64, Envelope)>,
}

impl Disk {
    /// Starts with state that must be written first.
    pub fn new(hard_state_changed: bool, install: Option<SnapshotMeta>) -> Self {
        Disk { hard_state_changed, install, ..Disk::default() }
    }
}

impl Raft {
    /// Sends a message that does not depend on the disk.
    pub(super) fn send(&mut self, to: NodeId, body: Message) {
        let term = self.hard_state.term;
        self.send_in_term(to, term, body);
    }

    pub(super) fn send_in_term(&mut self, to: NodeId, term: Term, body: Message) {
        debug_assert_ne!(to, self.config.id, "a replica must not send messages to itself over the network");
        let envelope = self.envelope(to, term, body);
        self.output.send.push(envelope);
    }

    /// Sends a message that depends on this replica's term, vote or log as soon as they are durable. A candidate sends
    /// its own vote to itself.
    pub(super) fn send_when_durable(&mut self, to: NodeId, body: Message) {
        let envelope = self.envelope(to, self.hard_state.term, body);
        // Changes that have not been passed to the disk will be in the next write. Without any, the message still waits
        // for the writes in progress.
        let ticket = self.disk.issued + u64::from(self.has_unwritten());
        if let Some((last_ticket, last)) = self.disk.held.back_mut()
            && *last_ticket == ticket
            && merge_replies(last, &envelope)
        {
            return;
        }
        self.disk.held.push_back((ticket, envelope));
    }

    fn envelope(&self, to: NodeId, term: Term, body: Message) -> Envelope {
        let births = Births { from: self.config.birth, to: self.birth_of(to, &body) };
        Envelope { shard: self.config.shard, from: self.config.id, to, term, births, body }
    }

    fn has_unwritten(&self) -> bool {
        self.disk.hard_state_changed || self.disk.install.is_some() || self.log.has_unwritten()
    }

    /// Whether the current term and vote would survive a crash.
    pub(super) fn hard_state_is_durable(&self) -> bool {
        if mutant!(AcknowledgesForgottenTerm) {
            return true;
        }
        !self.disk.hard_state_changed && self.disk.hard_state_ticket <= self.disk.durable
    }

    pub(super) fn take_persist(&mut self) -> Option<Persist> {
        if !self.has_unwritten() {
            return None;
        }
        self.disk.issued += 1;
        self.disk.busy_since.get_or_insert(self.now);
        let ticket = self.disk.issued;
        let changed = std::mem::take(&mut self.disk.hard_state_changed);
        if changed {
            self.disk.hard_state_ticket = ticket;
        }
        let is_stored = changed && !(mutant!(ForgetsTerm) && self.hard_state.vote.is_none());
        let mut stored = self.hard_state;
        if mutant!(ForgetsVotes) {
            stored.vote = None;
        }
        Some(Persist {
            ticket,
            snapshot: self.disk.install.take(),
            hard_state: is_stored.then_some(stored),
            commit: self.log.commit(),
            entries: self.log.take_unwritten(ticket),
        })
    }

    pub(super) fn on_persisted(&mut self, ticket: u64) {
        assert!(ticket <= self.disk.issued, "ticket {ticket} was never issued (last: {})", self.disk.issued);
        if ticket <= self.disk.durable {
            return;
        }
        self.disk.durable = ticket;
        self.disk.busy_since = (ticket < self.disk.issued).then_some(self.now);
        let was_durable = self.log.durable() >= self.compaction_target;
        self.log.written(ticket);
        self.send_held_messages();
        if !was_durable && !mutant!(CutIsNotRetried) {
            self.continue_compaction();
        }
    }

    /// Whether the disk has completed no write for the time `disk_stall`.
    #[doc(hidden)]
    pub fn is_disk_stalled(&self) -> bool {
        let has_stalled = |since| self.now.saturating_sub(since) >= self.config.timeouts.disk_stall;
        self.disk.busy_since.is_some_and(has_stalled)
    }

    /// Like `is_disk_stalled`, but the time then starts again.
    pub(super) fn disk_is_stuck(&mut self) -> bool {
        let is_stuck = self.is_disk_stalled();
        if is_stuck {
            self.disk.busy_since = Some(self.now);
        }
        is_stuck
    }

    /// Sends the messages whose writes have completed.
    pub(super) fn send_held_messages(&mut self) {
        let durable = self.disk.durable;
        while let Some((_, envelope)) = self.disk.held.pop_front_if(|(ticket, _)| *ticket <= durable) {
            if envelope.to != self.config.id {
                self.output.send.push(envelope);
            } else if envelope.term == self.hard_state.term {
                // The own vote counts only in the term in which it was cast.
                assert!(
                    matches!(envelope.body, Message::VoteReply { pre: false, granted: true }),
                    "the only message of a replica to itself must be its vote"
                );
                self.on_vote(self.config.id, false, true);
            }
        }
    }
}

/// Merges two acknowledgements that would be sent together, so that a follower replies once per disk write.
fn merge_replies(last: &mut Envelope, new: &Envelope) -> bool {
    use AppendOutcome::Accepted;
    if (last.to, last.term, last.births) != (new.to, new.term, new.births) {
        return false;
    }
    let Message::AppendReply { outcome: Accepted { matched: old_matched }, round: old_round } =
        &mut last.body
    else {
        return false;
    };
    let Message::AppendReply { outcome: Accepted { matched }, round } = &new.body else {
        return false;
    };
    *old_matched = (*old_matched).max(*matched);
    *old_round = (*old_round).max(*round);
    true
}
