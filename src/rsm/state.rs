//! The user's machine with its position in the log. All code of the user runs here, and its panics are caught.

use std::panic::{AssertUnwindSafe, catch_unwind};

use actix_supervision::panic_text;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::error::Reason;
use super::format::{self, ENTRY_OVERHEAD_BYTES, Entry, EntryId, Progress};
use super::identity::{Description, Identity};
use super::{Meta, StateMachine};
use crate::encoding::{self, Digest};
use crate::logic::clerk_error::ClerkError;

/// The largest first state that is recorded with the first entry. A larger one gets a snapshot at once.
const MAX_FIRST_STATE_BYTES: usize = 256 << 10;

/// How often a snapshot is decoded to see whether the order of its lists is random. Two elements pass each trial with
/// a chance of one half.
const ORDER_TRIALS: usize = 32;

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
    Encoding(#[from] encoding::Error),
    #[error(
        "it needs the exact encoding, as `Some(None)` does, and Quorate 0.3.0 has created this machine; call \
         `allow_exact_encoding()` when every process has a later release"
    )]
    NeedsExact,
    #[error(
        "this code has ignored some data at position {0}, which a snapshot would erase; run a copy with the code that \
         has written it, or raise VERSION and call `upgrade()` to drop it"
    )]
    Ignored(u64),
}

impl CodecError {
    pub fn of_command(self) -> ClerkError {
        ClerkError::Invalid(format!("the command cannot be stored: {self}"))
    }

    pub fn of_state(self) -> ClerkError {
        ClerkError::Invalid(format!("the state cannot be stored: {self}"))
    }
}

/// How the snapshot of another copy relates to the state of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// This code sees no difference.
    Agrees,
    /// They differ, but the writer has fewer fields. Only it can tell whether the common ones agree.
    LacksFields,
    Differs,
}

pub(super) struct State<M> {
    pub machine: M,
    pub progress: Progress,
    /// An estimate of the encoded machine: its last known size, and that of the commands since.
    pub bytes: u64,
    /// Where this code has ignored a part of a state or a command.
    ignored: Option<Progress>,
}

impl<M: StateMachine> State<M> {
    /// Returns the state of a snapshot, or the default if `progress` has no entries. `digest` is that of its writer.
    pub fn restore(progress: Progress, snapshot: &[u8], digest: Option<Digest>) -> Result<State<M>, Reason> {
        check_version::<M>(progress.version)?;
        let position = progress.position;
        if progress.entries == 0 && snapshot.is_empty() {
            let machine =
                catch_panic(M::default).map_err(|Panic(message)| Reason::Panicked { position, message })?;
            return Ok(State { machine, progress, bytes: 0, ignored: None });
        }
        let machine = decode(snapshot)
            .map_err(|error| Reason::UnknownSnapshot { position, message: error.to_string() })?;
        let is_same =
            digest.is_some_and(|digest| digest_of(&machine).is_ok_and(|own| own.content == digest.content));
        let ignored = (!is_same && ignores_part(&machine, snapshot)).then_some(progress);
        Ok(State { machine, progress, bytes: snapshot.len() as u64, ignored })
    }

    /// Returns the description of a machine that begins with this state.
    pub fn describe_first(&self, identity: Identity) -> Description {
        let (bytes, digest) = encode(&self.machine).ok().unzip();
        let first_state = bytes.filter(|bytes| bytes.len() <= MAX_FIRST_STATE_BYTES).map(Into::into);
        Description { identity, segment: 0, digest, first_state }
    }

    /// Replaces the default of this code by the recorded first state.
    pub fn begin(&mut self, description: &Description) -> Result<(), Reason> {
        assert_eq!(self.progress.entries, 0, "only the first entry needs the first state");
        if description.segment > 0 {
            return Err(Reason::Damaged("the manifest of the snapshot is missing".to_owned()));
        }
        let Some(digest) = description.digest.filter(|_| !mutant!(BeginsWithOwnDefault)) else {
            return Ok(());
        };
        let own = self.digest().unwrap_or_default();
        match &description.first_state {
            Some(bytes) if own == digest => self.bytes = bytes.len() as u64,
            Some(bytes) => {
                let progress = Progress { version: description.identity.version, ..self.progress };
                *self = State::restore(progress, bytes, Some(digest))?;
            }
            None if own.content == digest.content => {}
            None => return Err(Reason::OtherFirstState),
        }
        Ok(())
    }

    pub fn digest(&self) -> Result<Digest, CodecError> {
        digest_of(&self.machine)
    }

    /// Returns the position of data that a snapshot of this copy would erase. An upgrade gives such data up.
    pub fn ignored_at(&self) -> Option<u64> {
        let ignored = self.ignored.filter(|_| !mutant!(StoresPartialState))?;
        (ignored.version == self.progress.version).then_some(ignored.position)
    }

    /// Compares the snapshot at `progress`, as this code reads it, with the digest that this copy had there.
    pub fn compare(
        &mut self,
        own: Option<Digest>,
        theirs: Digest,
        snapshot: &[u8],
        progress: Progress,
    ) -> Comparison {
        let restored = State::<M>::restore(progress, snapshot, Some(theirs)).ok();
        if self.ignored_at().is_none() {
            self.ignored = restored.as_ref().map_or(Some(progress), |restored| restored.ignored);
        }
        let Some((own, read)) = own.zip(restored.and_then(|restored| restored.digest().ok())) else {
            return Comparison::Agrees;
        };
        let read_again = || decode::<M>(snapshot).and_then(|machine| digest_of(&machine)).ok();
        let has_random_order = || {
            (read.content == theirs.content && read.order != theirs.order)
                || (0..ORDER_TRIALS).any(|_| read_again() != Some(read))
        };
        if read == own || (read.content == own.content && !mutant!(DigestsOrderOfSets) && has_random_order())
        {
            Comparison::Agrees
        } else if read.fields > theirs.fields {
            Comparison::LacksFields
        } else {
            Comparison::Differs
        }
    }

    /// Applies a command to a duplicate of the machine, and returns how much its encoding grows.
    pub fn growth_by(&mut self, command: &[u8], writer: u64, time_ms: u64) -> Result<u64, CodecError> {
        let (before, _) = encode(&self.machine)?;
        self.bytes = before.len() as u64;
        let mut duplicate: M = decode(&before)?;
        drop(before);
        let position = self.progress.position + 1;
        let version = if self.progress.entries == 0 { M::VERSION } else { self.progress.version };
        let time_ms = time_ms.max(self.progress.time_ms);
        let meta = Meta { position, time_ms, seed: seed(writer, position), version };
        let command = decode(command)?;
        catch_panic(|| duplicate.apply(command, &meta))?;
        Ok((encode(&duplicate)?.0.len() as u64).saturating_sub(self.bytes))
    }

    /// Applies the next entry. If it is from `writer`, `answer` gets the reply to each of its commands in turn, and
    /// `None` for an upgrade. After an error, the state must not be used.
    pub fn apply(
        &mut self,
        bytes: &[u8],
        writer: u64,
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
        let is_own = entry.id.writer == writer;
        for command in &entry.commands {
            let reply = self.execute(&entry, *command, is_own)?;
            if is_own {
                answer(entry.id, reply);
            }
        }
        self.progress.entries += 1;
        self.progress.last = entry.id;
        self.progress.log_bytes += bytes.len() as u64 + ENTRY_OVERHEAD_BYTES;
        Ok(())
    }

    fn execute(
        &mut self,
        entry: &Entry<&[u8]>,
        command: Option<&[u8]>,
        is_own: bool,
    ) -> Result<Option<M::Reply>, Reason> {
        self.progress.position += 1;
        let Progress { position, time_ms, version, .. } = self.progress;
        let meta = Meta { position, time_ms, seed: seed(entry.id.writer, position), version };
        let panicked = |Panic(message)| Reason::Panicked { position, message };
        if let Some(bytes) = command {
            let command = decode(bytes)
                .map_err(|error| Reason::UnknownCommand { position, message: error.to_string() })?;
            // Code from before the last upgrade may still send a field that the upgrade has dropped.
            let may_know_more = !is_own && entry.version >= version;
            if may_know_more && self.ignored_at().is_none() && ignores_part(&command, bytes) {
                self.ignored = Some(self.progress);
            }
            self.bytes += bytes.len() as u64;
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

pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Vec<u8>, Digest), CodecError> {
    Ok(catch_panic(|| encoding::encode(value))??)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Ok(catch_panic(|| encoding::decode(bytes))??)
}

fn digest_of<T: Serialize>(value: &T) -> Result<Digest, CodecError> {
    Ok(catch_panic(|| Digest::of(value))??)
}

/// A value that cannot be encoded again, such as a variant that is only read, is no sign of a loss.
fn ignores_part<T: Serialize>(value: &T, bytes: &[u8]) -> bool {
    matches!(catch_panic(|| encoding::has_all_of(value, bytes)), Ok(Ok(false)))
}

pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| Panic(panic_text(&*panic)))
}
