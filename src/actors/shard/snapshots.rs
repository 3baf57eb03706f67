//! Reading and writing snapshot chunks for a shard, on a thread that may block.

use std::sync::Arc;

use actix_supervision::Port;
use parking_lot::Mutex;

use super::restore::restore;
use crate::actors::common::background::Background;
use crate::logic::ids::LogPosition;
use crate::logic::raft::membership::Membership;
use crate::logic::raft::message::Chunk;
use crate::logic::raft::{ChunkWanted, Input, StoreChunk};
use crate::messages::shard::{PeerMessage, ShardState, Work};
use crate::storage::{SnapshotMark, SnapshotReader, SnapshotStore, SnapshotWriter, StorageError};

/// Reads and writes snapshot chunks for one Raft peer, in the order of its requests.
#[derive(Clone)]
pub struct SnapshotIo {
    store: SnapshotStore,
    thread: Background,
    peer: Port<PeerMessage>,
    open: Arc<Mutex<Open>>,
}

/// The open snapshots. Only the thread accesses them.
struct Open {
    outgoing: Option<(SnapshotMark, SnapshotReader)>,
    /// The newest snapshot that the log has durably recorded. Older ones are deleted, except `in_use`.
    newest: Option<SnapshotMark>,
    /// A snapshot that a follower is still receiving.
    in_use: Option<LogPosition>,
    incoming: Option<(StoreKey, SnapshotWriter)>,
    thread: Background,
}

impl Drop for Open {
    /// Deletes a partly received snapshot, on the thread because it may block.
    fn drop(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.thread.run(move || drop(incoming));
        }
    }
}

/// Identifies an incoming transfer: the generation of the peer, and the number of the transfer.
type StoreKey = (u64, u64);

impl SnapshotIo {
    /// Creates an instance that works on `store` and sends its results to the Raft peer.
    pub fn new(store: SnapshotStore, thread: Background, peer: Port<PeerMessage>) -> Self {
        let open =
            Open { outgoing: None, newest: None, in_use: None, incoming: None, thread: thread.clone() };
        SnapshotIo { store, thread, peer, open: Arc::new(Mutex::new(open)) }
    }

    /// Reads a chunk for a follower. `snapshot` is `None` if the snapshot no longer exists.
    pub(crate) fn read(&self, generation: u64, wanted: ChunkWanted, snapshot: Option<SnapshotMark>) {
        let io = self.clone();
        self.thread.run(move || {
            if let Some(input) = io.read_now(wanted, snapshot) {
                let _ = io.peer.tell(PeerMessage::Done { generation, work: Work::Read(input) });
            }
        });
    }

    /// Returns the input for the core, or `None` if it needs none.
    fn read_now(&self, wanted: ChunkWanted, snapshot: Option<SnapshotMark>) -> Option<Input> {
        let unavailable = Input::ChunkUnavailable { to: wanted.to, snapshot: wanted.snapshot };
        let Some(mark) = snapshot.filter(|mark| mark.meta.last == wanted.snapshot) else {
            return Some(unavailable);
        };
        match self.read_chunk(&mark, wanted.number) {
            Ok(Some(chunk)) => Some(Input::ChunkRead { to: wanted.to, chunk }),
            // The core requested a chunk beyond the end before it knew the number of chunks. The snapshot still exists.
            Ok(None) => None,
            Err(error) => {
                tracing::error!(snapshot = mark.name, %error, "cannot send a snapshot chunk");
                Some(unavailable)
            }
        }
    }

    /// Returns a chunk; `None` if `number` is beyond the end.
    fn read_chunk(&self, mark: &SnapshotMark, number: u32) -> Result<Option<Chunk>, StorageError> {
        let mut open = self.open.lock();
        if open.outgoing.as_ref().is_none_or(|(opened, _)| opened != mark) {
            open.outgoing = Some((mark.clone(), self.store.read(mark)?));
        }
        let (_, reader) = open.outgoing.as_ref().expect("opened above");
        if number >= reader.chunk_count() {
            return Ok(None);
        }
        let data = reader.stored_chunk(number)?;
        Ok(Some(Chunk { meta: mark.meta.clone(), number, last: number + 1 == reader.chunk_count(), data }))
    }

    /// Stores a chunk of a snapshot that the leader sends.
    pub(crate) fn store(&self, generation: u64, received: StoreChunk) {
        let io = self.clone();
        self.thread.run(move || {
            let StoreChunk { transfer, chunk: Chunk { number, .. } } = received;
            let snapshot = received.chunk.meta.last;
            let stored = io.store_now(generation, received).map_err(|error| error.to_string());
            // The snapshot replaces the log only after it was restored in memory. So a replica that cannot decode it
            // keeps its old state, and one that can is ready to serve.
            let restored = stored.and_then(|mark| mark.map(|mark| io.restore(mark)).transpose());
            let (input, complete) = match restored {
                Ok(complete) => (Input::ChunkStored { transfer, number }, complete),
                Err(error) => {
                    tracing::warn!(%snapshot, number, error, "cannot install a snapshot from the leader");
                    io.open.lock().incoming = None;
                    (Input::SnapshotFailed { transfer }, None)
                }
            };
            let work = Work::ChunkStored { input, complete };
            let _ = io.peer.tell(PeerMessage::Done { generation, work });
        });
    }

    fn store_now(
        &self,
        generation: u64,
        StoreChunk { transfer, chunk }: StoreChunk,
    ) -> Result<Option<SnapshotMark>, StorageError> {
        let mut open = self.open.lock();
        let key = (generation, transfer);
        if chunk.number == 0 {
            // Delete the old file first, because the new one may have the same name.
            open.incoming = None;
            open.incoming = Some((key, self.store.receive(chunk.meta)?));
        }
        let Some((_, incoming)) = open.incoming.as_mut().filter(|(opened, _)| *opened == key) else {
            // An earlier chunk failed while this one was queued. The leader will start over.
            return Err(StorageError::Refused("an earlier chunk of the snapshot was not stored".to_owned()));
        };
        incoming.push_stored(&chunk.data)?;
        if !chunk.last {
            return Ok(None);
        }
        let (_, incoming) = open.incoming.take().expect("it is open");
        incoming.finish().map(Some)
    }

    fn restore(&self, mark: SnapshotMark) -> Result<(SnapshotMark, ShardState), String> {
        let state = restore(mark.meta.shard, &self.store, Some(&mark), Membership::default());
        state.map(|state| (mark, state)).map_err(|error| error.to_string())
    }

    /// Deletes the snapshots that `newest`, which is durable, replaces.
    pub(crate) fn retain(&self, newest: SnapshotMark) {
        self.sweep(move |open| open.newest = Some(newest));
    }

    /// Drops a value when the deletions that were requested so far are done.
    pub(crate) fn drop_afterwards(&self, value: impl Send + 'static) {
        self.thread.run(move || drop(value));
    }

    /// Keeps the older snapshot at this position; `None`: keep only the newest.
    pub(crate) fn set_in_use(&self, in_use: Option<LogPosition>) {
        self.sweep(move |open| open.in_use = in_use);
    }

    fn sweep(&self, change: impl FnOnce(&mut Open) + Send + 'static) {
        let io = self.clone();
        self.thread.run(move || {
            let mut open = io.open.lock();
            change(&mut open);
            let Some(newest) = open.newest.clone() else { return };
            let in_use = open.in_use;
            open.outgoing.take_if(|(mark, _)| *mark != newest && Some(mark.meta.last) != in_use);
            if let Err(error) = io.store.retain(&newest, in_use) {
                tracing::warn!(%error, "cannot delete old snapshots");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use actix::{Actor, Context, Handler};
    use actix_supervision::ActorSlot;

    use super::*;
    use crate::logic::ids::{NodeId, ShardId};
    use crate::logic::raft::entry::SnapshotMeta;
    use crate::logic::raft::membership::Membership;
    use crate::storage::SimDisk;

    struct Ignore;

    impl Actor for Ignore {
        type Context = Context<Self>;
    }

    impl Handler<PeerMessage> for Ignore {
        type Result = ();
        fn handle(&mut self, _: PeerMessage, _: &mut Self::Context) {}
    }

    #[test]
    fn a_request_beyond_the_last_chunk_is_ignored() {
        let store = SnapshotStore::open(Arc::new(SimDisk::new(1)), None).expect("an empty disk");
        let last = LogPosition { index: 5, term: 1 };
        let membership = Membership::of_voters([NodeId(1)]);
        let meta = SnapshotMeta { shard: ShardId(1), last, membership };
        let mut writer = store.create(meta).expect("enough space");
        writer.push(b"the only chunk").expect("enough space");
        let mark = writer.finish().expect("enough space");
        let ignore = ActorSlot::<Ignore>::new("ignore");
        let thread = Background::queue(|_| {});
        let io = SnapshotIo::new(store, thread, ignore.port());
        let read =
            |number| io.read_now(ChunkWanted { to: NodeId(2), snapshot: last, number }, Some(mark.clone()));
        assert!(matches!(read(0), Some(Input::ChunkRead { chunk: Chunk { number: 0, last: true, .. }, .. })));
        assert!(read(1).is_none());
    }

    /// The chunk was already queued when the one before it failed.
    #[test]
    fn a_chunk_after_a_failed_one_is_refused() {
        let store = SnapshotStore::open(Arc::new(SimDisk::new(1)), None).expect("an empty disk");
        let meta = SnapshotMeta {
            shard: ShardId(1),
            last: LogPosition { index: 5, term: 1 },
            membership: Membership::of_voters([NodeId(1)]),
        };
        let ignore = ActorSlot::<Ignore>::new("ignore");
        let io = SnapshotIo::new(store, Background::queue(|_| {}), ignore.port());
        let chunk = |number, last| StoreChunk {
            transfer: 1,
            chunk: Chunk {
                meta: meta.clone(),
                number,
                last,
                data: bytes::Bytes::from_static(b"not a chunk"),
            },
        };
        assert!(matches!(io.store_now(1, chunk(0, false)), Err(StorageError::Refused(_))));
        io.open.lock().incoming = None;
        assert!(matches!(io.store_now(1, chunk(1, true)), Err(StorageError::Refused(_))));
    }

    /// Both transfers use the same file name.
    #[test]
    fn a_restarted_transfer_keeps_its_file() {
        let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
        let meta = SnapshotMeta {
            shard: ShardId(1),
            last: LogPosition { index: 5, term: 1 },
            membership: Membership::of_voters([NodeId(1)]),
        };
        let store = SnapshotStore::open(from, None).expect("an empty disk");
        let mut writer = store.create(meta.clone()).expect("enough space");
        writer.push(b"one").expect("enough space");
        writer.push(b"two").expect("enough space");
        let mark = writer.finish().expect("enough space");
        let reader = store.read(&mark).expect("it is complete");
        let ignore = ActorSlot::<Ignore>::new("ignore");
        let store = SnapshotStore::open(to, None).expect("an empty disk");
        let io = SnapshotIo::new(store, Background::queue(|_| {}), ignore.port());
        let chunk = |transfer, number| StoreChunk {
            transfer,
            chunk: Chunk {
                meta: meta.clone(),
                number,
                last: number == 1,
                data: reader.stored_chunk(number).expect("verified"),
            },
        };
        assert_eq!(io.store_now(1, chunk(1, 0)).expect("good"), None);
        assert_eq!(io.store_now(1, chunk(2, 0)).expect("good"), None);
        assert_eq!(io.store_now(1, chunk(2, 1)).expect("good"), Some(mark));
    }

    /// Records the results of stored chunks.
    #[derive(Default)]
    struct Peer(Vec<Input>);

    impl Actor for Peer {
        type Context = Context<Self>;
    }

    impl Handler<PeerMessage> for Peer {
        type Result = ();
        fn handle(&mut self, message: PeerMessage, _: &mut Self::Context) {
            let PeerMessage::Done { work: Work::ChunkStored { input, complete: None }, .. } = message else {
                panic!("no chunk was stored, and no snapshot is complete")
            };
            self.0.push(input);
        }
    }

    #[derive(actix::Message)]
    #[rtype(result = "Vec<Input>")]
    struct Recorded;

    impl Handler<Recorded> for Peer {
        type Result = actix::MessageResult<Recorded>;
        fn handle(&mut self, _: Recorded, _: &mut Self::Context) -> Self::Result {
            actix::MessageResult(std::mem::take(&mut self.0))
        }
    }

    /// The log must not be replaced by a snapshot that only a newer program can decode.
    #[test]
    fn a_snapshot_that_cannot_be_decoded_is_refused() {
        let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
        let last = LogPosition { index: 5, term: 1 };
        let meta = SnapshotMeta { shard: ShardId(1), last, membership: Membership::of_voters([NodeId(1)]) };
        let store = SnapshotStore::open(from, None).expect("an empty disk");
        let mut writer = store.create(meta.clone()).expect("enough space");
        writer.push(b"written by a newer program").expect("enough space");
        let reader = store.read(&writer.finish().expect("enough space")).expect("it is complete");
        let inputs = actix::System::new().block_on(async {
            let peer = Peer::default().start();
            let store = SnapshotStore::open(to, None).expect("an empty disk");
            let thread = Background::queue(crate::actors::common::background::perform);
            let slot = ActorSlot::new("peer");
            slot.set(peer.clone());
            let io = SnapshotIo::new(store, thread, slot.port());
            let data = reader.stored_chunk(0).expect("verified");
            io.store(1, StoreChunk { transfer: 7, chunk: Chunk { meta, number: 0, last: true, data } });
            peer.send(Recorded).await.expect("it runs")
        });
        assert!(matches!(inputs[..], [Input::SnapshotFailed { transfer: 7 }]), "{inputs:?}");
    }
}
