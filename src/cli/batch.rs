//! batch: applies several operations atomically. Each is written like a command.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;

use super::input;
use super::kv::{ChangeCommand, KeyArgs, OnCluster};
use super::output::{Output, warn};
use crate::compat::commands::Fields;
use crate::compat::commands::batch::{Batch, translate};
use crate::logic::clerk::ClerkError;
use crate::logic::kv::op::{Compare, Op, OpResult, Record, Txn, Version};
use crate::node::client::Client;
use crate::node::exit::{Failure, no_thread};

/// The maximum number of lines that `--no-atomic` applies concurrently.
const WINDOW_LINES: usize = 256;
/// The size of keys and values after which it adds no more lines, so that all are answered within the timeout.
const WINDOW_BYTES: usize = 4 << 20;

/// The number of a line, and its operation with its condition, or why it is invalid.
type Parsed = (usize, Result<Txn, String>);

/// Apply several operations atomically: all of them or none.
///
/// Reads one operation per line from a file or standard input, and prints the results. All versions are checked before
/// anything changes. Apart from that, each operation sees the effects of those before it.
///
/// A batch has at most 1,024 operations by default, and with several shards its keys need a common hash tag. To import
/// more or other keys, use --no-atomic.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "A line is a command that reads or changes one key, without `quorate`, and quoted as in a shell:

  put greeting 'hello, world' --ttl 30s
  del old --version 2
  get counter
  check owner 7             apply the batch only if the key has version 7

Version 0 means that the key must not exist. Empty lines and lines that start with # are ignored. A line can also be
an object printed by `quorate range --json`, to put the key with its value and lifetime, or an operation as JSON:

  {\"put\": {\"key\": \"k\", \"value\": \"v\", \"lifetime\": {\"ttl_ms\": 30000}}}

Examples:
  quorate batch transfer.txt
  printf 'check lock 3\\nput log \"one more\"\\ndel tmp\\n' | quorate batch
  quorate range --prefix user: --json | quorate batch --no-atomic --endpoints other:7101"
)]
pub(super) struct Args {
    /// File with the operations [default: standard input]
    file: Option<PathBuf>,
    /// Apply each line separately, and stop at the first error; only lines with the same key keep their order
    #[arg(long)]
    no_atomic: bool,
    #[command(flatten)]
    common: OnCluster,
}

/// A command in the input.
#[derive(Debug, clap::Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum Line {
    #[command(flatten)]
    Change(ChangeCommand<()>),
    Get(KeyArgs),
    Check {
        #[command(flatten)]
        key: KeyArgs,
        version: Version,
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
        let text = String::from_utf8(input::read(self.file.as_deref())?);
        let text = text.map_err(|error| Failure::usage(format!("the input is not text: {error}")))?;
        let (Batch { txn, checks }, note) =
            parse_all(&text).map_err(|problems| Failure::usage(problems.join("\n")))?;
        note.iter().for_each(warn);
        if txn.is_empty() && checks.is_empty() {
            return Err(Failure::usage(
                "the input has no operations; see `quorate batch --help` for the format",
            ));
        }
        let results = self.common.run(async |client| Ok(client.batch_if(txn.compare, txn.then).await?))?;
        let mut out = Output::new(self.common.cluster.json);
        let mut results: Vec<Option<OpResult>> = results.into_iter().map(Some).collect();
        checks.into_iter().for_each(|position| results.insert(position, None));
        if out.json {
            let value =
                |result: &Option<_>| result.as_ref().map_or(json!({"held": true}), |result| json!(result));
            out.value(&json!({"results": results.iter().map(value).collect::<Value>()}))?;
        } else {
            results.iter().try_for_each(|result| match result {
                Some(result) => out.result(result),
                None => out.line("held"),
            })?;
        }
        out.finish()
    }
}

/// Parses each line as a transaction of its own, until the input ends or the receiver is dropped.
fn read_lines(input: impl Read, lines: &mpsc::Sender<Parsed>) {
    let (mut input, mut command) = (BufReader::new(input), Line::command());
    for number in 1.. {
        let mut line = String::new();
        let parsed = match input.by_ref().take(input::MAX_BYTES).read_line(&mut line) {
            Ok(0) => return,
            Ok(bytes) if bytes as u64 == input::MAX_BYTES => Err("the line is too long".to_owned()),
            Ok(_) => parse_line(&mut command, &line).or_else(|problem| earlier_form(&line, problem)),
            Err(error) => Err(error.to_string()),
        };
        let parsed = match parsed {
            Ok(txn) if txn.is_empty() => continue,
            Ok(txn) if txn.then.is_empty() => Err("`check` needs an atomic batch; use --version".to_owned()),
            parsed => parsed,
        };
        if lines.blocking_send((number, parsed)).is_err() {
            return;
        }
    }
}

/// Applies lines as they arrive, and prints their results in order.
async fn apply_lines(
    client: &Client,
    mut lines: mpsc::Receiver<Parsed>,
    mut out: Output,
) -> Result<u8, Failure> {
    let mut next = lines.recv().await;
    while let Some((first, parsed)) = &next {
        if let Err(problem) = parsed {
            return Err(at_line(*first, *first, Failure::usage(problem)));
        }
        // Concurrent commands can take effect in any order, so a key may occur only once among them.
        let (mut window, mut keys, mut bytes, mut last) = (Vec::new(), BTreeSet::new(), 0, *first);
        let mut has_new_key = |txn: &Txn| txn.ops().all(|op| keys.insert(op.key().clone()));
        while window.len() < WINDOW_LINES
            && bytes < WINDOW_BYTES
            && let Some((number, Ok(txn))) = next.take_if(|(_, txn)| txn.as_ref().is_ok_and(&mut has_new_key))
        {
            (bytes, last) = (bytes + txn.payload(), number);
            window.push(async move { (number, client.batch_if(txn.compare, txn.then).await) });
            next = lines.try_recv().ok();
        }
        for (number, results) in join_all(window).await {
            let results = results.map_err(|error| match error {
                ClerkError::Operation { error, .. } => at_line(number, last, Failure::from(*error)),
                error => at_line(number, last, error.into()),
            });
            results?.iter().try_for_each(|result| out.result(result))?;
        }
        out.flush()?;
        if next.is_none() {
            next = lines.recv().await;
        }
    }
    out.finish()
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
    parse_all(text).map(|(batch, _)| batch.txn)
}

/// Like [`parse`]. Also returns a warning if a line has two meanings.
fn parse_all(text: &str) -> Result<(Batch, Option<String>), Vec<String>> {
    let mut command = Line::command();
    let lines: Vec<_> =
        (1..).zip(text.lines()).map(|(n, line)| (n, line, parse_line(&mut command, line))).collect();
    // A batch for an earlier release is translated as a whole, because its lines depend on each other.
    if let Some((invalid, ..)) = lines.iter().find(|(.., parsed)| parsed.is_err())
        && let Some(batch) = translate(text)
    {
        let differs = |line, txn: &Txn| translate(line).is_some_and(|old| old.txn != *txn);
        let ambiguous =
            lines.iter().find(|(_, line, parsed)| parsed.as_ref().is_ok_and(|txn| differs(line, txn)));
        let note = ambiguous.map(|(number, ..)| {
            format!("line {invalid} has the syntax of an earlier release, so line {number} is not quoted as in a shell")
        });
        return Ok((batch, note));
    }
    let (mut batch, mut problems) = (Batch::default(), Vec::new());
    for (number, line, parsed) in lines {
        match parsed.or_else(|problem| earlier_form(line, problem)) {
            Ok(Txn { compare, then, .. }) => {
                batch.txn.compare.extend(compare);
                batch.txn.then.extend(then);
            }
            Err(problem) => problems.push(format!("line {number}: {problem}")),
        }
    }
    if problems.is_empty() { Ok((batch, None)) } else { Err(problems) }
}

/// Parses a line that has a problem today in the syntax of earlier releases.
fn earlier_form(line: &str, problem: String) -> Result<Txn, String> {
    translate(line).map(|batch| batch.txn).ok_or(problem)
}

/// Parses a line as a transaction of its own.
fn parse_line(command: &mut clap::Command, line: &str) -> Result<Txn, String> {
    let (line, mut txn) = (line.trim(), Txn::default());
    match line.chars().next() {
        None | Some('#') => {}
        Some('{') => txn.then.push(parse_json(line)?),
        Some(_) => parse_command(command, line, &mut txn)?,
    }
    Ok(txn)
}

/// Parses an operation, or a record as `quorate range --json` prints it, which becomes a put.
fn parse_json(line: &str) -> Result<Op, String> {
    const FIELDS: [&str; 6] = ["key", "value", "lifetime", "version", "created", "modified"];
    let mut object: Map<String, Value> = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let problem = |error: serde_json::Error| error.to_string();
    if !object.contains_key("key") {
        return serde_json::from_value(object.into()).map_err(problem);
    }
    Fields::remove_from(&mut object);
    if let Some(unknown) = object.keys().find(|field| !FIELDS.contains(&field.as_str())) {
        return Err(format!("unknown field {unknown:?}; a record has {}", FIELDS.join(", ")));
    }
    let Record { key, value, lifetime, .. } = serde_json::from_value(object.into()).map_err(problem)?;
    Ok(Op::Put { key, value, lifetime })
}

/// Parses a command and adds it to the transaction.
fn parse_command(command: &mut clap::Command, line: &str, txn: &mut Txn) -> Result<(), String> {
    let words = shlex::split(line).ok_or("a quote is not closed")?;
    // The rest of clap's message is about the usage of the whole command line.
    let first_paragraph = |error: clap::Error| {
        let text = error.to_string();
        let lines = text.lines().take_while(|line| !line.is_empty()).map(str::trim);
        lines.collect::<Vec<_>>().join(" ").trim_start_matches("error: ").to_owned()
    };
    let matches = command.try_get_matches_from_mut(words).map_err(first_paragraph)?;
    let reads_input = |(_, args): (_, &clap::ArgMatches)| matches!(args.try_get_one("stdin"), Ok(Some(true)));
    if matches.subcommand().is_some_and(reads_input) {
        return Err("--stdin cannot be used in a batch; give a value or --file PATH".to_owned());
    }
    let line = Line::from_arg_matches(&matches).map_err(first_paragraph)?;
    line.add_to(txn).map_err(|failure| failure.message)
}

impl Line {
    /// Adds the operation and its condition to the transaction.
    fn add_to(self, txn: &mut Txn) -> Result<(), Failure> {
        match self {
            Line::Change(command) => {
                let (op, version, ()) = command.read()?;
                txn.compare.extend(version.map(|version| Compare::version(op.key().clone(), version)));
                txn.then.push(op);
            }
            Line::Get(key) => txn.then.push(Op::Get { key: key.read()? }),
            Line::Check { key, version } => txn.compare.push(Compare::version(key.read()?, version)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::logic::ids::ShardId;
    use crate::logic::kv::op::{LeaseId, Lifetime};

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
