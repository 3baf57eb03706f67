//! The monitor: follows the leader and the users, for the headers of responses and for calls that must end when they
//! change. It chooses between the replica of this node and the leader. It also reads the revision for new watchers, and
//! runs what calls leave behind when they end.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::Duration;

use actix::prelude::*;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::{Gateway, REQUEST_TIMEOUT};
use crate::logic::kv::op::Revision;
use crate::logic::requests::batching::should_send_batch;
use crate::logic::requests::lag::{Contact, Race, Source, Standing};
use crate::messages::monitor::{AskRevision, Current, Detach};
use crate::messages::shard::{FollowLeader, Leadership, ReplicaView};

/// The time without a leader after which clients are told. They do not notice an ordinary election.
const ELECTION_GRACE: Duration = Duration::from_secs(3);

/// How often a node whose replica is missing or behind asks the leader for a sign of life, and how long it waits for
/// one.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before the first of these probes. After most elections, the replica is current again by then.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);

/// How long new watchers wait for the leader before they start at the revision of this node.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the monitor has found. Every call reads it.
#[derive(Default)]
pub(super) struct MonitorState {
    term: AtomicU64,
    /// Whether the leader is silent, and whether it has been for longer than an election takes.
    is_silent: AtomicBool,
    is_silent_for_long: AtomicBool,
    bypasses_replica: AtomicBool,
    /// The revision that the mirror has reached; 0 while there is none.
    mirrored: AtomicU64,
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

    pub(super) fn led_term(&self) -> u64 {
        self.led_term.load(Ordering::Relaxed)
    }

    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    pub(super) fn contact(&self) -> Contact {
        match self.is_silent.load(Ordering::SeqCst) {
            false => Contact::Answers,
            true if self.is_silent_for_long.load(Ordering::SeqCst) => Contact::Lost,
            true => Contact::Silent,
        }
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.contact() == Contact::Lost
    }

    /// Notes a sign of life of the leader. Each call does this, so that the read after a put knows of the leader.
    pub(super) fn note_answer(&self) {
        if self.is_silent.load(Ordering::SeqCst) {
            self.is_silent.store(false, Ordering::SeqCst);
        }
    }

    pub(super) fn source(&self) -> Source {
        if self.bypasses_replica.load(Ordering::SeqCst) { Source::Leader } else { Source::Replica }
    }

    pub(super) fn note_mirrored(&self, revision: Revision) {
        self.mirrored.store(revision, Ordering::Relaxed);
    }

    fn mirrored(&self) -> Option<Revision> {
        Some(self.mirrored.load(Ordering::Relaxed)).filter(|revision| *revision > 0)
    }

    pub(super) fn set_source(&self, source: Source) {
        self.bypasses_replica.store(source == Source::Leader, Ordering::SeqCst);
    }
}

impl Gateway {
    /// Returns whether the leader answers.
    async fn probe_leader(&self) -> bool {
        let Ok(Ok(mode)) = timeout(PROBE_INTERVAL, self.current_mode()).await else { return false };
        // A replica that keeps up reports the mode itself.
        if !self.uses_replica() {
            self.spec.router.modes.note_store_mode(self.spec.keys.shard, mode);
        }
        true
    }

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
    standing: Standing,
    race: Race,
    /// The probe or the change of the source that is under way.
    steering: Option<SpawnHandle>,
    /// The read of the number of the newest term.
    numbering: Option<SpawnHandle>,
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
            standing: Standing::Absent,
            race: Race::default(),
            steering: None,
            numbering: None,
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

    fn note_silence(&mut self, ctx: &mut Context<Self>) {
        let monitored = &self.gateway.monitored;
        if monitored.contact() != Contact::Answers {
            return;
        }
        monitored.is_silent_for_long.store(false, Ordering::SeqCst);
        monitored.is_silent.store(true, Ordering::SeqCst);
        let grace = ctx.run_later(ELECTION_GRACE, |monitor, ctx| {
            let monitored = &monitor.gateway.monitored;
            monitored.is_silent_for_long.store(true, Ordering::SeqCst);
            if monitored.is_leaderless() {
                monitored.changed.notify_waiters();
                monitor.steer(Contact::Lost, ctx);
            }
        });
        if let Some(earlier) = self.grace.replace(grace) {
            ctx.cancel_future(earlier);
        }
    }

    fn note_standing(&mut self, standing: Standing, ctx: &mut Context<Self>) {
        let before = std::mem::replace(&mut self.standing, standing);
        if standing.knows_leader() {
            self.gateway.monitored.note_answer();
        } else if standing == Standing::Leaderless && before != standing {
            self.note_silence(ctx);
        }
        match (before == Standing::Current, standing == Standing::Current) {
            (false, true) => self.steer(Contact::Answers, ctx),
            (true, false) => self.probe_after(FIRST_PROBE_DELAY, ctx),
            _ => {}
        }
    }

    fn replace_steering(
        &mut self,
        step: impl ActorFuture<Self, Output = ()> + 'static,
        ctx: &mut Context<Self>,
    ) {
        if let Some(earlier) = self.steering.replace(ctx.spawn(step)) {
            ctx.cancel_future(earlier);
        }
    }

    fn steer(&mut self, contact: Contact, ctx: &mut Context<Self>) {
        self.steer_to(self.standing.source(contact), ctx);
    }

    /// Changes the source if that is due, and goes on probing unless the replica is current.
    fn steer_to(&mut self, source: Option<Source>, ctx: &mut Context<Self>) {
        let change = source.map(|source| self.gateway.clone().use_source(source));
        let step = OptionFuture::from(change).into_actor(self).map(|_, monitor, ctx| {
            if monitor.standing != Standing::Current {
                monitor.probe_after(PROBE_INTERVAL, ctx);
            }
        });
        self.replace_steering(step, ctx);
    }

    fn probe_after(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        let probe = async move {
            sleep(pause).await;
            (gateway.probe_leader().await, gateway.revision_of_replica().await)
        };
        let step = probe.into_actor(self).map(|(has_answered, replica), monitor, ctx| {
            if !has_answered && !monitor.standing.knows_leader() {
                monitor.note_silence(ctx);
            }
            let mirror = monitor.gateway.monitored.mirrored();
            if replica.is_some_and(|replica| monitor.race.favours_replica(replica, mirror)) {
                return monitor.steer_to(Some(Source::Replica), ctx);
            }
            let contact = match monitor.gateway.monitored.contact() {
                // The mirror needs more than a leader that only the replica hears from.
                Contact::Answers if !has_answered => Contact::Silent,
                contact => contact,
            };
            monitor.steer(contact, ctx);
        });
        self.replace_steering(step, ctx);
    }

    /// Follows the replica of this node, as soon as there is one.
    fn follow_replica(&mut self, ctx: &mut Context<Self>) {
        let (sender, views) = unbounded_channel();
        if self.gateway.spec.replica.tell(FollowLeader(sender)).is_ok() {
            return self.receive_view(views, ctx);
        }
        self.note_standing(Standing::Absent, ctx);
        let replica = self.gateway.spec.replica.clone();
        let started = async move { replica.up().await }.into_actor(self);
        ctx.spawn(started.map(|_, monitor, ctx| monitor.follow_replica(ctx)));
    }

    fn receive_view(&mut self, mut views: UnboundedReceiver<ReplicaView>, ctx: &mut Context<Self>) {
        let next = async { (views.recv().await, views) }.into_actor(self);
        ctx.spawn(next.map(|(view, views), monitor, ctx| {
            let Some(ReplicaView { leadership: Leadership { leads, term, leader, .. }, is_behind }) = view
            else {
                return monitor.follow_replica(ctx);
            };
            let monitored = &monitor.gateway.monitored;
            let is_known = leads || leader.is_some();
            monitored.term.fetch_max(term, Ordering::Relaxed);
            if is_known && monitored.led_term.fetch_max(term, Ordering::Relaxed) < term {
                monitored.leader_changes.fetch_add(1, Ordering::Relaxed);
                monitor.read_term_number(ctx);
            }
            let standing = match (is_known, is_behind) {
                (false, _) => Standing::Leaderless,
                (true, true) => Standing::Behind,
                (true, false) => Standing::Current,
            };
            monitor.note_standing(standing, ctx);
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
        self.read_term_number(ctx);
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
        self.gateway.monitored.note_answer();
        self.probe_after(PROBE_INTERVAL, ctx);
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
