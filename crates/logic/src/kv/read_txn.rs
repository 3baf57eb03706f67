//! Executes a transaction that only reads, outside the log. Like a selection, a slow one runs on a frozen copy.

use super::execute::{check_condition, check_size};
use super::limits::{Limit, at_most, at_position, caps};
use super::machine::Machine;
use super::op::{KvError, Op, OpResult, Outcome, Reply, Txn};
use super::read::{QUICK_STEPS, not_a_read};
use super::row::RECORD_OVERHEAD;
use super::select::{Source, Stop};
use super::walk::Steps;

/// How often a transaction may look at each key and change of the store. Other work waits for its thread.
const MAX_PASSES: u64 = 16;

/// A transaction in progress.
struct Reader<'a> {
    source: Source<'a>,
    steps: Steps,
    /// The size of the results so far.
    bytes: u64,
}

impl Machine {
    /// Like [`read_with_steps`](Self::read_with_steps), for a transaction that only reads.
    #[doc(hidden)]
    pub fn read_txn(&self, txn: &Txn) -> Option<(Outcome, u64)> {
        let mut reader = Reader { source: self.source(), steps: Steps::up_to(QUICK_STEPS), bytes: 0 };
        let outcome = match self.check_open().map_err(Stop::Rejected).and_then(|()| reader.run(txn)) {
            Ok(result) => Ok(Reply { revision: self.state.revision, result }),
            Err(Stop::Rejected(error)) => Err(error),
            Err(Stop::TooLong) => return None,
        };
        Some((outcome, reader.steps.used))
    }
}

impl<'a> Source<'a> {
    /// Executes a transaction that may be slow.
    pub(super) fn read_txn(self, txn: &'a Txn) -> Result<OpResult, KvError> {
        let size = self.rows.count(&[], &[]) + self.history.journal().changes.len();
        let most = caps::TXN_EFFORT / RECORD_OVERHEAD + MAX_PASSES * size as u64;
        let mut reader = Reader { source: self, steps: Steps::up_to(most), bytes: 0 };
        reader.run(txn).map_err(|stop| match stop {
            Stop::Rejected(error) => error,
            Stop::TooLong => at_most(Limit::TxnEffort, "keys that the transaction looks at", most, most + 1)
                .expect_err("that is above the limit"),
        })
    }
}

impl<'a> Reader<'a> {
    fn run(&mut self, txn: &'a Txn) -> Result<OpResult, Stop> {
        check_size(txn).map_err(Stop::Rejected)?;
        if !txn.ops().all(Op::is_plain_read) {
            return Err(Stop::Rejected(not_a_read()));
        }
        self.txn(txn)
    }

    fn txn(&mut self, txn: &'a Txn) -> Result<OpResult, Stop> {
        let succeeded = self.conditions_hold(txn)?;
        let ops = if succeeded { &txn.then } else { &txn.or_else };
        let results = ops.iter().enumerate().map(|(position, op)| {
            self.op(op).map_err(|stop| match stop {
                Stop::Rejected(error) => Stop::Rejected(at_position(position, error)),
                Stop::TooLong => Stop::TooLong,
            })
        });
        Ok(OpResult::Txn { succeeded, results: results.collect::<Result<_, _>>()? })
    }

    fn conditions_hold(&mut self, txn: &Txn) -> Result<bool, Stop> {
        for compare in &txn.compare {
            let (holds, checked) = check_condition(self.source, compare, self.steps.left() + 1);
            self.steps.take(checked)?;
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn op(&mut self, op: &'a Op) -> Result<OpResult, Stop> {
        let Source { rows, time_ms, .. } = self.source;
        let (result, steps) = match op {
            Op::Txn(nested) => return self.txn(nested),
            Op::Get { key } => (OpResult::Record(rows.get(key).map(|row| row.record(time_ms, false))), 1),
            Op::Range(range) => (self.source.range(range), 1),
            Op::Select(select) => self.source.select(select, self.steps.left())?,
            _ => unreachable!("the transaction only reads"),
        };
        self.steps.take(steps)?;
        self.bytes += result.payload() as u64 + (result.parts() as u64 - 1) * caps::LISTED_RECORD_EFFORT;
        at_most(Limit::TxnEffort, "bytes read by the transaction", caps::TXN_EFFORT, self.bytes)
            .map_err(Stop::Rejected)?;
        Ok(result)
    }
}
