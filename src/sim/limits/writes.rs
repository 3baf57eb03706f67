//! The clients that fill and empty the store, and the checks of their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Broken, LIVENESS};
use crate::client::Client;
use crate::logic::access::AccountChange;
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::CatalogChange;
use crate::logic::ids::Term;
use crate::logic::kv::limits::Exceeded;
use crate::logic::kv::op::{Command, Op, Revision};
use crate::sim::cluster::Cluster;
use crate::sim::trace::{Kind, Who};
use crate::sim::watch::Watch;

const ANSWERED: &str = "a write is acknowledged or refused with its cause";
const FREEING: &str = "space can be freed under any limit";
const RESUMING: &str = "a store takes puts after deletes";

/// How long the etcd port waits for a write.
const DEADLINE: Duration = Duration::from_secs(7);

/// How long the nodes may take to notice that there is space: a limit of the memory is read every five seconds, and a
/// snapshot is repeated as often.
pub(super) const SPACE_DETECTION_TIME: Duration = Duration::from_secs(15);

/// The number of different keys.
const KEYS: u32 = 300;

pub(super) struct Writes {
    cluster: Cluster,
    client: Client,
    watch: Watch,
    /// The number of calls at a time.
    parallel: u32,
    random: fastrand::Rng,
    /// The length of each value that the store must have.
    lengths: BTreeMap<String, usize>,
    /// The keys whose last write has an unknown outcome.
    uncertain: BTreeSet<String>,
    /// Whether other programs have filled the disks of a majority. Then the log can run out of files during a write.
    pub(super) are_disks_full: bool,
    /// Whether the disk of any node is full.
    pub(super) is_any_disk_full: bool,
    /// Whether a full disk may have made a leader step down during the present puts. If the next leader then refuses a
    /// put at a limit, the client cannot know whether its first attempt has taken effect.
    has_lost_leader: bool,
    revision: Revision,
}

impl Writes {
    pub(super) async fn start(cluster: &Cluster, parallel: u32, random: fastrand::Rng) -> Writes {
        Writes {
            cluster: cluster.clone(),
            client: cluster.client_with_deadline("client", DEADLINE).await,
            watch: cluster.watch().clone(),
            parallel,
            random,
            lengths: BTreeMap::new(),
            uncertain: BTreeSet::new(),
            are_disks_full: false,
            is_any_disk_full: false,
            has_lost_leader: false,
            revision: 0,
        }
    }

    /// Records an answer, and returns whether the call has succeeded.
    fn judge<T>(&self, call: &str, answer: &Result<T, ClerkError>) -> Result<bool, Broken> {
        self.watch.counts().calls += 1;
        let Err(error) = answer else {
            self.watch.counts().acknowledged += 1;
            self.watch.note(Who::Client(1), Kind::Call, call.to_owned());
            return Ok(true);
        };
        self.watch.note(Who::Client(1), Kind::Failed, format!("{call}: {error}"));
        match error {
            ClerkError::Limit { limit, .. } if Exceeded::of(limit).is_store_size() => Ok(false),
            ClerkError::Maybe if self.are_disks_full || self.has_lost_leader => Ok(false),
            _ => Err((ANSWERED, format!("{call}: {error}"))),
        }
    }

    /// The highest term of any running node.
    fn term(&self) -> Option<Term> {
        self.cluster
            .nodes()
            .into_iter()
            .filter_map(|node| self.watch.replica(node, |replica| replica.term))
            .max()
    }

    /// Records a write that gives a key a value of this length, or deletes it.
    fn note<T>(&mut self, key: String, length: Option<usize>, answer: &Result<T, ClerkError>) {
        match answer {
            Ok(_) => {
                self.uncertain.remove(&key);
                self.lengths.remove(&key);
                self.lengths.extend(length.map(|length| (key, length)));
            }
            Err(error) => self.uncertain.extend(error.is_maybe().then_some(key)),
        }
    }

    /// Puts keys, until some hundred are written or all calls of a round are refused.
    pub(super) async fn fill(&mut self) -> Result<(), Broken> {
        let longest = [100, 10_000, 30_000][self.random.usize(..3)];
        for _ in 0..self.random.u32(1..=200).div_ceil(self.parallel) {
            let draw = |_| (format!("k{}", self.random.u32(..KEYS)), self.random.usize(..longest));
            let values: BTreeMap<String, usize> = (0..self.parallel).map(draw).collect();
            let puts = values.iter().map(|(key, length)| self.client.put(key.clone(), vec![b'v'; *length]));
            let term = self.term();
            let answers = join_all(puts).await;
            self.has_lost_leader = self.is_any_disk_full && self.term() != term;
            let mut has_written = false;
            for ((key, length), answer) in values.into_iter().zip(answers) {
                has_written |= self.judge(&format!("put {key} with {length} bytes"), &answer)?;
                self.note(key, Some(length), &answer);
            }
            self.has_lost_leader = false;
            if !has_written {
                break;
            }
        }
        Ok(())
    }

    /// Deletes some keys, compacts the history, revokes a lease, and changes the cluster as a change of members does.
    pub(super) async fn free_some(&mut self, has_full_disk: bool) -> Result<(), Broken> {
        let count = self.random.usize(..20);
        let mut succeeds = true;
        for key in self.random.choose_multiple(self.lengths.keys().cloned(), count) {
            succeeds &= self.delete(key).await?;
        }
        let below = self.revision;
        let compacted = self.client.write(Command::Compact { below }).await;
        succeeds &= self.judge(&format!("compact below {below}"), &compacted)?;
        let granted = self.client.grant_lease(Duration::from_secs(60)).await;
        succeeds &= self.judge("grant a lease", &granted)?;
        if let Ok(lease) = granted {
            let revoked = self.client.revoke_lease(lease.id).await;
            succeeds &= self.judge("revoke the lease", &revoked)?;
        }
        if has_full_disk {
            return Ok(());
        }
        let id = self.watch.counts().calls;
        let change = CatalogChange::Account(AccountChange::AddRole { role: format!("r{id}") });
        let changed = self.client.change_catalog(id, change).await;
        succeeds &= self.judge("change the cluster", &changed)?;
        if succeeds { Ok(()) } else { Err((FREEING, "a call that adds no data was refused".to_owned())) }
    }

    async fn delete(&mut self, key: String) -> Result<bool, Broken> {
        let answer = self.client.write(Command::Do(Op::Delete { key: key.clone().into() })).await;
        if let Ok(reply) = &answer {
            self.revision = reply.revision;
        }
        self.note(key.clone(), None, &answer);
        self.judge(&format!("delete {key}"), &answer)
    }

    /// Deletes all keys, and waits until a put succeeds.
    pub(super) async fn empty_and_put(&mut self) -> Result<(), Broken> {
        let end = Instant::now() + SPACE_DETECTION_TIME;
        while Instant::now() < end {
            let deleted = self.client.delete_prefix("k").await;
            if self.judge("delete all keys", &deleted)? {
                self.lengths.clear();
                self.uncertain.clear();
                let answer = self.client.put("k", "v").await;
                if self.judge("put k", &answer)? {
                    self.lengths.insert("k".to_owned(), 1);
                    return Ok(());
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
        Err((RESUMING, format!("it is still full after {SPACE_DETECTION_TIME:?}")))
    }

    /// Checks that the store has the acknowledged writes, and none of those that were refused.
    pub(super) async fn check_keys(&self) -> Result<(), Broken> {
        let keys: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
        let answers = join_all(keys.iter().map(|key| self.client.get(key.clone()))).await;
        for (key, answer) in keys.iter().zip(answers) {
            let record = answer.map_err(|error| (LIVENESS, format!("get {key}: {error}")))?;
            let found = record.map(|record| record.value.len());
            let wanted = self.lengths.get(key).copied();
            if found != wanted && !self.uncertain.contains(key) {
                return Err((ANSWERED, format!("{key} has a length of {found:?} instead of {wanted:?}")));
            }
        }
        Ok(())
    }
}
