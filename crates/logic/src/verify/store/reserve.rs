//! Models what each client holds, and when it may use the reserves beyond the limits.

use std::collections::BTreeMap;

use super::{Lease, StoreModel, exceeded};
use crate::clients::{ClientName, Held};
use crate::kv::named;
use crate::kv::op::{KvError, LeaseId, Outcome};

fn held(id: LeaseId, lease: &Lease) -> Held {
    let size = |outcome: &Outcome| match outcome {
        Ok(reply) => 128 * reply.result.parts() + reply.result.payload(),
        Err(error) => 256 + error.payload(),
    };
    if lease.window == 0 {
        Held { leases: 1, ..Held::default() }
    } else if named::is_name(id) {
        Held {
            remembered_bytes: 400 + lease.replies.values().map(size).sum::<usize>() as u64,
            ..Held::default()
        }
    } else {
        Held { sessions: 1, ..Held::default() }
    }
}

impl StoreModel {
    /// Returns the holdings of each client that holds anything.
    pub fn holdings(&self) -> BTreeMap<ClientName, Held> {
        let mut holdings: BTreeMap<ClientName, Held> = BTreeMap::new();
        for (id, lease) in &self.leases {
            *holdings.entry(lease.client.clone()).or_default() += held(*id, lease);
        }
        holdings
    }

    /// Returns the client of a lease that the current command opens for this owner.
    pub(super) fn holder(&self, owner: Option<&str>) -> ClientName {
        let named = self.restrictions.client.as_ref().map(|rules| rules.name.clone());
        let named = named.filter(|name| *name != ClientName::default());
        named.unwrap_or_else(|| ClientName::new(owner.unwrap_or_default(), ""))
    }

    /// Returns the total holdings of the clients for which `is_counted` is true.
    fn held_by(&self, is_counted: impl Fn(&ClientName) -> bool) -> Held {
        let mut sum = Held::default();
        for (id, lease) in self.leases.iter().filter(|(_, lease)| is_counted(&lease.client)) {
            sum += held(*id, lease);
        }
        sum
    }

    pub(super) fn check_lease_reserve(&self, is_session: bool) -> Result<(), KvError> {
        let Some(rules) = self.restrictions.client.as_ref().filter(|rules| rules.few > 0) else {
            return Ok(());
        };
        let own = self.held_by(|name| name.has_same_holder(&rules.name));
        if rules.few > if is_session { own.sessions } else { own.leases } {
            return Ok(());
        }
        let all = self.held_by(|_| true);
        Err(exceeded("max_leases", "number of leases", 0, all.leases + all.sessions + 1))
    }

    pub(super) fn may_use_lock_reserve(&self) -> bool {
        let rules = self.restrictions.client.as_ref().filter(|rules| rules.few > 0);
        rules.is_some_and(|rules| self.held_by(|name| name.has_same_holder(&rules.name)).leases <= rules.few)
    }

    /// Checks that there is room for a named session, if it is new.
    pub(super) fn check_remembered(&self, session: LeaseId) -> Result<(), KvError> {
        let rules = self.restrictions.client.as_ref().filter(|rules| rules.max_remembered_bytes > 0);
        let Some(rules) = rules.filter(|_| !self.leases.contains_key(&session)) else { return Ok(()) };
        let asked = self.held_by(|_| true).remembered_bytes + 400;
        let own = self.held_by(|name| name.has_same_holder(&rules.name)).remembered_bytes;
        let mut max = rules.max_remembered_bytes;
        if own < 16 << 10 {
            max += max / 2;
        }
        if asked > max {
            return Err(exceeded(named::LIMIT, "size of the remembered requests of the shard", max, asked));
        }
        Ok(())
    }
}
