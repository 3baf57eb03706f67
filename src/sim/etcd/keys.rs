//! Reads and writes keys. Each call must show the committed state at its revision, which must not be older than the
//! call. So the order of the revisions is a linearization.

use std::time::Duration;

use super::caller::Caller;
use super::{end_of, revision_of};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, Operation, Outcome, PutRequest, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::logic::etcd::status::Status;

const RULE: &str = "linearizability of etcd's calls";

const KEYS: &str = "etcd/keys/";

/// The least of the longest pauses between two calls. A call through the port costs more than a native one.
const MIN_THINK_MS: u64 = 200;

/// Makes calls until one that began after the last fault has succeeded.
pub(super) async fn run(mut caller: Caller, think: Duration) {
    loop {
        caller.pause(MIN_THINK_MS.max(think.as_millis() as u64)).await;
        let is_last = caller.is_stopped();
        let answered = match caller.random.u8(0..10) {
            0 if !is_last => delete(&mut caller).await,
            1..5 if !is_last => put(&mut caller).await,
            _ => read(&mut caller).await,
        };
        if is_last && answered.is_ok() {
            return;
        }
    }
}

async fn read(caller: &mut Caller) -> Result<(), Status> {
    let serializable = !caller.is_stopped() && caller.random.u8(0..5) == 0;
    let request =
        RangeRequest { key: KEYS.into(), range_end: end_of(KEYS), serializable, ..Default::default() };
    let before = caller.shared.revision();
    let RangeResponse { header, kvs, .. } = if caller.random.bool() {
        caller.call(Method::Range, &request).await?
    } else {
        read_in_txn(caller, request).await?
    };
    let at = revision_of(&header);
    if !serializable {
        if at < before {
            let what = format!("a read returns revision {at}, but {before} was committed before it");
            caller.shared.violation(RULE, what);
            return Ok(());
        }
        caller.shared.read.update(|read| read.max(at));
    } else if kvs.is_empty() && at <= 1 {
        // The replica may not have begun its history yet.
        return Ok(());
    }
    let what = match caller.shared.records(KEYS, at) {
        Ok(expected) if kvs == expected => return Ok(()),
        Ok(expected) => format!("a read returns {kvs:?} at revision {at}, expected {expected:?}"),
        Err(what) => what,
    };
    caller.shared.violation(RULE, what);
    Ok(())
}

/// Reads a range in two halves, which must show the same moment.
async fn read_in_txn(caller: &mut Caller, whole: RangeRequest) -> Result<RangeResponse, Status> {
    let first = RangeRequest { range_end: format!("{KEYS}2").into(), ..whole.clone() };
    let second = RangeRequest { key: first.range_end.clone(), ..whole };
    let success = [first, second].map(|half| RequestOp::from(Operation::Range(half))).into();
    let request = TxnRequest { success, ..Default::default() };
    let TxnResponse { header, responses, .. } = caller.call(Method::Txn, &request).await?;
    let kvs = responses.into_iter().flat_map(|op| match op.response {
        Some(Outcome::Range(half)) => half.kvs,
        other => panic!("a range returns {other:?}"),
    });
    Ok(RangeResponse { header, kvs: kvs.collect(), ..Default::default() })
}

/// Writes up to three keys in one revision.
async fn put(caller: &mut Caller) -> Result<(), Status> {
    let value = caller.value();
    let put = |number| {
        let put =
            PutRequest { key: format!("{KEYS}{number}").into(), value: value.clone(), ..Default::default() };
        RequestOp::from(Operation::Put(put))
    };
    let request =
        TxnRequest { success: (caller.random.u8(0..3)..3).map(put).collect(), ..Default::default() };
    let before = caller.shared.revision();
    let at = revision_of(&caller.call::<TxnResponse>(Method::Txn, &request).await?.header);
    let is_written = |kv: &&KeyValue| kv.value == value && kv.mod_revision == at as i64;
    let what = match caller.shared.records(KEYS, at) {
        Ok(found) if at > before && found.iter().filter(is_written).count() == request.success.len() => {
            return Ok(());
        }
        Ok(found) => format!("{request:?} after revision {before} returns {at}, which has {found:?}"),
        Err(what) => what,
    };
    caller.shared.violation(RULE, what);
    Ok(())
}

async fn delete(caller: &mut Caller) -> Result<(), Status> {
    let request = DeleteRangeRequest { key: KEYS.into(), range_end: end_of(KEYS), prev_kv: false };
    let before = caller.shared.revision();
    let DeleteRangeResponse { header, deleted, .. } = caller.call(Method::DeleteRange, &request).await?;
    let at = revision_of(&header);
    let earlier = at - u64::from(deleted > 0);
    let count = |at| caller.shared.records(KEYS, at).map(|found| found.len() as i64);
    if earlier < before || count(earlier) != Ok(deleted) || count(at) != Ok(0) {
        let what = format!("a deletion after revision {before} returns {deleted} keys and revision {at}");
        caller.shared.violation(RULE, what);
    }
    Ok(())
}
