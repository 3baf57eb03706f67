//! Builds the actors for MapReduce: the coordinator, and workers inside or outside a node.

pub mod collect;
pub(crate) mod overwrite;
pub mod worker;

use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorSlot, AnyChild, Child, FutureActor, Tree};
use tokio::time::sleep;

use self::worker::WorkerOptions;
use super::assembly::shared::Shared;
use super::config::settings;
use super::exit::{Failure, REFUSED, UNAVAILABLE, no_thread};
use crate::actors::cluster::admin::ShardPorts;
use crate::actors::common::background::Background;
use crate::actors::common::caller::Incoming;
use crate::actors::common::clock::WallClock;
use crate::actors::common::store::LocalStore;
use crate::actors::mapreduce::attempt::AttemptContext;
use crate::actors::mapreduce::coordinator::{CoordinatorActor, CoordinatorSpec};
use crate::actors::mapreduce::file_cache::FileCache;
use crate::actors::mapreduce::shuffle_client::{Fetcher, ShuffleClient, ShuffleClientSpec};
use crate::actors::mapreduce::shuffle_server::{ShuffleServer, ShuffleServerSpec};
use crate::actors::mapreduce::task_store::TaskStore;
use crate::actors::mapreduce::worker::{WorkerActor, WorkerSpec};
use crate::client::{Client, ClientOptions};
use crate::logic::access::{Accounts, Token};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::Catalog;
use crate::logic::mapreduce::record::WorkerIncarnation;
use crate::logic::restart::RestartPolicy;
use crate::mapreduce::task::memory_for_slot;
use crate::net::NetSettings;
use crate::net::server::router::{Router, Service};

/// How long to retry fetching from an unreachable worker before its output counts as missing. Long enough for a killed
/// process to restart, and for the coordinator to notice first that the worker is lost, with the default settings.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_millis(3500);
/// The time after which an unanswered request to a node fails.
const CALL_DEADLINE: Duration = Duration::from_secs(5);
/// How often a worker outside of a node asks for the users. For this long, a removed user may still connect, and a new
/// one may be rejected. So it must be shorter than the time for which clients retry.
const USERS_INTERVAL: Duration = Duration::from_secs(1);

/// Builds the coordinator of a node. It is active while the node leads the system shard, and stores jobs there.
pub(super) fn coordinator(shared: &Shared, system: &ShardPorts, wall_clock: WallClock) -> AnyChild {
    let spec = CoordinatorSpec {
        node: shared.node,
        clock: shared.clock.clone(),
        wall_clock,
        peer: system.peer.clone(),
        store: LocalStore::new(system.shard, shared.router.clone()),
        timeouts: settings::job_timeouts(&shared.config),
    };
    let slot = ActorSlot::new("coordinator");
    shared.router.register(Service::Coordinator, Incoming::sink(slot.port()));
    Child::new("coordinator", move |_| CoordinatorActor::new(spec.clone())).slot(&slot).into()
}

/// Builds the supervisor of a worker, in a node or in its own process. `store` keeps its output, and `address` returns
/// the address at which other workers reach it.
///
/// # Errors
/// If a thread cannot be started.
pub(super) fn worker(
    options: WorkerOptions,
    store: TaskStore,
    net: NetSettings,
    router: Arc<Router>,
    address: Arc<dyn Fn() -> String + Send + Sync>,
    policy: RestartPolicy,
) -> Result<Tree, Failure> {
    let slots = if options.slots == 0 { cpus() } else { options.slots };
    let memory = usize::try_from(options.memory_bytes).unwrap_or(usize::MAX);
    // A worker outside a node has no shards, and needs a node certificate if the cluster asks for users.
    let token = Token::default().within_node(if router.me().shards > 0 { router.me().store } else { 0 });
    let (client, clerk) =
        Client::as_subtree(client_options(&options, &net, token.clone())).map_err(no_cluster)?;
    let fetching = ActorSlot::new("shuffle-client");
    let serving = ActorSlot::new("shuffle-server");
    router.register(Service::Worker, Incoming::sink(serving.port()));
    let context = AttemptContext {
        store: store.clone(),
        fetcher: Fetcher { port: fetching.port(), retry_timeout: FETCH_TIMEOUT },
        files: FileCache::new(client.coordinator()),
        memory_bytes: memory_for_slot(memory, slots as usize),
        functions: options.functions,
        cleanup: Background::start("mapreduce-cleanup").map_err(no_thread)?,
    };
    let tasks = WorkerSpec { slots, address, call: client.coordinator(), executor: context };
    let reader = Background::start("mapreduce-reader").map_err(no_thread)?;
    let server = ShuffleServerSpec::new(store.clone(), reader);
    let knows_users = router.me().shards > 0;
    let cluster = options.cluster;
    let transport = options.transport;
    let shuffle_client = ShuffleClientSpec { cluster, net, transport, token };
    let mut supervisor = Tree::new("worker").policy(policy).child(clerk);
    if !knows_users {
        supervisor = supervisor.child(Child::new("users", move |_| {
            FutureActor::new(update_users(client.clone(), router.clone()))
        }));
    }
    let tasks = move |_: &_| {
        let incarnation = WorkerIncarnation { worker: store.worker(), boot: fastrand::u64(1..) };
        WorkerActor::new(tasks.clone(), incarnation, store.jobs())
    };
    let shuffle_client = Child::new("shuffle-client", move |_| ShuffleClient::new(shuffle_client.clone()));
    let shuffle_server = Child::new("shuffle-server", move |_| ShuffleServer::new(server.clone()));
    Ok(supervisor
        .child(shuffle_client.slot(&fetching))
        .child(shuffle_server.slot(&serving))
        .child(Child::new("tasks", tasks)))
}

/// Returns the options of the client with which a worker sends requests to the cluster.
pub(super) fn client_options(options: &WorkerOptions, net: &NetSettings, token: Token) -> ClientOptions {
    ClientOptions {
        cluster: options.cluster.clone(),
        stateless: true,
        deadline: Some(CALL_DEADLINE),
        net: net.clone(),
        transport: options.transport.clone(),
        token,
        ..ClientOptions::new(options.endpoints.clone())
    }
}

/// Returns the failure of a worker that cannot use the cluster.
pub(super) fn no_cluster(error: ClerkError) -> Failure {
    let is_denied = matches!(error, ClerkError::PermissionDenied(_));
    Failure::new(if is_denied { REFUSED } else { UNAVAILABLE }, error.to_string())
}

/// Keeps the list of users up to date in a process that has no cluster map, so that it can authenticate them.
async fn update_users(client: Client, router: Arc<Router>) {
    let mut known_map = 0;
    loop {
        if let Ok(map) = client.cluster().await {
            // The map has only the newest token of each user.
            if map.number != known_map
                && let Ok(roster) = client.roster(false).await
            {
                let accounts = Accounts { rotations: roster.accounts.rotations, ..Accounts::default() };
                router.adopt_catalog(Catalog {
                    number: router.catalog().number + 1,
                    accounts,
                    ..Catalog::default()
                });
                known_map = map.number;
            }
            router.set_users(&map.users);
        }
        sleep(USERS_INTERVAL).await;
    }
}

fn cpus() -> u32 {
    std::thread::available_parallelism().map_or(1, |count| u32::try_from(count.get()).unwrap_or(u32::MAX))
}
