//! The load of a Kubernetes cluster, for any server of etcd's API.
//!
//! Each node updates its lease every ten seconds with a conditional transaction. There is one pod for ten nodes, and
//! one update, deletion or creation of a pod for a hundred updates of leases. Each member has an API server, with one
//! connection for each of the two resources. It makes an equal part of the writes, and watches all objects with their
//! previous values. In each period, one API server compacts the history up to the period before, and lists all objects.
//!
//! `watcher` checks the events, and moves an API server to another member while its own is down. `members` follows the
//! processes of the members.

mod members;
mod watcher;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use hdrhistogram::Histogram;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use self::members::{Members, Usage};
use self::watcher::{ApiClient, Link};
use crate::protobuf::{CompactionRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use crate::{etcd, load};

const LEASE_BYTES: usize = 500;
const POD_BYTES: usize = 5000;
const NODES_PER_POD: usize = 10;
const LEASE_UPDATES_PER_POD_CHANGE: u64 = 100;
const LEASE_INTERVAL_S: f64 = 10.0;
/// The objects in a page of a list, as in `kubectl` and the informers.
const PAGE: u64 = 500;
/// The most writes in flight.
const WRITERS: usize = 256;
/// A prime above the number of nodes. Its multiples visit every object once, in a scattered order.
const STRIDE: u64 = 2_654_435_761;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long the last writes and their events may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of nodes of Kubernetes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1000..=10_000_000))]
    nodes: u32,
    /// Write as fast as possible, instead of at the rate of the nodes
    #[arg(long)]
    highest: bool,
    /// Duration of the measurement in seconds
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Duration of the warm-up in seconds, which is not measured
    #[arg(long, value_name = "S")]
    warmup: u64,
    /// Seconds between two compactions, and between two lists
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..))]
    period: u64,
    /// File with the process ID of each member. It must have 0 from before a member is killed until it is back
    #[arg(long, value_name = "FILE")]
    pids: PathBuf,
    /// Also fail if the rate is not kept, or if the memory still grows in the last third of the time
    #[arg(long)]
    steady: bool,
}

/// The objects of one kind.
struct Resource {
    prefix: &'static str,
    value_bytes: usize,
    /// For each object, the revision of its last acknowledged change; negative if that was a deletion.
    revisions: RefCell<Vec<i64>>,
}

impl Resource {
    fn new(prefix: &'static str, count: usize, value_bytes: usize) -> Resource {
        Resource { prefix, value_bytes, revisions: RefCell::new(vec![0; count]) }
    }

    fn count(&self) -> usize {
        self.revisions.borrow().len()
    }

    fn key(&self, object: usize) -> Vec<u8> {
        format!("{}{object:08}", self.prefix).into_bytes()
    }

    fn object(&self, key: &[u8]) -> anyhow::Result<usize> {
        let number =
            key.get(self.prefix.len()..).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        number.filter(|number| *number < self.count()).context("a key of no known object")
    }

    /// Returns the first key after all objects.
    fn end(&self) -> Vec<u8> {
        format!("{}:", self.prefix).into_bytes()
    }
}

/// What the tasks of a run share.
struct Cluster {
    members: Members,
    /// The leases and the pods.
    resources: [Resource; 2],
    /// For each resource, the client of each API server.
    clients: [Vec<ApiClient>; 2],
    random_bytes: Vec<u8>,
    began: Instant,
    is_measuring: Cell<bool>,
    started_writes: Cell<u64>,
    finished_writes: Cell<u64>,
    /// The highest acknowledged revision.
    revision: Cell<i64>,
    /// From sending a write to receiving its event, in microseconds.
    delays: RefCell<Histogram<u64>>,
    faults: [Cell<u64>; 3],
}

/// What must not happen.
#[derive(Clone, Copy)]
enum Fault {
    FailedRequest,
    CancelledWatcher,
    MissedEvent,
}

const FAULT_NAMES: [&str; 3] = ["failed requests at living members", "cancelled watchers", "missed events"];

impl Cluster {
    fn report(&self, fault: Fault, what: impl std::fmt::Display) {
        let count = &self.faults[fault as usize];
        count.update(|count| count + 1);
        if count.get() <= 3 {
            eprintln!("{} after {:.1?}: {what:#}", FAULT_NAMES[fault as usize], self.began.elapsed());
        }
    }

    fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Makes a call, and repeats it until a member answers.
    async fn call<A: Message + Default>(
        &self,
        client: &ApiClient,
        method: fn(&Link) -> &http::Uri,
        request: &impl Message,
    ) -> A {
        loop {
            if let Some(link) = client.link() {
                match link.connection.clone().push(request).ask(method(&link)).await {
                    Ok(response) => return response,
                    Err(_) if link.is_killed(&self.members) => {}
                    Err(error) => self.report(Fault::FailedRequest, error),
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes the write with this number. If the object has another revision than expected, it tries again with that.
    async fn write(&self, number: u64, value: &mut Vec<u8>) {
        let cycle = LEASE_UPDATES_PER_POD_CHANGE + 1;
        let is_pod = number % cycle == LEASE_UPDATES_PER_POD_CHANGE;
        let turn = if is_pod { number / cycle } else { number - number / cycle };
        let (resource, clients) = (&self.resources[usize::from(is_pod)], &self.clients[usize::from(is_pod)]);
        // Of four changes of pods, one deletes a pod, and the next creates it again.
        let (wants_deletion, creates) = (is_pod && turn % 4 == 0, is_pod && turn % 4 == 1);
        let object = ((turn - u64::from(creates)) * STRIDE % resource.count() as u64) as usize;
        let (key, client) = (resource.key(object), &clients[fastrand::usize(..clients.len())]);
        let mut known = resource.revisions.borrow()[object].max(0);
        loop {
            value.clear();
            value.extend_from_slice(&self.now_us().to_le_bytes());
            value.extend_from_slice(&self.random_bytes[value.len()..resource.value_bytes]);
            let deletes = wants_deletion && known > 0;
            let request = if deletes {
                TxnRequest::delete(&key, known)
            } else {
                TxnRequest::update(&key, known, value)
            };
            let response: TxnResponse = self.call(client, |link| &link.txn, &request).await;
            known = response.revision();
            if response.succeeded {
                let last = &mut resource.revisions.borrow_mut()[object];
                if known > last.abs() {
                    *last = if deletes { -known } else { known };
                }
                return self.revision.update(|highest| highest.max(known));
            }
        }
    }

    /// Makes one write after the other, each with a permit.
    async fn keep_writing(self: Rc<Self>, permits: Rc<Semaphore>) {
        let mut value = Vec::new();
        while let Ok(permit) = permits.acquire().await {
            permit.forget();
            let number = self.started_writes.replace(self.started_writes.get() + 1);
            self.write(number, &mut value).await;
            self.finished_writes.update(|count| count + 1);
        }
    }

    /// Lists a resource page by page, at one revision. Returns that, and the revision of each object.
    async fn list(&self, kind: usize, client: &ApiClient) -> anyhow::Result<(i64, Vec<i64>)> {
        let resource = &self.resources[kind];
        let (mut key, mut at, mut revisions) = (resource.key(0), 0, vec![0; resource.count()]);
        loop {
            let request = RangeRequest {
                key,
                range_end: resource.end(),
                limit: PAGE,
                revision: at,
                ..RangeRequest::default()
            };
            let page: RangeResponse = self.call(client, |link| &link.range, &request).await;
            at = if at == 0 { page.header.revision } else { at };
            for pair in &page.kvs {
                revisions[resource.object(&pair.key)?] = pair.mod_revision;
            }
            match page.kvs.last() {
                Some(last) if page.more => key = [&last.key[..], &[0]].concat(),
                _ => return Ok((at, revisions)),
            }
        }
    }

    /// Compacts and lists once in each period, from `first` on. The API servers take turns.
    async fn maintain(self: Rc<Self>, first: Instant, period: Duration) -> anyhow::Result<()> {
        let mut earlier = self.revision.get();
        for round in 0.. {
            sleep_until(first + period * round).await;
            let server = round as usize % self.clients[0].len();
            let request =
                CompactionRequest { revision: std::mem::replace(&mut earlier, self.revision.get()) };
            // Only one attempt, because a second would be refused if the first has taken effect.
            if let Some(link) = self.clients[0][server].link().filter(|_| request.revision < earlier)
                && let Err(error) = link.connection.clone().push(&request).ask::<()>(&link.compact).await
                && !link.is_killed(&self.members)
            {
                self.report(Fault::FailedRequest, error);
            }
            let (_, leases) = self.list(0, &self.clients[0][server]).await?;
            anyhow::ensure!(!leases.contains(&0), "a list lacks the lease of a node");
            self.list(1, &self.clients[1][server]).await?;
        }
        Ok(())
    }

    /// Creates the objects in an empty store, and starts the watchers after a list.
    async fn start(self: &Rc<Self>, endpoint: &str) -> anyhow::Result<()> {
        for (kind, resource) in self.resources.iter().enumerate() {
            for client in &self.clients[kind] {
                client.connect(&self.members).await?;
            }
            let client = &self.clients[kind][0];
            let mut listed = self.list(kind, client).await?;
            if listed.1.iter().all(|revision| *revision == 0) {
                let keys = (0..resource.count()).map(|object| resource.key(object)).collect();
                etcd::fill(endpoint, keys, &self.random_bytes[..resource.value_bytes]).await?;
                listed = self.list(kind, client).await?;
            }
            let (revision, revisions) = listed;
            self.revision.set(revision);
            for (server, client) in self.clients[kind].iter().enumerate() {
                client.seen.replace(revisions.clone());
                spawn_local(self.clone().watch(kind, server, revision));
            }
            resource.revisions.replace(revisions);
        }
        Ok(())
    }

    /// Returns the number of objects of which a watcher has not seen the last change.
    fn unseen(&self) -> u64 {
        let of_resource = |(resource, clients): (&Resource, &Vec<ApiClient>)| {
            let written = resource.revisions.borrow();
            let differences = |client: &ApiClient| {
                client.seen.borrow().iter().zip(&*written).filter(|(seen, written)| seen != written).count()
            };
            clients.iter().map(differences).sum::<usize>() as u64
        };
        self.resources.iter().zip(&self.clients).map(of_resource).sum()
    }

    /// Waits for the writes in flight and for their events.
    async fn drain(&self) {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let unfinished = || self.started_writes.get() - self.finished_writes.get();
        let can_catch_up = || self.faults[Fault::CancelledWatcher as usize].get() == 0;
        while (unfinished() > 0 || (self.unseen() > 0 && can_catch_up())) && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        }
        (0..unfinished()).for_each(|_| self.report(Fault::FailedRequest, "no answer"));
        (0..self.unseen()).for_each(|_| self.report(Fault::MissedEvent, "the last change of an object"));
    }
}

/// Adds permits at this rate.
async fn pace(permits: Rc<Semaphore>, per_second: f64) {
    let (began, mut added) = (Instant::now(), 0);
    loop {
        // The timer rounds up to its next millisecond.
        sleep(Duration::from_micros(1)).await;
        let due = (began.elapsed().as_secs_f64() * per_second) as usize;
        permits.add_permits(due - std::mem::replace(&mut added, due));
    }
}

/// Runs the load, and prints each figure as a line with its name, a tab and its value. Fails after a [`Fault`].
pub async fn run(endpoints: Vec<String>, args: Args) -> anyhow::Result<()> {
    let leader = endpoints[etcd::leader(&endpoints).await?].clone();
    let nodes = args.nodes as usize;
    let cluster = Rc::new(Cluster {
        resources: [
            Resource::new("/registry/leases/kube-node-lease/node-", nodes, LEASE_BYTES),
            Resource::new("/registry/pods/default/pod-", nodes / NODES_PER_POD, POD_BYTES),
        ],
        clients: [(); 2].map(|()| (0..endpoints.len()).map(ApiClient::new).collect()),
        members: Members { endpoints, pids: args.pids },
        random_bytes: load::value(POD_BYTES as u32),
        began: Instant::now(),
        is_measuring: Cell::new(false),
        started_writes: Cell::new(0),
        finished_writes: Cell::new(0),
        revision: Cell::new(0),
        delays: RefCell::new(Histogram::new(3)?),
        faults: Default::default(),
    });
    cluster.start(&leader).await?;

    let wanted_rate = nodes as f64 / LEASE_INTERVAL_S * (1.0 + 1.0 / LEASE_UPDATES_PER_POD_CHANGE as f64);
    let permits = Rc::new(Semaphore::new(if args.highest { Semaphore::MAX_PERMITS } else { 0 }));
    let pacer = (!args.highest).then(|| spawn_local(pace(permits.clone(), wanted_rate)));
    for _ in 0..WRITERS {
        spawn_local(cluster.clone().keep_writing(permits.clone()));
    }
    let start = Instant::now() + Duration::from_secs(args.warmup);
    let maintenance = spawn_local(cluster.clone().maintain(start, Duration::from_secs(args.period)));
    sleep_until(start).await;

    cluster.is_measuring.set(true);
    let (mut usage, start, before) =
        (Usage::new(&cluster.members), Instant::now(), cluster.finished_writes.get());
    for second in 1..=args.seconds {
        sleep_until(start + Duration::from_secs(second)).await;
        usage.sample(&cluster.members);
    }
    let (writes, seconds) = ((cluster.finished_writes.get() - before) as f64, start.elapsed().as_secs_f64());
    cluster.is_measuring.set(false);
    permits.close();
    pacer.inspect(|pacer| pacer.abort());
    maintenance.abort();
    if let Ok(result) = maintenance.await {
        result?;
    }
    cluster.drain().await;

    let delay_ms = |quantile| cluster.delays.borrow().value_at_quantile(quantile) as f64 / 1e3;
    println!("writes/s\t{:.0}", writes / seconds);
    println!("CPU time of the servers for a write, µs\t{:.1}", usage.processor_s * 1e6 / writes.max(1.0));
    println!("median delay of an event, ms\t{:.2}", delay_ms(0.5));
    println!("p99 of the delay of an event, ms\t{:.2}", delay_ms(0.99));
    println!("memory of a member, MiB\t{:.0}", members::highest(&usage.memory_mib));
    if args.steady {
        for (name, count) in FAULT_NAMES.iter().zip(&cluster.faults) {
            println!("{name}\t{}", count.get());
        }
        for (tenth, samples) in (1..).zip(usage.memory_mib.chunks(usage.memory_mib.len().div_ceil(10))) {
            println!("memory in tenth {tenth} of the time, MiB\t{:.0}", members::highest(samples));
        }
        anyhow::ensure!(!usage.still_grows(), "the memory still grows in the last third of the time");
        anyhow::ensure!(
            writes / seconds >= 0.98 * wanted_rate,
            "the rate is below {wanted_rate:.0} writes/s"
        );
    }
    let faults = FAULT_NAMES.iter().zip(&cluster.faults).filter(|(_, count)| count.get() > 0);
    let faults: Vec<String> = faults.map(|(name, count)| format!("{} {name}", count.get())).collect();
    anyhow::ensure!(faults.is_empty(), "{}", faults.join(", "));
    Ok(())
}
