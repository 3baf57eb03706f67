//! Ordinary crontabs, for a year in virtual time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::*;
use crate::client::once::calendar::{DAY_MS as DAY, first_of_next_month};

const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
/// 2027-01-01, a Friday, in days since 1970.
const NEW_YEAR: u64 = 20_819;
/// The days of the year on which the clocks are set forward from 02:00, and back from 03:00.
const SPRING: u64 = 86;
const AUTUMN: u64 = 303;
const MACHINES: usize = 3;
/// Each caller starts up to this long after its minute.
const JITTER: u64 = 30 * SECOND;
const TTL: u64 = 10 * SECOND;

/// A zone with summer time, which is this many minutes ahead of UTC in winter.
fn zone<const MINUTES: i64>(time: u64) -> i64 {
    let winter = MINUTES * MINUTE as i64;
    let summer = (NEW_YEAR + SPRING) * DAY + 2 * HOUR..(NEW_YEAR + AUTUMN) * DAY + 2 * HOUR;
    winter + if summer.contains(&time.saturating_add_signed(winter)) { HOUR as i64 } else { 0 }
}

const BERLIN: Zone = zone::<60>;
const UTC: Zone = |_| 0;
const ZONES: [Zone; 5] = [BERLIN, UTC, zone::<-480>, zone::<330>, zone::<600>];

/// Returns the moments at which the clock shows this time of this day of the year: none, one or two.
fn moments(zone: Zone, day: u64, time: u64) -> Vec<u64> {
    let local = (NEW_YEAR + day) * DAY + time;
    let mut found =
        Vec::from_iter([local - DAY, local + DAY].map(|near| local.saturating_add_signed(-zone(near))));
    found.retain(|moment| moment.saturating_add_signed(zone(*moment)) == local);
    found.dedup();
    found
}

/// Returns when cron fires a line with a fixed hour: a skipped time is made up for, and a repeated time fires once.
fn at(zone: Zone, day: u64, time: u64) -> u64 {
    moments(zone, day, time).first().copied().unwrap_or_else(|| moments(zone, day, 3 * HOUR)[0])
}

/// The times at which a line of a crontab fires.
#[derive(Clone, Copy, Debug)]
enum Line {
    /// `*/5 * * * *` or `0 */3 * * *`, which follow the clock when it is set.
    Every(u64),
    Daily(u64),
    Weekdays(u64),
    Sundays(u64),
    Monthly(u64),
}

impl Line {
    fn times(self, zone: Zone) -> Vec<u64> {
        let is_first = |day: u64| first_of_next_month((NEW_YEAR + day - 1) as i64) == (NEW_YEAR + day) as i64;
        let of_day = |day: u64| match self {
            Line::Every(step) => {
                (0..DAY / step).flat_map(|number| moments(zone, day, number * step)).collect()
            }
            Line::Daily(time) => vec![at(zone, day, time)],
            Line::Weekdays(time) if (day + 4) % 7 < 5 => vec![at(zone, day, time)],
            Line::Sundays(time) if (day + 4) % 7 == 6 => vec![at(zone, day, time)],
            Line::Monthly(time) if is_first(day) => vec![at(zone, day, time)],
            _ => Vec::new(),
        };
        let mut times = Vec::from_iter((0..365).flat_map(of_day));
        times.sort_unstable();
        times
    }
}

/// A crontab whose author expects a run at each time of `line`.
#[derive(Clone, Copy, Debug)]
struct Crontab {
    period: u64,
    line: Line,
    /// A second line, which is meant to repeat a failed run.
    retry: Option<Line>,
}

const fn crontab(period: u64, line: Line, retry: Option<Line>) -> Crontab {
    Crontab { period, line, retry }
}

const NIGHTLY: Crontab = crontab(DAY, Line::Daily(2 * HOUR), None);
const TWICE: Crontab = crontab(DAY, Line::Daily(2 * HOUR), Some(Line::Daily(14 * HOUR)));
const CRONTABS: [Crontab; 20] = [
    crontab(5 * MINUTE, Line::Every(5 * MINUTE), None),
    crontab(HOUR, Line::Every(HOUR), None),
    crontab(HOUR, Line::Every(HOUR), Some(Line::Every(15 * MINUTE))),
    crontab(3 * HOUR, Line::Every(3 * HOUR), None),
    NIGHTLY,
    crontab(DAY, Line::Daily(0), None),
    crontab(DAY, Line::Daily(22 * HOUR), None),
    // The jitter puts its callers on both sides of midnight.
    crontab(DAY, Line::Daily(DAY - JITTER / 2), None),
    TWICE,
    crontab(DAY, Line::Daily(2 * HOUR), Some(Line::Daily(4 * HOUR))),
    crontab(DAY, Line::Daily(6 * HOUR), Some(Line::Daily(18 * HOUR))),
    crontab(DAY, Line::Daily(22 * HOUR), Some(Line::Daily(4 * HOUR))),
    crontab(DAY, Line::Daily(0), Some(Line::Every(HOUR))),
    crontab(DAY, Line::Weekdays(6 * HOUR), None),
    crontab(DAY, Line::Weekdays(6 * HOUR), Some(Line::Weekdays(12 * HOUR))),
    crontab(7 * DAY, Line::Sundays(4 * HOUR), None),
    crontab(28 * DAY, Line::Monthly(4 * HOUR), None),
    crontab(30 * DAY, Line::Monthly(4 * HOUR), None),
    crontab(31 * DAY, Line::Monthly(4 * HOUR), None),
    crontab(30 * DAY, Line::Monthly(4 * HOUR), Some(Line::Daily(4 * HOUR))),
];

/// The keys of a job, its lock, and what its callers have done.
struct Job {
    rule: Rule,
    last: Option<Success>,
    tried: Option<u64>,
    calls: BinaryHeap<Reverse<u64>>,
    /// When each successful run began.
    successes: Vec<u64>,
    /// The number of callers that have stopped waiting, which they report.
    gave_up: usize,
    most_waiting: usize,
    warnings: usize,
    misfits: Vec<Misfit>,
}

impl Job {
    fn new(period: u64, zone: Zone) -> Job {
        Job {
            rule: Rule::new(period, zone).expect("a valid period"),
            last: None,
            tried: None,
            calls: BinaryHeap::new(),
            successes: Vec::new(),
            gave_up: 0,
            most_waiting: 0,
            warnings: 0,
            misfits: Vec::new(),
        }
    }

    fn of(crontab: Crontab, zone: Zone) -> Job {
        let mut job = Job::new(crontab.period, zone);
        for line in [crontab.line].into_iter().chain(crontab.retry) {
            job.schedule(line.times(zone));
        }
        job
    }

    fn schedule(&mut self, times: impl IntoIterator<Item = u64>) {
        let mut random = fastrand::Rng::with_seed(self.calls.len() as u64);
        for time in times {
            self.calls.extend((0..MACHINES).map(|_| Reverse(time + random.u64(..=JITTER))));
        }
    }

    fn by_hand(mut self, time: u64) -> Job {
        self.calls.push(Reverse(time));
        self
    }

    /// Plays all calls. `run` returns how long a run that begins at a time takes, and whether it succeeds.
    fn play(mut self, mut run: impl FnMut(u64) -> (u64, bool)) -> Job {
        let mut free_at = 0;
        let mut waiting = VecDeque::new();
        while let Some(Reverse(called)) = self.calls.pop() {
            let deadline = called + self.rule.period_ms + TTL;
            waiting.retain(|until| *until > called);
            waiting.push_back(free_at.min(deadline));
            self.most_waiting = self.most_waiting.max(waiting.len());
            if free_at > deadline {
                self.gave_up += 1;
                continue;
            }
            if !self.rule.is_due(self.last.as_ref(), called) {
                self.last =
                    self.last.as_ref().and_then(|last| self.rule.after_skip(last, called)).or(self.last);
                continue;
            }
            let now = free_at.max(called);
            let success = self.rule.run(self.last.as_ref(), self.tried, called, now);
            let schedule = success.schedule.expect("a schedule");
            let misfit = self.rule.misfit(self.last.as_ref(), schedule);
            self.warnings += usize::from(misfit == Some(Misfit::TooOften));
            self.misfits.extend(misfit);
            let (duration, succeeds) = run(now);
            free_at = now + duration;
            self.tried = (!succeeds).then_some(schedule.first_ms);
            if succeeds {
                self.successes.push(now);
                self.last = Some(success);
            }
        }
        let rest = self.rule.rest_ms();
        assert!(self.successes.is_sorted_by(|earlier, later| later - earlier >= rest), "a burst of runs");
        self
    }

    fn succeed(self) -> Job {
        self.play(|_| (SECOND, true))
    }

    /// Checks the successes from `since` on, and that the job has printed no warning.
    #[track_caller]
    fn expect(&self, expected: &[u64], since: u64, what: impl std::fmt::Debug) {
        let expected = Vec::from_iter(expected.iter().copied().filter(|time| *time >= since));
        let actual = Vec::from_iter(self.successes.iter().copied().filter(|time| *time >= since));
        let day = |time: u64| (time / DAY).checked_sub(NEW_YEAR).map(|day| (day, time % DAY / MINUTE));
        for (expected, actual) in expected.iter().zip(&actual) {
            let is_right = (*expected..=expected + JITTER + 10 * SECOND).contains(actual);
            assert!(
                is_right,
                "{what:?}: a run at {:?}, not at {:?} (day, minute)",
                day(*actual),
                day(*expected)
            );
        }
        assert_eq!((actual.len(), self.warnings), (expected.len(), 0), "{what:?}");
    }
}

/// Returns the zones in which a crontab is simulated. For a short period, one zone yields enough calls.
fn zones_of(crontab: Crontab) -> impl Iterator<Item = (usize, Zone)> {
    ZONES.into_iter().enumerate().take(if crontab.period < HOUR { 1 } else { ZONES.len() })
}

#[test]
fn each_crontab_runs_when_its_author_expects() {
    for crontab in CRONTABS {
        for (number, zone) in zones_of(crontab) {
            let expected = crontab.line.times(zone);
            // On the first day, the retry line of an evening job fires before the main line.
            Job::of(crontab, zone).succeed().expect(&expected, expected[0], (crontab, number));
        }
    }
}

/// Models callers in a UTC container whose scheduler follows daylight saving time.
#[test]
fn a_single_line_does_not_depend_on_the_zone_of_its_callers() {
    for crontab in CRONTABS.into_iter().filter(|crontab| crontab.retry.is_none() && crontab.period >= HOUR) {
        for (number, zone) in zones_of(crontab) {
            let job = Job { rule: Job::new(crontab.period, UTC).rule, ..Job::of(crontab, zone) };
            job.succeed().expect(&crontab.line.times(zone), 0, (crontab, number));
        }
    }
}

#[test]
fn each_crontab_forgets_a_trial_by_hand_within_three_periods() {
    for crontab in CRONTABS.into_iter().filter(|crontab| crontab.period >= HOUR) {
        let expected = crontab.line.times(BERLIN);
        let usual = Job::of(crontab, BERLIN).succeed();
        for part in 0..24 {
            // Before the crontab is installed, and while it runs.
            for first in [expected[0] - crontab.period, expected[3]] {
                let trial = first + crontab.period * part / 24 + JITTER / 2;
                let job = Job::of(crontab, BERLIN).by_hand(trial).succeed();
                job.expect(&expected, trial + 3 * crontab.period, (crontab, trial));
                assert_eq!(job.last, usual.last, "{crontab:?} after a trial at {trial}");
            }
        }
    }
}

#[test]
fn a_trial_by_hand_says_whether_it_takes_the_place_of_the_next_run() {
    for crontab in [NIGHTLY, crontab(DAY, Line::Daily(22 * HOUR), None), TWICE] {
        let first = crontab.line.times(BERLIN)[0];
        for trial in (1..24).map(|hours| first - hours * HOUR) {
            let alone = Job::new(DAY, BERLIN).by_hand(trial).succeed();
            let announced = alone.rule.due(alone.last.as_ref().expect("a success"));
            let job = Job::of(crontab, BERLIN).by_hand(trial).succeed();
            let has_run = job.successes[1] <= first + JITTER;
            assert_eq!(has_run, announced.at_ms <= first, "{crontab:?} after a trial at {trial}");
        }
    }
}

#[test]
fn a_failed_run_that_is_repeated_by_hand_does_not_cancel_the_next_one() {
    for hour in [0, 2, 12, 22] {
        let crontab = crontab(DAY, Line::Daily(hour * HOUR), None);
        let times = crontab.line.times(BERLIN);
        for (failed, delay) in
            [0, 30].into_iter().flat_map(|day| (1..=15).map(move |hours| (day, hours * HOUR)))
        {
            let repeat = times[failed] + delay;
            let job = Job::of(crontab, BERLIN).by_hand(times[0] - 30 * DAY + 10 * HOUR).by_hand(repeat);
            let job = job.play(|now| (SECOND, !(times[failed]..repeat).contains(&now)));
            let mut expected = times.clone();
            expected[failed] = repeat;
            job.expect(&expected, times[0], (hour, failed, delay));
        }
    }
}

#[test]
fn a_second_line_repeats_exactly_the_runs_that_have_failed() {
    for crontab in CRONTABS {
        let Some(retry) = crontab.retry else { continue };
        for (number, zone) in zones_of(crontab) {
            let (times, retries) = (crontab.line.times(zone), retry.times(zone));
            let mut random = fastrand::Rng::with_seed(number as u64);
            let failing =
                Vec::from_iter(times[..times.len() - 1].iter().filter(|_| random.u8(..4) == 0).copied());
            let fails = |now: u64| {
                let before = failing.partition_point(|time| *time <= now).checked_sub(1);
                before.is_some_and(|before| now - failing[before] < MINUTE)
            };
            let repeat = |time: u64| retries[retries.partition_point(|retry| *retry <= time)];
            let expected =
                Vec::from_iter(times.iter().map(|time| if fails(*time) { repeat(*time) } else { *time }));
            let job = Job::of(crontab, zone).play(|now| (SECOND, !fails(now)));
            job.expect(&expected, times[0], (crontab, number));
        }
    }
}

#[test]
fn another_machine_repeats_a_failed_run_at_once() {
    for crontab in CRONTABS.into_iter().filter(|crontab| crontab.period >= HOUR) {
        let mut succeeds = true;
        let job = Job::of(crontab, BERLIN).play(|_| {
            succeeds = !succeeds;
            (SECOND, succeeds)
        });
        let expected = crontab.line.times(BERLIN);
        job.expect(&expected, expected[0], crontab);
    }
}

#[test]
fn a_stuck_job_is_reported_and_followed_by_one_run() {
    for crontab in CRONTABS.into_iter().filter(|crontab| (HOUR..=7 * DAY).contains(&crontab.period)) {
        let expected = crontab.line.times(BERLIN);
        let per_period =
            crontab.retry.map_or(0, |retry| retry.times(BERLIN).len().div_ceil(expected.len())) + 1;
        for (tenths, succeeds) in (60..70).flat_map(|tenths| [(tenths, false), (tenths, true)]) {
            let stuck = expected[10];
            let end = stuck + crontab.period * tenths / 10;
            let run = |now| if (stuck..end).contains(&now) { (end - now, succeeds) } else { (SECOND, true) };
            let job = Job::of(crontab, BERLIN).play(run);
            job.expect(&expected, end + 3 * crontab.period, (crontab, tenths));
            assert!(job.gave_up > 0 && job.most_waiting <= (per_period + 2) * MACHINES, "{crontab:?}");
        }
    }
}

#[test]
fn a_job_that_takes_longer_than_its_period_has_a_bounded_queue() {
    let job = Job::of(crontab(HOUR, Line::Every(HOUR), None), BERLIN).play(|_| (150 * MINUTE, true));
    assert!(job.gave_up > 0 && job.most_waiting <= 2 * MACHINES, "{}", job.most_waiting);
    assert!(job.successes.len() >= 365 * 24 / 3);
}

#[test]
fn frequent_calls_run_once_in_each_period_and_others_get_a_warning() {
    for interval in (10 * MINUTE..=21 * HOUR).step_by(10 * MINUTE as usize) {
        let mut job = Job::new(DAY, BERLIN);
        job.schedule((NEW_YEAR * DAY..(NEW_YEAR + 365) * DAY).step_by(interval as usize));
        let job = job.succeed();
        let runs = job.successes.len();
        let is_right = if interval <= 15 * HOUR + 30 * MINUTE {
            (364..=366).contains(&runs) && job.warnings == 0
        } else {
            job.warnings + 4 >= runs
        };
        assert!(is_right, "{runs} runs and {} warnings with a call each {interval} ms", job.warnings);
    }
}

#[test]
fn callers_in_two_zones_share_one_run_a_day() {
    let rules = [BERLIN, zone::<600>].map(|zone| Job::new(DAY, zone).rule);
    let mut random = fastrand::Rng::with_seed(1);
    let mut last = None;
    let mut runs = 0;
    for hour in NEW_YEAR * 24..(NEW_YEAR + 365) * 24 {
        let first = random.usize(..2);
        for rule in [rules[first], rules[1 - first]] {
            if rule.is_due(last.as_ref(), hour * HOUR) {
                last = Some(rule.run(last.as_ref(), None, hour * HOUR, hour * HOUR));
                runs += 1;
            } else {
                last = last.as_ref().and_then(|last| rule.after_skip(last, hour * HOUR)).or(last);
            }
        }
    }
    assert!((365..=367).contains(&runs), "{runs}");
}

#[test]
fn another_period_applies_at_once() {
    let midnight = NEW_YEAR * DAY;
    for (before, after, due) in [(DAY, HOUR, 39 * MINUTE), (HOUR, DAY, 936 * MINUTE)] {
        let last = Job::new(before, UTC).by_hand(midnight).succeed().last.expect("a success");
        assert_eq!(
            Job::new(after, UTC).rule.due(&last),
            Due { at_ms: midnight + due, latest_ms: midnight + after }
        );
    }
}

/// The decision of 0.7.0. Returns the record that the caller writes, and whether it has run the job.
fn call_of_0_7(record: &str, period: u64, called: u64) -> (String, bool) {
    let field =
        |name| crate::client::once::record::number(record.as_bytes(), name).expect("a record of 0.7.0");
    let text = |start, called, polled| format!("start={start} called={called} token=1 polled={polled}");
    let (last_called, is_polled) = (field("called"), field("polled") != 0);
    let last_start = field("start").min(last_called + period / 4);
    let periods = (called + period / 4).saturating_sub(last_start) / period;
    if periods == 0 {
        let is_new =
            !is_polled && (period / 4..=period * 5 / 8).contains(&called.saturating_sub(last_called));
        return (if is_new { text(field("start"), last_called, 1) } else { record.to_owned() }, false);
    }
    let start = last_start + periods * period;
    let is_scheduled = !is_polled && called + period / 4 >= last_called + period;
    let start = if called >= start {
        start.max(called - period / 2)
    } else if is_scheduled {
        called
    } else {
        start
    };
    (text(start, called, 0), true)
}

#[test]
fn both_releases_agree_on_when_a_record_is_due() {
    let rule = Job::new(DAY, BERLIN).rule;
    let mut random = fastrand::Rng::with_seed(1);
    let mut time = NEW_YEAR * DAY;
    let mut record = format!("start={time} called={time} token=1 polled=0");
    for _ in 0..20_000 {
        let longest = [MINUTE, 6 * HOUR, 2 * DAY][random.usize(..3)];
        time += random.u64(..longest);
        let last = Success::parse(record.as_bytes()).expect("a record");
        let (of_old, old_runs) = call_of_0_7(&record, DAY, time);
        // 0.7.0 never waits for more than a period, so it can be early on a day of 25 hours.
        assert!(
            old_runs == rule.is_due(Some(&last), time) || time - last.began_ms >= DAY,
            "{record} at {time}"
        );
        record = match (random.bool(), rule.is_due(Some(&last), time)) {
            (true, _) => of_old,
            (false, true) => rule.run(Some(&last), None, time, time).to_string(),
            (false, false) => rule.after_skip(&last, time).map_or(record, |next| next.to_string()),
        };
    }
}

#[test]
fn a_single_line_runs_each_time_on_machines_of_both_releases() {
    let mut random = fastrand::Rng::with_seed(1);
    // With a period of three hours, 0.7.0 skips a run in spring.
    let is_served = |crontab: &Crontab| crontab.period != 3 * HOUR && crontab.retry.is_none();
    for crontab in CRONTABS.into_iter().filter(is_served) {
        let rule = Job::new(crontab.period, BERLIN).rule;
        let mut record = "start=0 called=0 token=1 polled=0".to_owned();
        for time in crontab.line.times(BERLIN) {
            let mut runs = 0;
            for called in (0..MACHINES).map(|_| time + random.u64(..=JITTER)).collect::<Vec<_>>() {
                let last = Success::parse(record.as_bytes()).expect("a record");
                let has_run;
                (record, has_run) = match (random.bool(), rule.is_due(Some(&last), called)) {
                    (true, _) => call_of_0_7(&record, crontab.period, called),
                    (false, true) => (rule.run(Some(&last), None, called, called).to_string(), true),
                    (false, false) => {
                        (rule.after_skip(&last, called).map_or(record, |next| next.to_string()), false)
                    }
                };
                runs += usize::from(has_run);
            }
            assert_eq!(runs, 1, "{crontab:?} at {time}: {record}");
        }
    }
}

#[test]
fn only_schedules_that_do_not_fit_their_period_are_reported() {
    let daily =
        |period, first, second| crontab(period, Line::Daily(first * HOUR), Some(Line::Daily(second * HOUR)));
    for zone in ZONES {
        for crontab in CRONTABS {
            // The year begins at midnight, which can be between a line and its retry.
            let misfits = Job::of(crontab, zone).succeed().misfits;
            assert!(
                matches!(misfits[..], [] | [Misfit::RetryRuns])
                    && (misfits.is_empty() || crontab.retry.is_some())
            );
        }
        assert_eq!(Job::of(TWICE, zone).succeed().misfits, []);
        let misfits = Job::of(daily(12 * HOUR, 9, 11), zone).succeed().misfits;
        assert_eq!(misfits, [Misfit::TooRarely; 363]);

        let mut evenings = Job::of(crontab(DAY, Line::Daily(20 * HOUR), None), zone);
        evenings.schedule(Line::Daily(8 * HOUR).times(zone).into_iter().skip(1));
        assert_eq!(evenings.succeed().misfits, [Misfit::RetryRuns]);
    }
}
