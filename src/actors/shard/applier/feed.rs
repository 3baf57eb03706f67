//! What the applier does for the watch server: it sends the journal while a client watches, and reads changes.

use actix::prelude::*;
use actix_supervision::Port;

use super::{ANSWER_SLICE, Applier, answer_bytes};
use crate::actors::shard::store_size::StoreSize;
use crate::actors::shard::watching::WatchMessage;
use crate::logic::kv::Excerpt;
use crate::logic::kv::op::{Command, Outcome, Revision};
use crate::messages::shard::FeedMessage;

/// The cost of each change that a read may examine, in bytes charged against `ANSWER_SLICE`.
const CHANGE_OVERHEAD: usize = 16;

/// The approximate memory overhead of an entry beyond its encoded size, and of a copy of the store.
const ENTRY_BYTES: u64 = 256;
const COPY_BYTES: u64 = 8 << 10;

/// The connection to the watch server.
#[derive(Default)]
pub(super) struct JournalSender {
    server: Option<Port<WatchMessage>>,
    is_wanted: bool,
    /// The floor and the revision of the last journal that was sent.
    sent: Option<(Revision, Revision)>,
    /// The approximate memory that all entries so far have added.
    written: u64,
    /// The size of the store with its history, for the memory plan of the node.
    resident: Option<StoreSize>,
}

impl Applier {
    /// Sets the watch server of the replica, and the counter of its memory.
    pub(crate) fn with_watches(mut self, server: Port<WatchMessage>, resident: StoreSize) -> Self {
        self.feed.server = Some(server);
        self.feed.resident = Some(resident);
        self
    }

    /// Sends the journal, if it is wanted and has changed.
    pub(super) fn send_journal(&mut self) {
        if let Some(resident) = &self.feed.resident {
            let stats = self.state.machine.stats();
            resident.set(stats.bytes + stats.history_bytes);
        }
        let JournalSender { server: Some(server), is_wanted: true, sent, written, .. } = &mut self.feed
        else {
            return;
        };
        let journal = self.state.machine.journal();
        let span = (journal.floor(), journal.revision());
        if sent.replace(span) != Some(span) {
            let _ = server.tell(WatchMessage::Journal { journal: journal.clone(), written: *written });
        }
    }

    /// Notes a command of this size before it is applied. If it shortens the history, the watch server gets a copy of
    /// the store, for the readers that have not read the last changes yet.
    pub(super) fn announce(&mut self, command: &Command, bytes: usize) {
        self.feed.written += bytes as u64 + ENTRY_BYTES;
        let is_for_others = matches!(command.inner(), Command::Compact { .. });
        let shortens = matches!(command.inner(), Command::Compact { .. } | Command::LimitHistory { .. });
        if is_for_others || (self.feed.is_wanted && shortens) {
            self.publish_rights(self.state.machine.stats().rights);
            self.send_journal();
            let written = self.feed.written;
            self.feed.written += COPY_BYTES;
            if let Some(server) = &self.feed.server {
                let store = Box::new(self.state.machine.freeze());
                let _ = server.tell(WatchMessage::Compacting { store, written, is_for_others });
            }
        }
    }

    /// Executes reads in order, until their cost reaches `ANSWER_SLICE`.
    fn read_changes(&self, reads: Vec<Excerpt>) -> Vec<Outcome> {
        let machine = &self.state.machine;
        let mut outcomes = Vec::new();
        let mut bytes = 0;
        for excerpt in reads {
            let outcome = machine.excerpt(&excerpt);
            bytes += excerpt.effort(machine.journal()) * CHANGE_OVERHEAD;
            bytes += outcome.as_ref().map_or(0, answer_bytes);
            outcomes.push(outcome);
            if bytes >= ANSWER_SLICE {
                break;
            }
        }
        outcomes
    }
}

impl Handler<FeedMessage> for Applier {
    type Result = ();

    fn handle(&mut self, message: FeedMessage, _: &mut Self::Context) {
        match message {
            FeedMessage::Follow { .. } => {
                self.feed.is_wanted = true;
                self.feed.sent = None;
                self.send_journal();
            }
            FeedMessage::Unfollow => self.feed.is_wanted = false,
            FeedMessage::Read { generation, reads } => {
                let outcomes = self.read_changes(reads);
                if let Some(server) = &self.feed.server {
                    let _ = server.tell(WatchMessage::Read { generation, outcomes });
                }
            }
        }
    }
}
