//! backup, restore, check: save and restore all keys and users, and check a data directory for damage.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_etcd::files::snapshot::Snapshot;
use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::{self, unwritable};
use super::progress::Progress;
use super::reshard::PortArgs;
use super::signals::Signals;
use super::text::{Keep, counted, parse_bytes, printable};
use super::undo::{self, Consent};
use super::{input, times};
use crate::logic::kv::limits::caps;
use crate::logic::kv::op::{Range, Record};
use crate::messages::client::Consistency;
use crate::node::exit::{self, Failure};
use crate::node::maintenance::backup::{self, BackupError, Contents, ETCD_FORMAT, Options, Target};
use crate::node::maintenance::check::{self, Checked};
use crate::node::maintenance::import::{self, Stage};
use crate::node::maintenance::load::Summary;
use crate::node::maintenance::spool::Spool;
use crate::storage::private_file;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Save all keys, users and permissions to a file.
    ///
    /// The cluster keeps working meanwhile. The backup shows one moment of all shards, with everything that was
    /// acknowledged before it started. Keys keep their versions, revisions and leases. The file appears when it is
    /// complete, and only its owner can read it.
    #[command(after_help = "Examples:
  quorate backup monday.backup
  quorate backup - | zstd > monday.backup.zst")]
    Backup {
        /// File to write; `-` for standard output
        file: PathBuf,
        /// Save what the reachable replicas have, even without a leader; the latest writes may be missing
        #[arg(long)]
        stale: bool,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Restore a backup to a new cluster, or some of its keys to a running one.
    ///
    /// The cluster must have no keys, and can have another number of shards. It keeps its own users, and gets those of
    /// the backup with their old tokens. Clients wait until the command has finished; with a backup from an earlier
    /// release, keep them away yourself. If the command is interrupted, run it again.
    ///
    /// The snapshot of one of several etcd ports fills only the shard of that port, if it is read from a file. A
    /// snapshot in etcd's format must be a file, and is restored as by `quorate import`.
    ///
    /// With --prefix, the cluster keeps working, and gets the keys with that prefix that it lacks. As `quorate undo`
    /// does, the command shows its plan and asks first, and spares keys that change meanwhile. It deletes no key.
    #[command(after_help = "Examples:
  quorate restore monday.backup
  quorate restore monday.backup --check
  zstd -d < monday.backup.zst | quorate restore -
  quorate restore monday.backup --prefix app/                the missing keys, into a running cluster
  quorate restore monday.backup --prefix app/ --overwrite    the changed keys, too")]
    Restore {
        /// File to read; `-` for standard input
        file: PathBuf,
        #[command(flatten)]
        port: PortArgs,
        /// Only name what does not fit into the cluster, and change nothing
        #[arg(long)]
        check: bool,
        /// Highest revision that a client may have seen; the cluster continues above it, with at most 14 digits if
        /// possible
        #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..=caps::RAISED_REVISION))]
        above_revision: Option<u64>,
        #[command(flatten)]
        part: PartArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Check the data directory of a stopped node, or a backup, for damage.
    ///
    /// Reads every byte of the log and the snapshots, or of the backup, which may be a snapshot in etcd's format. The
    /// exit code is 65 if data is damaged; the output then says what to do.
    #[command(after_help = "Examples:
  quorate check quorate-data/node-1
  quorate check monday.backup")]
    Check {
        /// Data directory of the node, or file of the backup; `-` reads a backup from standard input
        #[arg(value_name = "DATA_DIR")]
        dir: PathBuf,
        /// Print results and errors as JSON
        #[arg(long)]
        json: bool,
    },
}

// The options for restoring some keys into a running cluster.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Into a running cluster")]
#[group(requires = "prefix", multiple = true, args = ["overwrite", "all", "hex", "yes", "dry_run"])]
pub(super) struct PartArgs {
    /// Restore only the keys that start with this prefix
    #[arg(long, conflicts_with_all = ["port", "port_prefix", "above_revision", "shard"])]
    prefix: Option<String>,
    /// Also restore the keys that exist with another value
    #[arg(long)]
    overwrite: bool,
    /// Allow an empty prefix, which selects all keys
    #[arg(long)]
    all: bool,
    /// Read the prefix as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Command {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self {
            Self::Backup { file, stale, cluster } => save(&file, stale, &cluster),
            Self::Restore { file, port, check, above_revision, part, cluster, .. } => {
                let Some(prefix) = &part.prefix else {
                    return restore(&file, &port, check, above_revision, &cluster);
                };
                if prefix.is_empty() && !part.all {
                    return Err(Failure::usage("the prefix is empty; to restore all keys, add --all"));
                }
                let consent = Consent { dry_run: check || part.consent.dry_run, ..part.consent };
                undo::restore_prefix(&file, parse_bytes(prefix, part.hex)?, part.overwrite, consent, &cluster)
            }
            Self::Check { dir, json } if dir == Path::new("-") || dir.is_file() || is_pipe(&dir) => {
                check_file(&dir, json)
            }
            Self::Check { dir, json } => check(&dir, json),
        }
    }
}

fn save(file: &Path, is_stale: bool, cluster: &ClusterArgs) -> Result<u8, Failure> {
    let consistency = if is_stale { Consistency::Stale } else { Consistency::Linearizable };
    let date = Some(SystemTime::now());
    let progress = Progress::bar("saving", 0);
    let report = |keys: u64, all: u64| progress.set_of(keys, all, format!("{keys} keys"));
    if file == Path::new("-") {
        let mut out = Target::Stream(Box::new(BufWriter::new(io::stdout())));
        let saved = cluster.run(async |client| {
            Ok(backup::save_with_summary(&client.with_consistency(consistency), &mut out, date, &report)
                .await?)
        })?;
        drop(progress);
        warn(&saved);
        return Ok(exit::OK);
    }
    let path = follow_links(file)?;
    let unfinished = Unfinished::beside(&path);
    // A file that a killed backup left may have other permissions.
    let _ = fs::remove_file(&unfinished.0);
    let created = private_file().create_new(true).open(&unfinished.0);
    let mut out = Target::File(BufWriter::new(created.map_err(|error| unwritable(file, &error))?));
    let saved = cluster.run(async |client| {
        let mut signals = Signals::listen()?;
        let client = client.with_consistency(consistency);
        let save = async { Ok(backup::save_with_summary(&client, &mut out, date, &report).await?) };
        signals.interruptible(save, || "interrupted; no backup was written").await
    })?;
    fs::rename(&unfinished.0, &path).map_err(|error| unwritable(file, &error))?;
    // Makes the new name durable. Some directories cannot be read or synced, which is no reason to fail.
    let _ = File::open(path.with_file_name(".")).and_then(|directory| directory.sync_all());
    drop(progress);
    warn(&saved);
    let text = format!("saved {} to {}", contents(&saved), file.display());
    let value = json!({"keys": saved.keys, "users": saved.users, "warnings": saved.warnings, "file": file});
    output::print(cluster.json, text, &value)
}

pub(super) fn contents(summary: &Summary) -> String {
    match summary.users {
        0 => counted(summary.keys, "key"),
        users => format!("{} and {}", counted(summary.keys, "key"), counted(users, "user")),
    }
}

pub(super) fn warn(summary: &Summary) {
    for warning in &summary.warnings {
        // The work is done, so a failure to print the warning does not matter.
        let _ = writeln!(io::stderr(), "quorate: warning: {}", printable(warning, Keep::Lines));
    }
}

/// Returns the path of the file to create or replace.
fn follow_links(path: &Path) -> Result<PathBuf, Failure> {
    match fs::metadata(path) {
        Ok(found) if found.is_file() => fs::canonicalize(path).map_err(|error| unwritable(path, &error)),
        Ok(_) => {
            let text = format!(
                "{} exists and is not a regular file; choose another name, or use `quorate backup -` to write to \
                 standard output",
                path.display()
            );
            Err(Failure::new(exit::REFUSED, text))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::read_link(path) {
            Ok(target) => follow_links(&path.parent().unwrap_or(path).join(target)),
            Err(_) => Ok(path.to_owned()),
        },
        Err(error) => Err(unwritable(path, &error)),
    }
}

/// A temporary file that is deleted unless it is renamed.
struct Unfinished(PathBuf);

impl Unfinished {
    fn beside(path: &Path) -> Self {
        let mut name = path.as_os_str().to_owned();
        name.push(".part");
        Unfinished(name.into())
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // After a successful backup, the file has been renamed and this fails.
        let _ = fs::remove_file(&self.0);
    }
}

/// Whether a path can be read only once, as that of `<(zstd -d < FILE)`.
fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo())
}

fn open_backup(path: &Path) -> Result<Box<dyn Read>, Failure> {
    Ok(Box::new(BufReader::new(input::open(Some(path))?.1)))
}

/// Reads the records of a range from a backup.
pub(super) fn list(path: &Path, range: &Range) -> Result<Spool<Record>, Failure> {
    if open_etcd_snapshot(path)?.is_some() {
        return Err(Failure::usage(
            "this file is a snapshot in etcd's format; restore it to a new cluster, such as that of `quorate up`, and \
             use a backup of that cluster",
        ));
    }
    let progress = Progress::waiting(format!("reading {}", path.display()));
    let show = |keys| progress.set(keys, format!("read {} of {}", counted(keys, "key"), path.display()));
    backup::list(open_backup(path)?, range, &show).map_err(|error| match error {
        BackupError::Damaged(_) => {
            Failure::damaged(format!("{error}; use another copy, or an earlier backup"))
        }
        error => error.into(),
    })
}

/// The failure to read what [`list`] has returned.
pub(super) fn unsortable(error: io::Error) -> Failure {
    BackupError::Io("sort", error).into()
}

/// Opens a file if it is a snapshot in etcd's format, and checks all of it.
fn open_etcd_snapshot(path: &Path) -> Result<Option<Snapshot<'static>>, Failure> {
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

fn restore(
    file: &Path,
    port: &PortArgs,
    only_checks: bool,
    seen_revision: Option<u64>,
    cluster: &ClusterArgs,
) -> Result<u8, Failure> {
    let restored = match open_etcd_snapshot(file)? {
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
            let options = Options { port_move: port.port_move(), seen_revision };
            restore_backup(file, &options, only_checks, cluster)?
        }
    };
    if only_checks {
        return print_check(&restored, cluster);
    }
    warn(&restored);
    let value = json!({"keys": restored.keys, "users": restored.users, "warnings": restored.warnings});
    output::print(cluster.json, format_args!("restored {}", contents(&restored)), &value)
}

/// Prints the result of `--check` for a restore or an import.
pub(super) fn print_check(summary: &Summary, cluster: &ClusterArgs) -> Result<u8, Failure> {
    warn(summary);
    let value =
        json!({"keys": summary.keys, "users": summary.users, "warnings": summary.warnings, "done": false});
    output::print(cluster.json, format_args!("{} can move; nothing was changed", contents(summary)), &value)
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
    cluster.run(async |client| {
        let keys = import::prepare(client, port).await?;
        if only_checks {
            return import::check_file(client, &keys, &mut snapshot).await;
        }
        Ok(import::from_file(client, &keys, snapshot, &report).await?.summary)
    })
}

fn restore_backup(
    file: &Path,
    options: &Options,
    only_checks: bool,
    cluster: &ClusterArgs,
) -> Result<Summary, Failure> {
    let is_stream = file == Path::new("-") || is_pipe(file);
    let mut surveyed = Contents::default();
    if !is_stream {
        // Check the whole file first, so that a damaged one is not restored in part.
        let _waiting = Progress::waiting(format!("checking {}", file.display()));
        surveyed = backup::survey(open_backup(file)?)?;
    }
    let from = open_backup(file)?;
    let progress = Progress::bar("restoring", surveyed.keys);
    let report = |keys: u64| progress.set(keys, format!("{keys} keys"));
    cluster.run(async |client| {
        if is_stream && !only_checks {
            return Ok(backup::restore_stream(client, from, options, &report).await?);
        }
        let planned = backup::plan_restore(client, from, &surveyed, options).await?;
        if only_checks { Ok(planned.summary) } else { Ok(planned.run(open_backup(file)?, &report).await?) }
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

fn check_file(path: &Path, json: bool) -> Result<u8, Failure> {
    let name = path.display();
    if let Some(Snapshot { revision, warnings: notes, .. }) = open_etcd_snapshot(path)? {
        let mut lines = notes.clone();
        lines.push(format!("{name}: good; a snapshot in etcd's format, of revision {revision}"));
        let value = json!({"good": true, "format": "etcd", "revision": revision, "notes": notes});
        return output::print(json, lines.join("\n"), &value);
    }
    let waiting = Progress::waiting(format!("checking {name}"));
    let Contents { keys, cluster, unix_ms, .. } = backup::survey(open_backup(path)?)?;
    drop(waiting);
    let date = unix_ms.map_or("an unknown time".to_owned(), times::text);
    let text = format!(
        "{name}: good; a backup with {}\nof the cluster {cluster:?}, taken at {date}",
        counted(keys, "key")
    );
    let time = unix_ms.map(times::exact);
    let value = json!({"good": true, "format": "quorate", "keys": keys, "cluster": cluster, "time": time, "notes": []});
    output::print(json, text, &value)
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
