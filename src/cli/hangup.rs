//! Handles SIGHUP in long-running commands: rereads the settings, and applies the log level.
//!
//! A terminal that closes sends the same signal. The process then stops, unless it was started with `nohup`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use tokio::signal::unix::SignalKind;
use toml::{Table, Value};

use super::signals::{is_ignored, watch};
use crate::node::config::Config;
use crate::node::exit::{Failure, no_thread};
use crate::node::process::logging::{self, LEVEL_VARIABLE};

/// The only key that changes without a restart.
const LEVEL_KEY: &str = "log.level";

/// The delay before the terminal is checked again. An exiting shell sends SIGHUP before it releases the terminal.
const TERMINAL_DELAY: Duration = Duration::from_secs(1);

/// The valid settings of a process.
#[derive(Default)]
pub(super) struct Settings {
    level: String,
    keys: Table,
    /// The values of etcd's flags, apart from the log level.
    flags: BTreeMap<String, String>,
}

impl Settings {
    /// `text` is the TOML that `config` was parsed from, if there is any.
    pub(super) fn of_text(config: &Config, text: &str) -> Settings {
        Settings::new(config, text.parse().unwrap_or_default(), BTreeMap::new())
    }

    pub(super) fn new(config: &Config, keys: Table, flags: BTreeMap<String, String>) -> Settings {
        Settings { level: config.log.level.clone(), keys, flags }
    }

    /// Returns the names of the changed settings that need a restart. It omits their values, which may be secret.
    fn changed_in(&self, new: &Settings) -> Vec<String> {
        let mut names = differences(&self.flags, &new.flags);
        let values = flatten(&new.keys);
        let keys = differences(&flatten(&self.keys), &values).into_iter();
        names.extend(keys.filter(|key| key != LEVEL_KEY && has_effect(&self.keys, key, values.get(key))));
        names
    }
}

fn differences<V: PartialEq>(old: &BTreeMap<String, V>, new: &BTreeMap<String, V>) -> Vec<String> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    names.into_iter().filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}

/// Returns the values by paths such as `log.level`.
fn flatten(keys: &Table) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    for (name, value) in keys {
        match value.as_table() {
            Some(section) => {
                values.extend(section.iter().map(|(key, it)| (format!("{name}.{key}"), it.clone())))
            }
            None => values.extend([(name.clone(), value.clone())]),
        }
    }
    values
}

/// Whether setting `path` to `value` changes the parsed configuration. A different spelling, or an explicit default,
/// does not.
fn has_effect(keys: &Table, path: &str, value: Option<&Value>) -> bool {
    let Some((name, key)) = path.split_once('.') else { return true };
    let mut changed = keys.clone();
    let Value::Table(section) = changed.entry(name).or_insert(Table::new().into()) else { return true };
    match value {
        Some(value) => section.insert(key.to_owned(), value.clone()),
        None => section.remove(key),
    };
    let parse = |keys: &Table| Config::parse(&keys.to_string(), "").ok();
    parse(keys).is_none_or(|before| Some(before) != parse(&changed))
}

/// Handles SIGHUP until the process ends. `read` reads the settings again from `files`. The logger must be installed.
pub(super) fn listen(
    files: Vec<PathBuf>,
    started_with: Settings,
    read: impl Fn() -> Result<Settings, Failure> + Send + 'static,
) -> Result<(), Failure> {
    let ends_with_terminal = !is_ignored(libc::SIGHUP) && has_terminal();
    // Use a separate runtime: a node runs several in sequence and blocks between them, and reading a file must not
    // delay its actors.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().map_err(no_thread)?;
    let mut hangups = runtime.block_on(async { watch(SignalKind::hangup()) })?;
    let handle_signals = move || {
        let is_terminal_closed = || ends_with_terminal && !has_terminal();
        while runtime.block_on(hangups.recv()).is_some() {
            if !is_terminal_closed() {
                reload(&files, &started_with, &read);
                std::thread::sleep(if ends_with_terminal { TERMINAL_DELAY } else { Duration::ZERO });
            }
            if is_terminal_closed() {
                tracing::info!("the terminal was closed");
                // SAFETY: both calls take and return plain numbers.
                unsafe { libc::kill(libc::getpid(), libc::SIGTERM) };
            }
        }
    };
    std::thread::Builder::new().name("hangup".to_owned()).spawn(handle_signals).map(drop).map_err(no_thread)
}

/// Like [`listen`], for a process that has no file with settings.
pub(super) fn listen_without_files() -> Result<(), Failure> {
    listen(Vec::new(), Settings::default(), || Ok(Settings::default()))
}

fn has_terminal() -> bool {
    match OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/tty") {
        Ok(_) => true,
        // A lack of file descriptors must not stop a node.
        Err(error) => matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM)),
    }
}

fn reload(files: &[PathBuf], started_with: &Settings, read: &impl Fn() -> Result<Settings, Failure>) {
    if files.is_empty() {
        return tracing::warn!("SIGHUP changes nothing, because this process has no configuration file");
    }
    // A second read of a pipe would block, or find nothing.
    if let Some(file) = files.iter().find(|file| file.metadata().is_ok_and(|it| !it.is_file())) {
        let file = file.display();
        return tracing::warn!(%file, "SIGHUP changes nothing, because the configuration is not a regular file");
    }
    if let Err(Failure { message, .. }) = read().and_then(|new| apply(started_with, &new)) {
        tracing::error!(
            error = ?message,
            "cannot reload the configuration; nothing has changed. Correct it before the next restart"
        );
    }
}

fn apply(started_with: &Settings, new: &Settings) -> Result<(), Failure> {
    let of_environment = logging::level_of_environment();
    let log_level = of_environment.as_deref().unwrap_or(&new.level);
    logging::set_level(log_level)?;
    if log_level != new.level && new.level != started_with.level {
        tracing::warn!("the new log level has no effect, because {LEVEL_VARIABLE} overrides it");
    }
    let settings = started_with.changed_in(new).join(", ");
    if !settings.is_empty() {
        tracing::warn!(settings, "these changed settings need a restart");
    }
    tracing::info!(log_level, "configuration reloaded");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(rest: &str) -> Settings {
        let text = format!("[cluster]\nnodes = [{{ id = 1, address = 'localhost:1' }}]\n{rest}");
        Settings::of_text(&Config::parse(&text, "test").expect("it is valid"), &text)
    }

    #[test]
    fn only_changes_with_an_effect_need_a_restart() {
        let old = settings("[raft]\nelection_timeout_ms = 2000\n[log]\nformat = 'json'");
        let changed = |rest| old.changed_in(&settings(rest));
        assert_eq!(
            changed("shards = 2\n[raft]\nelection_timeout_ms = 3000"),
            ["cluster.shards", "log.format", "raft.election_timeout_ms"]
        );
        let same = "shards = 1\n[raft]\nelection_timeout_ms = '2s'\n[log]\nformat = 'json'\nlevel = 'debug'";
        assert_eq!(changed(same), [""; 0]);
    }
}
