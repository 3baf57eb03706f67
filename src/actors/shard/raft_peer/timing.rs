//! Passes time to the Raft core, with every batch of inputs and when a timer fires.

use std::time::Duration;

use actix::prelude::*;

use super::RaftPeer;
use crate::logic::raft::Input;

/// The shortest timer.
const MIN_WAIT: Duration = Duration::from_millis(1);

impl RaftPeer {
    pub(super) fn tick(&mut self) {
        let now = self.replica.clock.now();
        self.core.step(Input::Tick { elapsed: now.saturating_sub(self.last_tick) });
        self.last_tick = now;
    }

    /// Sets the timer for the core's next deadline. An earlier timer is kept; when it fires, nothing is due and it is
    /// set again. This way a follower does not reset its timer for every message from the leader.
    pub(super) fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let wait = self.core.until_timer().max(MIN_WAIT);
        let at = self.last_tick.saturating_add(wait);
        if self.timer.is_some_and(|(set, _)| set <= at) {
            return;
        }
        let handle = ctx.run_later(wait, |peer, ctx| {
            peer.timer = None;
            peer.flush(ctx);
        });
        if let Some((_, late)) = self.timer.replace((at, handle)) {
            ctx.cancel_future(late);
        }
    }
}
