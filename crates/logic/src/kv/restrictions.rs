//! Rules of a server that depend on what the store contains when a command is applied.
//!
//! The server cannot check them itself, because other commands may be applied between its check and the entry. So it
//! writes them into the entry, as [`Command::Restricted`], and every replica checks them.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::limits::{Limit, STORE_SIZE, at_most};
use super::machine::Machine;
use super::op::{Command, KvError, LeaseId, Range};
use super::optional_fields::serialize_with_optional_fields;
use super::reserve::ClientRules;
use super::two_phase::Step;
use crate::access::{KeyRanges, begins_with_any, lock_in_braces};
use crate::clients::ClientName;
use crate::features::{self, Level};

/// The limit that a request has reached if it was judged before a change of rights. Its client sends it again.
#[doc(hidden)]
pub const RIGHTS_HAVE_CHANGED: &str = "requests while a change of users or roles reaches this node";

/// What a command may not do.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restrictions {
    /// The prefixes that the user may write. It may use a lease only if they cover all keys of the lease. Below level
    /// `VISITORS`, the owner of the lease is exempt. `None`: the keys are not checked.
    pub writable: Option<BTreeSet<String>>,
    /// Whether the command fails if it makes the records larger, because the store is full.
    pub no_growth: bool,
    /// The keys that the user may write in addition to those of `writable`.
    #[serde(default)]
    pub writable_ranges: KeyRanges,
    /// Whether the user shares leases as in etcd: those that it grants have no owner, and those of administrators count
    /// as having none. Sessions always have an owner.
    #[serde(default)]
    pub shares_leases: bool,
    /// The number of the cluster map whose users have allowed the command. It is left out until the store has a
    /// [`Command::RequireRights`].
    #[serde(default)]
    pub judged_by: u64,
    /// Whether the command is stamped in the session of a node, which has sent it for the user. That gives the user no
    /// other use of the session.
    #[serde(default)]
    pub borrows_session: bool,
    /// The client, if the command opens a lease or a session, or uses a reserve.
    #[serde(default)]
    pub client: Option<Box<ClientRules>>,
}

serialize_with_optional_fields!(Restrictions {
    required: writable, no_growth, writable_ranges, shares_leases;
    optional: judged_by, borrows_session, client;
});

impl Restrictions {
    pub(super) fn level(&self) -> Level {
        if self.client.is_some() {
            features::CLIENTS
        } else if self.borrows_session {
            features::VISITORS
        } else if self.judged_by > 0 {
            features::RIGHTS
        } else {
            features::RESTRICTIONS
        }
    }
}

impl Command {
    /// Adds [`Restrictions::judged_by`] to the command.
    #[doc(hidden)]
    pub fn judged_by(self, map: u64) -> Command {
        let (command, restrictions) = self.without_restrictions();
        command.restricted(Restrictions { judged_by: map, ..restrictions })
    }

    /// Sets [`Restrictions::borrows_session`].
    #[doc(hidden)]
    pub fn in_borrowed_session(self) -> Command {
        let (command, restrictions) = self.without_restrictions();
        command.restricted(Restrictions { borrows_session: true, ..restrictions })
    }

    /// Attaches the client's name to the command, if the store needs it; see [`ClientRules`].
    #[doc(hidden)]
    pub fn of_client(self, name: impl FnOnce() -> ClientName, max_remembered_bytes: Option<u64>) -> Command {
        let (command, mut restrictions) = self.without_restrictions();
        let is_grant = matches!(command, Command::Grant { .. } | Command::GrantWithId { .. });
        if is_grant || max_remembered_bytes.is_some() || restrictions.client.is_some() {
            let rules = restrictions.client.get_or_insert_default();
            rules.name = name();
            rules.max_remembered_bytes = max_remembered_bytes.unwrap_or_default();
        }
        command.restricted(restrictions)
    }

    /// Returns the command without its label and its restrictions.
    #[doc(hidden)]
    pub fn inner(&self) -> &Command {
        let unlabeled = if let Command::Labeled(.., command) = self { command } else { self };
        if let Command::Restricted { command, .. } = unlabeled { command } else { unlabeled }
    }

    /// Returns the command for the log.
    #[doc(hidden)]
    pub fn restricted(self, restrictions: Restrictions) -> Command {
        if restrictions == Restrictions::default() {
            return self;
        }
        Command::Restricted { command: Box::new(self), restrictions }
    }

    /// The inverse of [`restricted`](Self::restricted).
    pub(crate) fn without_restrictions(self) -> (Command, Restrictions) {
        match self {
            Command::Restricted { command, restrictions } => (*command, restrictions),
            command => (command, Restrictions::default()),
        }
    }

    /// Whether the command grants a lease that is not a session.
    #[doc(hidden)]
    pub fn grants_lease(&self) -> bool {
        matches!(self, Command::Grant { window: 0, .. } | Command::GrantWithId { .. })
    }

    /// Whether the command renews or revokes a lease, or gives it a key.
    #[doc(hidden)]
    pub fn uses_leases(&self) -> bool {
        self.is_renewal()
            || matches!(self, Command::Revoke { .. })
            || self.ops().any(|op| op.lease().is_some())
    }
}

impl Machine {
    /// Checks that a client's command was judged by the last change of rights before it in the log. A transaction over
    /// several shards is judged once, where it begins.
    pub(super) fn check_judged(&self, command: &Command) -> Result<(), KvError> {
        let is_current = self.restrictions.judged_by >= self.state.rights;
        if is_current || self.user.is_none() || mutant!(IgnoresRightsNumber) {
            return Ok(());
        }
        match command.step() {
            None | Some(Step::Begin { .. } | Step::Defer { .. }) => {
                Err(KvError::Deferred(RIGHTS_HAVE_CHANGED.to_owned()))
            }
            Some(_) => Ok(()),
        }
    }

    /// Whether the key is the entry of a lease in the queue of a lock that the user may take. The owner of the
    /// lease may have put any key into that queue.
    fn may_leave_queue(
        &self,
        key: &[u8],
        lease: LeaseId,
        is_owner: bool,
        prefixes: &BTreeSet<String>,
    ) -> bool {
        if self.state.level < features::RIGHTS {
            return begins_with_any(key, prefixes);
        }
        let entry = format!("//{lease}");
        let Some((name, rest)) = lock_in_braces(key) else { return false };
        let plain = [name, rest].concat();
        let has_prefix = prefixes.iter().any(|prefix| plain.starts_with(prefix.as_bytes()));
        (is_owner || rest == entry.as_bytes())
            && (has_prefix || self.restrictions.writable_ranges.contains(&plain))
    }

    /// Whether the user of the current entry may write all keys of a lease. One lookup covers all keys of a prefix.
    pub(super) fn may_write_keys_of(&self, lease: LeaseId, is_owner: bool) -> bool {
        let Some(writable) = &self.restrictions.writable else { return true };
        let mut start = Vec::new();
        while let Some((_, key)) =
            self.rows.leased_from_key(lease, &start).next().filter(|(of, _)| *of == lease)
        {
            let key = key.as_slice();
            start = match writable.iter().find(|prefix| key.starts_with(prefix.as_bytes())) {
                Some(prefix) if prefix.is_empty() => break,
                Some(prefix) => Range::prefix(prefix.as_str()).end.into(),
                None if self.may_leave_queue(key, lease, is_owner, writable) => [key, &[0]].concat(),
                None => match self.restrictions.writable_ranges.end_after(key) {
                    Some(end) if end.is_empty() => break,
                    Some(end) => end.to_vec(),
                    None => return false,
                },
            };
        }
        true
    }

    /// Checks that the current entry may change the records, which had the size `before`, as it has.
    pub(super) fn check_growth(&self, before: u64) -> Result<(), KvError> {
        if !self.restrictions.no_growth || self.may_use_lock_reserve() {
            return Ok(());
        }
        at_most(Limit::StoreBytes, STORE_SIZE, before, self.rows.bytes())
    }
}
