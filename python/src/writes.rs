//! Puts and deletions, with their conditions.

use pyo3::prelude::*;
use quorate::client::{Bytes, Client, Compare, Error, Lifetime, Op, OpResult, Target, Txn};

use crate::outcome::{Failure, Outcome, Value};

/// A key, its new value or `None` to delete it, its time to live in milliseconds, and whether to keep its lifetime.
#[derive(FromPyObject)]
pub struct Change(Vec<u8>, Option<Vec<u8>>, Option<u64>, bool);

impl From<Change> for Op {
    fn from(Change(key, value, ttl_ms, keeps_lifetime): Change) -> Op {
        let key = Bytes::from(key);
        let Some(value) = value.map(Bytes::from) else { return Op::Delete { key } };
        if !keeps_lifetime {
            return Op::Put { key, value, lifetime: lifetime(ttl_ms) };
        }
        // For its own ephemeral keys, the client always takes the second branch.
        Op::Txn(Box::new(Txn {
            compare: vec![Compare::version(key.clone(), 0)],
            then: vec![Op::put(key.clone(), value.clone())],
            or_else: vec![Op::SetValue { key, value }],
        }))
    }
}

pub fn lifetime(ttl_ms: Option<u64>) -> Lifetime {
    ttl_ms.map_or(Lifetime::Forever, Lifetime::Ttl)
}

/// The revision of a key's last change, which is 0 if it is absent; or its value.
#[derive(FromPyObject)]
pub enum Condition {
    Modified(u64),
    Value(Vec<u8>),
}

/// The outer error is that of the client, and the inner one a condition that does not hold.
pub async fn execute(client: &Client, op: Op, condition: Option<Condition>) -> Result<Outcome, Error> {
    let (target, problem) = match condition {
        // Alone, its reply would look like that of a condition that has failed, which `settle` takes for no effect.
        None if matches!(op, Op::Txn(_)) => {
            return Ok(Ok(client.batch(vec![op]).await?.pop().map_or(Value::None, value_of)));
        }
        None => return Ok(Ok(value_of(client.execute(op).await?))),
        Some(Condition::Modified(0)) => (Target::Modified(0), "already exists"),
        Some(Condition::Modified(revision)) => (Target::Modified(revision), "has changed since it was read"),
        Some(Condition::Value(value)) => (Target::Value(value.into()), "does not have the expected value"),
    };
    let key = op.key().clone();
    let compare = vec![Compare::new(key.clone(), target)];
    let txn = Txn { compare, then: vec![op], or_else: vec![Op::Get { key: key.clone() }] };
    let (succeeded, mut results) = client.txn(txn).await?;
    let value = results.pop().map_or(Value::None, value_of);
    if succeeded {
        return Ok(Ok(value));
    }
    Ok(Err(Failure::conflict(&key, problem, value)))
}

fn value_of(result: OpResult) -> Value {
    match result {
        OpResult::Version(version) => Value::Unsigned(version),
        OpResult::Deleted(existed) => Value::Bool(existed),
        OpResult::Record(found) => found.into(),
        OpResult::Txn { mut results, .. } => results.pop().map_or(Value::None, value_of),
        _ => Value::None,
    }
}
