//! Saves several shards as they were at one moment.
//!
//! Under heavy writes, the history of a shard may be shorter than a backup takes. So right after the moment, one
//! replica of each shard takes a copy, which keeps its history. If that replica fails, another one continues at the
//! same key, provided that it still has the revision.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::earlier_leases::{EarlierLeases, LeaseTable};
use super::series::Totals;
use super::{BackupError, MAX_ATTEMPTS, Target, suggest_stale};
use crate::client::{Client, Moment, unexpected_response};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Revision;
use crate::messages::admin::{AdminReply, AdminRequest, ReplicaRole};
use crate::messages::backup::ShardSaver;
use crate::node::monitoring::cluster_status::{ask_statuses, shards};

/// How often the nodes are told to keep the copies. They drop a copy after a minute without that.
const HOLD_INTERVAL: Duration = Duration::from_secs(10);

/// Saves all shards at the consistent snapshot `at`, or at a new one if `at` is `None`. If a replica fails and no other
/// replica has that snapshot, starts over, unless parts were already written to a stream.
pub(super) async fn save(
    client: &Client,
    out: &mut Target,
    at: Option<(&Moment, &LeaseTable)>,
    progress: &dyn Fn(u64, u64),
) -> Result<Totals, BackupError> {
    let begin = out.position()?;
    let (at, leases) = at.unzip();
    for attempt in 1.. {
        let mut copies = Copies::choose(client, at).await?;
        let saved = copies.save(out, leases, progress).await;
        copies.release().await;
        match (saved, begin) {
            (Err(BackupError::Cluster(_)), _) if !copies.has_written && attempt < MAX_ATTEMPTS => {}
            (Err(BackupError::Cluster(_)), Some(begin)) if attempt < MAX_ATTEMPTS => out.truncate(begin)?,
            (saved, _) => return saved,
        }
    }
    unreachable!("the last attempt returns")
}

/// The copies of one moment.
struct Copies {
    client: Client,
    /// The number by which the nodes know them.
    number: u64,
    unsaved: BTreeMap<ShardId, Source>,
    /// The nodes that had copies when they were last asked, and the time of that.
    holders: Vec<NodeId>,
    held_at: Instant,
    /// An estimate of the number of keys.
    keys: u64,
    /// Whether parts of this moment are in the backup.
    has_written: bool,
}

/// Where to read a shard.
struct Source {
    revision: Revision,
    /// The replicas that have not failed. The last one is in use.
    nodes: Vec<NodeId>,
    /// Why the last of the others failed.
    error: Option<ClerkError>,
}

impl Copies {
    /// Chooses the replicas and then the moment, so that no slow node delays the copies.
    async fn choose(client: &Client, at: Option<&Moment>) -> Result<Copies, ClerkError> {
        // Waiting for a node that is down would let the other replicas forget the revision.
        let client = client.failing_fast();
        let map = client.await_cluster().await?;
        let asked = ask_statuses(&client, &map).await;
        let mut replicas = shards(&asked);
        // Copies take memory, so they are spread over the followers.
        fastrand::shuffle(&mut replicas);
        replicas.sort_by_key(|(_, status)| status.known_role() == Some(ReplicaRole::Follower));
        let moment = match at {
            Some(moment) => moment.clone(),
            None => client.moment_of_cluster().await.map_err(suggest_stale)?,
        };
        let source = |(shard, revision)| (shard, Source { revision, nodes: Vec::new(), error: None });
        let mut unsaved: BTreeMap<ShardId, Source> = moment.into_iter().map(source).collect();
        let mut keys = 0;
        for (node, status) in replicas {
            if let Some(source) = unsaved.get_mut(&status.shard) {
                source.nodes.push(node);
                keys += if status.is_leader() { status.keys } else { 0 };
            }
        }
        let number = fastrand::u64(1..);
        let holders = Vec::new();
        Ok(Copies { client, number, unsaved, holders, held_at: Instant::now(), keys, has_written: false })
    }

    async fn save(
        &mut self,
        out: &mut Target,
        leases: Option<&LeaseTable>,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Totals, BackupError> {
        self.hold().await?;
        let shards = self.unsaved.len() as u32;
        let mut totals = Totals::default();
        while let Some(&shard) = self.unsaved.keys().next() {
            let mut saver = ShardSaver::of_held_copy(shards, self.number);
            let mut earlier = leases.map(|leases| EarlierLeases::new(shard, leases));
            while let Some(request) = saver.request() {
                let mut parts = saver.parts(self.read(shard, request).await?)?;
                if let Some(earlier) = &mut earlier {
                    parts = earlier.rewrite(parts);
                }
                self.has_written = true;
                parts.iter().try_for_each(|part| out.part(part))?;
                progress(totals.keys + saver.keys, self.keys.max(totals.keys + saver.keys));
            }
            totals.add(&saver);
            self.unsaved.remove(&shard);
        }
        Ok(totals)
    }

    /// Reads from the copy of a shard, at another replica if that fails.
    async fn read(&mut self, shard: ShardId, request: AdminRequest) -> Result<AdminReply, ClerkError> {
        if self.held_at.elapsed() >= HOLD_INTERVAL {
            self.hold().await?;
        }
        loop {
            let source = self.unsaved.get_mut(&shard).expect("the shard is being saved");
            match self.client.with_shard(shard).admin(Some(source.node(shard)?), request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => source.fail(Some(error)),
            }
            self.hold().await?;
        }
    }

    /// Makes sure that a node has a copy of each shard that is not saved yet.
    async fn hold(&mut self) -> Result<(), ClerkError> {
        loop {
            let mut wanted: BTreeMap<NodeId, Vec<_>> =
                self.holders.iter().map(|node| (*node, Vec::new())).collect();
            for (shard, source) in &self.unsaved {
                wanted.entry(source.node(*shard)?).or_default().push(*shard);
            }
            self.held_at = Instant::now();
            let answers = join_all(wanted.iter().map(|(node, shards)| self.hold_at(*node, shards))).await;
            self.holders.clear();
            let mut is_complete = true;
            for ((node, shards), answer) in wanted.into_iter().zip(answers) {
                let held = answer.as_deref().unwrap_or_default();
                if !held.is_empty() {
                    self.holders.push(node);
                }
                for shard in shards.iter().filter(|shard| !held.contains(shard)) {
                    let source = self.unsaved.get_mut(shard).expect("only unsaved shards are wanted");
                    source.fail(answer.as_ref().err().cloned());
                    is_complete = false;
                }
            }
            if is_complete {
                return Ok(());
            }
        }
    }

    /// Tells a node to have copies of exactly these shards. Returns the shards that it has.
    async fn hold_at(&self, node: NodeId, shards: &[ShardId]) -> Result<Vec<ShardId>, ClerkError> {
        let shards = shards.iter().map(|shard| (*shard, self.unsaved[shard].revision)).collect();
        match self.client.admin(Some(node), AdminRequest::HoldCopies { copy: self.number, shards }).await? {
            AdminReply::Held(shards) => Ok(shards),
            _ => Err(unexpected_response()),
        }
    }

    /// Frees the memory of the copies. A node that misses this drops them later.
    async fn release(&self) {
        join_all(self.holders.iter().map(|node| self.hold_at(*node, &[]))).await;
    }
}

impl Source {
    /// Returns the node that has or should take the copy.
    fn node(&self, shard: ShardId) -> Result<NodeId, ClerkError> {
        self.nodes.last().copied().ok_or_else(|| match &self.error {
            Some(error @ ClerkError::PermissionDenied(_)) => error.clone(),
            error => {
                let cause = error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
                ClerkError::Unavailable(format!(
                    "no reachable replica of {shard} has the moment of the backup any more{cause}; repeat the backup"
                ))
            }
        })
    }

    /// Gives up the node in use.
    fn fail(&mut self, error: Option<ClerkError>) {
        self.nodes.pop();
        self.error = error.or(self.error.take());
    }
}
