//! Collects panics of actors during a simulation, except injected ones.

use std::cell::{Cell, RefCell};
use std::sync::Once;

use actix_supervision::{current_actor, is_injected};

use super::journal;
use super::origin::{self, Origin};

/// The message of an injected panic.
pub const INJECTED_PANIC: &str = "injected panic";

thread_local! {
    static UNEXPECTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// The first panic outside of a supervised actor since the collector started. tokio would only end the task.
    static UNSUPERVISED: RefCell<Option<String>> = const { RefCell::new(None) };
    /// Whether a second unsupervised panic has followed the first.
    static IS_FOLLOWED: Cell<bool> = const { Cell::new(false) };
}

/// Collects the panics of actors on this thread, instead of printing them, until it is dropped. In a user's
/// `Simulation`, the panics go into the timeline.
pub struct PanicCollector(());

impl PanicCollector {
    /// Starts to collect panics.
    pub fn start() -> PanicCollector {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            let previous = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |info| {
                let actor = current_actor();
                let is_settled = is_injected(info) || journal::record_panic(actor.as_ref(), info);
                let Some(actor) = actor else {
                    // The thread may be ending.
                    let _ = UNSUPERVISED.try_with(|first| {
                        IS_FOLLOWED.set(first.borrow().is_some());
                        first.borrow_mut().get_or_insert_with(|| match origin::current() {
                            Origin::Process(name) => format!("in the process {name}, a task {info}"),
                            Origin::Test | Origin::Node => format!("a task {info}"),
                        });
                    });
                    return previous(info);
                };
                let text = format!("{}: {info}", actor.path);
                let collected = UNEXPECTED.with_borrow_mut(|list| {
                    let Some(list) = list else { return false };
                    if !is_settled {
                        list.push(text);
                    }
                    true
                });
                if !collected {
                    previous(info);
                }
            }));
        });
        UNEXPECTED.set(Some(Vec::new()));
        forget_unsupervised();
        PanicCollector(())
    }

    /// Removes and returns the unexpected panics so far.
    pub fn take(&self) -> Vec<String> {
        take_unexpected()
    }
}

/// Removes and returns the panics that the collector of this thread has so far.
pub(super) fn take_unexpected() -> Vec<String> {
    UNEXPECTED.with_borrow_mut(|list| list.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Returns the first panic outside of a supervised actor since the collector of this thread has started.
pub(super) fn unsupervised() -> Option<String> {
    UNSUPERVISED.with_borrow(Clone::clone)
}

/// Prepends the first unsupervised panic to `cause` if another panic followed it. The later panic may be only a
/// consequence, such as the `unwrap` of a `JoinError`.
pub(super) fn after_first_panic(cause: String) -> String {
    match unsupervised() {
        Some(first) if IS_FOLLOWED.get() && first != cause => format!("{first}\n\nAfter that: {cause}"),
        _ => cause,
    }
}

pub(super) fn forget_unsupervised() {
    UNSUPERVISED.set(None);
    IS_FOLLOWED.set(false);
}

impl Drop for PanicCollector {
    fn drop(&mut self) {
        UNEXPECTED.set(None);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix_supervision::{Child, FutureActor, Registry, Restart, Tree};

    use super::*;
    use crate::sim::simulate;

    #[test]
    fn an_injected_panic_is_not_recognized_by_its_message() {
        let panics = PanicCollector::start();
        simulate(async || {
            let buggy = Child::new("buggy", |_| {
                FutureActor::new(async {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    panic!("{INJECTED_PANIC}")
                })
            });
            let victim = Child::new("victim", |_| FutureActor::new(std::future::pending()));
            let registry = Registry::new(1);
            let tree =
                Tree::new("top").child(buggy.restart(Restart::Temporary)).child(victim).start_in(&registry);
            tree.ready().await.expect("the tree starts");
            registry.crash("top/victim", "other words").expect("it runs");
            tokio::time::sleep(Duration::from_secs(2)).await;
        });
        let unexpected = panics.take();
        assert!(matches!(&unexpected[..], [only] if only.starts_with("top/buggy: ")), "{unexpected:?}");
    }
}
