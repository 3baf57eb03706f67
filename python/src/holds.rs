//! Acquires, observes and releases locks.

use std::time::Duration;

use quorate::client::{Client, Consistency, Ephemeral, Error, Lock, LockGuard};
use tokio::time::{Instant, timeout};

use crate::calls::Resource;
use crate::outcome::{Failure, Kind, Outcome, Value};
use crate::thread::Context;

/// Returns `None` if another client has kept the lock for all of `patience`.
pub async fn acquire(lock: &Lock, patience: Option<Duration>) -> Result<Option<LockGuard>, Failure> {
    match lock.acquire_within(patience).await {
        Err(Error::Timeout { cause, .. }) if patience.is_some_and(|patience| !patience.is_zero()) => {
            Err(Failure::new(Kind::LockUnavailable, cause))
        }
        acquired => Ok(acquired?),
    }
}

/// Explains why an exclusive ephemeral key was not put. Passes other errors on.
pub async fn explain_taken(client: &Client, error: Error) -> Result<Outcome, Error> {
    let Error::VersionMismatch { key, .. } = error else { return Err(error) };
    let current = client.with_consistency(Consistency::Linearizable).get(&key).await?;
    Ok(Err(Failure::conflict(&key, "already exists, and is exclusive", current.into())))
}

/// Waits until the lock or the ephemeral key of a call is lost or released.
pub async fn lost(context: &Context, hold: u64) {
    if let Some(ended) = context.calls.with_guard(hold, LockGuard::ended) {
        let _ = ended.await;
    } else if let Some(lost) = context.calls.with_ephemeral(hold, Ephemeral::lost) {
        lost.await;
    }
}

/// Returns the oldest holder of a lock that allows several holders. The oldest key in the lock's queue is not enough,
/// because it may belong to a client that is still waiting.
pub async fn oldest_holder(client: &Client, name: Vec<u8>) -> Outcome {
    let Some((_, holder)) = client.lock_queue(name).await?.holders.into_iter().next() else {
        return Ok(Value::None);
    };
    Ok(Value::Tuple(vec![Value::Bytes(holder.owner), Value::Unsigned(holder.token)]))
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
        matches!(guard.release_checked().await, Err(Error::LockLost { .. }))
    };
    let was_lost = timeout(time_left, release).await == Ok(true);
    // A lease that runs out during the release has covered all of the work.
    !was_lost || began.elapsed() >= time_left
}
