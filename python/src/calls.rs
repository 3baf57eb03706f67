//! The calls of a connection, which Python and the connection's thread share.
//!
//! A lock, an ephemeral key or a stream belongs to the call that has created it. So one step, cancelling that call,
//! cleans up however far the call has come.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::{AbortHandle, AbortRegistration};
use pyo3::prelude::*;
use quorate::client::{Ephemeral, LockGuard, OnceCall, RetryTurn};

use crate::fork::OfProcess;
use crate::outcome::{Failure, Outcome};
use crate::streams::Stream;
use crate::waker::{Inbox, Waker};

/// One waker can serve several connections, so IDs are unique in the process.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// What a call leaves behind for later calls.
pub enum Resource {
    Lock(LockGuard),
    Ephemeral(Box<Ephemeral>),
    Once(Box<OnceCall>),
    Turn { _turn: RetryTurn },
    Stream(Box<Stream>),
}

struct Entry {
    changes_keys: bool,
    /// Set while the call runs.
    task: Option<AbortHandle>,
    waiter: Option<Arc<Inbox>>,
    outcome: Option<Arc<Outcome>>,
    resource: Option<Resource>,
}

#[derive(Default)]
pub struct Calls {
    entries: Mutex<HashMap<u64, Entry>>,
    is_closed: AtomicBool,
}

impl Calls {
    /// The holder must not create Python objects, because the garbage collector may then drop a [`Call`].
    fn entries(&self) -> MutexGuard<'_, HashMap<u64, Entry>> {
        self.entries.lock().expect("no holder panics")
    }

    pub fn begin(self: &Arc<Self>, changes_keys: bool) -> (Call, AbortRegistration) {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let (task, registration) = AbortHandle::new_pair();
        let entry = Entry { changes_keys, task: Some(task), waiter: None, outcome: None, resource: None };
        self.entries().insert(id, entry);
        (Call { id, calls: OfProcess::new(self.clone()) }, registration)
    }

    pub fn complete(&self, id: u64, outcome: Outcome) {
        let waiter = self.entries().get_mut(&id).and_then(|entry| {
            entry.task.take()?;
            entry.outcome = Some(Arc::new(outcome));
            entry.waiter.take()
        });
        if let Some(waiter) = waiter {
            waiter.push(id);
        }
    }

    /// Gives a resource to a call, or drops it if the call was cancelled.
    pub fn store(&self, id: u64, resource: Resource) {
        if let Some(entry) = self.entries().get_mut(&id) {
            entry.resource = Some(resource);
        }
    }

    pub fn take(&self, id: u64) -> Option<Resource> {
        self.entries().get_mut(&id)?.resource.take()
    }

    /// Inspects the lock of a call, if the call still has it.
    pub fn with_guard<T>(&self, id: u64, inspect: impl FnOnce(&LockGuard) -> T) -> Option<T> {
        match &self.entries().get(&id)?.resource {
            Some(Resource::Lock(guard)) => Some(inspect(guard)),
            _ => None,
        }
    }

    /// Like [`with_guard`](Self::with_guard), for an ephemeral key.
    pub fn with_ephemeral<T>(&self, id: u64, inspect: impl FnOnce(&Ephemeral) -> T) -> Option<T> {
        match &self.entries().get(&id)?.resource {
            Some(Resource::Ephemeral(key)) => Some(inspect(key)),
            _ => None,
        }
    }

    /// Returns the state of the periodic job (`once`) that the call with this ID started.
    pub fn once(&self, id: u64) -> Result<OnceCall, Failure> {
        match self.entries().get(&id).and_then(|entry| entry.resource.as_ref()) {
            Some(Resource::Once(call)) => Ok(OnceCall::clone(call)),
            _ => Err(Failure::closed()),
        }
    }

    /// Gives up the lock of a call, because the store has refused its fence. The guard would notice that only later.
    pub fn lose(&self, id: u64) {
        if let Some(Resource::Lock(guard)) = self.take(id) {
            guard.drop_as_lost();
        }
    }

    /// Notes that Python has closed the connection. Its thread follows soon.
    pub fn mark_closed(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Ends all running calls, and drops all resources.
    pub fn close(&self) {
        for (id, entry) in self.entries().iter_mut() {
            // Python may not have seen the result yet, and must not believe that it has got a lock.
            if entry.resource.take().is_some() {
                entry.outcome = Some(Arc::new(Err(Failure::closed())));
            }
            let Some(task) = entry.task.take() else { continue };
            task.abort();
            let failure = if entry.changes_keys {
                Failure::unknown("the client was closed during the change", None)
            } else {
                Failure::closed()
            };
            entry.outcome = Some(Arc::new(Err(failure)));
            if let Some(waiter) = entry.waiter.take() {
                waiter.push(*id);
            }
        }
    }
}

/// Python's handle of a call. Dropping it cancels the call.
#[pyclass(frozen, module = "quorate._native")]
pub struct Call {
    #[pyo3(get)]
    pub id: u64,
    calls: OfProcess<Arc<Calls>>,
}

impl Call {
    pub fn failed(failure: Failure) -> Call {
        let calls = Arc::<Calls>::default();
        let (call, _) = calls.begin(false);
        calls.complete(call.id, Err(failure));
        call
    }
}

#[pymethods]
impl Call {
    fn poll(&self, waker: &Waker) -> bool {
        let Some(calls) = self.calls.get() else { return true };
        let mut entries = calls.entries();
        let Some(entry) = entries.get_mut(&self.id).filter(|it| it.outcome.is_none()) else { return true };
        entry.waiter = waker.inbox.get().cloned();
        false
    }

    fn result<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let calls = self.calls.get().ok_or_else(|| Failure::inherited().to_python(py))?;
        let outcome = calls.entries().get(&self.id).and_then(|entry| entry.outcome.clone());
        match outcome.as_deref() {
            Some(Ok(value)) => value.to_python(py),
            Some(Err(failure)) => Err(failure.to_python(py)),
            None => Err(Failure::closed().to_python(py)),
        }
    }

    fn is_held(&self) -> bool {
        let Some(calls) = self.calls.get() else { return false };
        let of_key = || calls.with_ephemeral(self.id, |key| !key.is_lost());
        calls.with_guard(self.id, LockGuard::is_held).or_else(of_key).unwrap_or(false)
    }

    fn cancel(&self) {
        let Some(entry) = self.calls.get().and_then(|calls| calls.entries().remove(&self.id)) else { return };
        if let Some(task) = entry.task {
            task.abort();
        }
        if let Some(waiter) = entry.waiter {
            waiter.push(self.id);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.cancel();
    }
}
