//! A simulated disk that injects the faults of real disks, reproducibly from a seed.
//!
//! Each file has two images: the page cache, and the content of the device. File names have two versions as well.
//! A power loss keeps a random subset of the unsynced 512-byte sectors and directory operations; a process crash keeps
//! the cache. A failed sync behaves as on ext4: it reports the error once, writes a random part of the data to the
//! device, and marks all pages as clean, so that the next sync reports success.

mod device;
mod image;

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;

use self::device::{DirectoryOp, File};
use self::image::SECTOR;
use super::disk::Disk;

/// The simulated disk. Share it with an `Arc` to keep its content across simulated restarts.
pub struct SimDisk {
    /// A panic in the code under test is part of the simulation. It cannot leave the state half-changed.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    rng: fastrand::Rng,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    unsynced: Vec<DirectoryOp>,
    files: BTreeMap<u64, File>,
    next_file: u64,
    used: u64,
    capacity: u64,
    calls: u64,
    planned: PlannedFaults,
    ignores_syncs: bool,
}

/// The faults that will hit the current process.
#[derive(Default)]
struct PlannedFaults {
    power_off_at: Option<u64>,
    stop_at_directory_sync: Option<u32>,
    fail_sync_in: Option<u32>,
    fail_write_in: Option<u32>,
}

impl SimDisk {
    /// Creates an empty disk with unlimited space. The same seed and the same calls produce the same faults.
    pub fn new(seed: u64) -> SimDisk {
        let rng = fastrand::Rng::with_seed(seed);
        SimDisk { state: Mutex::new(State { rng, capacity: u64::MAX, ..State::default() }) }
    }

    /// Deletes all files.
    pub fn format(&self) {
        let state = &mut *self.state.lock();
        state.planned = PlannedFaults::default();
        state.unsynced.clear();
        state.durable_names.clear();
        state.names.clear();
        state.files.clear();
        state.used = 0;
    }

    /// Simulates a power loss: every unsynced sector and directory operation is randomly kept or lost.
    pub fn power_loss(&self) {
        let state = &mut *self.state.lock();
        state.planned = PlannedFaults::default();
        let State { rng, durable_names, unsynced, files, names, .. } = state;
        for op in unsynced.drain(..) {
            if rng.bool() {
                op.apply(durable_names);
            }
        }
        names.clone_from(durable_names);
        for file in files.values_mut() {
            file.persist_some(rng);
            file.cache.clone_from(&file.durable);
            file.diverged = false;
        }
        files.retain(|id, _| names.values().any(|name| name == id));
        state.used = state.files.values().map(|file| file.cache.len() as u64).sum();
    }

    /// Simulates a crash of the process while the machine keeps running: the cache is kept.
    pub fn process_crash(&self) {
        self.state.lock().planned = PlannedFaults::default();
    }

    /// Makes all calls fail after the next `calls`, until [`SimDisk::power_loss`] or [`SimDisk::process_crash`].
    pub fn stop_after(&self, calls: u64) {
        let mut state = self.state.lock();
        state.planned.power_off_at = Some(state.calls + calls);
    }

    /// Like [`SimDisk::stop_after`], but stops at the `n`-th sync of the directory from now (0: the next), which fails.
    pub fn stop_at_directory_sync(&self, n: u32) {
        self.state.lock().planned.stop_at_directory_sync = Some(n);
    }

    /// Makes the `n`-th sync from now fail (0: the next).
    pub fn fail_sync_in(&self, n: u32) {
        self.state.lock().planned.fail_sync_in = Some(n);
    }

    /// Makes the `n`-th write from now fail after writing a random part (0: the next).
    pub fn fail_write_in(&self, n: u32) {
        self.state.lock().planned.fail_write_in = Some(n);
    }

    /// Limits the free space to `bytes`; `u64::MAX` removes the limit.
    pub fn limit_space(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.capacity = state.used.saturating_add(bytes);
    }

    /// Returns the size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used
    }

    /// Returns the names and lengths of all files, in ascending order.
    pub fn files(&self) -> Vec<(String, u64)> {
        let state = self.state.lock();
        let length = |id: &u64| state.files.get(id).map_or(0, |file| file.cache.len() as u64);
        state.names.iter().map(|(name, id)| (name.clone(), length(id))).collect()
    }

    /// Makes all later syncs succeed without effect, to check that tests detect an unreliable disk.
    pub fn lie_about_syncs(&self) {
        self.state.lock().ignores_syncs = true;
    }

    /// Flips one bit in the content of the device.
    ///
    /// # Panics
    /// If the file does not exist or is too short.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) {
        let mut state = self.state.lock();
        let offset = usize::try_from(offset).expect("an offset within a simulated file");
        let file = state.file(name).expect("a file of the simulated disk");
        file.cache.flip(offset, bit);
        // The end of a file that is being written may not have reached the device yet.
        if offset < file.durable.len() {
            file.durable.flip(offset, bit);
        }
    }
}

impl State {
    /// Counts a call, and fails it if the machine has stopped. Returns true if the machine stops during this call.
    fn enter(&mut self) -> io::Result<bool> {
        let now = self.calls;
        self.calls += 1;
        match self.planned.power_off_at {
            Some(at) if now > at => Err(stopped()),
            at => Ok(at == Some(now)),
        }
    }

    fn file(&mut self, name: &str) -> io::Result<&mut File> {
        let id = *self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.files.get_mut(&id).expect("every name has its file"))
    }

    /// Syncs a file with `persist`, unless a fault is due.
    fn sync(&mut self, name: &str, persist: fn(&mut File)) -> io::Result<()> {
        let stopping = self.enter()?;
        let failing = due(&mut self.planned.fail_sync_in);
        let id = *self.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        let file = self.files.get_mut(&id).expect("every name has its file");
        if stopping {
            return Err(stopped());
        }
        if failing {
            file.persist_some(&mut self.rng);
            file.diverged = true;
            return Err(io::Error::other("simulated sync error"));
        }
        if !self.ignores_syncs {
            persist(file);
        }
        Ok(())
    }

    /// Applies a directory operation, unless the machine stops just before it.
    fn directory(&mut self, op: DirectoryOp) -> io::Result<()> {
        let stopping = self.enter()?;
        if stopping && self.rng.bool() {
            return Err(stopped());
        }
        op.apply(&mut self.names);
        self.unsynced.push(op);
        if stopping { Err(stopped()) } else { Ok(()) }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the simulated machine has stopped")
}

fn due(countdown: &mut Option<u32>) -> bool {
    let before = countdown.take();
    *countdown = before.and_then(|calls| calls.checked_sub(1));
    before == Some(0)
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut state = self.state.lock();
        state.enter()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn is_in_place(&self, name: &str) -> io::Result<bool> {
        Ok(self.state.lock().names.contains_key(name))
    }

    fn size(&self, name: &str) -> io::Result<u64> {
        let mut state = self.state.lock();
        state.enter()?;
        Ok(state.file(name)?.cache.len() as u64)
    }

    fn create(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = state.next_file;
        state.next_file += 1;
        state.files.insert(id, File::default());
        state.directory(DirectoryOp::Name(name.to_owned(), id))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let length = state.file(name)?.cache.len() as u64;
        state.directory(DirectoryOp::Remove(name.to_owned()))?;
        state.used = state.used.saturating_sub(length);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let id = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        let replaced = if from == to { 0 } else { state.file(to).map_or(0, |file| file.cache.len() as u64) };
        state.directory(DirectoryOp::Name(to.to_owned(), id))?;
        state.used = state.used.saturating_sub(replaced);
        Ok(())
    }

    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        state.enter()?;
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let file = state.file(name)?;
        let before = file.cache.len() as u64;
        file.cache.resize(length);
        // Simplified: truncating is durable at once. Only files without needed data are truncated.
        file.durable.resize(file.durable.len().min(length));
        state.used = (state.used + length as u64).saturating_sub(before);
        Ok(())
    }

    fn write(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let stopping = state.enter()?;
        let failing = due(&mut state.planned.fail_write_in);
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let free = usize::try_from(state.capacity.saturating_sub(state.used)).unwrap_or(usize::MAX);
        let id = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        let file = state.files.get_mut(&id).expect("every name has its file");
        let before = file.cache.len();
        if stopping || failing {
            for (n, piece) in data.chunks(SECTOR).enumerate() {
                if state.rng.bool() && offset + n * SECTOR + piece.len() <= before {
                    file.put(offset + n * SECTOR, piece);
                }
            }
            return Err(if stopping { stopped() } else { io::Error::other("simulated write error") });
        }
        let fits = data.len().min((before + free.min(usize::MAX - before)).saturating_sub(offset));
        file.put(offset, &data[..fits]);
        state.used += file.cache.len().saturating_sub(before) as u64;
        if fits < data.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn read(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        state.enter()?;
        let file = state.file(name)?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        if file.cache.read(offset, buffer) { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        self.state.lock().sync(name, File::persist)
    }

    /// Persists only these data, like a direct write of a real disk: earlier unsynced writes can still be lost.
    fn write_durable(&self, name: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write(name, offset, data)?;
        self.state.lock().sync(name, File::persist_last_write)
    }

    fn sync_dir(&self) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let mut stopping = state.enter()?;
        if due(&mut state.planned.stop_at_directory_sync) {
            state.planned.power_off_at = Some(state.calls - 1);
            stopping = true;
        }
        if stopping {
            return Err(stopped());
        }
        for op in state.unsynced.drain(..) {
            op.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn available(&self) -> io::Result<u64> {
        let mut state = self.state.lock();
        state.enter()?;
        Ok(state.capacity.saturating_sub(state.used))
    }

    fn evict(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.enter()?;
        state.file(name)?.evict();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
