//! The file with the [marks](Mark) of the etcd ports.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use crate::logic::ids::ShardId;
use crate::logic::requests::mark::{Durability, Mark, Marks};
use crate::storage::OpenDir;

pub(super) const MARKS_FILE: &str = "returned";

/// The file with the random ID that Linux generates at each boot. Without this ID, only durable marks are valid.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Serialize, Deserialize)]
struct Entry {
    shard: ShardId,
    mark: Mark,
    /// The boot in which the mark is valid; `None` if it is durable.
    boot: Option<String>,
}

fn boot_id() -> Option<String> {
    Some(std::fs::read_to_string(BOOT_ID).ok()?.trim().to_owned())
}

/// Returns the valid marks, and deletes the file durably.
pub(in crate::node::platform) fn take_marks(dir: &OpenDir) -> io::Result<BTreeMap<ShardId, Mark>> {
    // A file that a crash has left incomplete has no marks.
    let json = dir.read_text(MARKS_FILE).unwrap_or_default();
    let entries: Vec<Entry> = serde_json::from_str(&json).unwrap_or_default();
    if !entries.is_empty() {
        dir.remove_if_present(MARKS_FILE)?;
        dir.sync()?;
    }
    let boot = boot_id();
    let valid = entries.into_iter().filter(|entry| entry.boot.is_none() || entry.boot == boot);
    Ok(valid.map(|entry| (entry.shard, entry.mark)).collect())
}

/// Replaces all marks. With `Durable`, the change is synced.
///
/// # Errors
/// If the old marks may still exist. A failure to write the new marks, as on a full disk, is not an error.
pub(in crate::node::platform) fn write_marks(
    dir: &OpenDir,
    marks: &Marks,
    change: Durability,
) -> io::Result<()> {
    // Remove the old marks first, before any step that could hang.
    dir.remove_if_present(MARKS_FILE)?;
    let entry = |(&shard, &(mark, durability)): (&ShardId, &(Mark, Durability))| {
        let boot = if durability == Durability::Durable { None } else { Some(boot_id()?) };
        Some(Entry { shard, mark, boot })
    };
    let entries = Vec::from_iter(marks.iter().filter_map(entry));
    let is_durable = change == Durability::Durable;
    if !entries.is_empty() {
        let json = serde_json::to_string(&entries).expect("marks are plain data");
        let _ =
            if is_durable { dir.replace(MARKS_FILE, &json) } else { dir.create_unsynced(MARKS_FILE, &json) };
    }
    if is_durable { dir.sync() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::ids::LogPosition;

    fn mark(revision: u64) -> Mark {
        Mark { revision, term: 3, applied: LogPosition { index: 9, term: 2 } }
    }

    #[test]
    fn a_mark_is_found_once_and_only_a_durable_one_after_a_reboot() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = OpenDir::open(root.path()).expect("it exists");
        let path = root.path().join(MARKS_FILE);
        let marks = Marks::from([
            (ShardId(1), (mark(5), Durability::UntilReboot)),
            (ShardId(2), (mark(6), Durability::Durable)),
        ]);
        let write = || write_marks(&dir, &marks, Durability::UntilReboot).expect("written");
        let take = || Vec::from_iter(take_marks(&dir).expect("deleted").into_values());
        write();
        assert_eq!(take(), [mark(5), mark(6)]);
        assert_eq!(take(), []);

        write();
        write_marks(&dir, &Marks::new(), Durability::UntilReboot).expect("deleted");
        assert!(!path.exists());

        write();
        let json = std::fs::read_to_string(&path).expect("a file");
        std::fs::write(&path, json.replace(&boot_id().expect("this is Linux"), "earlier")).expect("written");
        assert_eq!(take(), [mark(6)]);

        std::fs::write(&path, &json[..json.len() - 1]).expect("written");
        assert_eq!(take(), []);
    }
}
