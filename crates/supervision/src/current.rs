//! The supervised actor that runs on the current thread, what it reports, a panic hook that names it, and catching of
//! panics.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::fmt::Display;
use std::mem;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::{Arc, Once};

use actix::fut::wrap_future;
use actix::{Actor, ActorContext, AsyncContext, Context};

use super::exit::panic_text;

/// Identifies an incarnation of a supervised actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActorId {
    /// Its path in the tree.
    pub path: Arc<str>,
    /// The number of the incarnation. It grows with every start, even across restarts of the supervisors above.
    pub generation: u64,
}

thread_local! {
    static CURRENT: Cell<Option<Arc<ActorId>>> = const { Cell::new(None) };
    /// What the current actor has reported. Its incarnation takes these before its poll ends.
    static PROGRESS: Cell<bool> = const { Cell::new(false) };
    static FAILURE: Cell<Option<String>> = const { Cell::new(None) };
}

/// Reports that the current actor, factory or supervised future is getting on with a long wait. Its start timeout or
/// hang timeout begins again. This does nothing in other tasks and threads.
pub fn progress() {
    if current_actor().is_some() {
        PROGRESS.set(true);
    }
}

pub(crate) fn take_progress() -> bool {
    PROGRESS.take()
}

/// Lets an actor fail without a panic.
pub trait Fail {
    /// Ends the actor with [`Exit::Failed`](super::Exit::Failed) when the current handler returns. The handler's answer
    /// is still delivered. The hooks run, but `stopping` cannot keep the actor alive.
    fn fail(&mut self, error: impl Display);
}

impl<A: Actor<Context = Context<A>>> Fail for Context<A> {
    fn fail(&mut self, error: impl Display) {
        if current_actor().is_some() {
            // The first error is the cause.
            FAILURE.set(FAILURE.take().or_else(|| Some(error.to_string())));
            // If `stopping` returns `Continue`, this keeps messages away until the incarnation sees the error.
            self.wait(wrap_future(std::future::pending()));
        } else {
            tracing::error!("an actor without a supervisor failed: {error}");
        }
        // Not `terminate`: actix loops forever if that follows `cancel_future`.
        self.stop();
    }
}

pub(crate) fn take_failure() -> Option<String> {
    FAILURE.try_with(Cell::take).unwrap_or(None)
}

/// Panics on request. [`is_injected`] recognizes such a panic by this file.
pub(crate) fn inject_panic(text: &str) -> ! {
    panic!("{text}")
}

/// Whether a panic was requested by [`Registry::crash`](super::Registry::crash).
#[doc(hidden)]
pub fn is_injected(info: &PanicHookInfo<'_>) -> bool {
    info.location().is_some_and(|location| location.file() == file!())
}

/// Replaces the current actor. Moving the pointer in and out of the thread-local avoids reference counting.
pub(crate) fn swap_current(actor: Option<Arc<ActorId>>) -> Option<Arc<ActorId>> {
    // The thread-local may already be destroyed while its thread ends.
    CURRENT.try_with(|current| current.replace(actor)).unwrap_or(None)
}

/// Runs code on behalf of an actor. Returns the message if it panics.
pub(crate) fn catch_panic<T>(actor: &mut Option<Arc<ActorId>>, run: impl FnOnce() -> T) -> Result<T, String> {
    let outer = swap_current(actor.take());
    let result = catch_unwind(AssertUnwindSafe(run));
    *actor = swap_current(outer);
    result.map_err(|payload| {
        let text = panic_text(&*payload);
        // The payload can be any value, so dropping it may panic as well.
        if let Err(again) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
            mem::forget(again);
        }
        text
    })
}

/// Returns the supervised actor that is being polled on this thread, if any.
pub fn current_actor() -> Option<ActorId> {
    let actor = swap_current(None);
    let copy = actor.as_deref().cloned();
    swap_current(actor);
    copy
}

/// Installs, once per process, a panic hook that logs panics of supervised actors with `tracing` instead of printing
/// them, with the actor's path and a backtrace. `RUST_BACKTRACE=0` turns the backtrace off. Other panics are passed to
/// the previous hook, and so are all if nothing would log them.
pub fn install_panic_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| match current_actor() {
            Some(actor) if tracing::enabled!(tracing::Level::ERROR) => log(&actor, info),
            _ => previous(info),
        }));
    });
}

fn log(actor: &ActorId, info: &PanicHookInfo<'_>) {
    let location = info.location().map_or_else(|| "(unknown location)".to_owned(), ToString::to_string);
    // A panic in production may not happen again, so the backtrace does not wait for RUST_BACKTRACE to be set.
    let is_off = std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value == "0");
    let backtrace = (!is_injected(info) && !is_off).then(|| Backtrace::force_capture().to_string());
    tracing::error!(
        actor = &*actor.path,
        generation = actor.generation,
        location,
        backtrace,
        "actor panicked: {}",
        panic_text(info.payload())
    );
}
