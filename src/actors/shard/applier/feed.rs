//! What the applier does for the watch server: it sends the journal while a client watches, and reads changes.

use actix::prelude::*;
use actix_supervision::Port;

use super::{ANSWER_OVERHEAD, ANSWER_SLICE, Applier, SEARCH_OVERHEAD};
use crate::actors::shard::watching::{FeedMessage, WatchMessage};
use crate::logic::kv::op::{Changes, Command, Op, Outcome, Revision};

/// What each change that a read may look at counts for in a slice of answers, in bytes.
const CHANGE_OVERHEAD: usize = 16;

/// The connection to the watch server.
#[derive(Default)]
pub(super) struct Feed {
    server: Option<Port<WatchMessage>>,
    is_wanted: bool,
    /// The floor and the revision of the last journal that was sent.
    sent: Option<(Revision, Revision)>,
}

impl Applier {
    /// Sets the watch server of the replica.
    pub(crate) fn with_watches(mut self, server: Port<WatchMessage>) -> Self {
        self.feed.server = Some(server);
        self
    }

    /// Sends the journal, if it is wanted and has changed.
    pub(super) fn send_journal(&mut self) {
        let Feed { server: Some(server), is_wanted: true, sent } = &mut self.feed else { return };
        let journal = self.state.machine.journal();
        let span = (journal.floor(), journal.revision());
        if sent.replace(span) != Some(span) {
            let _ = server.tell(WatchMessage::Journal(journal.clone()));
        }
    }

    /// Sends the journal before a command shortens it. Otherwise the watch server could not tell that the changes
    /// since the last one are of no interest to its polls.
    pub(super) fn send_journal_before(&mut self, command: &Command) {
        if matches!(command, Command::Compact { .. } | Command::LimitHistory { .. }) {
            self.send_journal();
        }
    }

    /// Executes the first reads, up to a slice of answers.
    fn read_changes(&self, reads: Vec<Changes>) -> Vec<Outcome> {
        let (machine, mut outcomes, mut bytes) = (&self.state.machine, Vec::new(), 0);
        for changes in reads {
            let (later, _) = machine.journal().keys_after(changes.after, 0).size_hint();
            let outcome = machine.read(&Op::Changes(Box::new(changes)));
            bytes += (later * CHANGE_OVERHEAD).min(4 * SEARCH_OVERHEAD);
            bytes +=
                outcome.as_ref().map_or(0, |it| ANSWER_OVERHEAD * it.result.parts() + it.result.payload());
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
            FeedMessage::Follow(is_wanted) => {
                (self.feed.is_wanted, self.feed.sent) = (is_wanted, None);
                self.send_journal();
            }
            FeedMessage::Read { generation, reads } => {
                let outcomes = self.read_changes(reads);
                if let Some(server) = &self.feed.server {
                    let _ = server.tell(WatchMessage::Read { generation, outcomes });
                }
            }
        }
    }
}
