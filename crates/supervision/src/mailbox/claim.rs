//! When a mailbox is open. Several children may have the same mailbox: the workers of a pool, and children that are
//! given one address with [`Child::at`](crate::Child::at). None of them may close it for the others.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use super::AnyMailbox;

/// What a child is to its mailbox.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// No supervisor has the child yet.
    Planned,
    Serving,
    /// The child is being stopped for good.
    Leaving,
    Ended,
}

/// The roles of all children of a mailbox, by the IDs of their claims.
#[derive(Default)]
pub(super) struct Roles(BTreeMap<u64, Role>);

impl Roles {
    fn any(&self, role: Role) -> bool {
        self.0.values().any(|other| *other == role)
    }

    fn in_use(&self) -> bool {
        self.any(Role::Serving) || self.any(Role::Leaving)
    }
}

/// The claim of one child to a mailbox. Dropping it releases it, because the child can never start again.
pub(crate) struct MailboxClaim {
    pub mailbox: Arc<AnyMailbox>,
    id: u64,
    capacity: Option<usize>,
}

impl MailboxClaim {
    pub fn new(mailbox: Arc<AnyMailbox>) -> Self {
        let mut inner = mailbox.inner();
        let id = inner.roles.0.last_key_value().map_or(0, |(last, _)| last + 1);
        inner.roles.0.insert(id, Role::Planned);
        drop(inner);
        Self { mailbox, id, capacity: None }
    }

    /// Returns a claim for another child with the same settings.
    pub fn for_sibling(&self) -> Self {
        let mut claim = Self::new(self.mailbox.clone());
        claim.capacity = self.capacity;
        claim
    }

    /// Sets the capacity. If another child uses the mailbox, this waits until a supervisor accepts the child.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = Some(capacity);
        let in_use = self.mailbox.inner().roles.in_use();
        if !in_use {
            self.mailbox.set_capacity(capacity);
        }
    }

    /// Lets the mailbox accept messages for this child.
    pub fn open(&self) {
        let mut inner = self.mailbox.inner();
        let before = inner.roles.0.insert(self.id, Role::Serving);
        inner.ended = false;
        if mem::take(&mut inner.closed) {
            inner.queue.forget_relay();
        }
        drop(inner);
        if before == Some(Role::Planned)
            && let Some(capacity) = self.capacity
        {
            self.mailbox.set_capacity(capacity);
        }
    }

    /// Notes that the child will be stopped for good.
    pub fn leave(&self) {
        if let Some(role @ Role::Serving) = self.mailbox.inner().roles.0.get_mut(&self.id) {
            *role = Role::Leaving;
        }
    }

    /// Refuses further messages, unless a child stays to handle them.
    pub fn seal(&self) {
        let inner = self.mailbox.inner();
        if !inner.roles.any(Role::Serving) {
            self.mailbox.seal(inner);
        }
    }

    /// Notes that the child has ended for good. The last child closes the mailbox. Returns the number of messages that
    /// this drops.
    pub fn release(&self) -> usize {
        let mut inner = self.mailbox.inner();
        let is_last = match inner.roles.0.insert(self.id, Role::Ended) {
            Some(Role::Serving | Role::Leaving) => !inner.roles.in_use(),
            Some(Role::Planned) => !inner.roles.in_use() && !inner.roles.any(Role::Planned),
            Some(Role::Ended) | None => false,
        };
        if is_last { self.mailbox.close(inner) } else { 0 }
    }
}

impl Drop for MailboxClaim {
    fn drop(&mut self) {
        self.release();
        self.mailbox.inner().roles.0.remove(&self.id);
    }
}
