//! A running tree as the owner of a program sees it, and the end of a process that no restart can repair.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use std::{process, thread};

use super::event::Events;
use super::exit::Exit;
use super::handle::TreeRef;
use super::registry::Registry;
use super::status::Status;
use super::tree::Tree;

/// The exit code of a process that its tree has ended: `EX_SOFTWARE` of `sysexits.h`.
pub const EXIT_CODE: i32 = 70;

/// A running tree. Dropping it does not stop the tree.
#[derive(Clone, Debug)]
pub struct App {
    name: Arc<str>,
    root: TreeRef,
    registry: Arc<Registry>,
}

impl App {
    pub(crate) async fn start(tree: Tree, registry: Arc<Registry>) -> Result<Self, Exit> {
        let name = tree.spec.name.clone();
        let root = tree.start_in(&registry);
        root.ready().await?;
        Ok(Self { name, root, registry })
    }

    /// Runs until `stop` completes, and then shuts the tree down. The output of `stop` is dropped.
    ///
    /// # Errors
    /// The exit of the tree, as soon as it fails.
    pub async fn run_until(&self, stop: impl Future) -> Result<(), Exit> {
        tokio::select! {
            biased;
            exit = self.root.ended() => outcome(exit),
            _ = stop => self.shutdown().await,
        }
    }

    /// Stops all children in reverse order. Each handles the messages behind its address first. Messages that are
    /// left at its shutdown timeout are [counted](super::MailboxMetrics::dropped) and logged, and are not an error.
    ///
    /// # Errors
    /// The exit of the tree, if it had failed.
    pub async fn shutdown(&self) -> Result<(), Exit> {
        outcome(self.root.shutdown().await)
    }

    /// Returns the status of the whole tree.
    pub fn status(&self) -> Status {
        self.registry.status(&self.name).expect("a registry keeps its roots")
    }

    /// Returns the events of the tree from now on.
    pub fn events(&self) -> Events {
        self.registry.events()
    }

    /// The root supervisor, to add and stop children.
    pub fn root(&self) -> &TreeRef {
        &self.root
    }

    /// The registry of the tree, to look up a path or to inject a fault.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }
}

fn outcome(exit: Exit) -> Result<(), Exit> {
    if exit.is_failure() { Err(exit) } else { Ok(()) }
}

/// Writes the reason to the standard error, and ends the process.
pub(crate) fn end_process(reason: String) -> ! {
    // Writing may block, too: a blocked thread may hold the lock of the standard error.
    let fallback = thread::Builder::new().name("end".to_owned()).spawn(|| {
        thread::sleep(Duration::from_secs(2));
        process::exit(EXIT_CODE);
    });
    if fallback.is_ok() {
        let _ = writeln!(io::stderr(), "{reason}; the process ends");
    }
    process::exit(EXIT_CODE)
}
