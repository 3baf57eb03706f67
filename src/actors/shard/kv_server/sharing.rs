//! The limits that all clients of a shard share. Reports their usage, and opens a reserve beyond each limit to clients
//! that use little, so that one client cannot lock out all others.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::KvServer;
use crate::actors::common::caller::Caller;
use crate::actors::shard::replica::Replica;
use crate::logic::clients::{ClientName, Resource, Scope, reserve_threshold};
use crate::logic::etcd::keyspace::lease_id;
use crate::logic::kv::limits::{Exceeded, Limit};
use crate::logic::kv::op::{Command, KvError, Restrictions, Stamp};
use crate::logic::kv::{ClientRules, Stats, named};
use crate::net::server::clients::Gauge;

pub(super) struct Gauges {
    leases: Arc<Gauge>,
    remembered: Arc<Gauge>,
    watches: Arc<Gauge>,
    waiters: Arc<Gauge>,
}

impl Gauges {
    pub(super) fn of(replica: &Replica) -> Gauges {
        let gauge = |resource| replica.context().clients.limits.gauge(resource, Scope::Shard(replica.shard));
        Gauges {
            leases: gauge(Resource::Leases),
            remembered: gauge(Resource::RememberedRequests),
            watches: gauge(Resource::Watches),
            waiters: gauge(Resource::Waiters),
        }
    }
}

/// Whether an error says that the shard has reached its limit of leases.
pub(super) fn lacks_leases(error: &KvError) -> bool {
    matches!(error, KvError::Limit { limit, .. } if Exceeded::of(limit) == Exceeded::Limit(Limit::Leases))
}

impl KvServer {
    pub(super) fn report_shared_limits(&self) {
        let Gauges { leases, remembered, watches, waiters } = &self.gauges;
        let limits = &self.spec.limits;
        // Only the limits of the leader apply, and one warning for each shard is enough.
        let if_leading = |max: u64| if self.leadership.leads { max } else { 0 };
        leases.set(self.stats.leases, if_leading(limits.max_leases));
        remembered.set(self.stats.remembered_bytes, if_leading(limits.max_remembered_bytes(&self.stats)));
        let max_waiting = self.spec.max_pending_requests as u64;
        watches.set(self.spec.watch_counts.polls.load(Ordering::Relaxed), max_waiting);
        waiters.set(self.waits.len() as u64, if_leading(max_waiting));
    }

    /// Handles a command that exceeds the limit of leases. For a grant that fits into the reserve, returns the
    /// restrictions that the store must check; otherwise returns an error.
    pub(super) fn check_lease_reserve(
        &self,
        command: &mut Command,
        error: KvError,
    ) -> Result<Restrictions, KvError> {
        let is_grant = matches!(command, Command::Grant { .. } | Command::GrantWithId { .. });
        if !is_grant || !self.has_level() || !self.spec.limits.has_lease_reserve(&self.stats) {
            return Err(error);
        }
        // The other limits still apply.
        self.spec.limits.check(command, &Stats { leases: 0, sessions: 0, ..self.stats })?;
        Ok(self.with_reserve(Restrictions::default()))
    }

    /// Admits a write of a lock's key to a full store, if the write fits into the reserve for locks.
    pub(super) fn allow_lock(&self, command: &Command, restrictions: Restrictions) -> Restrictions {
        let fits = || self.spec.limits.has_lock_reserve(command, &self.expected_stats(), lease_id);
        if restrictions.no_growth && self.has_level() && fits() {
            return self.with_reserve(restrictions);
        }
        restrictions
    }

    fn with_reserve(&self, restrictions: Restrictions) -> Restrictions {
        let rules =
            ClientRules { few: reserve_threshold(self.spec.limits.max_leases), ..ClientRules::default() };
        Restrictions { client: Some(Box::new(rules)), ..restrictions }
    }

    /// Adds the client's name to a command, if the store needs the name.
    pub(super) fn name_client(&self, caller: &Caller, stamp: Option<Stamp>, command: Command) -> Command {
        let is_named = stamp.is_some_and(|stamp| named::is_name(stamp.session));
        let is_plain = matches!(command, Command::Do(_) | Command::Txn(_));
        if !self.has_level() || (is_plain && !is_named) {
            return command;
        }
        let name = || caller.account().map(|account| ClientName::clone(&account.name)).unwrap_or_default();
        command.of_client(name, is_named.then(|| self.spec.limits.max_remembered_bytes(&self.stats)))
    }
}
