use super::*;
use crate::SimDisk;
use quorate_logic::ids::NodeId;
use quorate_logic::raft::membership::Membership;

fn meta(index: u64) -> SnapshotMeta {
    let last = LogPosition { index, term: 3 };
    SnapshotMeta { shard: ShardId(7), last, membership: Membership::of_voters([NodeId(1), NodeId(2)]) }
}

fn store(disk: &Arc<SimDisk>) -> SnapshotStore {
    SnapshotStore::open(Arc::clone(disk) as Arc<dyn Disk>, None).expect("a directory that opens")
}

fn written(store: &SnapshotStore, index: u64, chunks: &[&[u8]]) -> SnapshotMark {
    let mut writer = store.create(meta(index)).expect("enough space");
    for chunk in chunks {
        writer.push(chunk).expect("enough space");
    }
    writer.finish().expect("enough space")
}

const CHUNKS: [&[u8]; 3] = [b"first", &[7; 3000], b"last"];

#[test]
fn a_finished_snapshot_survives_a_power_loss() {
    for seed in 0..20 {
        let disk = Arc::new(SimDisk::new(seed));
        let mark = written(&store(&disk), 9, &CHUNKS);
        disk.power_loss();
        let reader = store(&disk).read(&mark).expect("a durable snapshot");
        assert_eq!(reader.chunk_count(), 3);
        for (number, chunk) in (0..).zip(CHUNKS) {
            assert_eq!(reader.chunk(number).expect("verified"), chunk);
        }
    }
}

#[test]
fn chunks_of_any_size_are_read_back_from_a_real_disk() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let disk = Arc::new(crate::RealDisk::open(directory.path()).expect("a free directory"));
    let store = SnapshotStore::open(disk, None).expect("a directory that opens");
    let sizes = [1, (1 << 20) - 1, 0, 1 << 20, (3 << 20) + 5, 4096];
    let chunks = sizes.map(|size| Vec::from_iter((0..size).map(|at| ((at + size) % 251) as u8)));
    let mark = written(&store, 9, &chunks.each_ref().map(Vec::as_slice));
    let reader = store.read(&mark).expect("complete");
    assert_eq!(reader.chunk_count() as usize, chunks.len());
    for (number, chunk) in (0..).zip(chunks) {
        assert!(reader.chunk(number).expect("verified") == chunk, "chunk {number}");
    }
}

#[test]
fn an_unfinished_snapshot_leaves_nothing() {
    let disk = Arc::new(SimDisk::new(1));
    let mut writer = store(&disk).create(meta(1)).expect("enough space");
    writer.push(b"data").expect("enough space");
    drop(writer);
    assert_eq!(disk.list().expect("a list"), Vec::<String>::new());
    std::mem::forget(store(&disk).create(meta(1)).expect("enough space"));
    store(&disk);
    assert_eq!(disk.list().expect("a list"), Vec::<String>::new(), "the next start cleans up after a crash");
}

#[test]
fn an_empty_state_has_one_chunk() {
    let disk = Arc::new(SimDisk::new(1));
    let mark = written(&store(&disk), 1, &[]);
    let reader = store(&disk).read(&mark).expect("complete");
    assert_eq!((reader.chunk_count(), reader.chunk(0).expect("verified").len()), (1, 0));
}

#[test]
fn chunks_are_received_in_order_and_an_interrupted_transfer_restarts() {
    let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
    let sent = written(&store(&from), 9, &CHUNKS);
    let reader = store(&from).read(&sent).expect("complete");
    let chunk = |number| reader.stored_chunk(number).expect("verified");
    let mut incoming = store(&to).receive(meta(9)).expect("enough space");
    incoming.push_stored(&chunk(0)).expect("good");
    for unexpected in [chunk(2), chunk(0)] {
        assert!(matches!(incoming.push_stored(&unexpected), Err(StorageError::Refused(_))));
    }
    incoming.push_stored(&chunk(1)).expect("good");
    drop(incoming);
    let mut incoming = store(&to).receive(meta(9)).expect("enough space");
    // It begins again, because another sender may split the state into different chunks.
    incoming.push_stored(&chunk(0)).expect("good");
    incoming.push_stored(&chunk(1)).expect("good");
    incoming.push_stored(&chunk(2)).expect("good");
    let received = incoming.finish().expect("enough space");
    assert_eq!(received, sent, "same chunks, same digest");
    to.power_loss();
    assert_eq!(store(&to).read(&received).expect("durable").chunk(1).expect("verified"), CHUNKS[1]);
}

#[test]
fn a_damaged_chunk_is_refused_and_can_be_sent_again() {
    let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
    let sent = written(&store(&from), 9, &CHUNKS);
    let good = store(&from).read(&sent).and_then(|reader| reader.stored_chunk(0)).expect("verified");
    let mut incoming = store(&to).receive(meta(9)).expect("enough space");
    for at in 0..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 1;
        assert!(matches!(incoming.push_stored(&bad), Err(StorageError::Refused(_))), "byte {at}");
    }
    assert!(matches!(incoming.push_stored(&good[..5]), Err(StorageError::Refused(_))));
    incoming.push_stored(&good).expect("good");
}

#[test]
fn every_flipped_bit_is_detected() {
    let disk = Arc::new(SimDisk::new(1));
    let mark = written(&store(&disk), 9, &[b"one", b"two"]);
    let all = |store: &SnapshotStore| -> Result<(), StorageError> {
        let reader = store.read(&mark)?;
        (0..reader.chunk_count()).try_for_each(|number| reader.chunk(number).map(|_| ()))
    };
    all(&store(&disk)).expect("undamaged");
    for offset in 0..disk.size(&mark.name).expect("a file") {
        for bit in 0..8 {
            disk.flip_bit(&mark.name, offset, bit);
            let result = all(&store(&disk));
            assert!(
                matches!(result, Err(StorageError::Damaged { .. })),
                "byte {offset} bit {bit}: {result:?}"
            );
            disk.flip_bit(&mark.name, offset, bit);
        }
    }
}

#[test]
fn newer_snapshots_and_the_one_in_use_are_kept() {
    let disk = Arc::new(SimDisk::new(1));
    let store = store(&disk);
    let marks: Vec<SnapshotMark> = (1..=5).map(|index| written(&store, index, &[b"x"])).collect();
    store.retain(&marks[3], Some(marks[1].meta.last)).expect("deleted");
    let names = disk.list().expect("a list");
    assert_eq!(names, [&marks[1].name, &marks[3].name, &marks[4].name].map(String::clone));
    assert!(matches!(store.read(&marks[0]), Err(StorageError::Gone { .. })));
}

#[test]
fn a_full_disk_refuses_a_snapshot_and_the_partial_file_is_deleted() {
    let disk = Arc::new(SimDisk::new(1));
    disk.limit_space(200);
    let mut writer = store(&disk).create(meta(1)).expect("enough space for the header");
    assert!(matches!(writer.push(&[0; 500]), Err(StorageError::Full { .. })));
    drop(writer);
    assert_eq!(disk.list().expect("a list"), Vec::<String>::new());
}

#[test]
fn older_snapshots_make_space_for_the_next_but_the_reserve_stays_free() {
    let disk = Arc::new(SimDisk::new(1));
    let store = store(&disk).reserving(300);
    let marks: Vec<SnapshotMark> = (1..=2).map(|index| written(&store, index, &[&[7; 1000]])).collect();
    store.retain(&marks[1], Some(marks[0].meta.last)).expect("deleted");
    disk.limit_space(500);
    let next = written(&store, 3, &[&[7; 1000]]);
    assert!(matches!(store.read(&marks[0]), Err(StorageError::Gone { .. })));
    store.read(&marks[1]).expect("the log names it");
    store.read(&next).expect("it is complete");
    let mut another = store.create(meta(4)).expect("the header is small");
    assert!(
        matches!(another.push(&[7; 200]), Err(StorageError::Full { .. })),
        "the rest is reserved for the log"
    );
}

#[test]
fn a_node_keeps_only_the_snapshots_that_its_log_names() {
    let disk = Arc::new(SimDisk::new(1));
    let marks: Vec<SnapshotMark> = (1..=3).map(|index| written(&store(&disk), index, &[b"x"])).collect();
    store(&disk).keep_only(&[&marks[1]]).expect("deleted");
    assert_eq!(disk.list().expect("a list"), [marks[1].name.clone()]);
}

#[test]
fn a_chunk_may_contain_the_longest_value() {
    let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
    let long = vec![7; (8 << 20) + 100];
    let sent = written(&store(&from), 9, &[b"one", &long]);
    let reader = store(&from).read(&sent).expect("complete");
    assert_eq!(reader.chunk(1).expect("verified"), long);
    let mut incoming = store(&to).receive(meta(9)).expect("enough space");
    for number in 0..2 {
        incoming.push_stored(&reader.stored_chunk(number).expect("verified")).expect("good");
    }
    assert_eq!(incoming.finish().expect("enough space"), sent);
}

#[test]
fn partly_received_snapshots_are_deleted() {
    let (from, to) = (Arc::new(SimDisk::new(1)), Arc::new(SimDisk::new(2)));
    let sent = written(&store(&from), 9, &CHUNKS);
    let reader = store(&from).read(&sent).expect("complete");
    to.limit_space(1000);
    let mut incoming = store(&to).receive(meta(9)).expect("enough space for the header");
    incoming.push_stored(&reader.stored_chunk(0).expect("verified")).expect("enough space");
    let full = incoming.push_stored(&reader.stored_chunk(1).expect("verified"));
    assert!(matches!(full, Err(StorageError::Full { .. })));
    drop(incoming);
    assert_eq!((to.files(), to.used_bytes()), (vec![], 0));
    to.limit_space(10);
    assert!(matches!(store(&to).receive(meta(9)), Err(StorageError::Full { .. })));
    assert_eq!(to.files(), []);

    to.limit_space(u64::MAX);
    std::mem::forget(store(&to).receive(meta(9)).expect("enough space"));
    store(&to);
    assert_eq!(to.files(), [], "the next start cleans up after a crash");
}
