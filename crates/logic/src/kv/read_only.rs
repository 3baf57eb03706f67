//! A store that is read-only: no key or lease changes, and none expires.
//!
//! It also refuses renewals. The holder of a lock then loses it within its time to live, so a copy of the store can
//! give the lock to the next client after that time.

use super::machine::Machine;
use super::op::{Command, KvError, LeaseId, Op};
use super::succession::Successor;
use super::two_phase::Step;

/// The limit that a write has reached in a read-only store. Its client tries again until its timeout.
pub(crate) const READ_ONLY: &str =
    "writes while the cluster is read-only (`quorate read-only off` ends that)";

/// Whom a store serves, apart from loads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StoreMode {
    /// Readers and writers.
    #[default]
    Writable,
    /// Only readers.
    ReadOnly,
    /// Only backups, because another cluster has its data.
    Replaced(Successor),
}

impl StoreMode {
    /// Returns the mode of a store with this switch and this successor.
    pub fn new(is_read_only: bool, successor: Option<Successor>) -> StoreMode {
        match successor {
            Some(successor) => StoreMode::Replaced(successor),
            None if is_read_only => StoreMode::ReadOnly,
            None => StoreMode::Writable,
        }
    }

    /// Checks that a store in this mode executes a command. `is_session` tells sessions from other leases.
    ///
    /// # Errors
    /// The answer of the store.
    pub fn check(&self, command: &Command, is_session: impl Fn(LeaseId) -> bool) -> Result<(), KvError> {
        let passes = || command.passes_read_only(&is_session) || mutant!(WritesWhileReadOnly);
        match self {
            StoreMode::ReadOnly if !passes() => Err(KvError::Deferred(READ_ONLY.to_owned())),
            StoreMode::Replaced(successor) if !(passes() && command.passes_replacement()) => {
                Err(successor.refusal())
            }
            StoreMode::Writable | StoreMode::ReadOnly | StoreMode::Replaced(_) => Ok(()),
        }
    }
}

impl Command {
    /// Whether a read-only store executes the command.
    pub(crate) fn passes_read_only(&self, is_session: impl Fn(LeaseId) -> bool) -> bool {
        match self {
            // The cluster must go on writing its own keys.
            Command::Do(_) | Command::Txn(_) => self.ops().all(Op::is_read) || self.passes_load(),
            Command::Grant { window, .. } => *window > 0,
            Command::Renew { lease } | Command::Revoke { lease } => is_session(*lease),
            Command::GrantWithId { .. } | Command::RenewMany { .. } | Command::Load { .. } => false,
            // A transaction that has begun is aborted at its decision. One that has committed must finish.
            Command::Step(step) => !matches!(&**step, Step::Begin { txn, .. } if !txn.only_reads()),
            Command::Advance | Command::RaiseRevision { .. } | Command::Compact { .. } => true,
            Command::LimitHistory { .. } | Command::UseLevel { .. } | Command::RequireRights { .. } => true,
            Command::SetReadOnly { .. } | Command::Succession(_) | Command::Restricted { .. } => true,
            Command::NumberTerm { .. } | Command::Labeled(..) => true,
        }
    }
}

impl Machine {
    /// Returns whom the store serves.
    #[doc(hidden)]
    pub fn mode(&self) -> StoreMode {
        StoreMode::new(self.state.is_read_only, self.successor.clone())
    }

    pub(super) fn is_session(&self, id: LeaseId) -> bool {
        self.leases.table().get(&id).is_some_and(|lease| lease.window > 0)
    }

    pub(super) fn check_writable(&self, command: &Command) -> Result<(), KvError> {
        if self.state.is_read_only { self.mode().check(command, |id| self.is_session(id)) } else { Ok(()) }
    }

    pub(super) fn set_read_only(&mut self, on: bool) -> Result<(), KvError> {
        // Snapshots keep the switch beside the level.
        if self.state.level < crate::features::PROGRESS {
            return Err(KvError::Deferred("requests before the shard has their level".to_owned()));
        }
        if self.state.is_read_only && !on {
            self.renew_all_leases();
        }
        self.state.is_read_only = on;
        Ok(())
    }

    /// Gives all leases their full time, after a time in which no client could renew them.
    pub(super) fn renew_all_leases(&mut self) {
        for lease in self.leases.table().keys().copied().collect::<Vec<_>>() {
            self.leases.renew(lease, self.state.time_ms, 0);
        }
    }
}
