//! A MapReduce worker in its own process. It runs tasks for a cluster without being a node.
//!
//! The workers of nodes have only the built-in [`Functions`]. For others, set `mapreduce.worker = false` in the
//! configuration of the nodes, start workers with [`run`] or [`Worker::start`], and submit the jobs from a program that
//! has the functions, too:
//!
//! ```no_run
//! use std::path::Path;
//! use std::sync::Arc;
//!
//! use quorate::Client;
//! use quorate::logic::mapreduce::job::Job;
//! use quorate::mapreduce::function::Functions;
//! use quorate::mapreduce::output::OutputDirectory;
//! use quorate::mapreduce::plan::plan;
//! use quorate::mapreduce::task::Control;
//! use quorate::net::transport::TcpTransport;
//! use quorate::node::collect::collect;
//! use quorate::node::exit::Failure;
//! use quorate::node::worker::{self, WorkerOptions};
//!
//! fn run_worker(functions: Functions) -> Result<(), Failure> {
//!     let options = WorkerOptions::new(vec!["127.0.0.1:7101".to_owned()], "worker-data");
//!     worker::run(WorkerOptions { functions: Arc::new(functions), ..options })
//! }
//!
//! /// Runs a job, and returns when its output is in this directory. Needs an actix `System`, whose thread it blocks
//! /// while it looks for the input.
//! async fn run_job(
//!     client: &Client,
//!     token: u64,
//!     job: Job,
//!     functions: &Functions,
//!     output: &Path,
//! ) -> Result<(), Box<dyn std::error::Error>> {
//!     let slots = client.workers().await?.iter().map(|worker| worker.slots).sum();
//!     let plan = plan(String::new(), job, slots, functions, &Control::default())?;
//!     let output = OutputDirectory::create(output)?;
//!     let job = client.submit_job(token, plan).await?;
//!     collect(client, TcpTransport::shared(), job, &output).await?;
//!     Ok(())
//! }
//! ```

use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use actix::System;
use actix_supervision::{Registry, Tree, TreeRef, Watchdog, install_panic_hook};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::actors::mapreduce::task_store::TaskStore;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::features::NEWEST;
use crate::logic::ids::NodeId;
use crate::logic::restart::RestartPolicy;
use crate::mapreduce::function::Functions;
use crate::mapreduce::task::{raise_open_file_limit, return_freed_memory};
use crate::net::NetSettings;
use crate::net::handshake::Identity;
use crate::net::server::router::Router;
use crate::net::transport::{TcpTransport, Transport, for_node};
use crate::node::assembly::server::{Server, probe};
use crate::node::config::settings::progress_timeout;
use crate::node::exit::{Failure, UNAVAILABLE, no_thread};
use crate::node::mapreduce;
use crate::node::platform::environment::end_when_blocked;
use crate::node::process::run::{STOP_TIMEOUT, stop_signal};

/// The delay before the cluster is asked again for its name.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The options of a worker.
#[derive(Clone)]
pub struct WorkerOptions {
    /// Addresses of some nodes in the cluster.
    pub endpoints: Vec<String>,
    /// The name of the cluster. Empty: that of the cluster at `endpoints`.
    pub cluster: String,
    /// The address for other workers that fetch its output: `host:port`. Port 0 lets the system choose a port.
    pub listen: String,
    /// The host name at which others reach the worker, if it differs from the one in `listen`.
    pub advertise: Option<String>,
    /// The directory for task output. If it is kept over restarts, finished tasks need not run again.
    pub directory: PathBuf,
    /// The maximum number of attempts that run at once. 0: one per CPU.
    pub slots: u32,
    /// The memory limit for the data of all attempts together, in bytes.
    pub memory_bytes: u64,
    /// The functions that jobs can use by name.
    pub functions: Arc<Functions>,
    /// The network.
    pub transport: Arc<dyn Transport>,
    /// An actor that does not respond for this long counts as hung. If it blocks its thread, the process exits.
    pub hang_timeout: Duration,
}

impl WorkerOptions {
    /// Creates options with default settings: any port on the loopback interface, all CPUs, 256 MiB.
    pub fn new(endpoints: Vec<String>, directory: impl Into<PathBuf>) -> Self {
        WorkerOptions {
            endpoints,
            cluster: String::new(),
            listen: "127.0.0.1:0".to_owned(),
            advertise: None,
            directory: directory.into(),
            slots: 0,
            memory_bytes: 256 << 20,
            functions: Arc::new(Functions::builtin()),
            transport: TcpTransport::shared(),
            hang_timeout: Duration::from_secs(10),
        }
    }
}

/// A running worker, on the current thread's `LocalSet`. A dropped worker stops in the background.
pub struct Worker {
    root: TreeRef,
    registry: Arc<Registry>,
    _watchdog: Watchdog,
    endings: UnboundedReceiver<Failure>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.root.shutdown());
    }
}

impl Worker {
    /// Opens the directory and starts the actors. If the options do not name the cluster, this waits until it exists
    /// and answers.
    ///
    /// # Errors
    /// If the directory cannot be used, the address is in use, others could not connect to it, or the cluster rejects
    /// the worker.
    ///
    /// # Panics
    /// Outside of a `LocalSet`.
    pub async fn start(mut options: WorkerOptions) -> Result<Worker, Failure> {
        if options.advertise.is_none() && is_every_interface(&options.listen) {
            return Err(Failure::usage(format!(
                "{} means every interface, and other workers cannot connect to that; specify the host name at which \
                 they reach this one: --advertise HOST",
                options.listen
            )));
        }
        options.transport = for_node(options.transport, false);
        probe(&*options.transport, &options.listen).await?;
        if options.cluster.is_empty() {
            options.cluster = find_cluster(&options).await?;
        }
        let (ending, endings) = unbounded_channel();
        // Node 0 tells peers that this process is not a node.
        let identity = Identity {
            cluster: options.cluster.clone(),
            node: NodeId(0),
            store: 0,
            shards: 0,
            level: NEWEST,
        };
        let router = Router::new(identity, []);
        let address = Arc::new(Mutex::new(String::new()));
        let announced = address.clone();
        let advertise = options.advertise.clone();
        let server = Server {
            address: options.listen.clone(),
            listening: Arc::new(move |local| {
                *announced.lock() = announced_address(local, advertise.as_deref());
            }),
            transport: options.transport.clone(),
            net: NetSettings::default(),
            router: router.clone(),
            failures: ending.clone(),
            policy: RestartPolicy::default(),
        };
        let store = TaskStore::open(&options.directory).and_then(TaskStore::with_default_reserve);
        let store = store.map_err(|error| Failure::new(UNAVAILABLE, error.to_string()))?;
        let hang_timeout = options.hang_timeout;
        let address = Arc::new(move || address.lock().clone());
        let net = NetSettings::default();
        let policy = RestartPolicy::default();
        let worker = mapreduce::worker(options, store, net, router, address, policy)?;
        let root = Tree::new("process")
            .start_timeout(progress_timeout(hang_timeout))
            .hang_timeout(progress_timeout(hang_timeout))
            .child(server.supervisor())
            .child(worker)
            .on_give_up(move |exit| {
                let _ =
                    ending.send(Failure::internal(format!("the worker's actors failed too often: {exit}")));
            });
        let registry = Registry::new(fastrand::u64(..));
        let watchdog = end_when_blocked(&registry, hang_timeout).map_err(no_thread)?;
        let root = root.start_in(&registry);
        let worker = Worker { root, registry, _watchdog: watchdog, endings };
        match worker.root.ready().await {
            Ok(()) => Ok(worker),
            Err(exit) => Err(Failure::new(UNAVAILABLE, format!("the worker did not start: {exit}"))),
        }
    }

    /// Returns the registry of its actors, for their states and for fault injection.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Waits until the worker fails.
    pub async fn failed(&mut self) -> Failure {
        self.endings.recv().await.unwrap_or_else(|| Failure::internal("the worker ended unexpectedly"))
    }

    /// Stops the worker. Other workers run its attempts again.
    pub async fn stop(self) {
        self.root.shutdown().await;
    }
}

/// Asks the cluster for its name. Workers exchange data only within a cluster, because a worker of another cluster may
/// have taken over an address.
async fn find_cluster(options: &WorkerOptions) -> Result<String, Failure> {
    let options = mapreduce::client_options(options, &NetSettings::default(), Default::default());
    let client = Client::local(options).await.map_err(mapreduce::no_cluster)?;
    loop {
        match client.cluster().await {
            Ok(map) => return Ok(map.cluster),
            Err(error @ ClerkError::PermissionDenied(_)) => return Err(mapreduce::no_cluster(error)),
            // The nodes may be starting, too.
            Err(error) => {
                tracing::warn!(%error, "the cluster is not available; retrying")
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether the address means every interface, which is valid for listening but not for connecting.
fn is_every_interface(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']);
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// Returns the address to announce to others.
fn announced_address(local: String, host: Option<&str>) -> String {
    match (host, local.rsplit_once(':')) {
        (Some(host), Some((_, port))) => format!("{host}:{port}"),
        _ => local,
    }
}

/// Runs a worker until it receives SIGTERM or SIGINT, or fails.
///
/// # Errors
/// Why it did not start, or failed, with the exit code.
pub fn run(options: WorkerOptions) -> Result<(), Failure> {
    install_panic_hook();
    raise_open_file_limit();
    return_freed_memory();
    System::new().block_on(async {
        let mut stop = pin!(stop_signal()?);
        let mut worker = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            started = Worker::start(options) => started?,
        };
        let outcome = tokio::select! {
            failure = worker.failed() => Err(failure),
            () = &mut stop => Ok(()),
        };
        // Actors that hang end with the process.
        let _ = timeout(STOP_TIMEOUT, worker.stop()).await;
        outcome
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unspecified_address_means_every_interface() {
        assert!(is_every_interface("0.0.0.0:7") && is_every_interface("[::]:0"));
        assert!(!is_every_interface("127.0.0.1:0") && !is_every_interface("a.example:7"));
    }

    #[test]
    fn the_advertised_host_replaces_the_local_one() {
        assert_eq!(announced_address("0.0.0.0:7".into(), Some("a.example")), "a.example:7");
        assert_eq!(announced_address("127.0.0.1:7".into(), None), "127.0.0.1:7");
    }
}
