//! Nodes in one process that run jobs over an in-memory network.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::wait::{wait_for, wait_until};
use quorate::internal::logic::access::Token;
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::logic::mapreduce::record::JobId;
use quorate::internal::mapreduce::builtin;
use quorate::internal::mapreduce::output::OutputDirectory;
use quorate::internal::mapreduce::task::Control;
use quorate::internal::messages::admin::Chaos;
use quorate::logic::ids::NodeId;
use quorate::logic::mapreduce::job::{Function, Job, Plan, TaskId};
use quorate::mapreduce::function::Functions;
use quorate::mapreduce::plan::plan;
use quorate::net::memory::MemoryNetwork;
use quorate::node::assembly::Node;
use quorate::node::collect::{CollectError, collect};
use quorate::node::config::{ClusterNode, Config};
use quorate::{Client, ClientOptions};

use crate::text;

/// The nodes run on the current thread. Their tasks run on separate threads.
pub struct Embedded {
    network: MemoryNetwork,
    config: Config,
    nodes: Vec<Node>,
    dir: tempfile::TempDir,
}

/// Runs a test in a new actix system.
pub fn run_system(test: impl Future<Output = ()>) {
    actix::System::new().block_on(test);
}

fn host(node: NodeId) -> String {
    format!("host-{}", node.0)
}

impl Embedded {
    pub async fn start(count: u64) -> Embedded {
        Embedded::start_with(count, |_| ()).await
    }

    /// Starts nodes for a test that counts attempts or workers. If a busy machine pauses the test for an election
    /// timeout, a new coordinator rightly assigns all tasks to the workers that report to it first.
    pub async fn start_without_failovers(count: u64) -> Embedded {
        Embedded::start_with(count, |config| {
            config.raft.election_timeout_ms = 3000;
            config.mapreduce.worker_timeout_ms = 60_000;
        })
        .await
    }

    /// Starts nodes with a modified configuration.
    pub async fn start_with(count: u64, change: impl FnOnce(&mut Config)) -> Embedded {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.cluster.id = "jobs".into();
        config.mapreduce.enabled = true;
        config.mapreduce.slots = 2;
        config.mapreduce.worker_timeout_ms = 1500;
        config.chaos.enabled = true;
        let node =
            |id| ClusterNode { id: NodeId(id), address: format!("host-{id}:1"), ..ClusterNode::default() };
        config.cluster.nodes = (1..=count).map(node).collect();
        config.set_data_root(dir.path());
        // The default of 64 MiB makes starts slow.
        config.storage.segment_bytes = 1 << 20;
        change(&mut config);
        let network = MemoryNetwork::new(7);
        let mut nodes = Vec::new();
        for id in (1..=count).map(NodeId) {
            let transport = network.host(&host(id));
            nodes.push(Node::start(&config, id, transport).await.expect("the node starts"));
        }
        let cluster = Embedded { network, config, nodes, dir };
        let client = cluster.client().await;
        wait_for("all workers", async || {
            let workers = client.workers().await.ok()?;
            (workers.len() as u64 == count).then_some(())
        })
        .await;
        cluster
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub async fn client(&self) -> Client {
        self.client_with(Token::default()).await
    }

    /// Returns a client that may read the internal keys.
    pub async fn client_of_node(&self) -> Client {
        let map = self.client().await.cluster_at(u64::MAX).await.expect("the cluster exists");
        let store = map.nodes.values().map(|member| member.store).max();
        self.client_with(Token::default().within_node(store.expect("it has nodes"))).await
    }

    async fn client_with(&self, token: Token) -> Client {
        let mut options =
            ClientOptions::new(self.config.cluster.nodes.iter().map(|node| node.address.clone()));
        options.token = token;
        options.transport = self.network.host("user");
        options.attempt_timeout = Duration::from_millis(500);
        options.deadline = Some(Duration::from_secs(30));
        Client::local(options).await.expect("a client starts")
    }

    pub fn job(&self, name: &str, inputs: &[String], reducers: u32) -> Job {
        let job = builtin::job(name, &[], inputs.to_vec(), "out").expect("a job");
        Job { reducers: Some(reducers), ..job }
    }

    pub fn stream(&self, mapper: &str, reducer: &str, inputs: &[String], reducers: u32) -> Job {
        let reducer = match reducers {
            0 => Function::builtin("pairs", Vec::new()),
            _ => Function::command(reducer),
        };
        let job = Job::new("stream", inputs.to_vec(), Function::command(mapper), reducer, "out");
        Job { reducers: Some(reducers), ..job }
    }

    pub fn plan(&self, job: Job) -> Plan {
        // With 32 slots, the small files of the tests do not share a task.
        plan(String::new(), job, 32, &Functions::builtin(), &Control::default()).expect("a valid job")
    }

    pub async fn submit(&self, client: &Client, job: Job) -> JobId {
        client.submit_job(fastrand::u64(..), self.plan(job)).await.expect("it is accepted")
    }

    /// Collects the output of a job, and returns its lines, sorted.
    pub async fn collect(&self, client: &Client, job: JobId) -> String {
        let collected = self.try_collect(client, job, "out", "user").await;
        text::sorted_output(&collected.unwrap_or_else(|error| panic!("{error}")))
    }

    /// Collects the output from this host into a new directory. Returns the path of the directory.
    pub async fn try_collect(
        &self,
        client: &Client,
        job: JobId,
        name: &str,
        host: &str,
    ) -> Result<PathBuf, CollectError> {
        let path: PathBuf = self.path().join(format!("{name}-{job}"));
        let output = OutputDirectory::create(&path).expect("it does not exist yet");
        let collected = collect(client, self.network.host(host), job, &output);
        let collected = tokio::time::timeout(Duration::from_secs(60), collected).await;
        collected.expect("collecting ends in time").map(|_| path)
    }

    /// Waits until a job has started `count` map attempts. The time limit applies to each attempt, because tasks run at
    /// a low priority, and get little CPU time beside other tests.
    pub async fn wait_for_map_attempts(&self, client: &Client, job: JobId, count: u32) {
        let started = async || client.job(job).await.expect("the job exists").status.map.attempts;
        for number in 1..=count {
            wait_until(format!("map attempt {number}"), async || started().await >= number).await;
        }
    }

    pub async fn wait_until_ended(&self, client: &Client, job: JobId) -> JobState {
        wait_for("the end of the job", async || {
            let state = client.job(job).await.expect("the job exists").status.state;
            (state != JobState::Running).then_some(state)
        })
        .await
    }

    /// Waits until no worker has any files of the job.
    pub async fn wait_until_deleted(&self, job: JobId) {
        wait_for("the files of the job to be deleted", async || {
            let exists = self.config.cluster.nodes.iter().any(|node| {
                let dir = self.config.data_dir(node.id).join("mapreduce");
                dir.join(format!("job-{job}")).exists()
            });
            (!exists).then_some(())
        })
        .await;
    }

    /// Deletes the output of the first map task from its worker's disk.
    pub fn delete_one_map_output(&self, job: JobId) {
        self.delete_map_output(job, 0);
    }

    /// Deletes the output of the first attempt of a map task.
    pub fn delete_map_output(&self, job: JobId, map: u32) {
        std::fs::remove_file(self.output_path(job, TaskId::map(map))).expect("it is deleted");
    }

    /// Changes the bytes of the output of the first attempt of a map task.
    pub fn change_map_output(&self, job: JobId, map: u32, change: impl FnOnce(&mut Vec<u8>)) {
        self.change_output(job, TaskId::map(map), change);
    }

    /// Changes the bytes of the output of the first attempt of a task.
    pub fn change_output(&self, job: JobId, task: TaskId, change: impl FnOnce(&mut Vec<u8>)) {
        let path = self.output_path(job, task);
        let mut bytes = std::fs::read(&path).expect("readable");
        change(&mut bytes);
        std::fs::write(path, bytes).expect("written");
    }

    fn output_path(&self, job: JobId, task: TaskId) -> PathBuf {
        let paths = self.config.cluster.nodes.iter().map(|node| {
            let dir = self.config.data_dir(node.id).join("mapreduce");
            dir.join(format!("job-{job}/{task}.1"))
        });
        paths.into_iter().find(|path| path.exists()).expect("a worker has it")
    }

    /// Returns the node with this address.
    pub fn node_at(&self, address: &str) -> NodeId {
        let node = self.config.cluster.nodes.iter().find(|node| node.address == address);
        node.expect("a known address").id
    }

    pub async fn leader(&self, client: &Client) -> NodeId {
        wait_for("a leader", async || {
            for node in &self.config.cluster.nodes {
                let status = client.with_deadline(Duration::from_millis(500)).status(node.id).await;
                if status.is_ok_and(|status| status.shards[0].role == "leader") {
                    return Some(node.id);
                }
            }
            None
        })
        .await
    }

    /// Makes the current coordinator panic. Returns whether it was running.
    pub async fn crash_coordinator(&self, client: &Client) -> bool {
        let leader = self.leader(client).await;
        let actor = "node/mapreduce/coordinator".to_owned();
        client.chaos(leader, Chaos::Panic { actor }).await.is_ok()
    }

    /// Partitions a node from all other nodes and from clients, or ends the partition.
    pub fn set_partitioned(&self, node: NodeId, partitioned: bool) {
        let others =
            self.config.cluster.nodes.iter().map(|node| host(node.id)).filter(|name| *name != host(node));
        let others: Vec<String> = others.chain(["user".to_owned()]).collect();
        let others: Vec<&str> = others.iter().map(String::as_str).collect();
        self.network.partition(&[&host(node)], &others, partitioned);
    }

    /// Disconnects two hosts.
    pub fn disconnect(&self, one: &str, other: &str) {
        self.network.partition(&[one], &[other], true);
    }

    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}
