//! Copies the `tracing` events of a simulated test into its journal. The user's own subscriber still receives every
//! event that it enables.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_core::span::Current;

use super::journal::{self, Topic};
use super::origin::{self, Origin};

/// The most verbose levels that are copied, from the user's crates and from [`LIBRARIES`].
const USER_LEVEL: Level = Level::DEBUG;
const LIBRARY_LEVEL: Level = Level::WARN;

const LIBRARIES: [&str; 2] = ["quorate", "actix_supervision"];

/// The target of the hook that `actix_supervision::install_panic_hook` installs.
const PANIC_HOOK: &str = "actix_supervision::current";

/// A second subscriber, which only has to exist. `tracing` caches for all threads whether a callsite is enabled. While
/// there is only one subscriber, `tracing` asks just the subscriber of the first thread to reach the callsite, and that
/// thread may have none. Once there are two, it asks them all.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Tee::default()));

/// Copies the events of this thread, until the guard is dropped.
pub(super) fn capture() -> DefaultGuard {
    LazyLock::force(&SECOND);
    let users = installed().map(OnceLock::from).unwrap_or_default();
    dispatcher::set_default(&Dispatch::new(Tee { users, ..Tee::default() }))
}

/// Returns the subscriber of this thread, or else the global one.
fn installed() -> Option<Dispatch> {
    dispatcher::get_default(|current| (!current.is::<NoSubscriber>()).then(|| current.clone()))
}

#[derive(Default)]
struct Tee {
    users: OnceLock<Dispatch>,
    /// Whether a subscriber was created since the last check for a global subscriber.
    may_be_installed: AtomicBool,
}

impl Tee {
    /// Returns the user's subscriber. The `main` of a process may install it during the run.
    fn users(&self) -> Option<&Dispatch> {
        // The global subscriber is visible only from a thread that has none of its own.
        if self.users.get().is_none()
            && self.may_be_installed.swap(false, Ordering::Relaxed)
            && let Ok(Some(global)) = std::thread::spawn(installed).join()
        {
            self.users.get_or_init(|| global);
        }
        self.users.get()
    }

    /// Calls a function with the user's subscriber, if there is one. That subscriber owns all spans.
    fn with_owner(&self, call: impl FnOnce(&Dispatch)) {
        if let Some(users) = self.users.get() {
            call(users);
        }
    }
}

fn is_of_interest(metadata: &Metadata<'_>) -> bool {
    let is_library = metadata.target().split("::").next().is_some_and(|name| LIBRARIES.contains(&name));
    !metadata.is_span() && *metadata.level() <= if is_library { LIBRARY_LEVEL } else { USER_LEVEL }
}

fn is_copied(metadata: &Metadata<'_>) -> bool {
    is_of_interest(metadata) && origin::current() != Origin::Node
}

impl Subscriber for Tee {
    /// `tracing` asks the user's subscriber separately, and combines the two answers.
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_of_interest(metadata) { Interest::sometimes() } else { Interest::never() }
    }

    /// `tracing` calls this whenever a subscriber is created, which may be a new global subscriber.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        self.may_be_installed.store(true, Ordering::Relaxed);
        Some(LevelFilter::from_level(USER_LEVEL))
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Report logging as disabled to that panic hook. Otherwise it would log the panic, and not pass it on to the
        // simulation's hook.
        if metadata.target() == PANIC_HOOK && !metadata.is_event() {
            return false;
        }
        is_copied(metadata) || self.users().is_some_and(|users| users.enabled(metadata))
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let is_copied = is_copied(metadata);
        if is_copied {
            let topic = if *metadata.level() <= Level::WARN { Topic::Problem } else { Topic::Log };
            journal::record(topic, Text(event));
        }
        // A stateful filter must be asked exactly once for each event. `enabled` has already asked it about the events
        // that are not copied.
        if let Some(users) = self.users().filter(|users| !is_copied || users.enabled(metadata)) {
            users.event(event);
        }
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.users.get().map_or(Id::from_u64(u64::MAX), |users| users.new_span(span))
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.with_owner(|users| users.record(span, values));
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.with_owner(|users| users.record_follows_from(span, follows));
    }

    fn enter(&self, span: &Id) {
        self.with_owner(|users| users.enter(span));
    }

    fn exit(&self, span: &Id) {
        self.with_owner(|users| users.exit(span));
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.users.get().map_or_else(|| span.clone(), |users| users.clone_span(span))
    }

    fn try_close(&self, span: Id) -> bool {
        self.users.get().is_some_and(|users| users.try_close(span))
    }

    fn current_span(&self) -> Current {
        self.users.get().map_or_else(Current::none, Dispatch::current_span)
    }
}

/// The line of an event, such as `bank-1: INFO saved id=7`.
struct Text<'a>(&'a Event<'a>);

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut result = write!(f, "{}: {}", origin::current(), self.0.metadata().level());
        self.0.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            result = result.and_then(|()| match field.name() {
                "message" => write!(f, " {value:?}"),
                // These fields only give the source location of a record from the `log` crate.
                name if name.starts_with("log.") => Ok(()),
                name => write!(f, " {name}={value:?}"),
            });
        });
        result
    }
}
