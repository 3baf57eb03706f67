//! The monitor of an etcd port tracks the leader and the users, for response headers and for calls that must end when
//! either changes. It chooses whether the local replica or the leader serves reads and watches. It also reads the
//! current revision for new watchers, and runs the clean-up work of calls that have ended.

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

use super::Gateway;
use super::contact::{Contact, TICK};
use super::source::Source;
use crate::actors::common::ticks::every;
use crate::logic::kv::op::Revision;
use crate::logic::requests::batching::should_send_batch;
use crate::logic::requests::lag::LagState;
use crate::messages::monitor::{AskRevision, Detach};
use crate::messages::shard::{FollowLeader, Leadership, ReplicaView};

/// The minimum number of ticks between probes. Probes may overlap, because a late answer still proves that the leader
/// is reachable.
const TICKS_PER_PROBE: u64 = 2;
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// The delay before reads and watches switch to the leader. After an election, a probe may find the leader just before
/// the replica does.
const MOVE_DELAY: Duration = Duration::from_millis(250);

/// Without a majority, a leader steps down within two election timeouts, and its followers forget it within three more.
const TIMEOUTS_TO_FORGET: u32 = 5;

/// How long a probe waits for the revision, after the leader has answered it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a read of the revision has failed. The watch streams ask again at once.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What the monitor has found. Every call reads it.
#[derive(Default)]
pub(super) struct MonitorState {
    pub(super) contact: Contact,
    bypasses_replica: AtomicBool,
    /// The last term in which the replica knew a leader. `leader_changes` counts such terms.
    led_term: AtomicU64,
    leader_changes: AtomicU64,
    /// Notified when the leader is lost, or the users or the mode of the store change.
    pub(super) changed: Notify,
}

impl MonitorState {
    pub(super) fn led_term(&self) -> u64 {
        self.led_term.load(Ordering::Relaxed)
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.contact.is_lost()
    }

    pub(super) fn source(&self) -> Source {
        if self.bypasses_replica.load(Ordering::SeqCst) { Source::Leader } else { Source::Replica }
    }

    pub(super) fn set_source(&self, source: Source) {
        self.bypasses_replica.store(source == Source::Leader, Ordering::SeqCst);
    }
}

impl Gateway {
    /// Learns the revision, the term and the mode of the store from the leader. Returns whether the leader answers.
    async fn probe_leader(&self) -> bool {
        let Ok(Ok(mode)) = timeout(PROBE_TIMEOUT, self.current_mode()).await else { return false };
        // The status of an empty store without numbered terms confirms neither the revision nor the term, so read the
        // revision, too.
        if self.has_cluster()
            && (!self.returned.is_confirmed() || self.reported_term() < self.monitored.led_term())
        {
            let _ = timeout(LEADER_TIMEOUT, self.own().revision()).await;
        }
        // A replica that keeps up reports the mode itself.
        if !self.uses_replica() {
            self.spec.router.context.modes.note_store_mode(self.spec.keys.shard, mode);
        }
        true
    }

    /// Returns the current revision for new watchers, or `None` if no leader confirms it.
    async fn current(self: Arc<Self>) -> Option<Revision> {
        let revision = self.own().revision().await.ok();
        if revision.is_none() {
            sleep(RETRY_PAUSE).await;
        }
        revision
    }
}

/// The monitor of a port.
pub(crate) struct Monitor {
    gateway: Arc<Gateway>,
    view: ReplicaView,
    ticks: u64,
    /// The timer that switches reads and watches to the leader.
    moving: Option<SpawnHandle>,
    /// The running read of the newest term's number; see `term`.
    numbering: Option<SpawnHandle>,
    detached: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The callers that wait for the next read of the revision. A read in progress may have begun too early for them.
    asking: Vec<oneshot::Sender<Revision>>,
    /// The number of callers whose read is in progress.
    reading: usize,
}

/// Drives the `detached` futures. If they were spawned on the actor, actix would poll all of them whenever one wakes.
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
            view: ReplicaView::default(),
            ticks: 0,
            moving: None,
            numbering: None,
            detached: FuturesUnordered::new(),
            asking: Vec::new(),
            reading: 0,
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

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let Gateway { monitored, returned, spec, .. } = &*self.gateway;
        if monitored.contact.tick() {
            monitored.changed.notify_waiters();
        }
        // Even a lagging replica is more useful than a leader that does not answer.
        if monitored.is_leaderless() && spec.peer.is_up() {
            self.gateway.use_source(Source::Replica);
        }
        // A leader that sends heartbeats but cannot be reached still has a majority, so the replica may be far out of
        // date.
        let Leadership { leads, leader, .. } = self.view.leadership;
        let hears_leader = !leads && leader.is_some();
        if hears_leader && monitored.contact.is_lost_for(TIMEOUTS_TO_FORGET * spec.election_timeout) {
            returned.require_leader();
        }
        self.ticks += 1;
        let is_fine = self.view.lag_state == LagState::Current && returned.is_confirmed();
        if self.ticks.is_multiple_of(TICKS_PER_PROBE) && (!is_fine || monitored.contact.needs_probe()) {
            self.probe(ctx);
        }
    }

    fn probe(&mut self, ctx: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        // After an outage, do not switch yet: give the replica until the next probe to find the leader, too.
        let may_move = !gateway.monitored.is_leaderless();
        let probe = async move { gateway.probe_leader().await }.into_actor(self);
        ctx.spawn(probe.map(move |has_answered, monitor, ctx| {
            if has_answered
                && may_move
                && monitor.view.lag_state == LagState::Stuck
                && monitor.moving.is_none()
            {
                monitor.moving = Some(ctx.run_later(MOVE_DELAY, |monitor, _| {
                    monitor.moving = None;
                    monitor.gateway.use_source(Source::Leader);
                }));
            }
        }));
    }

    fn note_view(&mut self, view: ReplicaView, ctx: &mut Context<Self>) {
        let before = std::mem::replace(&mut self.view, view);
        let monitored = &self.gateway.monitored;
        if view.answers > before.answers {
            monitored.contact.note_answer();
        }
        let Leadership { leads, term, leader, .. } = view.leadership;
        let is_new_term =
            (leads || leader.is_some()) && monitored.led_term.fetch_max(term, Ordering::Relaxed) < term;
        if is_new_term {
            monitored.leader_changes.fetch_add(1, Ordering::Relaxed);
            self.read_term_number(ctx);
        }
        let is_stuck = view.lag_state == LagState::Stuck;
        if !is_stuck {
            self.moving.take().map(|timer| ctx.cancel_future(timer));
            self.gateway.use_source(Source::Replica);
        }
        if is_new_term || (is_stuck && before.lag_state != LagState::Stuck) {
            self.probe(ctx);
        }
    }

    /// Follows the replica of this node, as soon as there is one.
    fn follow_replica(&mut self, ctx: &mut Context<Self>) {
        let (sender, views) = unbounded_channel();
        self.note_view(ReplicaView::default(), ctx);
        if self.gateway.spec.replica.tell(FollowLeader(sender)).is_ok() {
            return self.receive_view(views, ctx);
        }
        let replica = self.gateway.spec.replica.clone();
        let started = async move { replica.up().await }.into_actor(self);
        ctx.spawn(started.map(|_, monitor, ctx| monitor.follow_replica(ctx)));
    }

    fn receive_view(&mut self, mut views: UnboundedReceiver<ReplicaView>, ctx: &mut Context<Self>) {
        let next = async { (views.recv().await, views) }.into_actor(self);
        ctx.spawn(next.map(|(view, views), monitor, ctx| {
            let Some(view) = view else { return monitor.follow_replica(ctx) };
            monitor.note_view(view, ctx);
            monitor.receive_view(views, ctx);
        }));
    }

    fn read_term_number(&mut self, ctx: &mut Context<Self>) {
        if self.gateway.lacks_term_number() {
            let read = ctx.spawn(self.gateway.clone().read_term_number().into_actor(self));
            if let Some(earlier) = self.numbering.replace(read) {
                ctx.cancel_future(earlier);
            }
        }
    }

    /// Wakes the open calls whenever the users, the feature level or the mode of the store change.
    fn follow_users(&mut self, ctx: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        let seen = gateway.spec.router.rights();
        let level = gateway.spec.router.level();
        let mode = gateway.spec.router.context.modes.store_mode(gateway.spec.keys.shard);
        gateway.monitored.changed.notify_waiters();
        self.read_term_number(ctx);
        let change = async move {
            let router = &gateway.spec.router;
            let has_changed = || router.rights().differ_from(&seen) || router.level() != level;
            tokio::select! {
                biased;
                () = router.wait_until(|| has_changed().then_some(())) => {}
                () = router.context.modes.wait_for_change(gateway.spec.keys.shard, &mode) => {}
            }
        };
        ctx.spawn(change.into_actor(self).map(|(), monitor, ctx| monitor.follow_users(ctx)));
    }
}

impl Actor for Monitor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        every(ctx, TICK, Self::tick);
        self.follow_replica(ctx);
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
