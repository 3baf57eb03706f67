//! Rebuilds the store of a group from its snapshot and the log after it.
//!
//! ```text
//! chunk     := checksum(u64, XXH3 of the rest) number(u32) item...
//! item      := tag(u8) length(u32) body
//! 1 header  := "QKVS" format(u32) group(u32) applied(u64) time_ms(u64)
//! 2 lease   := id ttl_ms(u64) deadline_ms(u64)
//! 3 session := id ttl_ms(u64) window(u32) touched_ms(u64) acked_below(u64)
//! 4 reply   := seq(u64) outcome(MessagePack), of the session before it
//! 5 record  := lifetime(u8) version(u64) deadline_ms or lease index(u64) lease group(u32) length(u32) key value
//! 6 end     := hash(16)
//! 7 claim   := lease length(u32) lock owner
//! id        := group(u32) index(u64)
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_logic::messagepack;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::command;
use super::reader::{Decoded, Reader, invalid};
use super::store::{Expiry, Lease, Row, Session, Store};
use crate::types::Id;

/// A part of the data of a group: first the chunks of its snapshot, then each later entry.
#[derive(Debug, Serialize, Deserialize)]
pub enum Piece {
    Chunk(Bytes),
    /// The command of an entry; `None` for an entry of Raft itself.
    Entry(Option<Bytes>),
}

impl Piece {
    /// Returns the size of its data in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Piece::Chunk(data) | Piece::Entry(Some(data)) => data.len(),
            Piece::Entry(None) => 0,
        }
    }
}

/// Builds a store from its pieces.
pub struct Replay {
    store: Store,
    chunks: u32,
    /// Whether the snapshot has begun and not ended.
    in_snapshot: bool,
}

impl Replay {
    pub fn new(group: u32) -> Replay {
        Replay { store: Store::new(group), chunks: 0, in_snapshot: false }
    }

    /// Adds the next piece.
    pub fn add(&mut self, piece: Piece) -> Decoded<()> {
        match piece {
            Piece::Chunk(chunk) => {
                let number = self.chunks;
                self.chunk(chunk).map_err(|why| why.within(format!("chunk {number} of the snapshot")))
            }
            Piece::Entry(data) => {
                self.store.applied += 1;
                let index = self.store.applied;
                let decoded = data.map(command::decode).transpose();
                let decoded = decoded.map_err(|why| why.within(format!("entry {index} of the log")))?;
                if let Some((time_ms, stamp, command)) = decoded {
                    // A rejected command is no damage. Its session has stored the error.
                    let _ = self.store.apply(index, time_ms, stamp, command);
                }
                Ok(())
            }
        }
    }

    /// Returns the store, which must have reached the index `last`.
    pub fn finish(self, last: u64) -> Decoded<Store> {
        match self.store.applied {
            _ if self.in_snapshot => Err(invalid("the snapshot is incomplete")),
            applied if applied != last => {
                Err(invalid(format!("the data ends at entry {applied}, not at {last}")))
            }
            _ => Ok(self.store),
        }
    }

    fn chunk(&mut self, chunk: Bytes) -> Decoded<()> {
        let mut input = Reader(chunk);
        if input.u64()? != xxh3_64(&input.0) || input.u32()? != self.chunks {
            return Err(invalid("checksum mismatch"));
        }
        self.chunks += 1;
        while !input.is_empty() {
            let tag = input.u8()?;
            let body = input.bytes()?;
            self.item(tag, Reader(body))?;
        }
        Ok(())
    }

    fn item(&mut self, tag: u8, mut body: Reader) -> Decoded<()> {
        let store = &mut self.store;
        // Copies, so that a record does not keep the memory of its whole chunk.
        let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
        match tag {
            1 => {
                if body.take(8)? != b"QKVS\x01\0\0\0"[..] || body.u32()? != store.group {
                    return Err(invalid("it belongs to another store"));
                }
                (store.applied, store.time_ms, self.in_snapshot) = (body.u64()?, body.u64()?, true);
            }
            2 | 7 => {
                let id = body.id()?;
                let ttl_ms = body.u64()?;
                let deadline_ms = body.u64()?;
                let claim = if tag == 7 { Some((copy(body.bytes()?), copy(body.rest()))) } else { None };
                store.add_lease(id, Lease { ttl_ms, deadline_ms, claim });
            }
            3 => {
                let id = body.id()?;
                let ttl_ms = body.u64()?;
                let window = body.u32()?;
                let deadline_ms = body.u64()?.saturating_add(ttl_ms);
                let acked_below = body.u64()?;
                let session = Session { ttl_ms, deadline_ms, window, acked_below, replies: BTreeMap::new() };
                store.sessions.insert(id, session);
            }
            4 => {
                let mut session = store.sessions.last_entry().ok_or(invalid("a reply has no session"))?;
                let seq = body.u64()?;
                let outcome =
                    messagepack::from_slice(&body.rest()).map_err(|error| invalid(error.to_string()))?;
                session.get_mut().replies.insert(seq, outcome);
            }
            5 => {
                let lifetime = body.u8()?;
                let version = body.u64()?;
                let number = body.u64()?;
                let group = body.u32()?;
                let expiry = match lifetime {
                    0 => Expiry::Never,
                    1 => Expiry::At(number),
                    2 => Expiry::Lease(Id { group, index: number }),
                    _ => return Err(invalid("a record has an unknown lifetime")),
                };
                store.rows.insert(copy(body.bytes()?), Row { value: copy(body.rest()), version, expiry });
            }
            6 => self.in_snapshot = false,
            _ => return Err(invalid(format!("an item has the unknown tag {tag}"))),
        }
        Ok(())
    }
}
