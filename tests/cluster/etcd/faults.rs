//! A history that is recorded through the port under kills and partitions is linearizable.
//!
//! For a longer run: `QUORATE_FAULT_SECONDS=300 cargo test --test cluster etcd::faults -- --nocapture`

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use common::Cluster;
use common::nemesis::{Fault, InjectedNetworkFaults, Nemesis};
use common::wait::wait_until;
use fastrand::Rng;
use futures_util::future::join_all;
use http_body_util::BodyExt;
use quorate::internal::logic::kv::op::{Command, Compare, Op, OpResult, Record, Reply, Txn};
use quorate::logic::verify::{Answer, Operation};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::Port;
use super::client::{Etcd, b64, number, put, range, text};
use crate::random_faults::{CONFIG, Run, assert_linearizable};

const FAULTS: [Fault; 6] =
    [Fault::KillLeader, Fault::Partition, Fault::Kill, Fault::Mute, Fault::Deaf, Fault::StopLeader];
const CLIENTS: u64 = 9;
/// The clients use this many keys at a time, and new ones after `PER_EPOCH` operations, which keeps the search short.
const KEYS: u64 = 4;
const PER_EPOCH: u64 = 300;
/// After this time, the outcome of a call is recorded as unknown.
const DEADLINE: Duration = Duration::from_secs(5);

struct Recording {
    began: Instant,
    is_over: Cell<bool>,
    started: Cell<u64>,
    history: RefCell<Vec<Operation>>,
}

impl Recording {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Makes a call and records it. Returns its response, if it has succeeded.
    async fn perform(&self, client: u64, etcd: &Etcd, call: Call) -> Option<Value> {
        let called = self.now();
        let exchange = async {
            let response = etcd.post(call.path, call.request.to_string()).await.ok()?;
            let is_ok = response.status() == 200;
            let body = response.into_body().collect().await.ok()?.to_bytes();
            is_ok.then(|| serde_json::from_slice::<Value>(&body).expect("JSON"))
        };
        let response = timeout(DEADLINE, exchange).await.ok().flatten();
        let answer = response.as_ref().map_or(Answer::Unknown, |response| {
            let revision = number(&response["header"]["revision"]) as u64;
            Answer::Ok(Reply { revision, result: (call.result)(response) })
        });
        let operation =
            Operation { client, call: called, returned: self.now(), command: call.command, answer };
        self.history.borrow_mut().push(operation);
        response
    }

    async fn run_client(&self, client: u64, address: String, run: &Run) {
        let (mut rng, mut version) = (Rng::with_seed(run.seed * 1000 + client), 0);
        while !self.is_over.get() {
            let Ok(etcd) = Etcd::try_connect(&address, None).await else {
                sleep(Duration::from_millis(20)).await;
                continue;
            };
            while !self.is_over.get() {
                let started = self.started.replace(self.started.get() + 1);
                let (key, value) =
                    (format!("{}/{}", started / PER_EPOCH, rng.u64(..KEYS)), started.to_string());
                let call = match rng.u8(..10) {
                    0..4 => Call::get(&key),
                    4..6 => Call::put(&key, &value),
                    6 => Call::delete(&key),
                    _ => Call::swap(&key, version, &value),
                };
                let response = self.perform(client, &etcd, call).await;
                sleep(run.pause.mul_f64(rng.f64())).await;
                let Some(response) = response else { break };
                version = number(&response["kvs"][0]["version"]) as u64;
            }
        }
    }

    fn has_succeeded_since(&self, client: u64, moment: u64) -> bool {
        let history = self.history.borrow();
        let mut recent = history.iter().rev().take_while(|operation| operation.returned > moment);
        recent.any(|operation| {
            operation.client == client && operation.call > moment && operation.answer != Answer::Unknown
        })
    }
}

/// A request, with the same in the terms of the checker.
struct Call {
    path: &'static str,
    request: Value,
    command: Command,
    result: fn(&Value) -> OpResult,
}

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

fn found(response: &Value) -> OpResult {
    OpResult::Record(response["kvs"].get(0).map(|kv| Record {
        key: text(&kv["key"]).into(),
        value: text(&kv["value"]).into(),
        version: number(&kv["version"]) as u64,
        created: number(&kv["create_revision"]) as u64,
        modified: number(&kv["mod_revision"]) as u64,
        ..Record::default()
    }))
}

impl Call {
    fn get(key: &str) -> Call {
        let command = Command::Do(Op::Get { key: bytes(key) });
        Call { path: "/v3/kv/range", request: range(key, ""), command, result: found }
    }

    fn put(key: &str, value: &str) -> Call {
        let command = Command::Do(Op::put(bytes(key), bytes(value)));
        Call { path: "/v3/kv/put", request: put(key, value), command, result: |_| OpResult::Version(0) }
    }

    fn delete(key: &str) -> Call {
        let command = Command::Do(Op::Delete { key: bytes(key) });
        let result = |response: &Value| OpResult::Deleted(number(&response["deleted"]) == 1);
        Call { path: "/v3/kv/deleterange", request: range(key, ""), command, result }
    }

    fn swap(key: &str, version: u64, value: &str) -> Call {
        let request = json!({
            "compare": [{"key": b64(key), "target": "VERSION", "version": version}],
            "success": [{"request_put": put(key, value)}],
            "failure": [{"request_range": range(key, "")}],
        });
        let command = Command::Txn(Txn {
            compare: vec![Compare::version(bytes(key), version)],
            then: vec![Op::put(bytes(key), bytes(value))],
            or_else: vec![Op::Get { key: bytes(key) }],
        });
        let result = |response: &Value| {
            let succeeded = response["succeeded"] == true;
            let result = if succeeded {
                OpResult::Version(0)
            } else {
                found(&response["responses"][0]["response_range"])
            };
            OpResult::Txn { succeeded, results: vec![result] }
        };
        Call { path: "/v3/kv/txn", request, command, result }
    }
}

#[tokio::test]
async fn the_port_is_linearizable_under_kills_and_partitions() {
    let (port, run) = (Port::reserve(), Run::from_environment(0));
    let cluster = Cluster::start(3, &format!("{CONFIG}{}", port.config("")));
    let admin = cluster.client().await;
    let network = InjectedNetworkFaults { cluster: &cluster, admin: &admin };
    let nemesis = Nemesis { cluster: &cluster, admin: &admin, network };
    let recording = Recording {
        began: Instant::now(),
        is_over: Cell::new(false),
        started: Cell::new(0),
        history: RefCell::default(),
    };
    let clients =
        join_all((0..CLIENTS).map(|client| recording.run_client(client, port.of(client % 3 + 1), &run)));
    let faults = async {
        let (mut rng, mut count) = (Rng::with_seed(run.seed), 0);
        loop {
            let healed = recording.now();
            let are_served =
                async || (0..CLIENTS).all(|client| recording.has_succeeded_since(client, healed));
            wait_until("all clients are served", are_served).await;
            if count >= FAULTS.len() && recording.began.elapsed().as_secs() >= run.seconds {
                recording.is_over.set(true);
                return count;
            }
            nemesis.inject(FAULTS[count % FAULTS.len()], &mut rng).await;
            sleep(Duration::from_millis(rng.u64(700..1500))).await;
            nemesis.heal().await;
            count += 1;
        }
    };
    let (_, faults) = tokio::join!(clients, faults);

    // A lost write is noticed even if no client has read its key since.
    let etcd = Etcd::connect(&port.of(1)).await;
    for (epoch, key) in
        (0..=recording.started.get() / PER_EPOCH).flat_map(|epoch| (0..KEYS).map(move |key| (epoch, key)))
    {
        let read =
            async || recording.perform(CLIENTS, &etcd, Call::get(&format!("{epoch}/{key}"))).await.is_some();
        wait_until("the key is read", read).await;
    }
    let history = recording.history.into_inner();
    let (all, unknown) =
        (history.len(), history.iter().filter(|operation| operation.answer == Answer::Unknown).count());
    assert_linearizable("etcd", &run, history);
    println!(
        "seed {}: {all} calls, {unknown} of them without an answer, {faults} faults: linearizable",
        run.seed
    );
}
