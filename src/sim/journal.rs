//! The timeline that the author of a test sees: faults, panics and log lines, in order and in virtual time.
//!
//! Each topic keeps only its most recent lines. This bounds the memory, and a flood of log lines cannot displace the
//! faults.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{ActorId, panic_text};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::origin;

/// The length at which a line is cut off.
const MAX_LINE_BYTES: usize = 500;

/// The number of different warnings that are kept.
pub(super) const MAX_WARNINGS: usize = 10;

thread_local! {
    static CURRENT: RefCell<Option<Journal>> = const { RefCell::new(None) };
}

/// What a line is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// A fault, the end of a fault, or the exit of a process.
    Fault,
    Panic,
    /// A log line at the level `WARN` or `ERROR`.
    Problem,
    Log,
}

impl Topic {
    fn max_lines(self) -> usize {
        match self {
            Topic::Fault => 200,
            Topic::Panic => 20,
            Topic::Problem => 50,
            Topic::Log => 150,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Topic::Fault => "faults and exits",
            Topic::Panic => "panics",
            Topic::Problem => "logged warnings and errors",
            Topic::Log => "log lines",
        }
    }
}

/// The timeline of one run; clones refer to the same one.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The start of the run, or `None` while recording is off.
    start: Option<Instant>,
    /// The number of lines so far.
    count: u64,
    topics: BTreeMap<Topic, Lines>,
    /// The warnings, which are printed even if the test passes. All occurrences of a warning have the same key.
    warnings: BTreeMap<String, String>,
    ends_at_actor_panic: bool,
    /// The panic that has ended the timeline.
    fatal_panic: Option<(Duration, String)>,
}

#[derive(Default)]
struct Lines {
    /// The most recent lines, each with its sequence number in the whole timeline and its time.
    last: VecDeque<(u64, Duration, String)>,
    omitted: u64,
}

/// A guard that keeps a journal installed as this thread's current journal.
pub(super) struct Entered(());

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

impl Journal {
    /// With `ends_at_actor_panic`, the first panic of an actor fails the run. Recording then stops, so that later lines
    /// do not displace the causes of the panic.
    pub fn new(ends_at_actor_panic: bool) -> Journal {
        Journal(Arc::new(Mutex::new(State { ends_at_actor_panic, ..State::default() })))
    }

    pub fn enter(&self) -> Entered {
        CURRENT.set(Some(self.clone()));
        Entered(())
    }

    /// Forgets everything, and records lines from now on, with their time since `start`.
    pub fn begin(&self, start: Instant) {
        let mut state = self.0.lock();
        *state =
            State { start: Some(start), ends_at_actor_panic: state.ends_at_actor_panic, ..State::default() };
    }

    pub fn end(&self) {
        self.0.lock().start = None;
    }

    /// Returns the panic that has ended the timeline, with its time.
    pub fn fatal_panic(&self) -> Option<(Duration, String)> {
        self.0.lock().fatal_panic.clone()
    }

    pub fn take_warnings(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.0.lock().warnings)
    }

    /// Returns the lines in order, below a heading. The text is empty if there are none.
    pub fn text(&self) -> String {
        let state = self.0.lock();
        let mut lines: Vec<_> = state.topics.values().flat_map(|lines| &lines.last).collect();
        if lines.is_empty() {
            return String::new();
        }
        lines.sort();
        let notes = state.topics.iter().filter(|(_, lines)| lines.omitted > 0);
        let notes = notes
            .map(|(topic, lines)| format!("\n({} earlier {} are left out)", lines.omitted, topic.name()));
        let lines = lines.into_iter().map(|(_, at, text)| format!("\n{:>8.3} s  {text}", at.as_secs_f64()));
        std::iter::once("Timeline:".to_owned()).chain(notes).chain(lines).collect()
    }
}

impl State {
    /// Appends a line, and returns its time. Returns `None` while recording is off.
    fn push(&mut self, topic: Topic, text: String) -> Option<Duration> {
        let at = self.start?.elapsed();
        self.count += 1;
        let lines = self.topics.entry(topic).or_default();
        if lines.last.len() == topic.max_lines() {
            lines.last.pop_front();
            lines.omitted += 1;
        }
        lines.last.push_back((self.count, at, text));
        Some(at)
    }

    fn warn(&mut self, key: String, text: String) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.entry(key).or_insert(text);
        }
    }
}

fn current() -> Option<Journal> {
    // A destructor may log or panic while the thread ends.
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Adds a line to the journal of this thread, if it has one.
pub(super) fn record(topic: Topic, text: impl fmt::Display) {
    if let Some(journal) = current() {
        // Formatting runs user code, which may log or panic, so it must happen before the journal is locked.
        let text = one_line(text);
        journal.0.lock().push(topic, text);
    }
}

/// Adds a line that is also printed if the test passes.
pub(super) fn warn(text: String) {
    if let Some(journal) = current() {
        let text = one_line(text);
        let mut state = journal.0.lock();
        state.push(Topic::Fault, text.clone());
        state.warn(text.clone(), text);
    }
}

/// Records a panic that was not injected. Returns whether this thread has a journal.
pub(super) fn record_panic(actor: Option<&ActorId>, info: &PanicHookInfo<'_>) -> bool {
    let Some(journal) = current() else { return false };
    let place = info.location().map_or_else(|| "an unknown place".to_owned(), ToString::to_string);
    let subject = actor.map(|actor| format!("the actor {} of ", actor.path)).unwrap_or_default();
    let message = panic_text(info.payload());
    let text = one_line(format_args!("{subject}{} panicked at {place}: {message}", origin::current()));
    let mut state = journal.0.lock();
    if let Some(at) = state.push(Topic::Panic, text.clone())
        && actor.is_some()
    {
        if state.ends_at_actor_panic {
            state.fatal_panic = Some((at, text));
            state.start = None;
        } else {
            state.warn(place, format!("{text}; `Simulation::strict` makes this a failure"));
        }
    }
    true
}

/// Escapes control characters, and cuts the text off at the limit.
fn one_line(text: impl fmt::Display) -> String {
    struct Line(String);

    impl Write for Line {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            for character in text.chars() {
                if self.0.len() >= MAX_LINE_BYTES {
                    break;
                } else if character.is_control() {
                    self.0.extend(character.escape_default());
                } else {
                    self.0.push(character);
                }
            }
            Ok(())
        }
    }

    let mut line = Line(String::new());
    let is_whole = write!(line, "{text}").is_ok() && line.0.len() < MAX_LINE_BYTES;
    if is_whole { line.0 } else { line.0 + "..." }
}
