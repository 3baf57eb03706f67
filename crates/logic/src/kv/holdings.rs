//! What each client holds in a store. It is derived from the leases.

use std::sync::Arc;

use imbl::OrdMap;

use crate::clients::{ClientLoad, ClientName, Held, Load};

/// The clients that hold anything. Cloning it is cheap.
#[derive(Clone, Default)]
pub(super) struct Holdings(OrdMap<Arc<ClientName>, Held>);

impl Holdings {
    /// Returns the name that the leases of this client share.
    pub(super) fn shared(&self, name: Arc<ClientName>) -> Arc<ClientName> {
        self.0.get_key_value(&name).map_or(name, |(known, _)| known.clone())
    }

    /// Replaces a part of what a client holds.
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

    /// Whether the holder of this name has less than `few` of something, at all its hosts.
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
