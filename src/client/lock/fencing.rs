//! Adds fences to a client's changes: an explicit fence, and the fence of each enclosing lock.

use std::sync::Arc;

use super::{Fence, LockGuard};
use crate::client::kv::outcome;
use crate::client::{Client, unexpected_response, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::hex;
use crate::logic::kv::op::{Command, Op, OpResult, Range, Reply, Revision, Select, Txn};
use crate::logic::kv::quoted;

/// A lock under which a process, or a part of a program, runs. As text, it is one word.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OuterLock {
    pub(crate) fence: Fence,
    /// The addresses of its cluster. Without any, the fence applies to every cluster.
    pub(crate) addresses: Vec<String>,
}

impl OuterLock {
    /// Returns the letters and digits with which the text begins. They identify the holder.
    pub(crate) fn mark(&self) -> String {
        format!("{}x{}", hex::write(&self.fence.place), self.fence.token)
    }

    pub fn text(&self) -> String {
        format!("{}@{}", self.mark(), self.addresses.join(","))
    }

    pub fn parse(text: &str) -> Option<OuterLock> {
        let (mark, addresses) = text.split_once('@')?;
        let (place, token) = mark.split_once('x')?;
        let fence = Fence { place: hex::read(place)?.into(), token: token.parse().ok()? };
        Some(OuterLock { fence, addresses: addresses.split_terminator(',').map(str::to_owned).collect() })
    }
}

impl Client {
    /// Returns a clone of this client whose changes of keys are rejected with [`LockLost`](ClerkError::LockLost)
    /// unless the fence still holds its lock. Reads and lease operations are not affected.
    ///
    /// In a process below `quorate lock`, each client of that cluster already has the fences of those locks.
    pub fn fenced(&self, fence: Fence) -> Client {
        Client { fence: Some(Arc::new(fence)), ..self.clone() }
    }

    /// Returns a clone of this client whose changes carry no fence, even in a process below `quorate lock`.
    pub fn unfenced(&self) -> Client {
        Client { fence: None, outer_locks: None, ..self.clone() }
    }

    /// Makes the changes of this client also carry the fences of these locks, if they are of its cluster.
    #[doc(hidden)]
    pub fn under(self, locks: Vec<OuterLock>) -> Client {
        if locks.is_empty() {
            return self;
        }
        let all = self.outer_locks.iter().flat_map(|earlier| earlier.iter().cloned()).chain(locks).collect();
        Client { outer_locks: Some(all), ..self }
    }

    /// Describes a lock that this client has acquired, for [`under`](Self::under).
    #[doc(hidden)]
    pub async fn outer_lock(&self, guard: &LockGuard) -> Result<OuterLock, ClerkError> {
        Ok(OuterLock { fence: guard.fence(), addresses: self.runtime.addresses().await? })
    }

    /// Whether one of these addresses is of this client's cluster. Each node names all others in its handshake, so it
    /// does not matter which addresses two clients were given.
    async fn shares_address(&self, addresses: &[String]) -> Result<bool, ClerkError> {
        let is_shared = |own: &[String]| own.iter().any(|address| addresses.contains(address));
        if addresses.is_empty() || is_shared(&self.runtime.options.endpoints) {
            return Ok(true);
        }
        self.sharding().await?;
        Ok(is_shared(&self.runtime.addresses().await?))
    }

    /// Returns the fences that a command must carry.
    pub(in crate::client) async fn fences_of(&self, command: &Command) -> Result<Vec<Fence>, ClerkError> {
        let has_keys = matches!(command, Command::Do(_) | Command::Txn(_));
        let mut fences = Vec::from_iter(self.fence.as_deref().filter(|_| has_keys).cloned());
        // The records of archives cannot be part of a transaction over several shards, and have conditions of their
        // own.
        let changes_keys = |op: &Op| !op.is_read() && !op.key().starts_with(RESERVED_KEYS.as_bytes());
        if !command.ops().any(changes_keys) || mutant!(IgnoresOuterLocks) {
            return Ok(fences);
        }
        for OuterLock { fence, addresses } in self.outer_locks.as_deref().unwrap_or_default() {
            if !fences.contains(fence) && self.shares_address(addresses).await? {
                fences.push(fence.clone());
            }
        }
        Ok(fences)
    }

    /// Like [`write`](Self::write), with the fences of this client. With a fence, the revision of the reply may be that
    /// of the lock's shard.
    pub(in crate::client) async fn write_fenced(&self, command: Command) -> Result<Reply, ClerkError> {
        if self.fence.is_none() && self.outer_locks.is_none() {
            return self.write(command).await;
        }
        // Boxed, so that the futures of all other writes stay small.
        Box::pin(async {
            let (fencing, command) = Fencing::new(self.fences_of(&command).await?, command, false);
            fencing.reply(self.write(command).await)
        })
        .await
    }
}

/// The fences of one command, and what is needed to give its caller the reply that it would get without them.
///
/// The fences are further conditions. If a condition fails, the `or_else` branch checks each fence, and fails if its
/// lock is lost. That undoes the caller's own operations of this branch, and says which lock it is.
pub(in crate::client) struct Fencing {
    fences: Vec<Fence>,
    /// The length of the caller's `or_else`, or `None` if the command was a single operation.
    or_else: Option<usize>,
    has_conditions: bool,
}

impl Fencing {
    /// Returns the command to send. With `must_fail`, a lost lock always makes it an error in the store.
    pub fn new(fences: Vec<Fence>, command: Command, must_fail: bool) -> (Fencing, Command) {
        let (mut txn, or_else) = match command {
            Command::Do(op) if !fences.is_empty() => (Txn { then: vec![op], ..Txn::default() }, None),
            Command::Txn(txn) if !fences.is_empty() => {
                let or_else = txn.or_else.len();
                (txn, Some(or_else))
            }
            command => {
                return (Fencing { fences: Vec::new(), or_else: None, has_conditions: false }, command);
            }
        };
        let has_conditions = !txn.compare.is_empty();
        let writes = |op: &Op| if let Op::Txn(txn) = op { !txn.only_reads() } else { !op.is_read() };
        let writes_otherwise = txn.or_else.iter().any(writes);
        if !mutant!(IgnoresFences) {
            txn.compare.extend(fences.iter().flat_map(Fence::conditions));
        }
        if must_fail || has_conditions || writes_otherwise || fences.len() > 1 {
            let checks =
                fences.iter().zip(0..).map(|(fence, position)| check(fence, position, writes_otherwise));
            txn.or_else.extend(checks);
        }
        (Fencing { fences, or_else, has_conditions }, Command::Txn(txn))
    }

    pub fn reply(&self, reply: Result<Reply, ClerkError>) -> Result<Reply, ClerkError> {
        let Some(first) = self.fences.first() else { return reply };
        let reply = reply.map_err(|error| self.explain(error))?;
        let revision = reply.revision;
        let (succeeded, mut results) = outcome(reply)?;
        let result = match self.or_else {
            _ if !succeeded && !self.has_conditions => return Err(first.lost()),
            None => results.pop().ok_or_else(unexpected_response)?,
            Some(_) if succeeded => OpResult::Txn { succeeded, results },
            Some(or_else) => {
                results.truncate(or_else);
                OpResult::Txn { succeeded, results }
            }
        };
        Ok(Reply { revision, result })
    }

    fn explain(&self, error: ClerkError) -> ClerkError {
        match error {
            ClerkError::FutureRevision { asked, .. }
                if let Some(fence) =
                    usize::try_from(Revision::MAX - asked).ok().and_then(|at| self.fences.get(at)) =>
            {
                fence.lost()
            }
            ClerkError::PermissionDenied(text) => {
                let names = |fence: &&Fence| text.contains(&*String::from_utf8_lossy(&fence.queue()));
                ClerkError::PermissionDenied(match self.fences.iter().find(names) {
                    Some(fence) => format!(
                        "{text}. The change carries the fence of the lock {}, which needs that right; a process below \
                         `quorate lock` writes without it if QUORATE_FENCE is unset",
                        quoted(&fence.name())
                    ),
                    None => text,
                })
            }
            error if self.or_else.is_none() => without_position(error),
            error => error,
        }
    }
}

/// Returns an operation that fails if a lock is lost: it then reads a revision that never comes, and that names the
/// position of the fence. The holder's own key tells that, unless a restore has put another holder before it.
fn check(fence: &Fence, position: Revision, is_exact: bool) -> Op {
    let compare = fence.conditions().into_iter().take(if is_exact { 2 } else { 1 }).collect();
    let fail = Select { at: Revision::MAX - position, ..Range::version_of(&fence.key()).into() };
    Op::Txn(Box::new(Txn { compare, then: Vec::new(), or_else: vec![Op::Select(Box::new(fail))] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outer_lock_is_one_word_whatever_its_name() {
        let fence = Fence { place: "a b\n@x,//1:42".into(), token: 7 };
        for addresses in [vec![], vec!["a:1".to_owned(), "[::1]:2".to_owned()]] {
            let lock = OuterLock { fence: fence.clone(), addresses };
            assert_eq!(lock.text().split_whitespace().count(), 1);
            assert_eq!(OuterLock::parse(&lock.text()), Some(lock));
        }
    }
}
