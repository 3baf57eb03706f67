//! Collects panics of actors during a simulation, except injected ones.

use std::cell::RefCell;
use std::sync::Once;

use actix_supervision::current_actor;

/// The message of an injected panic.
pub const INJECTED_PANIC: &str = "injected panic";

thread_local! {
    static UNEXPECTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Collects the panics of actors on this thread until it is dropped. They are not printed.
pub struct PanicCollector(());

impl PanicCollector {
    /// Starts to collect panics.
    pub fn start() -> PanicCollector {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            let previous = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |info| {
                let Some(actor) = current_actor() else { return previous(info) };
                let text = format!("{}: {info}", actor.path);
                let collected = UNEXPECTED.with_borrow_mut(|list| {
                    let Some(list) = list else { return false };
                    if !text.ends_with(INJECTED_PANIC) {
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
        PanicCollector(())
    }

    /// Removes and returns the unexpected panics so far.
    pub fn take(&self) -> Vec<String> {
        UNEXPECTED.with_borrow_mut(|list| list.as_mut().map(std::mem::take).unwrap_or_default())
    }
}

impl Drop for PanicCollector {
    fn drop(&mut self) {
        UNEXPECTED.set(None);
    }
}
