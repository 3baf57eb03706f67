//! The node's write-ahead log and its snapshots, on a real disk or a simulated faulty one.
//!
//! All shards of a node share one log: pending batches of all shards become one frame and one durable write.
//! `docs/internals/storage.md` describes the files byte by byte, and the rules that make them safe.
//!
//! In reading order:
//!
//! * `disk`: the file operations that storage needs. `real` implements them with a directory (`directory` creates it,
//!   `lock` locks it against other processes), `sim` with a simulated disk that fails at random from a seed. `faults`
//!   controls the faults of a real disk: slow writes, errors, no free space.
//! * `batch`, `error`: the changes to store, the recovered state, and the errors.
//! * `frame`, `record`: the format of a segment, and of a frame's payload.
//! * `log`: appending. `shard` is the in-memory index of a shard, `segment` starts segments and keeps spare files,
//!   `collect` reads entries back and frees old segments for reuse, `recover` opens the log.
//! * `seal` records where the log ends, `holes` decides whether damage is harmless, and `scrub` finds damage in an open
//!   log. `salvage` reads what is left of a log that does not open.
//! * `writer`: the threads around the log, and a single-threaded variant.
//! * `snapshot`: snapshot files. `first`: the first snapshot and log after a migration or a takeover.
//!
//! Invariants:
//!
//! * Whatever was reported durable survives any crash, or the log refuses to open and reports where the damage is.
//! * A frame is stored completely or not at all, for all its shards.
//! * The log never reports state that is not on disk.
//! * After a failed write, the log writes nothing more until the process restarts. A full disk only rejects single
//!   writes.
//!
//! Storage never guesses what damaged files contained. It does not cache entries, track commit indexes, or decide when
//! to take a snapshot.

#[macro_use(mutant)]
extern crate quorate_logic;

mod batch;
mod collect;
mod directory;
mod disk;
mod error;
mod faults;
mod first;
mod frame;
mod holes;
mod lock;
mod log;
mod open_dir;
mod real;
mod record;
mod recover;
mod salvage;
mod scrub;
mod seal;
mod segment;
mod shard;
mod sim;
mod snapshot;
mod writer;

pub use batch::{Batch, Load, Recovered, RecoveredShard};
#[doc(hidden)]
pub use directory::{create_durably, private_file, read_uncached, replace_file, temporary_name};
pub use disk::Disk;
#[doc(hidden)]
pub use error::REPLACE_NODE;
pub use error::StorageError;
#[doc(hidden)]
pub use error::is_full;
pub use faults::DiskFaults;
#[doc(hidden)]
pub use first::{write_first_log, write_first_snapshot};
#[doc(hidden)]
pub use lock::lock;
#[doc(hidden)]
pub use log::MAX_SEGMENT;
pub use log::{Log, LogOptions};
#[doc(hidden)]
pub use open_dir::OpenDir;
pub use quorate_logic::raft::entry::SnapshotMark;
pub use real::RealDisk;
#[doc(hidden)]
pub use real::free_bytes;
#[doc(hidden)]
pub use salvage::{LogRemains, ShardRemains};
#[doc(hidden)]
pub use scrub::{Inspection, ScrubCursor};
pub use sim::SimDisk;
#[doc(hidden)]
pub use snapshot::SnapshotRemains;
pub use snapshot::{SnapshotReader, SnapshotStore, SnapshotWriter};
pub use writer::{Completed, Done, Fatal, LogWriter, SteppedLog, WalHandle};
#[doc(hidden)]
pub use writer::{DeferredWake, SEAL_DELAY};
