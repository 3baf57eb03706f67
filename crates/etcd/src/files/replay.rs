//! Applies the entries that are only in etcd's log, as etcd would. No I/O.
//!
//! The log also has the requests that etcd has refused, and one wrong decision would shift all later revisions. So this
//! follows etcd's rules instead of using the store, which has other limits. Where these rules differ between releases
//! of etcd, an entry that would change a key is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use quorate_logic::kv::op::Relation;

use super::entries::{EntryError, Request, decode, field};
use crate::logic::accounts::{Stored, apply_stored, permits};
use crate::logic::proto::stored::{AlarmChange, Header};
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
    pub member: u64,
    pub revision: i64,
    /// The revision of the last compaction; -1 if there was none.
    pub compacted: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// The times to live in seconds.
    pub leases: BTreeMap<i64, i64>,
    pub accounts: Stored,
    /// The keys that have a lease, after its ID.
    leased: BTreeSet<(i64, Bytes)>,
    /// Their kinds and members.
    alarms: BTreeSet<(i32, u64)>,
}

fn all_ops(txn: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

/// Whether a transaction passes the alarm for a full database.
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

    pub fn change_alarm(&mut self, body: &Bytes) -> Result<(), EntryError> {
        let AlarmChange { action, member, kind } = decode(body)?;
        match AlarmAction::try_from(action) {
            Ok(AlarmAction::Activate) => self.alarms.insert((kind, member)),
            Ok(AlarmAction::Deactivate) => self.alarms.remove(&(kind, member)),
            _ => false,
        };
        Ok(())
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
                Request::V3 { field: field::REVOKE, body, .. } if is_applied => {
                    existed.extend(Lease::decode(body).ok().map(|lease| (lease.id, false)));
                }
                Request::V3 { field: field::GRANT, body, .. } => {
                    let Ok(LeaseGrantRequest { ttl, id }) = LeaseGrantRequest::decode(body) else { continue };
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

    /// Applies a request that concerns keys, leases or users.
    pub fn apply(&mut self, header: &Header, field: u64, body: &Bytes) -> Result<(), EntryError> {
        let is_full = self.has_alarm(AlarmType::NoSpace);
        let before = self.revision;
        let passes = match field {
            field::PUT..=field::REVOKE if self.is_corrupt() => Passes::No,
            field::PUT | field::GRANT if is_full => Passes::No,
            field::PUT => {
                let put: PutRequest = decode(body)?;
                let passes = self.may_put(header, &put, |further| further);
                self.execute(passes, &[&RequestOp::from(Operation::Put(put))])
            }
            field::DELETE => {
                let delete: DeleteRangeRequest = decode(body)?;
                let passes = self.during_alarm(self.may_delete(header, &delete));
                self.execute(passes, &[&RequestOp::from(Operation::DeleteRange(delete))])
            }
            field::TXN => {
                let mut txn: TxnRequest = decode(body)?;
                // Only the member that answers looks at the reads, which can make a transaction fail.
                if header.id >> 48 != self.member & 0xffff {
                    txn.success.retain(|op| op.as_range().is_none());
                    txn.failure.retain(|op| op.as_range().is_none());
                }
                let has_space = if is_full { passes_when_full(&txn) } else { Passes::Yes };
                let passes = self.during_alarm(self.may_run(header, &txn)).max(has_space);
                let mut ops = Vec::new();
                self.choose_ops(&txn, &mut ops);
                self.execute(passes, &ops)
            }
            field::REVOKE => {
                let Lease { id } = decode(body)?;
                let passes = self.during_alarm(self.may_use_lease(header, id));
                if passes != Passes::No {
                    self.revoke(id);
                }
                passes
            }
            _ => return self.apply_without_keys(header, field, body),
        };
        assert!(matches!(self.revision - before, 0 | 1), "a request makes at most one revision");
        assert!(passes != Passes::No || self.revision == before, "a refused request changes no key");
        if passes == Passes::InSomeReleases && self.revision != before {
            return Err(EntryError::DependsOnRelease);
        }
        Ok(())
    }

    fn apply_without_keys(&mut self, header: &Header, field: u64, body: &Bytes) -> Result<(), EntryError> {
        match field {
            field::COMPACT => {
                let RevisionRequest { revision } = decode(body)?;
                if revision <= self.revision {
                    self.compacted = self.compacted.max(revision);
                }
            }
            field::GRANT => {
                let LeaseGrantRequest { ttl, id } = decode(body)?;
                if id != 0 && ttl <= MAX_TTL {
                    self.leases.entry(id).or_insert(ttl.max(MIN_TTL));
                }
            }
            field::FIRST_OF_AUTH..=field::LAST_OF_AUTH if self.accounts.is_root(&header.user) => {
                apply_stored(&mut self.accounts, field as u32, body)?;
            }
            field::FIRST_OF_AUTH..=field::LAST_OF_AUTH => {}
            // Every lease starts again with its whole time to live.
            field::RANGE | field::CHECKPOINT => {}
            field::CLUSTER_VERSION | field::DOWNGRADE | field::DOWNGRADE_TEST => {}
            _ => return Err(EntryError::Unreadable),
        }
        Ok(())
    }

    /// Before 3.6, etcd checks no permissions from the start of an alarm until its own next start.
    fn during_alarm(&self, permitted: Passes) -> Passes {
        if self.has_alarm(AlarmType::NoSpace) { permitted.unless_unchecked() } else { permitted }
    }

    fn may(&self, header: &Header, key: &[u8], end: &[u8], write: bool) -> Passes {
        let accounts = &self.accounts;
        Passes::when(
            accounts.accepts_revision(header.auth_revision)
                && permits(accounts, &header.user, key, end, write),
        )
    }

    /// A user must be allowed to write all keys of a lease. Later releases do not ask this of `root`.
    fn may_use_lease(&self, header: &Header, lease: i64) -> Passes {
        let is_root = self.accounts.is_root(&header.user);
        if is_root && self.accounts.accepts_revision(header.auth_revision) {
            return Passes::Yes;
        }
        let passes =
            Passes::when(self.keys_of(lease).all(|key| self.may(header, key, b"", true) == Passes::Yes));
        if is_root { passes.unless_unchecked() } else { passes }
    }

    /// `further` says what becomes of the checks of the lease and the previous value.
    fn may_put(&self, header: &Header, put: &PutRequest, further: fn(Passes) -> Passes) -> Passes {
        let may_read = if put.prev_kv { self.may(header, &put.key, b"", false) } else { Passes::Yes };
        self.may(header, &put.key, b"", true)
            .max(further(may_read.max(self.may_use_lease(header, put.lease))))
    }

    fn may_delete(&self, header: &Header, delete: &DeleteRangeRequest) -> Passes {
        let may = |write| self.may(header, &delete.key, &delete.range_end, write);
        if delete.prev_kv { may(true).max(may(false)) } else { may(true) }
    }

    fn may_run(&self, header: &Header, txn: &TxnRequest) -> Passes {
        let of_op = |op: &RequestOp| match &op.request {
            Some(Operation::Range(range)) => self.may(header, &range.key, &range.range_end, false),
            Some(Operation::Put(put)) => self.may_put(header, put, Passes::unless_unchecked),
            Some(Operation::DeleteRange(delete)) => self.may_delete(header, delete),
            Some(Operation::Txn(nested)) => self.may_run(header, nested).unless_unchecked(),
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

    /// Executes all operations in one revision, or none. Returns `passes`.
    fn execute(&mut self, passes: Passes, ops: &[&RequestOp]) -> Passes {
        if passes == Passes::No || !ops.iter().all(|op| self.is_possible(op)) {
            return passes;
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
            self.set(KeyValue { key, ..KeyValue::default() });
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

    /// Applies a transaction that this member has received. Returns the revision after it.
    fn run(store: &mut Store, member: u64, txn: &TxnRequest) -> Result<i64, EntryError> {
        let header = Header { id: member << 48, ..Header::default() };
        store.apply(&header, field::TXN, &txn.encode_to_vec().into()).map(|()| store.revision)
    }

    #[test]
    fn a_failing_read_stops_a_transaction_only_at_the_member_that_answers() {
        let mut store = Store { member: 0xa_0007, revision: 1, ..Store::default() };
        let future = RangeRequest { key: "a".into(), revision: 9, ..RangeRequest::default() };
        let request = txn(vec![RequestOp::from(Operation::Range(future)), put("a")]);
        assert_eq!(run(&mut store, 7, &request), Ok(1));
        assert_eq!(run(&mut store, 8, &request), Ok(2));
    }

    #[test]
    fn an_alarm_stops_puts_and_a_write_that_depends_on_the_release_is_an_error() {
        let mut store = Store { revision: 1, ..Store::default() };
        let alarm = |action| {
            Bytes::from(AlarmChange { action, member: 5, kind: AlarmType::NoSpace.into() }.encode_to_vec())
        };
        let nested = txn(vec![RequestOp::from(Operation::Txn(txn(vec![put("a")])))]);
        store.change_alarm(&alarm(AlarmAction::Activate.into())).expect("valid");
        assert_eq!(run(&mut store, 0, &txn(vec![put("a")])), Ok(1));
        store.change_alarm(&alarm(AlarmAction::Deactivate.into())).expect("valid");
        assert_eq!(run(&mut store, 0, &nested), Ok(2));
        store.change_alarm(&alarm(AlarmAction::Activate.into())).expect("valid");
        run(&mut store, 0, &nested).expect_err("only later releases see the put");
    }
}
