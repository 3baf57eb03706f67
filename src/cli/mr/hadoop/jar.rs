//! hadoop jar: runs a job of Hadoop Streaming, on this machine or on a cluster.

use std::fs;
use std::io;
use std::path::Path;

use clap::{Args, FromArgMatches};

use super::options::Options;
use super::paths::utf8;
use super::registry::{Registration, State};
use super::site::Site;
use super::stage::{Place, Stage};
use super::translate::{Translation, translate};
use super::{FAILED, HELP, UNKNOWN, log, print_text};
use crate::cli::cluster::ClusterArgs;
use crate::cli::mr::reading::warn_about_input;
use crate::cli::mr::{files, local, problems, submit};
use crate::cli::progress;
use crate::logic::features::REPLICAS;
use crate::logic::mapreduce::job::{Function, SUCCESS};
use crate::logic::mapreduce::options::JobOptions;
use crate::mapreduce::encoder::empty_file;
use crate::mapreduce::input::find;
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
        Err(text) => Err(invalid(text)),
    };
    let Err(Failure { message, code }) = outcome else { return Ok(exit::OK) };
    log::error(message);
    // A failure to print does not change the exit code.
    let _ = io::Write::write_all(&mut io::stderr(), b"Streaming Command Failed!\n");
    Ok(code)
}

fn invalid(text: String) -> Failure {
    Failure::new(FAILED, text)
}

fn not_launched(text: String) -> Failure {
    Failure::new(NOT_LAUNCHED, format!("Error Launching job : {text}"))
}

fn run_job(site: &Site, options: Options) -> Result<(), Failure> {
    let cluster = cluster().map_err(invalid)?;
    let file_system = site.file_system().map_err(invalid)?;
    let mut registration = Registration::create(&file_system);
    let id = registration.id().to_owned();
    let mut translation = translate(options, file_system, &id, cluster.is_some()).map_err(invalid)?;
    translation.notes.iter().for_each(log::warn);
    let place = place(&translation, cluster.as_ref()).map_err(|failure| not_launched(failure.message))?;
    let hadoop_combiner = has_combiner_command(&translation) && place != Place::OldCluster;
    translation.job.add_options(JobOptions {
        hadoop_combiner,
        log_directory: registration.log_directory(),
        ..JobOptions::default()
    });
    let Translation { shipped, file_system, .. } = &translation;
    let stage = (!shipped.is_empty()).then(|| Stage::create(shipped, file_system, place));
    let stage = stage.transpose().map_err(invalid)?;
    run_staged(translation, stage.as_ref(), cluster, &mut registration).map_err(|failure| match &stage {
        Some(stage) => Failure::new(failure.code, stage.explain(failure.message)),
        None => failure,
    })
}

fn has_combiner_command(translation: &Translation) -> bool {
    matches!(translation.job.combiner, Some(Function::Command { .. }))
}

/// Asks for the feature level only if the job would use the newest one, but can do without it.
fn place(translation: &Translation, cluster: Option<&ClusterArgs>) -> Result<Place, Failure> {
    let Some(cluster) = cluster else { return Ok(Place::ThisMachine) };
    let matters =
        has_combiner_command(translation) || translation.shipped.iter().any(|shipped| shipped.is_archive);
    let is_old = matters && cluster.run(async |client| Ok(client.cluster().await?.level))? < REPLICAS;
    Ok(if is_old { Place::OldCluster } else { Place::Cluster })
}

fn run_staged(
    mut translation: Translation,
    stage: Option<&Stage>,
    cluster: Option<ClusterArgs>,
    registration: &mut Registration,
) -> Result<(), Failure> {
    let id = registration.id().to_owned();
    add_files(&mut translation, stage, cluster.is_some()).map_err(invalid)?;
    find_paths(&mut translation).map_err(not_launched)?;
    if cluster.is_none() && stage.is_none() && translation.job.runs_commands() {
        files::note_left_out(&translation.job).into_iter().for_each(log::warn);
    }

    registration.start(&translation.job);
    log::info(format_args!("Submitted application application_{id}"));
    log::info(format_args!("Running job: job_{id}"));
    progress::LOG.get_or_init(|| log::progress);
    let result = execute(&translation, cluster.as_ref(), registration).and_then(|report| {
        let removed = remove_unwanted_files(&translation);
        removed.map_err(|error| invalid(format!("cannot remove files from the output: {error}")))?;
        Ok(report)
    });
    registration.end(match &result {
        Ok(_) => State::Succeeded,
        Err(failure) if failure.code == exit::INTERRUPTED => State::Killed,
        Err(_) => State::Failed,
    });
    let report = result.map_err(|failure| match failure.code {
        exit::INTERRUPTED if registration.is_killed() => {
            invalid(format!("Job not successful! job_{id} was killed"))
        }
        exit::INTERRUPTED => failure,
        exit::UNAVAILABLE | exit::MAYBE if cluster.is_some() => Failure::new(NOT_LAUNCHED, failure.message),
        _ => Failure::new(FAILED, format!("Job not successful! {}", failure.message)),
    })?;
    warn_about_input(&report.status.counters, false);
    problems::warn_of_commands(&report.status);
    log::info(" map 100% reduce 100%");
    log::info(format_args!("Job job_{id} completed successfully"));
    log::counters(&report.status);
    log::info(format_args!("Output directory: {}", translation.output));
    Ok(())
}

/// Returns the cluster that the environment names.
pub(super) fn cluster() -> Result<Option<ClusterArgs>, String> {
    let Some(endpoints) = std::env::var_os(CLUSTER_VARIABLE).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    // There is no option for the timeout, so it must outlast a fail-over.
    let words = ["--timeout".into(), "30s".into(), "--endpoints".into(), endpoints.clone()];
    let parser = ClusterArgs::augment_args(clap::Command::new("hadoop")).no_binary_name(true);
    let parsed =
        parser.try_get_matches_from(words).and_then(|matches| ClusterArgs::from_arg_matches(&matches));
    parsed.map(Some).map_err(|_| {
        format!("{CLUSTER_VARIABLE} is {endpoints:?}; write the addresses of nodes, HOST:PORT,...")
    })
}

/// Adds the shipped files to the job.
fn add_files(
    Translation { job, .. }: &mut Translation,
    stage: Option<&Stage>,
    on_cluster: bool,
) -> Result<(), String> {
    if let Some(stage) = stage.filter(|_| job.runs_commands()) {
        job.files.clone_from(&stage.files);
        job.add_options(JobOptions { archives: stage.archives.clone(), ..JobOptions::default() });
    }
    if on_cluster || stage.is_some() {
        // The options have the same names here, with one dash.
        files::check_commands(job, "-").map_err(|failure| failure.message)?;
    }
    Ok(())
}

/// Adds the inputs to the job, and checks what Hadoop checks before it starts one.
fn find_paths(translation: &mut Translation) -> Result<(), String> {
    let Translation { job, inputs, output, file_system, discards_output, .. } = translation;
    if *discards_output {
        // The output may exist then.
        let name = format!("_temporary-{:016x}", fastrand::u64(..));
        job.output.directory = utf8(&Path::new(&job.output.directory).join(name))?;
    } else if fs::symlink_metadata(&job.output.directory).is_ok() {
        return Err(format!("Output directory {output} already exists; remove it or choose another one"));
    }
    job.inputs = inputs.iter().map(|list| file_system.inputs(list)).collect::<Result<Vec<_>, _>>()?.concat();
    let bytes = find(&job.inputs, &[])?.files.iter().map(|file| file.version.size).sum();
    translation.divide(bytes);
    Ok(())
}

fn execute(
    Translation { job, .. }: &Translation,
    cluster: Option<&ClusterArgs>,
    registration: &mut Registration,
) -> Result<JobReport, Failure> {
    let Some(cluster) = cluster else {
        return local::run_locally(job.clone(), &LocalOptions::default(), |status| {
            registration.report(status);
            !registration.is_killed()
        });
    };
    let (finished, report) =
        submit::run_on_cluster(job.clone(), Path::new(&job.output.directory), cluster, |number| {
            registration.submitted(number)
        })?;
    log::info(format_args!("`quorate mr status {}` shows the job on the cluster", finished.job));
    Ok(report)
}

/// Removes the files that Hadoop would not have written.
fn remove_unwanted_files(
    Translation { job, lazy_output, marks_success, discards_output, .. }: &Translation,
) -> io::Result<()> {
    let directory = Path::new(&job.output.directory);
    if *discards_output {
        if *marks_success {
            fs::rename(directory.join(SUCCESS), directory.with_file_name(SUCCESS))?;
        }
        return fs::remove_dir_all(directory);
    }
    if *lazy_output {
        let empty = empty_file(job.naming().codec)?;
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if !path.ends_with(SUCCESS)
                && path.metadata()?.len() == empty.len() as u64
                && fs::read(&path)? == empty
            {
                fs::remove_file(path)?;
            }
        }
    }
    if *marks_success { Ok(()) } else { fs::remove_file(directory.join(SUCCESS)) }
}
