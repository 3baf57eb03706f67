//! Decodes the frames of a client, within limits.
//!
//! An operation of nine bytes takes hundreds when it is decoded, so the length of a frame does not bound its memory.
//! Decoding therefore stops once a request has more elements than any configuration allows. A request below that bound
//! pays for its elements from the node's memory for requests, until it is answered.

use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::budget::Share;
use super::clients::ConnectionUsage;
use super::router::Router;
use crate::logic::ids::ShardId;
use crate::logic::kv::limits::{caps, check_txn_ops};
use crate::logic::kv::op::{Command, Compare, Op};
use crate::logic::messagepack::{Allowance, DecodeError, from_slice, from_slice_within};
use crate::messages::client::{Request, RequestBody, Response, ServerError};
use crate::messages::wire::Packet;

/// The memory for the elements of a request to the store: those of the largest transaction.
pub(crate) const STORE_ELEMENT_BYTES: usize = caps::TXN_OPS as usize * PART_BYTES;

/// The size of a decoded operation or condition.
const PART_BYTES: usize =
    if size_of::<Op>() > size_of::<Compare>() { size_of::<Op>() } else { size_of::<Compare>() };

/// The memory for the elements of other requests. The plan of the largest job and the users of the largest backup fit.
const OTHER_ELEMENT_BYTES: usize = 24 << 20;

/// The memory of a request as a multiple of that of its elements, which point to further allocations.
const EXPANSION: usize = 3;

/// The memory of elements that a request need not pay for. The limit on unanswered requests bounds their sum.
const FREE_BYTES: usize = 2 << 10;

/// Decodes the frames of one client.
pub(in crate::net) struct Intake {
    pub(super) router: Arc<Router>,
    pub(super) usage: Arc<ConnectionUsage>,
}

/// What has become of a frame.
pub(in crate::net) enum Taken {
    Packet(Packet),
    /// A request with many elements, and their memory.
    Large(Request, Share),
    Refused(Response),
}

/// A request without its contents, which are skipped without allocating memory.
#[derive(Deserialize)]
enum Outline {
    Request { id: u64, shard: ShardId, body: Kind },
}

#[derive(Deserialize)]
enum Kind {
    Write { command: CommandKind },
    Read(IgnoredAny),
    Admin(IgnoredAny),
    MapReduce(IgnoredAny),
}

/// The commands that contain a list.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum CommandKind {
    Do(IgnoredAny),
    Txn(IgnoredAny),
    Load(IgnoredAny),
    RenewMany(IgnoredAny),
}

impl Intake {
    /// Decodes a frame, given without its header. `has_waited` tells whether the connection has already waited for
    /// memory to receive this frame.
    ///
    /// # Errors
    /// If the frame is not a packet, or has too many elements and is not a request.
    pub(in crate::net) fn take(&self, frame: &[u8], has_waited: bool) -> Result<Taken, DecodeError> {
        let mut allowance = Allowance::new(STORE_ELEMENT_BYTES);
        let mut packet = from_slice_within(frame, &mut allowance);
        if let Err(error) = &packet
            && allowance.is_exceeded()
        {
            let Outline::Request { id, shard, body } = from_slice(frame).map_err(|_| error.clone())?;
            if matches!(body, Kind::Admin(_) | Kind::MapReduce(_)) {
                allowance = Allowance::new(OTHER_ELEMENT_BYTES);
                packet = from_slice_within(frame, &mut allowance);
            }
            if allowance.is_exceeded() {
                return Ok(self.refuse(id, self.too_many(&body, shard, allowance.elements() as u64)));
            }
        }
        let budget = self.router.context.memory.get().map(|memory| &memory.requests);
        Ok(match (packet?, budget) {
            (Packet::Request(request), Some(budget)) if allowance.bytes() > FREE_BYTES => {
                // Leases must not end because of other requests.
                let is_urgent =
                    matches!(request.body, RequestBody::Write { command: Command::RenewMany { .. }, .. });
                if has_waited || is_urgent || budget.used() <= budget.limit_of_large_shares() {
                    Taken::Large(request, budget.overdraw(EXPANSION * allowance.bytes()))
                } else {
                    self.refuse(request.id, ServerError::busy("memory for requests"))
                }
            }
            (packet, _) => Taken::Packet(packet),
        })
    }

    /// Returns the refusal of a request that has at least `count` elements.
    fn too_many(&self, kind: &Kind, shard: ShardId, count: u64) -> ServerError {
        if let Kind::Read(_) | Kind::Write { command: CommandKind::Do(_) | CommandKind::Txn(_) } = kind {
            let configured = self.router.context.max_txn_ops.get().and_then(|limits| limits.get(&shard));
            if let Err(error) = check_txn_ops(configured.copied().unwrap_or(caps::TXN_OPS), count) {
                return ServerError::Refused(error);
            }
        }
        let limit = match kind {
            Kind::Write { command: CommandKind::RenewMany(_) } => format!("{} leases", caps::RENEWALS),
            Kind::Read(_) | Kind::Write { .. } => format!("{STORE_ELEMENT_BYTES} bytes for decoded elements"),
            Kind::Admin(_) | Kind::MapReduce(_) => {
                format!("{OTHER_ELEMENT_BYTES} bytes for decoded elements")
            }
        };
        ServerError::Invalid(format!(
            "the request has {count} elements, which exceeds the limit of {limit}; split it into smaller requests"
        ))
    }

    fn refuse(&self, id: u64, error: ServerError) -> Taken {
        self.usage.last_account().refuse("request", &[], &error.to_string());
        Taken::Refused(Response { id, result: Err(error) })
    }
}
