//! The actor that runs one copy of a machine. `following` reads the log, and `snapshots` frees it.

mod following;
mod snapshots;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::following::Phase;
use self::snapshots::Snapshots;
use super::StateMachine;
use super::calls::{Batch, Caller, Commands, Look, Queries, Submission};
use super::error::{Error, Reason};
use super::format::{self, Entry, EntryId, Marks};
use super::state::State;
use super::store::{Failure, Store, is_too_large};
use crate::logic::clerk::ClerkError;

/// The entries that are written at a time. Further commands wait, and so share the next entry. With fewer, most callers
/// wait for two writes in a row.
const MAX_WRITES: usize = 8;

/// How often calls are compared with their deadlines.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// Gets the reply to a command, or `None` for an upgrade.
pub(super) type ReplyTo<M> = oneshot::Sender<Result<Option<<M as StateMachine>::Reply>, Error>>;

impl<T> Caller for oneshot::Sender<Result<T, Error>> {
    type Reply = T;

    fn has_gone(&self) -> bool {
        self.is_closed()
    }

    fn answer(self, outcome: Result<T, Error>) {
        // The caller may have given up.
        let _ = self.send(outcome);
    }
}

/// A call of the handle, with its timeout.
pub(super) enum Call<M: StateMachine> {
    Submit(Option<Bytes>, ReplyTo<M>, Option<Duration>),
    Query(Look<M>, Option<Duration>),
    StaleQuery(Look<M>, Option<Duration>),
}

impl<M: StateMachine> Message for Call<M> {
    type Result = ();
}

/// What a copy shares with its handles, across its restarts.
pub(super) struct Shared {
    pub name: String,
    /// The position of the last command that the copy has applied, or why it has stopped. `None` before its first load.
    pub status: Mutex<Option<Result<u64, Error>>>,
    pub changed: Notify,
}

impl Shared {
    fn stopped(&self, reason: Reason, maybe: bool) -> Error {
        Error::Stopped { machine: self.name.clone(), reason, maybe }
    }

    fn publish(&self, status: Result<u64, Error>) {
        let previous = self.status.lock().replace(status.clone());
        if previous != Some(status) {
            self.changed.notify_waiters();
        }
    }
}

pub(super) struct Copy<M: StateMachine> {
    store: Store,
    shared: Arc<Shared>,
    phase: Phase,
    /// `None` before the first load, and after a stop.
    state: Option<State<M>>,
    /// The keys as the watch has last shown them.
    marks: Marks,
    /// The entries that are not applied yet, by index. The reply to a write may bring one before the watch does.
    arrived: BTreeMap<u64, Bytes>,
    /// The segment that the last write has found, which may be newer than that of the marks.
    segment: u64,
    commands: Commands<ReplyTo<M>>,
    /// The replies to applied commands of this copy, until their position is published.
    replies: Vec<(EntryId, Option<M::Reply>)>,
    queries: Queries<M>,
    snapshots: Snapshots,
    writes: usize,
    started: Instant,
    will_advance: bool,
    will_expire: bool,
}

impl<M: StateMachine> Copy<M> {
    pub fn new(store: Store, shared: Arc<Shared>) -> Copy<M> {
        Copy {
            commands: Commands::new(store.client.random()),
            store,
            shared,
            phase: Phase::Loading,
            state: None,
            marks: Marks::default(),
            arrived: BTreeMap::new(),
            segment: 0,
            replies: Vec::new(),
            queries: Queries::new(),
            snapshots: Snapshots::default(),
            writes: 0,
            started: Instant::now(),
            will_advance: false,
            will_expire: false,
        }
    }

    /// The number of entries that the copy has applied.
    fn entries(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.progress.entries)
    }

    /// Returns the store for a request that ends at a deadline.
    fn store_until(&self, deadline: Duration) -> Store {
        let timeout = (deadline != Duration::MAX).then(|| deadline.saturating_sub(self.started.elapsed()));
        Store { client: self.store.client.with_deadline(timeout), keys: self.store.keys.clone() }
    }

    /// Does all that has become possible. Every event ends here.
    fn advance(&mut self, ctx: &mut Context<Self>) {
        if let Err(reason) = self.apply_arrived() {
            self.stop(reason, ctx);
        }
        // A caller that has its reply must find the command in `changes`, so the position goes first.
        if let (Phase::Following { .. }, Some(state)) = (&self.phase, &self.state) {
            self.shared.publish(Ok(state.progress.position));
        }
        for (id, reply) in self.replies.drain(..) {
            self.commands.applied(id, reply);
        }
        match (&self.phase, &self.state) {
            (Phase::Stopped(reason), _) => {
                let stopped = |maybe| self.shared.stopped(reason.clone(), maybe);
                self.commands.expire(Duration::MAX, stopped);
                self.queries.expire(Duration::MAX, &stopped(false));
                return;
            }
            (Phase::Following { .. }, Some(state)) => {
                self.commands.passed(state.progress.entries);
                self.queries.run(&state.machine, state.progress.entries);
                self.advance_snapshot(ctx);
            }
            _ => {}
        }
        while self.writes < MAX_WRITES
            && let Some(batch) = self.commands.next_batch()
        {
            self.write(batch, ctx);
        }
        if let Some(deadline) = self.queries.next_read() {
            self.read_head(deadline, ctx);
        }
        self.expire_later(ctx);
    }

    fn apply_arrived(&mut self) -> Result<(), Reason> {
        let Phase::Following { .. } = &self.phase else { return Ok(()) };
        while let Some(entry) = self.arrived.remove(&(self.entries() + 1)) {
            self.apply(&entry)?;
        }
        // The watch brings again what the reply to a write has brought.
        let applied = self.entries();
        self.arrived.extract_if(..=applied, |_, _| true).for_each(drop);
        Ok(())
    }

    fn apply(&mut self, entry: &[u8]) -> Result<(), Reason> {
        let state = self.state.as_mut().expect("entries are applied after a load");
        state.apply(entry, |id, reply| {
            if self.commands.is_written(id) {
                self.replies.push((id, reply));
            }
        })
    }

    fn write(&mut self, Batch { id, commands, deadline }: Batch, ctx: &mut Context<Self>) {
        let after = self.entries();
        let time_ms = self.store.client.unix_time_ms();
        let entry = format::encode(&Entry { id, after, time_ms, version: M::VERSION, commands });
        let store = self.store_until(deadline);
        let segment = self.segment.max(self.marks.segment);
        let append = async move { (store.append(segment, id, entry.clone()).await, entry) };
        self.writes += 1;
        ctx.spawn(append.into_actor(self).map(move |(appended, entry), copy, ctx| {
            copy.writes -= 1;
            match appended {
                Ok(appended) => {
                    copy.segment = appended.segment;
                    copy.commands.acknowledged(id, appended.index);
                    copy.arrived.insert(appended.index, entry);
                    if appended.index <= after {
                        copy.load(ctx);
                    }
                }
                Err(Failure::Store(error)) if is_too_large(&error) => {
                    copy.commands.too_large(id, entry.len(), error)
                }
                Err(Failure::Store(error)) => copy.commands.failed(id, error),
                Err(Failure::Damaged(reason)) => copy.stop(reason, ctx),
            }
            copy.advance(ctx);
        }));
    }

    fn read_head(&mut self, deadline: Duration, ctx: &mut Context<Self>) {
        let applied = self.entries();
        let store = self.store_until(deadline);
        ctx.spawn(async move { store.head().await }.into_actor(self).map(move |head, copy, ctx| {
            match head {
                Ok(head) => {
                    // The store was restored from a backup, or the machine was deleted.
                    if head < applied {
                        copy.load(ctx);
                    }
                    copy.queries.read(Ok(head));
                }
                Err(Failure::Store(error)) => copy.queries.read(Err(error.into())),
                Err(Failure::Damaged(reason)) => copy.stop(reason, ctx),
            }
            copy.advance(ctx);
        }));
    }

    fn expire_later(&mut self, ctx: &mut Context<Self>) {
        if self.will_expire || (self.commands.is_empty() && self.queries.is_empty()) {
            return;
        }
        self.will_expire = true;
        ctx.run_later(EXPIRY_INTERVAL, |copy, ctx| {
            // A request to the store that ends at the same deadline knows more about the cause, so it goes first.
            let until = copy.started.elapsed().saturating_sub(EXPIRY_INTERVAL);
            let timeout = |maybe| {
                let cause = format!("the machine {:?} waits for the store", copy.shared.name);
                Error::Store(ClerkError::Timeout { maybe, cause })
            };
            copy.commands.expire(until, timeout);
            copy.queries.expire(until, &timeout(false));
            copy.will_expire = false;
            copy.expire_later(ctx);
        });
    }
}

impl<M: StateMachine> Actor for Copy<M> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.start_load(ctx);
    }
}

/// The machine is never pinned.
impl<M: StateMachine> Unpin for Copy<M> {}

impl<M: StateMachine> Handler<Call<M>> for Copy<M> {
    type Result = ();

    fn handle(&mut self, call: Call<M>, ctx: &mut Context<Self>) {
        let deadline = |timeout: Option<Duration>| {
            timeout.map_or(Duration::MAX, |timeout| self.started.elapsed().saturating_add(timeout))
        };
        match call {
            Call::Submit(command, reply, timeout) => {
                self.commands.push(Submission { command, deadline: deadline(timeout), caller: Some(reply) });
            }
            Call::Query(look, timeout) => self.queries.push(look, deadline(timeout)),
            Call::StaleQuery(look, timeout) => match &self.state {
                Some(state) => return look(Ok(&state.machine)),
                None => self.queries.push_stale(look, deadline(timeout)),
            },
        }
        // This runs after the other calls in the mailbox, which then share an entry or a read.
        if !std::mem::replace(&mut self.will_advance, true) {
            ctx.spawn(fut::ready(()).map(|(), copy: &mut Self, ctx| {
                copy.will_advance = false;
                copy.advance(ctx);
            }));
        }
    }
}
