//! Lets the transactions of one client that have conflicted on a key run again one after the other. If hundreds retried
//! at once, only one of each round could commit.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use crate::client::Client;

/// Keys share this many queues.
const QUEUES: usize = 512;
/// A slow or stuck closure delays the next one for at most this long.
const LONGEST_TURN: Duration = Duration::from_millis(500);

pub(in crate::client) type RetryQueues = Vec<Arc<Mutex<()>>>;

/// Dropping it ends the turn.
#[doc(hidden)]
#[derive(Debug)]
pub struct RetryTurn {
    _end: oneshot::Sender<()>,
}

impl Client {
    /// Waits for the earlier retries that change these keys, at most until the deadline.
    #[doc(hidden)]
    pub async fn wait_for_retry(&self, keys: &[Bytes]) -> RetryTurn {
        let queues = self.runtime.retries.get_or_init(|| (0..QUEUES).map(|_| Arc::default()).collect());
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        // The order prevents deadlocks.
        let needed: BTreeSet<usize> = keys.iter().map(|key| hasher.hash_one(key) as usize % QUEUES).collect();
        let mut guards = Vec::new();
        let enter = async {
            for queue in needed {
                guards.push(queues[queue].clone().lock_owned().await);
            }
        };
        // Turns only save work, so a transaction can do without one.
        let _ = timeout(self.deadline.unwrap_or(Duration::MAX), enter).await;
        let (_end, ended) = oneshot::channel();
        let _ = self.runtime.run(async move {
            let _ = timeout(LONGEST_TURN, ended).await;
            drop(guards);
        });
        RetryTurn { _end }
    }
}
