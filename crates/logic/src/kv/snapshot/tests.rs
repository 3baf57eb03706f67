use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::ids::ShardId;
use crate::kv::machine::Machine;
use crate::kv::op::{Command, Lifetime, Stamp};
use crate::kv::tests::{Rig, SHARD, arbitrary::log, put, put_for, restored, value};

/// Creates a store with all kinds of data.
fn rig() -> Rig {
    let mut rig = Rig::new();
    let lease = rig.grant(700, 0);
    rig.grant(900, 0);
    for window in 1..4 {
        let session = rig.grant(5000, 8 * window);
        for seq in 1..6 {
            let stamp = Stamp { session, seq, acked_below: seq / 2 };
            rig.log(Some(stamp), Command::Do(put(&format!("s{seq}"), "by a session"))).unwrap();
        }
    }
    for n in 0..40 {
        rig.op(put_for(&format!("k{n}"), "v", Lifetime::Ttl(1000 + n))).unwrap();
        rig.op(put_for(&format!("l{n}"), "v", Lifetime::Lease(lease))).unwrap();
    }
    rig
}

fn chunks(machine: &Machine, max_chunk_bytes: usize) -> Vec<Vec<u8>> {
    machine.freeze().chunks(max_chunk_bytes).collect()
}

fn restore(chunks: &[Vec<u8>]) -> Result<Machine, RestoreError> {
    let mut restorer = Restorer::new(SHARD);
    for chunk in chunks {
        restorer = restorer.chunk(chunk)?;
    }
    restorer.finish()
}

/// Returns why these chunks cannot be restored.
fn problem(chunks: &[Vec<u8>]) -> String {
    restore(chunks).err().expect("the chunks are invalid").to_string()
}

/// Creates a chunk of these items with a valid number and checksum.
fn forged(number: u32, items: &[(u8, &[u8])]) -> Vec<u8> {
    let mut rest = number.to_le_bytes().to_vec();
    for (tag, body) in items {
        rest.push(*tag);
        rest.extend_from_slice(&(body.len() as u32).to_le_bytes());
        rest.extend_from_slice(body);
    }
    [xxh3_64(&rest).to_le_bytes().to_vec(), rest].concat()
}

fn header() -> Vec<u8> {
    [&MAGIC[..], &FORMAT.to_le_bytes(), &SHARD.0.to_le_bytes(), &9u64.to_le_bytes(), &8u64.to_le_bytes()]
        .concat()
}

#[test]
fn an_empty_store_can_be_restored() {
    let machine = Machine::new(SHARD);
    let copy = restored(&machine, DEFAULT_CHUNK_BYTES);
    assert_eq!((copy.hash(), copy.applied(), copy.stats()), (machine.hash(), 0, machine.stats()));
}

#[test]
fn the_state_can_be_restored_with_any_chunk_size() {
    let rig = rig();
    for max_chunk_bytes in [0, 1, 50, 100, 333, 4096, DEFAULT_CHUNK_BYTES] {
        let copy = restored(&rig.machine, max_chunk_bytes);
        assert_eq!(copy.hash(), rig.machine.hash());
        assert_eq!(copy.stats(), rig.machine.stats());
        assert_eq!(copy.next_deadline(), rig.machine.next_deadline());
        assert_eq!(chunks(&copy, max_chunk_bytes), chunks(&rig.machine, max_chunk_bytes));
    }
}

#[test]
fn a_chunk_exceeds_its_size_only_for_one_large_item() {
    let mut rig = rig();
    rig.op(put("large", &"x".repeat(1000))).unwrap();
    let chunks = chunks(&rig.machine, 200);
    let long: Vec<&Vec<u8>> = chunks.iter().filter(|chunk| chunk.len() > 200).collect();
    assert!(chunks.len() > 10 && long.len() == 1, "{} chunks, {} long", chunks.len(), long.len());
    assert!(long[0].len() < 1200);
}

#[test]
fn a_frozen_copy_does_not_change() {
    let mut rig = rig();
    let (frozen, hash) = (rig.machine.freeze(), rig.machine.hash());
    rig.op(put("s1", "later")).unwrap();
    rig.advance(100_000);
    assert_ne!(rig.machine.hash(), hash);
    assert_eq!(frozen.hash(), hash);
    let chunks: Vec<_> = frozen.chunks(300).collect();
    let copy = restore(&chunks).unwrap();
    assert_eq!(copy.hash(), hash);
    rig.machine = copy;
    assert_eq!(rig.get("s1"), value("by a session", 3));
}

#[test]
fn every_bit_flip_is_detected() {
    let chunks = chunks(&rig().machine, 700);
    for (number, at) in
        chunks.iter().enumerate().flat_map(|(n, chunk)| (0..chunk.len()).map(move |at| (n, at)))
    {
        let mut damaged = chunks.clone();
        damaged[number][at] ^= 1 << (at % 8);
        assert_eq!(problem(&damaged), format!("chunk {number} of the snapshot is damaged"));
    }
}

#[test]
fn missing_duplicate_and_swapped_chunks_are_detected() {
    let chunks = chunks(&rig().machine, 700);
    assert!(chunks.len() > 4);
    let out_of_order = |expected: u32, found: u32| {
        format!("chunk {expected} of the snapshot is malformed: it has the number {found}")
    };
    let mut swapped = chunks.clone();
    swapped.swap(1, 2);
    assert_eq!(problem(&swapped), out_of_order(1, 2));
    let mut missing = chunks.clone();
    missing.remove(2);
    assert_eq!(problem(&missing), out_of_order(2, 3));
    let mut repeated = chunks.clone();
    repeated.insert(2, chunks[1].clone());
    assert_eq!(problem(&repeated), out_of_order(2, 1));
    assert_eq!(problem(&chunks[..chunks.len() - 1]), "the snapshot is incomplete");
    assert_eq!(problem(&[]), "the snapshot is incomplete");
    let short: Vec<_> = chunks.iter().map(|chunk| chunk[..chunk.len() - 1].to_vec()).collect();
    assert_eq!(problem(&short), "chunk 0 of the snapshot is damaged");
}

#[test]
fn a_snapshot_of_another_shard_is_rejected() {
    let other = ShardId(SHARD.0 + 1);
    let chunks = chunks(&Machine::new(other), 700);
    let why = format!("it belongs to shard {other}, not to {SHARD}");
    assert_eq!(problem(&chunks), format!("chunk 0 of the snapshot is malformed: {why}"));
}

#[test]
fn the_state_must_have_the_hash_that_was_saved() {
    let end = forged(0, &[(HEADER, &header()), (END, &[7; 16])]);
    assert!(problem(&[end]).starts_with("the restored state has hash "));
}

#[test]
fn invalid_chunks_with_valid_checksums_are_rejected() {
    let lease = |index: u64| [&SHARD.0.to_le_bytes()[..], &index.to_le_bytes(), &[1; 28]].concat();
    let mut nested = vec![0; 8];
    nested.extend([0x81, 0xa3, b'E', b'r', b'r'].repeat(5000));
    let record = [&[0u8][..], &1u64.to_le_bytes(), &[0; 28], &3u32.to_le_bytes(), b"keyvalue"].concat();
    let head = header();
    type Items<'a> = &'a [(u8, &'a [u8])];
    let cases: &[(Items<'_>, &str)] = &[
        (&[(LEASE, &lease(1))], "the header is missing"),
        (&[(HEADER, &head[..11])], "a truncated item"),
        (&[(HEADER, &head[..20])], "a truncated item"),
        (&[(HEADER, &[&head[..], b"x"].concat())], "a truncated item"),
        (&[(HEADER, &[&head[..], b"revision", b"x"].concat())], "unexpected bytes in an item"),
        (&[(HEADER, &head), (HEADER, &head)], "an unknown or misplaced item"),
        (&[(HEADER, &head), (77, &[])], "an unknown or misplaced item"),
        (&[(HEADER, &head), (LEASE, &lease(2)), (LEASE, &lease(2))], "the leases are out of order"),
        (&[(HEADER, &head), (LEASE, &lease(10))], "a lease ID above the revision"),
        (&[(HEADER, &head), (LEASE, &lease(2)[..39])], "a truncated item"),
        (&[(HEADER, &head), (REPLY, &[0; 9])], "a reply without a lease"),
        (&[(HEADER, &head), (LEASE, &lease(2)), (REPLY, &nested)], "an invalid reply"),
        (&[(HEADER, &head), (RECORD, &record[..40])], "an invalid record"),
        (&[(HEADER, &head), (RECORD, &record[..41])], "an invalid record"),
        (&[(HEADER, &head), (RECORD, &record), (RECORD, &record)], "the records are out of order"),
        (&[(HEADER, &head), (RECORD, &record), (LEASE, &lease(1))], "an unknown or misplaced item"),
        (&[(HEADER, &head), (END, &[0; 16]), (RECORD, &record)], "items after the end"),
    ];
    for (items, why) in cases {
        let expected = format!("chunk 0 of the snapshot is malformed: {why}");
        assert_eq!(problem(&[forged(0, items)]), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_are_rejected(garbage in proptest::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(restore(&[garbage]).is_err());
    }

    #[test]
    fn random_items_never_panic(
        log in log(40),
        flips in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..4),
    ) {
        let mut machine = Machine::new(SHARD);
        for (index, command) in (1..).zip(log) {
            machine.apply(index, command).ok();
        }
        let mut chunk = chunks(&machine, DEFAULT_CHUNK_BYTES).remove(0);
        let start = CHECKSUM_BYTES;
        for (at, byte) in flips {
            let at = start + usize::from(at) % (chunk.len() - start);
            chunk[at] = byte;
        }
        let checksum = xxh3_64(&chunk[start..]);
        chunk[..start].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(copy) = restore(&[chunk]) {
            prop_assert_eq!(copy.hash(), machine.hash());
        }
    }
}
