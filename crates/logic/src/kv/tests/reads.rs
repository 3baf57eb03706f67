use super::*;

fn rig() -> Rig {
    let mut rig = Rig::new();
    for key in ["", "a", "b", "ba", "bb", "c"] {
        rig.op(put(key, &key.to_uppercase())).unwrap();
    }
    rig
}

/// Returns the keys of a page, and the start of the next one.
fn page(rig: &Rig, range: Range) -> (Vec<String>, Bytes) {
    match rig.machine.read(&Op::Range(range)).expect("a read").result {
        OpResult::Records { records, next } => {
            let key = |record: &Record| String::from_utf8(record.key.to_vec()).expect("text");
            (records.iter().map(key).collect(), next)
        }
        other => panic!("unexpected result of a range: {other:?}"),
    }
}

fn range(start: &str, end: &str) -> Range {
    Range { start: bytes(start), end: bytes(end), ..Range::default() }
}

#[test]
fn a_range_includes_its_start_but_not_its_end() {
    let rig = rig();
    for (start, end, keys) in [
        ("", "", &["", "a", "b", "ba", "bb", "c"][..]),
        ("a", "bb", &["a", "b", "ba"]),
        ("aa", "b", &[]),
        ("b", "b", &[]),
        ("c", "a", &[]),
        ("bb", "", &["bb", "c"]),
    ] {
        assert_eq!(
            page(&rig, range(start, end)),
            (keys.iter().map(ToString::to_string).collect(), Bytes::new())
        );
    }
}

#[test]
fn a_prefix_is_a_range() {
    let rig = rig();
    assert_eq!(page(&rig, Range::prefix("b")).0, ["b", "ba", "bb"]);
    assert_eq!(page(&rig, Range::prefix("")).0.len(), 6);
}

#[test]
fn the_end_of_a_prefix_range_skips_ff_bytes() {
    let (prefix_end, end) =
        (|text: &'static [u8]| Range::prefix(text).end, |text: &'static [u8]| Bytes::from_static(text));
    assert_eq!(
        (prefix_end(b"a"), prefix_end(b"a\xff"), prefix_end(b"\xff\xff"), prefix_end(b"")),
        (end(b"b"), end(b"b"), end(b""), end(b""))
    );
}

#[test]
fn pages_have_neither_gaps_nor_duplicates() {
    let rig = rig();
    for (max_keys, max_bytes) in [(1, 0), (2, 0), (4, 0), (0, 1), (0, 5), (3, 4)] {
        let mut found = Vec::new();
        let mut next = Range { max_keys, max_bytes, ..Range::default() };
        // Bounded, in case a page repeats itself.
        for _ in 0..6 {
            let (keys, start) = page(&rig, next.clone());
            found.extend(keys);
            if start.is_empty() {
                break;
            }
            next.start = start;
        }
        assert_eq!(found, ["", "a", "b", "ba", "bb", "c"], "{max_keys} keys, {max_bytes} bytes");
    }
}

#[test]
fn the_size_limit_is_respected_except_for_the_first_record() {
    let mut rig = Rig::new();
    for key in ["a", "b", "c"] {
        rig.op(put(key, &"x".repeat(99))).unwrap();
    }
    let keys = |max_bytes, keys_only| page(&rig, Range { max_bytes, keys_only, ..Range::default() }).0.len();
    assert_eq!((keys(1, false), keys(199, false), keys(200, false), keys(2, true)), (1, 1, 2, 2));
}

#[test]
fn the_version_of_a_single_key_can_be_read() {
    let rig = rig();
    let look =
        |key: &str| rig.machine.read(&Op::Range(Range::version_of(&bytes(key)))).expect("a read").result;
    let OpResult::Records { records, next } = look("b") else { panic!("no records") };
    assert_eq!(
        (records.len(), &records[0].key[..], records[0].value.len(), next.len()),
        (1, &b"b"[..], 0, 0)
    );
    assert_eq!(look("bab"), OpResult::Records { records: Vec::new(), next: Bytes::new() });
}

#[test]
fn writes_are_rejected_as_reads() {
    assert!(matches!(rig().machine.read(&put("k", "v")), Err(KvError::Malformed(_))));
}
