//! Access to the store of this node without the network.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Command, Compare, KvError, Op, OpResult, Range, Record, Txn, Version};
use crate::messages::admin::ARCHIVE_KEYS;
use crate::messages::client::{Answer, Consistency, Request, RequestBody, ServerError};
use crate::net::server::router::{Ask, Responder, Router};

/// A store that does not answer within this time has lost its leader.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The prefix of the keys of the MapReduce coordinator.
pub(crate) const JOURNAL_PREFIX: &str = "_quorate/mapreduce/";
/// The size of the record that cancels a job, with some slack. The records of attempts are larger.
const MAX_ESSENTIAL_BYTES: usize = 32;

/// Returns whether the MapReduce coordinator has sent a command. Clients cannot write its keys.
pub(crate) fn is_of_journal(command: &Command) -> bool {
    command.ops().any(|op| !op.is_read() && op.key().starts_with(JOURNAL_PREFIX.as_bytes()))
}

/// Returns whether a command starts the MapReduce coordinator or ends a job. A full store accepts these few bytes,
/// because the end of a job frees space.
pub(crate) fn is_essential(command: &Command) -> bool {
    let Command::Txn(Txn { then, or_else, .. }) = command else { return false };
    let ([Op::Put { key, value, .. }], []) = (&then[..], &or_else[..]) else { return false };
    let Some(name) = key.strip_prefix(JOURNAL_PREFIX.as_bytes()) else { return false };
    let is_record = name.split(|byte| *byte == b'/').nth(2) == Some(b"log");
    (name == b"coordinator" || is_record) && value.len() <= MAX_ESSENTIAL_BYTES
}

/// Returns whether a command writes only the status record of an archive. A full store accepts such a write, because
/// the operator is about to delete keys, and the archive must contain those keys.
pub(crate) fn is_archive_record(command: &Command) -> bool {
    /// Large enough for a record with the longest path.
    const MAX_BYTES: usize = 8 << 10;
    let mut writes = command.ops().filter(|op| !op.is_read());
    let (Some(Op::Put { key, value, .. }), None) = (writes.next(), writes.next()) else { return false };
    key.starts_with(ARCHIVE_KEYS.as_bytes()) && key.len() + value.len() <= MAX_BYTES
}

/// Why a request to the store failed. Unless it was refused, a change may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store refused the request. Nothing has changed.
    #[error(transparent)]
    Refused(#[from] KvError),
    /// The key has another version than expected. Nothing has changed.
    #[error("the key was changed concurrently")]
    Outdated,
    /// The store cannot serve requests.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
}

/// The store of a shard on this node. It works while this node leads the shard.
#[derive(Clone)]
pub struct LocalStore {
    shard: ShardId,
    router: Arc<Router>,
}

impl LocalStore {
    /// Creates the client.
    pub fn new(shard: ShardId, router: Arc<Router>) -> Self {
        LocalStore { shard, router }
    }

    /// Returns the record of a key, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn get(&self, key: Bytes) -> Result<Option<Record>, StoreError> {
        match self.read(Op::Get { key }).await? {
            OpResult::Record(record) => Ok(record),
            _ => Err(unexpected()),
        }
    }

    /// Returns all records of a range, in order.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn scan(&self, mut range: Range) -> Result<Vec<Record>, StoreError> {
        let mut found = Vec::new();
        loop {
            let OpResult::Records { records, next } = self.read(Op::Range(range.clone())).await? else {
                return Err(unexpected());
            };
            found.extend(records);
            if next.is_empty() {
                return Ok(found);
            }
            range.start = next;
        }
    }

    /// Executes all operations atomically, if a key has this version.
    ///
    /// # Errors
    /// See [`StoreError`]; [`Outdated`](StoreError::Outdated) if the key has another version.
    pub async fn change(&self, condition: (Bytes, Version), then: Vec<Op>) -> Result<(), StoreError> {
        let (key, version) = condition;
        let txn = Txn { compare: vec![Compare::version(key, version)], then, or_else: Vec::new() };
        match self.call(RequestBody::Write { stamp: None, command: Command::Txn(txn) }).await? {
            OpResult::Txn { succeeded: true, .. } => Ok(()),
            OpResult::Txn { succeeded: false, .. } => Err(StoreError::Outdated),
            _ => Err(unexpected()),
        }
    }

    async fn read(&self, op: Op) -> Result<OpResult, StoreError> {
        self.call(RequestBody::Read { op, consistency: Consistency::Linearizable, wait_ms: 0 }).await
    }

    async fn call(&self, body: RequestBody) -> Result<OpResult, StoreError> {
        let (reply, mut answer) = unbounded_channel();
        let request = Request { id: 0, shard: self.shard, body };
        self.router.deliver_asks(vec![Ask { request, reply: Responder::Local(reply) }]);
        let answered = timeout(TIMEOUT, answer.recv()).await;
        let response =
            answered.map_err(|_| StoreError::Unavailable(format!("no response within {TIMEOUT:?}")))?;
        match response.ok_or_else(unexpected)?.result {
            Ok(Answer::Kv(reply)) => Ok(reply.result),
            Ok(_) => Err(unexpected()),
            Err(ServerError::Refused(error)) => Err(error.into()),
            Err(error) => Err(StoreError::Unavailable(error.to_string())),
        }
    }
}

fn unexpected() -> StoreError {
    StoreError::Unavailable("unexpected response".to_owned())
}
