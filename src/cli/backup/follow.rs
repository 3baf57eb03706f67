//! `backup --follow`: runs a follower, which saves every change to an archive, and prints its events until a signal
//! arrives.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use serde_json::{Value, json};
use tracing::Level;

use super::archive;
use crate::cli::cluster::{self, ClusterArgs};
use crate::cli::output::printable_json;
use crate::cli::signals::Signals;
use crate::cli::text::{Keep, counted, parse_duration, printable};
use crate::cli::times;
use crate::client::Client;
use crate::maintenance::archive::{Event, Follower, Settings};
use crate::maintenance::store::Store;
use crate::node::exit::{self, Failure, no_thread};
use crate::node::process::background_writer::BackgroundWriter;
use crate::node::process::{journal, logging};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_KEEP_FOR: Duration = Duration::from_secs(1);

/// How long a follower that is told to stop tries to save its last changes.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the process then waits for store operations to be cancelled, so that no partial upload is left behind.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The stack size of the follower's thread, which matches the usual size for a main thread.
const STACK_BYTES: usize = 8 << 20;

// The options for writing an archive.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Archive")]
pub(in crate::cli) struct FollowArgs {
    /// Save every change to an archive in the directory, until the command is stopped
    #[arg(long, conflicts_with_all = ["keep", "list", "stale"])]
    pub(super) follow: bool,
    /// Delete what only times before this period need (12h, 7d) [default: keep everything]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = parse_keep_for)]
    #[arg(conflicts_with_all = ["keep", "list", "stale"])]
    keep_for: Option<Duration>,
    /// Time between two files of changes; a disaster loses the changes that are not saved yet [default: 1s]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = parse_interval)]
    #[arg(conflicts_with_all = ["keep", "list", "stale"])]
    interval: Option<Duration>,
}

pub(in crate::cli) fn parse_keep_for(text: &str) -> Result<Duration, Failure> {
    let too_short =
        || Failure::usage("the period must be at least 1s; to keep everything, leave out --keep-for");
    Some(parse_duration(text)?).filter(|period| *period >= MIN_KEEP_FOR).ok_or_else(too_short)
}

fn parse_interval(text: &str) -> Result<Duration, Failure> {
    let interval = Some(parse_duration(text)?).filter(|it| (MIN_INTERVAL..=MAX_INTERVAL).contains(it));
    interval.ok_or_else(|| Failure::usage("the interval must be between 10ms and 1h"))
}

impl FollowArgs {
    pub(super) fn run(&self, path: &Path, cluster: &ClusterArgs) -> Result<u8, Failure> {
        let path = super::as_directory_for(path, "--follow needs")?;
        let settings =
            Settings { interval: self.interval.unwrap_or(DEFAULT_INTERVAL), keep_for: self.keep_for };
        check(path, settings, cluster)?;
        let target = cluster.target()?;
        let control = Arc::default();
        let store = archive::store(path, &control)?;
        let printer = Printer::start(cluster.json)?;
        let (sender, results) = channel();
        let work = {
            let (path, cluster, printer) = (path.to_owned(), cluster.clone(), printer.clone());
            move || {
                let system = actix::System::new();
                let _ = sender.send(system.block_on(async {
                    let signals = Signals::listen()?;
                    let client = target.client(cluster.timeout, cluster.stateless).await?;
                    let result = follow(&client, store, settings, signals, &path, printer).await;
                    cluster::close(client).await;
                    result
                }));
                drop(system);
                drop(sender);
            }
        };
        // Dropping a runtime waits for its blocking tasks, and a file system may hang. So the runtime gets its own
        // thread, which the process does not join.
        let thread = std::thread::Builder::new().name("follower".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(work).map_err(no_thread)?;
        let result = results.recv().unwrap_or_else(|_| Err(Failure::internal("the follower has panicked")));
        control.cancel();
        let _ = results.recv_timeout(CLEANUP_TIMEOUT);
        if result.is_ok() {
            printer.print(Level::INFO, "stopped", json!({"event": "stopped"}));
        }
        printer.flush();
        result.map(|()| exit::OK)
    }
}

fn check(path: &Path, settings: Settings, cluster: &ClusterArgs) -> Result<(), Failure> {
    let problem = if cluster.shard.is_some() {
        "an archive has all shards; leave out --shard"
    } else if archive::line_of(path).is_some() {
        "this is one line of an archive, and a follower chooses its line itself; name the directory of backups, two \
         levels above it"
    } else if settings.keep_for.is_some_and(|keep_for| keep_for < settings.interval) {
        "--keep-for is shorter than --interval; keep the changes for longer, as with --keep-for 7d"
    } else {
        return Ok(());
    };
    Err(Failure::usage(problem))
}

async fn follow(
    client: &Client,
    store: Arc<dyn Store>,
    settings: Settings,
    mut signals: Signals,
    path: &Path,
    printer: Printer,
) -> Result<(), Failure> {
    let gave_up = |exit| Failure::internal(format!("the follower has failed too often: {exit}"));
    let (follower, tree) = Follower::new(client.clone(), store, settings, move |event| printer.event(event));
    let app = tree.start().await.map_err(gave_up)?;
    let mut ended = Ok(());
    let until_ended = async {
        let stop = async {
            signals.any().await;
            follower.stop();
            // A second signal ends the wait.
            let _ = tokio::time::timeout(STOP_TIMEOUT, signals.any()).await;
        };
        tokio::select! {
            biased;
            result = follower.ended() => ended = result,
            () = stop => {}
        }
    };
    tokio::select! {
        biased;
        () = until_ended => {}
        failed = app.run_until(std::future::pending::<()>()) => failed.map_err(gave_up)?,
    }
    ended.map_err(|error| archive::explain(error, path))?;
    if follower.has_unsaved_changes() {
        return Err(Failure::unavailable(format!(
            "stopped before the last changes were saved to {}; start the follower again while the cluster's history \
             still has them",
            path.display()
        )));
    }
    Ok(())
}

/// Prints events. A stalled or closed output does not block the follower.
#[derive(Clone)]
struct Printer {
    json: bool,
    out: Stream,
    warnings: Stream,
}

#[derive(Clone)]
struct Stream {
    writer: BackgroundWriter,
    is_journal: bool,
}

impl Stream {
    fn start(out: impl Write + std::os::fd::AsFd + Send + 'static, json: bool) -> Result<Stream, Failure> {
        let is_journal = journal::receives(&out);
        let dropped = move |lines| match json {
            true => format!("{}\n", json!({"event": "dropped", "lines": lines})).into_bytes(),
            false => format!("{} dropped\n", counted(lines, "line")).into_bytes(),
        };
        Ok(Stream { writer: BackgroundWriter::start("events", out, dropped).map_err(no_thread)?, is_journal })
    }
}

impl Printer {
    fn start(json: bool) -> Result<Printer, Failure> {
        Ok(Printer {
            json,
            out: Stream::start(io::stdout(), json)?,
            warnings: Stream::start(io::stderr(), false)?,
        })
    }

    fn event(&self, event: Event) {
        let is_warning = matches!(event, Event::Lost { .. } | Event::KeepsVersions | Event::Failing { .. });
        let (text, value) = describe(event);
        self.print(if is_warning { Level::WARN } else { Level::INFO }, &text, value);
    }

    fn print(&self, level: Level, text: &str, mut value: Value) {
        let now_ms = times::now_ms();
        let is_warning = level == Level::WARN;
        let stream = if is_warning && !self.json { &self.warnings } else { &self.out };
        let line = if self.json {
            value["time"] = json!(times::instant(now_ms));
            printable_json(value.to_string())
        } else {
            let kind = if is_warning { "warning: " } else { "" };
            format!("{}  {kind}{}", times::text(now_ms), printable(text, Keep::Nothing))
        };
        let line = (line + "\n").into_bytes();
        stream.writer.put(if stream.is_journal { journal::with_priority(level, &line) } else { line });
    }

    fn flush(&self) {
        self.warnings.writer.flush(logging::FLUSH_TIMEOUT);
        self.out.writer.flush(logging::FLUSH_TIMEOUT);
    }
}

/// Formats an event as text and as JSON.
pub(in crate::cli) fn describe(event: Event) -> (String, Value) {
    match event {
        Event::Standby => {
            ("standing by: another follower is at work".to_owned(), json!({"event": "standby"}))
        }
        Event::AwaitingData => (
            "waiting: the cluster is empty or is being restored, and the archive keeps the earlier data"
                .to_owned(),
            json!({"event": "awaiting_data"}),
        ),
        Event::Following { line, is_new, others } => {
            let mut text = format!("following: {} {line}", if is_new { "began" } else { "continuing" });
            if others > 0 {
                text += &format!("; it deletes nothing in {}", counted(others as u64, "other line"));
            }
            (text, json!({"event": "following", "line": line, "new": is_new, "other_lines": others}))
        }
        Event::Base { file, keys, unix_ms } => (
            format!("saved a base with {} to {file}", counted(keys, "key")),
            json!({"event": "base", "file": file, "keys": keys, "at": times::instant(unix_ms)}),
        ),
        Event::Lost { from_ms, to_ms } => (
            format!(
                "the cluster's history lost the changes from {} to {} before they were saved; a new base follows",
                times::precise(from_ms),
                times::precise(to_ms)
            ),
            json!({"event": "lost", "from": times::instant(from_ms), "to": times::instant(to_ms)}),
        ),
        Event::Pruned { first_ms } => (
            format!("pruned: the archive now begins at {}", times::precise(first_ms)),
            json!({"event": "pruned", "from": times::instant(first_ms)}),
        ),
        Event::KeepsVersions => (
            "the bucket has versioning, so deleted files remain as noncurrent versions, with their keys, and slow down \
             each listing; add a lifecycle rule that expires those versions and their delete markers"
                .to_owned(),
            json!({"event": "keeps_versions"}),
        ),
        Event::Failing { actor, error } => (
            format!("the {actor} is retrying: {error}"),
            json!({"event": "failing", "actor": actor, "reason": error}),
        ),
        Event::Recovered { actor } => {
            (format!("the {actor} works again"), json!({"event": "recovered", "actor": actor}))
        }
    }
}
