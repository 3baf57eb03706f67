//! What selections cost, and that their shortcuts give the results of a scan.

use fastrand::Rng;

use super::*;
use crate::features::STORE_LEVELS;
use crate::kv::Sortings;
use crate::kv::limits::caps;
use crate::kv::row::RECORD_OVERHEAD;

fn name(number: usize) -> String {
    format!("k{number:07}")
}

/// Returns a store at feature level 6 with this many keys. They were written in large revisions.
fn filled(keys: usize) -> Rig {
    let mut rig = Rig::new();
    rig.run(Command::LimitHistory { bytes: u64::MAX }).expect("it starts the history");
    in_batches(&mut rig, (0..keys).map(|number| put(&name(number), "v")));
    rig
}

fn in_batches(rig: &mut Rig, ops: impl Iterator<Item = Op>) {
    for batch in ops.collect::<Vec<_>>().chunks(1000) {
        rig.txn(Vec::new(), batch.to_vec()).expect("the batch is small");
    }
}

/// Returns the steps of a selection, after comparing its result with that of a scan.
fn steps(rig: &Rig, select: &Select) -> u64 {
    let source = rig.machine.source();
    let (found, steps) = source.select(select, u64::MAX).ok().expect("the revision can be read");
    assert!(source.select_by_scan(select, u64::MAX).is_ok_and(|(scanned, _)| scanned == found), "{select:?}");
    steps
}

fn page(max_keys: u32, at: Revision) -> Select {
    Select { range: Range { max_keys, ..Range::default() }, at, count: true, ..Select::default() }
}

#[test]
fn a_page_with_its_count_costs_the_same_for_any_number_of_keys_and_checkpoints() {
    let costs = [1000, 10_000].map(|keys| {
        let mut rig = filled(keys);
        // These leave checkpoints before and among the keys of the first page.
        let short_lived = || (0..keys).map(|number| format!("{}/{number}", name(number % 5)));
        in_batches(&mut rig, short_lived().map(|key| put(&key, "")));
        in_batches(&mut rig, short_lived().map(|key| delete(&key)));
        let at = rig.machine.stats().revision;
        for number in 0..100 {
            for op in [delete(&name(number * 7)), put(&format!("new{number}"), ""), put("_quorate/x", "")] {
                rig.op(op).expect("it has no condition");
            }
        }
        [0, at].map(|at| steps(&rig, &page(10, at)))
    });
    assert_eq!(costs[0], costs[1]);
    assert!(costs[0][0] < 20 && costs[0][1] < 300, "{costs:?}");
}

#[test]
fn a_short_range_of_the_distant_past_does_not_search_all_later_changes() {
    let rig = filled(10_000);
    let range = Range::prefix("k000000");
    assert!(steps(&rig, &Select { range, at: 2, count: true, ..Select::default() }) <= 20);
}

#[test]
fn selections_equal_a_scan_whatever_has_changed_since_their_revision() {
    let mut random = Rng::with_seed(1);
    let key = |random: &mut Rng| {
        format!("{}{}", ["_quorate", "_quorate/", "_quorate0", "a"][random.usize(..4)], random.u8(..40))
    };
    let mut rig = filled(0);
    for _ in 0..1500 {
        let mut op = || if random.bool() { put(&key(&mut random), "v") } else { delete(&key(&mut random)) };
        rig.txn(Vec::new(), vec![op(), op()]).expect("it has no condition");
    }
    let revision = rig.machine.stats().revision;
    for _ in 0..1000 {
        let end = if random.bool() { String::new() } else { key(&mut random) };
        let range = Range {
            start: bytes(&key(&mut random)),
            end: bytes(&end),
            max_keys: random.u32(..9),
            ..Range::default()
        };
        let age = (1 << random.u8(..12)).min(revision);
        let select = Select {
            range,
            at: revision - random.u64(..=age),
            count: true,
            order: [Order::Key, Order::Version][random.usize(..2)],
            reverse: random.bool(),
            offset: random.u64(..3),
            ..Select::default()
        };
        steps(&rig, &select);
    }
}

#[test]
fn a_transaction_counts_any_number_of_keys_from_level_7_on() {
    const KEYS: u64 = 3000;
    let mut rig = filled(KEYS as usize);
    // Together, these counts visit more keys than a transaction may.
    let counts = caps::TXN_EFFORT / RECORD_OVERHEAD / KEYS + 1;
    let count = Op::Select(Box::new(Select { count_only: true, ..Select::default() }));
    let ops = [vec![put("new", "")], vec![count; counts as usize]].concat();
    let refused = rig.txn(Vec::new(), ops.clone()).expect_err("old replicas refuse it");
    assert!(refused.to_string().contains("max_txn_effort"), "{refused}");
    rig.run(Command::use_level(STORE_LEVELS)).expect("it has no condition");
    rig.restart_from_snapshot(1 << 20);
    let Ok(OpResult::Txn { results, .. }) = rig.txn(Vec::new(), ops) else { panic!("the counts are cheap") };
    assert_eq!(results[1], OpResult::Selected { records: Vec::new(), more: false, count: Some(KEYS + 1) });
}

/// Reads a selection page by page while its keys change. Returns the number of pages and of sorts.
fn read_sorted(rig: &mut Rig, mut select: Select) -> (usize, u64) {
    let whole = Select { range: Range::default(), ..select.clone() };
    let Ok(Reply { revision, result: OpResult::Selected { records: mut expected, more: false, count } }) =
        rig.machine.read(&Op::Select(Box::new(whole)))
    else {
        panic!("all keys fit into one reply")
    };
    let mut sortings = Sortings::default();
    for pages in 1.. {
        assert!(rig.machine.read_quickly(&Op::Select(Box::new(select.clone()))).is_none());
        let reply = rig.machine.freeze().select_with(&select, &mut sortings).expect("nothing is compacted");
        let OpResult::Selected { records, more, count: found } = reply.result else { panic!("a selection") };
        assert!(expected.drain(..records.len()).eq(records.clone()), "page {pages}");
        assert_eq!((more, found), (!expected.is_empty(), count));
        if !more {
            return (pages, sortings.sorts);
        }
        select = Select { at: revision, offset: select.offset + records.len() as u64, ..select };
        let next = |position: usize| expected[position.min(expected.len() - 1)].key.clone();
        rig.txn(Vec::new(), vec![Op::put(next(1), "changed"), Op::Delete { key: next(0) }])
            .expect("it is small");
    }
    unreachable!("the last page returns")
}

#[test]
fn a_sorted_selection_is_sorted_once_for_all_its_pages() {
    let range = Range { max_bytes: 900, ..Range::default() };
    let select = Select { range, count: true, order: Order::Modified, reverse: true, ..Select::default() };
    assert_eq!(read_sorted(&mut filled(3000), select), (30, 1));
}

#[test]
fn the_order_of_very_many_bytes_of_keys_is_kept_in_parts() {
    let mut rig = filled(0);
    in_batches(&mut rig, (0..1100).map(|number| put(&format!("{number:07000}"), &(number % 7).to_string())));
    let range = Range { max_bytes: 1 << 20, ..Range::default() };
    assert_eq!(read_sorted(&mut rig, Select { range, order: Order::Value, ..Select::default() }).1, 2);
}
