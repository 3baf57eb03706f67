//! Prevents a client that has exhausted a limit of a store from blocking all other clients.
//!
//! Three limits have a small reserve beyond them: the number of leases, the size of remembered requests (requests with
//! an idempotency key), and the size of the store. Only clients that hold little may use a reserve. The server checks
//! that the reserve has room. Only the store knows how much a client holds, so the log entry carries the threshold in
//! its `ClientRules`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::limits::{Limit, Limits, SESSION_RESERVE, at_most};
use super::locks::{ends_with_lease, lock_of};
use super::machine::{Machine, Stats};
use super::named;
use super::op::{Command, KvError, LeaseId, Op};
use crate::clients::{ClientName, Held, reserve_threshold};

/// The number of leases and sessions beyond the limit that are reserved for clients that hold little.
const LEASE_RESERVE: u64 = 4096;

/// The maximum number of bytes that lock entries may add to a full store, and the maximum size of a request that adds
/// such an entry.
const LOCK_RESERVE_BYTES: u64 = 1 << 20;
const LOCK_REQUEST_BYTES: usize = 2 << 10;

/// The size of the remembered requests below which a client holds little.
const FEW_REMEMBERED_BYTES: u64 = 16 << 10;

/// The client of a command, and the rules that depend on what it holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRules {
    /// The name of the client. A lease or session that the command opens records this name.
    pub name: ClientName,
    /// The threshold for using a reserve; 0 if the command uses none. The client must hold fewer leases than this, or
    /// fewer sessions if the command opens a session.
    pub few: u64,
    /// The limit on the total size of remembered requests, not counting the reserve; 0: `named::MAX_BYTES`.
    pub max_remembered_bytes: u64,
}

impl Limits {
    /// Whether a grant that exceeds the limit of leases fits into the reserve.
    #[doc(hidden)]
    pub fn has_lease_reserve(&self, stats: &Stats) -> bool {
        reserve_threshold(self.max_leases) > 0
            && stats.leases < self.max_leases.saturating_add(SESSION_RESERVE + LEASE_RESERVE)
    }

    /// Whether a command only enters the queue of a lock, and fits into the reserve of a full store. etcd's clients
    /// name an entry after the ID that its lease has at the etcd port.
    #[doc(hidden)]
    pub fn has_lock_reserve(&self, command: &Command, stats: &Stats, etcd_id: fn(LeaseId) -> i64) -> bool {
        let enters_queue = |op: &Op| {
            let Some(lease) = op.lease() else { return false };
            let as_in_etcd = || op.key().ends_with(format!("/{:x}", etcd_id(lease)).as_bytes());
            // A key that the store does not count as a lock entry could grow the store without bound.
            ends_with_lease(op.key()) && (lock_of(op.key(), lease).is_some() || as_in_etcd())
        };
        let reserve = (self.max_store_bytes / 16).min(LOCK_RESERVE_BYTES);
        // Only lock entries count against the reserve. A store can also exceed its limit for other reasons: cluster
        // maps, the stored replies of sessions, a restore, or a lowered limit.
        let excess = stats.bytes.saturating_sub(stats.remembered_bytes).saturating_sub(self.max_store_bytes);
        reserve_threshold(self.max_leases) > 0
            && excess.min(stats.lock_bytes) < reserve
            && command.payload() <= LOCK_REQUEST_BYTES
            && command.ops().all(|op| op.is_read() || enters_queue(op))
    }

    /// Returns the size limit for remembered requests: half of the space that keys leave free, with a small minimum for
    /// a full store.
    #[doc(hidden)]
    pub fn max_remembered_bytes(&self, stats: &Stats) -> u64 {
        let free = self.max_store_bytes.saturating_sub(stats.bytes.saturating_sub(stats.remembered_bytes));
        (free / 2).max(self.max_store_bytes / 16).clamp(FEW_REMEMBERED_BYTES, named::MAX_BYTES)
    }
}

impl Machine {
    /// Returns the client name to record in a lease or session that the current entry opens.
    pub(super) fn client(&self) -> Option<Arc<ClientName>> {
        let name = &self.restrictions.client.as_ref()?.name;
        (*name != ClientName::default()).then(|| Arc::new(name.clone()))
    }

    fn holds_less(&self, few: u64, amount: fn(&Held) -> u64) -> bool {
        let rules = self.restrictions.client.as_ref();
        rules.is_some_and(|rules| self.leases.holdings().has_less(&rules.name, few, amount))
    }

    fn reserve_threshold(&self) -> u64 {
        self.restrictions.client.as_ref().map_or(0, |rules| rules.few)
    }

    /// Checks that a grant from the reserve is for a client that holds little. The server adds the limit to the error.
    pub(super) fn check_lease_reserve(&self, is_session: bool) -> Result<(), KvError> {
        let amount: fn(&Held) -> u64 = if is_session { |held| held.sessions } else { |held| held.leases };
        if self.reserve_threshold() == 0 || self.holds_less(self.reserve_threshold(), amount) {
            return Ok(());
        }
        at_most(Limit::Leases, "number of leases", 0, self.leases.count() + 1)
    }

    /// Whether the current entry may grow a full store. The client already holds the lock's lease, so the threshold is
    /// one higher.
    pub(super) fn may_use_lock_reserve(&self) -> bool {
        self.reserve_threshold() > 0
            && self.holds_less(self.reserve_threshold().saturating_add(1), |held| held.leases)
    }

    /// Returns the limit on the total size of remembered requests that applies to the client of the current entry.
    pub(super) fn max_remembered_bytes(&self, asked: u64) -> u64 {
        let max = self.restrictions.client.as_ref().map_or(0, |rules| rules.max_remembered_bytes);
        let max = if max == 0 { named::MAX_BYTES } else { max.min(named::MAX_BYTES) };
        let uses_reserve = asked > max && self.holds_less(FEW_REMEMBERED_BYTES, |held| held.remembered_bytes);
        // The last reply within the limit may have been a large one, and have taken a part of the reserve.
        if uses_reserve { max + max / 2 } else { max }
    }
}
