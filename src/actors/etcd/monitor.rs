//! The monitor: follows the leader and the users, for the headers of responses and for calls that must end when they
//! change. It also reads the revision for new watchers, and runs what calls leave behind when they end.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::Duration;

use actix::prelude::*;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::{Gateway, REQUEST_TIMEOUT};
use crate::logic::requests::batching::should_send_batch;
use crate::messages::monitor::{AskRevision, Current, Detach};
use crate::messages::shard::FollowLeader;
use crate::messages::shard::Leadership;

/// The time without a leader after which clients are told. They do not notice an ordinary election.
const ELECTION_GRACE: Duration = Duration::from_secs(3);

/// How often a node without a replica asks the leader for a sign of life, and how long it waits for one.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long new watchers wait for the leader before they start at the revision of this node.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the monitor has found. Only the monitor writes it, and every call reads it.
#[derive(Default)]
pub(super) struct MonitorState {
    term: AtomicU64,
    is_leaderless: AtomicBool,
    /// The last term in which the replica has known a leader, and the number of such terms.
    led_term: AtomicU64,
    leader_changes: AtomicU64,
    /// Notified when the leader is lost, or the users or the mode of the store change.
    pub(super) changed: Notify,
}

impl MonitorState {
    /// Returns the term of the replica on this node; 0 if it has never had one.
    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.is_leaderless.load(Ordering::Relaxed)
    }
}

impl Gateway {
    /// Without a leader, a node still serves what it has.
    async fn current(self: Arc<Self>) -> Option<Current> {
        if !self.monitored.is_leaderless()
            && let Ok(Ok(revision)) = timeout(LEADER_TIMEOUT, self.own().revision()).await
        {
            return Some(Current { revision, is_confirmed: true });
        }
        let Some(revision) = self.own().local_revision().await else {
            // The streams ask again at once.
            sleep(LEADER_TIMEOUT).await;
            return None;
        };
        Some(Current { revision: revision.max(self.revision.load(Ordering::Relaxed)), is_confirmed: false })
    }
}

/// The monitor of a port.
pub(crate) struct Monitor {
    gateway: Arc<Gateway>,
    /// The timer that was started when the leader was lost.
    grace: Option<SpawnHandle>,
    detached: FuturesUnordered<BoxFuture<'static, ()>>,
    /// Those that wait for the next read of the revision. A running one may have begun too early for them.
    asking: Vec<oneshot::Sender<Current>>,
    /// The number of those that wait for a running read.
    reading: usize,
    /// Whether a timer will stop the outdated clerks.
    is_retiring: bool,
}

/// Runs the detached work. As futures of the actor, all of them would be polled whenever one wakes.
struct RunDetached;

impl ActorFuture<Monitor> for RunDetached {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        monitor: &mut Monitor,
        _: &mut Context<Monitor>,
        cx: &mut task::Context<'_>,
    ) -> Poll<()> {
        while let Poll::Ready(Some(())) = monitor.detached.poll_next_unpin(cx) {}
        Poll::Pending
    }
}

impl Monitor {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Monitor {
        Monitor {
            gateway,
            grace: None,
            detached: FuturesUnordered::new(),
            asking: Vec::new(),
            reading: 0,
            is_retiring: false,
        }
    }

    fn read_revision(&mut self, ctx: &mut Context<Self>) {
        if self.asking.is_empty() || !should_send_batch(self.asking.len(), 0, self.reading) {
            return;
        }
        self.reading += self.asking.len();
        let asking = std::mem::take(&mut self.asking);
        let current = self.gateway.clone().current().into_actor(self);
        ctx.spawn(current.map(move |current, monitor, ctx| {
            monitor.reading -= asking.len();
            if let Some(current) = current {
                for reply in asking {
                    let _ = reply.send(current);
                }
            }
            monitor.read_revision(ctx);
        }));
    }

    fn note_leader(&mut self, is_known: bool, ctx: &mut Context<Self>) {
        if is_known {
            self.gateway.monitored.is_leaderless.store(false, Ordering::Relaxed);
            if let Some(grace) = self.grace.take() {
                ctx.cancel_future(grace);
            }
        } else if self.grace.is_none() {
            self.grace = Some(ctx.run_later(ELECTION_GRACE, |monitor, _| {
                monitor.gateway.monitored.is_leaderless.store(true, Ordering::Relaxed);
                monitor.gateway.monitored.changed.notify_waiters();
            }));
        }
    }

    /// Follows the replica of this node, or else probes the leader until the node has one.
    fn follow_leader(&mut self, ctx: &mut Context<Self>) {
        let (sender, roles) = unbounded_channel();
        if self.gateway.spec.replica.tell(FollowLeader(sender)).is_ok() {
            return self.receive_role(roles, ctx);
        }
        let gateway = self.gateway.clone();
        let probe = async move {
            let _ = timeout(PROBE_INTERVAL, gateway.spec.replica.up()).await;
            if gateway.spec.replica.is_up() {
                return None;
            }
            let Ok(Ok(mode)) = timeout(PROBE_INTERVAL, gateway.current_mode()).await else {
                return Some(false);
            };
            // A replica that has started meanwhile reports the mode itself.
            if !gateway.spec.replica.is_up() {
                gateway.spec.router.modes.note_store_mode(gateway.spec.keys.shard, mode);
            }
            Some(true)
        };
        ctx.spawn(probe.into_actor(self).map(|has_answered, monitor, ctx| {
            if let Some(has_answered) = has_answered {
                monitor.note_leader(has_answered, ctx);
            }
            monitor.follow_leader(ctx);
        }));
    }

    fn receive_role(&mut self, mut roles: UnboundedReceiver<Leadership>, ctx: &mut Context<Self>) {
        let next = async { (roles.recv().await, roles) }.into_actor(self);
        ctx.spawn(next.map(|(role, roles), monitor, ctx| {
            let Some(Leadership { leads, term, leader, .. }) = role else {
                return monitor.follow_leader(ctx);
            };
            let monitored = &monitor.gateway.monitored;
            let is_known = leads || leader.is_some();
            monitored.term.fetch_max(term, Ordering::Relaxed);
            if is_known && monitored.led_term.fetch_max(term, Ordering::Relaxed) < term {
                monitored.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            monitor.note_leader(is_known, ctx);
            monitor.receive_role(roles, ctx);
        }));
    }

    fn retire_clerks(&mut self, ctx: &mut Context<Self>) {
        if self.gateway.spec.clerks.retire(REQUEST_TIMEOUT) && !self.is_retiring {
            self.is_retiring = true;
            ctx.run_later(REQUEST_TIMEOUT, |monitor, ctx| {
                monitor.is_retiring = false;
                monitor.retire_clerks(ctx);
            });
        }
    }

    /// Acts on the present users, and again when they, the feature level or the mode of the store change.
    fn follow_users(&mut self, ctx: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        let seen = gateway.spec.router.rights();
        let level = gateway.spec.router.level();
        let mode = gateway.spec.router.modes.store_mode(gateway.spec.keys.shard);
        gateway.monitored.changed.notify_waiters();
        self.retire_clerks(ctx);
        let change = async move {
            let router = &gateway.spec.router;
            let has_changed = || router.rights().differ_from(&seen) || router.level() != level;
            tokio::select! {
                biased;
                () = router.wait_until(|| has_changed().then_some(())) => {}
                () = router.modes.wait_for_change(gateway.spec.keys.shard, &mode) => {}
            }
        };
        ctx.spawn(change.into_actor(self).map(|(), monitor, ctx| monitor.follow_users(ctx)));
    }
}

impl Actor for Monitor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        // An earlier incarnation may have found otherwise, and has not seen what happened since.
        self.note_leader(true, ctx);
        self.follow_leader(ctx);
        self.follow_users(ctx);
        ctx.spawn(RunDetached);
    }
}

impl Handler<Detach> for Monitor {
    type Result = ();

    fn handle(&mut self, Detach(work): Detach, _: &mut Context<Self>) {
        self.detached.push(work);
    }
}

impl Handler<AskRevision> for Monitor {
    type Result = ();

    fn handle(&mut self, AskRevision(reply): AskRevision, ctx: &mut Context<Self>) {
        self.asking.push(reply);
        self.read_revision(ctx);
    }
}
