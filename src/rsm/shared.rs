//! What a copy shares with its handles: its status, and the calls that wait.
//!
//! The calls are not inside the actor, because a slow machine blocks its thread. A timer on the thread of the clerk
//! ends them at their deadlines, so no lock here is held while a machine or a query runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::calls::{Caller, Commands, Look, Queries, Submission};
use super::error::{Error, Reason};
use super::{StateMachine, Status, audit};
use crate::logic::clerk_error::ClerkError;

/// Calls are compared with their deadlines this many times within their timeout, but at an interval between the next
/// two. Thousands of machines may have a timer at once.
const TICKS: u32 = 32;
const SHORTEST_TICK: Duration = Duration::from_millis(50);
const LONGEST_TICK: Duration = Duration::from_secs(5);

/// The calls that may wait until the copy or the timer takes them.
const MAX_CALLS: usize = 1 << 20;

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

/// A call of the handle.
pub(super) enum Call<M: StateMachine> {
    Submit(Option<Bytes>, ReplyTo<M>),
    Query(Look<M>),
    StaleQuery(Look<M>),
    /// Ends with the error that stops the copy.
    Close(Look<M>),
}

pub(super) struct Shared<M: StateMachine> {
    pub name: String,
    /// `None` until the copy has opened, or has failed to.
    pub status: Mutex<Option<Result<Status, ClerkError>>>,
    pub changed: Notify,
    /// Callers lock only this, and briefly. It is locked after `waiting`.
    inbox: Mutex<Inbox<M>>,
    waiting: Mutex<Waiting<M>>,
}

struct Inbox<M: StateMachine> {
    /// With their timeouts.
    calls: Vec<(Call<M>, Option<Duration>)>,
    is_copy_woken: bool,
    /// The timeout for which the running timer was started. A call with half as much replaces that timer.
    timer: Option<Duration>,
    is_closed: bool,
}

/// What the sender of a call must start.
pub(super) struct Needs {
    pub wake: bool,
    pub timer: Option<Duration>,
}

pub(super) struct Waiting<M: StateMachine> {
    pub commands: Commands<ReplyTo<M>>,
    pub queries: Queries<M>,
    pub is_closing: bool,
    /// Set on a thread of the client, because the runtime of a caller may have a paused clock.
    epoch: Option<Instant>,
}

impl<M: StateMachine> Waiting<M> {
    /// The time on the clock of the deadlines.
    pub fn now(&mut self) -> Duration {
        self.epoch.get_or_insert_with(Instant::now).elapsed()
    }

    /// Fails the calls whose deadline is at most `until`. `error` learns whether a command may be in the log.
    pub fn expire(&mut self, until: Duration, error: impl Fn(bool) -> Error) {
        self.queries.expire(until, || error(false));
        self.commands.expire(until, error);
    }
}

impl<M: StateMachine> Shared<M> {
    pub fn new(name: &str) -> Shared<M> {
        let inbox = Inbox { calls: Vec::new(), is_copy_woken: false, timer: None, is_closed: false };
        let waiting =
            Waiting { commands: Commands::new(), queries: Queries::new(), is_closing: false, epoch: None };
        Shared {
            name: name.to_owned(),
            status: None.into(),
            changed: Notify::new(),
            inbox: inbox.into(),
            waiting: waiting.into(),
        }
    }

    /// Returns the error for a caller.
    pub fn stopped(&self, reason: Reason, maybe: bool) -> Error {
        audit::note_told(&self.name, &reason);
        Error::Stopped { machine: self.name.clone(), reason, maybe }
    }

    pub fn publish(&self, status: Result<Status, ClerkError>) {
        let previous = self.status.lock().replace(status.clone());
        if previous != Some(status) {
            self.changed.notify_waiters();
        }
    }

    /// Returns the position of the copy, or why it does not run. `None` while it opens.
    pub fn position(&self) -> Option<Result<u64, Error>> {
        Some(match self.status.lock().as_ref()? {
            Ok(Status { stopped: Some(reason), .. }) => Err(self.stopped(reason.clone(), false)),
            Ok(status) => Ok(status.position),
            Err(error) => Err(error.clone().into()),
        })
    }

    pub fn push(&self, call: Call<M>, timeout: Option<Duration>) -> Result<Needs, Error> {
        let mut inbox = self.inbox.lock();
        if inbox.calls.len() >= MAX_CALLS {
            return Err(ClerkError::Overloaded { limit: MAX_CALLS }.into());
        }
        if matches!(call, Call::Close(_)) {
            inbox.is_closed = true;
        } else if inbox.is_closed {
            return Err(self.stopped(Reason::Closed, false));
        }
        inbox.calls.push((call, timeout));
        let wake = !std::mem::replace(&mut inbox.is_copy_woken, true);
        let timeout = timeout.unwrap_or(Duration::MAX);
        let timer =
            inbox.timer.is_none_or(|running| timeout.saturating_add(timeout) < running).then_some(timeout);
        inbox.timer = timer.or(inbox.timer);
        Ok(Needs { wake, timer })
    }

    /// Lets the next call wake the copy again.
    pub fn note_woken(&self) {
        self.inbox.lock().is_copy_woken = false;
    }

    /// Returns the calls that the copy or the timer has taken.
    pub fn waiting(&self) -> MutexGuard<'_, Waiting<M>> {
        self.waiting.lock()
    }

    /// Adds the new calls to those that wait, and returns them all.
    pub fn take_calls(&self) -> MutexGuard<'_, Waiting<M>> {
        let mut waiting = self.waiting.lock();
        let calls = std::mem::take(&mut self.inbox.lock().calls);
        let now = waiting.now();
        for (call, timeout) in calls {
            let deadline = timeout.map_or(Duration::MAX, |timeout| now.saturating_add(timeout));
            match call {
                Call::Submit(command, reply) => {
                    waiting.commands.push(Submission { command, deadline, caller: Some(reply) })
                }
                Call::Query(look) => waiting.queries.push(look, deadline),
                Call::StaleQuery(look) => waiting.queries.push_stale(look, deadline),
                Call::Close(look) => {
                    waiting.is_closing = true;
                    waiting.queries.push_closer(look, deadline);
                }
            }
        }
        waiting
    }

    /// Drops all calls, because their copy has ended.
    pub fn abandon_calls(&self) {
        self.note_woken();
        let mut waiting = self.take_calls();
        waiting.commands = Commands::new();
        waiting.queries = Queries::new();
    }

    /// Ends calls at their deadlines, until none waits.
    pub async fn run_timer(self: Arc<Self>, timeout: Duration) {
        // The deadline of a call counts from here, unless the copy is quicker.
        drop(self.take_calls());
        loop {
            sleep((timeout / TICKS).clamp(SHORTEST_TICK, LONGEST_TICK)).await;
            if !self.expire_calls(timeout) {
                return;
            }
        }
    }

    /// Returns whether the timer for this timeout is still needed.
    fn expire_calls(&self, timeout: Duration) -> bool {
        let mut waiting = self.take_calls();
        // A request to the store that ends at the same deadline knows more about the cause, so it goes first.
        if let Some(until) = waiting.now().checked_sub(SHORTEST_TICK) {
            waiting.expire(until, |maybe| {
                let cause =
                    format!("the machine {:?} waits for the store, a snapshot or a slow machine", self.name);
                ClerkError::Timeout { maybe, cause }.into()
            });
        }
        let mut inbox = self.inbox.lock();
        if inbox.calls.is_empty() && waiting.commands.is_empty() && waiting.queries.is_empty() {
            inbox.timer = None;
        }
        inbox.timer == Some(timeout)
    }
}
