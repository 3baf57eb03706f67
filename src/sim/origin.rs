//! Tracks which process the running code belongs to, because all processes of a simulation share one thread.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

thread_local! {
    static CURRENT: RefCell<Origin> = const { RefCell::new(Origin::Test) };
}

/// The owner of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Test,
    /// One of Quorate's own processes, usually a node.
    Node,
    /// A [`Process`](super::Process), with its name.
    Process(Rc<str>),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Test => "the test",
            Origin::Node => "a node",
            Origin::Process(name) => name,
        })
    }
}

/// Returns the owner of the running code.
pub(super) fn current() -> Origin {
    // A destructor may log while the thread ends.
    CURRENT.try_with(|current| current.borrow().clone()).unwrap_or(Origin::Test)
}

/// Runs code on behalf of `origin`.
pub(super) fn run_as<T>(origin: &Origin, code: impl FnOnce() -> T) -> T {
    struct Outer(Origin);

    impl Drop for Outer {
        fn drop(&mut self) {
            CURRENT.set(std::mem::replace(&mut self.0, Origin::Test));
        }
    }

    let _outer = Outer(CURRENT.replace(origin.clone()));
    code()
}
