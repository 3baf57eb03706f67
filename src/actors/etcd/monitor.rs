//! Follows the leader and the users, for the headers of responses and for calls that must end when they change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::{Gateway, lock};
use crate::messages::shard::ObservePeer;
use crate::net::router::Router;

const INTERVAL: Duration = Duration::from_millis(100);

/// The time without a leader after which clients are told. They do not notice an ordinary election.
const ELECTION_GRACE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Monitor {
    term: AtomicU64,
    is_leaderless: AtomicBool,
    cluster_id: OnceLock<u64>,
    /// Notified when the leader is lost, or the users change.
    alarm: Notify,
    /// Work that must finish although its call has ended.
    detached: Mutex<Vec<BoxFuture<'static, ()>>>,
    has_detached: Notify,
}

impl Monitor {
    /// Returns the term of the replica on this node; 0 if it has never had one.
    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.is_leaderless.load(Ordering::Relaxed)
    }

    /// Returns a number that is the same on all nodes, and changes when the cluster is restored or recovered.
    pub(super) fn cluster_id(&self, router: &Router) -> u64 {
        if let Some(id) = self.cluster_id.get() {
            return *id;
        }
        let Some(map) = router.map() else { return 0 };
        let first = map.nodes.values().next().map_or(0, |member| member.store);
        *self.cluster_id.get_or_init(|| xxh3_64([first, map.recovery].map(u64::to_be_bytes).as_flattened()))
    }

    pub(super) fn alarm(&self) -> Notified<'_> {
        self.alarm.notified()
    }

    pub(super) fn detach(&self, work: BoxFuture<'static, ()>) {
        lock(&self.detached).push(work);
        self.has_detached.notify_one();
    }

    /// Runs the detached work, until the future is dropped.
    async fn run_detached(&self, running: &mut FuturesUnordered<BoxFuture<'static, ()>>) {
        loop {
            running.extend(lock(&self.detached).drain(..));
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = self.has_detached.notified() => {}
            }
        }
    }
}

impl Gateway {
    /// Keeps the monitor up to date, until the future is dropped.
    pub(crate) async fn run_monitor(self: Arc<Self>) {
        let (monitor, mut users, mut led_at) = (&self.monitor, self.spec.router.users(), Instant::now());
        let mut detached = FuturesUnordered::new();
        loop {
            match self.spec.peer.ask(ObservePeer, ELECTION_GRACE).await {
                Ok(replica) => {
                    monitor.term.fetch_max(replica.status.term, Ordering::Relaxed);
                    if replica.status.leader.is_some() {
                        led_at = Instant::now();
                    }
                }
                // A node without a replica does not know. Its requests time out if there is no leader.
                Err(_) => led_at = Instant::now(),
            }
            let is_leaderless = led_at.elapsed() > ELECTION_GRACE;
            if monitor.is_leaderless.swap(is_leaderless, Ordering::Relaxed) != is_leaderless {
                monitor.alarm.notify_waiters();
            }
            if users.has_changed().unwrap_or(false) {
                let current = users.borrow_and_update().clone();
                self.spec.clerks.retain(&current);
                monitor.alarm.notify_waiters();
            }
            let _ = timeout(INTERVAL, monitor.run_detached(&mut detached)).await;
        }
    }
}
