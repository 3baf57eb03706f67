//! The actor that runs one copy of a machine. `following` reads the log, `writing` appends to it, `snapshots` frees it,
//! and `comparing` checks the state against the snapshots of other copies.

mod comparing;
mod following;
mod snapshots;
mod writing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use self::comparing::Comparisons;
use self::following::Phase;
use self::snapshots::Snapshots;
use self::writing::Writes;
use super::audit::Recorder;
use super::error::Reason;
use super::format::{EntryId, Marks, Stored};
use super::identity::Identity;
use super::shared::Shared;
use super::state::State;
use super::store::{Failure, Head, Store};
use super::{Snapshot, StateMachine, Status};
use crate::logic::kv::op::Revision;

/// Tells the copy that calls have arrived.
pub(super) struct Wake;

impl Message for Wake {
    type Result = ();
}

/// A copy writes a snapshot that is due before it serves and before it closes, because its process may be short-lived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opening,
    Serving,
    Closing,
}

pub(super) struct Copy<M: StateMachine> {
    store: Store,
    shared: Arc<Shared<M>>,
    identity: Identity,
    /// The random part of the IDs of its entries.
    writer: u64,
    stage: Stage,
    phase: Phase,
    /// `None` before the first load, and after a stop.
    state: Option<State<M>>,
    /// The keys as the watch has last shown them.
    marks: Marks,
    /// The revision that created the head; 0 before that. It tells the machine from a later one with the same name.
    created: Revision,
    /// The entries that are not applied yet, by index. The reply to a write may bring one before the watch does.
    arrived: BTreeMap<u64, Stored>,
    /// The segment of the last entry that was applied.
    applied_segment: u64,
    /// The replies to applied commands of this copy, until their position is published.
    replies: Vec<(EntryId, Option<M::Reply>)>,
    writes: Writes,
    snapshots: Snapshots,
    comparisons: Comparisons,
    recorder: Recorder,
}

impl<M: StateMachine> Copy<M> {
    pub fn new(store: Store, shared: Arc<Shared<M>>, identity: Identity) -> Copy<M> {
        Copy {
            writer: store.client.random(),
            stage: if shared.position().is_none() { Stage::Opening } else { Stage::Serving },
            store,
            shared,
            identity,
            phase: Phase::Loading,
            state: None,
            marks: Marks::default(),
            created: 0,
            arrived: BTreeMap::new(),
            applied_segment: 0,
            replies: Vec::new(),
            writes: Writes::default(),
            snapshots: Snapshots::default(),
            comparisons: Comparisons::default(),
            recorder: Recorder::default(),
        }
    }

    fn state(&self) -> &State<M> {
        self.state.as_ref().expect("the copy has loaded the machine")
    }

    fn state_mut(&mut self) -> &mut State<M> {
        self.state.as_mut().expect("the copy has loaded the machine")
    }

    /// The number of entries that the copy has applied.
    fn entries(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.progress.entries)
    }

    fn is_following(&self) -> bool {
        matches!(self.phase, Phase::Following { .. })
    }

    /// Returns the store for a request that ends at a deadline.
    fn store_until(&self, deadline: Duration) -> Store {
        let timeout =
            (deadline != Duration::MAX).then(|| deadline.saturating_sub(self.shared.waiting().now()));
        Store { client: self.store.client.with_deadline(timeout), keys: self.store.keys.clone() }
    }

    /// Does all that has become possible. Every event ends here.
    fn advance(&mut self, ctx: &mut Context<Self>) {
        if self.is_following()
            && let Err(reason) = self.apply_arrived(ctx)
        {
            self.stop(reason, ctx);
        }
        // A caller that has its reply must find the command in `changes`, so the position goes first.
        self.publish();
        self.answer_calls();
        if self.is_following() {
            self.note_snapshot();
            self.compare(ctx);
            self.write_commands(ctx);
            self.advance_snapshot(ctx);
            self.advance_stage(ctx);
        }
        let mut waiting = self.shared.waiting();
        if let Phase::Stopped(reason) = &self.phase {
            return waiting.expire(Duration::MAX, |maybe| self.shared.stopped(reason.clone(), maybe));
        }
        let read = waiting.queries.next_read();
        drop(waiting);
        if let Some(deadline) = read {
            self.read_head(deadline, ctx);
        }
    }

    fn apply_arrived(&mut self, ctx: &mut Context<Self>) -> Result<(), Reason> {
        while let Some(entry) = self.arrived.get(&(self.entries() + 1)).cloned() {
            if entry.segment > self.applied_segment && !self.may_leave_segment(ctx) {
                break;
            }
            self.apply(&entry)?;
        }
        // The watch brings again what the reply to a write has brought.
        let applied = self.entries();
        self.arrived.extract_if(..=applied, |_, _| true).for_each(drop);
        Ok(())
    }

    fn apply(&mut self, entry: &Stored) -> Result<(), Reason> {
        if self.entries() == 0
            && let Some(description) = self.marks.description.clone()
        {
            self.identity.check(&description.identity)?;
            self.state_mut().begin(&description)?;
        }
        if entry.segment > self.applied_segment {
            self.end_segment(entry.segment);
            self.applied_segment = entry.segment;
        }
        let state = self.state.as_mut().expect("entries are applied after a load");
        self.recorder.begin(&self.shared.name, self.writer, state);
        state.apply(&entry.bytes, self.writer, |id, reply| self.replies.push((id, reply)))?;
        self.recorder.applied(&entry.bytes, state);
        Ok(())
    }

    fn answer_calls(&mut self) {
        let mut waiting = self.shared.take_calls();
        for (id, reply) in self.replies.drain(..) {
            waiting.commands.applied(id, reply);
        }
        let Some(state) = &self.state else { return };
        let reached = self.is_following().then_some(state.progress.entries);
        if let Some(entries) = reached {
            waiting.commands.passed(entries);
        }
        drop(waiting);
        // One at a time, so that the others can time out behind a slow query.
        let next = || self.shared.waiting().queries.next_ready(reached);
        std::iter::from_fn(next).for_each(|look| look(Ok(&state.machine)));
    }

    fn advance_stage(&mut self, ctx: &mut Context<Self>) {
        let waiting = self.shared.waiting();
        let may_close = waiting.is_closing && waiting.commands.is_empty() && waiting.queries.are_answered();
        drop(waiting);
        if may_close && self.stage == Stage::Serving {
            self.stage = Stage::Closing;
            self.snapshots.has_tried = false;
            self.advance_snapshot(ctx);
            if !self.snapshots.is_in_progress() {
                self.check_snapshot(ctx);
            }
        }
        let is_settled = !self.snapshots.is_in_progress() && !self.comparisons.is_in_progress;
        if is_settled && self.stage == Stage::Opening {
            self.stage = Stage::Serving;
        }
        self.publish();
        if is_settled && self.stage == Stage::Closing {
            self.stop(Reason::Closed, ctx);
        }
    }

    fn publish(&self) {
        if !self.is_following() || self.stage == Stage::Opening {
            return;
        }
        let progress = self.state().progress;
        let manifest = std::cmp::max_by_key(self.marks.manifest, self.snapshots.written, |it| it.segment);
        let snapshot = Snapshot { position: manifest.progress.position, bytes: manifest.bytes };
        self.shared.publish(Ok(Status {
            version: if progress.entries == 0 { M::VERSION } else { progress.version },
            position: progress.position,
            log_bytes: progress.log_bytes.saturating_sub(manifest.progress.log_bytes),
            snapshot: (manifest.segment > 0).then_some(snapshot),
            snapshot_error: self.snapshots.error.clone(),
            stopped: None,
        }));
    }

    fn read_head(&mut self, deadline: Duration, ctx: &mut Context<Self>) {
        let applied = Head { entries: self.entries(), created: self.created };
        let store = self.store_until(deadline);
        ctx.spawn(async move { store.head().await }.into_actor(self).map(move |head, copy, ctx| {
            match head {
                Ok(head) => {
                    if head.contradicts(&applied) {
                        copy.load(ctx);
                    }
                    copy.shared.waiting().queries.read(Ok(head.entries));
                }
                Err(Failure::Store(error)) => copy.shared.waiting().queries.read(Err(error.into())),
                Err(Failure::Stop(reason)) => copy.stop(reason, ctx),
            }
            copy.advance(ctx);
        }));
    }
}

impl<M: StateMachine> Actor for Copy<M> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.start_load(ctx);
    }
}

impl<M: StateMachine> Drop for Copy<M> {
    fn drop(&mut self) {
        self.shared.abandon_calls();
        self.recorder.end(self.state.as_ref());
    }
}

/// The machine is never pinned.
impl<M: StateMachine> Unpin for Copy<M> {}

impl<M: StateMachine> Handler<Wake> for Copy<M> {
    type Result = ();

    fn handle(&mut self, _: Wake, ctx: &mut Context<Self>) {
        // As a future, this takes turns with the answers of the store, however quickly the calls arrive.
        ctx.spawn(fut::ready(()).map(|(), copy: &mut Self, ctx| {
            copy.shared.note_woken();
            copy.advance(ctx);
        }));
    }
}
