//! Hands the role of a cluster over to its copy, so that at most one of the two serves clients.
//!
//! Every store of the original learns its [`Successor`] before any store of the copy opens. It then serves no clients,
//! and cannot be made writable. The way back is to retract the copy, which works only while it is unused, and then to
//! reclaim the original.

use serde::{Deserialize, Serialize};

use super::load::CLOSED_AT_START;
use super::machine::Machine;
use super::op::{Command, KvError, Op, Revision, Txn};
use super::two_phase::Step;
use crate::features::SUCCESSORS;

/// The maximum size of the addresses of a successor, in bytes. They are part of every refusal.
pub(super) const ADDRESS_BYTES: usize = 4096;

/// The most that the other fields of a successor take in a message, with their names.
const NUMBERS_BYTES: usize = 96;

/// The cluster that has replaced this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Successor {
    /// The addresses of some of its nodes.
    pub addresses: Vec<String>,
    /// The ID with which the copy was loaded, which is its [`LoadStatus::backup`](super::op::LoadStatus::backup).
    pub copy: u64,
    /// A digest of the options that decide where the keys are in the copy.
    pub options: u64,
    /// A random number for each attempt to open the copy.
    pub attempt: u64,
    /// The revision above which the copy opens.
    pub revision: Revision,
}

/// A step of a hand-over. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Succession {
    /// Gives a read-only store a successor.
    Replace(Successor),
    /// Empties and closes a store that has a copy, unless a client has used it.
    Retract {
        /// See [`Successor::copy`].
        copy: u64,
    },
    /// Removes the successor. The store stays read-only.
    Reclaim {
        /// The attempt that was known before the copy was retracted. A later one may have opened the copy again.
        attempt: u64,
    },
}

impl Successor {
    /// Returns the answer to clients of the cluster that it has replaced.
    pub fn refusal(&self) -> KvError {
        KvError::Succession(format!(
            "this cluster is read-only and serves no keys, because it was replaced; connect to the new cluster at {}",
            self.addresses.join(",")
        ))
    }
}

impl Succession {
    /// Returns an upper bound for the size of the successor in a message.
    pub(super) fn payload(&self) -> usize {
        let Succession::Replace(successor) = self else { return 0 };
        NUMBERS_BYTES + successor.addresses.iter().map(|address| address.len() + 3).sum::<usize>()
    }
}

impl Command {
    /// Whether a replaced store executes a command that a read-only one would. It must still be possible to back it up.
    pub(super) fn passes_replacement(&self) -> bool {
        let is_moment = |txn: &Txn| {
            txn.conditions().next().is_none() && txn.ops().all(|op| matches!(op, Op::Moment { .. }))
        };
        match self {
            Command::Do(_) | Command::Txn(_) => self.passes_load() || self.txn().is_some_and(is_moment),
            Command::Step(step) => !matches!(&**step, Step::Begin { txn, .. } if !is_moment(txn)),
            Command::SetReadOnly { on } => *on,
            _ => true,
        }
    }
}

fn refused(text: &str) -> Result<(), KvError> {
    Err(KvError::Succession(text.to_owned()))
}

impl Machine {
    /// Notes that a client relies on a loaded store, if this command writes or keeps a lease.
    pub(super) fn note_use(&mut self, command: &Command) {
        if !self.state.last_load.is_unused || matches!(command, Command::Load { .. }) {
            return;
        }
        let prepares_write = command.step().and_then(Step::txn).is_some_and(|txn| !txn.only_reads());
        if prepares_write || !command.passes_read_only(|id| self.is_session(id)) {
            self.state.last_load.is_unused = mutant!(RetractsUsedCopies);
        }
    }

    pub(super) fn hand_over(&mut self, step: Succession) -> Result<(), KvError> {
        if self.state.level < SUCCESSORS {
            return Err(KvError::Deferred("requests before the shard has their level".to_owned()));
        }
        let load = self.state.last_load;
        match step {
            Succession::Replace(_) if !self.state.is_read_only => {
                return refused("the old cluster was made writable during the copy; repeat the command");
            }
            Succession::Replace(successor) => self.successor = Some(successor),
            Succession::Retract { copy } if load.backup != copy || !(load.is_closed() || load.is_unused) => {
                return refused("the new cluster is in use, or has other data than the copy");
            }
            Succession::Retract { .. } if self.successor.is_some() => {
                return refused("the new cluster has been replaced, too; reopen that cluster first");
            }
            Succession::Retract { copy } => {
                self.state.is_read_only = false;
                self.close_empty(CLOSED_AT_START, copy);
            }
            Succession::Reclaim { attempt } => {
                if self.successor.as_ref().is_some_and(|successor| successor.attempt != attempt) {
                    return refused("`quorate reshard` is still running; stop it, and repeat the command");
                }
                self.successor = None;
            }
        }
        Ok(())
    }
}
