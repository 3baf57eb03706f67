//! watch: prints the changes of keys, or passes them to a command.

use std::ffi::OsString;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::cluster::ClusterArgs;
use super::output::{Output, printable_json};
use super::process_tree::exit_code;
use super::text::{self, Keep, escape, parse_ttl};
use crate::client::{Batch, Client, Cursor, Source, Update, WatchOptions};
use crate::launcher::end_with_parent;
use crate::launcher::tether::Tether;
use crate::logic::clerk_error::ClerkError;
use crate::logic::kv::op::{Event, Record};
use crate::node::exit::{self, Failure};

/// Gives the command the cursor after its input.
const CURSOR_VARIABLE: &str = "QUORATE_CURSOR";

/// Print each change of a key, or of all keys with a prefix.
///
/// Prints one line per change, with tabs between its fields: `put`, the revision, the key and the value, or `del`, the
/// revision and the key. Each change is printed once, and in order within a shard, also when nodes fail. The command
/// runs until it is stopped. It exits with code 1 if it falls behind the history of the cluster.
///
/// With --initial, it begins with a line `reset`, a `put` for each current key, and a line `synced`. It does the same
/// again instead of failing if it falls behind.
///
/// With --json, the last change of each revision has a cursor, from which --from continues. If there is one shard, a
/// revision is a cursor, too.
///
/// With a COMMAND, the lines are its standard input. It runs once for a listing, and once for the changes that have
/// arrived together, never twice at a time, and finds the cursor after them in QUORATE_CURSOR. If it fails, the watch
/// exits with its exit code.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate watch greeting
  quorate watch --prefix config/ --initial           the current keys, and then their changes
  quorate watch --prefix config/ --json --from 1:204
  quorate watch ready --count 1                      wait for the next change
  quorate watch --prefix config/ -- ./reload.sh")]
pub(super) struct Args {
    /// Key to watch
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<String>,
    /// Command to run for the changes, with its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Watch all keys that start with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Begin after this position instead of now
    #[arg(long, value_name = "CURSOR")]
    from: Option<Cursor>,
    /// List the current keys first; with --from, only if the cursor is too old or from another cluster
    #[arg(long)]
    initial: bool,
    /// Add the record before each change to the JSON output
    #[arg(long)]
    previous: bool,
    /// Include the keys of locks, and the records of --once-per
    #[arg(long)]
    locks: bool,
    /// Exit after N changes; listed keys do not count
    #[arg(long, value_name = "N")]
    count: Option<usize>,
    /// Without changes, print a line `progress` with the cursor at about this interval (at most 10s)
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with = "command")]
    progress: Option<Duration>,
    /// Read KEY and PREFIX as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let options = self.options()?;
        self.cluster.run(async |client| {
            let client = if self.locks { client.including_locks() } else { client.clone() };
            self.follow(&client, options).await
        })
    }

    fn options(&self) -> Result<WatchOptions, Failure> {
        let name = self.key.as_ref().or(self.prefix.as_ref()).expect("one of them is required");
        let name = text::parse_bytes(name, self.hex)?;
        let mut options =
            if self.key.is_some() { WatchOptions::key(name) } else { WatchOptions::prefix(name) };
        if let Some(cursor) = &self.from {
            options = options.after(cursor.clone());
        }
        if let Some(interval) = self.progress {
            options = options.progress(interval);
        }
        Ok(if self.previous { options.previous() } else { options })
    }

    async fn follow(&self, client: &Client, options: WatchOptions) -> Result<u8, Failure> {
        let mut source = if self.initial {
            Source::Listed(Box::new(client.list_and_watch(options).await.map_err(failure)?))
        } else {
            Source::Changes(Box::new(client.watch(options).await.map_err(failure)?))
        };
        let mut out = Output::new(self.cluster.json);
        let mut lines =
            Lines { text: Vec::new(), json: self.cluster.json, left: self.count.unwrap_or(usize::MAX) };
        while lines.left > 0 || source.cursor().is_none() {
            let update = source.next().await.map_err(failure)?;
            let mut cursor = source.cursor().cloned();
            match (update, &mut cursor) {
                (Update::Reset, _) => {
                    // The command has not seen the listing that this one replaces.
                    lines.text.clear();
                    lines.mark("reset", None);
                }
                (Update::Listed(records), _) => {
                    records
                        .into_iter()
                        .for_each(|record| lines.event(&Event { record, previous: None }, None));
                }
                (Update::Synced, cursor) => lines.mark("synced", cursor.as_ref()),
                (Update::Changed(batch), cursor) => {
                    let cursor = cursor.as_mut().expect("changes follow the listing");
                    if batch.events.is_empty() && self.progress.is_some() {
                        lines.mark("progress", Some(cursor));
                    }
                    lines.batch(&batch, cursor);
                }
            }
            if self.command.is_empty() {
                out.raw(&std::mem::take(&mut lines.text))?;
                out.flush()?;
            } else if let Some(cursor) = cursor
                && !lines.text.is_empty()
            {
                match self.run_command(std::mem::take(&mut lines.text), &cursor).await? {
                    exit::OK => {}
                    code => return Ok(code),
                }
            }
        }
        Ok(exit::OK)
    }

    /// Runs the command, and returns its exit code.
    async fn run_command(&self, input: Vec<u8>, cursor: &Cursor) -> Result<u8, Failure> {
        let mut command = std::process::Command::new(&self.command[0]);
        command.args(&self.command[1..]).env(CURSOR_VARIABLE, cursor.to_string()).stdin(Stdio::piped());
        end_with_parent(&mut command, libc::SIGTERM);
        let cannot_run = |error| Failure::usage(format!("cannot run {:?}: {error}", self.command[0]));
        let mut child = tokio::process::Command::from(command).spawn().map_err(cannot_run)?;
        let id = child.id().expect("a process that was not reaped has an ID");
        let _tether = Tether::new(id, libc::SIGTERM).map_err(cannot_run)?;
        let mut stdin = child.stdin.take().expect("it is piped");
        // The command need not read its input, and may leave a process behind that keeps the pipe open.
        let writer = tokio::spawn(async move { drop(stdin.write_all(&input).await) });
        let status = child.wait().await;
        writer.abort();
        Ok(exit_code(status.map_err(cannot_run)?))
    }
}

/// Lines of output that have not been passed on.
struct Lines {
    text: Vec<u8>,
    json: bool,
    /// The number of changes that are still wanted.
    left: usize,
}

impl Lines {
    /// Adds the events of a batch. `cursor` is the position after it, and moves back if not all of them are wanted.
    fn batch(&mut self, batch: &Batch, cursor: &mut Cursor) {
        let (upto, skip) = cursor.position(batch.shard).expect("the cursor has each shard of the watch");
        let wanted = batch.events.len().min(self.left);
        self.left -= wanted;
        for (index, event) in batch.events[..wanted].iter().enumerate() {
            let next = batch.events.get(index + 1).map(Event::revision);
            let ends_revision = next != Some(event.revision());
            match next {
                Some(_) => cursor.set(batch.shard, event.revision() - u64::from(!ends_revision), 0),
                None => cursor.set(batch.shard, upto, skip),
            }
            self.event(event, ends_revision.then_some(cursor));
        }
    }

    fn event(&mut self, event: &Event, cursor: Option<&Cursor>) {
        let Record { key, value, modified, .. } = &event.record;
        let kind = if event.is_deletion() { "del" } else { "put" };
        if !self.json {
            let key = escape(key, Keep::Nothing);
            return if event.is_deletion() {
                self.line(format_args!("{kind}\t{modified}\t{key}"))
            } else {
                self.line(format_args!("{kind}\t{modified}\t{key}\t{}", escape(value, Keep::Nothing)))
            };
        }
        let mut object = serde_json::to_value(&event.record).expect("a record is plain data");
        if event.is_deletion() {
            object = json!({"key": object["key"], "modified": modified});
        }
        if let Some(previous) = &event.previous {
            object["previous"] = json!(previous);
        }
        self.object(kind, object, cursor);
    }

    /// Adds a line that is not a change.
    fn mark(&mut self, kind: &str, cursor: Option<&Cursor>) {
        match cursor {
            _ if self.json => self.object(kind, json!({}), cursor),
            Some(cursor) => self.line(format_args!("{kind}\t{cursor}")),
            None => self.line(kind),
        }
    }

    fn object(&mut self, kind: &str, mut object: Value, cursor: Option<&Cursor>) {
        object["type"] = json!(kind);
        if let Some(cursor) = cursor {
            object["cursor"] = json!(cursor.to_string());
        }
        self.line(printable_json(object.to_string()));
    }

    fn line(&mut self, text: impl std::fmt::Display) {
        writeln!(self.text, "{text}").expect("a vector accepts any text");
    }
}

fn failure(error: ClerkError) -> Failure {
    let message = match error {
        ClerkError::Compacted { asked, oldest } => format!(
            "the watch needs revision {asked}, but the history begins at revision {oldest}; use --initial to start \
             over from the current keys, or raise history.max_bytes"
        ),
        ClerkError::HistoryReplaced => {
            format!("{error}; use --initial to start over from the current keys")
        }
        ClerkError::FutureRevision { .. } => format!("{error}; is the cursor from another cluster?"),
        error => return error.into(),
    };
    Failure::new(exit::REFUSED, message)
}
