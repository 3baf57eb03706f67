//! The watchers of a simulation. Each must receive exactly the committed changes of its range, in order, or an error
//! that says where the history begins.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::oracle::without_ttls;
use super::run::Broken;
use super::watch::Watch;
use crate::client::{Batch, Client, Cursor, WatchOptions};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Changes, Event, Range, Revision};
use crate::messages::client::Consistency;

/// The name of the rule in violations.
pub(super) const RULE: &str = "watches and reads of the past";

/// For each shard, the revision up to which the events were checked, and the events of the next one so far.
type Positions = BTreeMap<ShardId, (Revision, Vec<Event>)>;

/// A watcher that runs until it is dropped.
pub(super) struct Watcher {
    checker: Rc<Checker>,
    task: JoinHandle<()>,
}

struct Checker {
    monitor: Watch,
    request: Changes,
    /// `None` while there is no watch.
    positions: RefCell<Option<Positions>>,
}

impl Watcher {
    /// Starts a watcher with a random range. Until `stopped` is set, it sometimes stops reading for seconds.
    pub(super) async fn start(cluster: &Cluster, number: u32, stopped: Rc<Cell<bool>>) -> Watcher {
        let mut random = fastrand::Rng::with_seed(cluster.random());
        let client = cluster.start_client(&format!("w{number}"), |_| {}).await;
        // Any replica answers these, also one that lags.
        let client = if random.u8(0..3) == 0 { client.with_consistency(Consistency::Stale) } else { client };
        let mut range = Range::prefix(["", "", "{h}", "key1", "lo"][random.usize(0..5)]);
        range.max_bytes = [0, 0, 1, 300][random.usize(0..4)];
        let client = client.including_locks();
        let request = Changes { previous: random.bool(), ..Changes::of(&range, 0) };
        let options = WatchOptions::from(range);
        let options = if request.previous { options.previous() } else { options };
        let options = if random.bool() { options.progress(Duration::from_millis(700)) } else { options };
        let checker =
            Rc::new(Checker { monitor: cluster.watch().clone(), request, positions: RefCell::new(None) });
        let own = checker.clone();
        let task = spawn_local(async move {
            if let Err((rule, what)) = own.follow(&client, options, &mut random, &stopped).await {
                own.monitor.violation(rule, format!("watcher {number}: {what}"));
            }
        });
        Watcher { checker, task }
    }

    /// Waits until the watcher has all changes that are committed now.
    pub(super) async fn catch_up(&self, cluster: &Cluster, limit: Duration) -> Result<(), Broken> {
        let Checker { monitor, request, positions } = &*self.checker;
        let revision = |shard| (shard, monitor.oracle(|oracle| oracle.revision(shard)));
        let now: BTreeMap<ShardId, Revision> = cluster.shards().map(revision).collect();
        let has_all = |(shard, (after, part)): (&ShardId, &(Revision, Vec<Event>))| {
            let request = Changes { after: *after, ..request.clone() };
            monitor.oracle(|oracle| oracle.changes(*shard, &request, now[shard]).len()) <= part.len()
        };
        let deadline = Instant::now() + limit;
        while !positions.borrow().as_ref().is_some_and(|positions| positions.iter().all(has_all)) {
            if Instant::now() >= deadline {
                let what =
                    format!("a watcher of {request:?} is at {positions:?}, not at {now:?}, after {limit:?}");
                return Err((RULE, what));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Checker {
    /// Watches until something is wrong.
    async fn follow(
        &self,
        client: &Client,
        options: WatchOptions,
        random: &mut fastrand::Rng,
        stopped: &Cell<bool>,
    ) -> Result<(), Broken> {
        let mut resume: Option<Cursor> = None;
        loop {
            let from = |cursor| options.clone().after(cursor).allow_future();
            let mut watch = match client.watch(resume.clone().map_or_else(|| options.clone(), from)).await {
                Ok(watch) => watch,
                Err(ClerkError::Timeout { .. } | ClerkError::Unavailable(_)) => {
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
                Err(error) => return Err((RULE, format!("cannot watch: {error}"))),
            };
            if resume.is_none() {
                let start =
                    watch.cursor().revisions().map(|(shard, revision)| (shard, (revision, Vec::new())));
                self.positions.replace(Some(start.collect()));
            }
            resume = loop {
                let next = watch.next().await;
                match next.ok_or_else(|| (RULE, "the stream has ended without an error".to_owned()))? {
                    Ok(batch) => self.check(batch)?,
                    Err(ClerkError::Compacted { asked, oldest }) => {
                        self.check_compacted(watch.cursor(), asked, oldest)?;
                        self.positions.replace(None);
                        // Stale reads take turns among the replicas, so one that lags can cause this again and again.
                        // Without a pause, virtual time would never reach the moment at which it catches up.
                        sleep(Duration::from_millis(10)).await;
                        break None;
                    }
                    Err(error) => return Err((RULE, error.to_string())),
                }
                match random.u8(0..40) {
                    0 => {
                        let cursor = watch.cursor().to_string().parse::<Cursor>();
                        break Some(cursor.map_err(|error| (RULE, error.to_string()))?);
                    }
                    1 if !stopped.get() => sleep(Duration::from_millis(random.u64(0..4000))).await,
                    _ => {}
                }
            };
        }
    }

    fn check(&self, Batch { shard, events, upto, is_partial, .. }: Batch) -> Result<(), Broken> {
        let mut positions = self.positions.borrow_mut();
        let position = positions.as_mut().and_then(|all| all.get_mut(&shard));
        let (after, received) = position.ok_or_else(|| (RULE, "a foreign shard".to_owned()))?;
        let committed = self.monitor.oracle(|oracle| oracle.revision(shard));
        if upto < *after || upto > committed {
            let what = format!("{shard} goes from revision {after} to {upto}, and {committed} is committed");
            return Err((RULE, what));
        }
        received.extend(without_ttls(events));
        let request = Changes { after: *after, ..self.request.clone() };
        let mut expected =
            self.monitor.oracle(|oracle| oracle.changes(shard, &request, upto + u64::from(is_partial)));
        // An event that was read after a compaction at its revision has no previous record.
        let compacted = self.monitor.oracle(|oracle| oracle.compacted(shard));
        for (wanted, found) in expected.iter_mut().zip(received.iter()) {
            wanted.previous.take_if(|_| found.previous.is_none() && found.revision() <= compacted);
        }
        let whole = expected.partition_point(|event| event.revision() <= upto);
        if received.len() < whole || !expected.starts_with(received) {
            let what =
                format!("{shard} from revision {after} to {upto} has {received:?}, expected {expected:?}");
            return Err((RULE, what));
        }
        received.drain(..whole);
        *after = upto;
        Ok(())
    }

    fn check_compacted(&self, cursor: &Cursor, asked: Revision, oldest: Revision) -> Result<(), Broken> {
        let what = format!("revision {asked} is compacted, but a watcher at {cursor} needs an earlier one");
        let mut result = Err((RULE, what));
        // A poll that waits passes the revisions without events for it. The error does not name its shard.
        for (shard, after) in cursor.revisions().filter(|(_, after)| *after < asked) {
            let request = Changes { after, ..self.request.clone() };
            let received = self.positions.borrow().as_ref().map_or(0, |all| all[&shard].1.len());
            if self.monitor.oracle(|oracle| oracle.changes(shard, &request, asked - 1).len()) <= received {
                result = result
                    .or_else(|_| self.monitor.oracle(|oracle| oracle.check_compacted(shard, asked, oldest)));
            }
        }
        result
    }
}
