//! The network of the labs. A call consists of a request and its replies, whose delivery depends on the seed.
//!
//! | | |
//! |---|---|
//! | disconnected | every message is lost |
//! | unreliable | delayed by 0 to 26 ms; 10 % of requests and 10 % of replies are lost |
//! | long reordering | two replies in three are delayed by 200 to 2199 ms |
//!
//! The core sends messages, not calls, and may answer an append twice (once for the heartbeat round, once when the
//! entries are durable). Each of these is treated as a reply. A lost message is not reported to its sender.

use std::time::Duration;

use fastrand::Rng;
use quorate_logic::raft::message::{Envelope, Message};
use serde::Serialize;

use super::world::server;

/// The network; see the module documentation.
pub struct Network {
    pub connected: Vec<bool>,
    pub reliable: bool,
    pub long_reordering: bool,
    /// The number of requests delivered.
    pub handled: u64,
    /// The bytes on the wire of all requests sent and all replies delivered.
    pub bytes: u64,
}

impl Network {
    pub fn new(servers: usize) -> Self {
        Network {
            connected: vec![true; servers],
            reliable: true,
            long_reordering: false,
            handled: 0,
            bytes: 0,
        }
    }

    pub fn is_request(body: &Message) -> bool {
        match body {
            Message::RequestVote { .. }
            | Message::Append { .. }
            | Message::SnapshotChunk(_)
            | Message::TimeoutNow
            | Message::AskMembership => true,
            Message::VoteReply { .. }
            | Message::AppendReply { .. }
            | Message::SnapshotReply { .. }
            | Message::StoreLimit(_)
            | Message::Removed => false,
        }
    }

    /// Returns after what delay a message arrives, or `None` if it is lost. `is_up`: whether the recipient's process is
    /// running.
    pub fn delay(&mut self, rng: &mut Rng, envelope: &Envelope, is_up: bool) -> Option<Duration> {
        let is_request = Network::is_request(&envelope.body);
        if is_request {
            self.bytes += size(envelope);
        }
        let is_linked = self.connected[server(envelope.from)] && self.connected[server(envelope.to)] && is_up;
        if !is_linked || self.loses(rng) {
            return None;
        }
        let mut after = Duration::from_micros(rng.u64(30..300));
        if is_request && !self.reliable {
            after += Duration::from_micros(rng.u64(0..27_000));
        }
        if !is_request && self.long_reordering && rng.u16(0..900) < 600 {
            let bound = rng.u64(0..2000);
            after += Duration::from_millis(200 + rng.u64(0..=bound));
        }
        Some(after)
    }

    fn loses(&self, rng: &mut Rng) -> bool {
        !self.reliable && rng.u16(0..1000) < 100
    }

    /// Counts a delivered message.
    pub fn arrived(&mut self, envelope: &Envelope) {
        if Network::is_request(&envelope.body) {
            self.handled += 1;
        } else {
            self.bytes += size(envelope);
        }
    }
}

/// The size of a message on the wire in bytes.
fn size(message: &impl Serialize) -> u64 {
    struct Counter(u64);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    let mut serializer = rmp_serde::Serializer::new(&mut counter).with_struct_map();
    message.serialize(&mut serializer).expect("a message can be encoded");
    counter.0
}
