//! Which deletions the history keeps, for how long, and within which space.

use std::time::Duration;

use super::*;
use crate::features::LABELS;
use crate::kv::Limits;
use crate::requests::keeping::{Compaction, Keeping, KeptDeletions, Space};
use crate::requests::retention::Retention;

const MIB: u64 = 1 << 20;
const MINUTE_MS: u64 = 60_000;
/// With their overhead, about 100 of these values take 1 MiB.
const VALUE_BYTES: usize = 10_000;

/// A store whose leader shortens the history after each command.
struct Shard {
    rig: Rig,
    retention: Retention,
    limits: Limits,
    compaction: Option<Compaction>,
    unix_ms: u64,
}

impl Shard {
    fn new(max_store_bytes: u64) -> Shard {
        let limits = Limits { history_bytes: MIB, max_store_bytes, ..Limits::default() };
        let retention = Retention::default();
        let mut shard = Shard { rig: Rig::new(), retention, limits, compaction: None, unix_ms: 1 << 40 };
        shard.run(Command::use_level(LABELS));
        shard
    }

    fn keeping_in(&self, space: Space) -> Option<Keeping> {
        let machine = &self.rig.machine;
        Keeping::of(
            machine.deletions(),
            &machine.stats(),
            &self.limits,
            || space,
            self.compaction,
            self.unix_ms,
        )
    }

    fn keeping(&self) -> Option<Keeping> {
        let free = self.limits.max_store_bytes - self.rig.machine.stats().bytes;
        self.keeping_in(Space { free, shards: 1, ..Space::default() })
    }

    fn report(&self) -> KeptDeletions {
        self.keeping().expect("a large deletion").report
    }

    fn run(&mut self, command: Command) {
        self.rig.run(command.labeled(self.unix_ms, "ann".to_owned())).expect("it is applied");
        let now = Duration::from_millis(self.unix_ms);
        self.retention.observe(self.rig.machine.stats(), now);
        self.retention.keep(self.keeping().map_or(0, |keeping| keeping.history_bytes));
        if let Some(bytes) = self.retention.due(&self.limits, now) {
            self.rig.run(Command::LimitHistory { bytes }).expect("it is applied");
            self.retention.observe(self.rig.machine.stats(), now);
        }
    }

    fn put(&mut self, key: String, lifetime: Lifetime) {
        self.run(Command::Do(Op::Put { key: key.into(), value: vec![0; VALUE_BYTES].into(), lifetime }));
    }

    fn fill(&mut self, prefix: &str, count: usize) {
        (0..count).for_each(|number| self.put(format!("{prefix}{number}"), Lifetime::Forever));
    }

    /// Returns the revision before the deletion.
    fn fill_and_delete(&mut self, count: usize) -> Revision {
        self.fill("app/", count);
        let before = self.rig.machine.stats().revision;
        self.run(Command::Do(Op::delete_prefix("app/")));
        before
    }

    /// Overwrites about 100 kB in each minute.
    fn pass(&mut self, minutes: u64) {
        for _ in 0..minutes {
            self.unix_ms += MINUTE_MS;
            self.fill("other/", 10);
        }
    }

    fn can_read(&self, revision: Revision) -> bool {
        self.rig.machine.stats().oldest_revision <= revision
    }

    fn history_bytes(&self) -> u64 {
        self.rig.machine.stats().history_bytes
    }
}

#[test]
fn a_large_deletion_stays_for_an_hour_also_after_a_restart() {
    for count in [30, 300] {
        let mut shard = Shard::new(100 * MIB);
        let before = shard.fill_and_delete(count);
        shard.pass(30);
        let report = shard.report();
        assert_eq!((report.oldest.revision, report.oldest.left_ms), (before + 1, 31 * MINUTE_MS));
        shard.rig.restart_from_snapshot(4096);
        shard.retention = Retention::default();
        assert_eq!(shard.report(), report);
        shard.pass(30);
        assert!(shard.can_read(before));
        shard.pass(1);
        assert!(shard.keeping().is_none() && shard.history_bytes() <= MIB);
    }
}

#[test]
fn a_higher_budget_keeps_the_same_deletions_as_the_default() {
    let mut shard = Shard::new(4096 * MIB);
    shard.limits.history_bytes = 1024 * MIB;
    shard.fill_and_delete(1700);
    assert_eq!(shard.report().newest.left_ms, 61 * MINUTE_MS);
}

#[test]
fn many_requests_are_one_deletion_unless_they_pause() {
    for (pause_ms, is_kept) in [(MINUTE_MS - 1, true), (MINUTE_MS, false)] {
        let mut shard = Shard::new(100 * MIB);
        shard.fill("app/", 200);
        let before = shard.rig.machine.stats().revision;
        for number in 0..200 {
            shard.run(Command::Do(Op::Delete { key: format!("app/{number}").into() }));
            shard.unix_ms += if number % 20 == 0 { pause_ms } else { 0 };
        }
        shard.pass(50);
        assert_eq!(shard.can_read(before), is_kept);
    }
}

#[test]
fn queues_overwrites_and_what_an_undo_leaves_out_cost_no_more_history() {
    let mut shard = Shard::new(100 * MIB);
    shard.fill("queue/", 100);
    for number in 0..500 {
        shard.put(format!("queue/{}", number + 100), Lifetime::Forever);
        shard.run(Command::Do(Op::Delete { key: format!("queue/{number}").into() }));
    }
    shard.pass(20);
    shard.fill_and_delete(20);
    shard.fill("m/{m}/log/", 100);
    shard.run(Command::Do(Op::delete_prefix("m/")));
    let lease = shard.rig.grant(100_000, 0);
    (0..100).for_each(|number| shard.put(format!("leased/{number}"), Lifetime::Lease(lease)));
    shard.run(Command::Do(Op::delete_prefix("leased/")));
    (0..100).for_each(|number| shard.put(format!("brief/{number}"), Lifetime::Ttl(10)));
    shard.rig.now_ms += 20;
    shard.run(Command::Advance);
    assert_eq!((shard.rig.get("brief/0"), shard.keeping()), (None, None));
    shard.pass(3);
    assert!(shard.history_bytes() <= MIB);
}

#[test]
fn repeated_deletions_keep_only_the_last_hour() {
    let mut shard = Shard::new(1000 * MIB);
    let mut befores = Vec::new();
    for _ in 0..20 {
        befores.push(shard.fill_and_delete(100));
        shard.pass(10);
    }
    let KeptDeletions { oldest, newest, .. } = shard.report();
    assert_eq!([oldest.revision, newest.revision], [befores[14] + 1, befores[19] + 1]);
    assert!(shard.can_read(befores[14]) && !shard.can_read(befores[12]));
}

#[test]
fn a_deletion_stays_as_long_as_its_report_has_spare_space() {
    let mut shard = Shard::new(8 * MIB);
    let before = shard.fill_and_delete(300);
    shard.pass(2);
    let promised = shard.history_bytes() + shard.report().oldest.spare_bytes;
    while shard.history_bytes() + 2 * VALUE_BYTES as u64 <= promised {
        shard.fill("other/", 1);
        assert!(shard.can_read(before));
    }
    assert!((6 * MIB..7 * MIB).contains(&promised), "half of the free space, and what was freed: {promised}");
    shard.pass(2);
    assert!(!shard.can_read(before) && shard.keeping().is_none() && shard.history_bytes() <= MIB);
}

#[test]
fn records_and_other_shards_get_their_space() {
    let mut shard = Shard::new(8 * MIB);
    shard.fill_and_delete(300);
    let among_others = |of_others| {
        let space = Space { free: 8 * MIB, of_others, shards: 16, is_disk_taken: false };
        let Keeping { history_bytes, report } = shard.keeping_in(space).expect("a large deletion");
        (history_bytes / MIB, report.newest.left_ms > 0)
    };
    assert_eq!([among_others(MIB), among_others(6 * MIB)], [(3, true), (2, false)]);
    for number in 0..750 {
        shard.put(format!("new/{number}"), Lifetime::Forever);
        assert!(shard.rig.machine.stats().bytes + shard.history_bytes() <= 8 * MIB);
    }
}

#[test]
fn a_compaction_and_a_wrong_clock_end_the_keeping() {
    let mut shard = Shard::new(100 * MIB);
    shard.compaction = Some(Compaction { keep_ms: 5 * MINUTE_MS, keep_revisions: 0 });
    let before = shard.fill_and_delete(100);
    shard.run(Command::Compact { below: before });
    assert_eq!(shard.report().oldest.left_ms, 5 * MINUTE_MS);
    shard.run(Command::Compact { below: before + 1 });
    assert_eq!(shard.keeping(), None);
    shard.rig.restart_from_snapshot(4096);
    assert_eq!(shard.keeping(), None);

    shard.fill_and_delete(100);
    assert!(shard.keeping().is_some());
    shard.unix_ms -= 100 * MINUTE_MS;
    assert_eq!(shard.keeping(), None);
}

#[test]
fn only_the_part_of_a_deletion_that_the_history_has_counts() {
    let mut shard = Shard::new(100 * MIB);
    shard.fill("app/", 100);
    let before = shard.rig.machine.stats().revision;
    (0..100).for_each(|number| shard.run(Command::Do(Op::Delete { key: format!("app/{number}").into() })));
    shard.run(Command::Compact { below: before + 50 });
    let report = shard.report();
    assert_eq!((report.oldest.revision, report.oldest.bytes / VALUE_BYTES as u64), (before + 51, 50));
    shard.rig.restart_from_snapshot(4096);
    assert_eq!(shard.report(), report);
    shard.run(Command::Compact { below: before + 90 });
    assert_eq!(shard.keeping(), None);
}
