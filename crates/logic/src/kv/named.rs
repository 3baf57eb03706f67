//! Named sessions, which let any node repeat a request that another node may have sent.
//!
//! The ID of such a session is a hash of the name that the client has given its request. The first stamp with that ID
//! opens the session, and its sequence number is a hash of the request. The session takes no other number, so the same
//! name with another request is refused. Named sessions have a limit of their own, and do not count as leases.

use super::lease::Lease;
use super::machine::Machine;
use super::op::{KvError, LeaseId, Stamp};
use crate::features::NAMED_SESSIONS;
use crate::ids::ShardId;

/// A named session ends this long after its last use.
pub const TTL_MS: u64 = 75_000;
/// The name of the limit in an error.
pub const LIMIT: &str = "remembered_request_bytes";
/// The most memory that the named sessions of a shard may take, apart from the reserve. A server may allow less.
pub(super) const MAX_BYTES: u64 = 128 << 20;
/// About the memory of a session without its reply.
pub(super) const OVERHEAD: u64 = 400;
/// A shard never counts its sessions this far.
const NAMED: u64 = 1 << 63;

/// Returns the stamp for the hashes of a name and of its request.
pub fn stamp(shard: ShardId, name: u64, request: u64) -> Stamp {
    let seq = (request >> 1).max(1);
    Stamp { session: LeaseId { shard, revision: name | NAMED }, seq, acked_below: seq }
}

/// Whether a session with this ID is a named one.
pub fn is_name(id: LeaseId) -> bool {
    id.revision >= NAMED
}

impl Machine {
    /// Opens the session of a stamp if that is a new name, and refuses a name that is used for another request.
    pub(super) fn open_named(&mut self, Stamp { session: id, seq, .. }: Stamp) -> Result<(), KvError> {
        if !is_name(id) || id.shard != self.state.shard || self.state.level < NAMED_SESSIONS {
            return Ok(());
        }
        let owner = Some(self.user.clone().unwrap_or_default());
        if let Some(session) = self.leases.table().get(&id) {
            let is_same = session.window > 0 && session.acked_below == seq && session.owner == owner;
            return if is_same { Ok(()) } else { Err(KvError::LeaseExists { lease: id }) };
        }
        let asked = self.leases.named_bytes() + OVERHEAD;
        let max = self.max_remembered_bytes(asked);
        if asked > max {
            let what = "size of the remembered requests of the shard".to_owned();
            return Err(KvError::Limit { limit: LIMIT.to_owned(), what, max, asked });
        }
        let mut session = Lease::new(TTL_MS, 1, self.state.time_ms);
        session.owner = owner;
        session.client = self.client();
        session.acked_below = seq;
        self.leases.add(id, session);
        Ok(())
    }
}
