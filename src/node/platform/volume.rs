//! Keeps a node from starting on the empty mount point of a volume that is not mounted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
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
    let Some(mount_point) = Path::new(&name).canonicalize().ok().filter(|path| has_volume(path)) else {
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

/// Whether a volume is mounted at `path`. Being a mount point is not enough, because the sandbox of a systemd unit
/// bind-mounts each writable directory onto itself.
fn has_volume(path: &Path) -> bool {
    let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mounts: Vec<Mount> = table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect();
    is_mount_point(path) && (!is_bound_onto_itself(&mounts, path) || is_subvolume(&mounts, path))
}

/// A line of `/proc/self/mountinfo`.
struct Mount {
    id: Vec<u8>,
    parent: Vec<u8>,
    device: Vec<u8>,
    /// The directory of the device that is mounted.
    root: PathBuf,
    point: PathBuf,
    is_btrfs: bool,
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Mount> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let &[id, parent, device, root, point, ref rest @ ..] = &fields[..] else { return None };
        let is_btrfs = rest.windows(2).any(|pair| pair[0] == b"-" && pair[1] == b"btrfs");
        let [id, parent, device] = [id, parent, device].map(<[u8]>::to_vec);
        Some(Mount { id, parent, device, root: unescape(root), point: unescape(point), is_btrfs })
    }

    /// Whether this mount exposes the same directory that the mount `below` already has at that path.
    fn repeats(&self, below: &Mount) -> bool {
        let hidden = self.point.strip_prefix(&below.point).map(|rest| below.root.join(rest));
        self.device == below.device && hidden.is_ok_and(|hidden| hidden == self.root)
    }
}

/// Decodes a path, in which a space is `\040`.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        bytes.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8).ok());
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}

/// Whether there are mounts at `path`, and each only exposes the directory that would be there anyway.
fn is_bound_onto_itself(mounts: &[Mount], path: &Path) -> bool {
    // Check all ancestors, because `DynamicUser` mounts an empty file system between a bind mount and its source.
    let repeats = |mount: &Mount| {
        let find = |id: &[u8]| mounts.iter().find(|other| other.id == id);
        // The first mount can be its own parent.
        let below = std::iter::successors(find(&mount.parent), |last| find(&last.parent)).take(mounts.len());
        below.filter(|below| below.point != path).any(|below| mount.repeats(below))
    };
    let mut here = mounts.iter().filter(|mount| mount.point == path).peekable();
    here.peek().is_some() && here.all(repeats)
}

/// Whether `path` is a mounted Btrfs subvolume. It may be mounted at its own path within its parent, and then looks
/// like a directory that is bound onto itself.
fn is_subvolume(mounts: &[Mount], path: &Path) -> bool {
    const ROOT_INODE: u64 = 256;
    mounts.iter().any(|mount| mount.point == path && mount.is_btrfs)
        && path.metadata().is_ok_and(|found| found.ino() == ROOT_INODE)
}

fn is_mount_point(path: &Path) -> bool {
    // Device numbers do not reveal a bind mount within one file system. `MOUNT_ROOT` does, from Linux 5.8 on.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_bound_onto_itself_is_not_a_volume() {
        for (lines, expected) in [
            ("2 1 8:1 /@/srv/a\\040b /srv/a\\040b", true),
            ("2 1 8:2 / /srv,3 2 8:2 /a\\040b /srv/a\\040b", true),
            ("2 1 0:9 / /srv,3 2 8:1 /@/srv/a\\040b /srv/a\\040b", true),
            ("2 1 8:1 /@/srv/a\\040b /srv/a\\040b,3 2 8:1 /@/srv/a\\040b /srv/a\\040b", true),
            ("2 1 8:2 / /srv/a\\040b", false),
            ("2 1 8:2 / /srv/a\\040b,3 2 8:2 / /srv/a\\040b", false),
            ("2 1 8:1 /@/elsewhere /srv/a\\040b", false),
            // The volume of a container, with the same path on the host.
            ("2 1 8:2 /@/srv/a\\040b /srv/a\\040b", false),
            ("", false),
        ] {
            let lines = format!("1 1 8:1 /@ /,{lines}");
            let mounts: Vec<Mount> = lines.split(',').map(str::as_bytes).filter_map(Mount::parse).collect();
            assert_eq!(is_bound_onto_itself(&mounts, Path::new("/srv/a b")), expected, "{lines}");
        }
    }
}
