//! Clients that write continuously and record when each write began and was acknowledged. At the end they check that
//! every write took effect exactly once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::{Client, Error};
use tokio::task::JoinHandle;

use super::wait::wait_until;
use super::{Cluster, tail};

/// The number of appends to a key before a client switches to the next key.
const PER_KEY: usize = 200;

/// The time limit of each request. It is longer than any fault that a test injects.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub began: Instant,
    pub acknowledged: Instant,
}

impl Write {
    pub fn took(&self) -> Duration {
        self.acknowledged - self.began
    }
}

/// A set of running clients, each with its own connection and session.
pub struct Writers {
    stop: Arc<AtomicBool>,
    writes: Vec<Arc<Mutex<Vec<Write>>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts `count` clients that append small values, with a pause of `pause` between writes. Returns when all have
    /// written.
    pub async fn start(cluster: &Cluster, count: usize, pause: Duration) -> Writers {
        let mut writers = Writers { stop: Arc::default(), writes: Vec::new(), tasks: Vec::new() };
        for id in 0..count {
            let client = cluster.client().await.with_deadline(TIMEOUT);
            let writes = Arc::new(Mutex::new(Vec::new()));
            writers.writes.push(writes.clone());
            writers.tasks.push(tokio::spawn(write(client, id, pause, writers.stop.clone(), writes)));
        }
        wait_until("the first writes", async || writers.all().len() >= count).await;
        writers
    }

    /// Returns all acknowledged writes so far, in no particular order.
    pub fn all(&self) -> Vec<Write> {
        self.writes.iter().flat_map(|writes| writes.lock().expect("no writer panics").clone()).collect()
    }

    /// Waits until every client has completed a write that began after `moment`.
    pub async fn wait_for_writes_since(&self, moment: Instant) {
        let since = |writes: &Arc<Mutex<Vec<Write>>>| {
            writes.lock().expect("no writer panics").last().is_some_and(|write| write.began > moment)
        };
        wait_until("a new write of every client", async || {
            let have_written = self.writes.iter().all(since);
            assert!(have_written || self.tasks.iter().all(|task| !task.is_finished()), "a writer failed");
            have_written
        })
        .await;
    }

    /// The duration of the slowest write that overlaps the time from `from` to `to`, or zero if there was none.
    pub fn slowest(&self, from: Instant, to: Instant) -> Duration {
        let overlaps = |write: &Write| write.began <= to && write.acknowledged >= from;
        self.all().into_iter().filter(overlaps).map(|write| write.took()).max().unwrap_or_default()
    }

    /// The longest time between `from` and `to` in which no write was acknowledged.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let mut moments: Vec<Instant> = self.all().iter().map(|write| write.acknowledged).collect();
        moments.retain(|moment| (from..to).contains(moment));
        moments.extend([from, to]);
        moments.sort_unstable();
        moments.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Stops the clients, checks what they wrote, and returns their writes.
    ///
    /// # Panics
    /// If a write failed, was lost or took effect twice.
    pub async fn finish(self, cluster: &Cluster) -> Vec<Write> {
        let reader = cluster.client().await;
        self.finish_with(cluster, reader).await
    }

    /// Like [`finish`](Self::finish), but checks the values through `reader`.
    pub async fn finish_with(mut self, cluster: &Cluster, reader: Client) -> Vec<Write> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            if let Err(error) = task.await {
                panic!("a writer failed: {error}\n{}", tail(&cluster.log(), 60));
            }
        }
        let reader = reader.with_deadline(TIMEOUT);
        for (id, writes) in self.writes.iter().enumerate() {
            let count = writes.lock().expect("no writer panics").len();
            for first in (0..count).step_by(PER_KEY) {
                let expected: String = (first..count.min(first + PER_KEY)).map(element).collect();
                let found = reader.get(key(id, first)).await.expect("the read succeeds");
                let found = found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
                assert_eq!(found, Some(expected), "{}\n{}", key(id, first), tail(&cluster.log(), 60));
            }
        }
        self.all()
    }
}

async fn write(
    client: Client,
    id: usize,
    pause: Duration,
    stop: Arc<AtomicBool>,
    writes: Arc<Mutex<Vec<Write>>>,
) {
    for number in 0.. {
        let began = Instant::now();
        // Only a full disk may refuse a write.
        while let Err(error) = client.append(key(id, number), element(number)).await {
            assert!(matches!(&error, Error::Limit { limit, .. } if limit.contains("disk")), "{error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let acknowledged = Instant::now();
        writes.lock().expect("no reader panics").push(Write { began, acknowledged });
        if stop.load(Ordering::Relaxed) {
            return;
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

fn key(id: usize, number: usize) -> String {
    format!("writers/{id}/{}", number / PER_KEY)
}

fn element(number: usize) -> String {
    format!("{number};")
}
