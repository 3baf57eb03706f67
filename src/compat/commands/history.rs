//! Translates the lines of histories that `quorate verify` of release c8b55f2 read.
//!
//! ```text
//! {"client":1,"call":10,"return":25,"op":"put","key":"k","value":"v","expect":0,"result":"ok","version":1}
//! ```

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::compat::change::{Change, LineError, Sequence, bytes};
use crate::logic::kv::op::{Command, Op, OpResult, Record, Reply, Txn, Version};
use crate::logic::verify::{Answer, Operation};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(default)]
    client: u64,
    call: u64,
    #[serde(rename = "return")]
    returned: Option<u64>,
    op: String,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    expect: Option<Version>,
    changes: Option<Vec<LineChange>>,
    result: String,
    version: Option<Version>,
    existed: Option<bool>,
    /// The change of a batch that was refused.
    position: Option<usize>,
    results: Option<Vec<LineResult>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LineChange {
    op: String,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    expect: Option<Version>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LineResult {
    version: Option<Version>,
    existed: Option<bool>,
}

/// Translates a line, or returns why it is invalid. `None` if it does not have the old form.
pub(crate) fn translate(text: &str) -> Option<Result<Operation, LineError>> {
    let object: Map<String, Value> = serde_json::from_str(text).ok()?;
    let line = object.contains_key("op").then(|| serde_json::from_value::<Line>(object.into()))?;
    Some(line.map_err(LineError::Json).and_then(Line::operation))
}

impl Line {
    fn operation(self) -> Result<Operation, LineError> {
        let Line { client, call, returned, .. } = self;
        let (command, answer) = if self.op == "get" { self.get()? } else { self.write()? };
        let returned = match (returned, &answer) {
            (Some(returned), _) => returned,
            (None, Answer::Unknown | Answer::Failed) => u64::MAX,
            (None, _) => return Err(LineError::Missing("return")),
        };
        Ok(Operation { client, call, returned, command, answer })
    }

    fn get(self) -> Result<(Command, Answer), LineError> {
        let key = bytes(self.key, self.key_hex)?.ok_or(LineError::Missing("key"))?;
        let answer = match (self.result.as_str(), bytes(self.value, self.value_hex)?) {
            ("ok", Some(value)) => {
                let version = self.version.unwrap_or(0);
                ok(OpResult::Record(Some(Record { key: key.clone(), value, version, ..Record::default() })))
            }
            ("no_key", None) => ok(OpResult::Record(None)),
            ("unknown", None) => Answer::Unknown,
            ("failed", None) => Answer::Failed,
            _ => {
                return Err(LineError::Invalid(
                    "a get is ok with a value, or no_key, unknown or failed without one",
                ));
            }
        };
        Ok((Command::Do(Op::Get { key }), answer))
    }

    fn write(self) -> Result<(Command, Answer), LineError> {
        let Line { op, key, key_hex, value, value_hex, expect, version, existed, .. } = self;
        let (changes, results) = match (op == "batch", self.changes) {
            (true, Some(changes)) => (changes, self.results),
            (false, None) => {
                let change = LineChange { op, key, key_hex, value, value_hex, expect };
                (vec![change], Some(vec![LineResult { version, existed }]))
            }
            _ => return Err(LineError::Invalid("a batch, and only a batch, has the field `changes`")),
        };
        let changes = changes.into_iter().map(LineChange::read).collect::<Result<Vec<_>, _>>()?;
        let answer = match self.result.as_str() {
            "ok" => ok(OpResult::Txn { succeeded: true, results: op_results(&changes, results)? }),
            "no_key" => return refusal(changes, self.position, Some(0)),
            "version" => return refusal(changes, self.position, version),
            "maybe" => Answer::OkOrFailed,
            "unknown" => Answer::Unknown,
            "failed" => Answer::Failed,
            other => return Err(LineError::UnknownResult(other.to_owned())),
        };
        Ok((Command::Txn(sequence(changes).txn), answer))
    }
}

impl LineChange {
    fn read(self) -> Result<Change, LineError> {
        let key = bytes(self.key, self.key_hex)?.ok_or(LineError::Missing("key"))?;
        let change = Change::new(&self.op, key, bytes(self.value, self.value_hex)?, self.expect);
        change.ok_or(LineError::Invalid(
            "a change is put or append with a value, or delete or check without one",
        ))
    }
}

fn ok(result: OpResult) -> Answer {
    Answer::Ok(Reply { revision: 0, result })
}

fn sequence(changes: Vec<Change>) -> Sequence {
    let mut sequence = Sequence::default();
    changes.into_iter().for_each(|change| sequence.push(change));
    sequence
}

/// Returns the results of the changes that have an operation.
fn op_results(changes: &[Change], results: Option<Vec<LineResult>>) -> Result<Vec<OpResult>, LineError> {
    let Some(results) = results else { return Ok(Vec::new()) };
    if results.len() != changes.len() {
        return Err(LineError::Invalid("`results` must have an element for each change"));
    }
    let results = changes.iter().zip(results).filter(|(change, _)| change.op.is_some());
    let result = |(_, LineResult { version, existed })| {
        version.map(OpResult::Version).or(existed.map(OpResult::Deleted)).unwrap_or(OpResult::Done)
    };
    Ok(results.map(result).collect())
}

/// Translates refused changes into what they observed. `actual` is the version that refused the change at `position`.
fn refusal(
    mut changes: Vec<Change>,
    position: Option<usize>,
    actual: Option<Version>,
) -> Result<(Command, Answer), LineError> {
    let outcome = |succeeded| ok(OpResult::Txn { succeeded, results: Vec::new() });
    let Some(position) = position.or((changes.len() == 1).then_some(0)) else {
        return Ok((Command::Txn(sequence(changes).txn), outcome(false)));
    };
    let refused = changes.drain(position.min(changes.len())..).next();
    let Some(Change { key, expect: Some(expected), .. }) = refused else {
        return Err(LineError::Invalid("only a change with `expect` can be refused"));
    };
    let mut observed = sequence(changes);
    observed.require(&key, expected, false);
    // Without a version, it is only known that the key existed.
    observed.require(&key, actual.unwrap_or(0), actual.is_some());
    Ok((Command::Txn(Txn { compare: observed.txn.compare, ..Txn::default() }), outcome(true)))
}
