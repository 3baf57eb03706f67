//! Finds the providers of an outbox, and dials one of them, or all if the outbox is balanced.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::mem::DropGuard;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::bridge::Shared;
use super::frame::{Failure, Frame, Hello, MAX_FRAME_BYTES};
use super::inbound::{self, HANDSHAKE_TIMEOUT, HEARTBEAT_INTERVAL, Peer};
use super::names::{Name, is_short_lived};
use super::outbound::{Connection, End, departure};
use super::outbox::Outbox;
use super::task::{Signal, ticks};
use super::view::{Known, View};
use super::wire::{self, Io, Reader, Writer};
use super::{Member, Presence, Reason};
use crate::client::LeaseId;
use crate::net::backoff;

/// How long a stopping bridge tries to deliver its queues, and how much longer it waits for replies.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
const REPLY_TIMEOUT: Duration = Duration::from_secs(26);
/// How long balanced messages wait for their share of a new provider. Otherwise the first connection would get a whole
/// burst.
const NEWCOMER_TIMEOUT: Duration = Duration::from_millis(250);
/// The longest pause after the first failed attempt to connect. It doubles with each further one, up to `MAX_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(30);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The buffer of a connection within the process.
const PIPE_BYTES: usize = 64 << 10;

/// What the links of a running bridge share.
pub(super) struct Links {
    shared: Arc<Shared>,
    stop: Signal,
    /// Raised when new connections belong on another thread.
    moved: Signal,
    views: RefCell<BTreeMap<Name, Weak<View>>>,
}

impl Links {
    pub fn new(shared: Arc<Shared>, stop: Signal, moved: Signal) -> Rc<Links> {
        Rc::new(Links { shared, stop, moved, views: RefCell::default() })
    }

    /// Runs the link of an outbox, until the outbox is no longer used or the bridge stops.
    pub async fn run(self: Rc<Self>, outbox: Arc<Outbox>) {
        let _counted = self.shared.tasks.begin();
        let has_moved = Cell::new(false);
        let _disconnects = DropGuard::new((), |()| {
            if !has_moved.get() {
                outbox.set_obstacle(Reason::BridgeStopped);
                outbox.set_presence(Err(Reason::BridgeStopped));
            }
        });
        let link = Link {
            links: &self,
            outbox: &outbox,
            has_moved: &has_moved,
            view: OnceCell::new(),
            random: fastrand::Rng::with_seed(self.shared.client.random()).into(),
            failed: RefCell::default(),
            left: RefCell::default(),
        };
        let is_late = async {
            self.stop.raised().await;
            sleep(DRAIN_TIMEOUT).await;
            let end = Instant::now() + REPLY_TIMEOUT;
            while outbox.has_open_asks() && Instant::now() < end {
                sleep(HEARTBEAT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = link.balance(), if outbox.destination.is_balanced => {}
            () = link.follow_one(), if !outbox.destination.is_balanced => {}
            () = is_late => {}
            never = link.keep_house() => match never {},
        }
        // Unless the bridge restarts, no link will take what is left.
        let is_last = self.shared.running.lock().as_ref().is_some_and(|stop| stop.soon.is_raised());
        if is_last && !has_moved.get() {
            outbox.refuse(&Reason::BridgeStopped);
        }
        // The last link to a name ends the registration.
        if let Some(view) = link.view.into_inner().and_then(Rc::into_inner) {
            self.views.borrow_mut().remove(&outbox.destination.name);
            view.close().await;
        }
    }

    fn view(&self, name: &Name) -> Rc<View> {
        let mut views = self.views.borrow_mut();
        views.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let view = Rc::new(View::open(self.shared.clone(), name.clone()));
            views.insert(name.clone(), Rc::downgrade(&view));
            view
        })
    }
}

struct Link<'a> {
    links: &'a Links,
    outbox: &'a Arc<Outbox>,
    /// Whether a link on another thread has taken over.
    has_moved: &'a Cell<bool>,
    /// Empty until the first use.
    view: OnceCell<Rc<View>>,
    random: RefCell<fastrand::Rng>,
    /// The listed providers that have failed, each with the time of that. They are tried last.
    failed: RefCell<BTreeMap<Member, Instant>>,
    /// The providers that have announced their stop, although the store still lists them.
    left: RefCell<BTreeSet<Member>>,
}

/// Awaits a future, and runs the others meanwhile.
async fn beside<T>(others: &mut FuturesUnordered<impl Future>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            outcome = &mut work => return outcome,
            Some(_) = others.next(), if !others.is_empty() => {}
        }
    }
}

impl<'a> Link<'a> {
    async fn keep_house(&self) -> Infallible {
        let mut ticks = ticks(HEARTBEAT_INTERVAL);
        loop {
            ticks.tick().await;
            self.outbox.expire();
            self.outbox.tick();
        }
    }

    /// Whether no more messages are to be written.
    fn is_done(&self) -> bool {
        self.has_moved.get()
            || (self.links.stop.is_raised() && !self.outbox.has_waiting())
            || self.outbox.is_idle()
    }

    async fn done(&self) {
        while !self.is_done() {
            tokio::select! {
                biased;
                () = self.links.stop.raised(), if !self.links.stop.is_raised() => {}
                () = sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    /// Whether a link that is done may end. A new handle may have appeared since.
    fn may_end(&self) -> bool {
        self.links.shared.remove_if_idle(self.outbox) || self.links.stop.is_raised()
    }

    /// Passes the outbox to the bridge's own thread, as soon as there is one.
    async fn pass_on(&self) {
        self.links.moved.raised().await;
        // That thread may have ended already.
        if self.links.stop.is_raised() {
            return std::future::pending().await;
        }
        self.has_moved.set(true);
        self.links.shared.request_link(self.outbox.clone());
    }

    fn known(&self) -> &Rc<Known> {
        &self.view.get_or_init(|| self.links.view(&self.outbox.destination.name)).known
    }

    /// Uses one provider after the other.
    async fn follow_one(&self) {
        let mut finishing = FuturesUnordered::new();
        while let Some(mut connection) = beside(&mut finishing, self.next_connection()).await {
            if beside(&mut finishing, self.exchange(&mut connection)).await == End::Received {
                finishing.push(self.finish(connection));
            }
        }
        finishing.count().await;
    }

    /// Returns `None` when the link should end.
    async fn next_connection(&self) -> Option<Connection<'a>> {
        loop {
            tokio::select! {
                biased;
                () = self.done() => {
                    if self.may_end() {
                        return None;
                    }
                }
                () = self.pass_on() => return None,
                connection = self.connect_to_any() => return Some(connection),
            }
        }
    }

    /// Waits until a connection is needed, and tries providers until one accepts it.
    async fn connect_to_any(&self) -> Connection<'a> {
        let mut failures = 0;
        loop {
            self.wait_for_need().await;
            let changed = self.known().changed.notified();
            let mut candidates = self.candidates().unwrap_or_default();
            // Callers spread over the providers, except that a provider in the same process comes first.
            self.random.borrow_mut().shuffle(&mut candidates);
            let rank =
                |member: &&Member| (self.failed.borrow().get(*member).copied(), !self.is_local(member));
            let Some(member) = candidates.iter().min_by_key(rank) else {
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = self.outbox.has_work.notified() => {}
                }
                continue;
            };
            if let Some(connection) = self.connect(member).await {
                return connection;
            }
            let _ = timeout(self.pause(failures), changed).await;
            failures += 1;
        }
    }

    async fn wait_for_need(&self) {
        while !self.outbox.needs_connection() {
            self.outbox.forget_presence();
            self.outbox.has_work.notified().await;
        }
    }

    fn pause(&self, failures: u32) -> Duration {
        backoff::pause(FIRST_PAUSE, MAX_PAUSE, failures, &mut self.random.borrow_mut())
    }

    /// Keeps a connection to each provider, from the first use on.
    async fn balance(&self) {
        let mut served = BTreeSet::new();
        let mut serving = FuturesUnordered::new();
        loop {
            let is_used = self.outbox.needs_connection() || (self.view.get().is_some() && !self.is_done());
            let changed = is_used.then(|| self.known().changed.notified());
            if is_used && !self.is_done() {
                let new =
                    self.candidates().into_iter().flatten().filter(|member| served.insert(member.clone()));
                serving.extend(new.map(|member| self.serve(member)));
            }
            tokio::select! {
                biased;
                () = self.done(), if serving.is_empty() => {
                    if self.may_end() {
                        return;
                    }
                }
                () = self.pass_on() => break,
                Some(member) = serving.next() => drop(served.remove(&member)),
                Some(()) = OptionFuture::from(changed) => {}
                () = self.outbox.has_work.notified() => {}
            }
        }
        serving.count().await;
    }

    /// Connects to one provider again and again. Returns it when it has left, or the link is done.
    async fn serve(&self, member: Member) -> Member {
        let mut failures = 0;
        while self.candidates().is_some_and(|candidates| candidates.contains(&member)) {
            let attempt = async {
                if failures > 0 {
                    sleep(self.pause(failures - 1)).await;
                }
                self.connect(&member).await
            };
            let connected = tokio::select! {
                biased;
                () = self.done() => break,
                connected = attempt => connected,
            };
            failures += 1;
            if let Some(connection) = connected {
                self.finish(connection).await;
                failures = 1;
            }
        }
        member
    }

    async fn connect(&self, member: &Member) -> Option<Connection<'a>> {
        let outbox = self.outbox;
        let known = self.known().clone();
        let caller = known.caller.borrow().clone().ok()?;
        let is_balanced = outbox.destination.is_balanced;
        let lane = outbox.add_lane(self.links.shared.next_number());
        outbox.set_obstacle(self.unreachable(member, &io::Error::other("it has not answered yet")));
        let reserve_share = async {
            lane.set_ready(is_balanced && !self.failed.borrow().contains_key(member));
            sleep(NEWCOMER_TIMEOUT).await;
            lane.set_ready(false);
            sleep(HANDSHAKE_TIMEOUT - NEWCOMER_TIMEOUT).await;
        };
        let attempt = tokio::select! {
            biased;
            attempt = self.dial(member, caller, lane.number) => attempt,
            () = reserve_share => Err(io::ErrorKind::TimedOut.into()),
            _ = departure(&known, member) => return None,
        };
        match attempt {
            Ok((reader, writer)) => {
                lane.set_member(Some(member.clone()));
                outbox.set_obstacle(Reason::Timeout);
                let member = member.clone();
                Some(Connection { member, known, lane, reader, writer, is_balanced, is_closing: false })
            }
            Err(error) => {
                outbox.set_obstacle(self.unreachable(member, &error));
                outbox.set_presence(Ok(Presence::Unreachable(member.clone())));
                self.failed.borrow_mut().insert(member.clone(), Instant::now());
                None
            }
        }
    }

    async fn exchange(&self, connection: &mut Connection<'_>) -> End {
        let outcome = connection.exchange(&self.links.stop, || self.is_done()).await;
        if connection.is_closing {
            self.left.borrow_mut().insert(connection.member.clone());
        } else {
            self.failed.borrow_mut().insert(connection.member.clone(), Instant::now());
        }
        let error = match outcome {
            Ok(End::Received) => return End::Received,
            Ok(End::Closed) => io::Error::other("it has closed the connection"),
            Err(error) => error,
        };
        connection.lane.failure = self.unreachable(&connection.member, &error);
        End::Closed
    }

    async fn finish(&self, mut connection: Connection<'_>) {
        while self.exchange(&mut connection).await != End::Closed {}
    }

    /// Returns the providers that may be dialled. If there is none, tells the outbox why.
    fn candidates(&self) -> Option<Vec<Member>> {
        let known = self.known();
        let outbox = self.outbox;
        if let Some(reason) = known.denial() {
            outbox.refuse(&reason);
            outbox.set_presence(Err(reason));
            return None;
        }
        let listing = known.listing.borrow();
        let listing = listing.as_ref().inspect_err(|reason| outbox.set_obstacle((*reason).clone())).ok()?;
        known.caller.borrow().clone().map_err(|reason| outbox.set_obstacle(reason)).ok()?;

        let wanted = outbox.destination.member.as_ref();
        let is_listed = |member: &Member| listing.members.binary_search(member).is_ok();
        self.failed.borrow_mut().retain(|member, _| is_listed(member));
        self.left.borrow_mut().retain(is_listed);
        let is_candidate = |member: &&Member| {
            wanted.is_none_or(|wanted| wanted == *member) && !self.left.borrow().contains(*member)
        };
        let candidates: Vec<Member> = listing.members.iter().filter(is_candidate).cloned().collect();
        if !candidates.is_empty() {
            return Some(candidates);
        }

        let reason = Reason::NoProvider(outbox.destination.name.to_string());
        // The caller may have learned of the member from a watch that is ahead of this one.
        let is_certain = wanted.is_none_or(|wanted| wanted.created <= listing.revision);
        if is_certain {
            outbox.set_presence(Ok(Presence::Gone));
        }
        if is_certain && wanted.is_some() {
            outbox.refuse(&reason);
        }
        outbox.set_obstacle(reason);
        None
    }

    fn is_local(&self, member: &Member) -> bool {
        member.contact.public_key == self.links.shared.identity.public_key
    }

    async fn dial(&self, member: &Member, caller: LeaseId, connection: u64) -> io::Result<(Reader, Writer)> {
        let shared = &self.links.shared;
        if !is_short_lived(&shared.client, member.lease).await.map_err(io::Error::other)? {
            return Err(io::Error::other("its lease has ended, or is too long"));
        }
        let stream: Box<dyn Io> = if self.is_local(member) {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            let public_key = shared.identity.public_key.clone();
            let address = shared.address.clone();
            let peer = Peer { address, public_key, round_trip: Duration::ZERO };
            // This task ends when the pipe is closed.
            spawn_local(inbound::serve(shared.clone(), Box::new(far), peer));
            Box::new(near)
        } else {
            let stream = shared.transport.dial(member.address()).await?;
            shared.identity.connect(stream, &member.contact.public_key).await?
        };
        let (mut reader, mut writer) = wire::split(stream);
        let offer = member.contact.offer;
        // Without an order, an earlier connection may finish beside this one.
        let outbox = if self.outbox.destination.is_balanced { connection } else { self.outbox.number };
        let hello = Hello { offer, caller, outbox, connection };
        writer.push(&Frame::Hello(hello));
        writer.flush().await?;
        match reader.next(MAX_FRAME_BYTES).await? {
            Frame::Welcome => Ok((reader, writer)),
            Frame::Failure(_, Failure::Rejected(text)) => Err(io::Error::other(text)),
            _ => Err(io::Error::other("it does not follow the protocol")),
        }
    }

    fn unreachable(&self, member: &Member, error: &io::Error) -> Reason {
        if let Some(denial) = self.view.get().and_then(|view| view.known.denial()) {
            return denial;
        }
        let name = &*self.outbox.destination.name.0;
        let address = member.address().escape_debug();
        Reason::Unreachable(format!("cannot reach the provider of {name:?} at {address}: {error}"))
    }
}
