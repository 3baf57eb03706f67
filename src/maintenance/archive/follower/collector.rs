//! Takes the points of a line: a consistent cut, and what has changed since the last one.
//!
//! Times come from the leader of the first shard, as those of `quorate history` do. So the clock of the follower's
//! machine does not matter.

use std::cell::RefCell;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, TryStreamExt, iter};
use tempfile::SpooledTempFile;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::super::ArchiveError;
use super::super::format::{Block, Change, LATE_MS, Point, ShardPoint};
use super::super::names::{Name, Position, Span};
use super::leases::Leases;
use super::outbox::{Taken, new_spool};
use crate::client::{Client, unexpected_response};
use crate::logic::access::Roster;
use crate::logic::clerk_error::ClerkError;
use crate::logic::features::COMPACTED_CHANGES;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, AuditEntry, AuditPage, Op, Revision, Revisions};
use crate::maintenance::backup::LeaseTable;
use crate::messages::admin::{AdminReply, AdminRequest};
use crate::messages::backup::PART_BYTES;

/// The number of shards whose changes are read at the same time.
const SHARDS_IN_FLIGHT: usize = 4;

/// The maximum number of attempts to take a cut promptly and without a concurrent change of the users.
const MAX_CUTS: usize = 3;

/// What precedes the next point.
pub(super) enum Before {
    /// Nothing: the point begins the line.
    Nothing,
    /// Changes that are lost, after this position.
    Gap(Position),
    Point(Point),
}

pub(super) struct Collector {
    client: Client,
    shards: Vec<ShardId>,
    before: Before,
    /// The last time at which the last point was still the state of the cluster.
    looked_ms: u64,
    leases: Leases,
    /// Whether the next point must list all leases, because the saved leases may differ from those in `leases`.
    needs_all_leases: bool,
    /// The users when the cluster was last polled.
    pub users: Arc<Roster>,
}

/// A consistent cut, as the cluster has reported it.
struct Seen {
    revisions: Vec<Revision>,
    unix_ms: u64,
    users: Roster,
}

/// The encoded blocks of the point that is being collected.
struct Blocks {
    spool: SpooledTempFile,
    count: u64,
    /// The earliest time of a change.
    first_ms: Option<u64>,
}

impl Blocks {
    fn add(&mut self, block: &Block) -> Result<(), ArchiveError> {
        self.count += 1;
        self.spool.write_all(&block.encode()).map_err(ArchiveError::Temporary)
    }
}

fn digest(users: &Roster) -> u64 {
    xxh3_64(&rmp_serde::to_vec_named(users).expect("plain data has a MessagePack form"))
}

/// Returns the time of the cluster, in milliseconds since 1970.
pub(super) async fn clock(client: &Client) -> Result<u64, ClerkError> {
    match client.with_shard(ShardId(1)).admin(None, AdminRequest::Usage).await? {
        AdminReply::Usage(usage) => Ok(usage.unix_ms.unwrap_or_else(|| client.unix_time_ms())),
        _ => Err(unexpected_response()),
    }
}

/// Whether the cluster's history matches `point`, as far as can be checked. It does not match after all disks were
/// rolled back.
pub(super) async fn has_history(client: &Client, point: &[ShardPoint]) -> Result<bool, ClerkError> {
    for (ShardPoint { revision, label_ms, .. }, shard) in point.iter().zip(1..) {
        let revisions = Revisions { min: *revision, max: *revision };
        let request = Audit { revisions, max_changes: 1, ..Audit::default() };
        let mut reader = client.with_shard(ShardId(shard)).audits(request).await?.remove(0);
        let page = match reader.next().await {
            Err(ClerkError::FutureRevision { .. }) => return Ok(false),
            page => page?.expect("a reader has a first page"),
        };
        let found_ms = page.entries.first().and_then(|entry| Some(entry.label.as_ref()?.unix_ms));
        if *label_ms != 0 && *revision > page.oldest && found_ms != Some(*label_ms) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Collector {
    /// `looked_ms` is the last time at which a follower is known to have seen no change after `before`.
    pub(super) async fn new(
        client: &Client,
        before: Before,
        looked_ms: u64,
    ) -> Result<Collector, ClerkError> {
        let shards = Vec::from_iter(client.sharding().await?.all());
        let mut leases = Leases::default();
        leases.scan_all(client, shards.clone()).await?;
        leases.note_saved();
        let (needs_all_leases, looked_ms) = match &before {
            Before::Point(last) => (last.leases != leases.digest(), looked_ms.max(last.unix_ms)),
            Before::Nothing | Before::Gap(_) => (true, looked_ms),
        };
        let users = Arc::default();
        Ok(Collector { client: client.clone(), shards, before, looked_ms, leases, needs_all_leases, users })
    }

    /// Returns the cut of the last point, with the last time at which it was the state of the cluster.
    pub(super) fn head(&self) -> Option<(Vec<ShardPoint>, Position)> {
        let Before::Point(last) = &self.before else { return None };
        Some((last.shards.clone(), Position { unix_ms: self.looked_ms, ..last.position() }))
    }

    /// Returns the time since the last point in which the cluster is known to have changed nothing.
    pub(super) fn idle_time(&self) -> Option<Span> {
        let Before::Point(last) = &self.before else { return None };
        let from = last.position();
        (self.looked_ms > from.unix_ms)
            .then_some(Span { from, to: Position { unix_ms: self.looked_ms, ..from } })
    }

    /// Returns the leases as of the last poll.
    pub(super) fn leases(&self) -> Arc<LeaseTable> {
        self.leases.known.clone()
    }

    /// Whether the cluster still has the history that led to the last point.
    pub(super) async fn has_same_history(&self) -> Result<bool, ClerkError> {
        let Before::Point(last) = &self.before else { return Ok(true) };
        if last.shards.len() != self.shards.len() {
            return Ok(false);
        }
        has_history(&self.client, &last.shards).await
    }

    /// Abandons the changes after the last point, which leaves a gap. The next point begins a new run.
    pub(super) fn skip(&mut self) {
        if let Some((_, position)) = self.head() {
            self.before = Before::Gap(position);
        }
    }

    /// Takes a point, unless nothing has changed. The collector advances to the point only in [`accept`](Self::accept).
    /// `base` is a new base that the point should mention.
    pub(super) async fn take(&mut self, base: Option<Name>) -> Result<Outcome, ArchiveError> {
        let Some(Seen { revisions, unix_ms, users }) = self.look().await? else { return Ok(Outcome::Idle) };
        let last = if let Before::Point(last) = &self.before { Some(last) } else { None };
        let mut shards = Vec::from_iter(revisions.iter().enumerate().map(|(place, &revision)| {
            let last = last.map(|last| last.shards[place]);
            ShardPoint {
                after: last.map_or(revision, |last| last.revision),
                revision,
                label_ms: last.filter(|last| last.revision == revision).map_or(0, |last| last.label_ms),
            }
        }));
        if shards.iter().any(|shard| shard.revision < shard.after) {
            return Ok(Outcome::Lost);
        }
        let has_users = last.is_none_or(|last| last.users != digest(&users));
        let last = last.map(Point::position);
        let mut blocks = Blocks { spool: new_spool(), count: 0, first_ms: None };
        if !self.read_changes(&mut shards, &mut blocks).await? {
            return Ok(Outcome::Lost);
        }
        self.leases.resolve(&self.client).await?;
        // The leases in a base date from between two points, so send a complete list to replace them.
        let has_all_leases = self.needs_all_leases || last.is_none() || base.is_some();
        self.leases.blocks(has_all_leases).iter().try_for_each(|block| blocks.add(block))?;
        base.iter().try_for_each(|base| blocks.add(&Block::Base(base.to_string())))?;
        let users_digest = digest(&users);
        if has_users {
            blocks.add(&Block::Users(Box::new(users)))?;
        }

        let sum = Position::new(revisions, 0).sum;
        // A step back of more than a few seconds means that the clock was wrong, so accept the new time.
        let follows_clock = |last: Position| last.sum < sum && unix_ms + LATE_MS < self.looked_ms;
        let known = if let Before::Gap(known) = self.before { Some(known) } else { last };
        let unix_ms =
            if known.is_some_and(follows_clock) { unix_ms } else { unix_ms.max(self.looked_ms + 1) };
        // User changes have no timestamps, so the first key change bounds `since_ms` only if the users are unchanged.
        let since_ms = self.looked_ms.max(blocks.first_ms.filter(|_| !has_users).unwrap_or(0));
        let point = Point {
            unix_ms,
            since_ms: if last.is_some() { since_ms.min(unix_ms - 1) } else { unix_ms - 1 },
            shards,
            has_users,
            users: users_digest,
            leases: self.leases.digest(),
            blocks: blocks.count,
        };
        let from = last.unwrap_or(Position { sum, unix_ms: unix_ms - 1 });
        let marker = match self.before {
            Before::Nothing => Some(Name::Start(from)),
            Before::Gap(known) => (known < from).then_some(Name::Lost(Span { from: known, to: from })),
            Before::Point(_) => point.follows_gap().then(|| {
                Name::Late(Span { from: Position { unix_ms: point.since_ms, ..from }, to: point.position() })
            }),
        };
        Ok(Outcome::Taken(Taken { from, point, blocks: blocks.spool, markers: Vec::from_iter(marker) }))
    }

    /// Advances to a point that has been added to the outbox.
    pub(super) fn accept(&mut self, point: Point) {
        self.looked_ms = point.unix_ms;
        self.before = Before::Point(point);
        self.leases.note_saved();
        self.needs_all_leases = false;
    }

    /// Polls the cluster, and returns a new cut unless nothing has changed since the last point.
    async fn look(&mut self) -> Result<Option<Seen>, ClerkError> {
        let asked_ms = clock(&self.client).await?;
        let mut users = self.client.roster(true).await?;
        // Taking a cut blocks writes on all shards until each has answered, so first check that all of them respond.
        let mut revisions = self.leases.scan(&self.client, &self.shards).await?;
        if let Before::Point(last) = &self.before
            && last.shards.iter().map(|shard| shard.revision).eq(revisions.iter().copied())
            && last.users == digest(&users)
            && !(self.needs_all_leases || self.leases.has_unsaved())
        {
            self.looked_ms = asked_ms.max(last.unix_ms);
            self.users = Arc::new(users);
            return Ok(None);
        }
        for attempt in 1.. {
            let began = Instant::now();
            revisions = match &self.shards[..] {
                [only] => vec![self.client.with_shard(*only).read(Op::LoadStatus).await?.revision],
                _ => self.client.moment_of_cluster().await?.into_values().collect(),
            };
            let unix_ms = clock(&self.client).await?;
            let is_prompt = began.elapsed() < Duration::from_millis(LATE_MS / 2);
            let users_before = std::mem::replace(&mut users, self.client.roster(true).await?);
            if revisions.len() != self.shards.len() {
                return Err(unexpected_response());
            }
            if (is_prompt && users == users_before) || attempt == MAX_CUTS {
                self.users = Arc::new(users.clone());
                return Ok(Some(Seen { revisions, unix_ms, users }));
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Reads the changes of all shards. Returns whether the histories still had all of them.
    async fn read_changes(
        &mut self,
        shards: &mut [ShardPoint],
        blocks: &mut Blocks,
    ) -> Result<bool, ArchiveError> {
        let shared = RefCell::new((blocks, &mut self.leases));
        let client = &self.client;
        let read = async |(shard, part): (&ShardId, &mut ShardPoint)| {
            let revisions = Revisions { min: part.after + 1, max: part.revision };
            let request = Audit { revisions, max_bytes: PART_BYTES, ..Audit::default() };
            let mut reader = client.with_shard(*shard).audits(request).await?.remove(0);
            let mut is_done = false;
            while !is_done {
                let asked = reader.request.clone();
                let page = match reader.next().await {
                    Ok(page) => page.expect("the last page ends the loop"),
                    Err(ClerkError::Compacted { .. }) if !asked.compacted => {
                        AuditPage { oldest: asked.revisions.max, ..AuditPage::default() }
                    }
                    Err(ClerkError::Compacted { .. } | ClerkError::FutureRevision { .. }) => {
                        return Ok(false);
                    }
                    Err(error) => return Err(ArchiveError::Cluster(error)),
                };
                is_done = page.next.is_none() && page.oldest <= part.after;
                if page.next.is_none() && !is_done {
                    // The rest is compacted, but the replica keeps a copy for a while.
                    if client.cluster_at(u64::MAX).await?.level < COMPACTED_CHANGES {
                        return Ok(false);
                    }
                    let mut rest = Audit { compacted: true, ..asked };
                    if page.oldest < rest.revisions.max {
                        (rest.revisions.max, rest.skip) = (page.oldest, 0);
                    }
                    reader = client.with_shard(*shard).audits(rest).await?.remove(0);
                }
                let (blocks, leases) = &mut *shared.borrow_mut();
                let mut changes = Vec::with_capacity(page.entries.len());
                for AuditEntry { event, label, .. } in page.entries {
                    leases.note(&event);
                    if let Some(unix_ms) = label.as_ref().map(|label| label.unix_ms) {
                        blocks.first_ms =
                            Some(blocks.first_ms.map_or(unix_ms, |first_ms| first_ms.min(unix_ms)));
                        part.label_ms =
                            if event.revision() == part.revision { unix_ms } else { part.label_ms };
                    }
                    changes.push(Change { event, label });
                }
                if !changes.is_empty() {
                    blocks.add(&Block::Changes(*shard, changes))?;
                }
            }
            Ok(true)
        };
        let changed = self.shards.iter().zip(shards).filter(|(_, part)| part.revision > part.after);
        iter(changed.map(read)).buffer_unordered(SHARDS_IN_FLIGHT).try_all(std::future::ready).await
    }
}

/// The result of trying to take a point.
pub(super) enum Outcome {
    Idle,
    Taken(Taken),
    /// The cluster's history does not contain all changes since the last point.
    Lost,
}
