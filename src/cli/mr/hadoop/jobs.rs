//! mapred job, yarn application, yarn logs: list and kill jobs, and print the standard error of their attempts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_hadoop::log;
use quorate_hadoop::paths::FileSystem;
use quorate_hadoop::registry::{self, Record, Registered, State};

use super::{UNKNOWN, failed, jar, print_text};
use crate::cli::cluster::ClusterArgs;
use crate::cli::mr::show;
use crate::cli::output::Output;
use crate::cli::text::{Keep, printable};
use crate::logic::mapreduce::coordinator::JobState;
use crate::logic::mapreduce::job::{Attempt, Phase};
use crate::logic::mapreduce::options::EARLIER_LOG;
use crate::logic::mapreduce::record::{JobEvent, JobId};
use crate::messages::mapreduce::JobSummary;
use crate::node::exit::{self, Failure};
use crate::node::mapreduce::collect::no_output;

/// The time for which `-kill` waits for the end of a job, and the interval at which it looks.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);
const KILL_INTERVAL: Duration = Duration::from_millis(50);

/// A job that has registered, that the cluster knows, or both.
struct Known {
    record: Record,
    registered: Option<Registered>,
    /// The cluster that has it, and its number there.
    on_cluster: Option<(ClusterArgs, JobId)>,
}

/// Returns the jobs of this machine, and those of the cluster that the environment names.
fn all() -> Result<Vec<Known>, Failure> {
    let mut jobs = registered()?;
    if let Some(cluster) = jar::cluster()? {
        add_cluster(&mut jobs, &cluster)?;
    }
    Ok(jobs)
}

fn registered() -> Result<Vec<Known>, Failure> {
    let directory = registry::directory(&FileSystem::from_environment()?);
    let known =
        |job: Registered| Some(Known { record: job.record()?, registered: Some(job), on_cluster: None });
    Ok(directory.iter().flat_map(|path| Registered::all(path)).filter_map(known).collect())
}

fn add_cluster(jobs: &mut Vec<Known>, cluster: &ClusterArgs) -> Result<(), Failure> {
    let summaries = cluster.run(async |client| Ok(client.jobs().await?))?;
    // Jobs may have registered, or received their numbers, while the cluster was answering.
    let latest = registered()?;
    for summary in summaries {
        let JobSummary { job, name, submitted_ms, .. } = &summary;
        let position = jobs.iter().rposition(|known| is_same_job(&known.record, &summary));
        let claims =
            |known: &Known| is_same_job(&known.record, &summary) || is_submitting(&known.record, &summary);
        if position.is_none() && latest.iter().any(claims) {
            // The job has the ID of its record. No later command would find it by a second ID.
            continue;
        }
        let at = position.unwrap_or_else(|| {
            let id = format!("{submitted_ms}_{:04}", job.0);
            let record = Record { id, name: name.clone(), ..Record::default() };
            jobs.push(Known { record, registered: None, on_cluster: None });
            jobs.len() - 1
        });
        jobs[at].on_cluster = Some((cluster.clone(), *job));
        update(&mut jobs[at].record, summary);
    }
    Ok(())
}

/// Compares the outputs, too, because other clusters have the same numbers.
fn is_same_job(record: &Record, summary: &JobSummary) -> bool {
    record.number == Some(summary.job) && record.output == summary.output.directory
}

/// Whether the process of a record seems to have submitted this job, and still waits for its number.
fn is_submitting(record: &Record, summary: &JobSummary) -> bool {
    // An earlier run may have had the same output. The time alone does not tell, because the clocks may differ.
    let is_recent = summary.status.state == JobState::Running
        || record.start_ms().parse::<u64>().is_ok_and(|start_ms| start_ms <= summary.submitted_ms);
    record.is_submitting
        && record.state == State::Running
        && record.output == summary.output.directory
        && is_recent
}

/// Adds what the cluster knows to a record. A job has succeeded only when its output is in its directory.
fn update(record: &mut Record, summary: JobSummary) {
    let JobSummary { job, output, status, .. } = summary;
    let is_awaited = record.number.is_some() && record.state == State::Running;
    (record.state, record.failure) = match &status.state {
        JobState::Running => (State::Running, None),
        JobState::Succeeded | JobState::Collected if is_awaited => (State::Running, None),
        JobState::Collected => (State::Succeeded, None),
        // A client that could not notify the cluster has fetched the output nevertheless.
        JobState::Succeeded if output.shared.is_some() || record.state == State::Succeeded => {
            (State::Succeeded, None)
        }
        // Another command has submitted the job, and may still collect it.
        JobState::Succeeded if record.number.is_none() => (State::Running, None),
        JobState::Succeeded => {
            let why = format!(
                "the tasks have succeeded, but the command that submitted the job ended before it had fetched the \
                 output; fetch it with `quorate mr collect {job}`"
            );
            (State::Failed, Some(why))
        }
        JobState::Failed { .. } | JobState::Unreadable { .. } => (State::Failed, no_output(job, &status)),
        JobState::Cancelled if record.state == State::Succeeded => (State::Succeeded, None),
        JobState::Cancelled => (State::Killed, None),
    };
    record.permille = [status.map.permille, status.reduce.permille];
    record.status = Some(status);
}

/// A job with one of Hadoop's IDs, for the commands of `quorate mr`.
pub(in crate::cli::mr) enum Found {
    /// The cluster that has the job, and its number there.
    OnCluster(Box<ClusterArgs>, JobId),
    /// The job ran on this machine, or its cluster has forgotten it.
    Recorded(Box<Record>),
}

/// Finds a job. Unless it ran on this machine, asks the cluster that the environment names, or else `cluster`.
pub(in crate::cli::mr) fn locate(text: &str, cluster: &ClusterArgs) -> Result<Found, Failure> {
    let is_it = |job: &Known| Some(job.record.id.as_str()) == parse_id(text);
    let mut jobs = registered()?;
    if !jobs.iter().any(|job| is_it(job) && job.record.number.is_none()) {
        let mut named = jar::cluster()?.unwrap_or_else(|| cluster.clone());
        named.json = cluster.json;
        add_cluster(&mut jobs, &named)?;
    }
    match jobs.into_iter().find(is_it) {
        Some(Known { on_cluster: Some((cluster, number)), .. }) => {
            Ok(Found::OnCluster(cluster.into(), number))
        }
        Some(Known { record, .. }) => Ok(Found::Recorded(record.into())),
        None => Err(Failure::new(
            exit::REFUSED,
            format!("there is no job {text}; `mapred job -list all` shows the IDs"),
        )),
    }
}

/// Kills a job of this machine unless it has ended, and returns its state afterwards.
pub(in crate::cli::mr) fn cancel(record: &Record) -> Result<State, Failure> {
    let running = registered()?.into_iter().find(|job| job.record.id == record.id);
    running.map_or(Ok(record.state), |job| Ok(kill(&job)?.unwrap_or(State::Killed)))
}

/// Returns the ID of a job or an application without its first word.
fn parse_id(text: &str) -> Option<&str> {
    let id = text.strip_prefix("job_").or(text.strip_prefix("application_"))?;
    let (time, number) = id.split_once('_')?;
    (time.parse::<u64>().is_ok() && number.parse::<u64>().is_ok()).then_some(id)
}

pub(in crate::cli::mr) fn is_id(text: &str) -> bool {
    parse_id(text).is_some()
}

fn find(text: &str) -> Result<Known, Failure> {
    let unknown = || {
        Failure::new(UNKNOWN, format!("Could not find job {text:?}; `mapred job -list all` shows the IDs"))
    };
    let id = parse_id(text).ok_or_else(unknown)?;
    all()?.into_iter().find(|job| job.record.id == id).ok_or_else(unknown)
}

fn row(cells: &[&str]) -> String {
    cells.iter().map(|cell| format!("{cell:>20}")).collect::<Vec<_>>().join("\t")
}

/// Runs `mapred job`.
pub(super) fn job(words: &[&str]) -> Result<u8, Failure> {
    match words {
        ["-list"] | ["-list", "all"] => {
            let mut jobs = all()?;
            jobs.retain(|job| words.len() > 1 || job.record.state == State::Running);
            let mut lines = vec![format!("Total jobs:{}", jobs.len())];
            lines.push(row(&["JobId", "JobName", "State", "StartTime", "UserName", "Queue", "Priority"]));
            for Known { record, .. } in jobs {
                let [name, user] = record.name_and_user();
                let id = format!("job_{}", record.id);
                lines.push(row(&[
                    &id,
                    &name,
                    record.state.names()[0],
                    record.start_ms(),
                    &user,
                    "default",
                    "DEFAULT",
                ]));
            }
            print_text(&lines.join("\n"))
        }
        ["-status", id] => {
            let Record { id, permille, state, status, failure, .. } = find(id)?.record;
            let [map, reduce] = permille.map(|permille| f32::from(permille) / 1000.0);
            let mut text = format!(
                "\nJob: job_{id}\nmap() completion: {map:?}\nreduce() completion: {reduce:?}\nJob state: {}",
                state.names()[0]
            );
            text.extend(failure.map(|why| format!("\nreason for failure: {}", show::message(&why))));
            if let Some(status) = status.filter(|_| state != State::Running) {
                text +=
                    &format!("\n{}", log::counters_text(&show::counters(&status), status.reduce.tasks > 0));
            }
            print_text(&text)
        }
        ["-counter", id, group, name] => {
            let amount = find(id)?.record.status.and_then(|status| {
                log::counter(&show::counters(&status), status.reduce.tasks > 0, group, name)
            });
            let unknown =
                || format!("{id} has no counter {name:?}; `mapred job -status {id}` lists its counters");
            print_text(&amount.ok_or_else(|| Failure::new(UNKNOWN, unknown()))?)
        }
        ["-kill", id] => match kill(&find(id)?)? {
            None => print_text(&format!("Killed job {id}")),
            Some(State::Killed) => print_text(&format!("The job {id} has already been killed.")),
            Some(state) => {
                let how = state.names()[0].to_lowercase();
                Err(Failure::new(UNKNOWN, format!("Could not kill the job {id}, as it has already {how}.")))
            }
        },
        _ => Err(Failure::new(
            UNKNOWN,
            "write `mapred job` and -list, -list all, -status ID, -counter ID GROUP NAME or -kill ID",
        )),
    }
}

/// Runs `yarn application`.
pub(super) fn application(words: &[&str]) -> Result<u8, Failure> {
    match words {
        _ if words.contains(&"-list") => list_applications(words),
        ["-status", id] => {
            let record = find(id)?.record;
            let [name, user] = record.name_and_user();
            let [_, state, last] = record.state.names();
            let why = record.failure.as_ref().map(|why| format!("\n\tDiagnostics : {}", show::message(why)));
            print_text(&format!(
                "Application Report : \n\tApplication-Id : application_{}\n\tApplication-Name : {name}\n\t\
                 Application-Type : MAPREDUCE\n\tUser : {user}\n\tQueue : default\n\tStart-Time : {}\n\t\
                 Progress : {}\n\tState : {state}\n\tFinal-State : {last}{}",
                record.id,
                record.start_ms(),
                record.percent(),
                why.unwrap_or_default()
            ))
        }
        ["-kill", ids @ ..] if !ids.is_empty() => {
            for id in ids {
                print_text(&match kill(&find(id)?)? {
                    None => format!("Killing application {id}"),
                    Some(_) => format!("Application {id} has already finished "),
                })?;
            }
            Ok(exit::OK)
        }
        _ => Err(application_usage()),
    }
}

fn application_usage() -> Failure {
    let text = "write `yarn application` and -list [-appStates STATE,...] [-appTypes TYPE,...], -status ID or -kill ID";
    Failure::new(UNKNOWN, text)
}

fn list_applications(mut words: &[&str]) -> Result<u8, Failure> {
    let mut states = "RUNNING".to_owned();
    let mut types = String::new();
    loop {
        words = match words {
            [] => break,
            ["-list", rest @ ..] => rest,
            [option @ ("-appStates" | "-appTypes"), value, rest @ ..] => {
                *(if *option == "-appStates" { &mut states } else { &mut types }) = value.to_uppercase();
                rest
            }
            _ => return Err(application_usage()),
        };
    }
    let has_type = types.is_empty() || types.split(',').any(|name| name.trim() == "MAPREDUCE");
    let mut jobs = if has_type { all()? } else { Vec::new() };
    jobs.retain(|job| {
        states.split(',').any(|state| ["ALL", job.record.state.names()[1]].contains(&state.trim()))
    });
    let mut lines = vec![format!(
        "Total number of applications (application-types: [{}], states: [{}] and tags: []):{}",
        show::field(&types),
        show::field(&states),
        jobs.len()
    )];
    lines.push(row(&[
        "Application-Id",
        "Application-Name",
        "Application-Type",
        "User",
        "Queue",
        "State",
        "Final-State",
        "Progress",
        "Tracking-URL",
    ]));
    for Known { record, .. } in jobs {
        let [name, user] = record.name_and_user();
        let [_, state, last] = record.state.names();
        let id = format!("application_{}", record.id);
        lines.push(row(&[&id, &name, "MAPREDUCE", &user, "default", state, last, &record.percent(), "N/A"]));
    }
    print_text(&lines.join("\n"))
}

/// Kills a job and waits for its end. Returns its state if it has ended in another way, or before.
fn kill(Known { record, registered, on_cluster }: &Known) -> Result<Option<State>, Failure> {
    if record.state != State::Running {
        return Ok(Some(record.state));
    }
    let id = &record.id;
    let started = Instant::now();
    if let Some((cluster, number)) = on_cluster {
        cluster.run(async |client| Ok(client.cancel_job(*number).await?))?;
    } else if record.number.is_some() {
        return Err(failed(format!("job_{id} runs on a cluster; name that in QUORATE_HADOOP_CLUSTER")));
    } else if let Some(job) = registered {
        job.kill().map_err(|error| failed(format!("cannot kill job_{id}: {error}")))?;
    }
    // Its process removes the output, and a script may start the job again at once.
    loop {
        match registered.as_ref().and_then(Registered::record) {
            // It was submitted in the meantime.
            Some(Record { number: Some(_), .. }) if record.number.is_none() => {
                return kill(&find(&format!("job_{id}"))?);
            }
            Some(Record { state: State::Running, .. }) => {}
            Some(Record { state: State::Succeeded, .. }) => return Ok(Some(State::Succeeded)),
            _ => return Ok(None),
        }
        if started.elapsed() >= KILL_TIMEOUT {
            return Err(failed(format!(
                "job_{id} was told to stop, but its process still runs; it may be suspended"
            )));
        }
        std::thread::sleep(KILL_INTERVAL);
    }
}

/// Runs `yarn logs`.
pub(super) fn logs(words: &[&str]) -> Result<u8, Failure> {
    let usage =
        || Failure::new(UNKNOWN, "write `yarn logs -applicationId ID`; the only log of an attempt is stderr");
    let mut id = None;
    for option in words.chunks(2) {
        match option {
            ["-applicationId", value] => id = Some(*value),
            ["-appOwner" | "-log_files" | "-logFiles", _] => {}
            _ => return Err(usage()),
        }
    }
    let mut out = Output::new(false);
    attempt_logs(id.ok_or_else(usage)?, &mut |attempt, text| {
        out.line(format_args!(
            "Container: {}\nLogType:stderr\nLogLength:{}\nLogContents:\n{}\nEnd of LogType:stderr\n",
            show::field(attempt),
            text.len(),
            printable(text.trim_end(), Keep::Lines)
        ))
    })?;
    out.finish()
}

/// Takes the ID and the standard error of an attempt.
type Visit<'a> = &'a mut dyn FnMut(&str, &str) -> Result<(), Failure>;

/// Visits the attempts of a job that have written to standard error.
pub(in crate::cli::mr) fn attempt_logs(id: &str, visit: Visit<'_>) -> Result<(), Failure> {
    let Known { record, registered, on_cluster } = find(id)?;
    let directory = registered.map(|job| job.logs());
    let files = directory.iter().flat_map(fs::read_dir).flatten().flatten();
    let logs: BTreeSet<_> = files.map(|file| file.path().with_extension("")).collect();
    for path in &logs {
        // Either file may be missing.
        let read = |path: &Path| fs::read(path).unwrap_or_default();
        let bytes = [read(&path.with_extension(EARLIER_LOG)), read(path)].concat();
        visit(&path.file_name().unwrap_or_default().to_string_lossy(), &String::from_utf8_lossy(&bytes))?;
    }
    if !logs.is_empty() {
        return Ok(());
    }
    // Workers that do not share the directory report only the end of it, when an attempt has ended.
    let Some((cluster, number)) = on_cluster else { return Ok(()) };
    for (_, event) in cluster.run(async |client| Ok(client.job_history(number).await?))? {
        let (Attempt { task, number }, text) = match event {
            JobEvent::Done { attempt, result } if !result.stderr.is_empty() => (attempt, result.stderr),
            JobEvent::Failed { attempt, failure } => (attempt, failure.message),
            _ => continue,
        };
        let phase = if task.phase == Phase::Map { "m" } else { "r" };
        visit(
            &format!("attempt_{}_{phase}_{:06}_{}", record.id, task.index, number.saturating_sub(1)),
            &text,
        )?;
    }
    Ok(())
}
