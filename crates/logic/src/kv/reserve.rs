//! Keeps a client that has used up a limit of a store from stopping the others.
//!
//! Beyond the limits of leases, of remembered requests and of the store's size, there is a small reserve. The server
//! decides whether the reserve has room. Only the store knows whether a client holds little, so the entry has a rule
//! for that.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::limits::{Limit, Limits, SESSION_RESERVE, at_most};
use super::locks::{ends_with_lease, lock_of};
use super::machine::{Machine, Stats};
use super::named;
use super::op::{Command, KvError, LeaseId, Op};
use crate::clients::{ClientName, Held, few};

/// The number of leases and sessions that those who hold little can add.
const LEASE_RESERVE: u64 = 4096;

/// The most that the entries of locks add to a full store, and the largest request that may add one.
const LOCK_RESERVE_BYTES: u64 = 1 << 20;
const LOCK_REQUEST_BYTES: usize = 2 << 10;

/// The size of the remembered requests below which a client holds little.
const FEW_REMEMBERED_BYTES: u64 = 16 << 10;

/// The client of a command, and the rules that depend on what it holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRules {
    /// A lease or session that the command opens keeps this name.
    pub name: ClientName,
    /// If not 0, the command uses a reserve, and its client must hold fewer leases than this, or sessions if it opens
    /// one.
    pub few: u64,
    /// The size of all remembered requests at which no more are accepted, except from the reserve; 0: the cap.
    pub max_remembered_bytes: u64,
}

impl Limits {
    /// Whether a grant that exceeds the limit of leases fits into the reserve.
    #[doc(hidden)]
    pub fn has_lease_reserve(&self, stats: &Stats) -> bool {
        few(self.max_leases) > 0
            && stats.leases < self.max_leases.saturating_add(SESSION_RESERVE + LEASE_RESERVE)
    }

    /// Whether a command only enters the queue of a lock, and fits into the reserve of a full store. etcd's clients
    /// name an entry after the ID that its lease has at the etcd port.
    #[doc(hidden)]
    pub fn has_lock_reserve(&self, command: &Command, stats: &Stats, etcd_id: fn(LeaseId) -> i64) -> bool {
        let enters_queue = |op: &Op| {
            let Some(lease) = op.lease() else { return false };
            let as_in_etcd = || op.key().ends_with(format!("/{:x}", etcd_id(lease)).as_bytes());
            // What the store does not count as a lock could grow without a bound.
            ends_with_lease(op.key()) && (lock_of(op.key(), lease).is_some() || as_in_etcd())
        };
        let reserve = (self.max_store_bytes / 16).min(LOCK_RESERVE_BYTES);
        // Only locks use up the reserve. A store also exceeds its limit by the maps of the cluster, by the replies of
        // sessions, after a restore, and when the limit falls.
        let excess = stats.bytes.saturating_sub(stats.remembered_bytes).saturating_sub(self.max_store_bytes);
        few(self.max_leases) > 0
            && excess.min(stats.lock_bytes) < reserve
            && command.payload() <= LOCK_REQUEST_BYTES
            && command.ops().all(|op| op.is_read() || enters_queue(op))
    }

    /// Returns how much remembered requests may take: half of what the keys leave free, and a little in a full store.
    #[doc(hidden)]
    pub fn max_remembered_bytes(&self, stats: &Stats) -> u64 {
        let free = self.max_store_bytes.saturating_sub(stats.bytes.saturating_sub(stats.remembered_bytes));
        (free / 2).max(self.max_store_bytes / 16).clamp(FEW_REMEMBERED_BYTES, named::MAX_BYTES)
    }
}

impl Machine {
    /// Returns the name that a lease or session of the current entry keeps.
    pub(super) fn client(&self) -> Option<Arc<ClientName>> {
        let name = &self.restrictions.client.as_ref()?.name;
        (*name != ClientName::default()).then(|| Arc::new(name.clone()))
    }

    fn holds_less(&self, few: u64, amount: fn(&Held) -> u64) -> bool {
        let rules = self.restrictions.client.as_ref();
        rules.is_some_and(|rules| self.leases.holdings().has_less(&rules.name, few, amount))
    }

    fn few(&self) -> u64 {
        self.restrictions.client.as_ref().map_or(0, |rules| rules.few)
    }

    /// Checks that a grant from the reserve is for a client that holds little. The server adds the limit to the error.
    pub(super) fn check_lease_reserve(&self, is_session: bool) -> Result<(), KvError> {
        let amount: fn(&Held) -> u64 = if is_session { |held| held.sessions } else { |held| held.leases };
        if self.few() == 0 || self.holds_less(self.few(), amount) {
            return Ok(());
        }
        at_most(Limit::Leases, "number of leases", 0, self.leases.count() + 1)
    }

    /// Whether the current entry may make a full store grow. Its client holds the lease of the lock already.
    pub(super) fn may_use_lock_reserve(&self) -> bool {
        self.few() > 0 && self.holds_less(self.few().saturating_add(1), |held| held.leases)
    }

    /// Returns the size up to which the client of the current entry may fill the remembered requests.
    pub(super) fn max_remembered_bytes(&self, asked: u64) -> u64 {
        let max = self.restrictions.client.as_ref().map_or(0, |rules| rules.max_remembered_bytes);
        let max = if max == 0 { named::MAX_BYTES } else { max.min(named::MAX_BYTES) };
        let uses_reserve = asked > max && self.holds_less(FEW_REMEMBERED_BYTES, |held| held.remembered_bytes);
        // The last reply within the limit may have been a large one, and have taken a part of the reserve.
        if uses_reserve { max + max / 2 } else { max }
    }
}
