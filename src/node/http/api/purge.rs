//! Deletes a folder for the web page, except for the queues of its locks.
//!
//! Deleting the whole prefix would release locks whose holders are still working. So the keys are read in pages, and
//! each page is deleted by a transaction. The transaction requires that its ranges contain no key with a lease, which
//! protects a lock that was acquired after the read.

use axum::Json;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::json;

use super::Call;
use super::error::Error;
use crate::client::level::queue_of_entry;
use crate::client::{Compare, Lifetime, Op, OpResult, Range, Record, Target, Txn};
use crate::logic::clerk_error::ClerkError;

/// The most keys that a shard returns at a time.
const PAGE_KEYS: u32 = 8192;

fn has_lease(record: &Record) -> bool {
    matches!(record.lifetime, Lifetime::Lease(_))
}

fn is_of_lock(record: &Record) -> bool {
    has_lease(record) && queue_of_entry(&record.key).is_some()
}

fn key_after(record: &Record) -> Bytes {
    Range::version_of(&record.key).end
}

impl Call {
    /// Answers `GET /page/purge` with the number of keys that a deletion would remove, and whether it would spare any.
    pub(super) async fn count_purge(self) -> Result<Response, Error> {
        let mut rest = self.range_to_purge()?;
        let mut count = 0;
        let mut has_locks = false;
        loop {
            let records = self.first_keys(&rest, PAGE_KEYS).await?;
            let Some(last) = records.last() else { break };
            count += records.iter().filter(|record| !is_of_lock(record)).count();
            has_locks |= records.iter().any(is_of_lock);
            rest.start = key_after(last);
        }
        Ok(Json(json!({"count": count, "has_locks": has_locks})).into_response())
    }

    /// Answers `DELETE /page/purge`. After a failure, the reply has the number of deleted keys beside the error.
    pub(super) async fn purge(self) -> Result<Response, Error> {
        self.check_writable()?;
        let range = self.range_to_purge()?;
        let mut deleted = 0;
        let error = self.delete_pages(range, &mut deleted).await.err();
        let error = error.map(|error| Error::from(error).message().to_owned());
        Ok(Json(json!({"deleted": deleted, "error": error})).into_response())
    }

    fn range_to_purge(&self) -> Result<Range, Error> {
        self.parameters.allow(&["prefix"])?;
        let prefix = self.parameters.bytes("prefix").filter(|prefix| !prefix.is_empty());
        prefix.map(Range::prefix).ok_or_else(|| Error::usage("the prefix must not be empty"))
    }

    async fn first_keys(&self, range: &Range, max_keys: u32) -> Result<Vec<Record>, ClerkError> {
        let _turn = self.state.listings.acquire().await;
        let range = Range { max_keys, keys_only: true, ..range.clone() };
        let mut records = self.client.select(range.into()).next().await?.unwrap_or_default();
        records.truncate(max_keys as usize);
        Ok(records)
    }

    async fn delete_pages(&self, mut rest: Range, deleted: &mut u64) -> Result<(), ClerkError> {
        let limits = &self.state.shared.config.limits;
        let mut max_keys = PAGE_KEYS;
        loop {
            let records = self.first_keys(&rest, max_keys).await?;
            let (txn, Some(last)) = plan(&records, limits.max_txn_ops, limits.max_txn_bytes) else {
                return Ok(());
            };
            if !txn.then.is_empty() {
                let (succeeded, results) = self.client.txn(txn).await?;
                if !succeeded {
                    // Retry with a smaller page. A single key is deleted unconditionally, so this terminates however
                    // busy the locks are.
                    max_keys = (max_keys / 8).max(1);
                    continue;
                }
                *deleted += results.iter().map(count_of).sum::<u64>();
            }
            rest.start = key_after(last);
            max_keys = (max_keys * 2).min(PAGE_KEYS);
        }
    }
}

/// Returns a transaction that deletes as many leading `records` as the limits allow, skipping locks. Also returns the
/// last record that it covers.
fn plan(records: &[Record], max_ops: u64, max_bytes: u64) -> (Txn, Option<&Record>) {
    let mut txn = Txn::default();
    let mut covered = None;
    let mut ops = 0;
    let mut bytes = 0;
    for run in records.chunk_by(|one, next| !has_lease(one) && !has_lease(next)) {
        let first = &run[0];
        let last = &run[run.len() - 1];
        if !is_of_lock(first) {
            ops += 2;
            bytes += 2 * (first.key.len() + last.key.len() + 1) as u64;
            let fits = ops <= max_ops && bytes <= max_bytes;
            if !fits && !txn.then.is_empty() {
                break;
            }
            if run.len() == 1 || !fits {
                txn.then.push(Op::Delete { key: first.key.clone() });
            } else {
                let end = key_after(last);
                let has_no_lease = Compare::new(first.key.clone(), Target::Lease(None));
                txn.compare.push(Compare { range_end: end.clone(), ..has_no_lease });
                txn.then.push(Op::DeleteRange { start: first.key.clone(), end });
            }
            if !fits {
                return (txn, Some(first));
            }
        }
        covered = Some(last);
    }
    (txn, covered)
}

fn count_of(result: &OpResult) -> u64 {
    match result {
        OpResult::DeletedRange(count) => *count,
        result => u64::from(*result == OpResult::Deleted(true)),
    }
}
