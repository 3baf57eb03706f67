//! Worker processes, and jobs from the command line.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use common::wait::{block_until, with_details};
use common::{Certificates, Cluster, Reserved};

use crate::text;

/// The environment variable with the path of the certificates.
pub const CERTIFICATES: &str = "QUORATE_CERTIFICATES";

/// The time limit for a small job with faults, on a busy machine.
pub const JOB_DEADLINE: Duration = Duration::from_secs(300);

/// Returns the path of the binary under test.
pub fn binary() -> PathBuf {
    std::env::var_os("QUORATE_BINARY").map_or_else(|| env!("CARGO_BIN_EXE_quorate").into(), PathBuf::from)
}

/// Returns a number from an environment variable, or the default.
pub fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// Returns the number of running processes that have this command line argument.
pub fn count_processes(word: &str) -> usize {
    let entries = std::fs::read_dir("/proc").expect("readable").flatten();
    let lines = entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    lines.filter(|line| line.split(|byte| *byte == 0).any(|part| part == word.as_bytes())).count()
}

/// The file systems of the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystems {
    /// All workers use the same file systems.
    Shared,
    /// Each worker has its own mounts. It sees only its own directory, on a disk of `disk_bytes` bytes, and a copy of
    /// the input.
    Isolated { disk_bytes: Option<u64> },
}

impl FileSystems {
    /// Returns whether this machine allows private mounts. If not, the test must be skipped.
    pub fn is_supported(self) -> bool {
        let can_mount = || {
            let probe = ["-m", "--propagation", "private", "mount", "-t", "tmpfs", "tmpfs", "/tmp"];
            let status =
                Command::new("unshare").args(probe).stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|status| status.success())
        };
        self == FileSystems::Shared || can_mount()
    }
}

/// Runs a worker that sees only its own directory and a copy of the input. Arguments: the directory of all workers, the
/// worker's name, the input, an empty directory, and mount options of the disk.
const ISOLATE: &str = r#"
set -e
workers=$1 name=$2 input=$3 hole=$4 disk=$5; shift 5
mkdir -p "$input"
mount -t tmpfs tmpfs "$hole"
mkdir "$hole/own" "$hole/input"
if [ -n "$disk" ]; then
    mount -t tmpfs -o "$disk" tmpfs "$hole/own"
else
    mount --bind "$workers/$name" "$hole/own"
fi
cp -r "$input/." "$hole/input"
mount -t tmpfs tmpfs "$workers"
mkdir "$workers/$name"
mount --bind "$hole/own" "$workers/$name"
mount --bind "$hole/input" "$input"
cd "$workers/$name"
exec "$@"
"#;

/// The end of the section `[mapreduce]`, for a test that counts attempts. A busy machine must not cost it a worker or
/// the coordinator.
pub const WITHOUT_FAILOVERS: &str = "worker_timeout_ms = 60000\n[raft]\nelection_timeout_ms = 3000\n";

/// A cluster that accepts jobs but has no workers, and a directory for the test.
pub struct JobTest {
    pub cluster: Cluster,
    pub file_systems: FileSystems,
    dir: tempfile::TempDir,
}

impl JobTest {
    pub fn new(nodes: usize, file_systems: FileSystems) -> JobTest {
        let cluster = Cluster::start(
            nodes,
            "[mapreduce]\nenabled = true\nworker = false\n[launcher]\nmax_restarts = 1000\nbackoff_max_ms = 500\n",
        );
        JobTest::with_cluster(cluster, file_systems)
    }

    pub fn with_cluster(cluster: Cluster, file_systems: FileSystems) -> JobTest {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["input", "workers", "hole"] {
            std::fs::create_dir(dir.path().join(name)).expect("a directory");
        }
        JobTest { cluster, file_systems, dir }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the input directory.
    pub fn input(&self) -> String {
        self.path().join("input").to_str().expect("UTF-8").to_owned()
    }

    /// Creates an empty directory.
    pub fn create_dir(&self, name: &str) -> PathBuf {
        let path = self.path().join(name);
        std::fs::create_dir(&path).expect("a directory");
        path
    }

    fn worker_spec(&self, name: &str) -> WorkerSpec {
        WorkerSpec {
            endpoints: self.cluster.addresses.join(","),
            certificates: self.cluster.certificates.as_ref().map(Certificates::node),
            dir: self.path().to_path_buf(),
            name: name.to_owned(),
            address: Arc::new(Reserved::addresses(1)),
            file_systems: self.file_systems,
        }
    }

    /// Starts a worker with one slot.
    pub fn worker(&self, name: &str) -> Worker {
        self.worker_spec(name).start()
    }

    /// Starts a worker that is restarted whenever it exits.
    pub fn restarted_worker(&self, name: &str, pause: Duration) -> RestartedWorker {
        let worker_spec = self.worker_spec(name);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut exits = 0;
            while !stopped.load(Ordering::Relaxed) {
                let mut worker = worker_spec.start();
                while !stopped.load(Ordering::Relaxed) && worker.is_running() {
                    std::thread::sleep(Duration::from_millis(20));
                }
                exits += u32::from(!worker.is_running());
                drop(worker);
                std::thread::sleep(pause);
            }
            exits
        });
        RestartedWorker { stop, thread: Some(thread) }
    }

    /// Waits until the cluster has at least `count` workers.
    pub fn wait_for_workers(&self, count: usize) {
        wait_for_workers(&self.cluster, count);
    }

    /// Runs a job. Returns the sorted lines of its output, and the printed report.
    pub fn submit(&self, name: &str, args: &[&str]) -> (String, serde_json::Value) {
        let out = self.path().join(name);
        let report =
            success_report(wait_with_deadline(&self.cluster, &mut submit_command(&self.cluster, &out, args)));
        (text::sorted_output(&out), report)
    }
}

/// Returns a command that connects to this cluster, with all permissions.
pub fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(args).args(["--endpoints", &cluster.addresses.join(",")]).stdin(Stdio::null());
    command.envs(cluster.certificates.as_ref().map(|certificates| (CERTIFICATES, certificates.node())));
    command
}

/// Returns the states of all jobs, with the reasons why their tasks wait, for the message of a test that fails.
pub fn describe_jobs(cluster: &Cluster) -> String {
    let output = command(cluster, &["mr", "list", "--json"]).output().expect("the binary starts");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until a child with little output has exited. Kills it and fails after [`JOB_DEADLINE`].
pub fn wait_with_deadline(cluster: &Cluster, command: &mut Command) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
    let deadline = Instant::now() + JOB_DEADLINE;
    while child.try_wait().expect("the child has not been reaped").is_none() {
        if Instant::now() >= deadline {
            let _ = (child.kill(), child.wait());
            panic!("the job does not end: {}", describe_jobs(cluster));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    child.wait_with_output().expect("its output can be read")
}

/// Sends a signal to a child process that has not been reaped.
pub fn send_signal(child: &Child, signal: i32) {
    let pid = i32::try_from(child.id()).expect("a process id");
    // SAFETY: kill(2) accesses no memory. The child has not been reaped, so its id is valid.
    assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "the process is running");
}

/// Returns the command that submits a job and waits for its output.
pub fn submit_command(cluster: &Cluster, out: &Path, args: &[&str]) -> Command {
    let mut command = command(cluster, &["mr", "run", "--cluster", "--json", "--timeout", "30s"]);
    command.arg("--output").arg(out).args(args);
    command
}

/// Submits a job and waits for its output.
pub fn submit(cluster: &Cluster, out: &Path, args: &[&str]) -> Output {
    submit_command(cluster, out, args).output().expect("the binary starts")
}

/// Returns the report that a successful command has printed.
pub fn success_report(output: Output) -> serde_json::Value {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_str(&text).expect("JSON")
}

/// Waits until the cluster has at least `count` workers.
pub fn wait_for_workers(cluster: &Cluster, count: usize) {
    let workers = || common::run(&mut command(cluster, &["mr", "workers", "--json"])).1;
    let what = with_details(format!("{count} workers"), || workers() + &cluster.log());
    block_until(what, || workers().matches("\"worker\"").count() >= count);
}

/// Describes a worker, which can be started repeatedly.
struct WorkerSpec {
    endpoints: String,
    certificates: Option<PathBuf>,
    dir: PathBuf,
    name: String,
    address: Arc<Reserved>,
    file_systems: FileSystems,
}

impl WorkerSpec {
    fn start(&self) -> Worker {
        let dir = self.dir.join("workers").join(&self.name);
        std::fs::create_dir_all(&dir).expect("a directory");
        let log = self.dir.join(format!("{}.log", self.name));
        let log = std::fs::File::options().create(true).append(true).open(log).expect("a log");
        let mut command = match self.file_systems {
            FileSystems::Shared => Command::new(binary()),
            FileSystems::Isolated { disk_bytes } => {
                let mut command = Command::new("unshare");
                command.args(["-m", "--propagation", "private", "sh", "-c", ISOLATE, "apart"]);
                command.arg(self.dir.join("workers")).arg(&self.name).arg(self.dir.join("input"));
                command.arg(self.dir.join("hole"));
                command.arg(disk_bytes.map_or(String::new(), |bytes| format!("size={bytes}"))).arg(binary());
                command
            }
        };
        command.args(["mr", "worker", "--slots", "1", "--endpoints", &self.endpoints]);
        command.args(["--listen", &self.address.addresses[0], "--dir"]).arg(dir.join("data"));
        command.envs(self.certificates.as_ref().map(|certificates| (CERTIFICATES, certificates)));
        // The working directory is its own, so that relative paths cannot lead to files of other workers.
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        Worker(command.spawn().expect("the binary starts"), self.address.clone())
    }
}

/// A worker process with its reserved address. It is killed when this value is dropped.
pub struct Worker(Child, #[expect(dead_code, reason = "reserves the address")] Arc<Reserved>);

impl Worker {
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Sends a signal, such as SIGSTOP.
    pub fn signal(&self, signal: i32) {
        send_signal(&self.0, signal);
    }

    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A worker that is restarted whenever it exits.
pub struct RestartedWorker {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<u32>>,
}

impl RestartedWorker {
    /// Stops the worker. Returns how often it had exited by itself.
    pub fn stop(mut self) -> u32 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map_or(0, |thread| thread.join().expect("the loop does not panic"))
    }
}

impl Drop for RestartedWorker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
