//! The user's machine with its position in the log. All code of the user runs here, and its panics are caught.

use std::panic::{AssertUnwindSafe, catch_unwind};

use actix_supervision::panic_text;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::error::Reason;
use super::format::{self, ENTRY_OVERHEAD_BYTES, Entry, EntryId, Progress};
use super::{Meta, StateMachine};

/// The message of a panic in the user's code.
#[derive(Debug, Error)]
#[error("{0}")]
pub(super) struct Panic(String);

/// Why a command or a state cannot be encoded or decoded.
#[derive(Debug, Error)]
pub(super) enum CodecError {
    #[error(transparent)]
    Panicked(#[from] Panic),
    #[error(transparent)]
    Encode(#[from] rmp_serde::encode::Error),
    #[error(transparent)]
    Decode(#[from] rmp_serde::decode::Error),
    #[error("its encoding cannot be decoded: {0}")]
    RoundTrip(Box<CodecError>),
}

pub(super) struct State<M> {
    pub machine: M,
    pub progress: Progress,
}

impl<M: StateMachine> State<M> {
    /// Returns the state of a snapshot, or the first state if `progress` has no entries.
    pub fn restore(progress: Progress, snapshot: &[u8]) -> Result<State<M>, Reason> {
        check_version::<M>(progress.version)?;
        let position = progress.position;
        let machine = if progress.entries == 0 {
            catch_panic(M::default).map_err(|Panic(message)| Reason::Panicked { position, message })?
        } else {
            decode(snapshot)
                .map_err(|error| Reason::UnknownSnapshot { position, message: error.to_string() })?
        };
        Ok(State { machine, progress })
    }

    /// Applies the next entry. `answer` gets the reply to each of its commands in turn, and `None` for an upgrade.
    /// After an error, the state must not be used.
    pub fn apply(
        &mut self,
        bytes: &[u8],
        mut answer: impl FnMut(EntryId, Option<M::Reply>),
    ) -> Result<(), Reason> {
        let entry: Entry<&[u8]> = format::decode("an entry of the log", bytes)?;
        if entry.after > self.progress.entries {
            return Err(Reason::Damaged(format!(
                "entry {} was written after entry {}, so the keys have lost their revisions",
                self.progress.entries + 1,
                entry.after
            )));
        }
        if self.progress.entries == 0 {
            check_version::<M>(entry.version)?;
            self.progress.version = entry.version;
        }
        self.progress.time_ms = self.progress.time_ms.max(entry.time_ms);
        for command in &entry.commands {
            answer(entry.id, self.execute(&entry, *command)?);
        }
        self.progress.entries += 1;
        self.progress.last = entry.id;
        self.progress.log_bytes += bytes.len() as u64 + ENTRY_OVERHEAD_BYTES;
        Ok(())
    }

    fn execute(&mut self, entry: &Entry<&[u8]>, command: Option<&[u8]>) -> Result<Option<M::Reply>, Reason> {
        self.progress.position += 1;
        let Progress { position, time_ms, version, .. } = self.progress;
        let meta = Meta { position, time_ms, seed: seed(entry.id.writer, position), version };
        let panicked = |Panic(message)| Reason::Panicked { position, message };
        if let Some(command) = command {
            let command = decode(command)
                .map_err(|error| Reason::UnknownCommand { position, message: error.to_string() })?;
            return catch_panic(|| self.machine.apply(command, &meta)).map(Some).map_err(panicked);
        }
        if entry.version > version {
            check_version::<M>(entry.version)?;
            self.progress.version = entry.version;
            let meta = Meta { version: entry.version, ..meta };
            catch_panic(|| self.machine.upgrade(version, &meta)).map_err(panicked)?;
        }
        Ok(None)
    }
}

fn check_version<M: StateMachine>(version: u32) -> Result<(), Reason> {
    if version > M::VERSION {
        return Err(Reason::NewerVersion { version, supported: M::VERSION });
    }
    Ok(())
}

/// SplitMix64. It is part of the stored format, so it cannot come from a crate that may change it.
pub(super) fn seed(writer: u64, position: u64) -> u64 {
    let mut mixed = writer.wrapping_add(position.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Encodes a command or a state with the names of its fields, so that later code can add some. Checks that the result
/// can be decoded, because otherwise it would stop every copy.
pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, CodecError> {
    let bytes = catch_panic(|| rmp_serde::to_vec_named(value))??;
    decode::<T>(&bytes).map_err(|error| CodecError::RoundTrip(Box::new(error)))?;
    Ok(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(catch_panic(|| rmp_serde::from_slice(bytes))??)
}

fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| Panic(panic_text(&*panic)))
}
