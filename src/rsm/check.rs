//! Finds the mistakes that make copies differ, without a cluster.

use thiserror::Error;

use super::state::{CodecError, decode, encode, seed};
use super::{Meta, StateMachine};
use crate::encoding;

/// The time of the first command. Each further one is a second later.
const FIRST_TIME_MS: u64 = 1_700_000_000_000;

/// A mistake that [`check`] has found. Positions count the commands from 1; 0 is the state before the first.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Flaw {
    /// Two copies differ after the same commands.
    #[error(
        "two copies differ after command {position}; `apply` and `default` must not use clocks, random numbers, \
         shared variables or the order of a HashMap"
    )]
    #[non_exhaustive]
    NotDeterministic {
        /// The command after which their states or replies differ.
        position: u64,
    },
    /// A copy from a snapshot differs from the original.
    #[error("the snapshot after command {position} loses state; serialize every field")]
    #[non_exhaustive]
    SnapshotLosesState {
        /// The last command in the snapshot.
        position: u64,
    },
    /// A command, or the state after it, cannot be encoded and decoded.
    #[error("command {position}, or the state after it, cannot be stored: {message}")]
    #[non_exhaustive]
    CannotBeStored {
        /// The command.
        position: u64,
        /// What serde has reported.
        message: String,
    },
}

/// Applies commands to two copies of a machine, and compares them, and a snapshot, after each. Call it in a test, with
/// commands that reach all branches of [`StateMachine::apply`]. A third copy gets the commands without encoding.
///
/// The copies run in this process, one right after the other. So it misses what they have in common, such as the host
/// name or the day.
///
/// # Errors
/// The first [`Flaw`].
///
/// # Panics
/// If the machine panics in a command.
pub fn check<M>(commands: impl IntoIterator<Item = M::Command>) -> Result<(), Flaw>
where
    M: StateMachine + PartialEq,
    M::Reply: PartialEq,
{
    let mut first = M::default();
    let mut second = M::default();
    let mut direct = M::default();
    compare(&first, &second, 0)?;
    for (position, command) in (1..).zip(commands) {
        let cannot_be_stored =
            |error: CodecError| Flaw::CannotBeStored { position, message: error.to_string() };
        let (bytes, _) = encode(&command).map_err(cannot_be_stored)?;
        let time_ms = FIRST_TIME_MS + 1000 * (position - 1);
        let meta = Meta { position, time_ms, seed: seed(0, position), version: M::VERSION };
        let apply = |copy: &mut M| decode(&bytes).map(|command| copy.apply(command, &meta));
        let reply = apply(&mut first).map_err(cannot_be_stored)?;
        if reply != apply(&mut second).map_err(cannot_be_stored)? {
            return Err(Flaw::NotDeterministic { position });
        }
        compare(&first, &second, position)?;
        // This finds what no serializer sees, such as a skipped field.
        if direct.apply(command, &meta) != reply || direct != first {
            let message =
                "the command has another effect once it is decoded, or `apply` is not deterministic";
            return Err(Flaw::CannotBeStored { position, message: message.to_owned() });
        }
    }
    Ok(())
}

fn compare<M: StateMachine + PartialEq>(first: &M, second: &M, position: u64) -> Result<(), Flaw> {
    if first != second {
        return Err(Flaw::NotDeterministic { position });
    }
    match encode(first).and_then(|(snapshot, _)| decode::<M>(&snapshot)) {
        Ok(restored) if restored == *first => Ok(()),
        Ok(_) | Err(CodecError::Encoding(encoding::Error::Changed)) => {
            Err(Flaw::SnapshotLosesState { position })
        }
        Err(error) => Err(Flaw::CannotBeStored { position, message: error.to_string() }),
    }
}
