//! Acquires, observes and releases locks.

use std::time::Duration;

use quorate::client::{Client, Consistency, Error, Fence, Lock, LockGuard};
use tokio::time::{Instant, sleep, timeout};

use crate::calls::Resource;
use crate::outcome::{Failure, Kind, Outcome, Value};
use crate::thread::Context;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often a program that waits for the loss of its lock checks that the key of the lock still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `None` if another client has kept the lock for all of `patience`.
pub async fn acquire(
    client: &Client,
    lock: &Lock,
    patience: Option<Duration>,
) -> Result<Option<LockGuard>, Failure> {
    if patience == Some(Duration::ZERO) {
        return Ok(lock.try_acquire().await?);
    }
    match timeout(patience.unwrap_or(Duration::MAX), wait_for(client, lock)).await {
        Ok(acquired) => Ok(Some(acquired?)),
        Err(_) if lock.is_queued() => Ok(None),
        Err(_) => Err(Failure::new(
            Kind::LockUnavailable,
            "the cluster has not said in time whether the lock is free",
        )),
    }
}

/// Explains why an exclusive ephemeral key was not put. Passes other errors on.
pub async fn explain_taken(client: &Client, error: Error) -> Result<Outcome, Error> {
    let Error::VersionMismatch { key, .. } = error else { return Err(error) };
    let current = client.with_consistency(Consistency::Linearizable).get(&key).await?;
    Ok(Err(Failure::conflict(&key, "already exists, and is exclusive", current.into())))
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
        () = broken => context.calls.lose(hold),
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
    let Some(time_left) = guard.time_left() else {
        guard.drop_as_lost();
        return false;
    };
    let release = async {
        let _turn = context.turns.acquire().await;
        if is_broken(&context.client, &guard.fence()).await {
            guard.drop_as_lost();
            return true;
        }
        matches!(guard.release().await, Err(Error::LockLost { .. }))
    };
    let was_lost = timeout(time_left, release).await == Ok(true);
    // A lease that runs out during the release has covered all of the work.
    !was_lost || began.elapsed() >= time_left
}
