//! The model with leases and sessions, which histories do not contain. It checks the state machine of the store.

use std::collections::BTreeMap;

use crate::logic::ids::ShardId;
use crate::logic::kv::op::{
    Command, KvError, LeaseId, Lifetime, LogCommand, Op, OpResult, Outcome, Reply, Stamp,
};
use crate::logic::verify::Model;

/// A model of a whole store.
pub(crate) struct StoreModel {
    shard: ShardId,
    pub model: Model,
    leases: BTreeMap<LeaseId, Lease>,
    /// The user of the current command.
    user: Option<String>,
}

/// A lease, or a session.
struct Lease {
    owner: Option<String>,
    ttl_ms: u64,
    deadline_ms: u64,
    window: u32,
    acked_below: u64,
    replies: BTreeMap<u64, Outcome>,
}

impl StoreModel {
    /// Creates an empty store.
    pub fn new(shard: ShardId) -> StoreModel {
        StoreModel { shard, model: Model::default(), leases: BTreeMap::new(), user: None }
    }

    /// Applies the next command of a log.
    pub fn apply(&mut self, LogCommand { time_ms, stamp, command, user, .. }: &LogCommand) -> Outcome {
        self.user = user.clone();
        self.model.revision += 1;
        self.model.now_ms = self.model.now_ms.max(*time_ms);
        match stamp {
            None => self.execute(command),
            Some(stamp) => self.execute_once(stamp, command),
        }
    }

    fn check_owner(&self, lease: LeaseId) -> Result<(), KvError> {
        match (self.user.as_deref(), self.leases.get(&lease).and_then(|lease| lease.owner.as_deref())) {
            (None | Some(""), _) | (_, None) => Ok(()),
            (Some(user), Some(owner)) if user == owner => Ok(()),
            (Some(user), _) => Err(KvError::NotOwner { user: user.to_owned(), lease }),
        }
    }

    fn execute_once(&mut self, stamp: &Stamp, command: &Command) -> Outcome {
        self.check_owner(stamp.session)?;
        let session = self.leases.get_mut(&stamp.session).filter(|lease| lease.window > 0);
        let session = session.ok_or(KvError::SessionExpired)?;
        session.deadline_ms = self.model.now_ms + session.ttl_ms;
        session.acked_below = session.acked_below.max(stamp.acked_below);
        session.replies.retain(|seq, _| *seq >= session.acked_below);
        if matches!(command, Command::Renew { lease } | Command::Revoke { lease } if *lease == stamp.session)
        {
            return self.execute(command);
        }
        if stamp.seq < session.acked_below {
            return Err(KvError::Duplicate);
        }
        if let Some(reply) = session.replies.get(&stamp.seq) {
            return reply.clone();
        }
        if session.replies.len() == session.window as usize {
            return Err(KvError::Limit {
                limit: "session_window".into(),
                what: "number of unacknowledged commands of the session".into(),
                max: session.window.into(),
                asked: u64::from(session.window) + 1,
            });
        }
        let outcome = self.execute(command);
        let session = self.leases.get_mut(&stamp.session).expect("only its own commands end a session");
        session.replies.insert(stamp.seq, outcome.clone());
        outcome
    }

    /// Executes a command at the current revision.
    pub fn execute(&mut self, command: &Command) -> Outcome {
        match command {
            Command::Renew { lease } | Command::Revoke { lease } => self.check_owner(*lease)?,
            _ => command.ops().try_for_each(|op| match op {
                Op::Put { lifetime: Lifetime::Lease(lease), .. } => self.check_owner(*lease),
                _ => Ok(()),
            })?,
        }
        let Model { revision, now_ms, records, leases: alive } = &mut self.model;
        let now = *now_ms;
        let result = match command {
            Command::Do(_) | Command::Txn(_) => return self.model.execute(command),
            Command::Grant { ttl_ms, window } => {
                let (ttl_ms, window) = (*ttl_ms, *window);
                let lease = LeaseId { shard: self.shard, revision: *revision };
                let deadline_ms = now + ttl_ms;
                let granted = Lease {
                    owner: self.user.clone(),
                    ttl_ms,
                    deadline_ms,
                    window,
                    acked_below: 1,
                    replies: BTreeMap::new(),
                };
                self.leases.insert(lease, granted);
                alive.insert(lease);
                OpResult::Lease { lease, ttl_ms, window }
            }
            Command::Renew { lease } => {
                let found = self.leases.get_mut(lease).ok_or(KvError::LeaseExpired)?;
                found.deadline_ms = now + found.ttl_ms;
                OpResult::Lease { lease: *lease, ttl_ms: found.ttl_ms, window: found.window }
            }
            Command::Revoke { lease } => {
                self.leases.remove(lease).ok_or(KvError::LeaseExpired)?;
                alive.remove(lease);
                records.retain(|_, record| record.lifetime != Lifetime::Lease(*lease));
                OpResult::Done
            }
            Command::Advance => {
                self.leases.retain(|_, lease| lease.deadline_ms > now);
                alive.retain(|lease| self.leases.contains_key(lease));
                records.retain(|_, record| match record.lifetime {
                    Lifetime::Forever => true,
                    Lifetime::Ttl(deadline) => deadline > now,
                    Lifetime::Lease(lease) => alive.contains(&lease),
                });
                OpResult::Done
            }
            Command::RaiseRevision { to } => {
                *revision = (*revision).max(*to);
                OpResult::Done
            }
        };
        Ok(Reply { revision: *revision, result })
    }
}
