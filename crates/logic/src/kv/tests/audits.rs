//! The labels of changes, the reads that return them, and the condition on the last change of a key.

use proptest::prelude::*;

use super::arbitrary::log_with_loads;
use super::*;
use crate::features::{LABELS, LINEAGES};
use crate::kv::journal::Change;
use crate::verify::store::StoreModel;

fn labeled_rig() -> Rig {
    let mut rig = Rig::new();
    rig.run(Command::use_level(LABELS).labeled(1, String::new())).expect("it is applied");
    rig
}

fn write(rig: &mut Rig, unix_ms: u64, by: &str, op: Op) {
    rig.run(Command::Do(op).labeled(unix_ms, by.to_owned())).expect("it is applied");
}

fn of_key(key: &Bytes) -> Audit {
    let Range { start, end, .. } = Range::version_of(key);
    Audit { start, end, ..Audit::default() }
}

/// Returns the entries of all pages, and the number of changes that they have looked at.
fn audit(machine: &Machine, mut request: Audit) -> Result<(Vec<AuditEntry>, u64), KvError> {
    let mut entries = Vec::new();
    let mut all_steps = 0;
    loop {
        let (outcome, steps) =
            machine.read_with_steps(&Op::Audit(Box::new(request.clone()))).expect("it is quick");
        let OpResult::Audit(page) = outcome?.result else { panic!("not a page") };
        entries.extend(page.entries);
        all_steps += steps;
        let Some(next) = page.next else { return Ok((entries, all_steps)) };
        assert_ne!(next, (request.revisions.max, request.skip), "each reply makes progress");
        (request.revisions.max, request.skip) = next;
    }
}

fn is_unchanged_since(rig: &mut Rig, key: &str, revision: Revision) -> bool {
    let compare = Compare { result: Relation::Less, ..Compare::new(key, Target::Changed(revision + 1)) };
    matches!(rig.txn(vec![compare], Vec::new()), Ok(OpResult::Txn { succeeded: true, .. }))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn audits_and_holdings_are_those_of_the_model(
        log in log_with_loads(90),
        restore_at in 1..90u64,
        max_changes in 0..4u32,
        since_ms in proptest::option::of(0..30u64),
        until_ms in proptest::option::of(20..50u64),
        by in proptest::option::of(proptest::sample::select(&["", "ann"][..])),
    ) {
        let mut machine = Machine::new(SHARD);
        let mut model = StoreModel::new(SHARD);
        let start = LogCommand::new(0, None, Command::LimitHistory { bytes: u64::MAX });
        for (index, command) in (1..).zip(log.into_iter().chain([start])) {
            prop_assert_eq!(machine.apply(index, command.clone()), model.apply(&command));
            model.compact(machine.stats().oldest_revision);
            if index == restore_at {
                machine = restored(&machine, 300);
            }
        }
        let holdings = machine.freeze().holdings().map(|(name, load)| ((*name).clone(), load.held)).collect::<Vec<_>>();
        prop_assert_eq!(holdings, Vec::from_iter(model.holdings()));
        if machine.stats().is_closed {
            return Ok(());
        }
        let oldest = machine.stats().oldest_revision;
        let events = model.changes(&Changes { after: oldest, previous: true, ..Changes::default() }, u64::MAX);
        let label = |revision| model.labels.get(&revision).cloned();
        let mut expected = Vec::new();
        for event in events.iter().rev() {
            let is_selected = match label(event.revision()) {
                Some(label) => since_ms.is_none_or(|it| label.unix_ms >= it)
                    && until_ms.is_none_or(|it| label.unix_ms <= it)
                    && by.is_none_or(|it| label.by == it && !label.is_expiry),
                None => (since_ms, until_ms, by) == (None, None, None),
            };
            let of_key = events.iter().filter(|other| other.record.key == event.record.key).map(Event::revision);
            let follows = of_key.clone().filter(|it| *it < event.revision()).max().unwrap_or(0);
            let last = of_key.max().filter(|it| *it > event.revision()).map(|it| (it, label(it)));
            if is_selected {
                expected.push(AuditEntry { event: event.clone(), label: label(event.revision()), follows, last });
            }
        }
        let read = |range: Audit| {
            let request = Audit { since_ms, until_ms, by: by.map(String::from), max_changes, ..range };
            let (mut entries, _) = audit(&machine, request).expect("nothing is compacted meanwhile");
            entries.iter_mut().filter(|entry| entry.follows <= oldest).for_each(|entry| entry.follows = 0);
            entries
        };
        prop_assert_eq!(&read(Audit::default()), &expected);
        for key in events.iter().map(|event| &event.record.key) {
            let expected = Vec::from_iter(expected.iter().filter(|it| it.event.record.key == key).cloned());
            prop_assert_eq!(read(of_key(key)), expected);
        }
    }
}

#[test]
fn a_label_takes_16_bytes() {
    assert_eq!(size_of::<Change>(), 48 + 16);
}

#[test]
fn the_history_of_a_key_costs_what_it_returns() {
    let mut rig = labeled_rig();
    let keys = Vec::from_iter((0..100).map(|number| put(&format!("k{number}"), "1")));
    for round in 0..200 {
        let command = Command::Txn(Txn { then: keys.clone(), ..Txn::default() });
        rig.run(command.labeled(round, "ann".to_owned())).expect("it is applied");
        if round % 50 == 0 {
            write(&mut rig, round, "bob", put("rare", "1"));
            write(&mut rig, round, "bob", Op::delete_prefix("k"));
        }
    }
    let (entries, steps) = audit(&rig.machine, of_key(&bytes("rare"))).expect("it is read");
    assert_eq!(entries.len(), 4);
    assert!(steps < 50, "{steps}");
    // This key comes so late in each of its revisions that it is found through checkpoints, not in the journal.
    assert_eq!(audit(&rig.machine, of_key(&bytes("k99"))).expect("it is read").0.len(), 204);
    assert!(audit(&rig.machine, Audit::default()).expect("it is read").1 > 20_000);
}

#[test]
fn the_hash_covers_times_and_authors() {
    let hash = |unix_ms, by| {
        let mut rig = labeled_rig();
        write(&mut rig, unix_ms, by, put("a", "1"));
        rig.machine.hash()
    };
    assert_eq!(hash(5, "ann"), hash(5, "ann"));
    assert_ne!(hash(5, "ann"), hash(6, "ann"));
    assert_ne!(hash(5, "ann"), hash(5, "bob"));
}

#[test]
fn the_store_knows_how_far_back_its_labels_reach() {
    let reach = |rig: &mut Rig| {
        rig.restart_from_snapshot(64);
        rig.machine.stats().history_since_ms
    };
    let mut rig = labeled_rig();
    for unix_ms in [100, 200, 300, 400] {
        write(&mut rig, unix_ms, "ann", put("a", "1"));
    }
    assert_eq!(reach(&mut rig), Some(0), "nothing is missing");
    let bytes = rig.machine.stats().history_bytes - 1;
    rig.run(Command::LimitHistory { bytes }.labeled(900, String::new())).expect("it is applied");
    assert_eq!(reach(&mut rig), Some(101));
    rig.run(Command::Compact { below: 4 }).expect("it is applied");
    assert_eq!(reach(&mut rig), Some(301), "a compaction erases what its revision has replaced");
    rig.run(Command::RaiseRevision { to: 99 }.labeled(900, String::new())).expect("it is applied");
    assert_eq!(reach(&mut rig), Some(900));

    let mut upgraded = Rig::new();
    upgraded.run(Command::use_level(LINEAGES)).expect("it is applied");
    upgraded.op(put("a", "1")).expect("it is applied");
    assert_eq!(reach(&mut upgraded), None);
    upgraded.run(Command::use_level(LABELS).labeled(700, String::new())).expect("it is applied");
    assert_eq!(reach(&mut upgraded), Some(700));
}

#[test]
fn a_key_that_came_and_went_has_changed() {
    let mut rig = labeled_rig();
    write(&mut rig, 1, "ann", put("a", "1"));
    write(&mut rig, 1, "ann", delete("a"));
    let seen = rig.machine.stats().revision;
    write(&mut rig, 1, "bob", put("b", "1"));
    assert!(is_unchanged_since(&mut rig, "a", seen) && is_unchanged_since(&mut rig, "never", seen));
    assert!(!is_unchanged_since(&mut rig, "a", seen - 1) && !is_unchanged_since(&mut rig, "b", seen));
    write(&mut rig, 1, "bob", put("a", "2"));
    write(&mut rig, 1, "bob", delete("a"));
    assert!(!is_unchanged_since(&mut rig, "a", seen));
    rig.run(Command::LimitHistory { bytes: 0 }).expect("it is applied");
    assert!(!is_unchanged_since(&mut rig, "a", seen), "a forgotten deletion must not pass");
}

#[test]
fn a_reader_learns_that_the_rest_of_its_revision_is_gone() {
    let mut rig = labeled_rig();
    rig.txn(Vec::new(), vec![put("a", "1"), put("b", "1")]).expect("it is applied");
    let rest = Audit { revisions: Revisions { min: 0, max: 2 }, skip: 1, ..Audit::default() };
    assert_eq!(audit(&rig.machine, rest.clone()).expect("it is read").0.len(), 1);
    rig.run(Command::LimitHistory { bytes: 0 }).expect("it is applied");
    assert_eq!(audit(&rig.machine, rest), Err(KvError::Compacted { asked: 2, oldest: 3 }));
}
