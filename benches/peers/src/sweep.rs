//! A short measurement of each call that real programs make, at one member. Every response is checked.

mod gateway;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::gateway::Gateway;
use crate::grpc::{Connection, Stream, uri};
use crate::protobuf::*;
use crate::{etcd, load};

const KEYS: usize = 10_000;
const VALUE_BYTES: u32 = 256;
const CLIENTS: usize = 64;
/// The clients of calls that take turns in any case.
const FEW_CLIENTS: usize = 4;
const CONNECTIONS: usize = 4;
const LEASE_TTL_S: i64 = 600;
/// The watches or leases of one large client.
const PER_STREAM: usize = 1000;
const OPEN_PUTS_PER_SECOND: u32 = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Call {
    Get,
    LoneGet,
    List,
    Page,
    Count,
    PastList,
    OpenWatch,
    ResumeWatch,
    ResumeStream,
    JsonGet,
    JsonList,
    JsonPut,
    Put,
    ReadingTxn,
    WritingTxn,
    DeletePrefix,
    Lock,
    LogIn,
    Renew,
    RenewStream,
    Grant,
}

impl Call {
    fn clients(self) -> usize {
        match self {
            Call::LoneGet | Call::ResumeStream | Call::RenewStream => 1,
            Call::Lock | Call::LogIn => FEW_CLIENTS,
            _ => CLIENTS,
        }
    }
}

/// The reads of the past come before the writes, so that all systems have the same history for them.
const ROWS: &[(Call, &str)] = &[
    (Call::Get, "get"),
    (Call::LoneGet, "get of one client, ms"),
    (Call::List, "list 10 keys"),
    (Call::Page, "list a page of 500 keys"),
    (Call::Count, "count 10,000 keys"),
    (Call::PastList, "list 10 keys at a past revision"),
    (Call::OpenWatch, "open a watch"),
    (Call::ResumeWatch, "resume a watch with 10 events"),
    (Call::ResumeStream, "resume 1,000 watches on one stream, ms"),
    (Call::JsonGet, "get in JSON"),
    (Call::JsonList, "list 10 keys in JSON"),
    (Call::JsonPut, "put in JSON"),
    (Call::Put, "put"),
    (Call::ReadingTxn, "list 10 keys in a transaction"),
    (Call::WritingTxn, "put and list in a transaction"),
    (Call::DeletePrefix, "create and delete a prefix"),
    (Call::Lock, "pass a contended lock"),
    (Call::LogIn, "log in"),
    (Call::Renew, "renew a lease"),
    (Call::RenewStream, "renew 1,000 leases on one stream, ms"),
    (Call::Grant, "grant a lease"),
];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Client address of the member
    endpoint: String,
    /// Duration of each measurement in milliseconds. A quarter of that precedes it as a warm-up
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(100..))]
    ms: u64,
    /// Also log in as this user, whose password is its name
    #[arg(long)]
    user: Option<String>,
    /// Measure only the rows whose names contain this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
}

struct Sweep {
    args: Args,
    value: Vec<u8>,
    connections: Vec<Connection>,
    /// The revision after which the first tenth of the keys was written again.
    past: i64,
}

fn key(number: usize) -> String {
    format!("sweep/k/{number:04}")
}

/// Returns a range with ten of the first `keys` keys.
fn ten_of(keys: usize) -> RangeRequest {
    RangeRequest::prefix(&format!("sweep/k/{:03}", fastrand::usize(..keys / 10)))
}

/// Prints a line for each row, with its name and its figure.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(Connection::open(&args.endpoint).await?);
    }
    let value = load::value(VALUE_BYTES);
    let fill =
        |keys| etcd::fill(&args.endpoint, (0..keys).map(|number| key(number).into()).collect(), &value);
    fill(KEYS).await?;
    let range = uri(&args.endpoint, "/etcdserverpb.KV/Range")?;
    let past = connections[0].push(&ten_of(KEYS)).ask::<RangeResponse>(&range).await?.header.revision;
    fill(KEYS / 10).await?;
    let sweep = Rc::new(Sweep { args, value, connections, past });
    for (call, name) in ROWS {
        if name.contains(&sweep.args.only) && (*call != Call::LogIn || sweep.args.user.is_some()) {
            let rate = sweep.rate(*call).await.context(name)?;
            println!("{name}\t{:.3}", if call.clients() == 1 { 1000.0 / rate } else { rate });
        }
    }
    let name = "median delay of 1,000 puts/s, ms";
    if name.contains(&sweep.args.only) {
        print!("{name}\t");
        etcd::print_median(sweep.open_load().await?)?;
    }
    Ok(())
}

impl Sweep {
    fn client(self: &Rc<Self>, number: usize) -> Client {
        let connection = self.connections[number % CONNECTIONS].clone();
        Client {
            sweep: self.clone(),
            number,
            connection,
            lease: 0,
            renewed: Vec::new(),
            renewals: None,
            gateway: None,
        }
    }

    /// Returns the calls per second of clients that each have one call in flight.
    async fn rate(self: &Rc<Self>, call: Call) -> anyhow::Result<f64> {
        let mut preparing = JoinSet::new();
        for number in 0..call.clients() {
            preparing.spawn_local(self.client(number).prepare(call));
        }
        let clients = preparing.join_all().await;
        let duration = Duration::from_millis(self.args.ms);
        let start = Instant::now() + duration / 4;
        let end = start + duration;
        let calls = Rc::new(Cell::new(0.0));
        let mut running = JoinSet::<anyhow::Result<()>>::new();
        for client in clients {
            let mut client = client?;
            let calls = calls.clone();
            running.spawn_local(async move {
                while let began = Instant::now()
                    && began < end
                {
                    client.call(call).await?;
                    let ended = Instant::now();
                    // Slow calls end in waves, so each counts with its part of the measured time.
                    let part = (ended.min(end) - began.max(start)).div_duration_f64(ended - began);
                    calls.update(|calls| calls + part);
                }
                Ok(())
            });
        }
        running.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        Ok(calls.get() / duration.as_secs_f64())
    }

    /// Returns the delays of puts that start at a fixed rate, however many are unanswered.
    async fn open_load(self: &Rc<Self>) -> anyhow::Result<Vec<Duration>> {
        let start = Instant::now();
        let mut puts = JoinSet::new();
        for number in 0..OPEN_PUTS_PER_SECOND * self.args.ms as u32 / 1000 {
            let due = start + Duration::from_secs(1) * number / OPEN_PUTS_PER_SECOND;
            sleep_until(due).await;
            let mut client = self.client(number as usize);
            puts.spawn_local(async move { client.call(Call::Put).await.map(|()| due.elapsed()) });
        }
        puts.join_all().await.into_iter().collect()
    }
}

struct Client {
    sweep: Rc<Sweep>,
    number: usize,
    connection: Connection,
    lease: i64,
    /// The leases that it renews together.
    renewed: Vec<i64>,
    renewals: Option<Stream>,
    gateway: Option<Gateway>,
}

impl Client {
    /// Gets what the call needs beside the connection.
    async fn prepare(mut self, call: Call) -> anyhow::Result<Client> {
        if matches!(call, Call::JsonGet | Call::JsonList | Call::JsonPut) {
            self.gateway = Some(Gateway::connect(&self.sweep.args.endpoint).await?);
        }
        if call == Call::Lock {
            self.call(Call::Grant).await?;
        }
        if matches!(call, Call::Renew | Call::RenewStream) {
            let mut grants = JoinSet::new();
            for _ in 0..if call == Call::Renew { 1 } else { PER_STREAM } {
                let mut client = self.sweep.client(self.number);
                grants.spawn_local(async move { client.call(Call::Grant).await.map(|()| client.lease) });
            }
            self.renewed = grants.join_all().await.into_iter().collect::<anyhow::Result<_>>()?;
            let first = LeaseKeepAliveRequest { id: self.renewed[0] };
            let stream = self.stream("/etcdserverpb.Lease/LeaseKeepAlive", first).await?;
            self.renewals.insert(stream).next::<LeaseResponse>().await?;
        }
        Ok(self)
    }

    async fn call(&mut self, call: Call) -> anyhow::Result<()> {
        let sweep = self.sweep.clone();
        let any_key = key(fastrand::usize(..KEYS)).into_bytes();
        let base64 = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
        match call {
            Call::Get | Call::LoneGet => self.list(RangeRequest::get(&any_key), 1).await?,
            Call::List => self.list(ten_of(KEYS), 10).await?,
            Call::Page => {
                let key = key(500 * fastrand::usize(..KEYS / 500)).into();
                self.list(RangeRequest { key, limit: 500, ..RangeRequest::prefix("sweep/k/") }, 500).await?;
            }
            Call::Count => {
                let request = RangeRequest { count_only: true, ..RangeRequest::prefix("sweep/k/") };
                let response: RangeResponse = self.ask("/etcdserverpb.KV/Range", request).await?;
                ensure!(response.count == KEYS as u64);
            }
            Call::PastList => {
                self.list(RangeRequest { revision: sweep.past, ..ten_of(KEYS / 10) }, 10).await?
            }
            Call::OpenWatch => self.watch(0, 0).await?,
            Call::ResumeWatch => self.watch(sweep.past + 1, 10).await?,
            Call::ResumeStream => self.resume_all().await?,
            Call::JsonGet => self.post("kv/range", json!({"key": base64(&any_key)}), 1).await?,
            Call::JsonList => {
                let RangeRequest { key, range_end, .. } = ten_of(KEYS);
                self.post("kv/range", json!({"key": base64(&key), "range_end": base64(&range_end)}), 10)
                    .await?;
            }
            Call::JsonPut => {
                self.post("kv/put", json!({"key": base64(&any_key), "value": base64(&sweep.value)}), 0)
                    .await?;
            }
            Call::Put => self.ask("/etcdserverpb.KV/Put", PutRequest::new(&any_key, &sweep.value)).await?,
            Call::ReadingTxn | Call::WritingTxn => {
                let put = (call == Call::WritingTxn).then(|| PutRequest::new(&any_key, &sweep.value));
                let request = TxnRequest::list(b"sweep/absent", put, ten_of(KEYS));
                ensure!(self.ask::<TxnResponse>("/etcdserverpb.KV/Txn", request).await?.records() == 10);
            }
            Call::DeletePrefix => {
                let prefix = format!("sweep/d/{}/", self.number);
                let keys = ["a", "b", "c"].map(|name| format!("{prefix}{name}").into());
                self.ask::<()>("/etcdserverpb.KV/Txn", TxnRequest::puts(&keys, &sweep.value)).await?;
                let RangeRequest { key, range_end, .. } = RangeRequest::prefix(&prefix);
                let request = DeleteRangeRequest { key, range_end, prev_kv: true };
                let response: DeleteRangeResponse = self.ask("/etcdserverpb.KV/DeleteRange", request).await?;
                ensure!(response.prev_kvs.len() == keys.len());
            }
            Call::Lock => {
                let request = LockRequest { name: "sweep/lock".into(), lease: self.lease };
                let LockResponse { key } = self.ask("/v3lockpb.Lock/Lock", request).await?;
                self.ask::<()>("/v3lockpb.Lock/Unlock", UnlockRequest { key }).await?;
            }
            Call::LogIn => {
                let name = sweep.args.user.clone().expect("the row needs a user");
                let request = AuthenticateRequest { password: name.clone(), name };
                self.ask::<()>("/etcdserverpb.Auth/Authenticate", request).await?;
            }
            // Go's client sends all renewals that are due, without waiting for a response.
            Call::Renew | Call::RenewStream => {
                let stream = self.renewals.as_mut().expect("it is prepared");
                for id in &self.renewed {
                    stream.send(&LeaseKeepAliveRequest { id: *id })?;
                }
                for _ in &self.renewed {
                    ensure!(stream.next::<LeaseResponse>().await?.ttl == LEASE_TTL_S);
                }
            }
            Call::Grant => {
                let request = LeaseGrantRequest { ttl: LEASE_TTL_S };
                self.lease = self.ask::<LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", request).await?.id;
            }
        }
        Ok(())
    }

    async fn ask<M: Message + Default>(&mut self, path: &str, request: impl Message) -> anyhow::Result<M> {
        self.connection.push(&request).ask(&uri(&self.sweep.args.endpoint, path)?).await
    }

    async fn stream(&mut self, path: &str, request: impl Message) -> anyhow::Result<Stream> {
        self.connection.push(&request).stream(&uri(&self.sweep.args.endpoint, path)?).await
    }

    async fn list(&mut self, request: RangeRequest, records: usize) -> anyhow::Result<()> {
        ensure!(self.ask::<RangeResponse>("/etcdserverpb.KV/Range", request).await?.kvs.len() == records);
        Ok(())
    }

    async fn post(&mut self, path: &str, request: serde_json::Value, records: usize) -> anyhow::Result<()> {
        let response = self.gateway.as_mut().expect("it is prepared").post(path, &request).await?;
        ensure!(response.matches("\"value\"").count() == records);
        Ok(())
    }

    /// Resumes watchers that have missed no event. Go's client waits for each before it sends the next.
    async fn resume_all(&mut self) -> anyhow::Result<()> {
        let start_revision = self.sweep.past + 1;
        let request = |number| {
            let key = key(KEYS - number).into();
            WatchRequest {
                create: WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() },
            }
        };
        let mut stream = self.stream("/etcdserverpb.Watch/Watch", request(1)).await?;
        for number in 1..=PER_STREAM {
            if number > 1 {
                stream.send(&request(number))?;
            }
            let response: WatchResponse = stream.next().await?;
            ensure!(response.created && !response.canceled);
        }
        Ok(())
    }

    /// Opens a stream with one watcher, and closes it after this many events.
    async fn watch(&mut self, start_revision: i64, events: usize) -> anyhow::Result<()> {
        let RangeRequest { key, range_end, .. } = ten_of(KEYS / 10);
        let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let mut stream = self.stream("/etcdserverpb.Watch/Watch", WatchRequest { create }).await?;
        let mut received = 0;
        loop {
            let response: WatchResponse = stream.next().await?;
            ensure!(!response.canceled);
            received += response.events.len();
            if received >= events {
                return Ok(());
            }
        }
    }
}
