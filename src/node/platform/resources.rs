//! The resources of the machine: disk, memory and file descriptors. Nodes on the same machine share them.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::bytes_below;
use super::identity::damaged_bytes;
use crate::logic::ids::NodeId;
use crate::mapreduce::task::open_file_limit;
use crate::node::config::{ClusterNode, Config};
use crate::node::security::is_loopback;
use crate::storage::free_bytes;

/// The current space of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Free bytes.
    pub free: u64,
    /// Bytes of logs and snapshots of all nodes that share it.
    pub stored: u64,
    /// The number of nodes that share it.
    pub nodes: u64,
}

/// The resources that a node can use.
#[derive(Clone)]
pub struct Resources {
    /// Returns the space of the disk with the data directory. May block.
    pub disk: Arc<dyn Fn() -> io::Result<DiskSpace> + Send + Sync>,
    /// Bytes of memory that the node may use.
    pub memory_bytes: u64,
    /// Returns the bytes of memory that the process uses.
    pub memory_used: fn() -> u64,
    /// The number of files and connections that the process may have open.
    pub open_files: u64,
}

impl Resources {
    /// Unlimited resources.
    pub fn unlimited() -> Resources {
        Resources {
            disk: Arc::new(|| Ok(DiskSpace { free: u64::MAX, stored: 0, nodes: 1 })),
            memory_bytes: u64::MAX,
            memory_used: || 0,
            open_files: u64::MAX,
        }
    }

    /// The resources of this machine.
    pub(crate) fn of_machine(config: &Config, id: NodeId) -> Resources {
        let mut dirs: Vec<PathBuf> = neighbours(config, id).map(|node| config.data_dir(node.id)).collect();
        let dir = config.data_dir(id);
        let nodes = dirs.len() as u64;
        // A node that joined the cluster knows only its own data directory.
        dirs.sort();
        dirs.dedup();
        Resources {
            disk: Arc::new(move || disk_space(&dir, &dirs)),
            memory_bytes: memory_of_one(nodes),
            memory_used,
            open_files: open_file_limit(),
        }
    }
}

/// Returns the memory for this process, if it is one of so many nodes on the machine.
pub(super) fn memory_of_one(nodes: u64) -> u64 {
    let nodes = nodes.max(1);
    memory(Path::new("/"), std::process::id(), nodes).min(physical_memory() / nodes)
}

/// Returns the nodes on the same machine as node `id`, including itself.
pub(crate) fn neighbours(config: &Config, id: NodeId) -> impl Iterator<Item = &ClusterNode> {
    let host = |node: &ClusterNode| {
        let host = node.address.rsplit_once(':').map_or("", |(host, _)| host);
        if is_loopback(&node.address) { "".into() } else { host.to_owned() }
    };
    let own = config.cluster_node(id).map(host);
    config.cluster.nodes.iter().filter(move |node| node.id == id || Some(host(node)) == own)
}

/// Returns the space of the disk that holds `dir`. Only those of `dirs` that are on the same disk count.
fn disk_space(dir: &Path, dirs: &[PathBuf]) -> io::Result<DiskSpace> {
    let device = device(dir)?;
    let sharing = dirs.iter().filter(|other| self::device(other).is_ok_and(|other| other == device));
    let mut stored = 0;
    let mut nodes = 0;
    for dir in sharing {
        stored += bytes_below(&dir.join("log")) + bytes_below(&dir.join("snapshots"));
        // The node deletes these files before it needs their space.
        stored += damaged_bytes(dir);
        nodes += 1;
    }
    Ok(DiskSpace { free: free_bytes(dir)?, stored, nodes: nodes.max(1) })
}

/// Returns the device of a directory, even if the directory does not exist yet.
fn device(dir: &Path) -> io::Result<u64> {
    let dir = std::path::absolute(dir)?;
    let nearest = dir.ancestors().find_map(|dir| dir.metadata().ok());
    nearest.map(|metadata| metadata.dev()).ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Returns the resident memory of this process, or 0 if the system does not report it.
#[cfg(target_os = "macos")]
fn memory_used() -> u64 {
    let process = std::process::id().cast_signed();
    let size = size_of::<libc::proc_taskinfo>() as libc::c_int;
    // SAFETY: all zeros is a valid value of this struct, and the call writes at most `size` bytes to it.
    unsafe {
        let mut task: libc::proc_taskinfo = std::mem::zeroed();
        libc::proc_pidinfo(process, libc::PROC_PIDTASKINFO, 0, (&raw mut task).cast(), size);
        task.pti_resident_size
    }
}

/// Returns the resident memory of this process, or 0 if the system does not report it.
#[cfg(not(target_os = "macos"))]
fn memory_used() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").ok();
    let pages = pages.and_then(|text| text.split(' ').nth(1)?.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// Returns the memory of the machine, also on systems without `/proc`.
fn physical_memory() -> u64 {
    // SAFETY: sysconf takes a plain number.
    let [pages, page] = [libc::_SC_PHYS_PAGES, libc::_SC_PAGESIZE].map(|name| unsafe { libc::sysconf(name) });
    let bytes = u64::try_from(pages).ok().zip(u64::try_from(page).ok());
    bytes.map_or(u64::MAX, |(pages, page)| pages.saturating_mul(page))
}

/// Returns the memory for one of `nodes` nodes: an equal part of the machine's memory or of the control group's
/// limit. A process that is alone in its control group gets the whole limit. `root` is the directory with `proc` and
/// `sys`.
fn memory(root: &Path, process: u32, nodes: u64) -> u64 {
    let machine = read(root, "proc/meminfo").and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
    });
    let groups = read(root, "proc/self/cgroup").unwrap_or_default();
    let limits = groups.lines().flat_map(|line| group_limits(root, line, process, nodes));
    limits.chain(machine.map(|bytes| bytes / nodes)).min().unwrap_or(u64::MAX)
}

/// Returns the memory limits of a control group, given as a line of `/proc/self/cgroup`, and of its ancestors.
fn group_limits(root: &Path, line: &str, process: u32, nodes: u64) -> Vec<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { return Vec::new() };
    let (mount, files) = match controllers {
        // Above `memory.high`, the kernel slows the process down so much that it loses its leadership.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"][..]),
        "memory" => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..]),
        _ => return Vec::new(),
    };
    let limit = |group: &Path| {
        let group = Path::new(mount).join(group);
        let bytes: u64 =
            files.iter().filter_map(|file| read(root, group.join(file))?.trim().parse().ok()).min()?;
        // Process 1 of a container only waits for the node.
        let members = read(root, group.join("cgroup.procs"))?;
        let is_alone =
            members.lines().filter(|other| process == 1 || *other != "1").eq([&*process.to_string()]);
        Some(if is_alone { bytes } else { bytes / nodes })
    };
    // In a container, this may be a path of the host, of which only the root group is visible.
    Path::new(path.trim_start_matches('/')).ancestors().filter_map(limit).collect()
}

fn read(root: &Path, path: impl AsRef<Path>) -> Option<String> {
    std::fs::read_to_string(root.join(path)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().expect("it has one")).expect("a new directory");
            std::fs::write(path, text).expect("a new file");
        }
        root
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:       1000 kB\nMemFree: 5 kB\n");

    #[test]
    fn the_smallest_control_group_limits_the_memory() {
        let root = files(&[MACHINE]);
        assert_eq!(memory(root.path(), 7, 2), 512_000);
        let second = files(&[
            MACHINE,
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("sys/fs/cgroup/a/b/cgroup.procs", "7\n"),
            ("sys/fs/cgroup/a/memory.max", "600000\n"),
            ("sys/fs/cgroup/a/cgroup.procs", "\n"),
        ]);
        assert_eq!(memory(second.path(), 7, 2), 300_000);
        for (high, expected) in [("max\n", 300_000), ("700000\n", 300_000), ("500000\n", 250_000)] {
            std::fs::write(second.path().join("sys/fs/cgroup/a/memory.high"), high).expect("a new file");
            assert_eq!(memory(second.path(), 7, 2), expected, "{high}");
        }
        std::fs::write(second.path().join("sys/fs/cgroup/a/b/memory.high"), "200000\n").expect("a new file");
        assert_eq!(memory(second.path(), 7, 2), 200_000, "without memory.max");
        let first = files(&[
            MACHINE,
            ("proc/self/cgroup", "5:cpu:/\n4:memory:/on/the/host\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "400000\n"),
            ("sys/fs/cgroup/memory/cgroup.procs", "1\n7\n"),
        ]);
        assert_eq!(memory(first.path(), 7, 2), 400_000, "it is alone in the group");
        assert_eq!(memory(first.path(), 8, 2), 200_000);
        assert_eq!(memory(files(&[]).path(), 7, 2), u64::MAX);
    }

    #[test]
    fn nodes_on_one_machine_share_its_disk() {
        let root =
            files(&[("node-1/log/a", "12345"), ("node-1/mapreduce/b", "123"), ("node-2/snapshots/c", "12")]);
        let mut config = Config::local();
        config.set_data_root(root.path());
        let space = (Resources::of_machine(&config, NodeId(1)).disk)().expect("it exists");
        assert_eq!((space.stored, space.nodes), (7, 3));
        config.cluster.nodes[1].address = "10.0.0.2:7101".to_owned();
        let space = (Resources::of_machine(&config, NodeId(1)).disk)().expect("it exists");
        assert_eq!((space.stored, space.nodes), (5, 2));
    }
}
