//! The new data directory of a node, which is filled in steps that can be interrupted and repeated.
//!
//! 1. The file `takeover` says which files of etcd were read, and what the member has promised.
//! 2. A snapshot is written to `snapshots/`, and then `takeover` says that the member has accepted it.
//! 3. Once the data is chosen, the log, the cluster map and finally the identity are written.
//! 4. `takeover` keeps only the fingerprint of etcd's files, which each start compares.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_etcd::files::agreement::Ballot;
use quorate_etcd::files::data::{Plan, SHARD};
use serde::{Deserialize, Serialize};

use super::files::Files;
use crate::logic::cluster::{Catalog, ClusterMap};
use crate::logic::ids::NodeId;
use crate::node::exit::Failure;
use crate::node::platform::disk::storage_failure;
use crate::node::platform::identity::{DataDir, check_unused, checksum, lock, random_store};
use crate::node::platform::sandbox;
use crate::storage::{
    RealDisk, SnapshotStore, create_durably, replace_file, temporary_name, write_first_log,
};

const STATE_FILE: &str = "takeover";
const HEADER: &str = "# The takeover of the data of etcd. Written by this node; do not edit or delete.\n";

/// The contents of [`STATE_FILE`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    fingerprint: u64,
    pub(super) promised: Ballot,
    pub(super) accepted: Option<(Ballot, Plan)>,
    is_done: bool,
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        Failure::unavailable(format!("cannot write to {}: {}", path.display(), sandbox::explain(&error)))
    }
}

impl State {
    fn read(dir: &Path) -> Result<Option<State>, Failure> {
        let path = dir.join(STATE_FILE);
        if !path.exists() {
            return Ok(None);
        }
        let bytes = fs::read(&path)
            .map_err(|error| Failure::unavailable(format!("cannot read {}: {error}", path.display())))?;
        let text = String::from_utf8_lossy(&bytes);
        let line = text.lines().last().and_then(|line| line.split_once(' '));
        let json = line.filter(|(crc, json)| *crc == checksum(json)).map(|(_, json)| json);
        match json.and_then(|json| serde_json::from_str(json).ok()) {
            Some(state) => Ok(Some(state)),
            None => Err(Failure::damaged(format!("{} is damaged; restore it from a copy", path.display()))),
        }
    }

    fn write(&self, dir: &Path) -> Result<(), Failure> {
        let json = serde_json::to_string(self).expect("the state is plain data");
        replace_file(dir, STATE_FILE, &format!("{HEADER}{} {json}\n", checksum(&json)))
            .map_err(unwritable(dir))
    }

    /// Forgets the plan, which has the hashes of passwords.
    fn finish(&self, dir: &Path) -> Result<(), Failure> {
        State { fingerprint: self.fingerprint, is_done: true, ..State::default() }.write(dir)
    }
}

/// Returns the files of etcd, unless the node can start without them. Changes nothing.
///
/// # Errors
/// If etcd's files and the directory of the node may each have writes that the other lacks.
pub(super) fn still_to_take_over(dir: &Path, files: Option<Files>) -> Result<Option<Files>, Failure> {
    let has_owner = DataDir::owner(dir)?.is_some();
    let Some(files) = files else {
        if !has_owner && State::read(dir)?.is_some_and(|state| !state.is_done) {
            return Err(Failure::usage(format!(
                "this node has begun to take over from etcd, whose directory `member` is missing now; put it back, or \
                 delete {} to start without its data",
                dir.display()
            )));
        }
        return Ok(None);
    };
    let state = State::read(dir)?;
    let has_data = has_owner || state.as_ref().is_some_and(|state| state.is_done || state.accepted.is_some());
    let state = state.filter(|state| state.fingerprint == files.fingerprint());
    match state {
        None if has_data => {
            let member = files.member.display();
            let dir = dir.display();
            let keep = if has_owner {
                format!("To go on with the data of Quorate, move {member} away. ")
            } else {
                String::new()
            };
            let text = format!(
                "{member} has changed or appeared since Quorate wrote {dir}: etcd has run again, or a snapshot was \
                 restored. {keep}To go on with the data of etcd, stop all members, and move {dir} away on each"
            );
            Err(Failure::damaged(text))
        }
        // If the identity is lost, the node reports that.
        Some(state) if state.is_done || has_owner => Ok(None),
        _ => Ok(Some(files)),
    }
}

/// Does the last step for a directory that has its identity.
pub(super) fn finish_if_interrupted(dir: &Path) -> Result<(), Failure> {
    // Once etcd's files are gone, a damaged state does not matter.
    match State::read(dir) {
        Ok(Some(state)) if !state.is_done => state.finish(dir),
        _ => Ok(()),
    }
}

/// The directory. It is locked until this value is dropped.
pub(super) struct Directory {
    path: PathBuf,
    pub(super) state: State,
    pub(super) snapshots: SnapshotStore,
    _lock: File,
}

impl Directory {
    pub(super) fn open(path: &Path, files: &Files) -> Result<Directory, Failure> {
        create_durably(path).map_err(unwritable(path))?;
        let lock = lock(path)?;
        let state = State::read(path)?;
        if state.is_none() {
            let _ = fs::remove_file(path.join(temporary_name(STATE_FILE)));
            check_unused(path)?;
        }
        let state = State { fingerprint: files.fingerprint(), ..state.unwrap_or_default() };
        if state.is_done || DataDir::owner(path)?.is_some() {
            let text = format!("another process has just filled {}; start again", path.display());
            return Err(Failure::unavailable(text));
        }
        state.write(path)?;
        let disk = RealDisk::open(path.join("snapshots")).map_err(storage_failure)?;
        let snapshots = SnapshotStore::open(Arc::new(disk), None).map_err(storage_failure)?;
        Ok(Directory { path: path.into(), state, snapshots, _lock: lock })
    }

    pub(super) fn promise(&mut self, ballot: Ballot) -> Result<(), Failure> {
        assert!(ballot >= self.state.promised, "a promise never falls");
        self.state.promised = ballot;
        self.state.write(&self.path)
    }

    /// Accepts a plan whose snapshot is complete.
    pub(super) fn accept(&mut self, ballot: Ballot, plan: Plan) -> Result<(), Failure> {
        assert!(ballot >= self.state.promised, "a member accepts no ballot below its promise");
        self.snapshots.read(&plan.mark()).map_err(storage_failure)?;
        self.state.accepted = Some((ballot, plan));
        self.promise(ballot)
    }

    /// Returns the accepted plan, if it is that of this cluster.
    pub(super) fn plan_of(&self, map: &ClusterMap) -> Option<&Plan> {
        let (_, plan) = self.state.accepted.as_ref()?;
        (plan.cluster.map.cluster == map.cluster).then_some(plan)
    }

    /// Makes this the directory of a node of the cluster.
    ///
    /// A founder that has accepted the data must start with it. Only then are those without it never a majority.
    pub(super) fn establish(&self, map: &ClusterMap, catalog: &Catalog, node: NodeId) -> Result<(), Failure> {
        let log_dir = self.path.join("log");
        if log_dir.exists() {
            fs::remove_dir_all(&log_dir).map_err(unwritable(&log_dir))?;
        }
        let is_founder = map.first_voters(SHARD).contains(&node);
        let snapshot = if is_founder { self.plan_of(map).map(Plan::mark) } else { None };
        write_first_log(&log_dir, node, snapshot).map_err(storage_failure)?;
        DataDir::establish(&self.path, map, catalog, node, random_store())?;
        self.state.finish(&self.path)
    }
}
