//! What reservations mean for other commands, for reads, and for expiry.

use bytes::Bytes;

use super::apply::TxnEvent;
use super::claims::{Blocker, Claim};
use super::state::leases_of;
use crate::kv::key::Key;
use crate::kv::machine::Machine;
use crate::kv::op::{Command, KvError, LeaseId, LoadStep, Op, Txn};

/// A key or lease that has been expired for this many milliseconds cannot be reserved again. Otherwise transactions
/// that overlap could keep it forever.
const OVERDUE_MS: u64 = 500;

/// The maximum number of overdue keys, and of overdue leases, that a part is checked against. The rest are checked once
/// these have been removed.
const OVERDUE_CHECKS: usize = 64;

/// If a lease has more keys than this, scanning the reservations is quicker than looking up each key.
const FEW_KEYS: usize = 256;

impl Machine {
    /// Fails if there is a blocker, and tells the leader to propose the entry again when it can have these claims.
    pub(super) fn check_free(
        &mut self,
        blocker: Option<Blocker>,
        claims: impl FnOnce(&Machine) -> Vec<Claim>,
    ) -> Result<(), KvError> {
        let Some(blocker) = blocker else { return Ok(()) };
        self.txn_events.push(TxnEvent::Blocked { by: blocker.attempt, claims: claims(self) });
        Err(blocker.into())
    }

    /// Checks that a command does not conflict with a prepared part.
    pub(in crate::kv) fn check_unreserved(&mut self, command: &Command) -> Result<(), KvError> {
        let claims: Vec<Claim> = match command {
            Command::Revoke { lease } => {
                let blocker = self.blocker_of_lease(*lease, true);
                let blocked = blocker.clone().map(|blocker| Claim { writes: true, ..blocker.claim });
                return self.check_free(blocker, |machine| {
                    let keys = machine.rows.keys_of_lease(*lease).take(FEW_KEYS);
                    keys.map(|key| claim_of(key, true)).chain(blocked).collect()
                });
            }
            // The store is not empty if a part may still write to it.
            Command::Load { step, .. } if matches!(**step, LoadStep::Begin { .. }) => {
                Vec::from_iter(Claim::of_range(&Bytes::new(), &Bytes::new(), true))
            }
            command => Claim::of_command(command),
        };
        self.check_free(self.transactions.blocker(&claims), |_| claims)
    }

    /// Returns the reservation that a linearizable read must wait for: its transaction may have been acknowledged.
    #[doc(hidden)]
    #[inline]
    pub fn blocker_of_read(&self, op: &Op) -> Option<Blocker> {
        if !self.transactions.has_parts() || mutant!(ReadsPassReservations) {
            return None;
        }
        match op {
            Op::Lease { lease, keys: Some(_) } => self.blocker_of_lease(*lease, false),
            op => self.transactions.blocker(&Claim::of_read(op)),
        }
    }

    fn blocker_of_key(&self, key: &Key, writes: bool) -> Option<Blocker> {
        self.transactions.blocker(&[claim_of(key, writes)])
    }

    fn blocker_of_lease(&self, lease: LeaseId, writes: bool) -> Option<Blocker> {
        let keys = || self.rows.keys_of_lease(lease);
        self.transactions.pin_of(lease).or_else(|| match keys().nth(FEW_KEYS) {
            None => keys().find_map(|key| self.blocker_of_key(key, writes)),
            Some(_) => {
                let conflicts = |claim: &Claim| (writes || claim.writes) && self.has_key_within(lease, claim);
                self.transactions.claims.find(conflicts).map(Blocker::from)
            }
        })
    }

    fn has_key_within(&self, lease: LeaseId, claim: &Claim) -> bool {
        let first = self.rows.leased_from_key(lease, &claim.start).next();
        first.is_some_and(|(of, key)| of == lease && claim.covers(key.as_slice()))
    }

    /// Whether an expired key must stay, because it is reserved.
    pub(in crate::kv) fn keeps_key(&self, key: &Key) -> bool {
        self.transactions.has_parts()
            && !mutant!(ReservedKeysExpire)
            && self.blocker_of_key(key, true).is_some()
    }

    /// Whether an expired lease must stay. All its keys stay with it, because they end in one revision.
    pub(in crate::kv) fn keeps_lease(&self, lease: LeaseId) -> bool {
        self.transactions.has_parts()
            && !mutant!(ReservedKeysExpire)
            && self.blocker_of_lease(lease, true).is_some()
    }

    /// Checks that a part would not keep a key or lease that should have expired.
    pub(super) fn check_not_overdue(&self, part: &Txn, claims: &[Claim]) -> Result<(), KvError> {
        // Nothing expires in a read-only store, so the part would wait forever.
        if self.state.is_read_only {
            return Ok(());
        }
        let Some(then_ms) = self.state.time_ms.checked_sub(OVERDUE_MS) else { return Ok(()) };
        let keeps_key = |key: &Key| claims.iter().any(|claim| claim.covers(key.as_slice()));
        let keeps_lease = |lease| {
            leases_of(part).any(|(used, _)| used == lease)
                || claims.iter().any(|claim| self.has_key_within(lease, claim))
        };
        if self.rows.due(then_ms).take(OVERDUE_CHECKS).any(keeps_key)
            || self.leases.due(then_ms).take(OVERDUE_CHECKS).any(keeps_lease)
        {
            return Err(KvError::Deferred(format!(
                "expired keys that shard {} has not removed yet",
                self.state.shard.0
            )));
        }
        Ok(())
    }
}

fn claim_of(key: &Key, writes: bool) -> Claim {
    Claim::of_key(Bytes::copy_from_slice(key.as_slice()), writes)
}
