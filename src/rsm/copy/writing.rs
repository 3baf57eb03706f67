//! Which commands a copy appends to the log, when, and with which time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::Instant;

use super::Copy;
use crate::encoding::variant_of;
use crate::logic::clerk_error::ClerkError;
use crate::messages::admin::Usage;
use crate::rsm::StateMachine;
use crate::rsm::calls::Batch;
use crate::rsm::format::{self, Entry, Stored};
use crate::rsm::room::{Fit, Room};
use crate::rsm::store::{Failure, is_too_large, may_pass};

/// The entries that are written at a time. Further commands wait, and so share the next entry. With fewer, most callers
/// wait for two writes in a row.
const MAX_WRITES: usize = 8;

/// How often a copy that has commands asks for the usage of the store, and the delay after a failure.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How far the time of an entry may be ahead of the store's clock.
const MAX_LEAD_MS: u64 = 1000;

/// After a trial that ends in a refusal, its variant is refused without one for this multiple of its duration.
/// Otherwise producers that retry would keep a large machine from its consumers.
const REFUSAL_FACTOR: u32 = 4;

/// Shorter trials are always repeated.
const SLOW_TRIAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Writes {
    running: usize,
    /// The segment that the last write has found, which may be newer than that of the marks.
    pub segment: u64,
    pub has_written: bool,
    /// Whether the next command waits for a snapshot.
    pub needs_snapshot: bool,
    sample: Option<Sample>,
    is_sampling: bool,
    will_look_again: bool,
    /// By variant: until when, and from which size of a command on.
    refusals: BTreeMap<Option<String>, (Instant, u64)>,
}

struct Sample {
    at: Instant,
    /// `None` if the leader is too old to tell.
    usage: Option<Usage>,
    /// See [`Room::available`].
    available: u64,
    /// The size of the snapshot and the log at the time.
    used: u64,
}

impl Sample {
    /// Returns the available space for a state of this size. The sample may have allowed for chunks of a next snapshot
    /// as large as an estimate of the state, which a trial can lower by much.
    fn available_for(&self, state: u64) -> u64 {
        let most = self.usage.as_ref().map_or(u64::MAX, |usage| beside(usage, self.used + state));
        self.available.min(most)
    }
}

/// Returns the limit of the store, less all but `own` bytes of its contents.
fn beside(usage: &Usage, own: u64) -> u64 {
    usage.max_bytes.saturating_sub(usage.bytes.saturating_sub(own))
}

impl<M: StateMachine> Copy<M> {
    pub(super) fn room(&self) -> Room {
        let manifest = &self.marks.manifest;
        let sample = self.writes.sample.as_ref().filter(|_| !mutant!(KeepsNoRoom));
        Room {
            available: sample.map_or(u64::MAX, |sample| sample.available_for(self.state().bytes)),
            snapshot: manifest.bytes,
            log: self.state().progress.log_bytes.saturating_sub(manifest.progress.log_bytes),
            state: self.state().bytes,
            was_refused: self.snapshots.was_refused,
        }
    }

    pub(super) fn write_commands(&mut self, ctx: &mut Context<Self>) {
        self.writes.needs_snapshot = false;
        // Only one write can create the machine.
        while self.writes.running < if self.created == 0 { 1 } else { MAX_WRITES } {
            if !self.shared.waiting().commands.has_queued() {
                return;
            }
            self.sample_if_old(ctx);
            if self.writes.sample.is_none() {
                return;
            }
            let room = self.room();
            // A command rarely adds more to the state than its own size.
            let is_harmless = |command: &Bytes, pending| {
                let bytes = command.len() as u64;
                room.fit(bytes, bytes, pending) == Fit::Now && self.check_readable(command).is_ok()
            };
            let batch = self.shared.waiting().commands.next_batch(self.writer, is_harmless);
            if let Some(batch) = batch {
                self.write(batch, ctx);
            } else if !self.decide_on_first(ctx) {
                return self.look_again_later(ctx);
            }
        }
    }

    /// No event tells the copy that a call has timed out, or that other keys were deleted.
    fn look_again_later(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.writes.will_look_again, true) {
            ctx.run_later(RETRY_DELAY, |copy, ctx| {
                copy.writes.will_look_again = false;
                copy.advance(ctx);
            });
        }
    }

    /// Writes or refuses the first command, which needs a closer look. Returns false if it must wait.
    fn decide_on_first(&mut self, ctx: &mut Context<Self>) -> bool {
        let Some((command, pending)) = self.shared.waiting().commands.first() else { return false };
        match self.check_readable(&command).and_then(|()| self.has_room(&command, pending)) {
            Ok(false) => return false,
            Ok(true) => {
                let is_it = |next: &Bytes, before| *next == command && before <= pending;
                let batch = self.shared.waiting().commands.next_batch(self.writer, is_it);
                if let Some(batch) = batch {
                    self.write(batch, ctx);
                }
            }
            Err(error) => self.shared.waiting().commands.refuse_first(&command, error),
        }
        true
    }

    /// Checks that the command does not stop copies with older code.
    fn check_readable(&self, command: &[u8]) -> Result<(), ClerkError> {
        let Some(description) = &self.marks.description else { return Ok(()) };
        let version = self.state().progress.version;
        match self.identity.early_variant(&description.identity, version, command) {
            None => Ok(()),
            Some(variant) => Err(ClerkError::Invalid(format!(
                "the machine {:?} has version {version}, whose code does not know the command {variant}; call \
                 `upgrade()` when every process has the new code",
                self.shared.name
            ))),
        }
    }

    /// Returns false if there will be room later.
    fn has_room(&mut self, command: &[u8], pending: u64) -> Result<bool, ClerkError> {
        let bytes = command.len() as u64;
        let mut growth = bytes;
        if self.room().fit(bytes, growth, pending) == Fit::Never {
            // Other keys may have been deleted since the last sample.
            if self.writes.is_sampling {
                return Ok(false);
            }
            growth = self.try_out(command);
        }
        match self.room().fit(bytes, growth, pending) {
            Fit::Now => Ok(true),
            Fit::AfterWrites => Ok(false),
            Fit::AfterSnapshot if self.state().ignored_at().is_none() || self.marks.is_claimed => {
                self.writes.needs_snapshot = true;
                Ok(false)
            }
            Fit::AfterSnapshot | Fit::Never => Err(self.full(growth)),
        }
    }

    /// Returns how much a command adds to the state, or else its size.
    fn try_out(&mut self, command: &[u8]) -> u64 {
        let bytes = command.len() as u64;
        let variant = if self.identity.command.is_enum() { variant_of(command) } else { None };
        let began = Instant::now();
        if self.writes.refusals.get(&variant).is_some_and(|(until, least)| began < *until && bytes >= *least)
        {
            return bytes;
        }
        let time_ms = self.time_ms();
        let writer = self.writer;
        let growth = self.state_mut().growth_by(command, writer, time_ms).unwrap_or(bytes);
        if began.elapsed() > SLOW_TRIAL && self.room().fit(bytes, growth, 0) == Fit::Never {
            self.writes.refusals.insert(variant, (Instant::now() + began.elapsed() * REFUSAL_FACTOR, bytes));
        }
        growth
    }

    fn full(&self, growth: u64) -> ClerkError {
        let usage = self.writes.sample.as_ref().and_then(|sample| sample.usage.as_ref());
        let Usage { limit, max_bytes, .. } = usage.expect("only a known limit refuses commands");
        let remedy = if self.state().ignored_at().is_some() {
            "this copy cannot write the snapshot that frees its log, because it has ignored data of newer code; run \
             that code or `quorate machine drop-unknown`, or raise `VERSION` and call `upgrade()`"
        } else if self.room().fit(0, 0, 0) == Fit::Never {
            // It would refuse a command that shrinks the state, too.
            "delete other keys or raise the limit"
        } else {
            "shrink its state, delete other keys or raise the limit"
        };
        let name = &self.shared.name;
        let what =
            format!("the machine {name:?} is full; {remedy}: with room for its snapshots, the store size");
        let asked = max_bytes.saturating_add(self.room().shortage(growth));
        ClerkError::Limit { limit: limit.clone(), what, max: *max_bytes, asked }
    }

    fn sample_if_old(&mut self, ctx: &mut Context<Self>) {
        let is_fresh =
            self.writes.sample.as_ref().is_some_and(|sample| sample.at.elapsed() < SAMPLE_INTERVAL);
        if is_fresh || self.writes.is_sampling {
            return;
        }
        self.writes.is_sampling = true;
        let store = self.store.clone();
        let before = self.room();
        let segment = self.marks.manifest.segment;
        ctx.spawn(async move { store.usage().await }.into_actor(self).map(move |usage, copy, ctx| {
            if usage.as_ref().is_err_and(may_pass) {
                ctx.run_later(RETRY_DELAY, |copy, ctx| {
                    copy.writes.is_sampling = false;
                    copy.advance(ctx);
                });
                return;
            }
            let usage = usage.ok();
            let available = usage.as_ref().map_or(u64::MAX, |usage| {
                if copy.marks.segment == segment && !copy.snapshots.is_in_progress() {
                    return beside(usage, before.used());
                }
                // The sample may count a part of the next snapshot, or come after its commit.
                before.available.clamp(beside(usage, 0), beside(usage, before.used() + before.state))
            });
            copy.writes.sample = Some(Sample { at: Instant::now(), usage, available, used: before.used() });
            copy.writes.is_sampling = false;
            copy.advance(ctx);
        }));
    }

    /// The time of a machine never falls, so it takes two wrong clocks to move it ahead.
    fn time_ms(&self) -> u64 {
        let own = self.store.client.unix_time_ms();
        match &self.writes.sample {
            Some(Sample { at, usage: Some(Usage { unix_ms: Some(then), .. }), .. })
                if !mutant!(TrustsOwnClock) =>
            {
                own.min(then.saturating_add(at.elapsed().as_millis() as u64 + MAX_LEAD_MS))
            }
            _ => own,
        }
    }

    fn write(&mut self, Batch { id, commands, deadline }: Batch, ctx: &mut Context<Self>) {
        let after = self.entries();
        let bytes =
            format::encode(&Entry { id, after, time_ms: self.time_ms(), version: M::VERSION, commands });
        let size = bytes.len();
        let entry = Stored { segment: self.writes.segment.max(self.marks.segment), bytes };
        let created = self.created;
        let mut description = (created == 0).then(|| self.state().describe_first(self.identity.clone()));
        let store = self.store_until(deadline);
        let append =
            async move { (store.append(created, id, entry, description.as_mut()).await, description) };
        self.writes.running += 1;
        ctx.spawn(append.into_actor(self).map(move |(appended, description), copy, ctx| {
            copy.writes.running -= 1;
            match appended {
                Ok(Some((head, entry))) => {
                    if copy.created == 0 {
                        copy.created = head.created;
                        copy.marks.description = description.map(Arc::new);
                    }
                    copy.writes.segment = entry.segment;
                    copy.writes.has_written = true;
                    copy.shared.waiting().commands.acknowledged(id, head.entries);
                    copy.arrived.insert(head.entries, entry);
                    if head.entries <= after {
                        copy.load(ctx);
                    }
                }
                Ok(None) => {
                    copy.shared.waiting().commands.write_again(id);
                    copy.load(ctx);
                }
                Err(Failure::Store(error)) if is_too_large(&error) => {
                    copy.shared.waiting().commands.too_large(id, size, error)
                }
                Err(Failure::Store(error)) => copy.shared.waiting().commands.failed(id, error),
                Err(Failure::Stop(reason)) => copy.stop(reason, ctx),
            }
            copy.advance(ctx);
        }));
    }
}
