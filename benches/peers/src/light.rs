//! The loads of a small cluster: none, a hundred puts a second, and many writers from its first second on.

use std::cell::Cell;
use std::fs;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::etcd::{Etcd, leader};
use crate::grpc::{Connection, Stream, uri};
use crate::load::{self, Client};
use crate::protobuf::{WatchCreateRequest, WatchRequest, WatchResponse};

const PUTS_PER_SECOND: u32 = 100;
const KEYS: u32 = 1000;
const VALUE_BYTES: u32 = 500;
/// Lets the members finish their start.
const SETTLING: Duration = Duration::from_secs(5);
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

const WRITERS: u64 = 64;
const CONNECTIONS: u64 = 4;
const FIRST_SECONDS: usize = 15;

/// Prints the figures of an idle cluster, and of one with puts at all members in turn and a watcher at each.
pub async fn run(endpoints: Vec<String>, pids: Vec<u32>, seconds: u32) -> anyhow::Result<()> {
    leader(&endpoints).await?;
    sleep(SETTLING).await;
    let before = Scheduled::of(&pids)?;
    sleep(Duration::from_secs(seconds.into())).await;
    let idle = Scheduled::of(&pids)?.since(before, seconds);
    println!("idle, CPU time of the servers in a second, ms\t{:.2}", idle.nanoseconds / 1e6);

    let (sender, mut arrivals) = unbounded_channel();
    let mut writers = Vec::new();
    for endpoint in &endpoints {
        spawn_local(follow(watch(endpoint).await?, sender.clone()));
        writers.push(Etcd::connect(endpoint).await?);
    }
    let (count, value) = (seconds * PUTS_PER_SECOND, load::value(VALUE_BYTES));
    let (before, start) = (Scheduled::of(&pids)?, Instant::now());
    let (mut answers, mut events) = (Vec::new(), Vec::new());
    for number in 0..count {
        sleep_until(start + Duration::from_secs(1) * number / PUTS_PER_SECOND).await;
        let sent = Instant::now();
        let key = format!("light/{}", number % KEYS);
        writers[number as usize % endpoints.len()].put(key.as_bytes(), &value).await?;
        answers.push(sent.elapsed());
        for _ in &endpoints {
            let arrival = timeout(EVENT_TIMEOUT, arrivals.recv()).await.context("an event is missing")?;
            events.push(arrival.expect("this function has a sender")? - sent);
        }
    }
    let put = Scheduled::of(&pids)?.since(before, count);
    println!("CPU time of the servers for a put, µs\t{:.0}", put.nanoseconds / 1e3);
    println!("wake-ups of their threads for a put\t{:.1}", put.turns);
    println!("median delay of a put, ms\t{:.3}", median_ms(answers));
    println!("median delay of an event, ms\t{:.3}", median_ms(events));
    Ok(())
}

/// Prints the puts of the slowest second of a new cluster, as a percentage of those of the median second.
pub async fn start(endpoints: Vec<String>, keys: u64, value_size: u32) -> anyhow::Result<()> {
    let endpoint = &endpoints[leader(&endpoints).await?];
    let (keys, value) = (Rc::new(load::keys(keys)), Rc::new(load::value(value_size)));
    let puts = Rc::new([const { Cell::new(0_u32) }; FIRST_SECONDS]);
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(Etcd::connect(endpoint).await?);
    }
    let (start, mut writers) = (Instant::now(), JoinSet::<anyhow::Result<()>>::new());
    for writer in 0..WRITERS {
        let mut client = connections[(writer % CONNECTIONS) as usize].clone();
        let (keys, value, puts) = (keys.clone(), value.clone(), puts.clone());
        writers.spawn_local(async move {
            loop {
                client.put(&keys[fastrand::usize(..keys.len())], &value).await?;
                let Some(count) = puts.get(start.elapsed().as_secs() as usize) else { return Ok(()) };
                count.update(|count| count + 1);
            }
        });
    }
    writers.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    let mut puts: Vec<u32> = puts.iter().map(Cell::get).collect();
    eprintln!("puts in each second: {puts:?}");
    puts.sort_unstable();
    println!("{:.0}", 100.0 * f64::from(puts[0]) / f64::from(puts[FIRST_SECONDS / 2]));
    Ok(())
}

async fn watch(endpoint: &str) -> anyhow::Result<Stream> {
    let mut connection = Connection::open(endpoint).await?;
    let create =
        WatchCreateRequest { key: b"light/".to_vec(), range_end: b"light0".to_vec(), ..Default::default() };
    connection.push(&WatchRequest { create });
    let mut stream = connection.stream(&uri(endpoint, "/etcdserverpb.Watch/Watch")?).await?;
    let WatchResponse { created, canceled, .. } = stream.next().await?;
    anyhow::ensure!(created && !canceled, "a watcher was not created");
    Ok(stream)
}

/// Reports when each event has arrived.
async fn follow(mut stream: Stream, arrivals: UnboundedSender<anyhow::Result<Instant>>) {
    loop {
        let arrival = stream.next().await.map(|_: WatchResponse| Instant::now());
        let has_failed = arrival.is_err();
        if arrivals.send(arrival).is_err() || has_failed {
            return;
        }
    }
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
}

/// How long and how often the threads of some processes have run.
#[derive(Clone, Copy, Default)]
struct Scheduled {
    nanoseconds: f64,
    turns: f64,
}

impl Scheduled {
    fn of(pids: &[u32]) -> anyhow::Result<Scheduled> {
        let mut sum = Scheduled::default();
        for pid in pids {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let text = fs::read_to_string(thread?.path().join("schedstat"))?;
                let numbers = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
                let [running, _waiting, turns] = numbers[..] else { anyhow::bail!("schedstat has {text:?}") };
                sum.nanoseconds += running;
                sum.turns += turns;
            }
        }
        Ok(sum)
    }

    /// Returns the mean for each of `count` seconds or requests.
    fn since(self, before: Scheduled, count: u32) -> Scheduled {
        let count = f64::from(count);
        Scheduled {
            nanoseconds: (self.nanoseconds - before.nanoseconds) / count,
            turns: (self.turns - before.turns) / count,
        }
    }
}
