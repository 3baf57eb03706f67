//! batch: applies several operations atomically. Each is written like a command.

mod quoting;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::PathBuf;

use bytes::Bytes;
use clap::{CommandFactory, FromArgMatches};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;

use super::entries::Entries;
use super::input;
use super::kv::{ChangeCommand, Conditions, KeyArgs, OnCluster, execute, execute_batch};
use super::output::{Output, warn};
use super::revisions::{Named, check_shard};
use crate::client::{Client, key_at, without_position};
use crate::logic::clerk_error::ClerkError;
use crate::logic::cluster::RESERVED_KEYS;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Lifetime, Op, OpResult, Record, Txn, Version};
use crate::node::exit::{self, Failure, no_thread};
use crate::node::text_input::TextError;

/// The maximum number of lines that `--no-atomic` applies concurrently.
const WINDOW_LINES: usize = 256;
/// The size of keys and values after which it adds no more lines, so that all are answered within the timeout.
const WINDOW_BYTES: usize = 4 << 20;

/// The number of a line, and what it does, or why it is invalid.
type Parsed = (usize, Result<Step, Failure>);

/// The operation of a line with its condition.
#[derive(Default)]
struct Step {
    /// The line's key, and the shard named in its `--modified SHARD:REVISION`.
    named_shard: Option<(Bytes, ShardId)>,
    txn: Txn,
    /// Whether the line was printed by `quorate range --json`.
    is_exported: bool,
    /// Whether the line is a `del --prefix` with `--no-atomic`.
    is_per_shard: bool,
}

/// Apply several operations atomically: all of them or none.
///
/// Reads one operation per line from a file or standard input, and prints the results. All versions are checked before
/// anything changes. Apart from that, each operation sees the effects of those before it.
///
/// A batch has at most 1,024 operations by default, on keys of any shards. To import more keys, use --no-atomic. Its
/// exit code is 4 if it fails after it has made changes.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "A line is a command that reads a key or changes keys, without `quorate`, and quoted as in a shell:

  put greeting 'hello, world' --ttl 30s
  del old --version 2
  del --prefix tmp/
  expire session 5m
  get counter
  get counter --at 42
  check owner 7             apply the batch only if the key has version 7
  check owner --value ann   or this value; --modified REV checks the revision of its last change

Version 0 means that the key must not exist. Empty lines and lines that start with # are ignored. A line can also be
an object printed by `quorate range --json`, to put the key with its value and lifetime, or an operation as JSON:

  {\"put\": {\"key\": \"k\", \"value\": \"v\", \"lifetime\": {\"ttl_ms\": 30000}}}

Objects may span several lines, and stand in an array. The conditions of a `txn` without `else` are those of the batch.

Examples:
  quorate batch transfer.txt
  printf 'check lock 3\\nput log \"one more\"\\ndel tmp\\n' | quorate batch
  quorate range --prefix user: --json | quorate batch --no-atomic --endpoints other:7101"
)]
pub(super) struct Args {
    /// File with the operations [default: standard input]
    file: Option<PathBuf>,
    /// Apply each line separately, and stop at the first error; only lines with a common key keep their order
    #[arg(long)]
    no_atomic: bool,
    /// Names the only syntax
    #[arg(long, value_parser = ["shell"], hide = true)]
    syntax: Option<String>,
    #[command(flatten)]
    common: OnCluster,
}

/// A command in the input.
#[derive(Debug, clap::Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum Line {
    #[command(flatten)]
    Change(ChangeCommand<()>),
    Get {
        #[command(flatten)]
        key: KeyArgs,
        #[arg(long, value_parser = Named::parse)]
        at: Option<Named>,
    },
    Check {
        #[command(flatten)]
        key: KeyArgs,
        #[arg(required_unless_present_any = ["expected", "modified"])]
        version: Option<Version>,
        #[command(flatten)]
        only_if: Conditions,
    },
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        if self.no_atomic {
            let (_, input) = input::open(self.file.as_deref())?;
            let (sender, lines) = mpsc::channel(WINDOW_LINES);
            // The client must keep its session alive while the input blocks.
            std::thread::Builder::new().spawn(move || read_lines(input, &sender)).map_err(no_thread)?;
            let out = Output::new(self.common.cluster.json);
            return self.common.run(async |client| apply_lines(client, lines, out).await);
        }
        let parsed = parse_all(&input::read(self.file.as_deref())?);
        let Atomic { txn, named_shards } = parsed.map_err(|problems| Failure::usage(problems.join("\n")))?;
        if txn.is_empty() {
            return Err(Failure::usage(
                "the input has no operations; see `quorate batch --help` for the format",
            ));
        }
        let results = self.common.run(async |client| {
            for (key, shard) in &named_shards {
                check_shard(client, key, *shard).await?;
            }
            Ok(apply(client, txn).await?)
        })?;
        let mut out = Output::new(self.common.cluster.json);
        if out.json {
            out.value(&json!({"results": results}))?;
        } else {
            results.iter().try_for_each(|result| out.result(result))?;
        }
        out.finish()
    }
}

async fn apply(client: &Client, txn: Txn) -> Result<Vec<OpResult>, ClerkError> {
    // As a nested one, a transaction could not span shards.
    if let [Op::Txn(inner)] = &txn.then[..]
        && inner.compare.is_empty()
        && inner.or_else.is_empty()
    {
        let results = execute_batch(client, txn.compare, inner.then.clone()).await?;
        return Ok(vec![OpResult::Txn { succeeded: true, results }]);
    }
    if let ([], [Op::Txn(inner)]) = (&txn.compare[..], &txn.then[..])
        && !client.sharding().await?.is_single()
    {
        let (succeeded, results) = client.txn(Txn::clone(inner)).await?;
        return Ok(vec![OpResult::Txn { succeeded, results }]);
    }
    let gets: Vec<bool> = txn.then.iter().map(is_get_at).collect();
    let results = execute_batch(client, txn.compare, txn.then).await?;
    let as_get = |(result, is_get): (OpResult, bool)| match result {
        OpResult::Selected { mut records, .. } if is_get => OpResult::Record(records.pop()),
        result => result,
    };
    Ok(results.into_iter().zip(gets).map(as_get).collect())
}

/// Whether the operation is a `get --at`, which prints the same as a `get`.
fn is_get_at(op: &Op) -> bool {
    matches!(op, Op::Select(select) if select.at != 0 && **select == key_at(op.key().clone(), select.at))
}

/// Parses each line as a transaction of its own, until the input ends or the receiver is dropped.
fn read_lines(input: impl Read, lines: &mpsc::Sender<Parsed>) {
    let mut command = Line::command();
    let mut last = 0;
    let send_all = || {
        for entry in Entries::new(input)? {
            let (number, line) = entry?;
            last = number;
            let parsed = match parse_line(&mut command, &line) {
                Ok(step) if step.txn.is_empty() => continue,
                Ok(step) if step.txn.then.is_empty() => {
                    Err(Failure::usage("`check` needs an atomic batch; use --version"))
                }
                parsed => parsed,
            };
            if lines.blocking_send((number, parsed)).is_err() {
                break;
            }
        }
        Ok(())
    };
    let problem = match send_all() {
        Ok(()) => return,
        Err(TextError::Line { number, cause }) => (number, Err(Failure::usage(cause))),
        Err(TextError::Io(error)) => (last + 1, Err(Failure::usage(error.to_string()))),
    };
    // The receiver is gone only if an earlier line has failed.
    let _ = lines.blocking_send(problem);
}

/// Applies lines as they arrive, and prints their results in order.
async fn apply_lines(client: &Client, lines: mpsc::Receiver<Parsed>, mut out: Output) -> Result<u8, Failure> {
    let changed = Cell::new(false);
    match apply_windows(client, lines, &mut out, &changed).await {
        Ok(()) => out.finish(),
        // These codes promise that nothing has changed, so that a script may repeat the command.
        Err(Failure { code: exit::REFUSED | exit::USAGE | exit::UNAVAILABLE, message }) if changed.get() => {
            Err(Failure::new(exit::MAYBE, message))
        }
        Err(failure) => Err(failure),
    }
}

/// Applies several lines at a time, until one fails. Sets `changed` when one may have changed a key.
async fn apply_windows(
    client: &Client,
    mut lines: mpsc::Receiver<Parsed>,
    out: &mut Output,
    changed: &Cell<bool>,
) -> Result<(), Failure> {
    let mut next = lines.recv().await;
    while let Some((first, parsed)) = &next {
        if let Err(problem) = parsed {
            return Err(at_line(*first, *first, Failure::usage(&problem.message)));
        }
        // Concurrent commands can take effect in any order, so a key may occur only once among them.
        let mut window = Vec::new();
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        let mut last = *first;
        let mut is_empty = true;
        let mut is_closed = false;
        let mut has_new_key = |step: &Step| {
            // A line that may concern many keys gets a window of its own.
            is_closed |= step.has_many_keys();
            let is_new = step.txn.ops().all(|op| keys.insert(op.key().clone()));
            std::mem::take(&mut is_empty) || (is_new && !is_closed)
        };
        while window.len() < WINDOW_LINES
            && bytes < WINDOW_BYTES
            && let Some((number, Ok(step))) =
                next.take_if(|(_, step)| step.as_ref().is_ok_and(&mut has_new_key))
        {
            bytes += step.txn.payload();
            last = number;
            window.push(async move { (number, step.apply(client, number, changed).await) });
            next = lines.try_recv().ok();
        }
        for (number, results) in join_all(window).await {
            let results = results.map_err(|error| at_line(number, last, error.into()))?;
            results.iter().try_for_each(|result| out.result(result))?;
        }
        out.flush()?;
        if next.is_none() {
            next = lines.recv().await;
        }
    }
    Ok(())
}

impl Step {
    fn has_many_keys(&self) -> bool {
        self.txn.then.iter().any(|op| op.bounds().is_some() || matches!(op, Op::Txn(_)))
    }

    async fn apply(
        self,
        client: &Client,
        number: usize,
        changed: &Cell<bool>,
    ) -> Result<Vec<OpResult>, ClerkError> {
        if let Some((key, shard)) = &self.named_shard {
            check_shard(client, key, *shard).await?;
        }
        let op = self.txn.then.first().expect("lines without an operation are not applied");
        let key = op.key().clone();
        let writes = !op.is_read();
        let lifetime = if let Op::Put { lifetime, .. } = op { Some(*lifetime) } else { None };
        let results = match op {
            Op::DeleteRange { .. } if self.is_per_shard => {
                execute(&client.non_atomic(), op.clone()).await.map(|result| vec![result])
            }
            _ => apply(client, self.txn).await,
        };
        let results = results.map_err(without_position);
        if writes && results.as_ref().err().is_none_or(ClerkError::is_maybe) {
            changed.set(true);
        }
        // Locks and other keys with a lease end with it, and no lease moves to another cluster.
        let has_no_lease = match (&results, lifetime) {
            (Err(ClerkError::LeaseExpired), _) => true,
            (Err(ClerkError::Invalid(_)), Some(Lifetime::Lease(lease))) => {
                client.sharding().await.is_ok_and(|sharding| sharding.shard_of(&key) != lease.shard)
            }
            _ => false,
        };
        if self.is_exported && has_no_lease {
            warn(format_args!(
                "line {number}: skipped, because the lease of the key does not exist in this cluster"
            ));
            return Ok(Vec::new());
        }
        results
    }
}

/// Adds to the failure of a line what happened to the others. `last` is the last line that was sent.
fn at_line(number: usize, last: usize, Failure { code, message }: Failure) -> Failure {
    let later = if last > number {
        format!("later ones up to line {last} may have been")
    } else {
        "no later one".to_owned()
    };
    Failure::new(code, format!("line {number}: {message}\nall earlier lines were applied, and {later}"))
}

/// Parses operations in the format that `quorate batch --help` describes, one per line.
///
/// # Errors
/// A message for each invalid line, with its number.
pub fn parse(text: &str) -> Result<Txn, Vec<String>> {
    let Atomic { txn, named_shards } = parse_all(text.as_bytes())?;
    if !named_shards.is_empty() {
        return Err(vec![
            "a transaction cannot check the shard of a revision; write only its number".to_owned(),
        ]);
    }
    Ok(txn)
}

/// All lines of an atomic batch.
#[derive(Debug, Default)]
struct Atomic {
    txn: Txn,
    /// The keys with a `--modified SHARD:REVISION` condition, each with the named shard.
    named_shards: Vec<(Bytes, ShardId)>,
}

fn parse_all(input: &[u8]) -> Result<Atomic, Vec<String>> {
    let mut command = Line::command();
    let mut lines = Vec::new();
    let mut problems = Vec::new();
    for entry in Entries::new(input).map_err(|error| vec![error.to_string()])? {
        match entry {
            Ok(line) => lines.push(line),
            Err(error) => problems.push(error.to_string()),
        }
    }
    if !problems.is_empty() {
        return Err(problems);
    }
    let mut all = Atomic::default();
    for (number, line) in lines {
        match parse_line(&mut command, &line) {
            Ok(Step { txn, named_shard, .. }) => {
                all.txn.compare.extend(txn.compare);
                all.txn.then.extend(txn.then);
                all.named_shards.extend(named_shard);
            }
            Err(problem) => problems.push(format!("line {number}: {problem}")),
        }
    }
    if problems.is_empty() { Ok(all) } else { Err(problems) }
}

/// Parses a command or a JSON object.
fn parse_line(command: &mut clap::Command, line: &str) -> Result<Step, Failure> {
    if line.starts_with('{') {
        return parse_json(line);
    }
    quoting::check(line.trim_end()).map_err(Failure::usage)?;
    parse_command(command, line.trim_end())
}

/// Parses an operation, or a record as `quorate range --json` prints it, which becomes a put.
fn parse_json(line: &str) -> Result<Step, Failure> {
    const FIELDS: [&str; 7] = ["key", "value", "lifetime", "ttl_ms", "version", "created", "modified"];
    let problem = |error: serde_json::Error| Failure::usage(error.to_string());
    let step =
        |then, is_exported| Step { txn: Txn { then, ..Txn::default() }, is_exported, ..Step::default() };
    let mut object: Map<String, Value> = serde_json::from_str(line).map_err(problem)?;
    if !object.contains_key("key") {
        let mut step = step(vec![serde_json::from_value(object.into()).map_err(problem)?], false);
        // Without `else`, a failed condition refuses the whole batch, as on any other line.
        if let [Op::Txn(txn)] = &mut step.txn.then[..]
            && txn.or_else.is_empty()
        {
            step.txn.compare = std::mem::take(&mut txn.compare);
        }
        return Ok(step);
    }
    // The exports of 0.8.0 repeat hexadecimal bytes in a second field.
    for (field, copy) in [("key", "key_hex"), ("value", "value_hex")] {
        if object.get(field).and_then(|bytes| bytes.get("hex")) == object.get(copy) {
            object.remove(copy);
        }
    }
    if let Some(unknown) = object.keys().find(|field| !FIELDS.contains(&field.as_str())) {
        return Err(Failure::usage(format!("unknown field {unknown:?}; a record has {}", FIELDS.join(", "))));
    }
    if let Some(ttl_ms) = object.remove("ttl_ms")
        && object.insert("lifetime".to_owned(), json!({"ttl_ms": ttl_ms})).is_some()
    {
        return Err(Failure::usage("a record has either lifetime or ttl_ms, not both"));
    }
    let Record { key, value, lifetime, created, .. } =
        serde_json::from_value(object.into()).map_err(problem)?;
    let is_exported = created > 0;
    // Each cluster has its own reserved keys.
    if is_exported && key.starts_with(RESERVED_KEYS.as_bytes()) {
        return Ok(Step::default());
    }
    Ok(step(vec![Op::Put { key, value, lifetime }], is_exported))
}

/// Parses a command.
fn parse_command(command: &mut clap::Command, line: &str) -> Result<Step, Failure> {
    let words = shlex::split(line).ok_or_else(|| Failure::usage("a quote is not closed"))?;
    // The rest of clap's message is about the usage of the whole command line.
    let first_paragraph = |error: clap::Error| {
        let text = error.to_string();
        let lines = text.lines().take_while(|line| !line.is_empty()).map(str::trim);
        Failure::usage(lines.collect::<Vec<_>>().join(" ").trim_start_matches("error: "))
    };
    let matches = command.try_get_matches_from_mut(words).map_err(first_paragraph)?;
    let reads_input = |(_, args): (_, &clap::ArgMatches)| matches!(args.try_get_one("stdin"), Ok(Some(true)));
    if matches.subcommand().is_some_and(reads_input) {
        return Err(Failure::usage("--stdin cannot be used in a batch; give a value or --file PATH"));
    }
    let mut txn = Txn::default();
    let mut is_per_shard = false;
    let line = Line::from_arg_matches(&matches).map_err(first_paragraph)?;
    let shard = match &line {
        Line::Change(command) => command.named_shard(),
        Line::Get { at, .. } => at.and_then(|at| at.shard),
        Line::Check { only_if, .. } => only_if.shard(),
    };
    match line {
        Line::Change(command) => {
            is_per_shard = !command.is_atomic();
            let (op, compare, ()) = command.read()?;
            txn.compare = compare;
            txn.then.push(op);
        }
        Line::Get { key, at: None } => txn.then.push(Op::Get { key: key.read()? }),
        Line::Get { key, at: Some(at) } => {
            txn.then.push(Op::Select(Box::new(key_at(key.read()?, at.revision))))
        }
        Line::Check { key, version, only_if } => txn.compare = only_if.on(&key.read()?, version, key.hex)?,
    }
    let key = txn.then.first().map(Op::key).or(txn.compare.first().map(|compare| &compare.key));
    Ok(Step { named_shard: key.cloned().zip(shard), txn, is_exported: false, is_per_shard })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::logic::kv::op::{Compare, LeaseId, Lifetime};

    fn put(key: &'static str, value: &'static str, lifetime: Lifetime) -> Op {
        Op::Put { key: key.into(), value: value.into(), lifetime }
    }

    #[test]
    fn lines_are_commands_or_json() {
        let text = r#"
            # a comment
            put k v
            put "a key" 'say "hi"' --ttl 30s
            put k -5 --lease 1:42
            cas k 3 v
            append k more --version 0
            del --hex ff --version 7
            check other 0
            get k
            {"put": {"key": "k", "value": {"hex": "00ff"}, "lifetime": {"ttl_ms": 1000}}}
            {"delete": {"key": "k"}}
            {"key": "k", "value": "v", "version": 9, "created": 3, "modified": 12, "lifetime": {"lease": "1:42"}}
        "#;
        let lease = Lifetime::Lease(LeaseId { shard: ShardId(1), revision: 42 });
        let key = || bytes::Bytes::from_static(b"k");
        let then = vec![
            put("k", "v", Lifetime::Forever),
            put("a key", "say \"hi\"", Lifetime::Ttl(30_000)),
            put("k", "-5", lease),
            put("k", "v", Lifetime::Forever),
            Op::Append { key: key(), value: "more".into() },
            Op::Delete { key: (&[0xff][..]).into() },
            Op::Get { key: key() },
            Op::Put { key: key(), value: (&[0, 0xff][..]).into(), lifetime: Lifetime::Ttl(1000) },
            Op::Delete { key: key() },
            put("k", "v", lease),
        ];
        let compare = vec![
            Compare::version("k", 3),
            Compare::version("k", 0),
            Compare::version(&[0xff][..], 7),
            Compare::version("other", 0),
        ];
        assert_eq!(parse(text), Ok(Txn { compare, then, or_else: Vec::new() }));
    }

    #[test]
    fn an_export_may_repeat_its_bytes() {
        let line = |copy| format!(r#"{{"key": {{"hex": "6b"}}, "key_hex": "{copy}", "value": "v"}}"#);
        assert_eq!(parse(&line("6b")).map(|txn| txn.then), Ok(vec![put("k", "v", Lifetime::Forever)]));
        assert!(parse(&line("6c")).is_err());
    }

    #[test]
    fn every_invalid_line_is_reported_with_its_number() {
        let text = "put k\nput k v w\nput k \"v\nfly k\ncheck k\ndel\ndel k --ttl 1s\ncas k x v\nput k v --ttl 5\n\
                    {\"put\": {}}\n{\"put\": {\"key\": \"k\", \"valve\": \"v\"}}\nput k v --ttl 1s --lease 1:2\n\
                    {\"key\": \"k\"}\nput --hex k v\nput k --stdin";
        let problems = parse(text).expect_err("all lines are invalid");
        assert_eq!(problems.len(), 15, "{problems:#?}");
        for (number, problem) in problems.iter().enumerate() {
            assert!(problem.starts_with(&format!("line {}: ", number + 1)), "{problem}");
        }
        let unknown = parse("frob a b").expect_err("unknown operation");
        assert_eq!(unknown, ["line 1: unrecognized subcommand 'frob'"]);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "[ -~\\n\\\\\"é]{0,60}") {
            let _ = parse(&text);
        }
    }
}
