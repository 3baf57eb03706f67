//! The waiting messages of a [mailbox](super::mailbox), including those of its recipients.

use std::collections::VecDeque;
use std::mem;

use actix::Actor;

use super::letter::Letter;
use super::relay::MailboxRelay;

pub(crate) struct Letters<A: Actor> {
    pub waiting: VecDeque<Box<dyn Letter<A>>>,
    /// Created with the first recipient. Its messages come after those in `waiting`.
    pub relay: Option<MailboxRelay<A>>,
}

impl<A: Actor> Default for Letters<A> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), relay: None }
    }
}

/// The waiting messages of any actor.
pub(crate) trait Queue: Send {
    /// The number of messages, without those in the relay.
    fn count(&self) -> usize;
    fn has_relay(&self) -> bool;
    /// Takes messages from the relay until the count is `limit`. Returns whether the relay may have more.
    fn admit(&mut self, limit: usize, capacity: usize) -> bool;
    /// Wakes the actors that wait for the relay.
    fn wake_listeners(&self);
    /// Disconnects the recipients, and takes all of their messages.
    fn disconnect(&mut self);
    /// Lets later recipients have a new relay, because actix cannot open a channel again.
    fn forget_relay(&mut self);
    /// Removes all messages, so that they can be dropped.
    fn take_all(&mut self) -> Vec<Box<dyn Send>>;
}

impl<A: Actor> Queue for Letters<A> {
    fn count(&self) -> usize {
        self.waiting.len()
    }

    fn has_relay(&self) -> bool {
        self.relay.is_some()
    }

    fn admit(&mut self, limit: usize, capacity: usize) -> bool {
        let Some(relay) = &mut self.relay else { return false };
        while self.waiting.len() < limit
            && let Some(letter) = relay.take()
        {
            self.waiting.push_back(letter);
        }
        relay.set_room(capacity.saturating_sub(self.waiting.len()));
        self.waiting.len() >= limit
    }

    fn wake_listeners(&self) {
        if let Some(relay) = &self.relay {
            relay.wake_listeners();
        }
    }

    fn disconnect(&mut self) {
        if let Some(relay) = &mut self.relay {
            self.waiting.extend(relay.disconnect());
        }
    }

    fn forget_relay(&mut self) {
        self.relay = None;
    }

    fn take_all(&mut self) -> Vec<Box<dyn Send>> {
        mem::take(&mut self.waiting).into_iter().map(|letter| letter as Box<dyn Send>).collect()
    }
}
