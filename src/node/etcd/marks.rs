//! Lets the etcd ports of a node share one file of marks.
//!
//! A *mark* tells the node's next process that a port has returned nothing beyond a given revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::actors::common::background::Background;
use crate::actors::etcd::MarkFile;
use crate::logic::ids::ShardId;
use crate::logic::requests::mark::{Mark, Marks};
use crate::node::exit::Failure;
use crate::node::platform::environment::{Environment, NodeFiles};

/// The file of marks, which all ports of a node share.
pub(in crate::node) struct SharedMarks {
    files: Arc<dyn NodeFiles>,
    found: BTreeMap<ShardId, Mark>,
    /// The marks that this process has written. Only `thread` takes the lock.
    written: Arc<Mutex<Marks>>,
    /// The thread that writes the file. Responses wait for these writes, so the thread does nothing else.
    thread: Background,
}

impl SharedMarks {
    pub(in crate::node) fn open(
        environment: &dyn Environment,
        files: Arc<dyn NodeFiles>,
    ) -> Result<Self, Failure> {
        let failed =
            |error| Failure::internal(format!("cannot take over the marks of the etcd ports: {error}"));
        let found = files.take_marks().map_err(failed)?;
        let thread = environment.background("etcd-marks").map_err(failed)?;
        Ok(SharedMarks { files, found, written: Arc::default(), thread })
    }

    pub(super) fn of_port(&self, shard: ShardId) -> MarkFile {
        let files = self.files.clone();
        let written = self.written.clone();
        let write = move |mark: Option<Mark>, durability| {
            let mut marks = written.lock();
            marks.remove(&shard);
            marks.extend(mark.map(|mark| (shard, (mark, durability))));
            if let Err(error) = files.write_marks(&marks, durability) {
                tracing::warn!(
                    %error,
                    "cannot delete the file `returned` in the data directory; delete it before you start this node \
                     again, or its etcd port may serve older data than before"
                );
            }
        };
        MarkFile {
            found: self.found.get(&shard).copied(),
            write: Box::new(write),
            thread: self.thread.clone(),
        }
    }
}
