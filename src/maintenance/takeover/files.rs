//! Reads the files of a member of etcd, and never changes their contents.
//!
//! | file in `member/` | contents |
//! |---|---|
//! | `wal/*.wal` | the log. It says which snapshots count |
//! | `snap/TERM-INDEX.snap` | the members as of that entry, before etcd 3.6 and after a restore |
//! | `snap/db` | all else, as of its *consistent index*, which lags behind the acknowledged writes |
//! | `snap/db.outdated` | its name after the takeover, so that no tool and no runbook takes it for a backup |
//! | `snap/INDEX.snap.db` | a database from the leader, which has not replaced `db` yet |

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorate_etcd::files::data::Data;
use quorate_etcd::files::entries::Request;
use quorate_etcd::files::members::{self, Member, Members};
use quorate_etcd::files::snapshot::Snapshot;
use quorate_etcd::files::state::{Indexes, apply, load, members_in, read_members, stays_important};
use quorate_etcd::files::version::Version;
use quorate_etcd::files::wal::{Wal, sequence_of};
use quorate_etcd::files::{Error, damaged};
use xxhash_rust::xxh3::xxh3_64;

use super::Places;
use crate::logic::etcd::proto::stored::{ClusterRequest, Entry, EntryKind};
use crate::logic::ids::LogPosition;
use crate::maintenance::import::open_snapshot;
use crate::node::exit::Failure;

const DATABASE: &str = "snap/db";
const OUTDATED_DATABASE: &str = "snap/db.outdated";

const MAX_SNAPSHOT_BYTES: u64 = 64 << 20;
/// The start of a database, which has the numbers of its last two transactions with any size of pages.
const HEAD_BYTES: u64 = 128 << 10;

/// What to do if the others have the data.
const DO_WITHOUT: &str = "If the other members are a majority, you can instead start them as Quorate, empty the \
    data directory of this one, and start it with --initial-cluster-state=existing";

/// The places of the files.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub(super) member: PathBuf,
    wal: PathBuf,
}

/// Opens a regular file, and returns its length. Anything else could block, or have no end.
fn open(path: &Path) -> Result<(File, u64), Error> {
    if !fs::metadata(path)?.is_file() {
        return damaged("it is not a regular file");
    }
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

fn refusal(path: &Path) -> impl Fn(Error) -> Failure + use<> {
    let path = path.display().to_string();
    move |error| {
        let problem = match error {
            Error::Io(error) if error.kind() == io::ErrorKind::NotFound => "it is missing".to_owned(),
            Error::Io(error) => {
                let text =
                    format!("cannot read {path}: {error}; run this program as the user that has run etcd");
                return Failure::unavailable(text);
            }
            error @ Error::UnknownVersion(_) => return error.into(),
            Error::Foreign => "it is not a database of etcd".to_owned(),
            Error::Damaged(problem) => problem,
        };
        let text = format!(
            "cannot take over from etcd, because {path} is damaged: {problem}. Nothing was changed. If etcd still \
             starts, run it on all members, and stop it with SIGTERM; otherwise restore a snapshot. {DO_WITHOUT}"
        );
        Failure::damaged(text)
    }
}

/// Opens and checks a database, and returns its consistent index and its version.
fn open_database(path: &Path) -> Result<(Snapshot<'static>, u64, Version), Error> {
    let (file, length) = open(path)?;
    // Unlike a saved snapshot, it has no hash, for which the whole of an endless file would be read.
    if length % 512 != 0 {
        return damaged("it is truncated, or has further bytes at its end");
    }
    let mut database = Snapshot::check(Box::new(file))?;
    let applied = database.number("meta", "consistent_index")?.unwrap_or(0);
    let version = Version::of_database(&mut database)?;
    Ok((database, applied, version))
}

impl Files {
    /// Returns the files in the data directory of etcd, if it has any.
    pub(super) fn find(Places { data_dir, wal_dir, .. }: &Places) -> Option<Files> {
        let member = data_dir.join("member");
        let files = Files { wal: wal_dir.clone().unwrap_or_else(|| member.join("wal")), member };
        // What cannot be read must not pass for absent.
        let exists =
            |path: &Path| !path.symlink_metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        let has_log = || files.segments().is_ok_and(|segments| !segments.is_empty());
        (data_dir.is_dir() && exists(&files.member) && (exists(&files.database()) || has_log()))
            .then_some(files)
    }

    fn database(&self) -> PathBuf {
        let current = self.member.join(DATABASE);
        let outdated = self.member.join(OUTDATED_DATABASE);
        if current.symlink_metadata().is_err() && outdated.exists() { outdated } else { current }
    }

    /// Renames the database. That keeps the fingerprint.
    pub(super) fn mark_outdated(&self) -> io::Result<()> {
        let current = self.member.join(DATABASE);
        if current.exists() { fs::rename(current, self.member.join(OUTDATED_DATABASE)) } else { Ok(()) }
    }

    /// Whether etcd runs on these files.
    pub(super) fn is_in_use(&self) -> bool {
        let database = open(&self.database());
        database.is_ok_and(|(file, _)| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Returns a number that changes when etcd runs or a snapshot is restored; 0 if the database cannot be read.
    pub(super) fn fingerprint(&self) -> u64 {
        let read = || {
            let (file, length) = open(&self.database())?;
            // Two restores of one snapshot differ only in their times. Not all copies keep fractions of a second.
            let mut bytes = [length, file.metadata()?.mtime() as u64].map(u64::to_le_bytes).concat();
            file.take(HEAD_BYTES).read_to_end(&mut bytes)?;
            Ok::<_, Error>(xxh3_64(&bytes))
        };
        read().unwrap_or(0)
    }

    /// Checks that etcd does not run, and keeps it from starting until the result is dropped.
    pub(super) fn lock(&self) -> Result<File, Failure> {
        let path = self.database();
        let (file, _) = open(&path).map_err(refusal(&path))?;
        match file.try_lock_shared() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                let text = format!("etcd still runs on {}; stop it first", self.member.display());
                Err(Failure::unavailable(text))
            }
            Err(TryLockError::Error(error)) => Err(refusal(&path)(error.into())),
        }
    }

    /// Returns the segments of the log in their order.
    fn segments(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(&self.wal)? {
            let entry = entry?;
            segments.extend(
                entry.file_name().to_str().and_then(sequence_of).map(|number| (number, entry.path())),
            );
        }
        segments.sort();
        Ok(segments)
    }

    /// Reads the log, and keeps the entries that may be needed. Also returns whether it writes keys of the v2 API.
    fn read_log(&self, applied: u64) -> Result<(Wal, bool), Failure> {
        let segments = match self.segments() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(refusal(&self.wal)(error.into()));
            }
            found => found.unwrap_or_default(),
        };
        if segments.is_empty() {
            let member = self.member.display();
            let wal = self.wal.display();
            let text = format!(
                "{member} has a database of etcd, but {wal} has no log; pass etcd's --wal-dir. If etcd has never \
                 served from this directory, move {member} away"
            );
            return Err(Failure::damaged(text));
        }
        // An interrupted purge may have left older segments behind.
        let first = segments.windows(2).rposition(|pair| pair[1].0 - pair[0].0 > 1).map_or(0, |gap| gap + 1);
        let mut wal = Wal::default();
        let mut has_v2_keys = false;
        let mut keep = |entry: &Entry| {
            let request = Request::of(entry);
            if let Ok(Request::Cluster(ClusterRequest::V2(request))) = &request {
                has_v2_keys |= members::writes_v2_key(request);
            }
            entry.index > applied
                || !entry.is(EntryKind::Normal)
                || request.is_ok_and(|it| stays_important(&it))
        };
        for (position, (_, path)) in segments.iter().enumerate().skip(first) {
            let (file, length) = open(path).map_err(refusal(path))?;
            let is_last = position + 1 == segments.len();
            wal.read_segment(BufReader::new(file.take(length)), length, is_last, &mut keep)
                .map_err(refusal(path))?;
        }
        Ok((wal, has_v2_keys))
    }

    /// Returns the newest snapshot that counts and has a file, or the state before the first entry.
    fn read_snapshot(&self, wal: &Wal) -> Result<(LogPosition, Members), Failure> {
        let path_of =
            |at: LogPosition| self.member.join(format!("snap/{:016x}-{:016x}.snap", at.term, at.index));
        let committed = wal.committed_snapshots();
        let newest = committed.filter(|at| path_of(*at).symlink_metadata().is_ok()).max_by_key(|at| at.index);
        let Some(position) = newest else { return Ok(Default::default()) };
        let path = path_of(position);
        let read = || {
            let (file, length) = open(&path)?;
            if length > MAX_SNAPSHOT_BYTES {
                return damaged("it exceeds 64 MiB, which only keys of the v2 API can cause");
            }
            let mut bytes = Vec::new();
            file.take(length).read_to_end(&mut bytes)?;
            read_members(bytes)
        };
        Ok((position, read().map_err(refusal(&path))?))
    }

    /// Reads and checks all files, and converts the state after the last entry of the log.
    pub(super) fn read(&self) -> Result<Data, Failure> {
        let mut path = self.database();
        let (mut database, mut applied, mut version) = open_database(&path).map_err(refusal(&path))?;
        let (mut wal, has_v2_keys) = self.read_log(applied)?;
        let mut snapshot = wal.committed_snapshots().max_by_key(|at| at.index).unwrap_or_default();
        let received = self.member.join(format!("snap/{:016x}.snap.db", snapshot.index));
        if applied < snapshot.index && received.exists() {
            path = received;
            (database, applied, version) = open_database(&path).map_err(refusal(&path))?;
        }
        version = version.max(Version::of_log(&wal, applied).map_err(refusal(&self.wal))?);
        // An older tool may have restored a newer database, and left its members as they were.
        let (mut members, members_index) = if version >= Version::V3_6 && wal.has_election() {
            (members_in(&mut database).map_err(refusal(&path))?, applied)
        } else {
            let (position, members) = self.read_snapshot(&wal)?;
            snapshot = position;
            (members, position.index)
        };
        wal.start_after(snapshot).map_err(refusal(&self.wal))?;
        if applied < snapshot.index {
            let problem = format!(
                "it has the entries up to {applied}, and the log only those after {}",
                snapshot.index
            );
            return Err(refusal(&path)(Error::Damaged(problem)));
        }
        if applied > wal.last.index {
            let problem = format!("it ends at entry {}, before the database at {applied}", wal.last.index);
            return Err(refusal(&self.wal)(Error::Damaged(problem)));
        }
        let mut store = load(&mut database, version, &mut members).map_err(refusal(&path))?;
        members.has_v2_keys |= has_v2_keys;

        // Later versions store a term, and an exact index.
        if database.number("meta", "term").map_err(refusal(&path))?.is_none() {
            let requests = wal
                .entries
                .iter()
                .filter_map(|entry| Some((entry.index <= applied, Request::of(entry).ok()?)));
            store.forget_later_leases(requests, wal.is_complete());
        }
        let committed = wal.position(wal.commit.max(applied));
        let indexes = Indexes { members: members_index, applied, committed: committed.index };
        for entry in std::mem::take(&mut wal.entries) {
            apply(&entry, indexes, &mut members, &mut store).map_err(|problem| {
                let text = format!(
                    "cannot take over from etcd: entry {} of its log {problem}. Nothing was changed. Start etcd again \
                     on all members, write any key, and stop it with SIGTERM. {DO_WITHOUT}",
                    entry.index
                );
                Failure::damaged(text)
            })?;
        }
        let replayed = wal.last.index - applied;
        Data::convert(&wal, committed, replayed, &members, store).map_err(|problem| {
            let text = format!(
                "cannot take over from etcd: {problem}. Nothing was changed. Start etcd again on all members, correct \
                 this, and stop it. {DO_WITHOUT}"
            );
            Failure::damaged(text)
        })
    }
}

/// Converts a file of `etcdctl snapshot save`. A restore replaces the members, so they are left out.
pub(super) fn read_saved(path: &Path) -> Result<Data, Failure> {
    let (file, _) = open(path).map_err(|error| match error {
        Error::Io(error) => Failure::usage(format!("cannot read {}: {error}", path.display())),
        error => error.into(),
    })?;
    convert_saved(file)
}

pub(super) fn convert_saved(file: impl Read + Seek) -> Result<Data, Failure> {
    let mut members = Members::default();
    let mut database = open_snapshot(file)?;
    let version = Version::of_database(&mut database)?;
    let store = load(&mut database, version, &mut members)?;
    members
        .by_id
        .insert(1, Member { peer_urls: vec!["http://localhost:2380".to_owned()], ..Member::default() });
    Data::convert(&Wal::default(), LogPosition::default(), 0, &members, store)
        .map_err(|problem| Failure::damaged(format!("cannot take over from etcd: {problem}")))
}
