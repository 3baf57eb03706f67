//! One connection of this process to a provider.

use std::io;
use std::pin::pin;
use std::rc::Rc;

use super::frame::{Failure, Frame, MAX_FRAME_BYTES};
use super::inbound::HEARTBEAT_INTERVAL;
use super::outbox::Lane;
use super::task::{Signal, ticks};
use super::view::Known;
use super::wire::{Reader, Writer};
use super::{Error, Member, Reason};
use crate::net::wait::wait_until;

/// A provider is unreachable after this many heartbeats are missing. A handler that blocks its thread also holds back
/// the heartbeats, so this is as long as the default deadline.
const MISSED_HEARTBEATS: u32 = 10;
/// After this many, a balanced outbox leaves the provider out.
const SUSPICIOUS_HEARTBEATS: u32 = 2;

pub(super) struct Connection<'a> {
    pub member: Member,
    pub known: Rc<Known>,
    pub lane: Lane<'a>,
    pub reader: Reader,
    pub writer: Writer,
    pub is_balanced: bool,
    /// Whether the provider has announced its stop.
    pub is_closing: bool,
}

#[derive(PartialEq, Eq)]
pub(super) enum End {
    Closed,
    /// The provider has all messages, so the next ones may go elsewhere. Replies are still to come.
    Received,
}

impl Connection<'_> {
    /// Writes messages until `is_done`, and reads their replies. `stop` only wakes it.
    pub async fn exchange(&mut self, stop: &Signal, is_done: impl Fn() -> bool) -> io::Result<End> {
        let Connection { member, known, lane, reader, writer, is_balanced, is_closing } = self;
        let mut departed = pin!(departure(known, member));
        let mut stopped = pin!(stop.raised());
        let mut ticks = ticks(HEARTBEAT_INTERVAL);
        let mut silent_ticks = 0;
        let mut has_departed = false;
        loop {
            while let Some(frame) = reader.buffered(MAX_FRAME_BYTES)? {
                match frame {
                    Frame::Reply(id, body) => lane.settle(id, Ok(body)),
                    Frame::Failure(id, failure) => lane.settle(id, Err(error_of(failure))),
                    Frame::Credit(bytes) => lane.credit(bytes),
                    Frame::Closing => *is_closing = true,
                    Frame::Received if *is_closing && !writer.is_open() => return Ok(End::Received),
                    _ => {}
                }
            }
            if writer.is_open() {
                let is_suspect = *is_balanced && silent_ticks > SUSPICIOUS_HEARTBEATS;
                lane.write_to(writer, *is_closing || is_suspect);
                // The provider handles all messages before it answers the end of the stream with its own.
                if *is_closing || is_done() {
                    lane.set_member(None);
                    writer.close();
                }
            }
            // Reading comes before writing. It cannot starve the writes, because each reply follows one.
            tokio::select! {
                biased;
                error = &mut departed, if !has_departed => {
                    // A stopping provider deletes its key after its last reply, but the deletion may arrive first.
                    if !*is_closing {
                        return Err(error);
                    }
                    has_departed = true;
                }
                has_more = reader.fill() => {
                    if !has_more? {
                        return Ok(End::Closed);
                    }
                    if !has_departed {
                        silent_ticks = 0;
                    }
                }
                _ = ticks.tick() => {
                    silent_ticks += 1;
                    if silent_ticks > MISSED_HEARTBEATS {
                        return Err(io::Error::other("it has stopped responding"));
                    }
                }
                flushed = writer.flush(), if !writer.is_flushed() => flushed?,
                () = lane.has_work.notified(), if writer.is_open() => {}
                () = &mut stopped, if !stop.is_raised() => {}
            }
        }
    }
}

/// Waits until the store no longer lists a provider, or no longer lets this process call it.
pub(super) async fn departure(known: &Known, member: &Member) -> io::Error {
    let has_departed = || {
        let is_unlisted =
            known.listing.borrow().as_ref().is_ok_and(|it| it.members.binary_search(member).is_err());
        (is_unlisted || known.denial().is_some()).then_some(())
    };
    wait_until(&known.changed, has_departed).await;
    io::Error::other("its lease has ended")
}

fn error_of(failure: Failure) -> Error {
    match failure {
        Failure::Rejected(_) => Error::NotDelivered(Reason::Timeout),
        Failure::UnknownMessage(name) => Error::NotDelivered(Reason::UnknownMessage(name)),
        Failure::BadMessage(text) => Error::NotDelivered(Reason::BadMessage(text)),
        Failure::Closed => Error::NotDelivered(Reason::ActorEnded),
        Failure::Lost => Error::Maybe(Reason::ActorEnded),
        Failure::BadReply(text) => Error::Maybe(Reason::BadReply(text)),
    }
}
