//! Reports on a job in the format of Hadoop's log, which libraries such as mrjob read.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use quorate_logic::terminal;
use quorate_mapreduce::logic::counters::{self, TASK};
use serde_json::Value;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The class that logs about a job.
const JOB: &str = "streaming.StreamJob";
const FRAMEWORK: &str = "Map-Reduce Framework";
/// Hadoop's group and name for the counters that it has, too.
const COUNTERS: [(&str, &str, &str); 7] = [
    (counters::MAP_INPUT_RECORDS, FRAMEWORK, "Map input records"),
    (counters::MAP_OUTPUT_RECORDS, FRAMEWORK, "Map output records"),
    (counters::MAP_OUTPUT_BYTES, FRAMEWORK, "Map output materialized bytes"),
    (counters::REDUCE_INPUT_KEYS, FRAMEWORK, "Reduce input groups"),
    (counters::REDUCE_INPUT_RECORDS, FRAMEWORK, "Reduce input records"),
    (counters::MAP_INPUT_BYTES, "File Input Format Counters", "Bytes Read"),
    (counters::OUTPUT_BYTES, "File Output Format Counters", "Bytes Written"),
];

pub fn info(message: impl Display) {
    info_of(JOB, message);
}

/// Logs as this class of Hadoop does.
pub(super) fn info_of(class: &str, message: impl Display) {
    write("INFO", class, &terminal::message(&message.to_string()));
}

pub fn warn(message: impl Display) {
    write("WARN", JOB, &terminal::message(&message.to_string()));
}

pub fn error(message: impl Display) {
    write("ERROR", JOB, &terminal::message(&message.to_string()));
}

fn write(level: &str, class: &str, message: &str) {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let time = time.trim_end_matches('Z').replace('T', " ").replace('.', ",");
    // A failure to print must not fail the job.
    let _ = writeln!(std::io::stderr(), "{time} {level} {class}: {message}");
}

/// Logs the progress of the job every few seconds.
pub fn progress(text: &str) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = LAST.lock();
    if last.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL {
        *last = Some(Instant::now());
        info(format_args!(" {text}"));
    }
}

/// Logs the counters of a job, which `all` has by group and name.
pub fn counters(all: &BTreeMap<&str, BTreeMap<&str, Value>>, has_reducers: bool) {
    write("INFO", JOB, &counters_text(all, has_reducers));
}

/// Returns the counters of a job by the groups and names that Hadoop shows.
fn translate<'a>(
    all: &BTreeMap<&'a str, BTreeMap<&'a str, Value>>,
    has_reducers: bool,
) -> BTreeMap<&'a str, BTreeMap<&'a str, String>> {
    let mut groups: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for (group, name, amount) in
        all.iter().flat_map(|(group, names)| names.iter().map(move |(name, amount)| (*group, *name, amount)))
    {
        let known = COUNTERS.iter().find(|(own, ..)| (group, name) == (TASK, own));
        let (group, name) = match (known, group, name) {
            (Some((_, group, name)), ..) => (*group, *name),
            (_, TASK, counters::OUTPUT_RECORDS) if !has_reducers => (FRAMEWORK, "Map output records"),
            (_, TASK, counters::OUTPUT_RECORDS) => (FRAMEWORK, "Reduce output records"),
            (_, TASK, counters::COMBINED_RECORDS | counters::SPILLED_RUNS) => continue,
            _ => (group, name),
        };
        groups.entry(group).or_default().insert(name, amount.to_string());
    }
    groups
}

/// Returns one counter. One that the job has never changed is 0. Hadoop's own can also be named by class and constant,
/// such as `org.apache.hadoop.mapreduce.TaskCounter` and `MAP_INPUT_RECORDS`; `None` if Quorate does not count it.
pub fn counter(
    all: &BTreeMap<&str, BTreeMap<&str, Value>>,
    has_reducers: bool,
    group: &str,
    name: &str,
) -> Option<String> {
    let groups = translate(all, has_reducers);
    if !group.starts_with("org.apache.hadoop.") {
        return Some(
            groups.get(group).and_then(|names| names.get(name)).map_or("0", String::as_str).to_owned(),
        );
    }
    let mut of_hadoop = COUNTERS.iter().filter_map(|(_, group, _)| groups.get(group)).flatten();
    of_hadoop
        .find(|(shown, _)| shown.to_uppercase().replace(' ', "_") == name)
        .map(|(_, amount)| amount.clone())
}

/// Formats the counters of a job as Hadoop does.
pub fn counters_text(all: &BTreeMap<&str, BTreeMap<&str, Value>>, has_reducers: bool) -> String {
    let groups = translate(all, has_reducers);
    let mut text = format!("Counters: {}", groups.values().map(BTreeMap::len).sum::<usize>());
    for (group, names) in groups {
        text += &format!("\n\t{}", terminal::field(group));
        text.extend(
            names.into_iter().map(|(name, amount)| format!("\n\t\t{}={amount}", terminal::field(name))),
        );
    }
    text
}
