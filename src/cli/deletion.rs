//! `del --prefix`: deletes keys, and reports how to undo the deletion and for how long that is possible.
//!
//! Also formats the lines of `quorate status` about *large deletions*, for which a history exceeds its usual budget.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::{note, print, warn};
use super::selection::{Keys, command_line, words_of};
use super::text::{age_text, counted, size_text};
use super::times;
use crate::client::{Client, Moment, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, Changes, Lifetime, Op, OpResult, Range, Record, Revision, Revisions};
use crate::logic::requests::keeping::{Compaction, KeptDeletion, KeptDeletions};
use crate::maintenance::undo::Selection;
use crate::messages::admin::{AdminReply, AdminRequest, NodeStatus};
use crate::node::exit::Failure;
use crate::node::monitoring::cluster_status::{NodeResponse, kept_deletions};

/// How long the command waits, after the deletion, for the leaders to report how long they keep it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A large deletion has more than this time left only while later requests may still extend it.
const HOUR_MS: u64 = 3_600_000;

/// From this number of keys on, the command warns even without a terminal if the history has dropped the deletion.
const MANY_KEYS: u64 = 1000;

/// How much of a deletion is read back from each shard, to learn its time and to notice keys with a lease.
const SAMPLE_BYTES: u32 = 64 << 10;

/// How long the histories of some shards keep their large deletions.
#[derive(Debug, PartialEq)]
struct Promise {
    /// The remaining time; 0 if a history has no room for the deletion.
    left_ms: u64,
    spare_bytes: u64,
    compaction: Option<Compaction>,
}

impl Promise {
    /// Returns the weakest promise of all shards for the deletion that `which` selects.
    fn of(shards: &[KeptDeletions], which: fn(&KeptDeletions) -> KeptDeletion) -> Option<Promise> {
        Some(Promise {
            left_ms: shards.iter().map(|kept| which(kept).left_ms).min()?,
            spare_bytes: shards.iter().map(|kept| which(kept).spare_bytes).min()?,
            compaction: shards.iter().find_map(|kept| kept.compaction),
        })
    }

    fn text(&self) -> String {
        let compaction = match self.compaction {
            None => "a client compacts it".to_owned(),
            Some(Compaction { keep_ms: 0, keep_revisions: count @ 1.. }) => {
                format!(
                    "{} follow (etcd.keep_revisions), or a client compacts it",
                    counted(count, "revision")
                )
            }
            Some(_) => "a client compacts it, as Kubernetes does every five minutes".to_owned(),
        };
        format!(
            "for {}, until {}, unless later writes need more than {} in a shard, or {compaction}",
            age_text(self.left_ms),
            times::text(times::now_ms().saturating_add(self.left_ms)),
            size_text(self.spare_bytes)
        )
    }
}

/// Returns the lines of `status` about large deletions.
pub(super) fn status_lines(asked: &[NodeResponse<NodeStatus>]) -> Vec<String> {
    /// Deletions within this time count as one, because shards delete their parts at slightly different times.
    const SAME_MS: u64 = 60_000;
    let kept = kept_deletions(asked);
    let line = |name: &str, unix_ms: u64, which: fn(&KeptDeletions) -> KeptDeletion| {
        let parts = kept.values().filter(|kept| which(kept).unix_ms.abs_diff(unix_ms) < SAME_MS);
        let parts = Vec::from_iter(parts.copied());
        let promise = Promise::of(&parts, which)?;
        let size = size_text(parts.iter().map(|kept| which(kept).bytes).sum());
        // Requests count as one deletion until they pause for a minute. The time shown is when the first request ran.
        let what = format!(
            "{size} in {}, in requests from {} on",
            counted(parts.len() as u64, "shard"),
            times::text(unix_ms)
        );
        Some(match promise.left_ms {
            0 => format!("{name}: {what}; the history may drop it at any moment"),
            _ => format!("{name}: {what}; the history keeps it {}", promise.text()),
        })
    };
    let first_ms = kept.values().map(|kept| kept.oldest.unix_ms).min().unwrap_or(0);
    let last_ms = kept.values().map(|kept| kept.newest.unix_ms).max().unwrap_or(0);
    if last_ms.abs_diff(first_ms) < SAME_MS {
        return Vec::from_iter(line("large deletion", first_ms, |kept| kept.oldest));
    }
    let oldest = line("oldest large deletion", first_ms, |kept| kept.oldest);
    oldest.into_iter().chain(line("newest large deletion", last_ms, |kept| kept.newest)).collect()
}

/// What `del --prefix` has done.
pub(super) struct Deleted {
    pub count: u64,
    /// The command that undoes exactly this deletion.
    undo: Option<String>,
    /// How long the histories keep the deletion; `None` unless all affected shards keep it as a large deletion.
    promise: Option<Promise>,
    /// Whether a shard's history has already dropped the deletion.
    is_lost: bool,
    /// The number of deleted keys that are known to have had a lease.
    leased: u64,
    /// Whether the prefix looks like a pattern.
    has_star: bool,
}

impl Deleted {
    pub(super) fn print(&self, json: bool) -> Result<u8, Failure> {
        // Programs decode this object as an `OpResult`, which allows no second field.
        let object = json!(OpResult::DeletedRange(self.count));
        let code = print(json, format_args!("deleted {}", counted(self.count, "key")), &object)?;
        if self.count == 0 && self.has_star && !json {
            note(
                "A star in a prefix is a plain character. A prefix needs none to select all keys that begin with it.",
            );
        }
        if self.is_lost {
            warn("the history has already dropped this deletion, so only a backup can bring all keys back");
            return Ok(code);
        }
        match &self.promise {
            Some(Promise { left_ms: 0, .. }) => {
                warn("the history has no room for this deletion, and may drop it at any moment");
            }
            Some(promise) => note(format_args!("The history keeps this deletion {}.", promise.text())),
            None => {}
        }
        match &self.undo {
            Some(_) if self.leased == self.count => {
                note("These keys had a lease, so `quorate undo` leaves them out.")
            }
            Some(command) => {
                let except = if self.leased > 0 { ", except for the keys with a lease" } else { "" };
                note(format_args!("To take this back{except}, while the history has it:\n  {command}"));
            }
            None => {}
        }
        Ok(code)
    }
}

/// Deletes the keys with a prefix. Also determines the `undo` command, if the user can read the history and either is
/// at a terminal or has deleted a lot.
pub(super) async fn delete_prefix(
    client: &Client,
    prefix: Bytes,
    cluster: &ClusterArgs,
) -> Result<Deleted, ClerkError> {
    let has_star = prefix.contains(&b'*');
    let keys = Keys::prefix(prefix);
    let range = keys.range();
    let request = Audit { start: range.start.clone(), end: range.end.clone(), ..Audit::default() };
    let readers = client.audits(request.clone()).await?;
    let is_terminal = io::stderr().is_terminal();
    let is_traced = match readers.first() {
        // A transaction over several shards would not say where it has deleted keys.
        Some(reader) if is_terminal || readers.len() > 1 => reader.reach().await.is_ok(),
        _ => false,
    };
    let deletion = client.delete_keys(range.clone(), is_traced).await?;
    let mut deleted =
        Deleted { count: deletion.count, undo: None, promise: None, is_lost: false, leased: 0, has_star };
    if deletion.count == 0 {
        return Ok(deleted);
    }
    // The deletion is done, so from here on a failure only costs the advice.
    let find = async || selection_of(client, request.clone(), &range, &deletion.before).await;
    let mut selection = if is_traced { Some(find().await) } else { None };
    // Without `is_traced`, a transaction does not report which shards had keys, so ask all of them.
    let shards = readers.iter().map(|reader| reader.shard);
    let shards = shards.filter(|shard| deletion.before.is_empty() || deletion.before.contains_key(shard));
    let keeps = async |shard| {
        let kept = kept_in(client, shard).await?;
        let revision = deletion.before.get(&shard).map(|before| before + 1);
        let KeptDeletion { revision: first, left_ms, .. } = kept.newest;
        // The history also keeps a small deletion that follows a large one. Report that only on a terminal.
        let is_part = revision == Some(first) || left_ms > HOUR_MS;
        (revision.is_none_or(|revision| first <= revision) && (is_part || is_terminal)).then_some(kept)
    };
    let kept = join_all(shards.map(keeps));
    let kept: Option<Vec<_>> = kept.await.into_iter().collect();
    deleted.promise = kept.and_then(|kept| Promise::of(&kept, |kept| kept.newest));
    if selection.is_none() && (deleted.promise.is_some() || deletion.count >= MANY_KEYS) {
        selection = Some(find().await);
    }
    match selection {
        Some(Ok((selection, leased))) if is_terminal || (deleted.promise.is_some() && !cluster.json) => {
            deleted.leased = leased;
            deleted.undo = Some(command_line("undo", words_of(&keys, &selection), cluster))
        }
        Some(Err(ClerkError::Compacted { .. })) => deleted.is_lost = true,
        _ => {}
    }
    Ok(deleted)
}

/// Returns the large deletions that the leader of a shard reports.
async fn kept_in(client: &Client, shard: ShardId) -> Option<KeptDeletions> {
    let client = client.with_shard(shard).with_deadline(REPORT_TIMEOUT);
    let AdminReply::Usage(usage) = client.admin(None, AdminRequest::Usage).await.ok()? else { return None };
    usage.kept_deletions.map(|kept| *kept)
}

/// Finds the revisions of a deletion, which is the first change in `range` after `before`. Also returns how many of the
/// sampled deleted keys had a lease.
async fn selection_of(
    client: &Client,
    mut request: Audit,
    range: &Range,
    before: &Moment,
) -> Result<(Selection, u64), ClerkError> {
    let mut revisions = BTreeMap::new();
    let mut samples = Vec::new();
    let readers = client.audits(Audit { max_bytes: SAMPLE_BYTES, ..request.clone() }).await?;
    let shards = readers.len();
    for mut reader in readers {
        let Some(before) = before.get(&reader.shard) else { continue };
        // Unlike a read of changes, this waits until the shard has applied its part of a transaction.
        reader.reach().await?;
        // If the shard had no keys to delete, its next change comes from another client, and creates a key.
        let first = first_change(&client.with_shard(reader.shard), range, *before).await?;
        if let Some(Record { version: 0, modified, .. }) = first {
            reader.request.revisions = Revisions { min: modified, max: modified };
            revisions.insert(reader.shard, reader.request.revisions);
            samples.push(reader.next().await?.unwrap_or_default().entries);
        }
    }
    if revisions.is_empty() {
        return Err(unexpected_response());
    }
    // Add the deletion's times. Otherwise `undo` would mistake a nearby deletion in another shard for a part of this
    // deletion that the command omits.
    let times_ms: Option<Vec<u64>> =
        samples.iter().map(|entries| Some(entries.first()?.label.as_ref()?.unix_ms)).collect();
    if let Some(times_ms) = times_ms.filter(|_| revisions.len() < shards) {
        request.since_ms = times_ms.iter().copied().min();
        request.until_ms = times_ms.iter().copied().max();
    }
    let records = samples.iter().flatten().filter_map(|entry| entry.event.previous.as_ref());
    let leased = records.filter(|record| matches!(record.lifetime, Lifetime::Lease(_))).count() as u64;
    Ok((Selection { request, revisions, ..Selection::default() }, leased))
}

async fn first_change(client: &Client, range: &Range, after: Revision) -> Result<Option<Record>, ClerkError> {
    let mut request = Changes { max_bytes: 1, ..Changes::of(range, after) };
    loop {
        let reply = client.read(Op::Changes(Box::new(request.clone()))).await?;
        let OpResult::Changes { events, upto, skip } = reply.result else {
            return Err(unexpected_response());
        };
        if !events.is_empty() || upto >= reply.revision {
            return Ok(events.into_iter().next().map(|event| event.record));
        }
        request.after = upto;
        request.skip = skip;
    }
}
