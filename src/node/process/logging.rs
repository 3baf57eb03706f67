//! Logging: `tracing` events to standard error, as text or JSON.
//!
//! Logging never blocks. While standard error is stalled, lines are dropped and their number is logged later. Once it
//! is closed, lines are lost.

use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::json;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::{EnvFilter, reload};

use super::background_writer::BackgroundWriter;
use super::journal;
use crate::node::config::{LogConfig, LogFormat, check_level};
use crate::node::exit::{Failure, no_thread};

/// The environment variable that overrides `log.level`.
pub const LEVEL_VARIABLE: &str = "QUORATE_LOG";

/// How long a process that ends waits until its log is written.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes the log of the process.
static WRITER: OnceLock<BackgroundWriter> = OnceLock::new();

/// Replaces the filter of the logger.
static SET_FILTER: OnceLock<SetFilter> = OnceLock::new();
type SetFilter = Box<dyn Fn(EnvFilter) + Send + Sync>;

/// Installs the logger of the process. Call it once, and call [`flush`] before the process ends.
///
/// # Errors
/// If [`LEVEL_VARIABLE`] is not a valid level, or a logger is installed already.
pub fn init(config: &LogConfig) -> Result<(), Failure> {
    init_with(config, Box::new(io::stderr()), Decoration::of_stderr())
}

/// What is added to the text of each log line.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Decoration {
    None,
    Colours,
    /// Priority prefixes for systemd's journal.
    Priorities,
}

impl Decoration {
    fn of_stderr() -> Decoration {
        if journal::receives(&io::stderr()) {
            Decoration::Priorities
        } else if colours(&io::stderr()) {
            Decoration::Colours
        } else {
            Decoration::None
        }
    }

    fn apply(self, level: Level, text: &[u8]) -> Vec<u8> {
        if self == Decoration::Priorities { journal::with_priority(level, text) } else { text.to_vec() }
    }
}

/// Like [`init`], with another output than standard error.
pub(crate) fn init_with(
    config: &LogConfig,
    out: Box<dyn Write + Send>,
    decoration: Decoration,
) -> Result<(), Failure> {
    let level = match level_of_environment() {
        Some(level) => {
            check_level(&level).map_err(|why| Failure::usage(format!("{LEVEL_VARIABLE}: {why}")))?;
            level
        }
        None => config.level.clone(),
    };
    let filter = filter_of(&level)?;
    let format = config.format;
    let describe_dropped = move |dropped| decoration.apply(Level::WARN, &dropped_lines(format, dropped));
    let writer = BackgroundWriter::start("log", out, describe_dropped).map_err(no_thread)?;
    // Otherwise the subscriber reports write errors on standard error, and panics if that fails, too.
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(Lines { writer: writer.clone(), decoration, level: Level::INFO });
    let (set_filter, installed) = match format {
        LogFormat::Text => {
            let builder = builder.with_ansi(decoration == Decoration::Colours).with_filter_reloading();
            (setter(builder.reload_handle()), builder.try_init())
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            (setter(builder.reload_handle()), builder.try_init())
        }
    };
    installed.map_err(|error| Failure::internal(format!("cannot install the logger: {error}")))?;
    // Cannot fail: a second `init` returns an error above.
    let _ = WRITER.set(writer);
    let _ = SET_FILTER.set(set_filter);
    // The default hook writes to standard error directly, and would block there.
    std::panic::set_hook(Box::new(|info| {
        tracing::error!("{info}");
        // The process may be about to end.
        flush();
    }));
    Ok(())
}

fn setter<S: 'static>(handle: reload::Handle<EnvFilter, S>) -> SetFilter {
    // This fails only if the subscriber is gone.
    Box::new(move |filter| drop(handle.reload(filter)))
}

fn filter_of(level: &str) -> Result<EnvFilter, Failure> {
    EnvFilter::try_new(with_supervision(level))
        .map_err(|why| Failure::usage(format!("log level {level:?}: {why}")))
}

/// Returns the value of [`LEVEL_VARIABLE`], if it has one.
pub(crate) fn level_of_environment() -> Option<String> {
    std::env::var(LEVEL_VARIABLE).ok().filter(|level| !level.is_empty())
}

/// Changes the level of the installed logger.
pub(crate) fn set_level(level: &str) -> Result<(), Failure> {
    let filter = filter_of(level)?;
    SET_FILTER.get().expect("the logger is installed")(filter);
    Ok(())
}

/// Extends a directive such as `quorate=info` to the supervision crate. Of two directives for one target the later
/// applies, so the user's own go last.
fn with_supervision(level: &str) -> String {
    let levels = level.split(',').filter_map(|directive| directive.trim().strip_prefix("quorate="));
    levels.map(|level| format!("actix_supervision={level},")).collect::<String>() + level
}

/// Waits until the log is written, at most for [`FLUSH_TIMEOUT`].
pub fn flush() {
    if let Some(writer) = WRITER.get() {
        writer.flush(FLUSH_TIMEOUT);
    }
}

/// Returns the line that reports dropped lines.
fn dropped_lines(format: LogFormat, dropped: u64) -> Vec<u8> {
    let text = format!("{dropped} log lines were dropped because this output was blocked");
    match format {
        LogFormat::Text => format!("({text})\n").into_bytes(),
        LogFormat::Json => format!("{}\n", json!({"level": "WARN", "message": text})).into_bytes(),
    }
}

/// The subscriber's output. The subscriber writes whole lines.
#[derive(Clone)]
struct Lines {
    writer: BackgroundWriter,
    decoration: Decoration,
    level: Level,
}

impl MakeWriter<'_> for Lines {
    type Writer = Lines;

    fn make_writer(&self) -> Lines {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Lines {
        Lines { level: *event.level(), ..self.clone() }
    }
}

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.put(self.decoration.apply(self.level, bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether to use colours on a stream: only on a terminal, and not if `NO_COLOR` is set (no-color.org).
pub fn colours(stream: &impl IsTerminal) -> bool {
    let disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    stream.is_terminal() && !disabled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directive_for_quorate_covers_the_supervision_crate() {
        for (level, added) in [
            ("info,quorate::net=debug", ""),
            ("warn, quorate=trace", "actix_supervision=trace,"),
            ("quorate::actors=off,quorate=info", "actix_supervision=info,"),
        ] {
            assert_eq!(with_supervision(level), format!("{added}{level}"));
        }
    }
}
