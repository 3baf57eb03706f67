//! Makes the files of a data directory private, whichever release or tool has written them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{IDENTITY_FILE, JOINING_FILE, LOCK_FILE, NODE_FILES};
use crate::storage::temporary_name;

/// The files that other modules write to a data directory.
const FURTHER_FILES: [&str; 3] = ["admin-token", "migration", "takeover"];

/// The deepest files are in `snapshots/migration`.
const MAX_DEPTH: usize = 2;

/// The permissions of the group and of all other users.
const OF_OTHERS: u32 = 0o077;

/// Takes all permissions on the files of the node from other users. Earlier releases left them to the umask.
/// Leaves alone what an operator has put into the directory.
pub(crate) fn make_private(dir: &Path) {
    let names = NODE_FILES.into_iter().chain([IDENTITY_FILE, JOINING_FILE, LOCK_FILE]).chain(FURTHER_FILES);
    for name in names.flat_map(|name| [name.to_owned(), temporary_name(name)]) {
        restrict(&dir.join(name), MAX_DEPTH);
    }
}

/// A failure does not stop the node: its file system may have no modes, or its files may belong to another user.
fn restrict(path: &Path, depth: usize) {
    if let Err(error) = try_restrict(path, depth)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(
            path = %path.display(),
            %error,
            "cannot make a file private, so other users may read hashes and secrets; run `chmod go=` on it as its owner"
        );
    }
}

fn try_restrict(path: &Path, depth: usize) -> io::Result<()> {
    // The log or the snapshots may be a link to another disk. No other link is followed.
    if depth == MAX_DEPTH && path.is_dir() || depth > 0 && fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_name() != "lost+found" {
                restrict(&entry.path(), depth - 1);
            }
        }
        return Ok(());
    }
    let found = fs::symlink_metadata(path)?;
    let mode = found.permissions().mode();
    if found.is_file() && mode & OF_OTHERS != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode & !OF_OTHERS))?;
    }
    Ok(())
}
