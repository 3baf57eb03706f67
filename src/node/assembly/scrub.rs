//! The scrub: checks every few seconds that the files of the node exist, and rereads them slowly at longer intervals.
//!
//! It writes the small files again itself. Damaged segments and snapshots are only marked: the log and the replicas
//! replace them from memory, and the scrub reports when they are done.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_supervision::{Child, FutureActor};
use futures_util::future::join3;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::old_files::free_when_needed;
use super::shared::Shared;
use crate::actors::common::background::Background;
use crate::actors::common::clock::WallClock;
use crate::node::exit::{DAMAGED, INTERNAL};
use crate::node::platform::environment::{Environment, NodeFiles};
use crate::node::platform::metadata::{Depth, Metadata};
use crate::storage::{Done, Inspection, ScrubCursor, SnapshotMark, StorageError};

const MAP_FILE: &str = "cluster-map";

/// How often the presence of the files is checked. Each check wakes up to three threads of an idle node.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while something is missing or being repaired.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after each 256 KiB that were read, which is a step in the log. It allows 16 MiB per second.
const STEP_PAUSE: Duration = Duration::from_millis(16);
const STEP_BYTES: f64 = 256.0 * 1024.0;

/// How long a repair may take, besides the time to write snapshots of all stores at [`SLOW_BYTES_PER_S`].
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const SLOW_BYTES_PER_S: u64 = 1 << 20;

struct Scrub {
    shared: Arc<Shared>,
    files: Arc<dyn NodeFiles>,
    /// `None` in a simulation.
    metadata: Option<Metadata>,
    /// The thread that writes the cluster map.
    map_thread: Background,
    wall_clock: WallClock,
    findings: Mutex<Findings>,
}

/// The damage so far. It outlives a restart of the actor.
#[derive(Default)]
struct Findings {
    /// The last [`Inspection::found`].
    of_log: u64,
    /// The small files that could not be written again, and why.
    unwritten: BTreeMap<&'static str, String>,
    /// The number of findings since all files were last intact, and the time of the first.
    open: Option<(u64, Instant)>,
}

/// Returns the actor. It must start after the replicas have loaded their snapshots.
pub(super) fn child(
    environment: &dyn Environment,
    shared: &Arc<Shared>,
    files: Arc<dyn NodeFiles>,
    map_thread: Background,
) -> Child<FutureActor> {
    let scrub = Arc::new(Scrub {
        shared: shared.clone(),
        metadata: files.directory().map(Metadata::read),
        files,
        map_thread,
        wall_clock: environment.wall_clock(),
        findings: Mutex::default(),
    });
    Child::new("scrub", move |_| FutureActor::new(scrub.clone().run())).unlimited_restarts()
}

async fn ask_log<T: Send + 'static>(request: impl FnOnce(Done<T>)) -> Result<T, StorageError> {
    let (reply, answer) = oneshot::channel();
    request(Box::new(move |result| drop(reply.send(result))));
    answer.await.unwrap_or(Err(StorageError::Stopped))
}

impl Scrub {
    async fn run(self: Arc<Self>) {
        let old_files = free_when_needed(self.shared.clone(), self.files.clone());
        join3(self.watch(), self.reread_regularly(), old_files).await;
    }

    /// Whether the node has left its cluster. Its files are then deleted, by itself or by its operator.
    fn is_removed(&self) -> bool {
        self.shared.router.map().is_some_and(|map| map.is_removed(self.shared.node))
    }

    async fn watch(self: &Arc<Self>) {
        let mut was_gone = false;
        loop {
            let is_suspect = was_gone || self.findings.lock().open.is_some();
            sleep(if is_suspect { RECHECK_INTERVAL } else { CHECK_INTERVAL }).await;
            if self.is_removed() {
                continue;
            }
            let is_gone = !self.check_directory(Depth::Presence).await;
            // kubeadm deletes the directory of a member that may not know yet of its removal.
            if let Some(metadata) = &self.metadata
                && is_gone
                && was_gone
            {
                let text = format!(
                    "the data directory {} or its file `lock` was deleted or replaced; the node stops, because its \
                     writes would be lost. If the directory was moved, put it back before the next start",
                    metadata.dir.path().display()
                );
                self.shared.fail(INTERNAL, text);
            }
            was_gone = is_gone;
            if !is_gone && let Err(error) = self.check_storage().await {
                tracing::debug!(%error, "cannot check the files; will retry");
            }
        }
    }

    async fn reread_regularly(self: &Arc<Self>) {
        let interval = Duration::from_millis(self.shared.config.scrub.interval_ms);
        if interval.is_zero() {
            return;
        }
        loop {
            sleep(interval).await;
            if self.is_removed() || !self.check_directory(Depth::Contents).await {
                continue;
            }
            match self.reread().await {
                Ok(()) => self.shared.router.update_integrity(|integrity| {
                    integrity.scrubs += 1;
                    integrity.last_scrub_unix_ms = Some((self.wall_clock)());
                }),
                Err(error) => tracing::warn!(%error, "the scrub is incomplete"),
            }
        }
    }

    async fn reread(&self) -> Result<(), StorageError> {
        let mut cursor = ScrubCursor::default();
        while let Some(next) = ask_log(|done| self.shared.storage.wal.scrub(cursor, done)).await? {
            cursor = next;
            sleep(STEP_PAUSE).await;
        }
        for mark in self.inspect().await?.snapshots {
            if self.shared.storage.snapshots.damage(&mark).is_none()
                && let Err(error) = self.reread_snapshot(mark.clone()).await
            {
                self.confirm(&mark, error).await?;
            }
        }
        self.check_storage().await
    }

    async fn reread_snapshot(&self, mark: SnapshotMark) -> Result<(), StorageError> {
        let store = self.shared.storage.snapshots.clone();
        let reader = Arc::new(self.on_disk(move || store.reread(&mark)).await??);
        for number in 0..reader.chunk_count() {
            let reader = reader.clone();
            let bytes = self.on_disk(move || reader.chunk(number).map(|chunk| chunk.len())).await??;
            sleep(STEP_PAUSE.mul_f64(bytes as f64 / STEP_BYTES)).await;
        }
        Ok(())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        self.shared.disk_watch.ask(job).await.map_err(|_| StorageError::Stopped)
    }

    async fn inspect(&self) -> Result<Inspection, StorageError> {
        ask_log(|done| self.shared.storage.wal.inspect(done)).await
    }

    /// Marks a snapshot that could not be read as damaged, if the log still names it. Any other may have been deleted.
    async fn confirm(&self, mark: &SnapshotMark, error: StorageError) -> Result<(), StorageError> {
        if !matches!(error, StorageError::Damaged { .. } | StorageError::Gone { .. }) {
            return Err(error);
        }
        let store = &self.shared.storage.snapshots;
        if self.inspect().await?.snapshots.contains(mark) && store.damage(mark).is_none() {
            tracing::warn!("{}; replacing the snapshot", error.finding());
            store.note_damage(mark, error);
            self.count(1);
        }
        Ok(())
    }

    /// Checks that the segments and the snapshots exist, and reports all damage that remains.
    async fn check_storage(&self) -> Result<(), StorageError> {
        let Inspection { damage, found, snapshots } = self.inspect().await?;
        let known = std::mem::replace(&mut self.findings.lock().of_log, found);
        self.count(found.saturating_sub(known));
        let store = self.shared.storage.snapshots.clone();
        let unmarked: Vec<_> =
            snapshots.iter().filter(|mark| store.damage(mark).is_none()).cloned().collect();
        if !unmarked.is_empty() {
            let missing = move |mark| store.check_presence(&mark).err().map(|error| (mark, error));
            let missing: Vec<_> =
                self.on_disk(move || unmarked.into_iter().filter_map(missing).collect()).await?;
            for (mark, error) in missing {
                self.confirm(&mark, error).await?;
            }
        }
        let store = &self.shared.storage.snapshots;
        let damage = damage.or_else(|| snapshots.iter().find_map(|mark| store.damage(mark)));
        let unwritten = self.findings.lock().unwritten.values().next().cloned();
        self.report(damage.map(|error| error.finding()).or(unwritten));
        Ok(())
    }

    /// Repairs the small files. Returns false if the whole directory is gone.
    async fn check_directory(self: &Arc<Self>, depth: Depth) -> bool {
        let scrub = self.clone();
        let check = move || {
            let is_there = !scrub.metadata.as_ref().is_some_and(Metadata::is_gone);
            if is_there {
                scrub.repair_small_files(depth);
            }
            is_there
        };
        self.map_thread.ask(check).await.unwrap_or(true)
    }

    fn repair_small_files(&self, depth: Depth) {
        let known = self.findings.lock().unwritten.clone();
        let depth = if known.is_empty() { depth } else { Depth::Contents };
        let repaired = self.metadata.iter().flat_map(|metadata| metadata.repair(depth));
        let mut failures: Vec<_> =
            repaired.map(|(name, result)| (name, result.err().map(|it| it.to_string()))).collect();
        let router = &self.shared.router;
        if let Some(map) = router.map()
            && router.saved_map() > 0
            && self.is_map_damaged(depth)
        {
            let written = self.files.write_map_and_catalog(&map, &router.catalog());
            failures.push((MAP_FILE, written.err().map(|failure| failure.message)));
        }
        let mut unwritten = BTreeMap::new();
        let mut new = 0;
        for (name, failure) in failures {
            if !known.contains_key(name) {
                tracing::warn!("{name} is damaged or missing; writing it again");
                new += 1;
            }
            unwritten.extend(
                failure.map(|why| (name, format!("{name} is damaged, and cannot be written: {why}"))),
            );
        }
        self.findings.lock().unwritten = unwritten;
        self.count(new);
    }

    fn is_map_damaged(&self, depth: Depth) -> bool {
        let is_invalid = || match self.files.read_catalog().and_then(|_| self.files.read_map()) {
            Ok(map) => map.is_none_or(|map| map.number < self.shared.router.saved_map()),
            Err(failure) => failure.code == DAMAGED,
        };
        let is_unreadable =
            self.metadata.as_ref().is_some_and(|metadata| metadata.is_damaged(MAP_FILE, depth));
        is_unreadable || (depth == Depth::Contents && is_invalid())
    }

    fn count(&self, found: u64) {
        if found > 0 {
            self.findings.lock().open.get_or_insert((0, Instant::now())).0 += found;
            self.shared.router.update_integrity(|integrity| integrity.damage_found += found);
        }
    }

    fn report(&self, damage: Option<String>) {
        let mut findings = self.findings.lock();
        if damage.is_some() {
            // A check that began before the finding may have reported its repair.
            findings.open.get_or_insert((0, Instant::now()));
        }
        let Some((count, since)) = findings.open else { return };
        let mut repairs = 0;
        match &damage {
            None => {
                tracing::info!(files = count, "damage repaired");
                findings.open = None;
                repairs = count;
            }
            Some(damage) if self.should_give_up(since.elapsed()) => {
                let text = format!(
                    "{damage}. The node cannot repair this while it runs; check the disk, and start it again"
                );
                self.shared.fail(INTERNAL, text);
            }
            Some(_) => {}
        }
        self.shared.router.update_integrity(|integrity| {
            integrity.damage = damage;
            integrity.repairs += repairs;
        });
    }

    /// Whether a restart is the better way. Unless other nodes can refill this one, its memory is the only good copy.
    fn should_give_up(&self, tried: Duration) -> bool {
        let Shared { config, router, resident, node, .. } = &*self.shared;
        let limit = config.storage.snapshot_rate_bytes_per_s;
        let rate = if limit == 0 { SLOW_BYTES_PER_S } else { limit.min(SLOW_BYTES_PER_S) };
        let writing = Duration::from_secs(resident.load(Ordering::Relaxed) / rate);
        let is_peer =
            |other| other != *node && router.outbound(other).is_some_and(|link| link.is_connected());
        let can_be_refilled = router.map().is_some_and(|map| {
            let mut own = map.groups.values().filter(|group| group.nodes.contains(node));
            own.all(|group| {
                group.nodes.iter().filter(|other| is_peer(**other)).count() > group.nodes.len() / 2
            })
        });
        tried > REPAIR_TIMEOUT + writing && can_be_refilled
    }
}
