//! Measures replicated state machines: `cargo bench --bench rsm [-- PART...]`.
//!
//! Three node processes run under `quorate up`. The parts are:
//!
//! * `rates`: commands per second and their median latency beside native puts, in alternating pairs, with 1, 64 and
//!   1,000 callers. A command and a put both carry 100 bytes.
//! * `history`: the keys in the store, and the time to open a new copy, after more and more commands on a small state.
//! * `large`: a state of 200 MB.
//! * `many`: 10,000 machines in one process.

use std::time::{Duration, Instant};

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::{join_all, try_join_all};
use quorate::client::{Bytes, Client, Range};
use quorate::rsm::{Meta, Replicated, StateMachine};
use serde::{Deserialize, Serialize};

const PAIRS: usize = 5;
const TIME: Duration = Duration::from_secs(2);
const BLOBS: usize = 2000;
const BLOB_BYTES: usize = 100_000;
const PAYLOAD: Bytes = Bytes::from_static(&[b'v'; 100]);

/// Counts its commands.
#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = Bytes;
    type Reply = u64;

    fn apply(&mut self, _: Bytes, _: &Meta) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Keeps its first commands.
#[derive(Default, Serialize, Deserialize)]
struct Blobs(Vec<Bytes>);

impl StateMachine for Blobs {
    type Command = Bytes;
    type Reply = ();

    fn apply(&mut self, blob: Bytes, _: &Meta) {
        if self.0.len() < BLOBS {
            self.0.push(blob);
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // Cargo adds `--bench`.
    let mut parts: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if parts.is_empty() {
        parts = ["rates", "history", "large", "many"].map(str::to_owned).to_vec();
    }
    for part in parts {
        let config = "[log]\nlevel = \"warn\"\n";
        let cluster = Cluster::start(3, &[config, common::QUICK_FAILOVER].concat());
        let client = cluster.client().await.with_deadline(Duration::from_secs(60));
        match &*part {
            "rates" => rates(&client).await,
            "history" => history(&client).await,
            "large" => large(&client).await,
            "many" => many(&client).await,
            _ => panic!("there is no part {part}; choose rates, history, large or many"),
        }
    }
}

async fn open<M: StateMachine>(client: &Client, name: &str) -> Replicated<M> {
    client.replicate(name).await.expect("the machine opens")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Returns the calls per second, and their median latency in milliseconds.
async fn measure(callers: usize, call: impl AsyncFn()) -> (f64, f64) {
    let began = Instant::now();
    let caller = async || {
        let mut latencies = Vec::new();
        while began.elapsed() < TIME {
            let sent = Instant::now();
            call().await;
            latencies.push(sent.elapsed().as_secs_f64() * 1000.0);
        }
        latencies
    };
    let latencies = join_all((0..callers).map(|_| caller())).await.concat();
    (latencies.len() as f64 / began.elapsed().as_secs_f64(), median(latencies))
}

async fn rates(client: &Client) {
    let counter = open::<Counter>(client, "counter").await;
    let put = async || {
        client.put(format!("key/{}", fastrand::u32(..1000)), PAYLOAD).await.expect("the store serves");
    };
    let submit = async || {
        counter.submit(PAYLOAD).await.expect("the store serves");
    };
    println!("callers    puts/s  commands/s  ratio    put ms  command ms  ratio");
    for callers in [1, 64, 1000] {
        let mut pairs = Vec::new();
        for _ in 0..PAIRS {
            let (puts, put_ms) = measure(callers, &put).await;
            let (commands, command_ms) = measure(callers, &submit).await;
            pairs.push([puts, commands, commands / puts, put_ms, command_ms, command_ms / put_ms]);
        }
        let [puts, commands, rate, put_ms, command_ms, latency] =
            std::array::from_fn(|column| median(pairs.iter().map(|pair| pair[column]).collect()));
        println!(
            "{callers:>7}{puts:>10.0}{commands:>12.0}{rate:>7.2}{put_ms:>10.2}{command_ms:>12.2}{latency:>7.2}"
        );
    }
}

/// Returns the number and the size of the keys of a machine, when no snapshot is being written.
async fn stored(client: &Client, name: &str) -> (usize, usize) {
    let claim = format!("{name}/{{{name}}}/writing");
    wait_until("the end of a snapshot", async || client.get(&claim).await.is_ok_and(|found| found.is_none()))
        .await;
    let records = client.pages(Range::prefix(format!("{name}/"))).all().await.expect("the store serves");
    (records.len(), records.iter().map(|record| record.payload()).sum())
}

async fn history(client: &Client) {
    const CALLERS: u64 = 1000;
    let counter = open::<Counter>(client, "counter").await;
    println!("  commands   keys     bytes  a new copy");
    let mut submitted = 0;
    for commands in [10_000, 100_000, 1_000_000, 10_000_000] {
        let caller = async || {
            for _ in 0..(commands - submitted) / CALLERS {
                counter.submit(Bytes::from_static(b"v")).await.expect("the store serves");
            }
        };
        join_all((0..CALLERS).map(|_| caller())).await;
        submitted = commands;
        let (keys, bytes) = stored(client, "counter").await;
        let began = Instant::now();
        let copy = open::<Counter>(client, "counter").await;
        println!("{commands:>10}{keys:>7}{bytes:>10}{:>12.1?}", began.elapsed());
        assert_eq!(copy.query(|counter| counter.0).await, Ok(commands));
    }
}

async fn large(client: &Client) {
    let blobs = open::<Blobs>(client, "blobs").await;
    // The commands go on until a snapshot has the whole state.
    let chunks = Range::prefix("blobs/{blobs}/chunk/");
    let has_snapshot = async || {
        let is_writing = client.get("blobs/{blobs}/writing").await.expect("the store serves").is_some();
        !is_writing
            && client.count(chunks.clone(), 0).await.expect("the store serves")
                > (BLOBS * BLOB_BYTES / (512 << 10)) as u64
    };
    while !has_snapshot().await {
        let blob = |_| Bytes::from_iter(std::iter::repeat_with(|| fastrand::u8(..)).take(BLOB_BYTES));
        try_join_all((0..10).map(blob).map(|blob| blobs.submit(blob))).await.expect("the store serves");
    }
    let (keys, bytes) = stored(client, "blobs").await;
    let began = Instant::now();
    let copy = open::<Blobs>(client, "blobs").await;
    println!(
        "a state of {} MB: {keys} keys of {} MB; a new copy in {:.1?}",
        BLOBS * BLOB_BYTES / 1_000_000,
        bytes / 1_000_000,
        began.elapsed()
    );
    let digest = |blobs: &Blobs| (blobs.0.len(), crc32fast::hash(&blobs.0.concat()));
    assert_eq!(copy.query(digest).await, blobs.query(digest).await);
}

async fn many(client: &Client) {
    let began = Instant::now();
    let names: Vec<String> = (0..10_000).map(|number| format!("counter-{number}")).collect();
    let counters = join_all(names.iter().map(|name| open::<Counter>(client, name))).await;
    let opened = began.elapsed();
    let replies = try_join_all(counters.iter().map(|counter| counter.submit(PAYLOAD))).await;
    assert_eq!(replies, Ok(vec![1; 10_000]));
    println!(
        "10,000 machines: opened in {opened:.1?}; a command to each in {:.1?}",
        began.elapsed() - opened
    );
}
