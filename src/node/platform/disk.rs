//! The log and the snapshots of a node: opens them at startup and closes the log at the end.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::environment::{CloseLog, Disks, Environment, NodeFiles, OpenLog};
use crate::actors::common::timings::Timings;
use crate::logic::ids::NodeId;
use crate::node::config::Config;
use crate::node::exit::{DAMAGED, Failure, INTERNAL, UNAVAILABLE};
use crate::storage::{DiskFaults, LogOptions, LogWriter, Recovered, SnapshotStore, StorageError, WalHandle};

/// The log and the snapshots of a node.
pub(crate) struct Storage {
    pub(crate) wal: WalHandle,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) faults: DiskFaults,
    /// Returns the number of bytes on disk.
    pub(crate) bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Storage {
    /// Opens both, and returns what the log contains. Its smallest files have `segment_bytes`. Errors that must end the
    /// process are sent to `fatal_errors`.
    pub(crate) fn open(
        config: &Config,
        id: NodeId,
        segment_bytes: u64,
        environment: &dyn Environment,
        files: &dyn NodeFiles,
        timings: &Timings,
        fatal_errors: UnboundedSender<Failure>,
    ) -> Result<(Storage, CloseLog, Recovered), Failure> {
        let disks = environment.disks(config, id).map_err(storage_failure)?;
        let Disks { log, snapshots, faults, bytes } = disks;
        let must_exist = files.has_log()?;
        files.check_in_place()?;
        let seed = environment.random();
        let durations = Some(timings.log_writes.clone());
        let options = LogOptions { segment_bytes, must_exist, seed, durations, ..LogOptions::new(id) };
        let fatal = move |error: StorageError| {
            let text = format!(
                "cannot write the log: {error}; the node stops, because only a restart can tell what reached the disk"
            );
            let _ = fatal_errors.send(Failure::internal(text));
        };
        let log = environment.open_log(log, options, Box::new(fatal)).map_err(storage_failure)?;
        let OpenLog { close, wal, recovered } = log;
        if !must_exist {
            files.record_log()?;
        }
        for note in &recovered.notes {
            tracing::warn!("{note}");
        }
        let rate = Some(config.storage.snapshot_rate_bytes_per_s).filter(|rate| *rate > 0);
        let snapshots = SnapshotStore::open(snapshots, rate).map_err(storage_failure)?;
        let snapshots = snapshots.reserving(2 * segment_bytes);
        let named: Vec<_> = recovered.shards.values().filter_map(|shard| shard.snapshot.as_ref()).collect();
        snapshots.keep_only(&named).map_err(storage_failure)?;
        Ok((Storage { wal, snapshots, faults, bytes }, close, recovered))
    }
}

/// Starts the thread that closes the log, so that a disk that hangs does not delay the end of the process.
pub(crate) fn closer(writer: LogWriter) -> Result<CloseLog, StorageError> {
    let (close, closing) = oneshot::channel::<oneshot::Sender<()>>();
    let wait = move || {
        let report = closing.blocking_recv();
        // Returns once the threads of the log have ended, too.
        drop(writer);
        if let Ok(report) = report {
            let _ = report.send(());
        }
    };
    let started = std::thread::Builder::new().name("wal-close".to_owned()).spawn(wait);
    started.map(|_| close).map_err(|error| StorageError::failed("start", "wal-close", &error))
}

/// Returns the total size of the files below a directory. Files that cannot be read are left out.
pub(crate) fn bytes_below(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

pub(crate) fn storage_failure(error: StorageError) -> Failure {
    let code = match error {
        StorageError::Damaged { .. } | StorageError::Unusable(_) => DAMAGED,
        StorageError::Locked { .. } | StorageError::Full { .. } => UNAVAILABLE,
        _ => INTERNAL,
    };
    Failure::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::logic::ids::ShardId;
    use crate::storage::{Batch, RealDisk};

    #[test]
    fn a_disk_that_hangs_does_not_delay_the_end() {
        let faults = DiskFaults::default();
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = RealDisk::open(directory.path()).expect("a free directory").with_faults(faults.clone());
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::new(NodeId(1)) };
        let (writer, wal, _) =
            LogWriter::start(Arc::new(disk), options, Box::new(|_| {})).expect("an empty disk");
        faults.delay_writes(Duration::from_secs(1));
        let written = Arc::new(AtomicBool::new(false));
        let done = written.clone();
        let hard_state = crate::logic::raft::entry::HardState { term: 1, vote: None };
        let batch = Batch { hard_state: Some(hard_state), ..Batch::new(ShardId(1)) };
        wal.submit(batch, Box::new(move |_| done.store(true, Ordering::SeqCst)));
        let (report, mut closed) = oneshot::channel();
        closer(writer).expect("a thread").send(report).expect("it is open");
        assert!(!written.load(Ordering::SeqCst), "the write hangs");
        assert!(closed.try_recv().is_err(), "and the log is not closed yet");
        closed.blocking_recv().expect("it is closed in the end");
        assert!(written.load(Ordering::SeqCst), "and nothing is lost");
    }
}
