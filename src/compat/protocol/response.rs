//! Translates a response for a client of the first protocol.

use bytes::Bytes;
use quorate_legacy::groups::Group;
use quorate_legacy::types::{KvError, Outcome, Pair, Reply, unwrap_outcome};

use super::batch::Batch;
use super::messages::{AdminReply, Answer, ServerError};
use crate::logic::kv::op::{self, OpResult, Record};
use crate::messages::{admin, client};

/// The reply of the store that a request expects.
pub(super) enum Expected {
    Change(Batch),
    Batch(Batch),
    Session,
    Lease,
    Done,
    Value,
    Range(Group),
    Prefix(Group),
    /// The request does not go to the store.
    Nothing,
}

impl Expected {
    /// Translates the result of the request.
    pub(super) fn translate(
        &self,
        result: &Result<client::Answer, client::ServerError>,
    ) -> Result<Answer, ServerError> {
        let answer = match result.as_ref().map_err(|error| self.server_error(error))? {
            client::Answer::Kv(reply) => {
                self.outcome(&reply.result).transpose().map_err(ServerError::Refused)?.map(Answer::Kv)
            }
            client::Answer::Admin(reply) => match &**reply {
                admin::AdminReply::Status(status) => Some(Answer::Admin(AdminReply::Status(status.clone()))),
                admin::AdminReply::Tree(tree) => Some(Answer::Admin(AdminReply::Tree(tree.clone()))),
                admin::AdminReply::Done => Some(Answer::Admin(AdminReply::Done)),
                _ => None,
            },
            client::Answer::MapReduce(_) | client::Answer::Rejected(_) | client::Answer::ReadIndex { .. } => {
                None
            }
        };
        let text = "the reply belongs to another request; use each ID and each sequence number only once";
        answer.ok_or_else(|| ServerError::Invalid(text.to_owned()))
    }

    /// Returns `None` if the result does not fit the request.
    fn outcome(&self, result: &OpResult) -> Option<Outcome> {
        Some(match (self, result) {
            (Expected::Value, OpResult::Record(None)) => Err(KvError::NoKey),
            (Expected::Value, OpResult::Record(Some(Record { value, version, .. }))) => {
                Ok(Reply::Value { value: value.clone(), version: *version })
            }
            (_, OpResult::Record(_)) => unwrap_outcome(result)?,
            (Expected::Change(batch), _) => match batch.results(result)? {
                Ok(changed) => Ok(Reply::Changed(*changed.first()?)),
                Err((_, error)) => Err(error),
            },
            (Expected::Batch(batch), _) => {
                batch.results(result)?.map(Reply::Batch).map_err(|(position, error)| error.at(position))
            }
            (Expected::Session, &OpResult::Lease { lease, ttl_ms, window }) => {
                Ok(Reply::Session { session: lease.into(), ttl_ms, window })
            }
            (Expected::Lease, &OpResult::Lease { lease, ttl_ms, .. }) => {
                Ok(Reply::Lease { lease: lease.into(), ttl_ms })
            }
            (Expected::Done, OpResult::Done | OpResult::Lease { .. }) => Ok(Reply::Done),
            // A range continues at its cursor, and a prefix after it.
            (Expected::Range(group), OpResult::Records { records, next }) => {
                Ok(page(*group, records, Some(next).filter(|next| !next.is_empty())))
            }
            (Expected::Prefix(group), OpResult::Records { records, next }) => {
                let cursor = if next.is_empty() { None } else { records.last().map(|last| &last.key) };
                Ok(page(*group, records, cursor))
            }
            _ => return None,
        })
    }

    fn server_error(&self, error: &client::ServerError) -> ServerError {
        match error {
            client::ServerError::Refused(error) => ServerError::Refused(self.refusal(error)),
            client::ServerError::NotLeader { leader } => ServerError::NotLeader { leader: *leader },
            client::ServerError::Busy { limit } => ServerError::Busy { limit: limit.clone() },
            client::ServerError::Unknown | client::ServerError::Cancelled => ServerError::Unknown,
            client::ServerError::NoSuchShard => ServerError::NoSuchGroup,
            client::ServerError::Invalid(text) | client::ServerError::PermissionDenied(text) => {
                ServerError::Invalid(text.clone())
            }
        }
    }

    fn refusal(&self, error: &op::KvError) -> KvError {
        match error {
            op::KvError::Operation { position, error } => match self {
                Expected::Batch(batch) => self.refusal(error).at(batch.position_of(*position as usize)),
                _ => self.refusal(error),
            },
            op::KvError::Limit { limit, what, max, asked } => {
                KvError::Limit { limit: limit.clone(), what: what.clone(), max: *max, asked: *asked }
            }
            op::KvError::SessionExpired => KvError::SessionExpired,
            op::KvError::Duplicate => KvError::Duplicate,
            op::KvError::LeaseExpired => KvError::LeaseExpired,
            op::KvError::Malformed(text) => KvError::Malformed(text.clone()),
            other => KvError::Malformed(other.to_string()),
        }
    }
}

/// Returns the keys of a page that belong to the group. The protocol allows a page that has only a cursor.
fn page(group: Group, records: &[Record], cursor: Option<&Bytes>) -> Reply {
    let pair = |record: &Record| {
        Some(Pair { key: group.own_key(&record.key)?, value: record.value.clone(), version: record.version })
    };
    // The keys of the other groups lie among those of the first, so its cursor may be one of them.
    let cursor = cursor.map(|key| group.own_key(key).unwrap_or_else(|| key.clone()));
    Reply::Pairs { pairs: records.iter().filter_map(pair).collect(), cursor }
}
