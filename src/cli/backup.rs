//! backup, restore, check: save and restore all keys and users, and check a data directory for damage.
//!
//! A backup directory, on a file system or in a bucket (see `place`), contains dated backups and optionally an
//! *archive*: full backups (*bases*) plus all changes between them. A *follower* (`backup --follow`) writes the
//! archive, which has one *line* for each cluster that has been saved there.
//!
//! Start with `save` for how a backup is taken, and with `source` for how a command chooses what to read.

pub(super) mod archive;
mod directory;
pub(super) mod follow;
mod housekeeping;
mod inspection;
mod latest;
mod names;
mod place;
mod reading;
mod revocations;
mod save;
mod source;
mod spared;

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, Write};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_etcd::files::snapshot::Snapshot;
use serde_json::{Value, json};

use self::follow::FollowArgs;
pub(super) use self::reading::{At, list};
pub(super) use self::source::Source;
use self::source::Wanted;
use super::cluster::ClusterArgs;
use super::output;
use super::partial_restore::PartArgs;
use super::progress::Progress;
use super::reshard::PortArgs;
use super::revisions::Point;
use super::text::{Keep, counted, printable, shell_word};
use super::{input, times};
use crate::logic::etcd::keyspace::Keyspace;
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::Range;
use crate::maintenance::archive::{Archive, DIRECTORY};
use crate::maintenance::backup::{self, BackupError, Contents, ETCD_FORMAT, Listed, Options};
use crate::maintenance::check::{self, Checked};
use crate::maintenance::import::{self, Stage};
use crate::maintenance::load::Summary;
use crate::maintenance::store::{self, ROOT, is_url};
use crate::messages::client::Consistency;
use crate::node::exit::{self, Failure};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Save all keys, users and permissions to a file, a directory or a bucket.
    ///
    /// The cluster keeps working meanwhile. The backup shows one moment of all shards, with everything that was
    /// acknowledged before it started. Keys keep their versions, revisions and leases. The file appears when it is
    /// complete, and only its owner can read it. The command reads it back, and `quorate status` then shows its age.
    ///
    /// In a directory, the file is named after its date. --keep deletes older backups only when the new one is
    /// verified, and only those of the same cluster. When the number of keys falls to half of its peak or less, it
    /// spares the last backup before that fall, and the fullest one. They stay until the number has risen above half of
    /// that peak, and falls again. Keys that never expire are also counted on their own.
    ///
    /// With --follow, the command saves every change until it is stopped, so that `quorate restore --at` can restore
    /// any time. It writes to archive/ within the directory, which --keep leaves alone. It waits for a cluster or a
    /// store that does not answer. Several may run for one directory; one of them works at a time.
    ///
    /// A bucket is configured by the environment, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
    /// AWS_ENDPOINT_URL.
    #[command(after_help = "Examples:
  quorate backup monday.backup
  quorate backup backups/ --keep 28
  quorate backup s3://bucket/db/ --keep 28
  quorate backup s3://bucket/db/ --follow --keep-for 7d
  quorate backup backups/ --list
  quorate backup - | zstd > monday.backup.zst")]
    Backup {
        /// File or directory to write, or its URL; `-` for standard output. A new directory ends with a slash
        file: PathBuf,
        /// Delete all but the newest N backups of this cluster in the directory, and those that are spared
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Only list the backups in the directory, and the periods that its archive can restore; needs no cluster
        #[arg(long, conflicts_with_all = ["keep", "stale"])]
        list: bool,
        /// Save what the reachable replicas have, even without a leader; the latest writes may be missing
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        follow: FollowArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Restore a backup to a new cluster, or some of its keys to a running one.
    ///
    /// The cluster must have no keys, and can have another number of shards. It keeps its own users, and gets those of
    /// the backup. Clients wait until the command has finished; with a backup from an earlier release, keep them away
    /// yourself. If the command is interrupted, run it again. Keys whose time to live has ended since are left out.
    ///
    /// If the archive in the same directory knows that users, tokens or permissions were revoked later, they stay
    /// revoked, and each user has its newest token or password.
    ///
    /// The archive that `quorate backup --follow` writes has the states of its periods. The command checks all files
    /// that it needs before it writes a key, and builds the state in TMPDIR. A time means its beginning, so
    /// `--at 14:31` lacks a change of 14:31:20.
    ///
    /// The snapshot of one of several etcd ports fills only the shard of that port, if it is read from a file. A
    /// snapshot in etcd's format must be a file, and is restored as by `quorate import`.
    ///
    /// With --prefix or --match, the cluster keeps working, and gets those keys that it lacks. As `quorate undo`
    /// does, the command shows its plan and asks first, and spares keys that change meanwhile. It deletes no key,
    /// and restores none whose time to live has ended since the backup.
    #[command(after_help = "Examples:
  quorate restore monday.backup
  quorate restore monday.backup --check
  quorate restore s3://bucket/db/ --latest
  quorate restore s3://bucket/db/ --at '2027-01-04 14:31'
  quorate restore s3://bucket/db/ --before 1:7,2:12          as `quorate history --verbose` shows revisions
  quorate restore backups/ --at 3d --prefix app/
  zstd -d < monday.backup.zst | quorate restore -
  quorate restore monday.backup --prefix app/                the missing keys, into a running cluster
  quorate restore monday.backup --prefix app/ --overwrite    the changed keys, too")]
    Restore {
        /// File to read, or its URL; `-` for standard input
        file: PathBuf,
        /// Take the latest state in this directory, from its archive or a backup; warns while half of the keys are
        /// missing after a fall, and fails with the choices if all were lost, or if there are several clusters
        #[arg(long)]
        latest: bool,
        /// Take the state at this time from the archive in this directory (15m, 14:31, '2027-01-04 14:31:20Z')
        #[arg(long, value_name = "TIME", value_parser = At::parse_time, conflicts_with = "latest")]
        at: Option<Wanted>,
        /// Take the last state in the archive that has none of these revisions: 42, or 1:7,2:12 with several shards
        #[arg(long, value_name = "REV", value_parser = Point::parse, conflicts_with_all = ["latest", "at"])]
        before: Option<Point>,
        #[command(flatten)]
        port: PortArgs,
        /// Only name what does not fit into the cluster, and change nothing
        #[arg(long)]
        check: bool,
        /// Highest revision that a client may have seen; the cluster continues above it, with at most 14 digits if
        /// possible
        #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..=caps::RAISED_REVISION))]
        above_revision: Option<u64>,
        /// Restore the users as they were saved, with the tokens and permissions that were revoked later
        #[arg(long)]
        old_users: bool,
        /// Give keys the time to live that they had left when they were saved, also if it has ended since
        #[arg(long, conflicts_with = "keys")]
        old_ttls: bool,
        #[command(flatten)]
        part: PartArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Check the data directory of a stopped node, or backups, for damage.
    ///
    /// Reads every byte of the log and the snapshots, or of the backup, which may be a snapshot in etcd's format. The
    /// exit code is 65 if data is damaged; the output then says what to do.
    ///
    /// In a directory of backups, reads each of them and each file of the archive. Names the files that are missing or
    /// damaged, and the periods that can still be restored.
    #[command(after_help = "Examples:
  quorate check quorate-data/node-1
  quorate check monday.backup
  quorate check s3://bucket/db/
  quorate check s3://bucket/db/ --latest")]
    Check {
        /// Data directory of the node, or a backup, or a directory of backups; `-` reads a backup from standard input
        #[arg(value_name = "DATA_DIR")]
        dir: PathBuf,
        /// Check only what `quorate restore --latest` would take from this directory
        #[arg(long)]
        latest: bool,
        /// Print results and errors as JSON
        #[arg(long)]
        json: bool,
    },
}

impl Command {
    /// Whether the command runs until it is stopped.
    pub(super) fn serves(&self) -> bool {
        matches!(self, Self::Backup { follow, .. } if follow.follow)
    }

    pub(super) fn run(self) -> Result<u8, Failure> {
        match self {
            Self::Backup { file, follow, cluster, .. } if follow.follow => follow.run(&file, &cluster),
            Self::Backup { file, list: true, cluster, .. } => {
                directory::list(as_directory(&file)?, cluster.json)
            }
            Self::Backup { file, keep, stale, cluster, .. } => {
                let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
                let file = place::without_file_scheme(&file);
                if keep.is_none() && file == Path::new("-") {
                    save::to_stdout(consistency, &cluster)
                } else if keep.is_none() && !place::is_directory(file) {
                    save::to_file(file, consistency, &cluster)
                } else {
                    let keep = keep.map(|keep| keep as usize);
                    save::to_directory(as_directory(file)?, keep, consistency, &cluster)
                }
            }
            Self::Restore {
                file,
                latest,
                at,
                before,
                port,
                check,
                above_revision,
                old_users,
                old_ttls,
                part,
                cluster,
            } => {
                let otherwise = if latest { Wanted::Latest } else { Wanted::File };
                let wanted = at.or(before.map(Wanted::Before)).unwrap_or(otherwise);
                let keys = part.keys()?;
                let range = keys.as_ref().map(|keys| keys.range()).unwrap_or_default();
                let source = Source::choose(&file, &wanted, &range, Some(&cluster), cluster.json)?;
                let restored = match keys {
                    Some(keys) => part.run(&source, &keys, port.port.as_deref(), check, &cluster),
                    None => restore(&source, &port, check, above_revision, old_users, old_ttls, &cluster),
                };
                restored.map_err(|failure| source.with_remedy(failure, &file))
            }
            Self::Check { dir, latest, json } => {
                let wanted = if latest { Wanted::Latest } else { Wanted::File };
                let source = Source::choose(&dir, &wanted, &Range::default(), None, json)?;
                let path = source.file.as_path();
                if !latest && is_url(path) && place::is_directory(path) {
                    return inspection::run(path, json);
                }
                if latest || path == Path::new("-") || is_url(path) || path.is_file() || is_pipe(path) {
                    return check_file(&source, json).map_err(|failure| source.with_remedy(failure, &dir));
                }
                match check(path, json) {
                    Err(failure) if has_backups(path, &failure) => inspection::run(path, json),
                    checked => checked,
                }
            }
        }
    }
}

/// Checks that `path` can be a backup directory, as `--keep`, `--list` and `--latest` require.
fn as_directory(path: &Path) -> Result<&Path, Failure> {
    as_directory_for(path, "--keep, --list and --latest need")
}

/// Like [`as_directory`]. `who_needs` is the start of the error message, such as `"--at needs"`.
fn as_directory_for<'a>(path: &'a Path, who_needs: &str) -> Result<&'a Path, Failure> {
    let path = place::without_file_scheme(path);
    let is_named_as_file = !place::is_directory(path) && path.to_string_lossy().ends_with(names::EXTENSION);
    if path == Path::new("-") || path.is_file() || is_named_as_file {
        return Err(Failure::usage(format!("{who_needs} a directory of backups, such as backups/")));
    }
    // A mistyped URL must not become a local directory.
    let text = path.to_string_lossy();
    if let Some((scheme, _)) = text.split_once(':')
        && !scheme.contains('/')
        && !is_url(path)
        && !path.exists()
    {
        return Err(Failure::usage(format!(
            "the directory is not a valid URL; write {scheme}://BUCKET/PATH/, or begin a local directory with ./"
        )));
    }
    Ok(path)
}

/// Whether a local directory contains backups or an archive. `failure` is the result of checking it as a data
/// directory.
fn has_backups(path: &Path, failure: &Failure) -> bool {
    // A stray backup in the data directory of a damaged node must not make the check pass.
    let is_of_node = failure.code == exit::DAMAGED || path.join("snapshots").is_dir();
    let is_ours =
        |name: &str| name.ends_with(names::EXTENSION) || name == DIRECTORY || Archive::is_line(name);
    let has_ours = |entry: fs::DirEntry| entry.file_name().to_str().is_some_and(is_ours);
    !is_of_node
        && fs::read_dir(path)
            .is_ok_and(|entries| archive::line_of(path).is_some() || entries.flatten().any(has_ours))
}

pub(super) fn contents(summary: &Summary) -> String {
    match summary.users {
        0 => counted(summary.keys, "key"),
        users => format!("{} and {}", counted(summary.keys, "key"), counted(users, "user")),
    }
}

pub(super) fn warn(summary: &Summary) {
    print_warnings(&summary.warnings);
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        // A failure to print the warning must not fail the command.
        let _ = writeln!(io::stderr(), "quorate: warning: {}", printable(warning, Keep::Lines));
    }
}

/// Whether a path is a pipe, such as `<(zstd -d < FILE)`, and so can be read only once.
fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo())
}

fn not_a_file(directory: &Path) -> Failure {
    Failure::usage(format!(
        "{} is a directory; name one of the files that `quorate backup {} --list` shows, or use `quorate restore` \
         with --latest or --at",
        directory.display(),
        shell_word(&directory.to_string_lossy())
    ))
}

fn open_backup(path: &Path) -> Result<Box<dyn Read>, Failure> {
    let path = place::without_file_scheme(path);
    let store = store::open(path, &Arc::default())?;
    if place::is_directory(path) {
        return Err(not_a_file(path));
    }
    if is_url(path) {
        return store.read(ROOT, 0).map_err(|error| place::failure(&*store, "read", path, &error));
    }
    Ok(Box::new(BufReader::new(input::open(Some(path))?.1)))
}

/// Reads the records of a range, and the date and format of the source. `port` is the etcd port to which the keys of an
/// etcd snapshot belong.
pub(super) fn list_dated(source: &Source, range: &Range, port: Option<&Keyspace>) -> Result<Listed, Failure> {
    let path = &source.file;
    if let Some(mut snapshot) = as_etcd_snapshot(source)? {
        print_warnings(&snapshot.warnings);
        let _waiting = Progress::waiting(format!("reading {}", path.display()));
        return backup::list_snapshot(&mut snapshot, port.unwrap_or(&Keyspace::plain()), range);
    }
    if port.is_some() {
        return Err(Failure::usage(
            "the keys of this backup have the names of their ports already; leave out --port, which is only for a \
             snapshot in etcd's format",
        ));
    }
    let progress = Progress::waiting(format!("reading {}", path.display()));
    let show = |keys| progress.set(keys, format!("read {} of {}", counted(keys, "key"), path.display()));
    backup::list(source.open()?, range, &show).map_err(|error| match error {
        BackupError::Damaged(_) => {
            Failure::damaged(format!("{error}; use another copy, or an earlier backup"))
        }
        error => error.into(),
    })
}

/// Converts an error from reading the records that [`list`] returned.
pub(super) fn unsortable(error: io::Error) -> Failure {
    BackupError::Io("sort", error).into()
}

fn as_etcd_snapshot(source: &Source) -> Result<Option<Snapshot<'static>>, Failure> {
    if source.state.is_some() { Ok(None) } else { open_etcd_snapshot(&source.file) }
}

/// Opens a file if it is a snapshot in etcd's format, and checks all of it.
fn open_etcd_snapshot(path: &Path) -> Result<Option<Snapshot<'static>>, Failure> {
    let path = place::without_file_scheme(path);
    if is_url(path) {
        return download_etcd_snapshot(path);
    }
    // Opening a pipe twice would lose its bytes.
    if path == Path::new("-") || !path.is_file() {
        return Ok(None);
    }
    let file = File::open(path).map_err(|error| input::unreadable(&path.display().to_string(), &error))?;
    let mut start = [0; ETCD_FORMAT.len()];
    if file.read_exact_at(&mut start, 0).is_err() || start != *ETCD_FORMAT {
        return Ok(None);
    }
    let _waiting = Progress::waiting(format!("checking {}", path.display()));
    import::open_snapshot(file).map(Some)
}

/// Like [`open_etcd_snapshot`], for a URL. The format needs random access, so this downloads to a temporary file.
fn download_etcd_snapshot(url: &Path) -> Result<Option<Snapshot<'static>>, Failure> {
    let mut from = open_backup(url)?;
    let mut start = Vec::new();
    let failed = |error| Failure::unavailable(format!("cannot download {}: {error}", url.display()));
    from.by_ref().take(ETCD_FORMAT.len() as u64).read_to_end(&mut start).map_err(failed)?;
    if start != ETCD_FORMAT {
        return Ok(None);
    }
    let _waiting = Progress::waiting(format!("downloading {}", url.display()));
    let mut file = tempfile::tempfile().map_err(failed)?;
    io::copy(&mut start.as_slice().chain(from), &mut file).and_then(|_| file.rewind()).map_err(failed)?;
    import::open_snapshot(file).map(Some)
}

fn restore(
    source: &Source,
    port: &PortArgs,
    only_checks: bool,
    seen_revision: Option<u64>,
    wants_old_users: bool,
    wants_old_ttls: bool,
    cluster: &ClusterArgs,
) -> Result<u8, Failure> {
    let mut knows_later_users = false;
    let restored = match as_etcd_snapshot(source)? {
        Some(_) if !port.port_prefix.is_empty() => {
            return Err(Failure::usage(
                "--port-prefix is only for a backup; all keys of this file belong to the port",
            ));
        }
        Some(_) if seen_revision.is_some() => {
            return Err(Failure::usage(
                "--above-revision is only for a backup; raise the revision of this file with `etcdutl snapshot restore \
                 --bump-revision`",
            ));
        }
        Some(snapshot) => {
            restore_etcd_snapshot(snapshot, port.port.as_deref().unwrap_or_default(), only_checks, cluster)?
        }
        None => {
            let later_users = if wants_old_users { Vec::new() } else { revocations::later_users(source)? };
            knows_later_users = !later_users.is_empty();
            let now_ms = (!wants_old_ttls).then(times::now_ms);
            let options = Options { port_move: port.port_move(), seen_revision, later_users, now_ms };
            restore_backup(source, &options, only_checks, cluster)?
        }
    };
    warn(&restored);
    if only_checks {
        let (text, value) = check_result(&restored);
        return output::print(cluster.json, text, &source.with_choice(value));
    }
    let Summary { keys, users, warnings } = &restored;
    if *users > 0 && !knows_later_users && !cluster.json {
        output::note(
            "quorate: note: tokens, passwords and logins are as they were saved; repeat any later rotation or removal",
        );
    }
    let value =
        json!({"keys": keys, "users": users, "warnings": warnings, "file": source.file.to_string_lossy()});
    let state = source.state.as_ref().map_or(String::new(), |state| format!(": {}", source::describe(state)));
    output::print(
        cluster.json,
        format_args!("restored {}{state}", contents(&restored)),
        &source.with_choice(value),
    )
}

/// Prints the result of `--check` for a restore or an import.
pub(super) fn print_check(summary: &Summary, cluster: &ClusterArgs) -> Result<u8, Failure> {
    warn(summary);
    let (text, value) = check_result(summary);
    output::print(cluster.json, text, &value)
}

fn check_result(summary: &Summary) -> (String, Value) {
    let value =
        json!({"keys": summary.keys, "users": summary.users, "warnings": summary.warnings, "done": false});
    (format!("{} can move; nothing was changed", contents(summary)), value)
}

fn restore_etcd_snapshot(
    mut snapshot: Snapshot<'static>,
    port: &str,
    only_checks: bool,
    cluster: &ClusterArgs,
) -> Result<Summary, Failure> {
    let progress = Progress::bar("restoring", 0);
    let report = |stage| {
        if let Stage::Copying(done, all) = stage {
            progress.set_of(done, all, format!("{done} changes"));
        }
    };
    cluster.fill(async |client| {
        let keys = import::prepare(client, port).await?;
        if only_checks {
            return import::check_file(client, &keys, &mut snapshot).await;
        }
        Ok(import::from_file(client, &keys, snapshot, &report).await?.summary)
    })
}

fn restore_backup(
    source: &Source,
    options: &Options,
    only_checks: bool,
    cluster: &ClusterArgs,
) -> Result<Summary, Failure> {
    let file = source.file.as_path();
    let is_stream = file == Path::new("-") || is_pipe(file);
    let mut surveyed = Contents::default();
    if !is_stream {
        // Check the whole file first, so that a damaged one is not restored in part.
        let _waiting = Progress::waiting(format!("checking {}", file.display()));
        surveyed = backup::survey(source.open()?)?;
    }
    let from = source.open()?;
    let progress = Progress::bar("restoring", surveyed.keys);
    let report = |keys: u64| progress.set(keys, format!("{keys} keys"));
    cluster.fill(async |client| {
        if is_stream && !only_checks {
            return Ok(backup::restore_stream(client, from, options, &report).await?);
        }
        let planned = backup::plan_restore(client, from, &surveyed, options).await?;
        if only_checks { Ok(planned.summary) } else { Ok(planned.run(source.open()?, &report).await?) }
    })
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Cluster(error) => error.into(),
            BackupError::Io(_, error) if error.kind() == io::ErrorKind::BrokenPipe => output::failed(error),
            BackupError::Io(..) => Failure::unavailable(error.to_string()),
            BackupError::Damaged(_) => Failure::damaged(error.to_string()),
            BackupError::Refused(_) => Failure::new(exit::REFUSED, error.to_string()),
        }
    }
}

fn check_file(source: &Source, json: bool) -> Result<u8, Failure> {
    let path = &source.file;
    let name = path.display();
    if let Some(Snapshot { revision, warnings: notes, .. }) = as_etcd_snapshot(source)? {
        let mut lines = notes.clone();
        lines.push(format!("{name}: good; a snapshot in etcd's format, of revision {revision}"));
        let value = json!({"good": true, "format": "etcd", "revision": revision, "notes": notes});
        return output::print(json, lines.join("\n"), &value);
    }
    let waiting = Progress::waiting(format!("checking {name}"));
    let Contents { keys, cluster, unix_ms, .. } = backup::survey(source.open()?)?;
    drop(waiting);
    let date = unix_ms.map_or("an unknown time".to_owned(), times::text);
    let count = counted(keys, "key");
    let text = match &source.state {
        Some(state) => {
            format!("{name}: good; {}, with {count}\nof the cluster {cluster:?}", source::describe(state))
        }
        None => format!("{name}: good; a backup with {count}\nof the cluster {cluster:?}, taken at {date}"),
    };
    let time = unix_ms.map(times::exact);
    let value = json!({
        "good": true, "format": "quorate", "keys": keys, "cluster": cluster, "time": time, "notes": [],
        "file": path.to_string_lossy(),
    });
    output::print(json, text, &source.with_choice(value))
}

fn check(dir: &Path, json: bool) -> Result<u8, Failure> {
    let waiting = Progress::waiting(format!("reading {}", dir.display()));
    let Checked { node, notes, replicas } = check::check(dir)?;
    drop(waiting);
    let is_good = replicas.iter().all(|replica| replica.problem.is_none());
    let mut lines = notes.clone();
    lines.extend(replicas.iter().map(|replica| match &replica.problem {
        None => format!(
            "{}: good; {} in the snapshot, and {} log entries after it",
            replica.shard,
            counted(replica.keys, "key"),
            replica.entries
        ),
        Some(problem) => format!("{}: {problem}", replica.shard),
    }));
    if is_good {
        lines.push(format!("{node} can be started"));
    }
    let value = json!({"node": node, "good": is_good, "notes": notes, "replicas": replicas});
    output::print(json, lines.join("\n"), &value)?;
    Ok(if is_good { exit::OK } else { exit::DAMAGED })
}
