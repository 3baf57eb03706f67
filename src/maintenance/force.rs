//! etcd's `--force-new-cluster`: a [recovery](super::recover) at the start of a member.
//!
//! etcd applies the flag at every start, so a flag that stays in a unit removes the members that were added since. Here
//! it is applied only once. A marker file records its use, and a start without the flag deletes that file.

use std::fs;
use std::io;
use std::path::Path;

use super::recover::Recovery;
use crate::node::exit::Failure;
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::RealFiles;
use crate::storage::{create_durably, replace_file};

/// The file in etcd's data directory.
const USED_FILE: &str = "force-new-cluster-used";
const USED_TEXT: &str = "While this file exists, --force-new-cluster has no effect.\n";

/// Recovers the cluster from the node in `dir` if the flag is set and has not been used. `data_dir` is etcd's.
///
/// # Errors
/// As for [`Recovery::execute`].
pub(crate) fn apply(is_set: bool, data_dir: &Path, dir: &Path) -> Result<(), Failure> {
    let used = data_dir.join(USED_FILE);
    let unwritable =
        |error: io::Error| Failure::unavailable(format!("cannot change {}: {error}", used.display()));
    if !is_set {
        return if used.exists() { fs::remove_file(&used).map_err(unwritable) } else { Ok(()) };
    }
    if used.exists() {
        tracing::warn!(
            "--force-new-cluster is ignored, because it was set at the last start, too; remove it. To recover again, \
             delete {} first",
            used.display()
        );
        return Ok(());
    }
    // A recovery that was interrupted has left a map with one member, too.
    let map = RealFiles(dir.to_owned()).read_map()?;
    if map.is_some_and(|map| map.members().count() > 1 || map.recovery != 0) {
        Recovery::open(dir)?.forgetting_others().execute()?;
        tracing::warn!(
            "--force-new-cluster has made this the only member. Writes that it had not received are lost. Empty the \
             data directories of the others before you add them again"
        );
    }
    create_durably(data_dir).and_then(|()| replace_file(data_dir, USED_FILE, USED_TEXT)).map_err(unwritable)
}
