//! Lists the deleted keys of a folder for the web page, and restores them.
//!
//! A request reads one page of history from each of a few shards, and returns a cursor for the next request. So its
//! cost is bounded, and the work ends when the browser stops asking. Keys are left out by the rules of `quorate undo`.

use std::fmt;
use std::str::FromStr;

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::error::Error;
use super::{Call, JSON};
use crate::client::level::json_of_name;
use crate::client::{
    Compare, Lifetime, Op, OpResult, Range, Relation, Revision, Revisions, ShardId, Target, Txn,
    without_position,
};
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Audit, AuditEntry, AuditPage};
use crate::node::config::settings;
use crate::node::reverting::{Action, Kept};

/// The most shards that a request reads, and the most changes and bytes that they return together.
const ROUND_SHARDS: usize = 16;
const ROUND_CHANGES: u32 = 4096;
const ROUND_BYTES: u32 = 4 << 20;

/// The operations that restoring one key adds to a transaction: a nested transaction, its condition, and its put.
const OPS_PER_KEY: u64 = 3;

/// A cursor for the unread part of a shard's history. Its text is `SHARD:MIN:MAX:SKIP`; see [`Audit`].
#[derive(Clone, Copy)]
struct Rest {
    shard: ShardId,
    revisions: Revisions,
    skip: u64,
}

impl FromStr for Rest {
    type Err = ();

    fn from_str(text: &str) -> Result<Rest, ()> {
        let numbers: Result<Vec<u64>, _> = text.split(':').map(str::parse).collect();
        let [shard, min, max, skip] = numbers.map_err(drop)?[..] else { return Err(()) };
        Ok(Rest { shard: ShardId(shard.try_into().map_err(drop)?), revisions: Revisions { min, max }, skip })
    }
}

impl fmt::Display for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.shard.0, self.revisions.min, self.revisions.max, self.skip)
    }
}

/// A page of a shard's history.
struct Read {
    asked: Rest,
    page: AuditPage,
    /// The revision of the shard, and the time, at which the page was current.
    revision: Revision,
    at: Instant,
}

/// The result of a request's reads.
#[derive(Default)]
struct Round {
    reads: Vec<Read>,
    rest: Vec<Rest>,
    /// The shards whose part of the answer is missing.
    failures: Vec<(ShardId, Error)>,
}

/// The numbers of deleted keys that cannot be restored.
#[derive(Default, Serialize)]
struct LeftOut {
    expired: u64,
    leased: u64,
    managed: u64,
}

/// Decides whether a deleted key can be restored. Returns `None` unless the change is a deletion, and the key's last
/// change.
fn action_of(AuditEntry { event, label, last, .. }: &AuditEntry) -> Option<Action> {
    let before = event.previous.as_ref().filter(|_| event.is_deletion() && last.is_none())?;
    Some(match Action::between(&before.key, None, Some(before)) {
        Action::Restore { .. } if label.as_ref().is_some_and(|it| it.is_expiry) => {
            Action::Keep(Kept::Expired)
        }
        action => action,
    })
}

fn author_of(entry: &AuditEntry) -> &str {
    entry.label.as_ref().map_or("", |label| &label.by)
}

impl Round {
    /// Adds the fields that both routes return: the cursor for the next request, and the shards that failed.
    fn finish(self, mut answer: Value) -> String {
        let rest = Vec::from_iter(self.rest.iter().map(Rest::to_string));
        answer["next"] = json!((!rest.is_empty()).then(|| rest.join(",")));
        let missing =
            self.failures.iter().map(|(shard, error)| json!({"shard": shard, "error": error.message()}));
        answer["missing_shards"] = missing.collect();
        answer.to_string()
    }
}

impl Call {
    /// Answers `GET /page/deleted`. It sends no values, because they may be secrets that were deleted deliberately.
    pub(super) async fn deleted(self) -> Result<Response, Error> {
        self.parameters.allow(&["prefix", "from"])?;
        let _turn = self.state.listings.acquire().await;
        let round = self.read_round().await?;
        let mut keys = Vec::new();
        let mut left_out = LeftOut::default();
        for Read { asked, page, .. } in &round.reads {
            for entry in &page.entries {
                match action_of(entry) {
                    Some(Action::Restore { value, ttl_ms, .. }) => keys.push(json!({
                        "key": json_of_name(&entry.event.record.key), "bytes": value.len(), "ttl_ms": ttl_ms,
                        "shard": asked.shard, "revision": entry.event.revision(), "by": author_of(entry),
                        "unix_ms": entry.label.as_ref().map(|label| label.unix_ms),
                    })),
                    Some(Action::Keep(Kept::Expired)) => left_out.expired += 1,
                    Some(Action::Keep(Kept::Leased)) => left_out.leased += 1,
                    Some(_) => left_out.managed += 1,
                    None => {}
                }
            }
        }
        // The shard with the shortest history decides.
        let since_ms =
            round.reads.iter().try_fold(0, |latest: u64, read| Some(latest.max(read.page.since_ms?)));
        let mut answer = json!({"left_out": left_out, "since_ms": since_ms});
        answer["keys"] = Value::Array(keys);
        Ok(([(CONTENT_TYPE, JSON)], self.counted(round.finish(answer).into())?).into_response())
    }

    /// Answers `PUT /page/deleted`: restores the keys that the author `by` has deleted in the revisions `from`.
    pub(super) async fn restore_deleted(self) -> Result<Response, Error> {
        self.check_writable()?;
        self.parameters.allow(&["prefix", "key", "from", "by"])?;
        let Some(by) = self.parameters.text("by").filter(|_| self.parameters.has("from")) else {
            return Err(Error::usage(
                "name the deletions with `by` and `from`, as GET /page/deleted lists them",
            ));
        };
        let _turn = self.state.listings.acquire().await;
        let mut round = self.read_round().await?;
        let mut counts = vec![0; round.reads.len()];
        let mut writes = Vec::new();
        for (read, restored) in round.reads.iter().zip(&mut counts) {
            writes.push(self.restore(read, &by, restored));
        }
        let outcomes = join_all(writes).await;
        let restored: u64 = counts.into_iter().sum();
        for (read, outcome) in round.reads.iter().zip(outcomes) {
            let shard = read.asked.shard;
            if let Err(error) = outcome {
                round.rest.retain(|rest| rest.shard != shard);
                round.failures.push((shard, error));
            }
        }
        Ok(([(CONTENT_TYPE, JSON)], round.finish(json!({"restored": restored}))).into_response())
    }

    async fn read_round(&self) -> Result<Round, Error> {
        let Range { start, end, .. } = match self.parameters.bytes("key") {
            Some(key) => Range::version_of(&key),
            None => Range::prefix(self.parameters.bytes("prefix").unwrap_or_default()),
        };
        let request = Audit { start, end, ..Audit::default() };
        let shards = Vec::from_iter(self.client.audits(request.clone()).await?.iter().map(|it| it.shard));
        let mut due = match self.parameters.text("from") {
            None => {
                let whole =
                    |shard: &ShardId| Rest { shard: *shard, revisions: Revisions::default(), skip: 0 };
                shards.iter().map(whole).collect()
            }
            Some(text) => {
                let known = |part: &str| part.parse().ok().filter(|rest: &Rest| shards.contains(&rest.shard));
                let parts: Option<Vec<Rest>> = text.split(',').map(known).collect();
                parts.ok_or_else(|| Error::usage("`from` is not valid; pass the `next` of an answer"))?
            }
        };
        // The shards take turns, so that the newest deletions of each come early.
        let mut round = Round { rest: due.split_off(due.len().min(ROUND_SHARDS)), ..Round::default() };
        let share = due.len().max(1) as u32;
        let request = Audit { max_changes: ROUND_CHANGES / share, max_bytes: ROUND_BYTES / share, ..request };
        let reads = Vec::from_iter(due.iter().map(|asked| self.read_page(*asked, &request)));
        let outcomes = join_all(reads).await;
        for (asked, outcome) in due.into_iter().zip(outcomes) {
            match outcome {
                Ok(read) => {
                    let go_on =
                        |(max, skip)| Rest { revisions: Revisions { max, ..asked.revisions }, skip, ..asked };
                    round.rest.extend(read.page.next.map(go_on));
                    round.reads.push(read);
                }
                Err(ClerkError::Compacted { .. }) => round.failures.push((asked.shard, lost())),
                Err(
                    error @ (ClerkError::PermissionDenied(_)
                    | ClerkError::Invalid(_)
                    | ClerkError::FutureRevision { .. }),
                ) => return Err(error.into()),
                Err(error) => round.failures.push((asked.shard, error.into())),
            }
        }
        Ok(round)
    }

    async fn read_page(&self, asked: Rest, request: &Audit) -> Result<Read, ClerkError> {
        let request = Audit { revisions: asked.revisions, skip: asked.skip, ..request.clone() };
        let mut reader = self.client.with_shard(asked.shard).audits(request).await?.swap_remove(0);
        let page = reader.next().await?.expect("there is a first page");
        Ok(Read { asked, page, revision: reader.revision, at: Instant::now() })
    }

    /// Restores the keys of a page, each on the condition that it has not changed since the page was read.
    async fn restore(&self, read: &Read, by: &str, restored: &mut u64) -> Result<(), Error> {
        let limits = settings::limits_of_shard(&self.state.shared.config, read.asked.shard);
        let wanted = Vec::from_iter(read.page.entries.iter().filter(|entry| author_of(entry) == by));
        let mut wanted = wanted.into_iter().peekable();
        while wanted.peek().is_some() {
            let elapsed_ms = read.at.elapsed().as_millis() as u64;
            let mut ops = Vec::new();
            let mut bytes = 0;
            while let Some(entry) = wanted.peek().copied() {
                if let Some(write) = write_of(entry, read.revision, elapsed_ms) {
                    let before = entry.event.previous.as_ref().expect("a restored key has had a record");
                    bytes += (2 * before.key.len() + before.value.len()) as u64;
                    let fits = bytes <= limits.max_txn_bytes
                        && (ops.len() as u64 + 1) * OPS_PER_KEY <= limits.max_txn_ops;
                    if !fits && !ops.is_empty() {
                        break;
                    }
                    ops.push(write);
                }
                wanted.next();
            }
            if !ops.is_empty() {
                let results = self.client.batch(ops).await.map_err(without_position)?;
                let written = results.iter().filter(|it| matches!(it, OpResult::Txn { succeeded: true, .. }));
                *restored += written.count() as u64;
            }
        }
        let is_lost = read.page.next.is_none() && (1..=read.page.oldest).contains(&read.asked.revisions.min);
        if is_lost { Err(lost()) } else { Ok(()) }
    }
}

/// Returns the conditional write that undoes a deletion. A key with a time to live keeps its original expiry time.
fn write_of(entry: &AuditEntry, seen: Revision, elapsed_ms: u64) -> Option<Op> {
    let Action::Restore { value, ttl_ms, .. } = action_of(entry)? else { return None };
    let lifetime = match ttl_ms {
        None => Lifetime::Forever,
        Some(ttl_ms) => Lifetime::Ttl(ttl_ms.checked_sub(elapsed_ms).filter(|left_ms| *left_ms > 0)?),
    };
    let key = entry.event.record.key.clone();
    // Unlike a test for absence, this also fails if the key has since been created and deleted again.
    let is_unchanged =
        Compare { result: Relation::Less, ..Compare::new(key.clone(), Target::Changed(seen + 1)) };
    let then = vec![Op::Put { key, value, lifetime }];
    Some(Op::Txn(Box::new(Txn { compare: vec![is_unchanged], then, or_else: Vec::new() })))
}

fn lost() -> Error {
    Error::usage(
        "the history has lost a part of these deletions; `quorate restore --prefix` takes keys from a backup",
    )
}
