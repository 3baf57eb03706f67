//! Starts clusters of real `quorate` processes for tests and benchmarks.
#![allow(missing_docs, reason = "only the tests and benchmarks of this repository use it")]

pub mod namespaces;
pub mod nemesis;
pub mod programs;
pub mod recorder;
pub mod shell;
pub mod skip;
pub mod wait;
pub mod writers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::internal::messages::admin::NodeStatus;
use quorate::internal::node::security;
use quorate::logic::ids::NodeId;
use quorate::net::transport::{TcpTransport, Transport};
use quorate::{Client, ClientOptions};
use tokio::net::TcpSocket;

use self::namespaces::Namespaces;
pub use self::programs::{binary, example};
pub use self::shell::Shell;

/// Added to a configuration without a section `[storage]`.
const SMALL_SEGMENTS: &str = "\n[storage]\nsegment_bytes = 4194304\n";

/// The election timeout of a configuration that sets none. With the default of the program, a busy machine causes
/// elections.
pub const STEADY_LEADER: &str = "\n[raft]\nelection_timeout_ms = 2000\n";

/// The default election timeout of the program. It is for benchmarks, and for tests whose short faults must cause
/// elections.
pub const QUICK_FAILOVER: &str = "\n[raft]\nelection_timeout_ms = 300\n";

/// The exit code, standard output and standard error of a program.
pub type Outcome = (Option<i32>, String, String);

/// A running cluster. Dropping it kills the processes and deletes their data.
pub struct Cluster {
    pub addresses: Vec<String>,
    /// The time from the start of the processes until the cluster was ready.
    pub served_after: Duration,
    dir: tempfile::TempDir,
    run_by: RunBy,
    /// For each node with its own network namespace, the process that holds the namespace.
    namespace_pids: BTreeMap<NodeId, u32>,
    /// The feature level of nodes that are started from now on; 0 is the level of the binary.
    pub level: AtomicU32,
    /// Present if the cluster uses TLS.
    pub certificates: Option<Certificates>,
    /// Keeps other programs from taking the address of a node that is down.
    _reserved: Option<Reserved>,
}

/// Starts and restarts the node processes.
enum RunBy {
    /// `quorate up`, which restarts nodes that exit.
    Launcher(Child),
    /// The test itself. A node that exits stays down until [`Cluster::start_node`].
    Test(Mutex<BTreeMap<NodeId, Child>>),
}

impl Cluster {
    /// Starts `nodes` nodes on free ports and waits until the cluster is ready. `extra` is appended to the
    /// configuration.
    pub fn start(nodes: usize, extra: &str) -> Cluster {
        Self::start_with(nodes, extra, |_| {})
    }

    /// Like [`start`](Self::start). `adapt` can change the launcher's command, such as its environment.
    pub fn start_with(nodes: usize, extra: &str, adapt: impl FnOnce(&mut Command)) -> Cluster {
        Self::launch(1, &vec![1; nodes], extra, adapt)
    }

    /// Like [`start`](Self::start), with TLS. Clients need a token or the certificates of a node.
    pub fn start_secure(nodes: usize, extra: &str) -> Cluster {
        let certificates = Certificates::create();
        let mut cluster = Self::start(nodes, &format!("{extra}\n{}", certificates.config()));
        cluster.certificates = Some(certificates);
        cluster
    }

    /// Like [`start_with`](Self::start_with), with several shards. `groups` has the replica group of each node.
    pub fn launch(shards: u32, groups: &[u32], extra: &str, adapt: impl FnOnce(&mut Command)) -> Cluster {
        let reserved = Reserved::addresses(groups.len());
        let addresses = reserved.addresses.clone();
        let dir = create_config_dir(&addresses, shards, groups, extra);
        let started = Instant::now();
        let log = std::fs::File::create(dir.path().join("log")).expect("the log can be created");
        let mut launcher = Command::new(binary());
        launcher.args(["up", "--json", "--config"]).arg(dir.path().join("cluster.toml"));
        launcher.arg("--data").arg(dir.path().join("data"));
        launcher.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        adapt(&mut launcher);
        let mut launcher = launcher.spawn().expect("the binary starts");
        let mut line = String::new();
        let stdout = launcher.stdout.take().expect("stdout is piped");
        BufReader::new(stdout).read_line(&mut line).expect("stdout is readable");
        let served_after = started.elapsed();
        let run_by = RunBy::Launcher(launcher);
        let namespace_pids = BTreeMap::new();
        let (level, certificates, _reserved) = (AtomicU32::new(0), None, Some(reserved));
        let cluster =
            Cluster { addresses, served_after, dir, run_by, namespace_pids, level, certificates, _reserved };
        assert!(line.contains("\"endpoints\""), "the cluster is not ready: {line}\n{}", cluster.log());
        cluster
    }

    /// Starts `nodes` nodes without a launcher. A killed node stays down until [`start_node`](Self::start_node).
    pub async fn start_without_launcher(nodes: usize, extra: &str) -> Cluster {
        Self::start_sharded(1, &vec![1; nodes], extra).await
    }

    /// Starts nodes without a launcher, in these replica groups, with several shards.
    pub async fn start_sharded(shards: u32, groups: &[u32], extra: &str) -> Cluster {
        Self::start_at_level(0, shards, groups, extra).await
    }

    /// Like [`start_sharded`](Self::start_sharded), with nodes that behave like a release of this feature level.
    pub async fn start_at_level(level: u32, shards: u32, groups: &[u32], extra: &str) -> Cluster {
        let reserved = Reserved::addresses(groups.len());
        let dir = create_config_dir(&reserved.addresses, shards, groups, extra);
        let mut cluster = Self::start_nodes(reserved.addresses.clone(), BTreeMap::new(), dir, level).await;
        cluster._reserved = Some(reserved);
        cluster
    }

    /// Starts a node in each of these network namespaces, without a launcher.
    pub async fn start_in_namespaces(namespaces: &Namespaces, extra: &str) -> Cluster {
        let addresses = namespaces.addresses();
        let nodes = (1..=addresses.len() as u64).map(NodeId);
        let namespace_pids = nodes.map(|node| (node, namespaces.pid(node))).collect();
        let extra = format!("{extra}\n[security]\ninsecure = true\n");
        let dir = create_config_dir(&addresses, 1, &vec![1; addresses.len()], &extra);
        Self::start_nodes(addresses, namespace_pids, dir, 0).await
    }

    async fn start_nodes(
        addresses: Vec<String>,
        namespace_pids: BTreeMap<NodeId, u32>,
        dir: tempfile::TempDir,
        level: u32,
    ) -> Cluster {
        let started = Instant::now();
        let run_by = RunBy::Test(Mutex::default());
        let served_after = Duration::ZERO;
        let level = AtomicU32::new(level);
        let (certificates, _reserved) = (None, None);
        let mut cluster =
            Cluster { addresses, served_after, dir, run_by, namespace_pids, level, certificates, _reserved };
        for node in cluster.nodes() {
            cluster.start_node(node);
        }
        let client = cluster.client().await.with_deadline(Duration::from_secs(30));
        let served = client.get("any").await;
        assert!(served.is_ok(), "the cluster is not ready: {served:?}\n{}", cluster.log());
        cluster.served_after = started.elapsed();
        cluster
    }

    /// Starts the process of a node. The cluster must have no launcher.
    ///
    /// # Panics
    /// If the node is already running.
    pub fn start_node(&self, node: NodeId) {
        let path = self.dir.path();
        let log = std::fs::OpenOptions::new().create(true).append(true).open(path.join("log"));
        let mut command = match self.namespace_pids.get(&node) {
            None => Command::new(binary()),
            Some(pid) => {
                let mut command = Command::new("nsenter");
                command.args(["-t", &pid.to_string(), "-n", "--"]).arg(binary());
                command
            }
        };
        command.args(["node", "--id", &node.0.to_string(), "--config"]).arg(path.join("cluster.toml"));
        command.arg("--data").arg(path.join("data"));
        match self.level.load(Ordering::Relaxed) {
            0 => {}
            level => {
                command.args(["--level", &level.to_string()]);
            }
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("the log can be opened"));
        let RunBy::Test(children) = &self.run_by else { panic!("the launcher starts the nodes") };
        let child = command.spawn().expect("the binary starts");
        let old = children.lock().expect("not poisoned").insert(node, child);
        assert!(old.is_none(), "{node} is already running");
    }

    /// Restarts all nodes whose processes have exited. Does nothing if the cluster has a launcher.
    pub fn restart_exited_nodes(&self) {
        let RunBy::Test(children) = &self.run_by else { return };
        for node in self.nodes() {
            let mut children = children.lock().expect("not poisoned");
            let has_exited =
                |child: &mut Child| child.try_wait().expect("the process can be polled").is_some();
            if children.get_mut(&node).is_some_and(has_exited) {
                children.remove(&node);
                drop(children);
                self.start_node(node);
            }
        }
    }

    /// Kills a node with SIGKILL and waits until it is gone. The cluster must have no launcher.
    pub fn kill_node(&mut self, node: NodeId) {
        let RunBy::Test(children) = &mut self.run_by else { panic!("the launcher owns the nodes") };
        let children = children.get_mut().expect("not poisoned");
        let mut child = children.remove(&node).expect("the node runs");
        child.kill().expect("the process can be killed");
        child.wait().expect("the process can be reaped");
    }

    /// Sends Ctrl-C to the launcher, and returns its exit code.
    pub fn interrupt(&mut self) -> Option<i32> {
        let RunBy::Launcher(launcher) = &mut self.run_by else { panic!("the cluster has no launcher") };
        assert!(signal(launcher.id(), libc::SIGINT));
        launcher.wait().expect("the process can be reaped").code()
    }

    /// Waits until a node exits by itself, and returns its exit code. The cluster must have no launcher.
    pub async fn ended(&self, node: NodeId) -> Option<i32> {
        let RunBy::Test(children) = &self.run_by else { panic!("the launcher owns the nodes") };
        let exited = async || {
            let mut children = children.lock().expect("not poisoned");
            let child = children.get_mut(&node).expect("the node was started");
            let status = child.try_wait().expect("the process can be polled")?;
            children.remove(&node);
            Some(status.code())
        };
        self.wait_for(&format!("the exit of {node}"), exited).await
    }

    /// Like [`wait::wait_for`], and shows the end of the log after a timeout.
    pub async fn wait_for<T>(&self, what: &str, check: impl AsyncFn() -> Option<T>) -> T {
        wait::wait_for(wait::with_details(what, || tail(&self.log(), 60)), check).await
    }

    /// Waits until the log contains a text. A node may answer a request before it has written the log line about it.
    pub async fn wait_for_log(&self, text: &str) {
        self.wait_for(&format!("{text:?} in the log"), async || self.log().contains(text).then_some(()))
            .await;
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.addresses.len() as u64).map(NodeId)
    }

    /// The options of a client with all permissions.
    pub fn options(&self) -> ClientOptions {
        let mut options = ClientOptions::new(self.addresses.clone());
        if let Some(certificates) = &self.certificates {
            options.transport = certificates.transport(&certificates.node());
        }
        options
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.options()).await.expect("the client starts")
    }

    /// Runs `quorate` with these arguments against this cluster.
    pub fn run(&self, args: &[&str]) -> Outcome {
        run(&mut quorate(&self.addresses, args))
    }

    /// Adds a user with these options of `quorate user add`, and returns its token. The cluster must use TLS.
    pub fn add_user(&self, name: &str, role: &[&str]) -> String {
        let certificates = self.certificates.as_ref().expect("the cluster uses TLS");
        let mut command = quorate(&self.addresses, &["user", "add", name, "--timeout", "60s"]);
        succeed(command.args(role).env("QUORATE_CERTIFICATES", certificates.node())).trim().to_owned()
    }

    /// Replaces a text in the configuration, for the nodes that start from now on.
    pub fn reconfigure(&self, old: &str, new: &str) {
        let path = self.dir.path().join("cluster.toml");
        let text = std::fs::read_to_string(&path).expect("the configuration can be read");
        assert!(text.contains(old), "{old} is not in {text}");
        std::fs::write(path, text.replace(old, new)).expect("the configuration can be written");
    }

    pub fn data_dir(&self, node: NodeId) -> PathBuf {
        self.dir.path().join("data").join(format!("node-{}", node.0))
    }

    /// The log of the launcher and all nodes.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// The process of a node, if it is running. It is found by its command line, because the launcher restarts nodes.
    pub fn pid(&self, node: NodeId) -> Option<i32> {
        let data = self.dir.path().join("data").to_string_lossy().into_owned();
        let id = node.0.to_string();
        for entry in std::fs::read_dir("/proc").ok()?.flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
            let Ok(line) = std::fs::read(entry.path().join("cmdline")) else { continue };
            let words: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
            let is_node = words.get(1).is_some_and(|word| word == "node");
            let is_this = words.windows(2).any(|pair| pair[0] == "--id" && pair[1] == id);
            if is_node && is_this && words.contains(&data.as_str().into()) && is_original(pid, &line) {
                return Some(pid);
            }
        }
        None
    }

    /// Sends a signal to a node's process. Returns false if the node is not running.
    pub fn signal(&self, node: NodeId, signal: i32) -> bool {
        self.pid(node).is_some_and(|pid| crate::signal(pid.unsigned_abs(), signal))
    }

    /// Waits until all replicas of shard 1 have applied the same index, and returns the status of all nodes.
    ///
    /// # Panics
    /// If that takes longer than a minute, or if the replicas differ.
    pub async fn settled(&self, client: &Client) -> Vec<NodeStatus> {
        let client = client.with_deadline(Duration::from_secs(5));
        let last = RefCell::new(Vec::new());
        let details = || format!("{:#?}\n{}", last.borrow(), tail(&self.log(), 60));
        wait::wait_until(wait::with_details("the replicas to settle", details), async || {
            let mut found: Vec<NodeStatus> = Vec::new();
            for node in self.nodes() {
                found.extend(client.status(node).await);
            }
            let applied: Vec<_> = found.iter().map(|s| (s.shards[0].applied, s.shards[0].last)).collect();
            let equal = applied.windows(2).all(|pair| pair[0] == pair[1]);
            last.replace(found);
            applied.len() == self.addresses.len() && equal && applied.iter().all(|(a, l)| a == l)
        })
        .await;
        let last = last.into_inner();
        let hashes: Vec<_> = last.iter().map(|status| &status.shards[0].hash).collect();
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "replicas differ: {last:#?}");
        last
    }

    /// Waits until a node that was started after `since` answers. Its uptime tells it from the previous process.
    pub async fn wait_until_restarted(&self, client: &Client, node: NodeId, since: Instant) {
        let client = client.with_deadline(Duration::from_secs(2));
        let restarted = async || {
            let status = client.status(node).await.ok()?;
            (Duration::from_millis(status.uptime_ms) < since.elapsed()).then_some(())
        };
        self.wait_for(&format!("the restart of {node}"), restarted).await;
    }

    /// Waits until a node has applied all entries that were committed at the time of the call.
    pub async fn wait_until_caught_up(&self, client: &Client, node: NodeId) {
        let client = client.with_deadline(Duration::from_secs(2));
        let mut target = 0;
        for other in self.nodes() {
            target = target.max(client.status(other).await.map_or(0, |status| status.shards[0].commit));
        }
        let caught_up = async || {
            let status = client.status(node).await.ok()?;
            (status.shards[0].applied >= target).then_some(())
        };
        self.wait_for(&format!("{node} to apply {target} entries"), caught_up).await;
    }

    /// Waits until a node leads shard 1, and returns it.
    pub async fn leader(&self, client: &Client) -> NodeId {
        let client = client.with_deadline(Duration::from_secs(2));
        let leader = async || {
            for node in self.nodes() {
                if let Ok(status) = client.status(node).await
                    && status.shards[0].role == "leader"
                {
                    return Some(node);
                }
            }
            None
        };
        self.wait_for("a leader", leader).await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The log is deleted with the directory, and a rare failure may not come again.
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the end of the nodes' log:\n{}", lines[lines.len().saturating_sub(80)..].join("\n"));
        }
        for node in self.nodes() {
            self.signal(node, libc::SIGCONT);
        }
        let children: Vec<&mut Child> = match &mut self.run_by {
            RunBy::Launcher(launcher) => vec![launcher],
            RunBy::Test(children) => children.get_mut().expect("not poisoned").values_mut().collect(),
        };
        for child in children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Certificates made by `quorate cert`. Dropping this deletes them.
pub struct Certificates(tempfile::TempDir);

impl Certificates {
    pub fn create() -> Certificates {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let made = Command::new(binary()).arg("cert").arg(dir.path()).output().expect("the binary runs");
        assert!(made.status.success(), "{made:?}");
        Certificates(dir)
    }

    /// The directory of the certificate authority and its key.
    pub fn authority(&self) -> &Path {
        self.0.path()
    }

    /// The directory with the certificates of a node.
    pub fn node(&self) -> PathBuf {
        self.0.path().join("node")
    }

    pub fn config(&self) -> String {
        format!("[security]\ncertificates = {:?}\n", self.node())
    }

    /// The transport of a client that uses the certificates in this directory or file.
    pub fn transport(&self, certificates: &Path) -> Arc<dyn Transport> {
        security::client_transport(TcpTransport::shared(), certificates).expect("the certificates are valid")
    }
}

/// Returns the last lines of a text.
pub fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Returns the command `quorate` with these arguments, for the cluster at these addresses. Without addresses, it looks
/// for a cluster at the default ones.
pub fn quorate(endpoints: &[String], args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(args).env("QUORATE_ENDPOINTS", endpoints.join(","));
    command.env_remove("QUORATE_NODE").env_remove("QUORATE_LOG");
    command
}

/// Runs a program, and returns its exit code, standard output and standard error.
pub fn run(command: &mut Command) -> Outcome {
    decode(command.output().expect("the program starts"))
}

/// Runs a program that must succeed, and returns its standard output.
#[track_caller]
pub fn succeed(command: &mut Command) -> String {
    let (code, stdout, stderr) = run(command);
    assert_eq!(code, Some(0), "{command:?}\n{stdout}{stderr}");
    stdout
}

/// Like [`run`], with a pipe that contains `input` as the standard input.
pub fn feed(command: &mut Command, input: &[u8]) -> Outcome {
    decode(feed_raw(command, input))
}

/// Like [`feed`], for a program whose output may not be text.
pub fn feed_raw(command: &mut Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    child.stdin.take().expect("stdin is piped").write_all(input).expect("the program reads its input");
    child.wait_with_output().expect("the program ends")
}

fn decode(Output { status, stdout, stderr }: Output) -> Outcome {
    let text = |bytes| String::from_utf8(bytes).expect("its output is UTF-8");
    (status.code(), text(stdout), text(stderr))
}

/// Sends a signal to a process. Returns false if there is no such process.
///
/// After SIGSTOP, waits until the process has stopped. Its threads keep running until the kernel schedules the thread
/// that handles the signal, which on a busy machine leaves time to answer a request.
pub fn signal(pid: u32, signal: i32) -> bool {
    let pid = i32::try_from(pid).expect("a process ID");
    // SAFETY: kill takes plain numbers.
    let is_sent = unsafe { libc::kill(pid, signal) == 0 };
    if is_sent && signal == libc::SIGSTOP {
        wait::block_until(format!("process {pid} to stop"), || !has_running_thread(pid));
    }
    is_sent
}

/// Whether a process has not inherited this command line. The process of a task has that of its node until it calls
/// `exec`, and comes first in `/proc` after the process IDs have wrapped around.
fn is_original(pid: i32, command_line: &[u8]) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/status")) else { return false };
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap_or_default().trim();
    !std::fs::read(format!("/proc/{parent}/cmdline")).is_ok_and(|line| line == command_line)
}

/// Whether a process has a thread that has neither stopped nor exited.
fn has_running_thread(pid: i32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats
        .any(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['T', 't', 'Z', 'X'])))
}

/// Creates a directory with the configuration of a cluster. `groups` has the replica group of each node.
fn create_config_dir(addresses: &[String], shards: u32, groups: &[u32], extra: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let text = config_text(addresses, shards, groups, extra);
    std::fs::write(dir.path().join("cluster.toml"), text).expect("the configuration can be written");
    dir
}

/// The id of all clusters of this test program. It is unique, because test programs that run in parallel may get the
/// same port: with equal ids, a client could talk to the other program's cluster unnoticed.
pub fn cluster_id() -> String {
    format!("test-{}", std::process::id())
}

fn config_text(addresses: &[String], shards: u32, groups: &[u32], extra: &str) -> String {
    let mut text = format!("[cluster]\nid = \"{}\"\nshards = {shards}\n", cluster_id());
    for (id, (address, group)) in (1..).zip(addresses.iter().zip(groups)) {
        text.push_str(&format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\ngroup = {group}\n"));
    }
    text.push_str(extra);
    // A node fills three segments with zeros at its first start, which slows down all tests that share the disk.
    if !extra.contains("[storage]") && !extra.contains("max_disk_bytes") {
        text.push_str(SMALL_SEGMENTS);
    }
    if extra.contains("election_timeout_ms") {
        text
    } else if extra.contains("[raft]\n") {
        text.replace("[raft]\n", STEADY_LEADER)
    } else {
        text + STEADY_LEADER
    }
}

/// Free addresses that stay reserved until this is dropped.
///
/// While a node is down, another test program could be given its port. A socket that is bound but does not listen
/// prevents that. The node can still listen, because both sockets set `SO_REUSEADDR`.
pub struct Reserved {
    pub addresses: Vec<String>,
    _sockets: Vec<TcpSocket>,
}

impl Reserved {
    pub fn addresses(count: usize) -> Reserved {
        let sockets: Vec<_> = (0..count).map(|_| bound_socket()).collect();
        let address = |socket: &TcpSocket| socket.local_addr().expect("a bound address").to_string();
        Reserved { addresses: sockets.iter().map(address).collect(), _sockets: sockets }
    }
}

fn bound_socket() -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("SO_REUSEADDR is supported");
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    socket
}

/// The path of a file in the repository.
pub fn project_file(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in tests/common").join(name)
}
