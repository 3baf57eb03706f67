//! Applies the entries that are only in etcd's log, as etcd would. No I/O.
//!
//! The log also has the requests that etcd has refused, and one wrong decision would shift all later revisions. So this
//! follows etcd's rules instead of using the store, which has other limits. The files show the version of etcd, but
//! not its patch release. Where the rules depend on that, an entry that would change a key is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use quorate_logic::kv::op::Relation;

use super::entries::{EntryError, Request, decode};
use super::version::Version;
use crate::logic::accounts::{Stored, apply_stored, permits};
use crate::logic::proto::stored::{AccountRequest, AlarmChange, Header, StoreRequest};
use crate::logic::proto::{
    AlarmAction, AlarmMember, AlarmType, Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyValue,
    Lease, LeaseGrantRequest, MAX_TTL, MIN_TTL, Operation, PutRequest, RequestOp, RevisionRequest,
    TxnRequest,
};

/// Whether etcd lets a request pass. That of several checks is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Passes {
    Yes,
    InSomeReleases,
    No,
}

impl Passes {
    fn when(condition: bool) -> Passes {
        if condition { Passes::Yes } else { Passes::No }
    }

    /// The result of a check that some releases lack.
    fn unless_unchecked(self) -> Passes {
        self.min(Passes::InSomeReleases)
    }
}

/// The state of a member of etcd, without the history.
#[derive(Default)]
pub struct Store {
    /// The version whose rules apply.
    pub version: Version,
    /// The first revision of a transaction that was executed although its client got an error.
    pub(super) disputed: Option<i64>,
    pub revision: i64,
    /// The revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// The times to live in seconds.
    pub leases: BTreeMap<i64, i64>,
    pub accounts: Stored,
    /// The revision of the last change, and the keys that have changed in it, in their order.
    pub(super) last_changes: (i64, Vec<Bytes>),
    /// The keys that have a lease, after its ID.
    leased: BTreeSet<(i64, Bytes)>,
    /// Their kinds and members.
    alarms: BTreeSet<(i32, u64)>,
}

fn all_ops(txn: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

/// Whether a transaction passes the alarm for a full database. Up to 3.7.0, etcd overlooks nested puts.
fn passes_when_full(txn: &TxnRequest) -> Passes {
    let of_op = |op: &RequestOp| match op.as_txn() {
        Some(nested) => passes_when_full(nested).unless_unchecked(),
        None => Passes::when(op.as_put().is_none()),
    };
    all_ops(txn).map(of_op).fold(Passes::Yes, Passes::max)
}

impl Store {
    /// Stores a key, or with version 0 deletes it.
    pub fn set(&mut self, kv: KeyValue) {
        let (revision, changed) = &mut self.last_changes;
        if std::mem::replace(revision, kv.mod_revision) != kv.mod_revision {
            changed.clear();
        }
        changed.push(kv.key.clone());
        // The old key is part of the buffer with the old value, so it must go, too.
        if let Some(old) = self.keys.remove(&kv.key) {
            let was_leased = self.leased.remove(&(old.lease, old.key));
            assert_eq!(was_leased, old.lease != 0, "`leased` must have exactly the keys with a lease");
        }
        if kv.version > 0 {
            self.leased.extend((kv.lease != 0).then(|| (kv.lease, kv.key.clone())));
            self.keys.insert(kv.key.clone(), kv);
        }
    }

    /// Adds the alarm in a key of the bucket `alarm`.
    pub fn restore_alarm(&mut self, stored: &Bytes) -> Result<(), EntryError> {
        let AlarmMember { member_id, alarm } = decode(stored)?;
        self.alarms.insert((alarm, member_id));
        Ok(())
    }

    pub fn change_alarm(&mut self, change: &AlarmChange) {
        let alarm = (change.kind, change.member);
        match change.action() {
            AlarmAction::Activate => self.alarms.insert(alarm),
            AlarmAction::Deactivate => self.alarms.remove(&alarm),
            AlarmAction::Get => false,
        };
    }

    /// Removes the leases that the database has from entries after its consistent index. etcd 3.4 advances that index
    /// only when keys or users change, and a put that has failed for lack of its lease must fail again.
    ///
    /// `requests` are those of the log, each with whether that index covers it. `is_complete`: there were no others.
    pub fn forget_later_leases(
        &mut self,
        requests: impl Iterator<Item = (bool, Request)>,
        is_complete: bool,
    ) {
        let mut existed = BTreeMap::new();
        for (is_applied, request) in requests {
            match request {
                Request::Store(_, StoreRequest::Revoke(Lease { id })) if is_applied => {
                    existed.insert(id, false);
                }
                Request::Store(_, StoreRequest::Grant(LeaseGrantRequest { ttl, id })) => {
                    let is_this_lease =
                        self.leases.get(&id) == Some(&ttl.max(MIN_TTL)) && self.keys_of(id).next().is_none();
                    if is_applied {
                        existed.insert(id, true);
                    } else if is_this_lease && !existed.get(&id).copied().unwrap_or(!is_complete) {
                        self.leases.remove(&id);
                    }
                }
                _ => {}
            }
        }
    }

    fn has_alarm(&self, kind: AlarmType) -> bool {
        let kind = i32::from(kind);
        self.alarms.range((kind, 0)..=(kind, u64::MAX)).next().is_some()
    }

    pub(super) fn is_corrupt(&self) -> bool {
        self.has_alarm(AlarmType::Corrupt)
    }

    pub fn change_accounts(&mut self, header: &Header, request: AccountRequest) -> Result<(), EntryError> {
        if self.accounts.is_root(&header.user) {
            apply_stored(&mut self.accounts, request)?;
        }
        Ok(())
    }

    /// Applies a request in a cluster with this number of voters.
    pub fn apply(&mut self, header: &Header, request: StoreRequest, voters: usize) -> Result<(), EntryError> {
        let before = self.revision;
        let passes = match request {
            _ if self.is_corrupt() => Passes::No,
            StoreRequest::Put(_) | StoreRequest::Grant(_) if self.has_alarm(AlarmType::NoSpace) => Passes::No,
            StoreRequest::Put(put) => {
                let passes = self.may(header, &put.key, b"", true).max(self.may_use_options(header, &put));
                self.execute(passes, &[&RequestOp::from(Operation::Put(put))])
            }
            StoreRequest::DeleteRange(delete) => {
                let passes = self.during_alarm(self.may_delete(header, &delete));
                self.execute(passes, &[&RequestOp::from(Operation::DeleteRange(delete))])
            }
            StoreRequest::Txn(txn) if self.version < Version::V3_7 && voters > 1 => {
                self.run_without_reads(header, txn)
            }
            StoreRequest::Txn(txn) => self.run(header, &txn),
            StoreRequest::Revoke(Lease { id }) => {
                let passes = self.during_alarm(self.may_use_lease(header, id));
                if passes != Passes::No {
                    self.revoke(id);
                }
                passes
            }
            StoreRequest::Compact(RevisionRequest { revision, .. }) => {
                if revision <= self.revision {
                    self.compacted = self.compacted.max(revision);
                }
                Passes::Yes
            }
            StoreRequest::Grant(LeaseGrantRequest { ttl, id }) => {
                if id != 0 && ttl <= MAX_TTL {
                    self.leases.entry(id).or_insert(ttl.max(MIN_TTL));
                }
                Passes::Yes
            }
            // Every lease starts again with its whole time to live.
            StoreRequest::Range(_) | StoreRequest::Checkpoint(_) => Passes::Yes,
        };
        assert!(matches!(self.revision - before, 0 | 1), "a request makes at most one revision");
        assert!(passes != Passes::No || self.revision == before, "a refused request changes no key");
        if passes == Passes::InSomeReleases && self.revision != before {
            return Err(EntryError::DependsOnRelease);
        }
        Ok(())
    }

    fn run(&mut self, header: &Header, txn: &TxnRequest) -> Passes {
        let has_space = if self.has_alarm(AlarmType::NoSpace) { passes_when_full(txn) } else { Passes::Yes };
        let passes = self.during_alarm(self.may_run(header, txn)).max(has_space);
        let mut ops = Vec::new();
        self.choose_ops(txn, &mut ops);
        self.execute(passes, &ops)
    }

    /// Before 3.7, only the member that answers looks at the reads of a transaction. If a read fails, the other members
    /// still execute the writes, and so does every member that replays the entry after a restart.
    fn run_without_reads(&mut self, header: &Header, mut txn: TxnRequest) -> Passes {
        let before = self.revision;
        let answered = self.run(header, &txn);
        if answered != Passes::No {
            return answered;
        }
        txn.success.retain(|op| op.as_range().is_none());
        txn.failure.retain(|op| op.as_range().is_none());
        let passes = self.run(header, &txn);
        if self.revision != before {
            self.disputed.get_or_insert(self.revision);
        }
        passes
    }

    /// Returns the result of a check that all releases make from this version on, and only some before.
    fn checked_since(&self, version: Version, passes: Passes) -> Passes {
        if self.version >= version { passes } else { passes.unless_unchecked() }
    }

    /// Before 3.6, etcd checks no permissions from the start of an alarm until its own next start.
    fn during_alarm(&self, permitted: Passes) -> Passes {
        if self.has_alarm(AlarmType::NoSpace) {
            self.checked_since(Version::V3_6, permitted)
        } else {
            permitted
        }
    }

    fn may(&self, header: &Header, key: &[u8], end: &[u8], write: bool) -> Passes {
        let accounts = &self.accounts;
        Passes::when(
            accounts.accepts_revision(header.auth_revision)
                && permits(accounts, &header.user, key, end, write),
        )
    }

    /// A user must be allowed to write all keys of a lease. Only some releases before 3.6 ask this of `root`.
    fn may_use_lease(&self, header: &Header, lease: i64) -> Passes {
        let is_root = self.accounts.is_root(&header.user);
        if is_root && (self.version >= Version::V3_6 || self.accounts.accepts_revision(header.auth_revision))
        {
            return Passes::Yes;
        }
        let passes =
            Passes::when(self.keys_of(lease).all(|key| self.may(header, key, b"", true) == Passes::Yes));
        if is_root { passes.unless_unchecked() } else { passes }
    }

    /// Checks the lease of a put, and its read of the previous value.
    fn may_use_options(&self, header: &Header, put: &PutRequest) -> Passes {
        let may_read = if put.prev_kv { self.may(header, &put.key, b"", false) } else { Passes::Yes };
        may_read.max(self.may_use_lease(header, put.lease))
    }

    fn may_delete(&self, header: &Header, delete: &DeleteRangeRequest) -> Passes {
        let may = |write| self.may(header, &delete.key, &delete.range_end, write);
        if delete.prev_kv { may(true).max(may(false)) } else { may(true) }
    }

    fn may_run(&self, header: &Header, txn: &TxnRequest) -> Passes {
        let of_op = |op: &RequestOp| match &op.request {
            Some(Operation::Range(range)) => self.may(header, &range.key, &range.range_end, false),
            Some(Operation::Put(put)) => {
                let options = self.checked_since(Version::V3_7, self.may_use_options(header, put));
                self.may(header, &put.key, b"", true).max(options)
            }
            Some(Operation::DeleteRange(delete)) => self.may_delete(header, delete),
            Some(Operation::Txn(nested)) => self.checked_since(Version::V3_7, self.may_run(header, nested)),
            None => Passes::Yes,
        };
        let conditions = txn.compare.iter().map(|it| self.may(header, &it.key, &it.range_end, false));
        conditions.chain(all_ops(txn).map(of_op)).fold(Passes::Yes, Passes::max)
    }

    fn keys_of(&self, lease: i64) -> impl Iterator<Item = &Bytes> {
        let from = self.leased.range((lease, Bytes::new())..);
        from.take_while(move |(id, _)| *id == lease).map(|(_, key)| key)
    }

    fn range(&self, key: &Bytes, end: &Bytes) -> impl Iterator<Item = &KeyValue> + use<'_> {
        let end = match &end[..] {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            _ => Bound::Excluded(end.max(key)),
        };
        self.keys.range::<Bytes, _>((Bound::Included(key.clone()), end.cloned())).map(|(_, kv)| kv)
    }

    fn holds(&self, compare: &Compare) -> bool {
        let target = CompareTarget::try_from(compare.target);
        let relation = CompareResult::try_from(compare.result).ok().map(Relation::from);
        let holds_for = |kv: &KeyValue| {
            let order = match target {
                Ok(CompareTarget::Version) => kv.version.cmp(&compare.number()),
                Ok(CompareTarget::Create) => kv.create_revision.cmp(&compare.number()),
                Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&compare.number()),
                Ok(CompareTarget::Value) => kv.value.cmp(&compare.value()),
                Ok(CompareTarget::Lease) => kv.lease.cmp(&compare.number()),
                Err(_) => std::cmp::Ordering::Equal,
            };
            relation.is_none_or(|relation| relation.holds(order))
        };
        let mut found = self.range(&compare.key, &compare.range_end).peekable();
        match found.peek() {
            Some(_) => found.all(holds_for),
            None => target != Ok(CompareTarget::Value) && holds_for(&KeyValue::default()),
        }
    }

    /// Adds the operations that a transaction executes. All its conditions see the state before it.
    fn choose_ops<'a>(&self, txn: &'a TxnRequest, ops: &mut Vec<&'a RequestOp>) {
        for op in if txn.compare.iter().all(|it| self.holds(it)) { &txn.success } else { &txn.failure } {
            match op.as_txn() {
                Some(nested) => self.choose_ops(nested, ops),
                None => ops.push(op),
            }
        }
    }

    fn is_possible(&self, op: &RequestOp) -> bool {
        let revision = op.as_range().map_or(0, |range| range.revision);
        let can_put = |put: &PutRequest| {
            (put.lease == 0 || self.leases.contains_key(&put.lease))
                && (!(put.ignore_value || put.ignore_lease) || self.keys.contains_key(&put.key))
        };
        (revision == 0 || (self.compacted..=self.revision).contains(&revision))
            && op.as_put().is_none_or(can_put)
    }

    /// Executes all operations in one revision, or none. Returns `passes`, unless an operation is impossible.
    fn execute(&mut self, passes: Passes, ops: &[&RequestOp]) -> Passes {
        if passes == Passes::No || !ops.iter().all(|op| self.is_possible(op)) {
            return Passes::No;
        }
        let next = self.revision + 1;
        for op in ops {
            if let Some(put) = op.as_put() {
                let old = self.keys.get(&put.key).cloned();
                let old = old.unwrap_or(KeyValue { create_revision: next, ..KeyValue::default() });
                self.set(KeyValue {
                    key: put.key.clone(),
                    create_revision: old.create_revision,
                    mod_revision: next,
                    version: old.version.saturating_add(1),
                    value: if put.ignore_value { old.value } else { put.value.clone() },
                    lease: if put.ignore_lease { old.lease } else { put.lease },
                });
                self.revision = next;
            }
            if let Some(DeleteRangeRequest { key, range_end, .. }) = op.as_delete_range() {
                self.delete(self.range(key, range_end).map(|kv| kv.key.clone()).collect(), next);
            }
        }
        passes
    }

    fn delete(&mut self, keys: Vec<Bytes>, revision: i64) {
        for key in keys {
            self.set(KeyValue { key, mod_revision: revision, ..KeyValue::default() });
            self.revision = revision;
        }
    }

    fn revoke(&mut self, lease: i64) {
        if self.leases.remove(&lease).is_some() {
            self.delete(self.keys_of(lease).cloned().collect(), self.revision + 1);
            assert!(self.keys_of(lease).next().is_none(), "a revoked lease leaves no key");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::proto::RangeRequest;

    fn put(key: &'static str) -> RequestOp {
        RequestOp::from(Operation::Put(PutRequest { key: key.into(), ..PutRequest::default() }))
    }

    fn txn(success: Vec<RequestOp>) -> TxnRequest {
        TxnRequest { success, ..TxnRequest::default() }
    }

    fn nested(op: RequestOp) -> TxnRequest {
        txn(vec![RequestOp::from(Operation::Txn(txn(vec![op])))])
    }

    /// Applies a transaction of a client without a login. Returns the revision after it.
    fn run(store: &mut Store, voters: usize, txn: &TxnRequest) -> Result<i64, EntryError> {
        store.apply(&Header::default(), StoreRequest::Txn(txn.clone()), voters).map(|()| store.revision)
    }

    fn alarm(action: AlarmAction) -> AlarmChange {
        AlarmChange { action: action.into(), member: 5, kind: AlarmType::NoSpace.into() }
    }

    #[test]
    fn a_failing_read_stops_a_transaction_unless_other_members_have_executed_it() {
        let future = RangeRequest { key: "a".into(), revision: 9, ..RangeRequest::default() };
        let request = txn(vec![RequestOp::from(Operation::Range(future)), put("a")]);
        for (version, voters, disputed) in
            [(Version::V3_6, 1, None), (Version::V3_6, 3, Some(2)), (Version::V3_7, 3, None)]
        {
            let mut store = Store { version, revision: 1, ..Store::default() };
            assert_eq!(run(&mut store, voters, &request), Ok(disputed.unwrap_or(1)));
            assert_eq!(store.disputed, disputed);
        }
    }

    #[test]
    fn a_missing_permission_refuses_a_write_in_the_versions_that_always_check_it() {
        let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
        let delete = RequestOp::from(Operation::DeleteRange(delete));
        for (request, action, since) in [
            (nested(delete.clone()), AlarmAction::Deactivate, Version::V3_7),
            (txn(vec![delete]), AlarmAction::Activate, Version::V3_6),
        ] {
            for version in [Version::default(), Version::V3_6, Version::V3_7] {
                let mut store = Store { version, revision: 1, ..Store::default() };
                assert_eq!(run(&mut store, 3, &txn(vec![put("a")])), Ok(2));
                store.accounts.is_enabled = true;
                store.change_alarm(&alarm(action));
                let expected = if version >= since { Ok(2) } else { Err(EntryError::DependsOnRelease) };
                assert_eq!(run(&mut store, 3, &request), expected, "{version}");
            }
        }
    }

    #[test]
    fn an_alarm_stops_puts_and_a_write_that_depends_on_the_release_is_an_error() {
        let mut store = Store { version: Version::V3_7, revision: 1, ..Store::default() };
        store.change_alarm(&alarm(AlarmAction::Activate));
        assert_eq!(run(&mut store, 1, &txn(vec![put("a")])), Ok(1));
        store.change_alarm(&alarm(AlarmAction::Deactivate));
        assert_eq!(run(&mut store, 1, &nested(put("a"))), Ok(2));
        store.change_alarm(&alarm(AlarmAction::Activate));
        run(&mut store, 1, &nested(put("a"))).expect_err("only later releases see the put");
    }
}
