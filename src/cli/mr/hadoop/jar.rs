//! hadoop jar: runs a job of Hadoop Streaming, on this machine or on a cluster.

use std::io;
use std::path::Path;

use clap::{Args, FromArgMatches};
use quorate_hadoop::launch::{find_paths, remove_unwanted_files};
use quorate_hadoop::log;
use quorate_hadoop::options::Options;
use quorate_hadoop::registry::{Registration, State};
use quorate_hadoop::site::Site;
use quorate_hadoop::stage::{JobLocation, Stage};
use quorate_hadoop::translate::{Translation, translate};

use super::{HELP, UNKNOWN, failed, print_text};
use crate::cli::cluster::ClusterArgs;
use crate::cli::mr::{files, local, problems, show, submit};
use crate::cli::progress;
use crate::logic::mapreduce::job::Function;
use crate::mapreduce::local::{JobReport, LocalOptions};
use crate::node::exit::{self, Failure};

/// The addresses of the cluster that runs the jobs.
const CLUSTER_VARIABLE: &str = "QUORATE_HADOOP_CLUSTER";
/// Hadoop's exit code if the input is missing, the output exists, or the cluster does not answer.
const NOT_LAUNCHED: u8 = 5;

/// Refuses any JAR file but that of Hadoop Streaming.
pub(super) fn check_name(jar: &str) -> Result<(), Failure> {
    if !Path::new(jar).file_name().is_some_and(|name| name.to_string_lossy().contains("streaming")) {
        let text =
            format!("{jar:?} is not the JAR file of Hadoop Streaming, and Java programs are not supported");
        return Err(Failure::new(UNKNOWN, text));
    }
    Ok(())
}

/// Runs a job, and returns the exit code.
pub(super) fn run(site: &Site, words: &[&str]) -> Result<u8, Failure> {
    let outcome = match Options::parse(&site.before(words)) {
        Ok(options) if options.help => return print_text(HELP),
        Ok(options) => run_job(site, options),
        Err(error) => Err(error.into()),
    };
    let Err(Failure { message, code }) = outcome else { return Ok(exit::OK) };
    log::error(message);
    // A failure to print does not change the exit code.
    let _ = io::Write::write_all(&mut io::stderr(), b"Streaming Command Failed!\n");
    Ok(code)
}

fn not_launched(text: String) -> Failure {
    Failure::new(NOT_LAUNCHED, format!("Error Launching job : {text}"))
}

fn run_job(site: &Site, options: Options) -> Result<(), Failure> {
    let cluster = cluster()?;
    let file_system = site.file_system()?;
    let mut registration = Registration::create(&file_system);
    let id = registration.id().to_owned();
    let mut translation = translate(options, file_system, &id, cluster.is_some())?;
    translation.notes.iter().for_each(log::warn);
    let place = if cluster.is_some() { JobLocation::Cluster } else { JobLocation::ThisMachine };
    translation.job.options.hadoop_combiner =
        matches!(translation.job.combiner, Some(Function::Command { .. }));
    translation.job.options.log_directory = registration.log_directory();
    let Translation { options: Options { shipped, .. }, file_system, .. } = &translation;
    let stage = (!shipped.is_empty()).then(|| Stage::create(shipped, file_system, place));
    let stage = stage.transpose()?;
    run_staged(translation, stage.as_ref(), cluster, &mut registration).map_err(|failure| match &stage {
        Some(stage) => Failure::new(failure.code, stage.explain(failure.message)),
        None => failure,
    })
}

fn run_staged(
    mut translation: Translation,
    stage: Option<&Stage>,
    cluster: Option<ClusterArgs>,
    registration: &mut Registration,
) -> Result<(), Failure> {
    let id = registration.id().to_owned();
    let job = &mut translation.job;
    if let Some(stage) = stage
        && job.runs_commands()
    {
        job.files.clone_from(&stage.files);
        job.options.archives = stage.archives.clone();
    }
    if cluster.is_some() || stage.is_some() {
        // The options have the same names here, with one dash.
        files::check_commands(job, "-").map_err(|failure| failed(failure.message))?;
    }
    find_paths(&mut translation).map_err(|error| not_launched(error.to_string()))?;
    if cluster.is_none() && stage.is_none() && translation.job.runs_commands() {
        files::note_left_out(&translation.job).into_iter().for_each(log::warn);
    }

    registration.start(&translation.job);
    log::info(format_args!("Submitted application application_{id}"));
    log::info(format_args!("Running job: job_{id}"));
    progress::LOG.get_or_init(|| log::progress);
    let result = execute(&translation, cluster.as_ref(), registration).and_then(|report| {
        let removed = remove_unwanted_files(&translation);
        removed.map_err(|error| failed(format!("cannot remove files from the output: {error}")))?;
        Ok(report)
    });
    match &result {
        Ok(report) => {
            registration.report(&report.status);
            registration.end(State::Succeeded, None);
        }
        Err(failure) if failure.code == exit::INTERRUPTED => registration.end(State::Killed, None),
        Err(Failure { message, .. }) => {
            let why = stage.map_or_else(|| message.clone(), |stage| stage.explain(message.clone()));
            registration.end(State::Failed, Some(why));
        }
    }
    let report = result.map_err(|failure| match failure.code {
        exit::INTERRUPTED if registration.is_killed() => {
            failed(format!("Job not successful! job_{id} was killed"))
        }
        exit::INTERRUPTED => failure,
        exit::UNAVAILABLE | exit::MAYBE if cluster.is_some() => Failure::new(NOT_LAUNCHED, failure.message),
        _ => failed(format!("Job not successful! {}", failure.message)),
    })?;
    problems::warn_of_commands(&report.status);
    log::info(" map 100% reduce 100%");
    log::info(format_args!("Job job_{id} completed successfully"));
    log::counters(&show::counters(&report.status), report.status.reduce.tasks > 0);
    log::info(format_args!("Output directory: {}", translation.output));
    Ok(())
}

/// Returns the cluster that the environment names.
pub(super) fn cluster() -> Result<Option<ClusterArgs>, Failure> {
    let Some(endpoints) = std::env::var_os(CLUSTER_VARIABLE).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    // There is no option for the timeout, so it must outlast a fail-over.
    let words = ["--timeout".into(), "30s".into(), "--endpoints".into(), endpoints.clone()];
    let parser = ClusterArgs::augment_args(clap::Command::new("hadoop")).no_binary_name(true);
    let parsed =
        parser.try_get_matches_from(words).and_then(|matches| ClusterArgs::from_arg_matches(&matches));
    parsed.map(Some).map_err(|_| {
        failed(format!("{CLUSTER_VARIABLE} is {endpoints:?}; write the addresses of nodes, HOST:PORT,..."))
    })
}

fn execute(
    Translation { job, .. }: &Translation,
    cluster: Option<&ClusterArgs>,
    registration: &mut Registration,
) -> Result<JobReport, Failure> {
    let Some(cluster) = cluster else {
        return local::run_locally(job.clone(), &LocalOptions::default(), true, &mut |status| {
            registration.report(status);
            !registration.is_killed()
        });
    };
    registration.submitting();
    let (finished, report) =
        submit::run_on_cluster(job.clone(), Path::new(&job.output.directory), cluster, &mut |number| {
            registration.submitted(number)
        })?;
    log::info(format_args!("`quorate mr status {}` shows the job on the cluster", finished.job));
    Ok(report)
}
