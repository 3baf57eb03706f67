//! Reads a data directory of format 1, without changing it.
//!
//! | file | contents |
//! |---|---|
//! | `identity.toml` | the cluster, the node, and the ID of the directory, as today |
//! | `members` | the nodes of the cluster, which never changed |
//! | `peers.toml` | the IDs of the directories of the other nodes |
//! | `log/`, `log-begun` | the log of all groups, and that it exists |
//! | `snapshots/` | snapshots, in today's kind of file |
//!
//! `log` finds the entries, and `command` decodes them. `replay` applies them to a `store`, and `convert` turns that
//! into today's. `jobs` finds the MapReduce jobs in it.

mod command;
mod convert;
mod jobs;
mod log;
mod reader;
mod replay;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_logic::ids::{LogPosition, NodeId};
use serde::Deserialize;

pub use self::convert::convert;
pub use self::jobs::forget_closed_jobs;
use self::log::Log;
pub use self::reader::DecodeError;
use self::reader::invalid;
pub use self::replay::{Piece, Replay};
pub use self::store::Store;
use super::groups::MAX_GROUP;

/// The files that today's format does not have.
pub const OBSOLETE_FILES: [&str; 2] = [MEMBERS_FILE, PEERS_FILE];
const MEMBERS_FILE: &str = "members";
const PEERS_FILE: &str = "peers.toml";

/// The maximum size of a chunk of a snapshot, in bytes.
const MAX_CHUNK: u32 = 64 << 20;

/// A file that cannot be read, or is damaged.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {error}")]
pub struct FileError {
    pub path: PathBuf,
    pub error: io::Error,
}

impl FileError {
    /// Whether reading the file again cannot help.
    pub fn is_damage(&self) -> bool {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        matches!(self.error.kind(), InvalidData | NotFound | UnexpectedEof)
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> FileError {
    move |error| FileError { path: path.into(), error }
}

fn damage(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A data directory. Its node must stay stopped.
pub struct Directory {
    path: PathBuf,
    pub cluster: String,
    pub node: NodeId,
    /// The ID of the directory.
    pub store: u64,
    /// `None` if the node has never started.
    pub members: Option<BTreeSet<NodeId>>,
    /// The IDs of the directories of other nodes.
    pub peers: BTreeMap<NodeId, u64>,
    log: Log,
}

impl Directory {
    /// Opens a directory, and checks its log.
    pub fn open(path: &Path) -> Result<Directory, FileError> {
        let file = path.join("identity.toml");
        let (cluster, node, store) =
            fs::read_to_string(&file).and_then(|text| identity(&text)).map_err(at(&file))?;
        let members = parse_if_exists(&path.join(MEMBERS_FILE), members)?;
        let peers = parse_if_exists(&path.join(PEERS_FILE), peers)?.unwrap_or_default();
        let mut directory =
            Directory { path: path.into(), cluster, node, store, members, peers, log: Log::default() };
        directory.read_log()?;
        Ok(directory)
    }

    /// Returns the position of the last entry of each group.
    pub fn last(&self) -> BTreeMap<u32, LogPosition> {
        self.log.groups.iter().map(|(group, log)| (*group, log.last)).collect()
    }

    /// Passes the snapshot of a group and all later entries to `each`, until it returns `false`.
    pub fn read(&self, group: u32, mut each: impl FnMut(Piece) -> bool) -> Result<(), FileError> {
        let Some(log) = self.log.groups.get(&group) else { return Ok(()) };
        if let Some((_, name)) = &log.snapshot {
            let path = self.path.join("snapshots").join(name);
            if !read_snapshot(&path, &mut each).map_err(at(&path))? {
                return Ok(());
            }
        }
        // One file at a time: entries are mostly in the order of the segments, and a log can have thousands.
        let mut open: Option<(u32, File)> = None;
        for place in log.tail().expect("it was checked when the log was read") {
            let mut read = || {
                let (_, file) = match &mut open {
                    Some(same) if same.0 == place.segment => same,
                    other => other.insert((place.segment, File::open(self.segment(place.segment))?)),
                };
                let mut data = vec![0; place.length as usize];
                file.read_exact_at(&mut data, place.offset.into()).map(|()| Bytes::from(data))
            };
            let command = place.is_command.then(&mut read).transpose();
            if !each(Piece::Entry(command.map_err(|error| at(&self.segment(place.segment))(error))?)) {
                break;
            }
        }
        Ok(())
    }

    fn segment(&self, number: u32) -> PathBuf {
        self.path.join("log").join(format!("{number:08x}.wal"))
    }

    fn read_log(&mut self) -> Result<(), FileError> {
        let dir = self.path.join("log");
        let mut numbers = BTreeSet::new();
        if dir.exists() {
            for entry in fs::read_dir(&dir).map_err(at(&dir))? {
                let path = entry.map_err(at(&dir))?.path();
                let number = path.file_stem().and_then(|stem| u32::from_str_radix(stem.to_str()?, 16).ok());
                numbers.extend(number.filter(|number| self.segment(*number) == path));
            }
        }
        let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else {
            let was_begun = self.path.join("log-begun").exists();
            return if was_begun { Err(at(&dir)(damage("all segments are missing"))) } else { Ok(()) };
        };
        for number in first..=last {
            let path = self.segment(number);
            let mut read = || {
                // What is read must survive a power failure, because other nodes rely on it.
                File::open(&path)?.sync_all()?;
                self.log.add_segment(number, self.node, &fs::read(&path)?.into()).map_err(damage)
            };
            read().map_err(at(&path))?;
        }
        for (group, log) in &self.log.groups {
            let checked =
                if (1..=MAX_GROUP).contains(group) { log.tail() } else { Err(invalid("no such group")) };
            if let Err(problem) = checked {
                return Err(at(&dir)(damage(format!("group {group}: {problem}"))));
            }
        }
        Ok(())
    }
}

/// Passes the chunks of a snapshot to `each`, which checks them. Returns `false` as soon as that does.
fn read_snapshot(path: &Path, each: &mut impl FnMut(Piece) -> bool) -> io::Result<bool> {
    fn read<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        file.read_exact(&mut bytes).map(|()| bytes)
    }
    let mut file = BufReader::new(File::open(path)?);
    // The header ends with the membership and a checksum.
    read::<32>(&mut file)?;
    let membership = u32::from_le_bytes(read(&mut file)?);
    file.seek_relative(i64::from(membership) + 4)?;
    loop {
        let length = match u32::from_le_bytes(read(&mut file)?) {
            // The footer begins.
            u32::MAX => return Ok(true),
            length if length > MAX_CHUNK => return Err(damage("a chunk has an impossible length")),
            length => length,
        };
        // The data repeats the checksum and the number of the chunk.
        read::<8>(&mut file)?;
        let mut data = vec![0; length as usize];
        file.read_exact(&mut data)?;
        if !each(Piece::Chunk(data.into())) {
            return Ok(false);
        }
    }
}

fn parse_if_exists<T>(path: &Path, parse: fn(&str) -> Option<T>) -> Result<Option<T>, FileError> {
    match fs::read_to_string(path) {
        Ok(text) => parse(&text).map(Some).ok_or_else(|| at(path)(damage("invalid contents"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

/// Returns the cluster, the node, and the ID of the directory.
fn identity(text: &str) -> io::Result<(String, NodeId, u64)> {
    #[derive(Deserialize)]
    struct Identity {
        cluster: String,
        node: NodeId,
        store: String,
        crc: String,
    }
    let Identity { cluster, node, store, crc } =
        toml::from_str(text).map_err(|error| damage(error.message()))?;
    let is_intact = crc == checksum(&format!("1 {cluster} {node} {store}"));
    match u64::from_str_radix(&store, 16) {
        Ok(store) if is_intact => Ok((cluster, node, store)),
        _ => Err(damage("checksum mismatch")),
    }
}

/// Parses `n1,n2,n3 CHECKSUM`.
fn members(text: &str) -> Option<BTreeSet<NodeId>> {
    let (names, crc) = text.lines().find(|line| !line.starts_with('#'))?.split_once(' ')?;
    if crc == checksum(names) { names.split(',').map(node).collect() } else { None }
}

/// Parses lines like `n2 = "ID"`.
fn peers(text: &str) -> Option<BTreeMap<NodeId, u64>> {
    let table: BTreeMap<String, String> = toml::from_str(text).ok()?;
    table.iter().map(|(name, store)| Some((node(name)?, u64::from_str_radix(store, 16).ok()?))).collect()
}

fn node(name: &str) -> Option<NodeId> {
    name.strip_prefix('n')?.parse().ok().map(NodeId)
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32fast::hash(text.as_bytes()))
}
