//! Finds the provider of an outbox, dials it, and exchanges frames with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::bridge::Shared;
use super::frame::{Failure, Frame, Hello, MAX_FRAME_BYTES};
use super::inbound::{self, HANDSHAKE_TIMEOUT, HEARTBEAT_INTERVAL};
use super::names::{Name, is_short_lived};
use super::outbox::Outbox;
use super::task::{DRAIN_TIMEOUT, OnDrop, Signal, ticks};
use super::view::{Known, View};
use super::wire::{self, Io, Reader, Writer};
use super::{Error, Member, Presence, Reason};
use crate::client::LeaseId;
use crate::net::backoff;
use crate::net::wait::wait_until;

/// A provider is unreachable after this many heartbeats are missing. A handler that blocks its thread also holds back
/// the heartbeats, so this is as long as the default deadline.
const MISSED_HEARTBEATS: u32 = 10;
/// The longest pause after the first failed attempt to connect. It doubles with each further one, up to `MAX_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(30);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The buffer of a connection within the process.
const PIPE_BYTES: usize = 64 << 10;

/// What the links of a running bridge share.
pub(super) struct Links {
    shared: Arc<Shared>,
    stop: Signal,
    views: RefCell<BTreeMap<Name, Weak<View>>>,
}

impl Links {
    pub fn new(shared: Arc<Shared>, stop: Signal) -> Rc<Links> {
        Rc::new(Links { shared, stop, views: RefCell::default() })
    }

    /// Runs the link of an outbox, until the outbox is no longer used or the bridge stops.
    pub async fn run(self: Rc<Self>, outbox: Arc<Outbox>) {
        let _counted = self.shared.tasks.begin();
        let _disconnects = OnDrop(|| {
            outbox.disconnect(&Reason::BridgeStopped);
            outbox.set_presence(Err(Reason::BridgeStopped));
        });
        let random = fastrand::Rng::with_seed(self.shared.client.random());
        let mut link = Link { links: &self, outbox: &outbox, view: None, random, failed: None, left: None };
        let is_late = async {
            self.stop.raised().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = link.run() => {}
            () = is_late => {}
        }
        // The last link to a name ends the registration.
        if let Some(view) = link.view.and_then(Rc::into_inner) {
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

    /// Looks after an outbox while it has no connection. Returns when its link should end.
    async fn wait_until_unused(&self, outbox: &Arc<Outbox>) {
        let mut ticks = ticks(HEARTBEAT_INTERVAL);
        while !self.shared.remove_if_idle(outbox) && (!self.stop.is_raised() || outbox.has_waiting()) {
            tokio::select! {
                biased;
                () = self.stop.raised(), if !self.stop.is_raised() => {}
                _ = ticks.tick() => {
                    outbox.expire();
                    outbox.tick();
                }
            }
        }
    }
}

struct Link<'a> {
    links: &'a Links,
    outbox: &'a Arc<Outbox>,
    /// `None` until the first use.
    view: Option<Rc<View>>,
    random: fastrand::Rng,
    /// The provider that has failed last, which is tried only if there is no other.
    failed: Option<Member>,
    /// The provider that has announced its stop, although the store may still list it.
    left: Option<Member>,
}

struct Connection {
    member: Member,
    known: Rc<Known>,
    reader: Reader,
    writer: Writer,
    /// The number of ticks since the provider has announced its stop, if it has.
    closing_ticks: Option<u32>,
}

impl Link<'_> {
    async fn run(&mut self) {
        let Link { links, outbox, .. } = *self;
        loop {
            let mut connection = tokio::select! {
                biased;
                () = links.wait_until_unused(outbox) => return,
                connection = self.connect() => connection,
            };
            // While there is a connection, only the deadline keeps a message from being written.
            outbox.set_obstacle(Reason::Timeout);
            outbox.set_presence(Ok(Presence::Connected(connection.member.clone())));
            let outcome = connection.exchange(outbox, &links.stop).await;
            let Connection { member, closing_ticks, .. } = connection;
            let error = outcome.err().unwrap_or_else(|| io::Error::other("it has closed the connection"));
            outbox.disconnect(&self.unreachable(&member, &error));
            if closing_ticks.is_some() {
                self.left = Some(member);
            } else {
                self.failed = Some(member);
            }
            // The next attempt finds out more. A monitor that starts before it must not see the old connection.
            outbox.forget_presence();
        }
    }

    /// Waits until a connection is needed, and tries providers until one accepts it.
    async fn connect(&mut self) -> Connection {
        let outbox = self.outbox;
        let mut failures = 0;
        loop {
            while !outbox.needs_connection() {
                outbox.forget_presence();
                outbox.has_work.notified().await;
            }
            let name = &outbox.destination.name;
            let known = self.view.get_or_insert_with(|| self.links.view(name)).known.clone();
            let changed = known.changed.notified();
            let Some((member, caller)) = self.choose(&known) else {
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = outbox.has_work.notified() => {}
                }
                continue;
            };
            outbox.set_obstacle(self.unreachable(&member, &io::Error::other("it has not answered yet")));
            let attempt = tokio::select! {
                biased;
                attempt = timeout(HANDSHAKE_TIMEOUT, self.dial(&member, caller)) => attempt,
                _ = departure(&known, &member) => continue,
            };
            match attempt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((reader, writer)) => {
                    return Connection { member, known: known.clone(), reader, writer, closing_ticks: None };
                }
                Err(error) => outbox.set_obstacle(self.unreachable(&member, &error)),
            }
            outbox.set_presence(Ok(Presence::Unreachable(member.clone())));
            self.failed = Some(member);
            let _ =
                timeout(backoff::pause(FIRST_PAUSE, MAX_PAUSE, failures, &mut self.random), changed).await;
            failures += 1;
        }
    }

    /// Returns the provider to dial, and the registration of this process. Otherwise tells the outbox why not.
    fn choose(&mut self, known: &Known) -> Option<(Member, LeaseId)> {
        let outbox = self.outbox;
        if let Some(reason) = known.denial() {
            outbox.refuse(&reason);
            outbox.set_presence(Err(reason));
            return None;
        }
        let listing = known.listing.borrow();
        let listing = listing.as_ref().inspect_err(|reason| outbox.set_obstacle((*reason).clone())).ok()?;
        let caller = known.caller.borrow().clone().map_err(|reason| outbox.set_obstacle(reason)).ok()?;

        let wanted = outbox.destination.member.as_ref();
        let is_candidate = |member: &&Member| {
            wanted.is_none_or(|wanted| wanted == *member) && self.left.as_ref() != Some(*member)
        };
        let mut candidates: Vec<&Member> = listing.members.iter().filter(is_candidate).collect();
        // Callers spread over the providers, except that a provider in the same process comes first.
        self.random.shuffle(&mut candidates);
        let rank = |member: &&Member| (self.failed.as_ref() == Some(*member), !self.is_local(member));
        if let Some(member) = candidates.into_iter().min_by_key(rank) {
            return Some((member.clone(), caller));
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

    async fn dial(&self, member: &Member, caller: LeaseId) -> io::Result<(Reader, Writer)> {
        let shared = &self.links.shared;
        if !is_short_lived(&shared.client, member.lease).await.map_err(io::Error::other)? {
            return Err(io::Error::other("its lease has ended, or is too long"));
        }
        let stream: Box<dyn Io> = if self.is_local(member) {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            // This task ends when the pipe is closed.
            spawn_local(inbound::serve(shared.clone(), Box::new(far), shared.identity.public_key.clone()));
            Box::new(near)
        } else {
            let stream = shared.transport.dial(member.address()).await?;
            shared.identity.connect(stream, &member.contact.public_key).await?
        };
        let (mut reader, mut writer) = wire::split(stream);
        let offer = member.contact.offer;
        let hello = Hello { offer, caller, outbox: self.outbox.number, connection: shared.next_number() };
        writer.push(&Frame::Hello(hello));
        writer.flush().await?;
        match reader.next(MAX_FRAME_BYTES).await? {
            Frame::Welcome => Ok((reader, writer)),
            Frame::Failure(_, Failure::Rejected(text)) => Err(io::Error::other(text)),
            _ => Err(io::Error::other("it does not follow the protocol")),
        }
    }

    fn unreachable(&self, member: &Member, error: &io::Error) -> Reason {
        if let Some(denial) = self.view.as_ref().and_then(|view| view.known.denial()) {
            return denial;
        }
        let name = &*self.outbox.destination.name.0;
        let address = member.address().escape_debug();
        Reason::Unreachable(format!("cannot reach the provider of {name:?} at {address}: {error}"))
    }
}

/// Waits until the store no longer lists a provider, or no longer lets this process call it.
async fn departure(known: &Known, member: &Member) -> io::Error {
    let has_departed = || {
        let is_unlisted =
            known.listing.borrow().as_ref().is_ok_and(|it| it.members.binary_search(member).is_err());
        (is_unlisted || known.denial().is_some()).then_some(())
    };
    wait_until(&known.changed, has_departed).await;
    io::Error::other("its lease has ended")
}

impl Connection {
    /// Writes messages and reads their replies, until the provider ends the stream or the connection fails.
    async fn exchange(&mut self, outbox: &Arc<Outbox>, stop: &Signal) -> io::Result<()> {
        let Connection { member, known, reader, writer, closing_ticks } = self;
        let mut departed = pin!(departure(known, member));
        let mut stopped = pin!(stop.raised());
        let mut ticks = ticks(HEARTBEAT_INTERVAL);
        let mut silent_ticks = 0;
        loop {
            while let Some(frame) = reader.buffered(MAX_FRAME_BYTES)? {
                match frame {
                    Frame::Reply(id, body) => outbox.settle(id, Ok(body)),
                    Frame::Failure(id, failure) => outbox.settle(id, Err(error_of(failure))),
                    Frame::Closing => {
                        closing_ticks.get_or_insert(0);
                        writer.close();
                    }
                    _ => {}
                }
            }
            if writer.is_open() {
                outbox.write_to(writer);
                // The provider handles all messages before it answers the end of the stream with its own.
                if (stop.is_raised() && !outbox.has_waiting()) || outbox.is_idle() {
                    writer.close();
                }
            }
            // Reading comes before writing. It cannot starve the writes, because each reply follows one.
            tokio::select! {
                biased;
                // A stopping provider deletes its key after its last reply, but the deletion may arrive first.
                error = &mut departed, if closing_ticks.is_none() => return Err(error),
                has_more = reader.fill() => {
                    if !has_more? {
                        return Ok(());
                    }
                    silent_ticks = 0;
                }
                _ = ticks.tick() => {
                    outbox.tick();
                    silent_ticks += 1;
                    *closing_ticks = closing_ticks.map(|ticks| ticks + 1);
                    if silent_ticks.max(closing_ticks.unwrap_or(0)) > MISSED_HEARTBEATS {
                        return Err(io::Error::other("it has stopped responding"));
                    }
                }
                flushed = writer.flush(), if !writer.is_flushed() => flushed?,
                () = outbox.has_work.notified(), if writer.is_open() && writer.has_room() => {}
                () = &mut stopped, if !stop.is_raised() => {}
            }
        }
    }
}

fn error_of(failure: Failure) -> Error {
    match failure {
        Failure::Rejected(text) => Error::NotDelivered(Reason::Unreachable(text)),
        Failure::UnknownMessage(name) => Error::NotDelivered(Reason::UnknownMessage(name)),
        Failure::BadMessage(text) => Error::NotDelivered(Reason::BadMessage(text)),
        Failure::Closed => Error::NotDelivered(Reason::ActorEnded),
        Failure::Lost => Error::Maybe(Reason::ActorEnded),
        Failure::BadReply(text) => Error::Maybe(Reason::BadReply(text)),
    }
}
