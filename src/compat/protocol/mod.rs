//! Serves clients of the first protocol, whose requests have a `group` instead of a `shard`.
//!
//! Both protocols have the version number 1 and the same handshake, so each request is recognized by its form. It
//! becomes one request of today's protocol, which passes the same checks as any other, and the response is translated
//! back. Sessions stay the client's own, so its retries take effect once.
//!
//! `messages` has the packets, `request` and `response` translate them, and `batch` does both for changes of keys.

mod batch;
mod messages;
mod request;
mod response;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use quorate_legacy::groups::Group;

use self::messages::{Incoming, Outgoing};
use self::response::Expected;
use crate::logic::ids::ShardId;
use crate::logic::messagepack::{Allowance, from_slice_within};
use crate::messages::client::{Request, Response};
use crate::messages::wire::Packet;
use crate::net::server::intake::STORE_ELEMENT_BYTES;
use crate::net::translator::Translator;

/// The translator of one connection.
pub(crate) struct FirstProtocol {
    /// The number of shards of the cluster.
    shards: u32,
    /// Whether the client has sent a request of the first protocol.
    is_used: Cell<bool>,
    /// Its unanswered requests by ID. The connection limits their number.
    pending: RefCell<BTreeMap<u64, Expected>>,
}

impl FirstProtocol {
    /// Creates the translator for a connection to a cluster with this many shards.
    pub(crate) fn new(shards: u32) -> FirstProtocol {
        FirstProtocol { shards, is_used: Cell::new(false), pending: RefCell::default() }
    }
}

impl Translator for FirstProtocol {
    fn decode(&self, frame: &[u8]) -> Option<Result<Request, Response>> {
        let mut allowance = Allowance::new(STORE_ELEMENT_BYTES);
        let Incoming::Request { id, group, body } = from_slice_within(frame, &mut allowance).ok()?;
        self.is_used.set(true);
        // With several shards, only admin requests are served, and their status shows each shard as a group.
        let shard = ShardId(if self.shards > 1 { group } else { 1 });
        let (expected, translated) = match request::translate(Group(group), body, self.shards) {
            Ok((body, expected)) => (expected, Ok(Request { id, shard, body })),
            Err(error) => (Expected::Nothing, Err(Response { id, result: Err(error) })),
        };
        self.pending.borrow_mut().insert(id, expected);
        Some(translated)
    }

    fn encode(&self, packet: &Packet, out: &mut BytesMut) -> bool {
        if !self.is_used.get() {
            return false;
        }
        let Packet::Response(Response { id, result }) = packet else {
            // The client would close the connection at this packet. It learns the nodes from its next handshake.
            return matches!(packet, Packet::Nodes(_));
        };
        let Some(expected) = self.pending.borrow_mut().remove(id) else { return false };
        let response = Outgoing::Response { id: *id, result: expected.translate(result) };
        let frame = rmp_serde::to_vec_named(&response).expect("a response can be encoded");
        out.put_u32(
            u32::try_from(frame.len()).expect("it is about as long as the response that fit a frame"),
        );
        out.put_slice(&frame);
        true
    }
}

#[cfg(test)]
mod tests;
