//! The client of etcd's API, for etcd and for the etcd port of Quorate.
//!
//! All connections go to the leader, so that no request is forwarded, unless the leader is about to be killed.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use http::Uri;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::grpc::{Connection, uri};
use crate::load::{self, Args, Client, Op};
use crate::protobuf::{PutRequest, RangeRequest, RangeResponse, StatusResponse, TxnRequest, TxnResponse};

/// The time limit for the cluster to load its data and elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How long the client of a follower waits before it repeats a put. etcd takes seven seconds to give up a request that
/// it has forwarded to a dead leader.
const PATIENCE: Duration = Duration::from_millis(100);
/// The range of all keys of the load generator.
const KEYS: (&[u8], &[u8]) = (b"bench:", b"bench;");
const LISTS: usize = 5;
/// The limits of a transaction that fills the store, and the number of them in flight.
const FILL_KEYS: usize = 100;
const FILL_BYTES: usize = 256 << 10;
const FILL_CLIENTS: usize = 4;

/// Measures the cluster and prints the result.
pub async fn run(
    endpoints: Vec<String>,
    conns: Option<u64>,
    at_follower: bool,
    args: Args,
) -> anyhow::Result<()> {
    let leader = leader(&endpoints).await?;
    let endpoint = &endpoints[(leader + usize::from(at_follower)) % endpoints.len()];
    if args.op == Op::Fill {
        return fill(endpoint, load::keys(args.keys), &load::value(args.value_size)).await;
    }
    let conns = conns.unwrap_or(args.clients.min(64)).min(args.clients);
    let revisions = Rc::new(RefCell::new(HashMap::new()));
    if args.op == Op::Txn {
        let mut client = Etcd::connect(endpoint).await?;
        for pair in RangeResponse::decode(client.list(0, true).await?)?.kvs {
            revisions.borrow_mut().insert(pair.key.to_vec(), pair.mod_revision);
        }
    }
    let mut connections = Vec::new();
    for _ in 0..conns {
        let client = Etcd::connect(endpoint).await?;
        connections.push(Etcd { revisions: revisions.clone(), repeats: at_follower, ..client });
    }
    let clients = (0..args.clients).map(|n| connections[(n % conns) as usize].clone()).collect();
    load::measure(clients, conns, args).await?;
    // After a leader change, requests are forwarded, which makes them slower.
    if !at_follower && self::leader(&endpoints).await? != leader {
        eprintln!("note: the leader changed during the measurement");
    }
    Ok(())
}

/// Gives all keys this value, many in each transaction.
pub async fn fill(endpoint: &str, keys: Vec<Vec<u8>>, value: &[u8]) -> anyhow::Result<()> {
    let client = Etcd::connect(endpoint).await?;
    let mut in_flight = JoinSet::<anyhow::Result<()>>::new();
    for keys in keys.chunks((FILL_BYTES / value.len().max(1)).clamp(1, FILL_KEYS)) {
        if in_flight.len() == FILL_CLIENTS {
            in_flight.join_next().await.expect("it is not empty")??;
        }
        let (mut client, request) = (client.clone(), TxnRequest::puts(keys, value));
        in_flight
            .spawn_local(async move { client.connection.push(&request).call(&client.txn).await.map(drop) });
    }
    in_flight.join_all().await.into_iter().collect()
}

/// Prints the median time in milliseconds of a request for this many keys with their values.
pub async fn list(endpoints: Vec<String>, keys: u64) -> anyhow::Result<()> {
    let mut client = Etcd::connect(&endpoints[leader(&endpoints).await?]).await?;
    let mut times = Vec::new();
    for _ in 0..LISTS {
        let sent = Instant::now();
        let response = client.list(keys, false).await?;
        times.push(sent.elapsed());
        let found = RangeResponse::decode(response)?.kvs.len() as u64;
        anyhow::ensure!(found == keys, "the list has {found} keys, expected {keys}");
    }
    print_median(times)
}

/// Prints the median in milliseconds.
pub fn print_median(mut times: Vec<Duration>) -> anyhow::Result<()> {
    times.sort_unstable();
    println!("{:.3}", times.get(times.len() / 2).context("nothing was measured")?.as_secs_f64() * 1e3);
    Ok(())
}

/// Returns the position of the leader. Waits until there is one that answers a read.
pub async fn leader(endpoints: &[String]) -> anyhow::Result<usize> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        let mut last = None;
        for (position, endpoint) in endpoints.iter().enumerate() {
            match leads(endpoint).await {
                Ok(true) => return Ok(position),
                Ok(false) => {}
                Err(error) => last = Some(error),
            }
        }
        if Instant::now() >= deadline {
            let none = anyhow::anyhow!("no leader within {} s", LEADER_TIMEOUT.as_secs());
            return Err(last.map_or(none, |error| error.context("no leader found")));
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn leads(endpoint: &str) -> anyhow::Result<bool> {
    let mut client = Etcd::connect(endpoint).await?;
    let uri = uri(endpoint, "/etcdserverpb.Maintenance/Status")?;
    let StatusResponse { header, leader } =
        StatusResponse::decode(client.connection.push(&()).call(&uri).await?)?;
    Ok(leader != 0 && leader == header.member_id && client.get(KEYS.0).await.is_ok())
}

#[derive(Clone)]
pub struct Etcd {
    connection: Connection,
    put: Uri,
    range: Uri,
    txn: Uri,
    /// The revision of the last change of each key, as the cache of a Kubernetes API server has it.
    revisions: Rc<RefCell<HashMap<Vec<u8>, i64>>>,
    /// Whether a put is repeated until it succeeds.
    repeats: bool,
}

impl Etcd {
    pub async fn connect(endpoint: &str) -> anyhow::Result<Etcd> {
        let of = |method| uri(endpoint, &format!("/etcdserverpb.KV/{method}"));
        let (put, range, txn) = (of("Put")?, of("Range")?, of("Txn")?);
        let connection = Connection::open(endpoint).await?;
        Ok(Etcd { connection, put, range, txn, revisions: Rc::default(), repeats: false })
    }

    async fn list(&mut self, limit: u64, keys_only: bool) -> anyhow::Result<&[u8]> {
        let request = RangeRequest {
            key: KEYS.0.to_vec(),
            range_end: KEYS.1.to_vec(),
            limit,
            keys_only,
            ..RangeRequest::default()
        };
        self.connection.push(&request).call(&self.range).await
    }
}

impl Client for Etcd {
    async fn put(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        loop {
            let call = self.connection.push(&PutRequest::new(key, value)).call(&self.put);
            if !self.repeats {
                return call.await.map(drop);
            }
            match timeout(PATIENCE, call).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) => sleep(RETRY_PAUSE).await,
                Err(_) => {}
            }
        }
    }

    async fn get(&mut self, key: &[u8]) -> anyhow::Result<Option<usize>> {
        let response = self.connection.push(&RangeRequest::get(key)).call(&self.range).await?;
        Ok(RangeResponse::decode(response)?.kvs.last().map(|pair| pair.value.len()))
    }

    async fn update(&mut self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        loop {
            let known = *self.revisions.borrow().get(key).context("an existing key was not found")?;
            let request = self.connection.push(&TxnRequest::update(key, known, value));
            let response = TxnResponse::decode(request.call(&self.txn).await?)?;
            if let Some(known) = self.revisions.borrow_mut().get_mut(key) {
                *known = response.revision().max(*known);
            }
            if response.succeeded {
                return Ok(());
            }
        }
    }
}
