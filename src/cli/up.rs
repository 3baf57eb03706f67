//! up: runs a whole cluster on this machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::{Fuse, FusedFuture, FutureExt};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::cluster::{NODE_STORE_VARIABLE, Target, probe};
use super::migrate;
use super::node::load;
use super::output;
use super::signals::{Signals, watch};
use super::text::{parse_duration, shell_word};
use crate::client::environment;
use crate::launcher::follower::{self, Unsaved};
use crate::launcher::{Console, Launcher, Notice, Order, Outcome, Settings, check_addresses};
use crate::logic::access::Token;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::kv::op::Range;
use crate::node::config::{Config, WARNED_VARIABLE};
use crate::node::etcd;
use crate::node::exit::{self, Failure};
use crate::node::platform::environment::NodeFiles;
use crate::node::platform::identity::RealFiles;
use crate::node::process::logging::{FLUSH_TIMEOUT, colours};

/// How long the announcement waits for the system shard, after all other shards have answered.
const SYSTEM_SHARD_WAIT: Duration = Duration::from_secs(10);

/// Run a cluster on this machine, with one process per node.
///
/// When the cluster is ready, prints how to use it. Runs until Ctrl-C or SIGTERM. The logs of the nodes go to standard
/// error, prefixed with the name of the node.
///
/// A node that fails is restarted. A node with damaged data stays down until it is repaired and this process gets
/// SIGUSR1; the other nodes keep running.
///
/// With --archive, it also runs `quorate backup --follow`, and restarts that if it fails. The follower stops before the
/// nodes, so the archive has every change from before Ctrl-C. If it has not, the exit code is 3.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate up                               three nodes, data in ./quorate-data
  quorate up --data /tmp/playground
  quorate up --config config/single.toml   one node
  quorate up --etcd                        also serve clients of etcd, such as etcdctl
  quorate up --archive backups/            also save every change
  quorate up --json                        print a line of JSON when the cluster is ready, for scripts

The configuration is read once, so it can come from a pipe: --config /dev/stdin.

Ctrl-C stops the nodes gracefully, and a second Ctrl-C kills them. The data is kept.
SIGUSR1 starts the nodes that are down.")]
pub(super) struct Args {
    /// Configuration of the cluster [default: three nodes at 127.0.0.1:7101 to 7103]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Keep the data in DIR/node-1, DIR/node-2, and so on, instead of the configured directories
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Serve etcd's API [default addresses: 127.0.0.1:2379, :22379 and :32379]
    #[arg(long)]
    etcd: bool,
    /// Give every account of this machine full access without credentials; needed on macOS
    #[arg(long)]
    insecure: bool,
    /// Save every change to an archive in this directory or bucket
    #[arg(long, value_name = "DIR")]
    archive: Option<PathBuf>,
    /// Delete from the archive what only times before this period need (12h, 7d) [default: keep everything]
    #[arg(long, value_name = "TIME", requires = "archive", value_parser = parse_duration)]
    keep_for: Option<Duration>,
    /// Print one line of JSON when the cluster is ready
    #[arg(long)]
    pub(super) json: bool,
}

struct Up {
    config: Config,
    args: Args,
    console: Console,
    program: PathBuf,
    orders: mpsc::Sender<Order>,
    /// Sends orders to the supervisor of the archive's follower, while that runs.
    follower: Option<mpsc::Sender<Order>>,
    started: Instant,
    /// The process ID of each running node.
    processes: BTreeMap<NodeId, u32>,
    stopping: bool,
    failure: Option<Failure>,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let started = Instant::now();
        let (mut config, text) = load(self.config.as_deref(), self.data.as_deref())?;
        if self.etcd {
            config.enable_etcd();
        }
        config.cluster.nodes.iter().try_for_each(|node| etcd::check(&config, node.id))?;
        check_addresses(&config)?;
        migrate::if_needed(&config)?;
        let program = std::env::current_exe()
            .map_err(|error| Failure::internal(format!("cannot find the path of this program: {error}")))?;
        let stderr = std::io::stderr();
        let colour = colours(&stderr);
        let console = Console::start(stderr, colour).map_err(exit::no_thread)?;
        config.warnings.iter().for_each(|warning| console.say(&format!("warning: configuration: {warning}")));
        let (orders, inbox) = mpsc::channel(4);
        let (notify, notices) = mpsc::unbounded_channel();
        let nodes: Vec<NodeId> = config.cluster.nodes.iter().map(|node| node.id).collect();
        let args = self.clone();
        let of_nodes = program.clone();
        let command = move |node| args.node_command(&of_nodes, node);
        let launcher =
            Launcher::new(&nodes, command, Settings::from(&config.launcher), console.clone(), notify)
                .input(text.unwrap_or_default());
        let last = console.clone();
        let up = Up {
            config,
            args: self,
            console,
            program,
            orders,
            follower: None,
            started,
            processes: BTreeMap::new(),
            stopping: false,
            failure: None,
        };
        // A single thread runs everything, because the kernel kills the nodes when the thread that started them ends.
        let result = actix::System::new().block_on(up.run(launcher.run(inbox), notices));
        // This process must end even if nobody reads its standard error.
        last.flush(FLUSH_TIMEOUT);
        result
    }

    /// Returns the command that starts a node, which is this program. A node gets the text of the configuration on its
    /// standard input, not the path: the file may be a pipe, which can be read once, or may change while the cluster
    /// runs.
    fn node_command(&self, program: &Path, node: NodeId) -> Command {
        let mut command = Command::new(program);
        command.arg("node").arg("--id").arg(node.0.to_string()).env(WARNED_VARIABLE, "1");
        if self.config.is_some() {
            command.args(["--config", "/dev/stdin"]);
        } else if std::io::IsTerminal::is_terminal(&std::io::stderr())
            && std::env::var_os("QUORATE_LOG").is_none()
        {
            // Otherwise the lines of three starting nodes bury the banner.
            command.env("QUORATE_LOG", "warn");
        }
        if let Some(path) = &self.data {
            command.arg("--data").arg(path);
        }
        command.args(self.etcd.then_some("--etcd"));
        command.args(self.insecure.then_some("--insecure"));
        command
    }

    /// Returns the command that starts the archive's follower. The follower connects to these nodes with a node's
    /// rights, whichever cluster and user the environment names.
    fn follower_command(&self, program: &Path, config: &Config, archive: &Path) -> Command {
        let target = Target::of(config);
        let mut command = Command::new(program);
        command.args(["backup", "--follow", "--endpoints", &target.endpoints.join(",")]);
        for name in environment::LOGIN_VARIABLES.into_iter().chain([environment::CERTIFICATES_VARIABLE]) {
            command.env_remove(name);
        }
        command.env(NODE_STORE_VARIABLE, store_of_a_node(config).to_string());
        if let Some(certificates) = &target.certificates {
            command.arg("--certificates").arg(certificates);
        }
        command.args(self.keep_for.map(|period| format!("--keep-for={}ms", period.as_millis())));
        command.arg("--").arg(archive);
        command
    }
}

impl Up {
    async fn run(
        mut self,
        launch: impl Future<Output = Outcome>,
        mut notices: mpsc::UnboundedReceiver<Notice>,
    ) -> Result<u8, Failure> {
        let mut signals = Signals::listen()?;
        let mut retry = watch(SignalKind::user_defined1())?;
        tokio::pin!(launch);
        let mut ready = Box::pin(wait_until_ready(&self.config, self.console.clone()));
        let mut waiting = true;
        let mut follower = Box::pin(Fuse::terminated());
        loop {
            tokio::select! {
                biased;
                Some(notice) = notices.recv() => self.handle_notice(&notice),
                () = signals.any() => self.handle_signal(),
                _ = retry.recv() => {
                    self.console.say("starting the nodes that are down");
                    self.order(Order::Retry);
                    self.order_follower(Order::Retry);
                }
                result = &mut follower, if !follower.is_terminated() => self.handle_end_of_follower(result),
                outcome = &mut launch => {
                    while let Ok(notice) = notices.try_recv() {
                        self.handle_notice(&notice);
                    }
                    return self.end(&outcome);
                }
                result = &mut ready, if waiting => {
                    if result.is_err() && self.is_starting().await {
                        ready.set(wait_until_ready(&self.config, self.console.clone()));
                    } else {
                        waiting = false;
                        if result.is_ok() && !self.stopping && let Some(archive) = self.args.archive.clone() {
                            follower.set(self.start_follower(archive).fuse());
                        }
                        self.announce(result);
                    }
                }
            }
        }
    }

    fn handle_notice(&mut self, notice: &Notice) {
        match notice {
            Notice::Started { node, pid, .. } => self.processes.insert(*node, *pid),
            Notice::Failed { node, .. } | Notice::LeftDown { node, .. } | Notice::Stopped { node, .. } => {
                self.processes.remove(node)
            }
            Notice::Overdue { .. } => None,
        };
        self.console.say(&notice.to_string());
        if let Notice::LeftDown { node, .. } = notice
            && !self.processes.is_empty()
        {
            let me = std::process::id();
            self.console.say(&format!("after the repair, start {node} with `kill -USR1 {me}`"));
        }
    }

    fn handle_signal(&mut self) {
        if std::mem::replace(&mut self.stopping, true) {
            self.order_follower(Order::Kill);
            return self.order(Order::Kill);
        }
        if self.follower.is_some() {
            self.console
                .say("saving the last changes to the archive; press Ctrl-C again to kill all processes");
            return self.order_follower(Order::Stop);
        }
        self.stop_nodes();
    }

    fn stop_nodes(&mut self) {
        self.stopping = true;
        self.console.say("stopping all nodes; press Ctrl-C again to kill them");
        self.order(Order::Stop);
    }

    fn start_follower(&mut self, archive: PathBuf) -> impl Future<Output = Result<(), Unsaved>> + use<> {
        let (orders, inbox) = mpsc::channel(4);
        self.follower = Some(orders);
        let (args, program, config) = (self.args.clone(), self.program.clone(), self.config.clone());
        let command = move || args.follower_command(&program, &config, &archive);
        follower::run(command, Settings::from(&self.config.launcher), self.console.clone(), inbox)
    }

    fn order_follower(&self, order: Order) {
        // This fails only if the follower has not taken the earlier orders yet.
        let _ = self.follower.as_ref().map(|orders| orders.try_send(order));
    }

    /// Handles the end of the follower, which ends only when told to or if it cannot start. The nodes stop after it.
    fn handle_end_of_follower(&mut self, result: Result<(), Unsaved>) {
        self.follower = None;
        self.failure = result.err().map(|unsaved| match unsaved {
            Unsaved::Rejected(ending) => Failure::usage(format!(
                "the follower of the archive cannot start; correct --archive or --keep-for. Its last output: {}",
                ending.last_stderr_line.unwrap_or_default()
            )),
            Unsaved::Failed(ending) => Failure::unavailable(format!(
                "the archive may lack the last changes, because its follower {ending}; the nodes have them, and the \
                 next `quorate up` with --archive saves them"
            )),
        });
        self.stop_nodes();
    }

    fn order(&self, order: Order) {
        // This fails only if the launcher has already ended.
        let _ = self.orders.try_send(order);
    }

    /// Whether a running node does not accept connections yet. Loading a large store can take minutes, and the node
    /// logs its progress.
    async fn is_starting(&self) -> bool {
        for node in self.processes.keys() {
            let Some(node) = self.config.cluster_node(*node) else { continue };
            let connection = TcpStream::connect(&node.address);
            if !matches!(timeout(Duration::from_secs(1), connection).await, Ok(Ok(_))) {
                return true;
            }
        }
        false
    }

    fn announce(&mut self, result: Result<(), Failure>) {
        if self.stopping {
            return;
        }
        match result {
            Ok(()) => self.print_ready(),
            Err(failure) => {
                let message = format!(
                    "the cluster is not ready after {} s: {}; see the logs of the nodes above",
                    self.config.launcher.ready_timeout_s, failure.message
                );
                self.failure = Some(Failure::unavailable(message));
                self.order(Order::Stop);
            }
        }
    }

    /// Prints how to use the cluster, on a separate thread, so that the launcher never waits for a reader.
    fn print_ready(&self) {
        let json = self.args.json;
        let console = self.console.clone();
        let (text, value) = self.describe();
        let print = move || {
            if let Err(failure) = output::print(json, text, &value) {
                console.say(&format!("the cluster is ready; {failure}"));
            }
        };
        if std::thread::Builder::new().name("ready".into()).spawn(print).is_err() {
            self.console
                .say("the cluster is ready, but its description cannot be printed: cannot start a thread");
        }
    }

    fn end(self, outcome: &Outcome) -> Result<u8, Failure> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        if outcome.left_down.is_empty() {
            return Ok(exit::OK);
        }
        let down: Vec<String> = outcome.left_down.iter().map(ToString::to_string).collect();
        let message = format!("{} failed and stayed down; see the log above", down.join(", "));
        Err(Failure::new(exit::REFUSED, message))
    }

    /// Returns the URL of the web page. Every node serves it; this is that of the first node.
    fn web_address(&self) -> Option<String> {
        let address = self.config.http_address(self.config.cluster.nodes.first()?.id)?;
        let scheme = if self.config.security.certificates.as_os_str().is_empty() { "http" } else { "https" };
        Some(format!("{scheme}://{address}"))
    }

    /// Describes the cluster and how to use it, as text and as JSON.
    fn describe(&self) -> (String, Value) {
        let cluster = &self.config.cluster;
        let target = Target::of(&self.config);
        let web = self.web_address();
        let endpoints = target.endpoints.join(",");
        let seconds = self.started.elapsed().as_secs_f64();
        let mut text = format!("Cluster {:?} is ready after {seconds:.1} s:\n", cluster.id);
        let mut nodes = Vec::new();
        for node in &cluster.nodes {
            let pid = self.processes.get(&node.id);
            let dir = self.config.data_dir(node.id);
            let process = pid.map_or("not running".into(), |pid| format!("process {pid}"));
            text += &format!("  {}  {}  {process}  {}\n", node.id, node.address, dir.display());
            nodes.push(json!({"id": node.id, "address": node.address, "data_dir": dir, "pid": pid}));
        }
        if let Some(address) = &web {
            text += &format!("Web page: {address}\n");
        }
        let urls_of = |name: &str| {
            let url = |node: NodeId| {
                let port = self.config.etcd_ports(node).find(|port| port.name == name)?;
                let (address, entrance) = self.config.entrances(node, &port).swap_remove(0);
                Some(format!("{}://{address}", if entrance.has_tls { "https" } else { "http" }))
            };
            cluster.nodes.iter().filter_map(|node| url(node.id)).collect::<Vec<_>>().join(",")
        };
        let etcd = urls_of(&self.config.etcd.name);
        if !etcd.is_empty() {
            text += &format!("For clients of etcd: {etcd}\n");
        }
        let mut further = json!({});
        for port in &self.config.etcd.ports {
            let urls = urls_of(&port.name);
            text += &format!("For clients of etcd, port {}: {urls}\n", port.name);
            further[&port.name] = urls.into();
        }
        if let Some(archive) = &self.args.archive {
            text += &format!("Archive: {}\n", shell_word(&archive.to_string_lossy()));
        }
        text += "From another terminal:\n";
        // Commands use the addresses of the built-in configuration by default.
        if !target.endpoints.starts_with(&Target::of(&Config::local()).endpoints) {
            text += &format!("  export QUORATE_ENDPOINTS={endpoints}\n");
        }
        text += "  quorate put greeting hello\n  quorate get greeting\n  quorate status\n";
        let source =
            self.args.config.as_deref().map_or("built in".into(), |path: &Path| path.display().to_string());
        text += &format!("Configuration: {source}. Ctrl-C stops all nodes and keeps their data.");
        let mut value = json!({
            "ready": true, "cluster": cluster.id, "endpoints": endpoints, "seconds": seconds, "nodes": nodes,
            "web": web,
        });
        if !etcd.is_empty() {
            value["etcd"] = etcd.into();
        }
        if !self.config.etcd.ports.is_empty() {
            value["etcd_ports"] = further;
        }
        if let Some(archive) = &self.args.archive {
            value["archive"] = json!(archive.to_string_lossy());
        }
        (text, value)
    }
}

/// Returns the ID of a node's data directory, or 0. Authentication may be enabled, so the launcher uses this ID to
/// connect with a node's rights.
fn store_of_a_node(config: &Config) -> u64 {
    // The nodes report a damaged file themselves.
    let store_of =
        |node: NodeId| Some(RealFiles(config.data_dir(node)).read_map().ok()??.nodes.get(&node)?.store);
    config.cluster.nodes.iter().find_map(|node| store_of(node.id).filter(|store| *store != 0)).unwrap_or(0)
}

/// Waits until every shard answers a linearizable read, which requires a leader and a majority.
fn wait_until_ready(config: &Config, console: Console) -> impl Future<Output = Result<(), Failure>> + use<> {
    let timeout = Duration::from_secs(config.launcher.ready_timeout_s);
    let target =
        Target { token: Token::default().within_node(store_of_a_node(config)), ..Target::of(config) };
    async move {
        let client = target.client(timeout, true).await?;
        // A shard that is closed for a restore still serves the keys of the cluster itself.
        let wait_for_leader = |shard| probe(&client, shard, Range::prefix(RESERVED_KEYS));
        // The cluster knows the number of shards better than the configuration, once it has been created.
        wait_for_leader(ShardId(1)).await?;
        let sharding = client.sharding().await?;
        for shard in sharding.all().skip(1) {
            wait_for_leader(shard).await?;
        }
        // Keys are served without the system shard, so its outage must not stop the cluster.
        let patient = client.with_deadline(SYSTEM_SHARD_WAIT);
        if !sharding.is_single()
            && let Err(failure) = probe(&patient, ShardId::SYSTEM, Range::prefix(RESERVED_KEYS)).await
        {
            console.say(&format!("the system shard does not answer; see `quorate status`: {failure}"));
        }
        Ok(())
    }
}
