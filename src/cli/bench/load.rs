//! Generates the load with the client library.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use tokio::task::JoinHandle;

use super::{Args, Workload, direct};
use crate::cli::cluster::{Target, close, probe};
use crate::cli::progress::Progress;
use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::Sharding;
use crate::logic::kv::op::{Op, Range};
use crate::node::exit::Failure;

/// The highest latency of the histograms. Higher ones are counted as this one.
const MAX_LATENCY: Duration = Duration::from_secs(60);
/// The pause of a client after a failure, which keeps the load on a failing cluster low.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The number of keys in a batch when all keys are written.
const FILL_BATCH: usize = 128;
/// The number of batches that are written at the same time.
const FILL_WIDTH: usize = 16;
/// The number of hash tags among which one for `--shard` is chosen. They reach every slot.
const MAX_TAGS: u32 = 200_000;

/// The parameters of a measurement.
pub(super) struct Load {
    pub(super) args: Args,
    pub(super) target: Target,
    pub(super) conns: u64,
    pub(super) read_percent: u8,
    /// What all keys begin with.
    prefix: String,
    pub(super) keys: Vec<Bytes>,
    /// The keys of each shard that has any. Empty unless the clients choose their keys by shard.
    pub(super) by_shard: BTreeMap<ShardId, Vec<Bytes>>,
    /// The account that receives all transfers.
    hot_key: Bytes,
    pub(super) value: Bytes,
}

impl Load {
    pub(super) fn new(target: Target, args: Args) -> Self {
        let conns = args.conns.unwrap_or(args.clients.min(64)).min(args.clients);
        let read_percent = match args.workload {
            Workload::Put | Workload::Txn | Workload::Transfer => 0,
            Workload::Get => 100,
            Workload::Mixed => args.read_percent,
        };
        let prefix = args.key_prefix.clone();
        let keys = keys(&prefix, args.keys);
        let hot_key = format!("{prefix}hot").into();
        let value = value(args.value_size);
        Load { args, target, conns, read_percent, prefix, keys, by_shard: BTreeMap::new(), hot_key, value }
    }

    async fn client(&self) -> Result<Client, Failure> {
        self.target.client(self.args.cluster.timeout, self.args.cluster.stateless).await
    }

    /// Returns the shards that get the load.
    pub(super) fn shards(&self, sharding: Sharding) -> impl Iterator<Item = ShardId> {
        sharding.all().filter(|shard| self.args.cluster.shard.is_none_or(|only| only == shard.0))
    }

    /// Replaces the keys with as many that belong to one shard.
    fn confine(&mut self, sharding: Sharding, shard: ShardId) -> Result<(), Failure> {
        if !sharding.all().any(|it| it == shard) {
            return Err(Failure::usage(format!(
                "the cluster has no shard {}; see `quorate status`",
                shard.0
            )));
        }
        let prefixes = (0..MAX_TAGS).map(|tag| format!("{}{{{tag}}}:", self.prefix));
        let is_in_shard = |prefix: &String| {
            sharding.shard_of_read(&Op::Range(Range::prefix(prefix.as_str()))) == Some(shard)
        };
        self.prefix = std::iter::once(self.prefix.clone()).chain(prefixes).find(is_in_shard).ok_or_else(|| {
            Failure::usage(format!(
                "the braces in the prefix {:?} keep its keys out of shard {}; choose another --key-prefix",
                self.prefix, shard.0
            ))
        })?;
        self.keys = keys(&self.prefix, self.args.keys);
        self.hot_key = format!("{}hot", self.prefix).into();
        Ok(())
    }

    /// Checks that the shards serve, and prepares the keys.
    pub(super) async fn prepare(&mut self) -> Result<(), Failure> {
        let client = self.client().await?;
        let sharding = client.sharding().await?;
        if let Some(shard) = self.args.cluster.shard {
            self.confine(sharding, ShardId(shard))?;
        }
        for shard in self.shards(sharding) {
            // The user may be allowed to read no other keys.
            let range = Range::prefix(self.prefix.as_str());
            if sharding.shard_of_read(&Op::Range(range.clone())).is_none_or(|only| only == shard) {
                probe(&client, shard, range).await?;
            }
        }
        if self.args.workload == Workload::Txn || self.args.direct {
            for key in &self.keys {
                self.by_shard.entry(sharding.shard_of(key)).or_default().push(key.clone());
            }
        }
        let most = self.by_shard.len().min(self.args.txn_keys.into());
        if self.args.workload == Workload::Txn && usize::from(self.args.txn_shards) > most {
            return Err(Failure::usage(format!(
                "--txn-shards can be at most {most}: it is limited by --txn-keys, and by the shards that have keys"
            )));
        }
        if self.read_percent > 0 && !self.args.no_fill {
            fill(&client, self).await?;
        }
        close(client).await;
        Ok(())
    }

    /// Returns the operations of a transaction: puts of random keys in random shards.
    fn puts(&self, random: &mut fastrand::Rng) -> Vec<Op> {
        let mut shards: Vec<_> = self.by_shard.values().collect();
        random.shuffle(&mut shards);
        shards.truncate(self.args.txn_shards.into());
        let put = |keys: &&Vec<Bytes>| Op::put(keys[random.usize(..keys.len())].clone(), self.value.clone());
        shards.iter().cycle().take(self.args.txn_keys.into()).map(put).collect()
    }
}

/// A period without a successful answer, relative to the start of the measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) from: Duration,
    pub(super) length: Duration,
}

/// The successful reads, or the successful writes.
pub(super) struct Successes {
    /// Their latencies in microseconds.
    pub(super) latencies: Histogram<u64>,
    /// The time of the latest one.
    latest: Duration,
    /// The longest pause between two of them, of any clients.
    pub(super) longest_pause: Pause,
}

impl Successes {
    /// Notes that the current pause ends, because of a success or at the end of the measurement.
    fn end_pause(&mut self, at: Duration) {
        let pause = Pause { from: self.latest, length: at.saturating_sub(self.latest) };
        if pause.length > self.longest_pause.length {
            self.longest_pause = pause;
        }
        self.latest = at;
    }
}

/// The number of equal parts of the measurement that are also reported, to show whether the cluster slows down.
pub(super) const PARTS: usize = 10;

/// The result of a measurement.
pub(super) struct Measured {
    pub(super) reads: Successes,
    pub(super) writes: Successes,
    /// The latencies of reads and writes together in microseconds, for each part of the measurement.
    pub(super) parts: [Histogram<u64>; PARTS],
    /// The number of finished operations, including failed ones and those of the warm-up.
    done: u64,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

impl Measured {
    pub(super) fn new() -> Self {
        let histogram = || {
            Histogram::new_with_bounds(1, MAX_LATENCY.as_micros() as u64, 3).expect("valid bounds and digits")
        };
        let successes =
            || Successes { latencies: histogram(), latest: Duration::ZERO, longest_pause: Pause::default() };
        let parts = std::array::from_fn(|_| histogram());
        Self { reads: successes(), writes: successes(), parts, done: 0, errors: 0, first_error: None }
    }
}

/// Records the answers to all clients.
#[derive(Clone)]
pub(super) struct Recorder {
    measured: Rc<RefCell<Measured>>,
    start: Instant,
    length: Duration,
}

impl Recorder {
    /// Records a success if the answer arrived during the measurement, and an error at any time.
    pub(super) fn count(&self, is_read: bool, sent: Instant, outcome: Result<(), String>) {
        let answered = Instant::now();
        let mut measured = self.measured.borrow_mut();
        measured.done += 1;
        if let Err(error) = outcome {
            measured.errors += 1;
            measured.first_error.get_or_insert(error);
            return;
        }
        let Some(at) = answered.checked_duration_since(self.start).filter(|at| *at < self.length) else {
            return;
        };
        let micros = ((answered - sent).as_micros() as u64).max(1);
        let part = (PARTS as f64 * at.as_secs_f64() / self.length.as_secs_f64()) as usize;
        measured.parts[part.min(PARTS - 1)].saturating_record(micros);
        let successes = if is_read { &mut measured.reads } else { &mut measured.writes };
        successes.latencies.saturating_record(micros);
        successes.end_pause(at);
    }

    /// Shows the current rate until the measurement ends.
    async fn show_progress(&self, warmup: Duration) {
        const STEP: Duration = Duration::from_millis(200);
        let progress = Progress::bar("measuring", (warmup + self.length).as_millis() as u64);
        let began = self.start - warmup;
        let end = self.start + self.length;
        let mut before = 0;
        while Instant::now() < end {
            tokio::time::sleep(STEP.min(end.saturating_duration_since(Instant::now()))).await;
            let done = self.measured.borrow().done;
            let rate = (done - before) * 1000 / 200;
            before = done;
            progress.set(began.elapsed().as_millis() as u64, format!("{rate} operations/s"));
        }
    }

    fn finish(self) -> Measured {
        let mut measured = self.measured.replace(Measured::new());
        measured.reads.end_pause(self.length);
        measured.writes.end_pause(self.length);
        measured
    }
}

/// Returns `n` keys of the same length, in a single allocation.
fn keys(prefix: &str, n: u64) -> Vec<Bytes> {
    let digits = n.to_string().len();
    let length = prefix.len() + digits;
    let mut all = BytesMut::new();
    for i in 0..n {
        all.put_slice(format!("{prefix}{i:0digits$}").as_bytes());
    }
    let all = all.freeze();
    all.chunks(length).map(|key| all.slice_ref(key)).collect()
}

/// Returns random bytes, which cannot be compressed.
fn value(size: u32) -> Bytes {
    std::iter::repeat_with(|| fastrand::u8(..)).take(size as usize).collect()
}

/// Writes every key.
async fn fill(client: &Client, load: &Load) -> Result<(), Failure> {
    let progress = Progress::bar("writing the keys", load.keys.len() as u64);
    // A batch stays below half of the default limits.max_txn_bytes. With several shards it would span them all, and
    // single puts are faster.
    let is_single = client.sharding().await?.is_single();
    let most = if is_single { FILL_BATCH } else { 1 };
    let batch = ((1 << 20) / (load.value.len() + load.keys[0].len() + 64)).clamp(1, most);
    let width = FILL_WIDTH * (FILL_BATCH / most);
    let mut done = 0;
    for round in load.keys.chunks(batch * width) {
        let put = |key: &Bytes| Op::put(key.clone(), load.value.clone());
        let writes = round.chunks(batch).map(|keys| client.batch(keys.iter().map(put).collect()));
        join_all(writes).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        done += round.len() as u64;
        progress.set(done, format!("{done} keys"));
    }
    Ok(())
}

/// Runs the clients for the length of the measurement.
pub(super) async fn measure(load: &Rc<Load>) -> Result<Measured, Failure> {
    let found = if load.args.direct { Some(direct::find(load).await?) } else { None };
    let measured = Rc::new(RefCell::new(Measured::new()));
    let warmup = Duration::from_secs(load.args.warmup);
    let length = Duration::from_secs(load.args.seconds);
    let recorder = Recorder { measured, start: Instant::now() + warmup, length };
    let mut connections = Vec::new();
    let tasks = if let Some(found) = found {
        direct::start(load, found, &recorder).await?
    } else {
        for _ in 0..load.conns {
            connections.push(load.client().await?);
        }
        start_clients(load, &recorder, &connections)
    };
    recorder.show_progress(warmup).await;
    // Requests in flight are abandoned, and the sessions of direct clients expire.
    tasks.iter().for_each(JoinHandle::abort);
    let measured = recorder.finish();
    join_all(connections.into_iter().map(close)).await;
    Ok(measured)
}

/// Starts all clients. Each has its own task, so that an answer wakes only that client.
fn start_clients(load: &Rc<Load>, recorder: &Recorder, connections: &[Client]) -> Vec<JoinHandle<()>> {
    let clients = connections.iter().cycle().take(load.args.clients as usize);
    let runs = clients.map(|client| run_client(client.clone(), load.clone(), recorder.clone()));
    runs.map(tokio::task::spawn_local).collect()
}

/// Sends one request after the other.
async fn run_client(client: Client, load: Rc<Load>, recorder: Recorder) {
    let mut random = fastrand::Rng::new();
    loop {
        let key = load.keys[random.usize(..load.keys.len())].clone();
        let is_read = random.u8(..100) < load.read_percent;
        let sent = Instant::now();
        let outcome = if is_read {
            // Every key was written before, so a missing key is an error.
            let found = client.get(key.clone()).await;
            found.and_then(|found| found.map(drop).ok_or(ClerkError::NotFound { key }))
        } else if load.args.workload == Workload::Txn {
            client.batch(load.puts(&mut random)).await.map(drop)
        } else if load.args.workload == Workload::Transfer {
            // The other workloads leave values that are not numbers.
            let account = [&key[..], b":account"].concat().into();
            let transfer =
                vec![Op::Incr { key: account, by: -1 }, Op::Incr { key: load.hot_key.clone(), by: 1 }];
            client.batch(transfer).await.map(drop)
        } else {
            client.put(key, load.value.clone()).await.map(drop)
        };
        let failed = outcome.is_err();
        recorder.count(is_read, sent, outcome.map_err(|error| error.to_string()));
        if failed {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_the_time_between_two_successes() {
        let (mut reads, ms) = (Measured::new().reads, Duration::from_millis);
        [5, 8, 20, 25].into_iter().for_each(|at| reads.end_pause(ms(at)));
        assert_eq!(reads.longest_pause, Pause { from: ms(8), length: ms(12) });
        reads.end_pause(ms(40));
        assert_eq!(reads.longest_pause, Pause { from: ms(25), length: ms(15) }, "until the end");
    }

    #[test]
    fn keys_are_unique_and_have_the_same_length() {
        let keys = keys("k:", 101);
        assert_eq!(keys.len(), 101);
        assert_eq!((&keys[0][..], &keys[100][..]), (&b"k:000"[..], &b"k:100"[..]));
    }
}
