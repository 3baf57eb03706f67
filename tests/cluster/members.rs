//! Tests of nodes that join, leave, are replaced and killed while clients write, with the documented commands. Every
//! write must take effect once, the replicas must end up on the right nodes, and removed nodes must delete their data.
//!
//! For a longer run:
//! `QUORATE_FAULT_SECONDS=600 cargo test --test cluster come_and_go -- --nocapture`

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::recorder::Recorder;
use common::skip::skip_without;
use common::wait::{wait_for, wait_until, with_details};
use common::writers::Writers;
use common::{Cluster, Reserved, binary, tail};
use quorate::internal::messages::admin::NodeStatus;
use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions};

use super::random_faults::{self, Run};

/// The exit code of a node that was removed from its cluster.
const EXIT_REMOVED: i32 = 66;
const EXIT_OUTDATED: i32 = 67;
/// The time limit for each change of the members.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Compacts the log often, so that new nodes start from a snapshot.
const CONFIG: &str = "[storage]\nsegment_bytes = 4194304\nsnapshot_after_log_bytes = 1048576\n";

/// A machine that can join the cluster as a node.
pub struct Machine {
    reserved: Reserved,
    dir: PathBuf,
    log: PathBuf,
    /// The node that it replaces when it joins.
    replaces: Option<NodeId>,
    node: Option<Child>,
}

impl Machine {
    pub fn new(cluster: &Cluster, name: &str, replaces: Option<NodeId>) -> Machine {
        let root = cluster.data_dir(NodeId(1)).parent().expect("the path has a parent").to_path_buf();
        let (dir, log) = (root.join(name), root.join(format!("{name}.log")));
        Machine { reserved: Reserved::addresses(1), dir, log, replaces, node: None }
    }

    fn address(&self) -> &str {
        &self.reserved.addresses[0]
    }

    /// Runs `quorate node --join`. It can be repeated after the node has joined.
    fn start(&mut self, endpoints: &str) {
        self.start_with(endpoints, &[]);
    }

    pub fn start_with(&mut self, endpoints: &str, flags: &[&str]) {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&self.log).expect("a log");
        let mut command = Command::new(binary());
        command.args(["node", "--join", endpoints, "--address", self.address(), "--data"]).arg(&self.dir);
        command.args(flags);
        if let Some(node) = self.replaces {
            command.args(["--replace", &node.0.to_string()]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.node = Some(command.spawn().expect("the binary starts"));
    }

    fn kill(&mut self) {
        if let Some(mut node) = self.node.take() {
            node.kill().expect("the process can be killed");
            node.wait().expect("the process can be reaped");
        }
    }

    /// Waits until the node exits by itself, and returns its exit code.
    async fn wait_for_exit(&mut self) -> Option<i32> {
        let node = self.node.as_mut().expect("the node was started");
        let log = || tail(&std::fs::read_to_string(&self.log).unwrap_or_default(), 40);
        let exited = async || node.try_wait().expect("the process can be polled");
        wait_for(with_details("the node to exit", log), exited).await.code()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a `quorate` command. Returns its standard output, or its standard error if it fails.
pub fn quorate(endpoints: &str, args: &[&str]) -> Result<String, String> {
    let (code, stdout, stderr) =
        common::run(Command::new(binary()).args(args).env("QUORATE_ENDPOINTS", endpoints));
    if code == Some(0) { Ok(stdout) } else { Err(stderr) }
}

/// Waits until a node with this address is a member, and returns its ID.
async fn wait_for_member(client: &Client, address: &str) -> NodeId {
    wait_for(format!("{address} to join"), async || {
        let map = client.cluster().await.ok()?;
        map.members().find(|(_, member)| member.address == address).map(|(node, _)| node)
    })
    .await
}

/// Waits until exactly these nodes have replicas of the shard, and all are equal.
async fn wait_until_settled(client: &Client, nodes: &[NodeId]) {
    let client = client.with_deadline(Duration::from_secs(2));
    let last = RefCell::new(Vec::new());
    let what =
        with_details(format!("the replicas of {nodes:?} to settle"), || format!("{:#?}", last.borrow()));
    wait_until(what, async || {
        let mut found: Vec<NodeStatus> = Vec::new();
        for node in nodes {
            found.extend(client.status(*node).await);
        }
        let is_current = |status: &NodeStatus| {
            status.shards.first().is_some_and(|shard| shard.applied == shard.last && !shard.hash.is_empty())
        };
        let leads = |status: &NodeStatus| {
            let shard = &status.shards[0];
            shard.role == "leader" && !shard.is_changing && shard.members == nodes
        };
        if found.len() == nodes.len() && found.iter().all(is_current) && found.iter().any(leads) {
            let states: Vec<_> = found.iter().map(|s| (s.shards[0].applied, &s.shards[0].hash)).collect();
            if states.windows(2).all(|pair| pair[0].0 == pair[1].0) {
                assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "replicas differ: {found:#?}");
                return true;
            }
        }
        last.replace(found);
        false
    })
    .await;
}

fn assert_has_no_data(dir: &Path) {
    let files = std::fs::read_dir(dir).expect("the directory is there").flatten();
    let mut names: Vec<String> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| name != "joining");
    names.sort();
    assert_eq!(names, ["identity.toml", "lock", "removed"], "{}", dir.display());
}

#[tokio::test]
async fn all_nodes_are_replaced_while_clients_write() {
    let cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let writers = Writers::start(&cluster, 4, Duration::ZERO).await;
    let client = cluster.client().await;
    let mut endpoints = cluster.addresses.join(",");
    let mut machines = Vec::new();
    let mut replicas: Vec<NodeId> = cluster.nodes().collect();
    for old in cluster.nodes() {
        let mut machine = Machine::new(&cluster, &format!("new-{old}"), None);
        machine.start(&endpoints);
        let new = wait_for_member(&client, machine.address()).await;
        let (old_id, new_id) = (old.0.to_string(), new.0.to_string());
        let replace = ["group", "replace", "1", "--node", &old_id, "--with", &new_id, "--wait"];
        for _ in 0..2 {
            quorate(&endpoints, &replace).expect("the command can be repeated");
        }
        endpoints = format!("{},{endpoints}", machine.address());
        quorate(&endpoints, &["node", "remove", &old_id]).expect("the node has no replicas");
        assert_eq!(cluster.ended(old).await, Some(EXIT_REMOVED), "{}", tail(&cluster.log(), 40));
        assert_has_no_data(&cluster.data_dir(old));
        replicas.retain(|node| *node != old);
        replicas.push(new);
        machines.push(machine);
        writers.wait_for_writes_since(Instant::now()).await;
    }
    let reader = ClientOptions::new(machines.iter().map(|machine| machine.address().to_owned()));
    writers.finish_with(&cluster, Client::connect(reader).await.expect("the client starts")).await;
    wait_until_settled(&client, &replicas).await;
    let nodes = quorate(&endpoints, &["node", "list"]).expect("the new nodes answer");
    assert_eq!(nodes.lines().count(), 4, "{nodes}");
}

#[tokio::test]
async fn a_node_that_lost_its_disk_rejoins_with_one_command() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let writers = Writers::start(&cluster, 4, Duration::ZERO).await;
    let client = cluster.client().await;
    cluster.kill_node(NodeId(3));
    std::fs::remove_dir_all(cluster.data_dir(NodeId(3))).expect("the data can be deleted");
    let mut machine = Machine::new(&cluster, "again", Some(NodeId(3)));
    // It is the same machine, so it has the same address.
    machine.reserved.addresses = vec![cluster.addresses[2].clone()];
    machine.start(&cluster.addresses[..2].join(","));
    writers.wait_for_writes_since(Instant::now()).await;
    let new_id =
        async || Some(wait_for_member(&client, machine.address()).await).filter(|id| *id != NodeId(3));
    let new = wait_for("the machine to get a new ID", new_id).await;
    writers.finish(&cluster).await;
    wait_until_settled(&client, &[NodeId(1), NodeId(2), new]).await;
}

/// The first command waits for a node that does not answer. The second one moves the replica to a node that the first
/// one does not know.
#[tokio::test]
async fn a_command_stops_waiting_for_replicas_that_another_one_has_moved_on() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let (client, endpoints) = (cluster.client().await, cluster.addresses.join(","));
    let mut machines = ["second", "third"].map(|name| Machine::new(&cluster, name, None));
    machines[0].start(&endpoints);
    let second = wait_for_member(&client, machines[0].address()).await;
    machines[0].kill();
    let mut waiting = tokio::process::Command::new(binary());
    waiting.args(["group", "replace", "1", "--node", "1", "--with", &second.0.to_string(), "--wait"]);
    let waiting = waiting.env("QUORATE_ENDPOINTS", &endpoints).kill_on_drop(true).spawn();
    let mut waiting = waiting.expect("the binary runs");
    let has_begun = async || client.cluster().await.expect("the node answers").groups_of(second).count() > 0;
    wait_until("the command to begin", has_begun).await;
    machines[1].start(&endpoints);
    let third = wait_for_member(&client, machines[1].address()).await;
    let (second, third) = (second.0.to_string(), third.0.to_string());
    let replace = ["group", "replace", "1", "--node", &second, "--with", &third, "--wait"];
    quorate(&endpoints, &replace).expect("the third node answers");
    let ended = tokio::time::timeout(TIMEOUT, waiting.wait()).await.expect("the first command ends, too");
    assert!(ended.expect("it can be reaped").success());
}

/// Returns the state of a node in `quorate node list`; `None` if it is not listed.
fn listed_state(endpoints: &str, node: NodeId) -> Option<String> {
    let list = quorate(endpoints, &["node", "list"]).expect("a node answers");
    let row = list.lines().find(|line| line.starts_with(&format!("{node} ")))?;
    row.split_whitespace().nth(2).map(str::to_owned)
}

async fn wait_for_state(endpoints: &str, node: NodeId, state: Option<&str>) {
    let status = || format!("{:?}", quorate(endpoints, &["status"]));
    let what = with_details(format!("{node} to be {state:?}"), status);
    wait_until(what, async || listed_state(endpoints, node).as_deref() == state).await;
}

#[tokio::test]
async fn the_leader_is_replaced_and_switched_off_while_another_node_is_down() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let writers = Writers::start(&cluster, 2, Duration::from_millis(5)).await;
    let endpoints = cluster.addresses[..2].join(",");
    retry_command(&endpoints, &["leader", "transfer", "--to", "3"]).await;
    // The leader may not have noticed yet that n2 is paused.
    assert!(cluster.signal(NodeId(2), libc::SIGSTOP));
    let transfer = ["leader", "transfer", "--to", "2", "--timeout", "2s"];
    quorate(&cluster.addresses[0], &transfer).expect_err("n2 cannot take over");
    cluster.kill_node(NodeId(2));
    let mut machine = Machine::new(&cluster, "new", Some(NodeId(3)));
    machine.start(&cluster.addresses[0]);
    wait_for_member(&cluster.client().await, machine.address()).await;
    let put = ["put", "k", "v", "--timeout", "30s"];
    quorate(&endpoints, &put).expect("a client that knows only n1 and n2 is served");
    wait_for_state(&endpoints, NodeId(3), None).await;
    cluster.kill_node(NodeId(3));
    quorate(&endpoints, &put).expect("n1 and n4 are a majority");
    writers.finish(&cluster).await;
}

#[tokio::test]
async fn a_node_is_not_given_up_for_one_that_is_down() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let writers = Writers::start(&cluster, 2, Duration::from_millis(5)).await;
    let (client, endpoints) = (cluster.client().await, cluster.addresses.join(","));
    let refusal = |args: &[&str]| {
        let (code, _, stderr) = common::run(&mut common::quorate(std::slice::from_ref(&endpoints), args));
        assert_eq!(code, Some(1), "{args:?}: {stderr}");
        stderr
    };
    let mut spare = Machine::new(&cluster, "spare", None);
    spare.start(&endpoints);
    let new = wait_for_member(&client, spare.address()).await;
    wait_for_state(&endpoints, new, Some("up")).await;
    spare.kill();
    wait_for_state(&endpoints, new, Some("down")).await;
    let refused = refusal(&["node", "drain", "3"]);
    assert!(refused.contains("n4 could take the replicas of n3, but does not answer"), "{refused}");
    assert!(refusal(&["node", "remove", "3"]).contains("n3 still has replicas"));

    // An operator who names the node may start it later.
    quorate(&endpoints, &["group", "replace", "1", "--node", "3", "--with", "4"]).expect("the change waits");
    let refused = refusal(&["node", "remove", "3", "--timeout", "3s"]);
    assert!(refused.contains("n3 has not left s1 yet"), "{refused}");
    wait_for_state(&endpoints, NodeId(3), Some("leaving")).await;
    spare.start(&endpoints);
    quorate(&endpoints, &["node", "remove", "3", "--wait", "--timeout", "30s"]).expect("n4 takes over");
    cluster.kill_node(NodeId(3));
    cluster.kill_node(NodeId(1));
    writers.wait_for_writes_since(Instant::now()).await;
    writers.finish(&cluster).await;
    assert!(refusal(&["leader", "transfer", "--to", "1"]).contains("n1 does not answer"));

    let mut stray = Machine::new(&cluster, "stray", Some(NodeId(42)));
    stray.start(&cluster.addresses[1]);
    assert_eq!(stray.wait_for_exit().await, Some(2), "{}", stray.log());
    assert!(stray.log().contains("the cluster has no node n42"), "{}", stray.log());
}

#[tokio::test]
async fn drains_rotate_through_one_spare() {
    let cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let (client, endpoints) = (cluster.client().await, cluster.addresses.join(","));
    let mut spare = Machine::new(&cluster, "spare", None);
    spare.start(&endpoints);
    let new = wait_for_member(&client, spare.address()).await;
    wait_for_state(&endpoints, new, Some("up")).await;
    for (node, needed) in [("3", "n1, n2, n4"), ("2", "n1, n3, n4"), ("4", "n1, n2, n3")] {
        let arguments = ["node", "drain", node, "--wait", "--timeout", "60s"];
        let (code, stdout, stderr) = common::run(&mut common::quorate(&cluster.addresses, &arguments));
        assert!(code == Some(0) && stdout.contains(&format!("keep {needed} running")), "{stdout}{stderr}");
    }
}

/// A cluster whose nodes are replaced.
struct ChangingCluster {
    cluster: Cluster,
    /// The machines of the nodes that joined later.
    machines: BTreeMap<NodeId, Machine>,
    replicas: Vec<NodeId>,
    joined: u64,
}

impl ChangingCluster {
    fn endpoints(&self) -> String {
        let address = |node: &NodeId| match self.machines.get(node) {
            Some(machine) => machine.address(),
            None => &*self.cluster.addresses[node.0 as usize - 1],
        };
        self.replicas.iter().map(address).collect::<Vec<_>>().join(",")
    }

    fn kill(&mut self, node: NodeId) {
        match self.machines.get_mut(&node) {
            Some(machine) => machine.kill(),
            None => self.cluster.kill_node(node),
        }
    }

    fn start(&mut self, node: NodeId) {
        let endpoints = self.endpoints();
        match self.machines.get_mut(&node) {
            Some(machine) => machine.start(&endpoints),
            None => self.cluster.start_node(node),
        }
    }

    async fn wait_for_exit(&mut self, node: NodeId) -> Option<i32> {
        match self.machines.get_mut(&node) {
            Some(machine) => machine.wait_for_exit().await,
            None => self.cluster.ended(node).await,
        }
    }

    fn dir(&self, node: NodeId) -> PathBuf {
        self.machines.get(&node).map_or_else(|| self.cluster.data_dir(node), |machine| machine.dir.clone())
    }

    /// Replaces a random node by a new machine, while random nodes are killed. Returns a description.
    async fn replace(&mut self, client: &Client, rng: &mut fastrand::Rng) -> String {
        let old = self.replicas[rng.usize(..self.replicas.len())];
        let (with_one_command, is_lost) = (rng.bool(), rng.bool());
        self.joined += 1;
        let name = format!("joined-{}", self.joined);
        let mut new = Machine::new(&self.cluster, &name, with_one_command.then_some(old));
        if is_lost {
            self.kill(old);
        }
        let endpoints = self.endpoints();
        new.start(&endpoints);
        let address = new.address().to_owned();
        let commands = async {
            let number = wait_for_member(client, &address).await;
            if !with_one_command {
                let (old, new) = (old.0.to_string(), number.0.to_string());
                let replace = ["group", "replace", "1", "--node", &old, "--with", &new, "--wait"];
                retry_command(&endpoints, &replace).await;
                retry_command(&endpoints, &["node", "remove", &old]).await;
            }
            number
        };
        let others: Vec<_> = self.replicas.iter().copied().filter(|node| *node != old).collect();
        let kills = async {
            let mut killed = Vec::new();
            for _ in 0..rng.usize(0..=2) {
                tokio::time::sleep(Duration::from_millis(rng.u64(..700))).await;
                let down = Duration::from_millis(rng.u64(..500));
                match others.get(rng.usize(..=others.len())) {
                    Some(node) => {
                        self.kill(*node);
                        tokio::time::sleep(down).await;
                        self.start(*node);
                        killed.push(node.to_string());
                    }
                    None => {
                        new.kill();
                        tokio::time::sleep(down).await;
                        new.start(&endpoints);
                        killed.push("the new node".to_owned());
                    }
                }
            }
            killed
        };
        let (number, killed) = tokio::join!(commands, kills);
        self.replicas.retain(|node| *node != old);
        self.replicas.push(number);
        self.machines.insert(number, new);
        if is_lost {
            // The lost machine comes back. It must notice that it was removed.
            self.start(old);
        }
        assert_eq!(self.wait_for_exit(old).await, Some(EXIT_REMOVED), "{old}");
        assert_has_no_data(&self.dir(old));
        let how = if with_one_command { "with one command" } else { "step by step" };
        let lost = if is_lost { " was lost and" } else { "" };
        format!("{old}{lost} is replaced by {number} {how}; killed meanwhile: {killed:?}")
    }
}

/// Repeats a `quorate` command until it succeeds.
pub async fn retry_command(endpoints: &str, args: &[&str]) {
    let last_error = RefCell::new(String::new());
    wait_until(with_details(format!("{args:?} to succeed"), || last_error.borrow().clone()), async || {
        let (endpoints, args) =
            (endpoints.to_owned(), args.iter().map(|&arg| arg.to_owned()).collect::<Vec<_>>());
        let run = move || quorate(&endpoints, &args.iter().map(|arg| &**arg).collect::<Vec<_>>());
        let Err(error) = tokio::task::spawn_blocking(run).await.expect("no panic") else { return true };
        last_error.replace(error);
        false
    })
    .await;
}

#[tokio::test]
async fn nodes_come_and_go_while_processes_are_killed() {
    let run = Run::from_environment(6);
    let mut rng = fastrand::Rng::with_seed(run.seed);
    let cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await;
    let sessions = random_faults::clients(&cluster, 6, false).await;
    let stateless = random_faults::clients(&cluster, 2, true).await;
    let recorder = Recorder::start(sessions, stateless, run.pause, run.seed);
    let replicas = cluster.nodes().collect();
    let mut cluster = ChangingCluster { cluster, machines: BTreeMap::new(), replicas, joined: 0 };
    let until = Instant::now() + Duration::from_secs(run.seconds);
    while Instant::now() < until {
        let began = Instant::now();
        let what = cluster.replace(&client, &mut rng).await;
        println!("{:.1?}: {what}", began.elapsed());
        let served = recorder.wait_for_successes_since(Instant::now()).await;
        assert!(served, "seed {}: not all clients are served", run.seed);
    }
    let history = recorder.finish(&client).await;
    cluster.replicas.sort_unstable();
    wait_until_settled(&client, &cluster.replicas).await;
    let operations = history.len();
    random_faults::assert_linearizable("replaced nodes", &run, history);
    println!("{} nodes joined, {operations} operations are linearizable, replicas are equal", cluster.joined);
}

/// Returns the users that own the log and the other files in the data directory of a node.
fn owners(dir: &Path) -> BTreeSet<u32> {
    let files = [dir.to_owned(), dir.join("log")].map(|dir| std::fs::read_dir(dir).expect("it exists"));
    let found = files.into_iter().flatten().map(|entry| entry.expect("readable").metadata());
    found.map(|found| found.expect("readable").uid()).collect()
}

#[tokio::test]
async fn the_last_node_recovers_the_cluster_after_the_others_are_lost() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    let client = cluster.client().await;
    client.put("k", "kept").await.expect("the put succeeds");
    cluster.settled(&client).await;
    let dir = cluster.data_dir(NodeId(1));
    let recover = ["shard", "recover", "--data", dir.to_str().expect("UTF-8"), "--yes"];
    cluster.kill_node(NodeId(1));
    let error = quorate("", &recover).expect_err("the other nodes are running");
    assert!(error.contains("n2, n3") && error.contains("start n1 instead"), "{error}");
    // The recovered log is shorter than the lost one, but fencing tokens must still increase.
    for _ in 0..50 {
        client.put("k", "lost").await.expect("the put succeeds");
    }
    let guard = client.lock("nightly").acquire().await.expect("the lock is free");
    let lost_token = guard.token();
    guard.release().await.expect("the release succeeds");
    for lost in [2, 3].map(NodeId) {
        cluster.kill_node(lost);
    }
    // A service has a user of its own, and root recovers its data. Only root can prepare this.
    let changed = Command::new("chown").args(["-R", "65534"]).arg(&dir).output();
    if !changed.is_ok_and(|output| output.status.success()) {
        skip_without("root, to give the data another owner");
    }
    let preview = quorate("", &recover[..4]).expect("a dry run succeeds");
    assert!(preview.contains("n1 has s1 up to entry") && preview.contains("Nothing is changed"), "{preview}");
    quorate("", &recover).expect("the other nodes are down");
    assert_eq!(owners(&dir).len(), 1, "the node must be able to open all files");
    // The lost nodes return with their data. They are a majority of the old cluster.
    for lost in [2, 3].map(NodeId) {
        cluster.start_node(lost);
    }
    client.put("k", "lost, too").await.expect("the old majority does not know about the recovery");
    cluster.start_node(NodeId(1));
    // A working majority does not stop, but all three nodes raise an alarm.
    let alarms = || cluster.log().matches("Both may accept writes").count();
    cluster.wait_for("three alarms", async || (alarms() >= 3).then_some(())).await;
    // Then n2 is a node that starts, and n3 has no majority.
    cluster.kill_node(NodeId(2));
    cluster.start_node(NodeId(2));
    for lost in [2, 3].map(NodeId) {
        assert_eq!(cluster.ended(lost).await, Some(EXIT_OUTDATED), "{}", tail(&cluster.log(), 40));
    }
    let found = client.get("k").await.expect("the get succeeds").map(|found| found.value);
    assert_eq!(found.as_deref(), Some(&b"kept"[..]));
    client.put("k", "changed").await.expect("the put succeeds");
    let guard = client.lock("nightly").acquire().await.expect("the lock is free");
    assert!(guard.token() > lost_token, "{} after {lost_token}", guard.token());
    guard.release().await.expect("the release succeeds");
    // The lost nodes remember that they are outdated, even if they do not reach the recovered node.
    cluster.kill_node(NodeId(1));
    for lost in [2, 3].map(NodeId) {
        cluster.start_node(lost);
        assert_eq!(cluster.ended(lost).await, Some(EXIT_OUTDATED), "{}", tail(&cluster.log(), 40));
    }
    cluster.start_node(NodeId(1));
    let mut machines = Vec::new();
    for number in [4, 5].map(NodeId) {
        let mut machine = Machine::new(&cluster, &format!("new-{number}"), None);
        machine.start(&cluster.addresses[0]);
        assert_eq!(wait_for_member(&client, machine.address()).await, number);
        retry_command(
            &cluster.addresses[0],
            &["group", "add", "1", "--node", &number.0.to_string(), "--wait"],
        )
        .await;
        machines.push(machine);
    }
    wait_until_settled(&client, &[1, 4, 5].map(NodeId)).await;
}

/// Stops nodes of the cluster and starts them again at other addresses, which the other nodes do not know.
fn move_nodes(cluster: &mut Cluster, nodes: &[NodeId]) -> Vec<Machine> {
    nodes.iter().for_each(|node| cluster.kill_node(*node));
    let restart = |node: &NodeId| {
        let mut machine = Machine::new(cluster, &format!("moved-{node}"), None);
        machine.dir = cluster.data_dir(*node);
        machine.start(&cluster.addresses[0]);
        machine
    };
    nodes.iter().map(restart).collect()
}

/// Waits until `quorate node list` shows the new addresses, and that all nodes are up. Only n1 has not moved.
async fn wait_until_listed(cluster: &Cluster, moved: &[Machine]) {
    let endpoint = &*cluster.addresses[0];
    let addresses = [endpoint].into_iter().chain(moved.iter().map(Machine::address));
    let expected: Vec<String> = (1..).zip(addresses).map(|(id, at)| format!("n{id} {at} up 1")).collect();
    let last = RefCell::new(String::new());
    wait_until(with_details(format!("the nodes {expected:#?}"), || last.borrow().clone()), async || {
        let list = quorate(endpoint, &["node", "list"]).unwrap_or_else(|error| error);
        let rows = list.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        let is_listed = rows.collect::<Vec<_>>() == expected;
        last.replace(list);
        is_listed
    })
    .await;
}

#[tokio::test]
async fn nodes_that_moved_are_found_by_the_cluster_and_by_clients() {
    let mut cluster = Cluster::start_without_launcher(3, CONFIG).await;
    cluster.settled(&cluster.client().await).await;
    let moved = move_nodes(&mut cluster, &[2, 3].map(NodeId));
    // It learns the other addresses from n1.
    let client = Client::connect(ClientOptions::new([&*cluster.addresses[0]])).await.expect("it starts");
    client.with_deadline(TIMEOUT).put("k", "v").await.expect("the put succeeds");
    wait_until_listed(&cluster, &moved).await;
    wait_until_settled(&client, &[1, 2, 3].map(NodeId)).await;
}

/// The node that kept its address cannot lead, because it lacks the last write. So the others must find each other
/// before the cluster map can change.
#[tokio::test]
async fn nodes_that_moved_find_each_other_without_a_leader() {
    let mut cluster = Cluster::start_without_launcher(5, CONFIG).await;
    let client = cluster.client().await;
    cluster.settled(&client).await;
    cluster.kill_node(NodeId(1));
    client.put("k", "v").await.expect("the put succeeds");
    let moved = move_nodes(&mut cluster, &[2, 3, 4, 5].map(NodeId));
    cluster.start_node(NodeId(1));
    let client = Client::connect(ClientOptions::new([&*cluster.addresses[0]])).await.expect("it starts");
    let found = client.with_deadline(TIMEOUT).get("k").await.expect("the get succeeds");
    assert_eq!(found.map(|found| found.value).as_deref(), Some(&b"v"[..]));
    wait_until_listed(&cluster, &moved).await;
}
