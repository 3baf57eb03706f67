use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;

use super::*;
use crate::SimDisk;
use quorate_logic::ids::NodeId;
use quorate_logic::raft::entry::HardState;

struct Running {
    writer: Option<LogWriter>,
    handle: WalHandle,
    fatal: Receiver<StorageError>,
    recovered: Recovered,
}

fn options() -> LogOptions {
    LogOptions { segment_bytes: 8192, block: 512, ..LogOptions::new(NodeId(1)) }
}

fn start(disk: Arc<dyn Disk>) -> Running {
    let (sender, fatal) = channel();
    let report = Box::new(move |error| sender.send(error).expect("the test listens"));
    let (writer, handle, recovered) = LogWriter::start(disk, options(), report).expect("a log that opens");
    Running { writer: Some(writer), handle, fatal, recovered }
}

fn entries(shard: u32, indexes: std::ops::RangeInclusive<u64>) -> Batch {
    let payload = Payload::Command(Bytes::from_static(&[9; 100]));
    let entries = indexes.map(|index| Entry { index, term: 1, payload: payload.clone() }).collect();
    Batch { entries, ..Batch::new(ShardId(shard)) }
}

/// Submits a batch. The receiver gets its result.
fn submit(handle: &WalHandle, batch: Batch) -> Receiver<Result<(), StorageError>> {
    let (sender, receiver) = channel();
    handle.submit(batch, Box::new(move |result| sender.send(result).expect("the test listens")));
    receiver
}

fn reload(handle: &WalHandle, shard: u32) -> RecoveredShard {
    let (sender, receiver) = channel();
    handle.reload(ShardId(shard), Box::new(move |result| sender.send(result).expect("the test listens")));
    receiver.recv().expect("an answer").expect("a healthy log")
}

#[test]
fn completions_are_in_order_and_completed_batches_are_durable() {
    let disk = Arc::new(SimDisk::new(3));
    let mut running = start(Arc::clone(&disk) as Arc<dyn Disk>);
    let (sender, order) = channel();
    for index in 1..=300 {
        let sender = sender.clone();
        let done = Box::new(move |result: Result<(), StorageError>| {
            result.expect("a healthy disk");
            sender.send(index).expect("the test listens");
        });
        running.handle.submit(entries(1, index..=index), done);
    }
    assert_eq!(order.iter().take(300).collect::<Vec<u64>>(), (1..=300).collect::<Vec<u64>>());
    assert_eq!(reload(&running.handle, 1).entries.len(), 300);
    running.writer = None;
    disk.power_loss();
    assert_eq!(start(disk).recovered.shards[&ShardId(1)].entries.len(), 300);
}

#[test]
fn a_deferred_wake_lets_batches_gather_but_delays_no_other_request() {
    #[derive(Default)]
    struct Wakes(AtomicU64);

    impl std::task::Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    let (mut log, handle, _) =
        SteppedLog::open(Arc::new(SimDisk::new(3)), options(), Box::new(drop)).expect("a log that opens");
    let wakes = Arc::new(Wakes::default());
    let count = || wakes.0.load(Ordering::Relaxed);
    let sleep = |log: &SteppedLog| {
        let waker = Waker::from(Arc::clone(&wakes));
        assert!(std::pin::pin!(log.filled()).poll(&mut std::task::Context::from_waker(&waker)).is_pending());
    };
    let defer = |shard| handle.submit_deferred(entries(shard, 1..=1), Box::new(drop));

    sleep(&log);
    let deferred = [defer(1), defer(2)];
    assert_eq!(count(), 0);
    drop(deferred);
    assert_eq!(count(), 1);
    log.step().deliver();

    sleep(&log);
    let deferred = defer(3);
    let _result = submit(&handle, entries(4, 1..=1));
    assert_eq!(count(), 2, "an ordinary batch does not wait");
    log.step().deliver();
    sleep(&log);
    drop(deferred);
    assert_eq!(count(), 2, "nothing is left to write");
}

#[test]
fn closing_writes_queued_batches_and_refuses_later_ones() {
    let disk = Arc::new(SimDisk::new(3));
    let mut running = start(Arc::clone(&disk) as Arc<dyn Disk>);
    let queued = submit(&running.handle, entries(1, 1..=5));
    running.writer = None;
    assert_eq!(queued.recv().expect("an answer"), Ok(()));
    let late = submit(&running.handle, entries(1, 6..=6));
    assert_eq!(late.recv().expect("an answer"), Err(StorageError::Stopped));
    assert!(running.fatal.try_recv().is_err(), "closing the log is not an error");
}

#[test]
fn a_failed_sync_is_fatal_and_never_retried() {
    let disk = Arc::new(SimDisk::new(3));
    let running = start(Arc::clone(&disk) as Arc<dyn Disk>);
    submit(&running.handle, entries(1, 1..=1)).recv().expect("an answer").expect("healthy");
    // The thread that prepares spares may meet the fault instead of the next batch, which then succeeds.
    disk.fail_sync_in(0);
    let mut index = 2;
    while submit(&running.handle, entries(1, index..=index)).recv().expect("an answer").is_ok() {
        index += 1;
    }
    assert!(matches!(running.fatal.recv(), Ok(StorageError::Failed { .. })));
    let after = submit(&running.handle, entries(1, index..=index)).recv().expect("an answer");
    assert_eq!(after, Err(StorageError::Stopped));
}

#[test]
fn an_invalid_batch_stops_the_log_and_fails_its_callers() {
    let running = start(Arc::new(SimDisk::new(3)));
    let gap = submit(&running.handle, entries(1, 5..=5));
    assert!(matches!(running.fatal.recv(), Ok(StorageError::Failed { .. })));
    assert_eq!(gap.recv().expect("an answer"), Err(StorageError::Stopped));
}

#[test]
fn a_full_disk_refuses_a_shard_until_it_reloads() {
    let disk = Arc::new(SimDisk::new(3));
    let running = start(Arc::clone(&disk) as Arc<dyn Disk>);
    disk.limit_space(0);
    let mut index = 0;
    let refusal = loop {
        index += 1;
        match submit(&running.handle, entries(1, index..=index)).recv().expect("an answer") {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    assert!(matches!(refusal, StorageError::Full { .. }), "{refusal}");
    // Even a small batch that would fit is refused, because it builds on the refused one.
    let next = submit(&running.handle, entries(1, index + 1..=index + 1)).recv().expect("an answer");
    assert!(matches!(next, Err(StorageError::Full { .. })));
    assert!(running.handle.is_full());
    assert_eq!(reload(&running.handle, 1).last().index, index - 1);
    disk.limit_space(u64::MAX);
    submit(&running.handle, entries(1, index..=index))
        .recv()
        .expect("an answer")
        .expect("enough space again");
    assert!(!running.handle.is_full());
    let vote = HardState { term: 2, vote: None };
    let other = Batch { hard_state: Some(vote), ..Batch::new(ShardId(2)) };
    submit(&running.handle, other).recv().expect("an answer").expect("enough space again");
    assert!(running.fatal.try_recv().is_err());
}

/// Otherwise, followers that lag behind in many shards would delay all writes.
#[test]
fn entries_that_are_far_apart_are_read_in_separate_steps() {
    let disk = Arc::new(SimDisk::new(3));
    let log = SteppedLog::open(disk, options(), Box::new(|error| panic!("{error}")));
    let (mut log, handle, _) = log.expect("a new log");
    for index in 1..=60 {
        for shard in 1..=2 {
            let done = Box::new(|written: Result<(), StorageError>| written.expect("a healthy disk"));
            handle.submit(entries(shard, index..=index), done);
        }
        log.step().deliver();
    }
    let (sender, found) = channel();
    for (shard, first) in [(1, 50), (2, 1), (1, 1), (1, 99)] {
        let sender = sender.clone();
        let done = Box::new(move |read: Result<Vec<Entry>, StorageError>| {
            let indexes = read.expect("a healthy disk").iter().map(|entry| entry.index).collect::<Vec<_>>();
            sender.send((shard, indexes)).expect("the test listens");
        });
        handle.read(ShardId(shard), first, 1 << 20, done);
    }
    log.step().deliver();
    let near: Vec<_> = found.try_iter().collect();
    let first = near[0].1.clone();
    assert_eq!(near, [(2, first.clone()), (1, first.clone()), (1, Vec::new())]);
    assert_eq!(first, (1..=first.len() as u64).collect::<Vec<_>>());
    assert!(first.len() > 5 && first.len() < 50, "the entries of one segment: {first:?}");
    log.step().deliver();
    let far: Vec<_> = found.try_iter().collect();
    assert!(far.len() == 1 && far[0].1.starts_with(&[50]), "{far:?}");
}

#[test]
fn files_grow_by_doubling_and_are_given_back_without_a_loss() {
    let disk = Arc::new(SimDisk::new(4));
    let open =
        || SteppedLog::open(disk.clone(), options(), Box::new(|error| panic!("{error}"))).expect("a log");
    let largest = || disk.files().into_iter().map(|(_, bytes)| bytes).max().expect("a log has files");
    let (mut log, handle, _) = open();
    handle.resize(256 << 10);
    handle.submit(entries(1, 1..=3), Box::new(|written| written.expect("a healthy disk")));
    for term in 1..=2000 {
        let before = largest();
        let batch = Batch { hard_state: Some(HardState { term, vote: None }), ..Batch::new(ShardId(2)) };
        handle.submit(batch, Box::new(|written| written.expect("a healthy disk")));
        log.step().deliver();
        assert!(largest() <= 2 * before);
    }
    assert_eq!(largest(), 256 << 10);

    // Nothing more is written.
    for _ in 0..2 {
        handle.resize(8192);
        log.step().deliver();
    }
    assert!(disk.used_bytes() <= 7 * 8192, "{:?}", disk.files());
    drop(log);
    disk.power_loss();
    let (_, _, recovered) = open();
    assert_eq!(recovered.shards[&ShardId(1)].entries, entries(1, 1..=3).entries);
    assert_eq!(recovered.shards[&ShardId(2)].hard_state.term, 2000);
}

#[test]
fn an_idle_log_and_a_closed_one_are_sealed() {
    let disk = Arc::new(SimDisk::new(3));
    let mut running = start(disk.clone());
    let sealed = || {
        let mut block = [0; 512];
        disk.read("00000001.wal", options().segment_bytes - 512, &mut block).expect("a segment");
        crate::frame::u64_at(&block, 8)
    };
    submit(&running.handle, entries(1, 1..=1)).recv().expect("an answer").expect("written");
    let start = Instant::now();
    while sealed() != 3 {
        assert!(start.elapsed() < 60 * SEAL_DELAY, "the log is never sealed");
        // Work that writes nothing must not delay the seal.
        running.handle.inspect(Box::new(drop));
        std::thread::sleep(SEAL_DELAY / 20);
    }
    let _written = submit(&running.handle, entries(1, 2..=2));
    running.writer = None;
    assert_eq!(sealed(), 4);
}
