//! Follows a request from its arrival to its response, counts it, and decides whether it is logged.

use std::borrow::Cow;
use std::sync::Arc;

use tokio::time::Instant;

use super::request_log::{Event, Line};
use super::{Account, Hold, Holding, operation};
use crate::logic::clients::Requests;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{KvError, Op, OpResult};
use crate::logic::kv::quoted;
use crate::messages::admin::AdminReply;
use crate::messages::client::{Answer, Request, RequestBody, ServerError};

/// The length of the stored key prefix: one byte more than [`quoted`] shows, so that a longer key is marked as
/// truncated.
const KEY_BYTES: usize = 65;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    /// A read that may wait at the server, so it is never slow.
    Wait,
    Write,
    /// A change by an administrator.
    Change,
    /// A status query, a MapReduce request, or a request that its port has already counted. It is counted and logged
    /// only if it is denied.
    Other,
}

/// A request in progress.
pub(crate) struct Ticket {
    account: Arc<Account>,
    kind: Kind,
    operation: Cow<'static, str>,
    shard: ShardId,
    /// A prefix of the request's first key, and the length of the prefix. Stored inline to avoid an allocation.
    key: ([u8; KEY_BYTES], usize),
    deletes_range: bool,
    bytes: u64,
    began: Instant,
    _hold: Option<Hold>,
}

impl Ticket {
    fn new(account: Arc<Account>, began: Instant) -> Ticket {
        Ticket {
            account,
            kind: Kind::Other,
            operation: "query".into(),
            shard: ShardId::SYSTEM,
            key: ([0; KEY_BYTES], 0),
            deletes_range: false,
            bytes: 0,
            began,
            _hold: None,
        }
    }

    fn describe(&mut self, kind: Kind, operation: impl Into<Cow<'static, str>>, key: &[u8]) {
        let (start, length) = &mut self.key;
        *length = key.len().min(KEY_BYTES);
        start[..*length].copy_from_slice(&key[..*length]);
        self.kind = kind;
        self.operation = operation.into();
    }

    pub(super) fn of_port(account: Arc<Account>, operation: &str, key: &[u8]) -> Ticket {
        let mut ticket = Ticket::new(account, Instant::now());
        ticket.describe(Kind::Other, operation.to_owned(), key);
        ticket
    }

    /// Creates the ticket of a request. `is_from_port` says that the HTTP or etcd port of a node sent the request. Such
    /// a port itself counts its watches and waiting calls, and the lease renewals that it batches for several hosts.
    pub(crate) fn of_request(
        account: Arc<Account>,
        request: &Request,
        is_from_port: bool,
        began: Instant,
    ) -> Arc<Ticket> {
        // Every request gets a ticket, so fill it in on the heap to avoid a copy.
        let mut shared = Arc::new(Ticket::new(account, began));
        let ticket = Arc::get_mut(&mut shared).expect("it is new");
        match &request.body {
            RequestBody::Write { command, .. } => {
                let deletion = command.ops().find(|op| deletes_range(op));
                let key = deletion.or_else(|| command.ops().next()).map_or(&[][..], |op| op.key());
                match operation::of_change_of_store(command) {
                    Some(name) => ticket.describe(Kind::Change, name, key),
                    None => ticket.describe(Kind::Write, operation::of_command(command), key),
                }
                ticket.deletes_range = deletion.is_some();
                ticket.bytes = command.payload() as u64;
            }
            RequestBody::Read { op, wait_ms: 0, .. } => {
                ticket.describe(Kind::Read, operation::of_op(op), op.key())
            }
            RequestBody::Read { op, .. } => {
                let holding =
                    if matches!(op, Op::Changes(_)) { Holding::Watches } else { Holding::OpenCalls };
                ticket._hold = (!is_from_port).then(|| ticket.account.hold(holding, 1));
                ticket.describe(Kind::Wait, operation::of_op(op), op.key());
            }
            RequestBody::Admin(request) if let Some(name) = operation::of_change(request) => {
                ticket.describe(Kind::Change, name, &[]);
            }
            RequestBody::MapReduce(_) => ticket.describe(Kind::Other, "job", &[]),
            _ => {}
        }
        ticket.shard = request.shard;
        if is_from_port && ticket.account.name.host.is_empty() && ticket.kind != Kind::Change {
            ticket.kind = Kind::Other;
        }
        shared
    }

    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn end(&self, result: &Result<Answer, ServerError>) {
        let now = Instant::now();
        match result {
            Err(error @ ServerError::PermissionDenied(_)) => self.refuse(&error.to_string(), true, now),
            _ if self.kind == Kind::Other => {}
            // Not counted: the client retries at once, or at another node.
            Err(ServerError::NotLeader { .. } | ServerError::NoSuchShard) => {}
            Err(error @ (ServerError::Busy { .. } | ServerError::Invalid(_))) => {
                self.refuse(&error.to_string(), false, now);
            }
            Err(ServerError::Refused(error)) if matches!(error.cause(), KvError::Limit { .. }) => {
                self.refuse(&error.to_string(), true, now);
            }
            Ok(Answer::Admin(reply)) if let AdminReply::Refused(error) = &**reply => {
                self.refuse(&error.to_string(), false, now);
            }
            _ => self.serve(result.as_ref().ok(), now),
        }
    }

    pub(super) fn refuse(&self, reason: &str, is_lasting: bool, now: Instant) {
        self.account
            .count_at(Requests { refusals: 1, written_bytes: self.bytes, ..Requests::default() }, now);
        self.log(Event::Refused { reason, is_lasting }, self.bytes, now);
    }

    /// Counts a request that was executed, and logs it if it is notable. `answer` is `None` if the request failed for
    /// its own reasons, such as an expired lease.
    fn serve(&self, answer: Option<&Answer>, now: Instant) {
        let result = if let Some(Answer::Kv(reply)) = answer { Some(&reply.result) } else { None };
        let read_bytes = result.map_or(0, OpResult::payload) as u64;
        let is_read = matches!(self.kind, Kind::Read | Kind::Wait);
        let (reads, writes) = (is_read.into(), (!is_read).into());
        self.account
            .count_at(Requests { reads, writes, read_bytes, written_bytes: self.bytes, refusals: 0 }, now);
        let bytes = self.bytes + read_bytes;
        let thresholds = self.account.log.thresholds.get();
        let event = if self.kind == Kind::Change && answer.is_some() {
            Event::Change
        } else if let Some(keys @ 1..) = result.filter(|_| self.deletes_range).map(deleted_keys) {
            Event::Deletion { keys }
        } else if self.kind != Kind::Wait && thresholds.is_some_and(|it| now - self.began >= it.slow) {
            Event::Slow
        } else if thresholds.is_some_and(|it| bytes >= it.large_bytes) {
            Event::Large
        } else {
            return;
        };
        self.log(event, bytes, now);
    }

    fn log(&self, event: Event<'_>, bytes: u64, now: Instant) {
        let (key, length) = &self.key;
        let key = if *length > 0 || self.deletes_range { quoted(&key[..*length]) } else { String::new() };
        let line = Line {
            client: &self.account.name,
            operation: &self.operation,
            key: &key,
            shard: (self.shard != ShardId::SYSTEM).then_some(self.shard.0),
            bytes,
            duration: now - self.began,
        };
        self.account.log.write(event, &line);
    }
}

/// Whether `op` deletes a range of more than one key. etcd clients also delete a single key as a range.
fn deletes_range(op: &Op) -> bool {
    matches!(op, Op::DeleteRange { start, end } if end.strip_suffix(b"\0") != Some(&start[..]))
}

fn deleted_keys(result: &OpResult) -> u64 {
    match result {
        OpResult::DeletedRange(count) => *count,
        OpResult::Txn { results, .. } => results.iter().map(deleted_keys).sum(),
        _ => 0,
    }
}
