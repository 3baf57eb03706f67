//! Passes time to the Raft core, with every batch of inputs and when a timer fires.
//!
//! Waking a thread costs more than the work of an idle replica. So the timers of all idle replicas of a node fire
//! together.

use std::time::Duration;

use actix::prelude::*;

use super::RaftPeer;
use crate::actors::common::ticks::{after, every};
use crate::logic::raft::{Input, Role};
use crate::logic::until_multiple;

/// The shortest timer.
const MIN_WAIT: Duration = Duration::from_millis(1);

/// The interval of housekeeping: membership and size limits.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before the startup pre-vote is first repeated. Each further pause is a quarter longer.
pub(super) const FIRST_PRE_VOTE_PAUSE: Duration = Duration::from_millis(10);

impl RaftPeer {
    /// Repeats the pre-vote that this actor began at startup. Pre-vote requests are lost until the link is up and the
    /// other replica has loaded its data, so a restarted cluster would otherwise sit idle for an election timeout.
    pub(super) fn repeat_pre_vote(&self, pause: Duration, ctx: &mut Context<Self>) {
        if self.core.role() == Role::PreCandidate && pause < HOUSEKEEPING_INTERVAL {
            ctx.run_later(pause, move |peer, ctx| {
                peer.join_batch(ctx);
                peer.core.request_pre_votes();
                peer.repeat_pre_vote(pause + pause / 4, ctx);
            });
        }
    }

    pub(super) fn schedule_housekeeping(&self, ctx: &mut Context<Self>) {
        let first = until_multiple(self.replica.clock.now(), HOUSEKEEPING_INTERVAL);
        ctx.run_later(first, |peer, ctx| {
            every(ctx, HOUSEKEEPING_INTERVAL, Self::do_housekeeping);
            peer.do_housekeeping(ctx);
        });
    }

    fn do_housekeeping(&mut self, ctx: &mut Context<Self>) {
        self.report_limits();
        self.compare_voters();
        self.hand_over_if_due();
        self.check_membership();
        self.publish_log();
        self.watch_backlogs();
        self.flush(ctx);
    }

    pub(super) fn tick(&mut self) {
        let now = self.replica.clock.now();
        let elapsed = now.saturating_sub(self.last_tick);
        for (node, (traffic, reported)) in &mut self.backlogs {
            let total = traffic.backlog();
            if total > *reported {
                self.core.note_backlog(*node, total - *reported, elapsed);
                *reported = total;
            }
        }
        self.core.step(Input::Tick { elapsed });
        self.last_tick = now;
    }

    /// Updates the set of nodes whose backlog is tracked: the members and the leader. The leader is added separately,
    /// because a new replica knows its leader before it knows the members.
    pub(super) fn watch_backlogs(&mut self) {
        let mut nodes = self.core.membership().members();
        nodes.extend(self.core.leader());
        self.backlogs.retain(|node, _| nodes.contains(node));
        for node in nodes {
            if let Some(traffic) = self.replica.router.traffic(node) {
                self.backlogs.entry(node).or_insert_with(|| (traffic.clone(), traffic.backlog()));
            }
        }
    }

    /// Sets the timer for the core's next deadline. An earlier timer is kept; when it fires, nothing is due and it is
    /// set again. This way a follower does not reset its timer for every message from the leader.
    pub(super) fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let wait = self.core.until_timer().max(MIN_WAIT);
        if wait > HOUSEKEEPING_INTERVAL {
            // The next housekeeping comes first, and sets the timer. So an idle follower wakes for no timer of its own
            // while heartbeats arrive.
            if let Some((_, needless)) = self.timer.take() {
                ctx.cancel_future(needless);
            }
            return;
        }
        let at = self.last_tick.saturating_add(wait);
        if self.timer.is_some_and(|(set, _)| set <= at) {
            return;
        }
        let handle = after(ctx, wait, |peer, ctx| {
            peer.timer = None;
            peer.flush(ctx);
        });
        if let Some((_, late)) = self.timer.replace((at, handle)) {
            ctx.cancel_future(late);
        }
    }
}
