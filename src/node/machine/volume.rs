//! Keeps a node from starting on the bare directory below a volume that is not mounted.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::logic::ids::NodeId;
use crate::node::config::{Config, ID_PLACEHOLDER, with_id};
use crate::node::exit::Failure;

/// Fails unless `data_dir` is on the volume that `volume.mount_point` requires. `id` is `None` for a node that
/// learns its ID from that directory.
pub(crate) fn check_mounted(config: &Config, id: Option<NodeId>, data_dir: &Path) -> Result<(), Failure> {
    let configured = &config.volume.mount_point;
    let name = id.map_or_else(|| configured.clone(), |id| with_id(configured, id));
    if name.contains(ID_PLACEHOLDER) {
        return Err(Failure::usage(format!(
            "this node has no ID before it reads its volume; remove {ID_PLACEHOLDER} from volume.mount_point"
        )));
    }
    if name.is_empty() {
        return Ok(());
    }
    let Some(mount_point) = Path::new(&name).canonicalize().ok().filter(|path| is_mount_point(path)) else {
        return Err(Failure::unavailable(format!(
            "no volume is mounted at {name}, which volume.mount_point requires; mount it, and start the node again"
        )));
    };
    if !existing_part(data_dir).is_some_and(|path| path.starts_with(mount_point)) {
        return Err(Failure::usage(format!(
            "the data directory {} is not below volume.mount_point = {name:?}; correct one of the two",
            data_dir.display()
        )));
    }
    Ok(())
}

/// Returns the real path of a directory, or of its nearest ancestor that exists.
fn existing_part(dir: &Path) -> Option<PathBuf> {
    std::path::absolute(dir).ok()?.ancestors().find_map(|path| path.canonicalize().ok())
}

fn is_mount_point(path: &Path) -> bool {
    // Devices do not reveal a bind mount within one file system. Linux reports this attribute from 5.8 on.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

        if let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
            && found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
        {
            return found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
        }
    }
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    path.parent().is_none_or(|parent| device(parent) != device(path))
}
