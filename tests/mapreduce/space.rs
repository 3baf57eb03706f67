//! Jobs on small disks and on a full store.

use std::fs;
use std::process::{Command, Stdio};

use common::skip::skip_without;
use common::wait::{block_until, with_details};
use common::{Cluster, Reserved, binary, cluster_id, quorate, run};
use serde_json::Value;

use crate::processes::{FileSystems, WITHOUT_FAILOVERS, command, describe_jobs, wait_for_workers};

/// A node whose data directory is a file system of 64 MiB. It is killed when this value is dropped.
struct SmallNode {
    process: std::process::Child,
    address: Reserved,
    dir: tempfile::TempDir,
}

impl SmallNode {
    fn start() -> SmallNode {
        let dir = tempfile::tempdir().expect("a directory");
        let address = Reserved::addresses(1);
        let config = format!(
            "[cluster]\nid = {:?}\n[[cluster.nodes]]\nid = 1\naddress = {:?}\n[node]\ndata_dir = \"data\"\n\
             [mapreduce]\nenabled = true\nslots = 1\n",
            cluster_id(),
            address.addresses[0]
        );
        fs::write(dir.path().join("c.toml"), config).expect("written");
        let script = "mkdir data && mount -t tmpfs -o size=64m,mode=700 tmpfs data && exec \"$@\"";
        let mut node = Command::new("unshare");
        node.args(["-m", "--propagation", "private", "sh", "-c", script, "sh"]).arg(binary());
        node.args(["node", "--config", "c.toml", "--id", "1"]).current_dir(dir.path()).stdout(Stdio::null());
        node.stderr(fs::File::create(dir.path().join("log")).expect("created"));
        let node = SmallNode { process: node.spawn().expect("it starts"), address, dir };
        let log = || fs::read_to_string(node.dir.path().join("log")).expect("readable");
        block_until(with_details("a worker", log), || node.run(&["mr", "workers"]).1.contains("127."));
        node
    }

    fn run(&self, args: &[&str]) -> (Option<i32>, String, String) {
        run(quorate(&self.address.addresses, args).args(["--timeout", "60s"]).current_dir(self.dir.path()))
    }

    fn has_data_of_jobs(&self) -> bool {
        let inside = format!("/proc/{}/cwd/data/mapreduce", self.process.id());
        fs::read_dir(inside).expect("readable").flatten().any(|entry| entry.path().is_dir())
    }
}

impl Drop for SmallNode {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}

#[test]
fn a_job_that_outgrows_the_disk_fails_and_the_store_keeps_accepting_writes() {
    if !(FileSystems::Isolated { disk_bytes: None }).is_supported() {
        return skip_without("root, for private mounts");
    }
    let node = SmallNode::start();
    let path = |name: &str| node.dir.path().join(name);
    fs::write(path("tasks"), "x\n".repeat(100)).expect("written");
    let row = || std::iter::repeat_with(fastrand::alphanumeric).take(20_000).chain(['\n']);
    fs::write(path("rows"), (0..100).flat_map(|_| row()).collect::<String>()).expect("written");
    // Each task makes a put after the disk has grown, so there is no race between the puts and the job.
    let put = format!(
        "'{}' put key$mapreduce_task_partition on --endpoints {} --timeout 60s >&2 || touch '{}'",
        binary().display(),
        node.address.addresses[0],
        path("refused").display()
    );
    let rows = format!("cat '{}'", path("rows").display());
    let with_output = format!("{put}; {rows}");
    // It stops before the disk is full, because a busy machine may delay the check of the free space.
    let with_own_file = format!(
        "while [ $(df -k . | awk 'END {{print $4}}') -gt 12000 ]; do {rows} >> own; done; exec sleep 100000"
    );
    for mapper in [with_output, with_own_file] {
        let job = ["mr", "run", "--cluster", "-i", "tasks", "-o", "out", "--lines-per-task", "1"];
        let (code, _, error) = node.run(&[&job[..], &["--mapper", &mapper, "--reducer", "wc -l"]].concat());
        assert!(code == Some(1) && error.contains("are reserved for the store"), "{code:?} {error}");
        assert!(!path("refused").exists());
        assert_eq!(node.run(&["put", "after", "on"]).0, Some(0));
        block_until("the space of the job", || !node.has_data_of_jobs());
    }
    assert_eq!(node.run(&["mr", "run", "wc", "--cluster", "-i", "tasks", "-o", "out"]).0, Some(0));
}

#[test]
fn on_a_full_store_jobs_are_shown_and_cancelled_and_later_continue() {
    let config = format!(
        "[limits]\nmax_store_bytes = 2097152\n[mapreduce]\nenabled = true\nslots = 2\n{WITHOUT_FAILOVERS}"
    );
    let cluster = Cluster::start(1, &config);
    wait_for_workers(&cluster, 1);
    let dir = tempfile::tempdir().expect("a directory");
    let call =
        |args: &[&str]| run(command(&cluster, args).args(["--timeout", "60s"]).current_dir(dir.path()));
    let status =
        |job| serde_json::from_str::<Value>(&call(&["mr", "status", job, "--json"]).1).expect("JSON");
    let wait =
        |what, holds: &dyn Fn() -> bool| block_until(with_details(what, || describe_jobs(&cluster)), holds);
    fs::write(dir.path().join("in"), "a\n").expect("written");
    let open = dir.path().join("open");
    let mapper = format!("until [ -e '{}' ]; do sleep 0.05; done; cat", open.display());
    for job in ["1", "2"] {
        let run = ["mr", "run", "--cluster", "--detach", "-i", "in", "-o", job, "--task-timeout", "1h"];
        assert_eq!(call(&[&run[..], &["--mapper", &mapper]].concat()).0, Some(0));
    }
    let data = |job: &str| cluster.data_dir(quorate::logic::ids::NodeId(1)).join("mapreduce").join(job);
    wait("both jobs", &|| data("job-1").exists() && data("job-2").exists());

    let mut keys = 0;
    for size in [100_000, 10_000, 1000, 100, 1] {
        while call(&["put", &format!("k{keys}"), &"x".repeat(size)]).0 == Some(0) {
            keys += 1;
        }
    }
    fs::write(&open, "").expect("written");
    wait("the pause", &|| status("1")["waiting"][0]["reason"] == "store_full");
    assert_eq!(call(&["mr", "cancel", "1"]).1, "cancelled\n");
    wait("the space of the job", &|| !data("job-1").exists());

    assert_eq!(call(&["del", "k0"]).0, Some(0));
    let (code, _, error) = call(&["mr", "collect", "2"]);
    assert_eq!(code, Some(0), "{error}");
    assert_eq!(crate::text::sorted_output(&dir.path().join("2")), "a\n");
}
