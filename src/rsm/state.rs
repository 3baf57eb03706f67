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
use crate::encoding::{self, Digest, Loss};
use crate::logic::clerk_error::ClerkError;

/// The largest first state that is recorded with the first entry. A larger one gets a snapshot at once.
const MAX_FIRST_STATE_BYTES: usize = 256 << 10;

/// The number of times a snapshot is decoded to detect lists in random order. A list of two elements in random order
/// passes each trial with a probability of one half.
pub(super) const ORDER_TRIALS: usize = 32;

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
        "this code has ignored some data at position {0}, which a snapshot would erase; run a copy with the code that \
         has written it, or drop it: run `quorate machine drop-unknown`, or raise VERSION and call `upgrade()`"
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
    /// Only the order of lists differs. That is no divergence if reading the snapshot again gives another digest.
    OtherOrder(Digest),
    Differs,
}

pub(super) struct State<M> {
    pub machine: M,
    pub progress: Progress,
    /// An estimate of the encoded machine: its last known size, and that of the commands since.
    pub bytes: u64,
    /// Where this code has ignored a part of a state or a command.
    ignored: Option<Progress>,
    /// Whether it has ignored blank fields of a later `VERSION`, which mean nothing before the upgrade.
    pub has_ignored_blanks: bool,
}

impl<M: StateMachine> State<M> {
    /// Returns the state of a snapshot, or the default if `progress` has no entries. `digest` is that of its writer.
    /// `is_early`: the writer has a later `VERSION` than the machine.
    pub fn restore(
        progress: Progress,
        snapshot: &[u8],
        digest: Option<Digest>,
        is_early: bool,
    ) -> Result<State<M>, Reason> {
        check_version::<M>(progress.version)?;
        let position = progress.position;
        if progress.entries == 0 && snapshot.is_empty() {
            let machine =
                catch_panic(M::default).map_err(|Panic(message)| Reason::Panicked { position, message })?;
            return Ok(State { machine, progress, bytes: 0, ignored: None, has_ignored_blanks: false });
        }
        let machine = decode(snapshot)
            .map_err(|error| Reason::UnknownSnapshot { position, message: error.to_string() })?;
        let is_same =
            digest.is_some_and(|digest| digest_of(&machine).is_ok_and(|own| own.content == digest.content));
        let loss = if is_same { Loss::Nothing } else { loss(&machine, snapshot) };
        let mut state = State {
            machine,
            progress,
            bytes: snapshot.len() as u64,
            ignored: None,
            has_ignored_blanks: false,
        };
        state.note_loss(loss, is_early);
        Ok(state)
    }

    fn note_loss(&mut self, loss: Loss, is_early: bool) {
        match loss {
            Loss::Nothing => {}
            Loss::Blanks if is_early => self.has_ignored_blanks = true,
            Loss::Blanks | Loss::Data => self.ignored = Some(self.progress),
        }
    }

    /// Lets the next snapshot erase what this code has ignored.
    pub fn give_up_ignored(&mut self) {
        self.ignored = None;
    }

    pub fn digest_of_snapshot(snapshot: &[u8]) -> Option<Digest> {
        decode::<M>(snapshot).and_then(|machine| digest_of(&machine)).ok()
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
                *self = State::restore(progress, bytes, Some(digest), false)?;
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
        is_early: bool,
    ) -> Comparison {
        let restored = State::<M>::restore(progress, snapshot, Some(theirs), is_early).ok();
        self.has_ignored_blanks |= restored.as_ref().is_some_and(|restored| restored.has_ignored_blanks);
        if self.ignored_at().is_none() {
            self.ignored = restored.as_ref().map_or(Some(progress), |restored| restored.ignored);
        }
        let Some((own, read)) = own.zip(restored.and_then(|restored| restored.digest().ok())) else {
            return Comparison::Agrees;
        };
        let has_random_order = read.content == theirs.content && read.order != theirs.order;
        if read == own {
            Comparison::Agrees
        } else if read.content == own.content && !mutant!(DigestsOrderOfSets) {
            if has_random_order { Comparison::Agrees } else { Comparison::OtherOrder(read) }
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
        self.apply_with_all_replies(bytes, writer, |id, reply| {
            if id.writer == writer {
                answer(id, reply);
            }
        })
    }

    /// Like [`State::apply`], but `answer` also gets the replies to the commands of other writers.
    pub fn apply_with_all_replies(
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
            answer(entry.id, self.execute(&entry, *command, is_own)?);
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
            if may_know_more && self.ignored_at().is_none() {
                self.note_loss(loss(&command, bytes), entry.version > version);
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
fn loss<T: Serialize + DeserializeOwned>(value: &T, bytes: &[u8]) -> Loss {
    catch_panic(|| encoding::loss(value, bytes)).ok().and_then(Result::ok).unwrap_or(Loss::Nothing)
}

pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| Panic(panic_text(&*panic)))
}
