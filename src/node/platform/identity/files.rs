//! Four files in the data directory: the newest cluster map that the node knows, with its catalog, the record that it
//! has a log, the newer memberships that it has met, and the record that it cannot trust its data.
//!
//! After a restart the map tells the node where its peers are and that the cluster exists. If the log is missing
//! although it was recorded, it was lost, and the node's votes with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{LOCK_FILE, checksum, damage, io_error, read_text};
use crate::logic::cluster::{Catalog, ClusterMap, Distrust};
use crate::logic::divergence::NewerMembers;
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::storage::{OpenDir, is_full, temporary_name};

pub(super) const MAP_FILE: &str = "cluster-map";
const MAP_HEADER: &str = "# The nodes of the cluster. Written by this node; do not edit or delete.\n";
const CATALOG_HEADER: &str =
    "# The map and the catalog of the cluster. Written by this node; do not edit or delete.\n";
const DISTRUST_FILE: &str = "distrusted";
pub(super) const NEWER_MEMBERS_FILE: &str = "newer-members";
pub(super) const LOG_NOTE_FILE: &str = "log-begun";
const LOG_NOTE: &str =
    "# This node has a log and does not start without it. Written once; do not edit or delete.\n";

/// The files in the data directory at a path.
#[derive(Clone, Debug)]
pub struct RealFiles(pub PathBuf);

impl RealFiles {
    /// Reads a line of the file of the map, not counting comments. `None` if there is no file, or no such line after
    /// the first.
    fn read_line<T: DeserializeOwned>(&self, number: usize) -> Result<Option<T>, Failure> {
        let path = self.0.join(MAP_FILE);
        let Some(text) = read_text(&path)? else { return Ok(None) };
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        // A catalog that is cut off must not pass for an empty one.
        if number > 0 && lines.len() == 1 && !text.starts_with(CATALOG_HEADER) {
            return Ok(None);
        }
        let (crc, json) = lines.get(number).and_then(|line| line.split_once(' ')).unwrap_or_default();
        if crc != checksum(json) || json.is_empty() {
            return Err(damage(&path, "checksum mismatch"));
        }
        serde_json::from_str(json).map(Some).map_err(|error| damage(&path, &error.to_string()))
    }
}

impl NodeFiles for RealFiles {
    fn read_map(&self) -> Result<Option<ClusterMap>, Failure> {
        self.read_line(0)
    }

    fn write_map(&self, map: &ClusterMap) -> Result<(), Failure> {
        self.write_map_and_catalog(map, &self.read_catalog()?)
    }

    fn read_catalog(&self) -> Result<Catalog, Failure> {
        Ok(self.read_line(1)?.unwrap_or_default())
    }

    fn write_map_and_catalog(&self, map: &ClusterMap, catalog: &Catalog) -> Result<(), Failure> {
        OwnFiles::open(&self.0)?.write_map_and_catalog(map, catalog)
    }

    fn read_newer_members(&self) -> NewerMembers {
        let json = std::fs::read(self.0.join(NEWER_MEMBERS_FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    fn write_newer_members(&self, newer_members: &NewerMembers) -> Result<(), Failure> {
        OwnFiles::open(&self.0)?.write_newer_members(newer_members)
    }

    fn read_distrust(&self) -> Option<Distrust> {
        let path = self.0.join(DISTRUST_FILE);
        if !path.exists() {
            return None;
        }
        let record = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Some(record.unwrap_or_else(|| Distrust::diverged(format!("{} exists", path.display()))))
    }

    fn write_distrust(&self, distrust: Option<&Distrust>) -> Result<(), Failure> {
        OwnFiles::open(&self.0)?.write_distrust(distrust)
    }

    fn has_log(&self) -> Result<bool, Failure> {
        let path = self.0.join(LOG_NOTE_FILE);
        path.try_exists().map_err(io_error("look for", &path))
    }

    fn record_log(&self) -> Result<(), Failure> {
        OwnFiles::open(&self.0)?.record_log()
    }
}

/// The files in a data directory that this process has opened. Writes stay in that directory, even if a volume is
/// mounted over it.
#[derive(Clone, Debug)]
pub(crate) struct OwnFiles(Arc<OpenDir>);

impl OwnFiles {
    pub(crate) fn open(path: &Path) -> Result<OwnFiles, Failure> {
        Ok(OwnFiles(Arc::new(OpenDir::open(path).map_err(io_error("open", path))?)))
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        self.0.replace(name, text).map_err(io_error("write", &self.0.path().join(name)))
    }

    /// Writes a marker file that keeps nodes from using the directory. A full disk may have no block or inode for the
    /// marker. In that case the empty lock file is renamed to it, because a directory that no node opens needs no lock.
    pub(super) fn mark(&self, name: &str, text: &str) -> Result<(), Failure> {
        self.write(name, text).or_else(|failure| {
            let _ = self.0.remove_if_present(&temporary_name(name));
            self.0.rename(LOCK_FILE, name).and_then(|()| self.0.sync()).map_err(|_| failure)
        })
    }

    /// Writes a file as JSON, or deletes it.
    fn write_record(&self, name: &str, record: Option<&impl Serialize>) -> Result<(), Failure> {
        let Some(record) = record else {
            let deleted = self.0.remove_if_present(name).and_then(|()| self.0.sync());
            return deleted.map_err(io_error("delete", &self.0.path().join(name)));
        };
        let json = serde_json::to_string(record).expect("the record is plain data");
        self.write(name, &format!("{json}\n"))
    }

    fn at_path(&self) -> RealFiles {
        RealFiles(self.0.path().into())
    }
}

impl NodeFiles for OwnFiles {
    fn directory(&self) -> Option<Arc<OpenDir>> {
        Some(self.0.clone())
    }

    fn read_map(&self) -> Result<Option<ClusterMap>, Failure> {
        self.at_path().read_map()
    }

    fn write_map(&self, map: &ClusterMap) -> Result<(), Failure> {
        self.write_map_and_catalog(map, &self.read_catalog()?)
    }

    fn read_catalog(&self) -> Result<Catalog, Failure> {
        self.at_path().read_catalog()
    }

    fn write_map_and_catalog(&self, map: &ClusterMap, catalog: &Catalog) -> Result<(), Failure> {
        let line = |json: serde_json::Result<String>| {
            let json = json.expect("the configuration is plain data");
            format!("{} {json}\n", checksum(&json))
        };
        let map = line(serde_json::to_string(map));
        let text = if *catalog == Catalog::default() {
            format!("{MAP_HEADER}{map}")
        } else {
            format!("{CATALOG_HEADER}{map}{}", line(serde_json::to_string(catalog)))
        };
        self.write(MAP_FILE, &text)
    }

    fn read_newer_members(&self) -> NewerMembers {
        self.at_path().read_newer_members()
    }

    fn write_newer_members(&self, newer_members: &NewerMembers) -> Result<(), Failure> {
        self.write_record(NEWER_MEMBERS_FILE, (!newer_members.is_empty()).then_some(newer_members))
    }

    fn read_distrust(&self) -> Option<Distrust> {
        self.at_path().read_distrust()
    }

    fn write_distrust(&self, distrust: Option<&Distrust>) -> Result<(), Failure> {
        self.write_record(DISTRUST_FILE, distrust)
    }

    fn has_log(&self) -> Result<bool, Failure> {
        self.at_path().has_log()
    }

    fn record_log(&self) -> Result<(), Failure> {
        match self.0.replace(LOG_NOTE_FILE, LOG_NOTE) {
            // This must not keep a node from starting. The next start tries again.
            Err(error) if is_full(&error) => {
                tracing::warn!(
                    "cannot write {}: {error}; until the next start, a lost log would go unnoticed",
                    self.0.path().join(LOG_NOTE_FILE).display()
                );
                Ok(())
            }
            written => written.map_err(io_error("write", &self.0.path().join(LOG_NOTE_FILE))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::logic::cluster::{ClusterChange, Member};
    use crate::logic::ids::{GroupId, NodeId};
    use crate::node::exit::DAMAGED;

    #[test]
    fn a_map_is_read_back_and_a_damaged_one_is_rejected() {
        let root = tempfile::tempdir().expect("a directory");
        let files = RealFiles(root.path().to_path_buf());
        assert_eq!(files.read_map().expect("there is none"), None);
        let member = Member { address: "a:1".into(), store: u64::MAX, removed: false };
        let map = ClusterMap::initial(
            "local",
            1,
            1,
            [(NodeId(1), member)].into(),
            [(GroupId(1), [NodeId(1)].into())].into(),
        );
        let next = map
            .change(&ClusterChange::Admit { store: 7, address: "b:1".into(), replace: None })
            .expect("free space");
        for map in [map, next] {
            files.write_map(&map).expect("written");
            assert_eq!(files.read_map().expect("good"), Some(map));
        }
        let (map, catalog) = (files.read_map().expect("good"), Catalog { number: 2, ..Catalog::default() });
        let map = map.expect("it was written");
        files.write_map_and_catalog(&map, &catalog).and_then(|()| files.write_map(&map)).expect("written");
        assert_eq!(files.read_catalog().expect("good"), catalog, "a new map keeps it");
        let path = root.path().join(MAP_FILE);
        let whole = fs::read_to_string(&path).expect("a file");
        fs::write(&path, whole.split_inclusive('\n').take(2).collect::<String>()).expect("written");
        assert_eq!(files.read_catalog().expect_err("cut off").code, DAMAGED);
        let bad = fs::read_to_string(&path).expect("a file").replace("b:1", "c:1");
        fs::write(&path, bad).expect("written");
        assert_eq!(files.read_map().expect_err("damaged").code, DAMAGED);
    }
}
