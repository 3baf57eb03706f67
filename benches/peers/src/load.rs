//! The load generator: clients in a closed loop, each with one request in flight.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use clap::ValueEnum;
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The largest latency recorded; longer ones count as this.
const MAX_LATENCY: Duration = Duration::from_secs(60);
/// The pause of a client after a failed request.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The results are also reported for this number of equal parts of the measured time, as by `quorate bench`.
const PARTS: usize = 10;

/// The options of a measurement.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Operation to measure
    #[arg(long, value_enum)]
    pub op: Op,
    /// Number of clients; each has one request in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub clients: u64,
    /// Duration of the measurement in seconds; ignored by `fill`
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Duration of the warm-up in seconds, which is not measured
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=3600))]
    warmup: u64,
    /// Number of keys, chosen at random
    #[arg(
        long,
        value_name = "N",
        default_value_t = 100_000,
        value_parser = clap::value_parser!(u64).range(1..=10_000_000)
    )]
    pub keys: u64,
    /// Size of a value in bytes
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = 256,
        value_parser = clap::value_parser!(u32).range(0..=1 << 20)
    )]
    pub value_size: u32,
    /// Print JSON on one line, with the same field names as `quorate bench --json`
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Op {
    /// Overwrite keys
    Put,
    /// Read keys
    Get,
    /// Overwrite keys as Kubernetes does: if the revision is the known one, else read and repeat
    Txn,
    /// Write every key once
    Fill,
}

impl Op {
    fn name(self) -> &'static str {
        match self {
            Op::Put => "put",
            Op::Get => "get",
            Op::Txn => "txn",
            Op::Fill => "fill",
        }
    }
}

/// A client of a measured system.
pub trait Client {
    /// Writes a key. Returns when the system has acknowledged the write.
    fn put(&mut self, key: &[u8], value: &[u8]) -> impl Future<Output = anyhow::Result<()>>;
    /// Reads a key. Returns the length of its value, or `None` if the key does not exist.
    fn get(&mut self, key: &[u8]) -> impl Future<Output = anyhow::Result<Option<usize>>>;
    /// Overwrites a key with a conditional transaction.
    fn update(&mut self, _key: &[u8], _value: &[u8]) -> impl Future<Output = anyhow::Result<()>> {
        async { anyhow::bail!("--op txn needs etcd's API") }
    }
}

/// Runs `work` on the current thread.
pub fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// Opens a TCP connection with `TCP_NODELAY`.
pub async fn connect(endpoint: &str) -> anyhow::Result<TcpStream> {
    let connect = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint));
    let stream = connect.await?.with_context(|| format!("cannot connect to {endpoint}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Runs a measurement with these clients, which share `conns` connections, and prints the result.
pub async fn measure<C: Client + 'static>(clients: Vec<C>, conns: u64, args: Args) -> anyhow::Result<()> {
    let load = Rc::new(Load::new(&args));
    let began = Instant::now();
    let start = if args.op == Op::Fill { began } else { began + Duration::from_secs(args.warmup) };
    let end = (args.op != Op::Fill).then(|| start + Duration::from_secs(args.seconds));
    let tasks: Vec<_> =
        clients.into_iter().map(|client| spawn_local(load.clone().client(client, start, end))).collect();
    let seconds = if let Some(end) = end {
        sleep_until(end).await;
        // Requests in flight are not counted.
        tasks.iter().for_each(JoinHandle::abort);
        args.seconds as f64
    } else {
        join(tasks).await?;
        began.elapsed().as_secs_f64()
    };
    let report = load.measured.borrow().report(&args, conns, seconds);
    println!("{}", if args.json { report.to_string() } else { format!("{report:#}") });
    let measured = load.measured.borrow();
    match &measured.first_error {
        Some(error) => anyhow::bail!("{} operations failed; first error: {error}", measured.errors),
        None => Ok(()),
    }
}

async fn join(tasks: Vec<JoinHandle<()>>) -> anyhow::Result<()> {
    for task in tasks {
        task.await.context("a client panicked")?;
    }
    Ok(())
}

struct Load {
    op: Op,
    keys: Vec<Vec<u8>>,
    value: Vec<u8>,
    measured: RefCell<Measured>,
}

impl Load {
    fn new(args: &Args) -> Self {
        Self {
            op: args.op,
            keys: keys(args.keys),
            value: value(args.value_size),
            measured: RefCell::new(Measured::new()),
        }
    }

    /// Sends one request after the other. Requests that are answered between `start` and `end` are counted.
    async fn client<C: Client>(self: Rc<Self>, mut client: C, start: Instant, end: Option<Instant>) {
        let mut random = fastrand::Rng::new();
        loop {
            let number = if self.op == Op::Fill {
                let mut measured = self.measured.borrow_mut();
                measured.filled += 1;
                measured.filled - 1
            } else {
                random.usize(..self.keys.len())
            };
            let Some(key) = self.keys.get(number) else { return };
            let sent = Instant::now();
            let outcome = self.one(&mut client, key).await;
            let answered = Instant::now();
            let failed = outcome.is_err();
            // On a busy machine, this task may be aborted late.
            if answered >= start && end.is_none_or(|end| answered < end) {
                let part = end.map_or(0, |end| part(answered - start, end - start));
                self.measured.borrow_mut().count(part, answered - start, answered - sent, outcome);
            }
            if failed {
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    async fn one<C: Client>(&self, client: &mut C, key: &[u8]) -> anyhow::Result<()> {
        match self.op {
            Op::Put | Op::Fill => return client.put(key, &self.value).await,
            Op::Txn => return client.update(key, &self.value).await,
            Op::Get => {}
        }
        // A system that does not return the value would seem faster than it is.
        let length = client.get(key).await?.context("an existing key was not found")?;
        anyhow::ensure!(
            length == self.value.len(),
            "the value has {length} bytes, expected {}",
            self.value.len()
        );
        Ok(())
    }
}

/// Returns the part of the measured time to which an offset belongs.
fn part(at: Duration, length: Duration) -> usize {
    ((PARTS as f64 * at.as_secs_f64() / length.as_secs_f64()) as usize).min(PARTS - 1)
}

struct Measured {
    /// Latencies in microseconds, for each part of the measured time.
    parts: [Histogram<u64>; PARTS],
    /// The time of the last success, since the start of the measured time.
    latest: Duration,
    /// The longest time between two successes.
    pause: Duration,
    /// The number of keys that `fill` has handed out to clients.
    filled: usize,
    errors: u64,
    first_error: Option<String>,
}

impl Measured {
    fn new() -> Self {
        let part = |_| {
            Histogram::new_with_bounds(1, MAX_LATENCY.as_micros() as u64, 3).expect("valid bounds and digits")
        };
        let (latest, pause) = (Duration::ZERO, Duration::ZERO);
        Self { parts: std::array::from_fn(part), latest, pause, filled: 0, errors: 0, first_error: None }
    }

    fn count(&mut self, part: usize, at: Duration, latency: Duration, outcome: anyhow::Result<()>) {
        match outcome {
            Ok(()) => {
                self.parts[part].saturating_record((latency.as_micros() as u64).max(1));
                self.pause = self.pause.max(at - self.latest);
                self.latest = at;
            }
            Err(error) => {
                self.errors += 1;
                self.first_error.get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }

    fn report(&self, args: &Args, conns: u64, seconds: f64) -> Value {
        let mut all = self.parts[0].clone();
        self.parts[1..].iter().for_each(|part| all.add(part).expect("histograms with the same bounds"));
        let (operations, rate) = (all.len(), all.len() as f64 / seconds);
        let pause = self.pause.max(Duration::from_secs_f64(seconds).saturating_sub(self.latest));
        let part = |part: &Histogram<u64>| {
            let rate = part.len() as f64 / seconds * PARTS as f64;
            json!({ "operations_per_s": rate, "latency_us": latency(part) })
        };
        json!({
            "clients": args.clients, "connections": conns, "keys": args.keys,
            "value_bytes": args.value_size, "seconds": seconds, "operations": operations,
            "operations_per_s": rate, "errors": self.errors, "first_error": self.first_error,
            "tenths": self.parts.iter().map(part).collect::<Vec<_>>(),
            args.op.name(): {
                "operations": operations, "operations_per_s": rate, "latency_us": latency(&all),
                "longest_pause_us": pause.as_micros() as u64,
            },
        })
    }
}

fn latency(histogram: &Histogram<u64>) -> Value {
    let at = |quantile| histogram.value_at_quantile(quantile);
    json!({ "p50": at(0.5), "p90": at(0.9), "p99": at(0.99), "p99.9": at(0.999), "max": histogram.max() })
}

/// Returns a value that is random, so that it cannot be compressed.
pub fn value(bytes: u32) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(bytes as usize).collect()
}

/// Returns `n` keys of equal length, the same as in `quorate bench`.
pub fn keys(n: u64) -> Vec<Vec<u8>> {
    let digits = n.to_string().len();
    (0..n).map(|i| format!("bench:{i:0digits$}").into_bytes()).collect()
}

#[cfg(test)]
mod tests;
