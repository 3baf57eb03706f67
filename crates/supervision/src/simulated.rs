//! A simulated replacement for the operating system process in which supervision trees run.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::registry::Registry;

thread_local! {
    static CURRENT: RefCell<Option<SimulatedProcess>> = const { RefCell::new(None) };
}

/// One of many processes that a simulation runs on one thread. Its trees start no threads, because a paused clock would
/// run ahead of them, and they never end the real process. Clones refer to the same process.
#[derive(Clone)]
pub struct SimulatedProcess(Rc<Inner>);

struct Inner {
    registries: RefCell<Vec<Weak<Registry>>>,
    on_end: Box<dyn Fn(String)>,
}

impl SimulatedProcess {
    /// Creates a process. `on_end` is called with the reason whenever a tree would terminate a real process.
    pub fn new(on_end: impl Fn(String) + 'static) -> Self {
        Self(Rc::new(Inner { registries: RefCell::default(), on_end: Box::new(on_end) }))
    }

    /// Runs code as part of this process.
    pub fn run<T>(&self, code: impl FnOnce() -> T) -> T {
        let _outer = Outer(CURRENT.replace(Some(self.clone())));
        code()
    }

    /// The registries that were created in this process and still exist, oldest first.
    pub fn registries(&self) -> Vec<Arc<Registry>> {
        self.0.registries.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn current() -> Option<Self> {
        // The thread-local may already be destroyed while its thread ends.
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    pub(crate) fn add(&self, registry: &Arc<Registry>) {
        let mut registries = self.0.registries.borrow_mut();
        registries.retain(|registry| registry.strong_count() > 0);
        registries.push(Arc::downgrade(registry));
    }

    pub(crate) fn end(&self, reason: String) {
        (self.0.on_end)(reason);
    }
}

impl fmt::Debug for SimulatedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedProcess").finish_non_exhaustive()
    }
}

/// Restores the previous process when it is dropped, which includes a panic.
struct Outer(Option<SimulatedProcess>);

impl Drop for Outer {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
