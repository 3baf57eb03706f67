//! Watchers within the process, such as those of the etcd port. [`Subscriptions`] makes the decisions.
//!
//! [`Subscriptions`]: crate::logic::watch::Subscriptions

use actix::Context;

use super::{Reader, WatchServer};
use crate::actors::shard::watching::{Delivery, Origin, Subscribe};
use crate::logic::kv::op::Changes;

/// The size at which a page of events ends.
pub(super) const PAGE_BYTES: u32 = 512 << 10;

impl WatchServer {
    pub(super) fn serve_subscriber(&mut self, id: u64, request: Subscribe, ctx: &mut Context<Self>) {
        let subscriptions = &mut self.subscriptions;
        let polls = &mut self.watchers;
        match request {
            Subscribe::Open(inbox, after) => {
                subscriptions.open(id);
                self.inboxes.insert(id, inbox);
                self.follow(after, ctx);
            }
            // The subscriber is registered with an earlier incarnation of this actor, and is about to notice the
            // restart.
            _ if !self.inboxes.contains_key(&id) => {}
            Subscribe::Start { number, changes, origin } => {
                let max_bytes = if changes.max_bytes == 0 { PAGE_BYTES } else { changes.max_bytes };
                let changes = Changes { max_bytes, ..changes };
                // A client's start revision must fail if it is compacted, so force a read. Scanning for changes would
                // bypass the compaction by using a copy, and a mirror does not know about compactions.
                let is_compacted = polls.journal().is_some_and(|journal| changes.after < journal.floor());
                let must_read = origin == Origin::Client && (is_compacted || self.spec.is_mirror);
                let first_copy = if origin == Origin::Client { self.copies.next() } else { 0 };
                subscriptions.start((id, number), changes, first_copy, must_read, polls);
            }
            Subscribe::Cancel { number } => subscriptions.cancel((id, number), polls),
            Subscribe::Resume => subscriptions.resume(id, polls),
            Subscribe::Progress { least, tag } => subscriptions.ask_for_progress(id, least, tag),
            Subscribe::Read { number, changes, reply } => {
                let changes = Changes { max_bytes: PAGE_BYTES, ..changes };
                polls.read_at_once(changes, Reader::Part((id, number), reply));
            }
            Subscribe::Continue { number, after } => subscriptions.poll((id, number), after, polls),
            Subscribe::Close => {
                subscriptions.close(id);
                self.inboxes.remove(&id);
                self.last_poll = self.spec.clock.now();
            }
        }
    }

    pub(super) fn deliver(&self, subscriber: u64, delivery: Delivery) {
        if let Some(inbox) = self.inboxes.get(&subscriber) {
            // If the subscriber has ended, its last message is on the way.
            let _ = inbox.deliveries.send(delivery);
        }
    }

    pub(super) fn send_notices(&mut self) {
        for (subscriber, notice) in self.subscriptions.take_notices() {
            self.deliver(subscriber, Delivery::Notice(notice));
        }
    }

    /// Sends each subscriber the revisions at which its watchers should resume. The revision of an idle watcher's last
    /// event would not do, because it may be compacted.
    pub(super) fn send_cursors(&self) {
        for subscriber in self.inboxes.keys() {
            self.deliver(
                *subscriber,
                Delivery::Cursors(self.subscriptions.cursors(*subscriber, &self.watchers)),
            );
        }
    }
}
