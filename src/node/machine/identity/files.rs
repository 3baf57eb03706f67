//! Two files in the data directory: the newest cluster map that the node knows, and the record that it has a log.
//!
//! After a restart the map tells the node where its peers are and that the cluster exists. If the log is missing
//! although it was recorded, it was lost, and the node's votes with it.

use std::path::PathBuf;

use super::{damage, io_error, read_text, write_durably};
use crate::logic::cluster::ClusterMap;
use crate::node::exit::Failure;
use crate::node::machine::environment::NodeFiles;
use crate::storage::{is_full, replace_file};

/// The log target, which users filter by.
const LOG: &str = "quorate::node::identity::files";

pub(super) const MAP_FILE: &str = "cluster-map";
const MAP_HEADER: &str = "# The nodes of the cluster. Written by this node; do not edit or delete.\n";
pub(super) const LOG_NOTE_FILE: &str = "log-begun";
const LOG_NOTE: &str =
    "# This node has a log and does not start without it. Written once; do not edit or delete.\n";

/// The files in the data directory at a path.
#[derive(Clone, Debug)]
pub struct RealFiles(pub PathBuf);

impl NodeFiles for RealFiles {
    fn read_map(&self) -> Result<Option<ClusterMap>, Failure> {
        let path = self.0.join(MAP_FILE);
        let Some(text) = read_text(&path)? else { return Ok(None) };
        let line = text.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
        let (crc, json) = line.split_once(' ').unwrap_or_default();
        if crc != checksum(json) {
            return Err(damage(&path, "checksum mismatch"));
        }
        serde_json::from_str(json).map(Some).map_err(|error| damage(&path, &error.to_string()))
    }

    fn write_map(&self, map: &ClusterMap) -> Result<(), Failure> {
        let json = serde_json::to_string(map).expect("a map is plain data");
        write_durably(&self.0, MAP_FILE, &format!("{MAP_HEADER}{} {json}\n", checksum(&json)))
    }

    fn has_log(&self) -> Result<bool, Failure> {
        let path = self.0.join(LOG_NOTE_FILE);
        path.try_exists().map_err(io_error("look for", &path))
    }

    fn record_log(&self) -> Result<(), Failure> {
        match replace_file(&self.0, LOG_NOTE_FILE, LOG_NOTE) {
            // This must not keep a node from starting. The next start tries again.
            Err(error) if is_full(&error) => {
                tracing::warn!(
                    target: LOG,
                    "cannot write {}: {error}; until the next start, a lost log would go unnoticed",
                    self.0.join(LOG_NOTE_FILE).display()
                );
                Ok(())
            }
            written => written.map_err(io_error("write", &self.0.join(LOG_NOTE_FILE))),
        }
    }
}

fn checksum(json: &str) -> String {
    format!("{:08x}", crc32fast::hash(json.as_bytes()))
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
        let path = root.path().join(MAP_FILE);
        let bad = fs::read_to_string(&path).expect("a file").replace("b:1", "c:1");
        fs::write(&path, bad).expect("written");
        assert_eq!(files.read_map().expect_err("damaged").code, DAMAGED);
    }
}
