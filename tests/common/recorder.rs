//! Clients that run random operations on a few keys at a time and record a history for the linearizability checker
//! (`quorate::logic::verify`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use quorate::internal::logic::kv::op::{Command, Compare, Op, OpResult, Range, Reply, Txn, Version};
use quorate::logic::verify::{Answer, Operation};
use quorate::{Client, Error};
use tokio::task::JoinHandle;

/// The number of operations after which the clients switch to new keys. This keeps the history of each key short.
const PER_EPOCH: u64 = 1500;
/// The number of keys of each kind in an epoch. Keys of kind 0 are never deleted, those of kind 1 see all operations,
/// and those of kind 2 are written only by conditional transactions.
const PER_KIND: u64 = 8;

/// The state that all clients share.
#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The number of operations that were started.
    started: AtomicU64,
    acknowledged: AtomicU64,
}

/// A set of running clients.
pub struct Recorder {
    began: Instant,
    shared: Arc<Shared>,
    /// For each client, the time at which its last successful operation was called.
    successes: Vec<Arc<Mutex<Option<Instant>>>>,
    tasks: Vec<JoinHandle<Vec<Operation>>>,
}

impl Recorder {
    /// Starts these clients, with random pauses of at most `pause` between operations. Clients without a session must
    /// be in `stateless`, because they may only run operations that are safe to repeat.
    pub fn start(clients: Vec<Client>, stateless: Vec<Client>, pause: Duration, seed: u64) -> Recorder {
        let mut recorder = Recorder {
            began: Instant::now(),
            shared: Arc::default(),
            successes: Vec::new(),
            tasks: Vec::new(),
        };
        let sessions = clients.into_iter().map(|client| (client, true));
        let all = sessions.chain(stateless.into_iter().map(|client| (client, false)));
        for (id, (client, session)) in (0..).zip(all) {
            let success = Arc::new(Mutex::new(None));
            recorder.successes.push(success.clone());
            let worker = Worker {
                client,
                id,
                session,
                rng: Rng::with_seed(seed.wrapping_mul(1000) + id),
                began: recorder.began,
                shared: recorder.shared.clone(),
                epoch: 0,
                versions: BTreeMap::new(),
            };
            recorder.tasks.push(tokio::spawn(worker.run(pause, success)));
        }
        recorder
    }

    /// The number of operations so far whose outcome is known.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until every client has completed an operation that it called after `moment`. Returns false if that takes
    /// longer than a minute.
    pub async fn wait_for_successes_since(&self, moment: Instant) -> bool {
        let since = |success: &Arc<Mutex<Option<Instant>>>| {
            success.lock().expect("no client panics").is_some_and(|last| last > moment)
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        while Instant::now() < deadline {
            if self.successes.iter().all(since) {
                return true;
            }
            assert!(self.tasks.iter().all(|task| !task.is_finished()), "a client failed");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        false
    }

    /// Stops the clients and returns the history that they recorded. It ends with a read of every key, so that a lost
    /// write is noticed even if no client has read its key since.
    ///
    /// # Panics
    /// If a read fails within a minute.
    pub async fn finish(self, reader: &Client) -> Vec<Operation> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut history = Vec::new();
        let client = self.tasks.len() as u64;
        for task in self.tasks {
            history.extend(task.await.expect("no client panics"));
        }
        let ops = history.iter().flat_map(|operation| operation.command.ops());
        let keys: BTreeSet<Bytes> = ops.map(|op| op.key().clone()).collect();
        let reader = reader.with_deadline(Duration::from_secs(60));
        for key in keys {
            let command = Command::Do(Op::Get { key });
            let call = nanos(self.began.elapsed());
            let answer = Answer::Ok(perform(&reader, &command).await.expect("the read succeeds"));
            history.push(Operation { client, call, returned: nanos(self.began.elapsed()), command, answer });
        }
        history
    }
}

struct Worker {
    client: Client,
    id: u64,
    session: bool,
    rng: Rng,
    began: Instant,
    shared: Arc<Shared>,
    epoch: u64,
    /// The last known version of each key of the epoch.
    versions: BTreeMap<Bytes, Version>,
}

impl Worker {
    async fn run(mut self, pause: Duration, success: Arc<Mutex<Option<Instant>>>) -> Vec<Operation> {
        let mut history = Vec::new();
        while !self.shared.stop.load(Ordering::Relaxed) {
            let number = self.shared.started.fetch_add(1, Ordering::Relaxed);
            let command = self.random_command(number);
            let called = Instant::now();
            let answer = Answer::of(&perform(&self.client, &command).await);
            let operation = Operation {
                client: self.id,
                call: nanos(called - self.began),
                returned: nanos(self.began.elapsed()),
                command,
                answer,
            };
            self.update_versions(&operation);
            if !matches!(operation.answer, Answer::Unknown | Answer::Failed) {
                self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                *success.lock().expect("not poisoned") = Some(called);
            }
            history.push(operation);
            tokio::time::sleep(pause.mul_f64(self.rng.f64())).await;
        }
        history
    }

    fn key(&mut self, number: u64, kind: u64) -> Bytes {
        key_name(number, kind * PER_KIND + self.rng.u64(0..PER_KIND))
    }

    fn random_command(&mut self, number: u64) -> Command {
        if self.epoch != number / PER_EPOCH {
            self.epoch = number / PER_EPOCH;
            self.versions.clear();
        }
        let kind = if self.session { self.rng.u64(0..3) } else { 2 };
        let key = self.key(number, kind);
        let value = self.value(number);
        match (kind, self.rng.u8(0..20)) {
            (_, 0..8) => Command::Do(Op::Get { key }),
            (0, 8..12) | (1, 8..11) => Command::Do(Op::put(key, value)),
            (0, 12..16) => Command::Do(Op::Append { key, value }),
            (1, 11..14) if self.rng.bool() => Command::Do(Op::Delete { key }),
            (1, 11..14) => self.conditional(&key.clone(), vec![Op::Delete { key }]),
            // The checker searches all keys of a transaction together, so each uses only two neighbours.
            (1, 14..16) => {
                let first = PER_KIND + self.rng.u64(0..PER_KIND / 2) * 2;
                let (one, other) = (key_name(number, first), key_name(number, first + 1));
                let append = Op::Append { key: one, value: value.clone() };
                self.conditional(&other.clone(), vec![append, Op::put(other, value)])
            }
            _ => self.conditional(&key.clone(), vec![Op::put(key, value)]),
        }
    }

    /// Returns a value that is unique in the history.
    fn value(&self, number: u64) -> Bytes {
        format!("{}.{number};", self.id).into()
    }

    /// Returns a transaction that runs `then` if the key has its last known version, and reads its version otherwise.
    fn conditional(&self, key: &Bytes, then: Vec<Op>) -> Command {
        let version = self.versions.get(key).copied().unwrap_or(0);
        let compare = vec![Compare::version(key.clone(), version)];
        Command::Txn(Txn { compare, then, or_else: vec![Op::Range(Range::version_of(key))] })
    }

    /// Remembers the version of the key that the operation returned.
    fn update_versions(&mut self, operation: &Operation) {
        let Answer::Ok(Reply { result, .. }) = &operation.answer else { return };
        let (key, result) = match (&operation.command, result) {
            (Command::Txn(txn), OpResult::Txn { results, .. }) => (&txn.compare[0].key, results.last()),
            (command, result) => {
                (command.ops().next().expect("a command has an operation").key(), Some(result))
            }
        };
        let version = match result {
            Some(OpResult::Version(version)) => *version,
            Some(OpResult::Record(found)) => found.as_ref().map_or(0, |found| found.version),
            Some(OpResult::Records { records, .. }) => records.first().map_or(0, |found| found.version),
            _ => 0,
        };
        self.versions.insert(key.clone(), version);
    }
}

/// Returns a key of the epoch of operation `number`. Pairs of neighbours share a hash tag, so that a transaction can
/// change both.
fn key_name(number: u64, key: u64) -> Bytes {
    format!("{{{}/{}}}/{}", number / PER_EPOCH, key / 2, key % 2).into()
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("the test takes less than 584 years")
}

/// Sends a command through the client library.
pub async fn perform(client: &Client, command: &Command) -> Result<Reply, Error> {
    match command {
        Command::Do(op) if op.is_read() => client.read(op.clone()).await,
        command => client.write(command.clone()).await,
    }
}
