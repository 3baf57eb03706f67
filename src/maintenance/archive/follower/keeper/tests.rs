//! Simulates weeks of archiving without a cluster: a driver writes a follower's files, and the keeper's rules merge and
//! prune them.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::super::super::format::{Block, Change, FORMAT, Point, ShardPoint};
use super::super::super::names::{Name, Position, Span};
use super::super::super::{Archive, Line, Rebuilt, Target, check, rebuild, tidy};
use super::tidy_up;
use crate::logic::access::Roster;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Event, Label, Range, Record, Revision};
use crate::maintenance::backup::Reader;
use crate::maintenance::store::{Listed, Store};
use crate::messages::backup::{Part, head};

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
const WEEK_S: u64 = 7 * DAY_S;
const DATE_MS: u64 = 1_800_000_000_000;
const LINE: &str = "line-1800000000-0000";
const KEYS: u64 = 10;

/// The most names that a bucket returns for one request.
const PAGE: u64 = 1000;

/// The files of one line, with a count of the requests.
#[derive(Default)]
struct Memory {
    files: Mutex<BTreeMap<String, Bytes>>,
    requests: AtomicU64,
    /// Requests fail from this count on, unless it is 0.
    fails_from: AtomicU64,
}

impl Memory {
    fn count(&self, requests: u64) -> io::Result<()> {
        let count = self.requests.fetch_add(requests, Relaxed);
        if (1..=count).contains(&self.fails_from.load(Relaxed)) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }
}

impl Store for Memory {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        if directory.is_empty() {
            return self.count(1).map(|()| vec![Listed { name: LINE.to_owned(), bytes: None }]);
        }
        let files = self.files.lock();
        self.count(files.len() as u64 / PAGE + 1)?;
        let entry = |(file, content): (&String, &Bytes)| Listed {
            name: file[LINE.len() + 1..].to_owned(),
            bytes: Some(content.len() as u64),
        };
        Ok(files.iter().map(entry).collect())
    }

    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>> {
        self.count(1)?;
        Ok(Box::new(Cursor::new(
            self.files.lock().get(file).ok_or(io::ErrorKind::NotFound)?.slice(offset as usize..),
        )))
    }

    fn write(&self, file: &str, content: &mut dyn Read, _: u64) -> io::Result<()> {
        self.count(1)?;
        let mut whole = Vec::new();
        content.read_to_end(&mut whole)?;
        self.files.lock().insert(file.to_owned(), whole.into());
        Ok(())
    }

    fn write_once(&self, _: &str, _: &[u8]) -> io::Result<()> {
        unreachable!("only the reader writes the ID")
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        self.count(1)?;
        self.files.lock().remove(file);
        Ok(())
    }

    fn locate(&self, file: &str) -> String {
        file.to_owned()
    }
}

/// Returns the record that a revision writes. Revisions cycle through the keys.
fn record(revision: Revision) -> Record {
    let key = format!("key{}", revision % KEYS).into();
    Record { key, value: revision.to_string().into(), version: 1, modified: revision, ..Record::default() }
}

fn state_at(revision: Revision) -> Vec<Record> {
    let mut records = Vec::from_iter((revision + 1 - KEYS..=revision).map(record));
    records.sort_by(|one, other| one.key.cmp(&other.key));
    records
}

fn records_of(rebuilt: &Rebuilt) -> Vec<Record> {
    let mut reader = Reader::new(rebuilt.open().expect("it opens")).expect("it has a head");
    let parts = std::iter::from_fn(|| reader.next().expect("it is whole"));
    parts.flat_map(|part| if let Part::Keys(records) = part { records } else { Vec::new() }).collect()
}

/// Writes what the reader and the writer would write for a cluster with one shard.
struct Driver {
    memory: Arc<Memory>,
    line: Line,
    keep_for: Duration,
    revision: Revision,
    unix_ms: u64,
}

impl Driver {
    fn new(keep_for_s: u64) -> Driver {
        let memory = Arc::new(Memory::default());
        let line = Line::unlisted(memory.clone(), LINE.to_owned());
        let keep_for = Duration::from_secs(keep_for_s);
        let mut driver = Driver { memory, line, keep_for, revision: KEYS, unix_ms: DATE_MS - 1000 };
        driver.write(Name::Start(driver.position()), &[]);
        driver.change(DATE_MS);
        driver.round(0);
        driver
    }

    fn position(&self) -> Position {
        Position::new([self.revision], self.unix_ms)
    }

    fn write(&self, name: Name, content: &[u8]) {
        self.line.store.write_bytes(&self.line.path(name), content).expect("the store works");
    }

    /// Writes a file with the next revision.
    fn change(&mut self, unix_ms: u64) {
        let from = self.position();
        (self.revision, self.unix_ms) = (self.revision + 1, unix_ms);
        let shards =
            vec![ShardPoint { after: self.revision - 1, revision: self.revision, label_ms: unix_ms }];
        let point = Point { unix_ms, since_ms: unix_ms - 1, shards, blocks: 1, ..Point::default() };
        let event = Event { record: record(self.revision), previous: None };
        let change = Change { event, label: Some(Label { unix_ms, ..Label::default() }) };
        let content = [FORMAT, &point.encode(), &Block::Changes(ShardId(1), vec![change]).encode()].concat();
        self.write(Name::Changes(Span { from, to: self.position() }), &content);
    }

    /// Does what a round of the keeper does.
    fn round(&mut self, followed_s: u64) {
        self.line.list().expect("the store works");
        if tidy::needs_base(&self.line.index, Some(self.keep_for), followed_s) {
            let content = [
                head(Part::Begin { id: 1, cluster: "c".to_owned() }, Roster::default()),
                Part::Shard { shards: 1, revision: self.revision }.encode(),
                Part::Keys(state_at(self.revision)).encode(),
                Part::End { keys: KEYS }.encode(),
            ];
            self.write(Name::Base { at: self.position(), followed_s }, &content.concat());
            self.line.list().expect("the store works");
        }
        tidy_up(&mut self.line, Some(self.keep_for), followed_s, &|_| {}).expect("the files are intact");
    }

    fn open(&self, target: &Target) -> Line {
        let line = Archive::open(&self.line.store, None).and_then(|archive| archive.choose(target));
        line.expect("the archive has one line")
    }

    /// Checks that a target restores to a revision, and returns the number of requests for that.
    fn restore(&self, target: &Target, revision: Revision) -> u64 {
        let before = self.memory.requests.load(Relaxed);
        let rebuilt = rebuild(&mut self.open(target), target, &Range::default(), &|_, _| {});
        let rebuilt = rebuilt.unwrap_or_else(|error| panic!("{target:?} fails: {error:?}"));
        assert_eq!(rebuilt.revisions, [revision], "{target:?}");
        assert_eq!(records_of(&rebuilt), state_at(revision), "{target:?}");
        self.memory.requests.load(Relaxed) - before
    }
}

fn before(revision: Revision) -> Target {
    Target::Before([(ShardId(1), revision)].into())
}

#[test]
fn a_week_with_a_file_each_second_is_listed_and_restored_with_few_requests() {
    const MAX_REQUESTS: u64 = 1000;
    let mut driver = Driver::new(WEEK_S);
    let first = driver.revision;
    // The first base expires, and the run ends when the most files are waiting for their merges.
    let end_s = WEEK_S + DAY_S + 3 * HOUR_S - 1;
    let (mut most_files, mut most_after_base) = (0, 0);
    for second in 1..=end_s {
        driver.change(DATE_MS + second * 1000);
        if second % 60 == 30 {
            driver.round(second);
            let run = &driver.line.index.runs[0];
            let base = run.bases.last().expect("the line has a base");
            let needed = run.files.iter().filter(|file| file.span.to > base.at).count();
            most_after_base = most_after_base.max(needed as u64);
            most_files = most_files.max(driver.memory.files.lock().len() as u64);
        }
    }
    let requests = driver.memory.requests.load(Relaxed);
    let line = driver.open(&Target::Latest);
    let for_listing = driver.memory.requests.load(Relaxed) - requests;
    let (first_ms, last_ms) = line.index.reach_ms().expect("it has a base");
    assert!((WEEK_S..=WEEK_S + DAY_S + 2 * HOUR_S).contains(&((last_ms - first_ms) / 1000)), "{first_ms}");
    assert!(first_ms > DATE_MS, "nothing was pruned");
    assert_eq!(line.index.gaps(), []);

    // The second before a base needs the most files.
    let longest = line.index.bases().skip(1).map(|base| (base.at.unix_ms - DATE_MS) / 1000 - 1);
    let mut most = driver.restore(&Target::Latest, driver.revision);
    for second in longest.step_by(3).chain([end_s - WEEK_S, end_s - 3 * DAY_S - 12_345, end_s - 1]) {
        most = most.max(driver.restore(&Target::At(DATE_MS + second * 1000 + 500), first + second));
        most = most.max(driver.restore(&before(first + second), first + second - 1));
    }
    println!(
        "{for_listing} requests for a listing, at most {most} for a restore; at most {most_files} files, and \
         {most_after_base} after a base"
    );
    assert!(for_listing <= MAX_REQUESTS && most <= MAX_REQUESTS, "{for_listing}, {most}");
    // A restore at any other moment of the week lists these files, and reads some of them twice to find its cut.
    assert!(most_files / PAGE + most_after_base + 20 <= MAX_REQUESTS, "{most_files}, {most_after_base}");
}

/// The cluster is idle at times, no follower works at others, and the wall clock jumps by hours and by years. A second
/// follower pauses after its listing, acts on that days later, and may be killed at any request.
fn prune_for_weeks(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let keep_for_s = [6 * HOUR_S, DAY_S, 3 * DAY_S, WEEK_S][random.usize(..4)];
    let mut driver = Driver::new(keep_for_s);
    // The true time at which each revision was made.
    let mut made = vec![(0, driver.revision)];
    let (mut now_s, mut followed_s, mut error_ms) = (0, 0, 0_i64);
    let mut paused: Option<(Line, u64)> = None;
    let mut idle_until_s = 0;
    let mut jumps = 0;
    // The machine of a follower may count a little too fast.
    let rate = 1.0 + random.f64() / 100.0;
    while followed_s < 3 * WEEK_S {
        let step_s = random.u64(60..HOUR_S);
        now_s += step_s;
        followed_s += (step_s as f64 * rate) as u64;
        match random.u16(..400) {
            0 => now_s += random.u64(..2 * WEEK_S),
            1 | 2 => idle_until_s = now_s + random.u64(..3 * DAY_S),
            3..7 => {
                error_ms = random.i64(-1000..1000) * [0, 10_000, 1_000_000_000][random.usize(..3)];
                jumps += 1;
            }
            7..40 if paused.is_none() => paused = Some((driver.open(&Target::Latest), followed_s)),
            7..30 => {
                let (mut line, followed_s) = paused.take().expect("the last arm has matched otherwise");
                let memory = &driver.memory;
                memory.fails_from.store(memory.requests.load(Relaxed) + random.u64(1..20), Relaxed);
                // This may also fail on a file that the other follower has deleted.
                let _ = tidy_up(&mut line, Some(driver.keep_for), followed_s, &|_| {});
                memory.fails_from.store(0, Relaxed);
            }
            _ => {}
        }
        if now_s >= idle_until_s {
            driver.change((DATE_MS + now_s * 1000).saturating_add_signed(error_ms));
            made.push((now_s, driver.revision));
        }
        driver.round(followed_s);

        let oldest = made.partition_point(|(at_s, _)| at_s + keep_for_s <= now_s).saturating_sub(1);
        let mut line = driver.open(&Target::Latest);
        let [run] = &line.index.runs[..] else { panic!("the line is interrupted: {:?}", line.index.runs) };
        assert!(
            run.bases[0].at.sum <= made[oldest].1.into() && run.to.sum == driver.revision.into(),
            "{run:?}"
        );
        // Pruning lags by the safety margin, the wait for the next base, and the round after the start marker.
        let reach_s = keep_for_s + keep_for_s / 100 + DAY_S + 4 * HOUR_S;
        assert!(followed_s - run.bases[0].followed_s <= reach_s, "{:?} at {followed_s}", run.bases);
        let most_files = 2 * reach_s / HOUR_S + 20 + 2 * jumps;
        assert!(line.index.names.len() as u64 <= most_files, "{:?}", line.index.names);
        if random.u8(..40) == 0 {
            assert_eq!(check(&mut line, &|_, _| {}).expect("the store works").damage, []);
            driver.restore(&Target::Latest, driver.revision);
            for (_, revision) in [made[oldest], made[random.usize(oldest..made.len())]] {
                if revision < driver.revision {
                    driver.restore(&before(revision + 1), revision);
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pruning_keeps_each_state_of_the_period_and_little_else(seed in any::<u64>().no_shrink()) {
        prune_for_weeks(seed);
    }
}
