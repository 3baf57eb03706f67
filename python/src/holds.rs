//! Acquires, observes and releases locks.

use std::time::Duration;

use quorate::client::{Client, Error, Fence, Lock, LockGuard};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::Resource;
use crate::outcome::Value;
use crate::thread::Context;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often a program that waits for the loss of its lock checks that the key of the lock still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `None` if the lock was not acquired within `patience`.
pub async fn acquire(
    client: &Client,
    lock: &Lock,
    patience: Option<Duration>,
) -> Result<Option<LockGuard>, Error> {
    match patience {
        Some(Duration::ZERO) => lock.try_acquire().await,
        Some(patience) => timeout(patience, wait_for(client, lock)).await.ok().transpose(),
        None => wait_for(client, lock).await.map(Some),
    }
}

/// Waits through outages, so that a standby is still there afterwards. But a wrong address is an error.
async fn wait_for(client: &Client, lock: &Lock) -> Result<LockGuard, Error> {
    loop {
        match client.sharding().await {
            Ok(_) => break,
            Err(Error::Overloaded { .. }) => sleep(RETRY_DELAY).await,
            Err(error) => return Err(error),
        }
    }
    loop {
        match lock.acquire().await {
            Err(Error::Timeout { .. } | Error::Unavailable(_) | Error::Overloaded { .. }) => {
                sleep(RETRY_DELAY).await
            }
            outcome => return outcome,
        }
    }
}

/// Waits until the lock of a call is lost or released.
pub async fn lost(context: &Context, hold: u64) {
    let Some((ended, fence)) = context.calls.with_guard(hold, |it| (it.ended(), it.fence())) else { return };
    let broken = async {
        while !is_broken(&context.client, &fence).await {
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = ended => {}
        () = broken => drop(context.calls.take(hold)),
    }
}

/// Whether the key of a holder was deleted. Its lease can still be renewed then, so the guard does not notice it.
async fn is_broken(client: &Client, fence: &Fence) -> bool {
    let found = client.with_deadline(CHECK_INTERVAL).get(fence.place.clone()).await;
    found.is_ok_and(|found| found.is_none_or(|record| record.created != fence.token))
}

/// Ends a lock or an ephemeral key, and returns whether it had lasted until then. If the cluster cannot be told, either
/// expires. That is no error, because the work under it is complete.
pub async fn release(context: &Context, resource: Option<Resource>) -> Value {
    Value::Bool(match resource {
        Some(Resource::Lock(guard)) => release_lock(context, guard).await,
        Some(Resource::Ephemeral(key)) => {
            let _turn = context.turns.acquire().await;
            let _ = key.delete().await;
            true
        }
        _ => false,
    })
}

async fn release_lock(context: &Context, guard: LockGuard) -> bool {
    let began = Instant::now();
    let Some(time_left) = guard.time_left() else { return false };
    let release = async {
        let _turn = context.turns.acquire().await;
        let was_broken = is_broken(&context.client, &guard.fence()).await;
        was_broken || matches!(guard.release().await, Err(Error::LockLost { .. }))
    };
    let was_lost = timeout(time_left, release).await == Ok(true);
    // A lease that runs out during the release has covered all of the work.
    !was_lost || began.elapsed() >= time_left
}
