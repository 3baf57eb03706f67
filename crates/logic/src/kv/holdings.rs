//! The leases, sessions and remembered requests of each client of a store. This index is derived from the leases.

use std::sync::Arc;

use imbl::OrdMap;

use crate::clients::{ClientLoad, ClientName, Held, Load};

/// The clients that hold anything. Cloning it is cheap.
#[derive(Clone, Default)]
pub(super) struct Holdings(OrdMap<Arc<ClientName>, Held>);

impl Holdings {
    /// Interns a client name, so that all leases of the client share one allocation.
    pub(super) fn shared(&self, name: Arc<ClientName>) -> Arc<ClientName> {
        self.0.get_key_value(&name).map_or(name, |(known, _)| known.clone())
    }

    /// Subtracts `old` from what a client holds, and adds `new`.
    pub(super) fn replace(&mut self, name: &Arc<ClientName>, old: Held, new: Held) {
        let held = self.0.entry(name.clone()).or_default();
        *held += new;
        held.leases -= old.leases;
        held.sessions -= old.sessions;
        held.remembered_bytes -= old.remembered_bytes;
        if *held == Held::default() {
            self.0.remove(name);
        }
    }

    /// Whether `amount` is below `few` for this client, summed by user, or by host if there is no user.
    pub(super) fn has_less(&self, name: &ClientName, few: u64, amount: fn(&Held) -> u64) -> bool {
        let first = name.holder();
        let own = self.0.range::<_, ClientName>(first..).take_while(|(other, _)| other.has_same_holder(name));
        let mut sums = own.scan(0, |sum, (_, held)| {
            *sum += amount(held);
            Some(*sum)
        });
        few > 0 && sums.all(|sum| sum < few)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn loads(&self) -> impl Iterator<Item = ClientLoad> {
        self.0.iter().map(|(name, held)| (name.clone(), Load { held: *held, ..Load::default() }))
    }
}
