//! Formats jobs as text and as JSON.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use quorate_hadoop::registry::{Record, State};
use serde_json::{Value, json};

use super::buckets;
use super::submit::Finished;
use crate::cli::text::{Keep, age_text, counted, printable, size_text};
use crate::logic::mapreduce::coordinator::{JobState, JobStatus, PhaseProgress, StandardError, Wait};
use crate::logic::mapreduce::counters::{
    BAD_RECORD, CSV_COLUMNS, OUTPUT_BYTES, OUTPUT_RECORDS, SKIPPED_BAD_RECORDS, TASK,
};
use crate::logic::mapreduce::job::{Form, Output};
use crate::logic::mapreduce::problems::FileProblems;
use crate::logic::mapreduce::record::{JobEvent, JobId};
pub(super) use crate::logic::terminal::{field, indented, message};
use crate::mapreduce::local::JobReport;
use crate::messages::mapreduce::JobSummary;
use crate::node::mapreduce::collect::no_output;

/// A counter whose group begins with this is a warning: the rest of the group is the problem, and its name the remedy.
/// A problem that ends with a colon is followed by the count. Only jobs in Python from 0.8.0 report such counters.
const WARNING: &str = "warning: ";

/// Returns the warnings of a job's commands.
pub(super) fn warnings(status: &JobStatus) -> Vec<String> {
    let reported = status.counters.iter().filter_map(|(group, remedy, count)| {
        let problem = group.strip_prefix(WARNING)?;
        Some(if problem.ends_with(':') {
            format!("{problem} {count}; {remedy}")
        } else {
            format!("{problem}; {remedy}")
        })
    });
    reported.chain(bad_records(status)).collect()
}

/// Returns a warning for each skipped record that has a name, and one with the number of all.
fn bad_records(status: &JobStatus) -> Vec<String> {
    let names = status.counters.bad_records();
    let mut warnings: Vec<String> = names.iter().map(|name| format!("skipped {name}")).collect();
    match status.counters.get(TASK, SKIPPED_BAD_RECORDS) {
        0 => {}
        count if count > names.len() as u64 => {
            warnings.push(format!("{SKIPPED_BAD_RECORDS}: {count}, of which {} are named", names.len()));
        }
        count => warnings.push(format!("{SKIPPED_BAD_RECORDS}: {count}")),
    }
    warnings
}

/// Formats a job for a table.
pub(super) fn row(job: &JobSummary) -> [String; 6] {
    let JobStatus { state, map, reduce, .. } = &job.status;
    // Without tasks, a phase is complete from the beginning, even if the job failed.
    let share =
        |phase: &PhaseProgress| if phase.tasks == 0 { "-".to_owned() } else { percent(phase.permille) };
    let map = share(map);
    let reduce = share(reduce);
    [job.job.to_string(), state.name().to_owned(), map, reduce, submitted(job), field(&job.name)]
}

/// Returns how long ago a job was submitted.
fn submitted(job: &JobSummary) -> String {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    format!("{} ago", age_text(now_ms.saturating_sub(job.submitted_ms)))
}

/// Formats all details of a job.
pub(super) fn full(job: &JobSummary, is_written: bool) -> String {
    let JobSummary { job: number, status, .. } = job;
    let outcome = match &status.state {
        JobState::Failed { attempt, why } => Some(format!("{attempt} failed: {why}")),
        JobState::Cancelled | JobState::Unreadable { .. } => no_output(*number, status),
        JobState::Succeeded if !is_written && job.output.shared.is_some() => Some(format!(
            "its output is not in place; unless a later job has taken over, `quorate mr collect {number}` moves it"
        )),
        JobState::Succeeded if !is_written => {
            Some(format!("the output is still on the workers; fetch it with `quorate mr collect {number}`"))
        }
        JobState::Running | JobState::Succeeded | JobState::Collected => None,
    };
    details(&format!("job {number}"), status.state.name(), outcome.as_deref(), job)
}

/// Returns the name that `quorate mr` has for the state of a job of `quorate hadoop`.
pub(super) fn state_name(state: State) -> &'static str {
    match state {
        State::Running => "running",
        State::Succeeded => "succeeded",
        State::Failed => "failed",
        State::Killed => "cancelled",
    }
}

/// Formats the record of a job of `quorate hadoop` like a job of a cluster, as text and as JSON.
pub(super) fn recorded(record: Record) -> (String, Value) {
    let id = format!("job_{}", record.id);
    let submitted_ms = record.start_ms().parse().unwrap_or_default();
    let Record { name, output, state, status, failure, .. } = record;
    let mut status = status.unwrap_or_default();
    if state != State::Running {
        // The last status of a job that was killed still has these.
        status.waiting.clear();
        status.stragglers.clear();
    }
    let output = Output { directory: output, form: Form::Parts, shared: None };
    let job =
        JobSummary { job: JobId(0), name, output, submitted_ms, skipped: FileProblems::default(), status };
    let mut value = value(&job, state == State::Succeeded);
    value["job"] = json!(id);
    value["state"] = json!(state_name(state));
    if let Some(why) = &failure {
        value["failed"]["why"] = json!(why);
    }
    (details(&id, state_name(state), failure.as_deref(), &job), value)
}

/// `outcome` says why the job has no output.
fn details(id: &str, state: &str, outcome: Option<&str>, job: &JobSummary) -> String {
    let status = &job.status;
    let mut text = format!(
        "{} ({}): {state}\n  submitted   {}\n  input       {}\n  output      {}\n",
        field(id),
        field(&job.name),
        submitted(job),
        size_text(status.input_bytes),
        field(&buckets::place(&job.output)),
    );
    text += &format!("  map         {}\n  reduce      {}", phase(&status.map), phase(&status.reduce));
    if status.commit.tasks > 0 {
        text += &format!("\n  commit      {}", phase(&status.commit));
    }
    for Wait { first, tasks, why, .. } in &status.waiting {
        let more = if *tasks > 1 { format!(" and {} more", tasks - 1) } else { String::new() };
        text += &format!("\n  waiting     {first}{more}: {why}");
    }
    for slow in &status.stragglers {
        let seconds = slow.running_ms / 1000;
        text += &format!("\n  slow        {} on {} for {seconds} s", slow.attempt, slow.worker);
    }
    text.extend(outcome.map(|why| format!("\n{}", message(why))));
    for (what, files) in [("skipped", &job.skipped), ("damaged", &status.damaged)] {
        if files.count > 0 {
            text += &format!("\n  {what}     {} input files", files.count);
        }
        text.extend(files.first.iter().map(|file| format!("\n    {}", field(file))));
    }
    text += &counter_lines(status);
    if status.stderr.tasks > 0 {
        text += &format!("\n{}", stderr(&status.stderr));
    }
    text
}

/// Formats what the commands of finished tasks wrote to standard error.
pub(super) fn stderr(StandardError { tasks, ends, .. }: &StandardError) -> String {
    let mut text = format!("{} succeeded, but wrote to standard error", counted((*tasks).into(), "task"));
    for (attempt, end) in ends {
        text += &format!("\n  the last lines of {attempt}:{}", quoted_lines(end));
    }
    printable(&text, Keep::Lines)
}

fn quoted_lines(text: &str) -> String {
    text.lines().map(|line| format!("\n    {line}")).collect()
}

/// Returns the counters of a job by group and name, including the negative ones.
pub(super) fn counters(status: &JobStatus) -> BTreeMap<&str, BTreeMap<&str, Value>> {
    let positive = status.counters.iter().map(|(group, name, number)| (group, name, json!(number)));
    let negative = status.negative_counters.iter();
    let negative =
        negative.map(|(group, name, size)| (group, name, json!(0_i64.saturating_sub_unsigned(size))));
    let mut groups: BTreeMap<&str, BTreeMap<&str, Value>> = BTreeMap::new();
    for (group, name, number) in positive.chain(negative) {
        groups.entry(group).or_default().insert(name, number);
    }
    groups
}

fn counter_lines(status: &JobStatus) -> String {
    let mut text = String::new();
    let is_warning = |group: &str| group.starts_with(WARNING) || group == CSV_COLUMNS || group == BAD_RECORD;
    for (group, names) in counters(status).into_iter().filter(|(group, _)| !is_warning(group)) {
        text.extend(
            names.iter().map(|(name, number)| format!("\n  {}: {} = {number}", field(group), field(name))),
        );
    }
    text.extend(warnings(status).iter().map(|warning| format!("\n  {WARNING}{}", field(warning))));
    text
}

fn phase(phase: &PhaseProgress) -> String {
    let PhaseProgress { tasks, done, running, failures, losses, permille, .. } = phase;
    if *tasks == 0 {
        return "no tasks".to_owned();
    }
    let mut text = format!("{} ({done} of {tasks} tasks, {running} running", percent(*permille));
    if *failures > 0 {
        text += &format!(", {failures} attempts failed");
    }
    if *losses > 0 {
        text += &format!(", {losses} attempts lost");
    }
    text + ")"
}

fn percent(permille: u16) -> String {
    format!("{}.{} %", permille / 10, permille % 10)
}

/// Formats the report of a successful job. `job` is its number on a cluster.
pub(super) fn report(job: Option<JobId>, report: &JobReport) -> String {
    let JobReport { status, elapsed, skipped, output } = report;
    let JobStatus { map, reduce, input_bytes, counters, damaged, .. } = status;
    let seconds = elapsed.as_secs_f64();
    let files = if reduce.tasks == 0 { map.tasks } else { reduce.tasks };
    let mut text = format!(
        "{}: {}, {}, in {}\n{}{} read in {seconds:.2} s ({}/s), {} map and {} reduce tasks, {} failed attempts",
        field(&output.to_string_lossy()),
        counted(counters.get(TASK, OUTPUT_RECORDS), "line"),
        size_text(counters.get(TASK, OUTPUT_BYTES)),
        counted(files.into(), "file"),
        job.map(|job| format!("job {job}: ")).unwrap_or_default(),
        size_text(*input_bytes),
        size_text((*input_bytes as f64 / seconds.max(0.001)) as u64),
        map.tasks,
        reduce.tasks,
        status.failures(),
    );
    for (what, files) in [("skipped", skipped), ("damaged", damaged)] {
        if files.count > 0 {
            text += &format!("\n  {what} input files = {}", files.count);
        }
    }
    text + &counter_lines(status)
}

/// Converts the report of a successful job to JSON.
pub(super) fn report_value(job: Option<Finished>, report: &JobReport) -> Value {
    let mut value = status_value(&report.status, &report.skipped);
    value["output"] = json!(report.output.display().to_string());
    value["elapsed_ms"] = json!(u64::try_from(report.elapsed.as_millis()).unwrap_or(u64::MAX));
    if let Some(Finished { job, name, submitted_ms, files }) = job {
        value["job"] = json!(job.0);
        value["name"] = json!(name);
        value["submitted_ms"] = json!(submitted_ms);
        value["state"] =
            json!(if files.is_some() { JobState::Collected } else { JobState::Succeeded }.name());
        if let Some(files) = files {
            value["files"] = files.iter().map(|file| file.display().to_string()).collect();
        }
    }
    value
}

/// Converts a job to JSON.
pub(super) fn value(job: &JobSummary, is_written: bool) -> Value {
    let mut value = status_value(&job.status, &job.skipped);
    value["job"] = json!(job.job.0);
    value["name"] = json!(job.name);
    value["state"] = json!(job.status.state.name());
    value["output"] = json!(buckets::place(&job.output));
    value["submitted_ms"] = json!(job.submitted_ms);
    value["shared_output"] = json!(job.output.shared.is_some());
    value["output_written"] = json!(is_written);
    value["waiting"] = job.status.waiting.iter().map(wait_value).collect();
    if let JobState::Failed { attempt, why } = &job.status.state {
        value["failed"] = json!({"attempt": attempt.to_string(), "why": why});
    }
    value
}

fn wait_value(Wait { first, tasks, reason, why, .. }: &Wait) -> Value {
    json!({"first": first.to_string(), "tasks": tasks, "reason": reason, "why": why})
}

/// Converts what the report of a job has, too.
fn status_value(status: &JobStatus, skipped: &FileProblems) -> Value {
    let mut value = json!({
        "input_bytes": status.input_bytes, "map": status.map, "reduce": status.reduce,
        "counters": counters(status), "skipped_files": skipped, "damaged_files": status.damaged,
    });
    let ends = status
        .stderr
        .ends
        .iter()
        .map(|(attempt, text)| json!({"attempt": attempt.to_string(), "text": text}));
    value["stderr"] = json!({"tasks": status.stderr.tasks, "ends": ends.collect::<Value>()});
    value["warnings"] = json!(warnings(status));
    if status.commit.tasks > 0 {
        value["commit"] = json!(status.commit);
    }
    value
}

/// Formats the standard error of a finished attempt for the lines below its event. Empty if it wrote nothing.
pub(super) fn record_stderr(end: &str) -> String {
    if end.is_empty() {
        String::new()
    } else {
        format!("\n  the end of its standard error:{}", quoted_lines(end))
    }
}

/// Returns the kind and the description of an event in the history of a job.
pub(super) fn record(record: &JobEvent) -> (&'static str, String) {
    match record {
        JobEvent::Started { by, .. } => ("started", format!("on {}", by.worker)),
        JobEvent::Done { result, .. } => ("done", size_text(result.bytes)),
        JobEvent::Failed { failure, .. } => ("failed", failure.message.clone()),
        JobEvent::Lost { why, .. } => ("lost", why.clone()),
        JobEvent::Reopened { why, .. } => ("reopened", why.clone()),
        JobEvent::Cancelled => ("cancelled", String::new()),
        JobEvent::Collected => ("collected", String::new()),
    }
}
