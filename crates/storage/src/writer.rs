//! The thread that writes the log, and the one that prepares spare segments.
//!
//! The log thread writes everything that is queued as one frame and then completes all of it. So frames grow as the
//! disk slows down. Completions are called on the log thread in the order of submission, so they must be short: send
//! a message, nothing more. `stepped` runs the same code without threads.

mod stepped;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::batch::{Batch, Load, Recovered, RecoveredShard};
use super::collect::ReadRange;
use super::disk::Disk;
use super::error::StorageError;
use super::log::{Log, LogOptions, Reserve};
use super::scrub::{Inspection, ScrubCursor};
use super::segment::{FileTask, pause_after_step};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_logic::ids::{Index, ShardId};
use quorate_logic::raft::entry::{Entry, Payload};

pub use self::stepped::{Completed, SteppedLog};

/// Called on the log thread with the result of a request.
pub type Done<T> = Box<dyn FnOnce(Result<T, StorageError>) + Send>;
/// Called at most once, on the log thread, when storage has failed and the process must end.
pub type Fatal = Box<dyn FnOnce(StorageError) + Send>;

/// Target size of a frame in bytes. Larger frames do not increase the throughput.
const FRAME_TARGET: usize = 4 << 20;

/// The time without a new frame after which the log is sealed.
#[doc(hidden)]
pub const SEAL_DELAY: Duration = Duration::from_secs(1);

#[expect(clippy::large_enum_variant, reason = "nearly every item is a batch")]
enum Item {
    Append(Batch, Done<()>),
    Reload(ShardId, Done<RecoveredShard>),
    Read(ReadRange, Done<Vec<Entry>>),
    Finished(FileTask, Result<(), StorageError>),
    Resize(u64),
    Seal,
    Inspect(Done<Inspection>),
    Scrub(ScrubCursor, Done<Option<ScrubCursor>>),
}

#[derive(Default)]
struct Queue {
    items: Vec<Item>,
    /// Whether the log thread was woken for these items.
    is_announced: bool,
    closing: bool,
    stopped: bool,
    /// The task that waits for work if there is no thread.
    waker: Option<Waker>,
}

#[derive(Default)]
struct Shared {
    /// No code that can panic runs while the lock is held.
    queue: Mutex<Queue>,
    filled: Condvar,
    full: AtomicBool,
    disk_bytes: AtomicU64,
    room_in_files: AtomicU64,
    /// The sequence number of the next frame, now and when the log was opened.
    next_frame: AtomicU64,
    first_frame: std::sync::OnceLock<u64>,
    /// The size of all entries that were submitted since the log was opened.
    entry_bytes: AtomicU64,
    /// About how much of the files the frames have taken since then.
    used_bytes: AtomicU64,
    /// The size that files should have. At first it is that of the last segment.
    file_bytes: AtomicU64,
    lacks_space: AtomicBool,
    is_mostly_live: AtomicBool,
    pinning: Mutex<Vec<ShardId>>,
    stranded: Mutex<Vec<ShardId>>,
}

impl Shared {
    /// Shows the current figures of the log to the handles.
    fn publish(&self, log: &Log) {
        self.disk_bytes.store(log.disk_bytes(), Ordering::Relaxed);
        self.room_in_files.store(log.room_in_files(), Ordering::Relaxed);
        self.next_frame.store(log.seq, Ordering::Relaxed);
        self.first_frame.get_or_init(|| log.seq);
        self.lacks_space.store(log.spares.disk_is_full, Ordering::Relaxed);
        self.is_mostly_live.store(log.is_mostly_live(), Ordering::Relaxed);
        *self.pinning.lock() = log.shards_pinning_segments().to_vec();
        *self.stranded.lock() = log.stranded.keys().copied().collect();
    }

    /// Queues an item. If the log has stopped, refuses it and returns false.
    fn push(&self, item: Item) -> bool {
        self.push_quietly(item).map(|queue| self.announce(queue)).is_some()
    }

    /// Like [`push`](Self::push), but does not wake the log thread. Returns the queue unless the log has stopped.
    fn push_quietly(&self, item: Item) -> Option<MutexGuard<'_, Queue>> {
        let mut queue = self.queue.lock();
        if queue.stopped || queue.closing && !matches!(item, Item::Finished(..)) {
            drop(queue);
            refuse(item);
            return None;
        }
        queue.is_announced &= !queue.items.is_empty();
        queue.items.push(item);
        Some(queue)
    }

    /// Wakes the log thread, unless it has taken the items or knows of them.
    fn announce(&self, mut queue: MutexGuard<'_, Queue>) {
        if queue.items.is_empty() || std::mem::replace(&mut queue.is_announced, true) {
            return;
        }
        let waker = queue.waker.take();
        drop(queue);
        self.filled.notify_one();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Owns the log threads. Dropping it writes everything that is queued, seals the log, and joins the threads.
pub struct LogWriter {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl LogWriter {
    /// Opens the log and starts its threads. `fatal` is called at most once; the process must then restart to recover
    /// the state on disk.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn start(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        fatal: Fatal,
    ) -> Result<(LogWriter, WalHandle, Recovered), StorageError> {
        LogWriter::start_with(disk, options, Load::AllEntries, fatal)
    }

    /// Like [`LogWriter::start`], with a choice of the entries to return. It also applies to [`WalHandle::reload`].
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn start_with(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        load: Load,
        fatal: Fatal,
    ) -> Result<(LogWriter, WalHandle, Recovered), StorageError> {
        let (writer, receiver, recovered) = Writer::open(Arc::clone(&disk), options, load, fatal)?;
        let shared = Arc::clone(&writer.shared);
        let back = Arc::clone(&shared);
        let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(body).map_err(|error| StorageError::failed("start", name, &error))
        };
        let threads = vec![
            spawn("wal", Box::new(move || writer.run()))?,
            spawn("wal-spares", Box::new(move || run_file_tasks(&*disk, &receiver, &back)))?,
        ];
        let handle = WalHandle { shared: Arc::clone(&shared) };
        Ok((LogWriter { shared, threads }, handle, recovered))
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.shared.queue.lock().closing = true;
        self.shared.filled.notify_one();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a log thread panicked");
            }
        }
    }
}

/// Wakes the log thread when it is dropped.
#[doc(hidden)]
#[must_use = "dropping it wakes the log thread at once"]
pub struct DeferredWake(Arc<Shared>);

impl Drop for DeferredWake {
    fn drop(&mut self) {
        self.0.announce(self.0.queue.lock());
    }
}

/// Submits work to the log thread.
#[derive(Clone)]
pub struct WalHandle {
    shared: Arc<Shared>,
}

impl WalHandle {
    /// Queues a batch. `done` is called when the batch is durable, after the completions of all earlier batches.
    ///
    /// If the disk is full, `done` gets [`StorageError::Full`]. All later batches of the shard are refused too, because
    /// they build on this one, until the shard calls [`WalHandle::reload`] and continues from the result.
    /// If the log has stopped, `done` is called immediately, on this thread, with [`StorageError::Stopped`].
    pub fn submit(&self, batch: Batch, done: Done<()>) {
        self.count_entries(&batch);
        self.shared.push(Item::Append(batch, done));
    }

    /// Like [`submit`](Self::submit), but an idle log thread sleeps on until the result is dropped, so that the batches
    /// which follow share the frame. Any other request may wake it earlier.
    #[doc(hidden)]
    pub fn submit_deferred(&self, batch: Batch, done: Done<()>) -> DeferredWake {
        self.count_entries(&batch);
        drop(self.shared.push_quietly(Item::Append(batch, done)));
        DeferredWake(Arc::clone(&self.shared))
    }

    fn count_entries(&self, batch: &Batch) {
        let bytes: usize = batch.entries.iter().map(Entry::cost).sum();
        self.shared.entry_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Queues a read of a shard's state from the files, after everything submitted before. A restarted shard begins
    /// with this.
    pub fn reload(&self, shard: ShardId, done: Done<RecoveredShard>) {
        self.shared.push(Item::Reload(shard, done));
    }

    /// Reads entries of a shard from the files, from `first` on, up to `max_bytes` but at least one. Queued writes
    /// complete first. `done` gets no entries if the log does not contain `first`.
    pub fn read(&self, shard: ShardId, first: Index, max_bytes: usize, done: Done<Vec<Entry>>) {
        self.shared.push(Item::Read(ReadRange { shard, first, max_bytes }, done));
    }

    /// Queues [`Log::inspect`].
    #[doc(hidden)]
    pub fn inspect(&self, done: Done<Inspection>) {
        self.shared.push(Item::Inspect(done));
    }

    /// Queues [`Log::scrub`].
    #[doc(hidden)]
    pub fn scrub(&self, cursor: ScrubCursor, done: Done<Option<ScrubCursor>>) {
        self.shared.push(Item::Scrub(cursor, done));
    }

    /// Returns whether a damaged segment cannot be released until this shard takes a snapshot and compacts its log.
    #[doc(hidden)]
    pub fn is_stranded(&self, shard: ShardId) -> bool {
        self.shared.stranded.lock().contains(&shard)
    }

    /// Returns whether the last frame was refused because the disk is full.
    pub fn is_full(&self) -> bool {
        self.shared.full.load(Ordering::Relaxed)
    }

    /// Returns whether the log has found no space for another file. It looks again at each new segment, and at
    /// [`resize`](Self::resize).
    #[doc(hidden)]
    pub fn lacks_space(&self) -> bool {
        self.shared.lacks_space.load(Ordering::Relaxed)
    }

    /// Returns the size of the log on disk in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the entries that all shards have submitted since the log was opened, in bytes.
    #[doc(hidden)]
    pub fn entry_bytes(&self) -> u64 {
        self.shared.entry_bytes.load(Ordering::Relaxed)
    }

    /// Returns about how much of the files the writes have taken since the log was opened, in bytes.
    #[doc(hidden)]
    pub fn used_bytes(&self) -> u64 {
        self.shared.used_bytes.load(Ordering::Relaxed)
    }

    /// Lets the files grow or shrink to a size, but not below [`LogOptions::segment_bytes`].
    #[doc(hidden)]
    pub fn resize(&self, bytes: u64) {
        self.shared.file_bytes.store(bytes, Ordering::Relaxed);
        self.shared.push(Item::Resize(bytes));
    }

    /// Returns the last size of [`resize`](Self::resize), or before that the size of the last segment.
    #[doc(hidden)]
    pub fn file_bytes(&self) -> u64 {
        self.shared.file_bytes.load(Ordering::Relaxed)
    }

    /// Returns the sequence number of the next frame. All earlier frames are durable.
    #[doc(hidden)]
    pub fn next_frame(&self) -> u64 {
        self.shared.next_frame.load(Ordering::Relaxed)
    }

    /// Returns what [`next_frame`](Self::next_frame) was when the log was opened.
    #[doc(hidden)]
    pub fn first_frame(&self) -> u64 {
        *self.shared.first_frame.get().expect("a log publishes its figures when it is opened")
    }

    /// Returns how many bytes of requests fit into the existing files. A full disk allows no more.
    pub fn room_in_files(&self) -> u64 {
        self.shared.room_in_files.load(Ordering::Relaxed)
    }

    /// Returns whether old segments cannot be released until this shard takes a snapshot. If most entries are live,
    /// that does not matter before the log has `too_much` bytes.
    pub fn waits_for_snapshot(&self, shard: ShardId, too_much: u64) -> bool {
        let is_too_long =
            !self.shared.is_mostly_live.load(Ordering::Relaxed) || self.disk_bytes() >= too_much;
        is_too_long && self.shared.pinning.lock().contains(&shard)
    }
}

/// Runs slow work that does not touch live segments.
fn run_file_tasks(disk: &dyn Disk, file_tasks: &mpsc::Receiver<FileTask>, back: &Shared) {
    for task in file_tasks {
        let used = || back.used_bytes.load(Ordering::Relaxed);
        let before = used();
        let result = task.run_paced(disk, &|filled, took| {
            if !back.queue.lock().closing {
                std::thread::sleep(pause_after_step(filled, used() - before, took));
            }
        });
        if !back.push(Item::Finished(task, result)) {
            return;
        }
    }
}

/// The frame being built.
#[derive(Default)]
struct Work {
    batches: Vec<Batch>,
    done: Vec<Done<()>>,
    bytes: usize,
    /// Shards with a refused batch. Their later batches are refused until they reload.
    refused: BTreeSet<ShardId>,
}

struct Writer {
    log: Log,
    shared: Arc<Shared>,
    file_tasks: mpsc::Sender<FileTask>,
    fatal: Option<Fatal>,
    work: Work,
    /// Completions to deliver later; `None`: call them immediately.
    later: Option<Vec<Completion>>,
}

/// Reports the result of a batch or a read to its caller.
type Completion = Box<dyn FnOnce() + Send>;

impl Writer {
    fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        load: Load,
        fatal: Fatal,
    ) -> Result<(Writer, mpsc::Receiver<FileTask>, Recovered), StorageError> {
        let (log, recovered) = Log::open_with(disk, options, load)?;
        let file_bytes = AtomicU64::new(log.segments.back().expect("an open log has a segment").bytes);
        let shared = Arc::new(Shared { file_bytes, ..Shared::default() });
        shared.publish(&log);
        let (file_tasks, receiver) = mpsc::channel();
        let writer =
            Writer { log, shared, file_tasks, fatal: Some(fatal), work: Work::default(), later: None };
        Ok((writer, receiver, recovered))
    }

    fn complete(&mut self, completion: impl FnOnce() + Send + 'static) {
        match &mut self.later {
            None => completion(),
            Some(later) => later.push(Box::new(completion)),
        }
    }

    fn run(mut self) {
        let mut items = Vec::new();
        let mut seq = self.log.seq;
        let mut seal_at = Instant::now() + SEAL_DELAY;
        while self.process(items) {
            if seq != self.log.seq {
                seq = self.log.seq;
                seal_at = Instant::now() + SEAL_DELAY;
            }
            items = self.next(self.log.lacks_seal().then_some(seal_at));
            match items[..] {
                [] => break,
                // A full disk may refuse the seal.
                [Item::Seal] => seal_at = Instant::now() + SEAL_DELAY,
                _ => {}
            }
        }
        self.seal();
    }

    /// Seals the log, unless it has stopped.
    fn seal(&mut self) {
        if self.fatal.is_some()
            && let Err(error) = self.log.seal()
        {
            self.stop(error);
        }
    }

    /// Waits for work. Returns none when the log is closed and the queue is empty.
    fn next(&self, seal_at: Option<Instant>) -> Vec<Item> {
        let mut queue = self.shared.queue.lock();
        while queue.items.is_empty() && !queue.closing {
            match seal_at {
                Some(at) if Instant::now() >= at => return vec![Item::Seal],
                Some(at) => _ = self.shared.filled.wait_until(&mut queue, at),
                None => self.shared.filled.wait(&mut queue),
            }
        }
        std::mem::take(&mut queue.items)
    }

    /// Processes items in order, and maintains the log. After an error, stops the log, refuses the remaining items and
    /// returns false.
    fn process(&mut self, items: Vec<Item>) -> bool {
        let mut rest = items.into_iter();
        let Err(error) = self.process_each(&mut rest) else { return true };
        self.stop(error);
        rest.for_each(refuse);
        false
    }

    fn process_each(&mut self, items: &mut std::vec::IntoIter<Item>) -> Result<(), StorageError> {
        let mut reads = Vec::new();
        for item in items {
            match item {
                Item::Append(batch, done) => {
                    let cost = batch.cost();
                    if self.work.bytes > 0 && self.work.bytes + cost > FRAME_TARGET {
                        self.flush()?;
                    }
                    self.add(batch, cost, done);
                }
                Item::Reload(shard, done) => {
                    // The shard continues from the result, so that must include all batches that it submitted before.
                    self.flush()?;
                    self.work.refused.remove(&shard);
                    let result = self.log.reload(shard);
                    let failure = result.as_ref().err().cloned();
                    self.complete(move || done(result));
                    failure.map_or(Ok(()), Err)?;
                }
                Item::Read(read, done) => reads.push((read, done)),
                Item::Finished(task, result) => self.log.finish(task, result)?,
                Item::Resize(bytes) => self.log.resize(bytes)?,
                Item::Seal => self.log.seal()?,
                Item::Inspect(done) => {
                    let result = self.log.inspect();
                    self.complete(move || done(result));
                }
                Item::Scrub(cursor, done) => {
                    self.flush()?;
                    let result = self.log.scrub(cursor);
                    self.complete(move || done(result));
                }
            }
        }
        self.flush()?;
        if !reads.is_empty() {
            self.read(reads)?;
        }
        self.maintain()
    }

    /// Answers some of the reads, and queues the others again. So writes that arrive in the meantime do not wait for
    /// all of them.
    fn read(&mut self, reads: Vec<(ReadRange, Done<Vec<Entry>>)>) -> Result<(), StorageError> {
        let ranges: Vec<ReadRange> = reads.iter().map(|(range, _)| *range).collect();
        let mut found = self.log.read(&ranges);
        for (at, (range, done)) in reads.into_iter().enumerate() {
            let answer = match &mut found {
                Ok(found) => found[at].take().map(Ok),
                Err(error) => Some(Err(error.clone())),
            };
            match answer {
                Some(result) => self.complete(move || done(result)),
                // Not refused while the log is being closed.
                None => self.shared.queue.lock().items.push(Item::Read(range, done)),
            }
        }
        found.map(drop)
    }

    fn add(&mut self, batch: Batch, cost: usize, done: Done<()>) {
        if self.work.refused.contains(&batch.shard) {
            // This cannot overtake an earlier batch of the shard: a refused shard has none in the current frame.
            let full = StorageError::Full { file: "the log".to_owned(), needed: cost as u64 };
            return self.complete(move || done(Err(full)));
        }
        self.work.batches.push(batch);
        self.work.done.push(done);
        self.work.bytes += cost;
    }

    /// Writes the frame and completes its batches.
    fn flush(&mut self) -> Result<(), StorageError> {
        if self.work.batches.is_empty() {
            return Ok(());
        }
        assert_eq!(self.work.batches.len(), self.work.done.len(), "each batch must have one completion");
        debug_assert!(
            self.work.batches.iter().all(|batch| !self.work.refused.contains(&batch.shard)),
            "a batch must not be written after an earlier one of its shard was refused"
        );
        let mut result = self.log.append(&self.work.batches);
        let has_commands =
            |batch: &Batch| batch.entries.iter().any(|it| matches!(it.payload, Payload::Command(_)));
        if matches!(result, Err(StorageError::Full { .. })) && !self.work.batches.iter().any(has_commands) {
            // Without elections, there would not even be reads.
            result = self.log.append_within(&self.work.batches, Reserve::Use);
        }
        self.shared.full.store(matches!(result, Err(StorageError::Full { .. })), Ordering::Relaxed);
        // Later batches of these shards build on the refused ones, and would leave a gap in their logs.
        if result.is_err() {
            self.work.refused.extend(self.work.batches.iter().map(|batch| batch.shard));
        }
        self.work.batches.clear();
        let used = std::mem::take(&mut self.work.bytes).next_multiple_of(self.log.options.block as usize);
        self.shared.used_bytes.fetch_add(used as u64, Ordering::Relaxed);
        for done in std::mem::take(&mut self.work.done) {
            let result = result.clone();
            self.complete(move || done(result));
        }
        result.or_else(StorageError::ignore_unless_fatal)
    }

    fn maintain(&mut self) -> Result<(), StorageError> {
        self.log.collect()?;
        for task in self.log.file_tasks() {
            // If the other thread has ended, run the task here.
            if let Err(mpsc::SendError(task)) = self.file_tasks.send(task) {
                let result = task.run(&*self.log.disk);
                self.log.finish(task, result)?;
            }
        }
        self.shared.publish(&self.log);
        Ok(())
    }

    /// Refuses new work, fails everything that is queued, and calls `fatal`.
    fn stop(&mut self, error: StorageError) {
        tracing::error!(%error, "the log has stopped");
        let mut queue = self.shared.queue.lock();
        queue.stopped = true;
        let left = std::mem::take(&mut queue.items);
        drop(queue);
        let work = std::mem::take(&mut self.work);
        for done in work.done {
            done(Err(StorageError::Stopped));
        }
        left.into_iter().for_each(refuse);
        if let Some(fatal) = self.fatal.take() {
            fatal(error);
        }
    }
}

impl Drop for Writer {
    /// A panic on this thread is a bug. It leaves the log in an unknown state, like a failed write.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let reason = "the log thread panicked".to_owned();
            self.stop(StorageError::Failed { call: "append to", file: "the log".to_owned(), reason });
        }
        self.shared.queue.lock().stopped = true;
    }
}

fn refuse(item: Item) {
    match item {
        Item::Append(_, done) => done(Err(StorageError::Stopped)),
        Item::Reload(_, done) => done(Err(StorageError::Stopped)),
        Item::Read(_, done) => done(Err(StorageError::Stopped)),
        Item::Inspect(done) => done(Err(StorageError::Stopped)),
        Item::Scrub(_, done) => done(Err(StorageError::Stopped)),
        Item::Finished(..) | Item::Resize(_) | Item::Seal => {}
    }
}

#[cfg(test)]
mod tests;
