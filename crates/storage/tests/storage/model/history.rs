//! A random history: a log on a simulated disk that is opened, used and crashed several times.

use std::sync::Arc;

use quorate_logic::ids::{NodeId, ShardId};
use quorate_storage::{Disk, Log, LogOptions, ScrubCursor, SimDisk, StorageError};

use super::Model;

/// Event counts over many histories.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub appends: u64,
    pub batches: u64,
    pub power_losses: u64,
    pub process_crashes: u64,
    pub refused: u64,
    pub torn: u64,
    pub released: u64,
}

impl Totals {
    pub fn add(&mut self, more: Totals) {
        self.appends += more.appends;
        self.batches += more.batches;
        self.power_losses += more.power_losses;
        self.process_crashes += more.process_crashes;
        self.refused += more.refused;
        self.torn += more.torn;
        self.released += more.released;
    }
}

struct World {
    rng: fastrand::Rng,
    disk: Arc<SimDisk>,
    options: LogOptions,
    shards: u32,
    /// The acknowledged state.
    model: Model,
    totals: Totals,
}

/// Runs the history of a seed, after `prepare` has changed its disk. Returns a description of the first violation, if
/// any.
pub fn run(seed: u64, prepare: impl FnOnce(&SimDisk)) -> Result<Totals, String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let options = LogOptions {
        segment_bytes: rng.u64(2..9) * 2048,
        block: 512,
        keep_segments: rng.usize(1..4),
        spares: rng.usize(1..3),
        relocate_bytes: rng.u64(500..4000),
        seed: rng.u64(..),
        ..LogOptions::new(NodeId(1))
    };
    let disk = Arc::new(SimDisk::new(rng.u64(..)));
    prepare(&disk);
    let shards = rng.u32(1..6);
    let mut world = World { rng, disk, options, shards, model: Model::default(), totals: Totals::default() };
    let mut in_progress = None;
    for _ in 0..world.rng.u32(2..7) {
        let mut log = world.open(in_progress.take())?;
        in_progress = world.use_log(&mut log)?;
        drop(log);
        world.crash();
    }
    world.open(in_progress)?;
    // Segments are numbered from 1, and released from the lowest.
    let lowest =
        world.disk.files().into_iter().find_map(|(name, _)| name.strip_suffix(".wal").map(str::to_owned));
    let lowest = u64::from_str_radix(&lowest.expect("an open log has a segment"), 16).expect("a number");
    world.totals.released = lowest - 1;
    Ok(world.totals)
}

impl World {
    /// Opens the log, retrying after injected faults, and compares its contents with the model. `in_progress` is the
    /// state after the last call, which the crash interrupted.
    fn open(&mut self, in_progress: Option<Model>) -> Result<Log, String> {
        loop {
            let stopping = self.rng.u8(0..4) == 0;
            if stopping {
                if self.rng.bool() {
                    self.disk.stop_after(self.rng.u64(0..40));
                } else {
                    self.disk.stop_at_directory_sync(self.rng.u32(0..2));
                }
            }
            let opened = Log::open(Arc::clone(&self.disk) as Arc<dyn Disk>, self.options.clone());
            match opened {
                Ok((log, recovered)) => {
                    self.totals.torn += recovered.notes.len() as u64;
                    let recovered = Model::of(recovered.shards);
                    if recovered != self.model && in_progress.as_ref() != Some(&recovered) {
                        return Err(format!(
                            "recovered {recovered:?}, acknowledged {:?}, in progress {in_progress:?}",
                            self.model
                        ));
                    }
                    self.model = recovered;
                    self.disk.process_crash();
                    return Ok(log);
                }
                Err(StorageError::Failed { .. }) if stopping => self.crash(),
                Err(error) => return Err(format!("cannot open the log: {error}")),
            }
        }
    }

    fn crash(&mut self) {
        if self.rng.u8(0..3) > 0 {
            self.disk.power_loss();
            self.totals.power_losses += 1;
        } else {
            self.disk.process_crash();
            self.totals.process_crashes += 1;
        }
    }

    /// Appends random batches until a fault or a random limit. Returns the state after the failed call.
    fn use_log(&mut self, log: &mut Log) -> Result<Option<Model>, String> {
        self.plan_fault();
        let mut cursor = ScrubCursor::default();
        for _ in 0..self.rng.u32(1..120) {
            let mut next = self.model.clone();
            let mut batches = Vec::new();
            for _ in 0..self.rng.u8(1..5) {
                let shard = ShardId(self.rng.u32(0..self.shards));
                let batch = next.random_batch(shard, &mut self.rng);
                next.apply(&batch);
                batches.push(batch);
            }
            match log.append(&batches) {
                Ok(()) => {
                    self.totals.appends += 1;
                    self.totals.batches += batches.len() as u64;
                    self.model = next;
                }
                Err(StorageError::Full { .. }) => self.totals.refused += 1,
                Err(error) if error.is_fatal() => return Ok(Some(next)),
                Err(error) => return Err(format!("append: {error}")),
            }
            if self.rng.u8(0..8) == 0 {
                cursor = log.scrub(cursor).ok().flatten().unwrap_or_default();
                if let Some(damage) = log.inspect().ok().and_then(|found| found.damage) {
                    return Err(format!("the scrub finds damage that is not there: {damage}"));
                }
            }
            if self.rng.u8(0..40) == 0 {
                self.check_reload(log)?;
            }
            if log.maintain().is_err() || (self.rng.u8(0..10) == 0 && log.seal().is_err()) {
                return Ok(None);
            }
        }
        Ok(None)
    }

    fn plan_fault(&mut self) {
        match self.rng.u8(0..9) {
            0 | 1 => self.disk.stop_after(self.rng.u64(0..300)),
            2 => self.disk.fail_sync_in(self.rng.u32(0..100)),
            3 => self.disk.fail_write_in(self.rng.u32(0..100)),
            // Appends after the next start rely on names that opening the log has synced.
            4 => {
                let syncs = if self.rng.bool() { 0 } else { self.rng.u32(0..10) };
                self.disk.stop_at_directory_sync(syncs);
            }
            5 => self.disk.limit_space(self.rng.u64(0..40_000)),
            _ => self.disk.limit_space(u64::MAX),
        }
    }

    fn check_reload(&mut self, log: &Log) -> Result<(), String> {
        let shard = ShardId(self.rng.u32(0..self.shards));
        match log.reload(shard) {
            Ok(found) if found == self.model.0.get(&shard).cloned().unwrap_or_default() => Ok(()),
            Ok(found) => {
                Err(format!("reloaded {found:?} of {shard}, acknowledged {:?}", self.model.0.get(&shard)))
            }
            Err(StorageError::Failed { .. }) => Ok(()),
            Err(error) => Err(format!("reload: {error}")),
        }
    }
}
