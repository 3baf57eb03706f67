//! The coordinator of MapReduce jobs without a cluster: its store is in memory, and its node always leads.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{ActorSlot, Child, Port, Registry, Tree, TreeRef};
use quorate::internal::actors::common::caller::Incoming;
use quorate::internal::actors::common::clock::NodeClock;
use quorate::internal::actors::common::store::LocalStore;
use quorate::internal::actors::mapreduce::coordinator::{CoordinatorActor, CoordinatorSpec};
use quorate::internal::logic::kv::machine::Machine;
use quorate::internal::logic::kv::op::{Command, LogCommand, Op};
use quorate::internal::logic::mapreduce::coordinator::{JobState, JobTimeouts};
use quorate::internal::logic::mapreduce::record::{JobId, WorkerId, WorkerIncarnation};
use quorate::internal::logic::mapreduce::report::Report;
use quorate::internal::messages::client::{Answer, Request, RequestBody, Response, ServerError};
use quorate::internal::messages::mapreduce::{MapReduceReply, MapReduceRequest};
use quorate::internal::messages::shard::{ObservePeer, ReplicaStatus};
use quorate::internal::net::handshake::Identity;
use quorate::internal::net::router::{Ask, Responder, Router, Service};
use quorate::internal::sim::simulate;
use quorate::logic::ids::{NodeId, ShardId};
use quorate::logic::mapreduce::job::{Function, Job, Plan, Setup};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// A store that commits after a few milliseconds.
#[derive(Clone)]
pub struct Store {
    machine: Arc<Mutex<Machine>>,
    created: Instant,
}

impl Store {
    pub fn new() -> Store {
        Store { machine: Arc::new(Mutex::new(Machine::new(ShardId(1)))), created: Instant::now() }
    }

    fn connect(&self) -> LocalStore {
        let me = Identity { cluster: "test".into(), node: NodeId(1), store: 1, shards: 1, level: 1 };
        let (router, store) = (Router::new(me, []), self.clone());
        router.register(
            Service::Kv(ShardId(1)),
            Arc::new(move |asks: Vec<Ask>| {
                for Ask { request, reply } in asks {
                    let store = store.clone();
                    spawn_local(async move {
                        sleep(Duration::from_millis(4)).await;
                        let _ = reply.tell(store.execute(request));
                    });
                }
            }),
        );
        LocalStore::new(ShardId(1), router)
    }

    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().expect("no panic")
    }

    fn execute(&self, Request { id, body, .. }: Request) -> Response {
        let mut machine = self.machine();
        let result = match body {
            RequestBody::Read { op, .. } => machine.read(&op),
            RequestBody::Write { command, stamp } => {
                let command = LogCommand::new(0, stamp, command);
                // The log copies the command, so the store shares no memory with the coordinator.
                let command = LogCommand::decode(&command.encode()).expect("a valid command");
                let index = machine.applied() + 1;
                machine.apply(index, command)
            }
            _ => unreachable!("the journal only reads and writes"),
        };
        Response { id, result: result.map(Answer::Kv).map_err(ServerError::Refused) }
    }

    /// Overwrites a value.
    fn put(&self, key: &'static str, value: &'static str) {
        let command = Command::Do(Op::put(key, value));
        self.execute(Request { id: 0, shard: ShardId(1), body: RequestBody::Write { stamp: None, command } });
    }
}

/// A Raft peer that leads.
struct Peer;

impl Actor for Peer {
    type Context = Context<Self>;
}

impl Handler<ObservePeer> for Peer {
    type Result = ReplicaStatus;

    fn handle(&mut self, _: ObservePeer, _: &mut Self::Context) -> ReplicaStatus {
        let status = serde_json::json!({
            "shard": 1, "role": "leader", "leader": null, "term": 1, "last": 1, "commit": 1, "applied": 1,
            "snapshot": 0, "keys": 0, "bytes": 0, "leases": 0, "time_ms": 0, "hash": "", "peers": [],
        });
        let status = serde_json::from_value(status).expect("a valid status");
        ReplicaStatus { status, membership: Default::default() }
    }
}

/// A running coordinator.
pub struct Coordinator {
    root: TreeRef,
    incoming: Port<Incoming>,
}

impl Coordinator {
    /// Starts a coordinator, which replaces all earlier ones of this store.
    pub fn start(store: &Store) -> Coordinator {
        let (peer, coordinator) =
            (ActorSlot::<Peer>::new("peer"), ActorSlot::<CoordinatorActor>::new("coordinator"));
        let created = store.created;
        let spec = CoordinatorSpec {
            node: NodeId(1),
            clock: NodeClock::start(),
            wall_clock: Arc::new(move || created.elapsed().as_millis() as u64),
            peer: peer.port(),
            store: store.connect(),
            timeouts: JobTimeouts {
                worker: 3 * SECOND,
                straggler_min_runtime: 5 * SECOND,
                uncollected_ttl: 3600 * SECOND,
                max_uncollected: 10,
            },
        };
        let root = Tree::new("node")
            .child(Child::new("peer", |_| Peer).slot(&peer))
            .child(Child::new("coordinator", move |_| CoordinatorActor::new(spec.clone())).slot(&coordinator))
            .start_in(&Registry::new(1));
        Coordinator { root, incoming: coordinator.port() }
    }

    pub fn port(&self) -> Port<Incoming> {
        self.incoming.clone()
    }

    pub async fn stop(self) {
        self.root.shutdown().await;
    }
}

/// Sends a request to a coordinator.
pub async fn call(
    coordinator: &Port<Incoming>,
    request: MapReduceRequest,
) -> Result<MapReduceReply, ServerError> {
    let (reply, mut answer) = unbounded_channel();
    let request = Request { id: 1, shard: ShardId(1), body: RequestBody::MapReduce(request) };
    // If the coordinator is not running, the message is dropped, which answers the request.
    let _ = coordinator.tell(Incoming(VecDeque::from([Ask { request, reply: Responder::Local(reply) }])));
    match answer.recv().await.ok_or(ServerError::Unknown)?.result? {
        Answer::MapReduce(reply) => Ok(reply),
        other => panic!("unexpected answer: {other:?}"),
    }
}

/// Sends a request until a coordinator accepts it.
pub async fn call_patiently(coordinator: &Port<Incoming>, request: MapReduceRequest) -> MapReduceReply {
    let deadline = Instant::now() + 60 * SECOND;
    loop {
        match call(coordinator, request.clone()).await {
            Ok(reply) => return reply,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn the_environment_of_a_job_ends_with_it() {
    simulate(async || {
        let store = Store::new();
        let coordinator = Coordinator::start(&store);
        for token in 1..=2 {
            let mut plan = plan();
            // The first value spans two pieces of the plan.
            let values = ["é".repeat(200_000), format!("secret-{token}"), format!("secret-{token}")];
            plan.setup.job.environment = values.map(|value| ("KEY".to_owned(), value)).to_vec();
            call_patiently(&coordinator.port(), MapReduceRequest::Submit { token, plan: Box::new(plan) })
                .await;
        }
        call_patiently(&coordinator.port(), MapReduceRequest::Cancel { job: JobId(1) }).await;
        coordinator.stop().await;
        let journal = store.connect().scan(Default::default()).await.expect("it is read");
        let stored =
            Vec::from_iter(journal.iter().map(|record| String::from_utf8_lossy(&record.value))).concat();
        assert_eq!(["secret-1", "secret-2"].map(|secret| stored.matches(secret).count()), [0, 2]);
        assert!(stored.matches('é').count() <= 200_000);
        let coordinator = Coordinator::start(&store);
        assert_eq!(states(&coordinator.port()).await, [(1, "cancelled"), (2, "running")]);
    });
}

fn plan() -> Plan {
    let function = |name: &str| Function::builtin(name, Vec::new());
    let job = Job::new("empty", vec!["in".into()], function("wc"), function("sum"), "out");
    let setup = Setup::new(String::new(), job, 0, 1);
    Plan { setup, splits: Vec::new(), skipped: Default::default() }
}

/// Returns the jobs whose files a worker may delete. It has files of the jobs 1 to 4.
async fn deleted(coordinator: &Port<Incoming>) -> Vec<JobId> {
    let report = Report {
        incarnation: WorkerIncarnation { worker: WorkerId(7), boot: 1 },
        address: "worker:1".into(),
        slots: 0,
        running: Vec::new(),
        waiting: Vec::new(),
        ended: Vec::new(),
        keeps: (1..=4).map(JobId).collect(),
        knows: Vec::new(),
    };
    match call_patiently(coordinator, MapReduceRequest::Report(Box::new(report))).await {
        MapReduceReply::Orders(orders) => orders.forget.into_iter().map(|(job, _)| job).collect(),
        other => panic!("{other:?}"),
    }
}

async fn states(coordinator: &Port<Incoming>) -> Vec<(u64, &'static str)> {
    match call_patiently(coordinator, MapReduceRequest::Jobs).await {
        MapReduceReply::Jobs(jobs) => jobs.iter().map(|job| (job.job.0, job.status.state.name())).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_submission_that_a_failover_interrupts_uses_up_no_number() {
    simulate(async || {
        let store = Store::new();
        store.put("_quorate/mapreduce/job/0000000001/plan/0000000000", "a plan without its header");
        let coordinator = Coordinator::start(&store);
        let submission = MapReduceRequest::Submit { token: 1, plan: Box::new(plan()) };
        let reply = call_patiently(&coordinator.port(), submission).await;
        assert_eq!(reply, MapReduceReply::Submitted { job: JobId(1) });
        coordinator.stop().await;
    });
}

/// A newer version may have written them, or they are damaged.
#[test]
fn jobs_that_the_coordinator_cannot_read_keep_their_files_until_they_are_cancelled() {
    simulate(async || {
        let store = Store::new();
        let coordinator = Coordinator::start(&store);
        for token in 1..=3 {
            let submission = MapReduceRequest::Submit { token, plan: Box::new(plan()) };
            let reply = call_patiently(&coordinator.port(), submission).await;
            assert_eq!(reply, MapReduceReply::Submitted { job: JobId(token) });
        }
        coordinator.stop().await;
        store.put("_quorate/mapreduce/job/0000000001/plan/0000000000", "from the future");
        store.put("_quorate/mapreduce/job/0000000002/head", "damaged");

        let coordinator = Coordinator::start(&store);
        let port = coordinator.port();
        assert_eq!(states(&port).await, [(1, "unreadable"), (2, "unreadable"), (3, "running")]);
        assert_eq!(deleted(&port).await, [JobId(4)], "only this job does not exist");
        let parts = call_patiently(&port, MapReduceRequest::Parts { job: JobId(1) }).await;
        assert!(matches!(parts, MapReduceReply::Parts { parts, .. } if parts.is_empty()));
        for job in [JobId(1), JobId(2)] {
            call_patiently(&port, MapReduceRequest::Cancel { job }).await;
        }
        coordinator.stop().await;

        // The next coordinator knows it, too.
        let coordinator = Coordinator::start(&store);
        let port = coordinator.port();
        assert_eq!(states(&port).await, [(1, "cancelled"), (2, "cancelled"), (3, "running")]);
        assert_eq!(deleted(&port).await, [JobId(1), JobId(2), JobId(4)]);
        let status = call_patiently(&port, MapReduceRequest::Status { job: JobId(1) }).await;
        let is_cancelled =
            matches!(&status, MapReduceReply::Status(job) if job.status.state == JobState::Cancelled);
        assert!(is_cancelled, "{status:?}");
        coordinator.stop().await;
    });
}

/// The number of ended jobs is limited. A long job that ends last is newer than those that were submitted after it.
#[test]
fn the_jobs_that_ended_first_are_removed_first() {
    const JOBS: u64 = 102;
    simulate(async || {
        let coordinator = Coordinator::start(&Store::new());
        let port = coordinator.port();
        for token in 1..=JOBS {
            call_patiently(&port, MapReduceRequest::Submit { token, plan: Box::new(plan()) }).await;
        }
        for job in (2..=JOBS).chain([1]) {
            call_patiently(&port, MapReduceRequest::Cancel { job: JobId(job) }).await;
            sleep(SECOND).await;
        }
        let expected: Vec<(u64, &str)> =
            [1].into_iter().chain(4..=JOBS).map(|job| (job, "cancelled")).collect();
        assert_eq!(states(&port).await, expected);
        coordinator.stop().await;
    });
}
