//! Compares the output of a release with today's. New JSON fields and metrics are allowed; all else must be the same.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

/// The remaining time to live decreases while a cluster runs. Those in the recordings are hours apart.
const TTL_TOLERANCE_MS: u64 = 30 * 60 * 1000;

/// Collections whose contents are there only for moments, on some machines or with some seeds.
const TRANSIENT: &[&str] = &["kinds", "missing", "moves", "notes", "receiving"];

/// Fields at the top of etcd's answers that a release did not fill.
const ADDED_TO_ETCD: &[&str] = &["compact_revision", "hash_revision", "dbSizeQuota"];

/// What must be the same in two outputs.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compare {
    /// The lines, or the values of their JSON fields.
    Values,
    /// The JSON of each line, except for Raft's term. etcd's API leaves out fields that are false, 0 or empty, so a
    /// further field is an addition only if [`ADDED_TO_ETCD`] lists it.
    Etcd,
    /// The names and types of JSON fields.
    Types,
    /// The names and types of metrics, and the names of their labels.
    Metrics,
    Nothing,
}

impl Compare {
    /// Describes the difference, if there is one.
    pub fn check(self, old: &[String], new: &str) -> Result<(), String> {
        let (old, new) = (old.iter().map(String::as_str), new.lines());
        match self {
            Self::Values | Self::Etcd if old.len() != new.clone().count() => {
                Err(format!("expected {} lines:\n{}", old.len(), old.collect::<Vec<_>>().join("\n")))
            }
            Self::Values => old.zip(new).try_for_each(|(old, new)| same_line(old, new)),
            Self::Etcd => old.zip(new).try_for_each(|(old, new)| same_answer(old, new)),
            Self::Types => is_subset(&field_types(old)?, &field_types(new)?),
            Self::Metrics => is_subset(&metrics(old), &metrics(new)),
            Self::Nothing => Ok(()),
        }
    }
}

fn is_subset(old: &BTreeSet<String>, new: &BTreeSet<String>) -> Result<(), String> {
    let missing: Vec<_> = old.difference(new).collect();
    if missing.is_empty() { Ok(()) } else { Err(format!("missing: {missing:#?}")) }
}

fn same_line(old: &str, new: &str) -> Result<(), String> {
    match (serde_json::from_str(old), serde_json::from_str(new)) {
        (Ok(old_value), Ok(new)) => {
            same_values(&old_value, &new, "").map_err(|why| format!("{why}, in {old}"))
        }
        _ if old == new => Ok(()),
        _ => Err(format!("{old:?} has become {new:?}")),
    }
}

fn same_answer(old: &str, new: &str) -> Result<(), String> {
    let parse = |line| serde_json::from_str(line).ok().map(without_terms);
    let is_same = parse(old).zip(parse(new)).is_some_and(|(old, mut new): (Value, Value)| {
        if let Some(fields) = new.as_object_mut() {
            fields.retain(|name, _| old.get(name).is_some() || !ADDED_TO_ETCD.contains(&name.as_str()));
        }
        old == new
    });
    if is_same { Ok(()) } else { Err(format!("{old} has become {new}")) }
}

/// A term depends on the number of elections since the start.
fn without_terms(value: Value) -> Value {
    match value {
        Value::Array(elements) => elements.into_iter().map(without_terms).collect(),
        Value::Object(mut fields) => {
            fields.remove("raft_term");
            Value::Object(fields.into_iter().map(|(name, field)| (name, without_terms(field))).collect())
        }
        other => other,
    }
}

/// Checks that `new` has all values of `old`. `path` names them in the error.
pub fn same_values(old: &Value, new: &Value, path: &str) -> Result<(), String> {
    let is_close = || old.as_u64().zip(new.as_u64()).is_some_and(|(a, b)| a.abs_diff(b) < TTL_TOLERANCE_MS);
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            // A record has this field only if it expires, so it is not an addition.
            if new.contains_key("lifetime") && !old.contains_key("lifetime") {
                return Err(format!("{path}.lifetime is no longer forever"));
            }
            old.iter().try_for_each(|(name, old)| match new.get(name) {
                Some(new) => same_values(old, new, &format!("{path}.{name}")),
                None => Err(format!("{path}.{name} is missing")),
            })
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).try_for_each(|(old, new)| same_values(old, new, &format!("{path}[]")))
        }
        _ if old == new || path.ends_with(".lifetime.ttl_ms") && is_close() => Ok(()),
        _ => Err(format!("{path} was {old} and is {new}")),
    }
}

/// Returns the path of each field in these lines of JSON, and each path with its type.
fn field_types<'a>(lines: impl Iterator<Item = &'a str>) -> Result<BTreeSet<String>, String> {
    let mut found = BTreeSet::new();
    for line in lines {
        let value = serde_json::from_str(line).map_err(|error| format!("{line:?} is not JSON: {error}"))?;
        add_types(&value, "", &mut found);
    }
    Ok(found)
}

fn add_types(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    found.insert(path.to_owned());
    let is_transient = TRANSIENT.iter().any(|name| path.ends_with(&format!(".{name}")));
    let kind = match value {
        // An optional value may be present in another run.
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "fraction",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) if is_transient => "array",
        Value::Object(_) if is_transient => "object",
        Value::Array(elements) => {
            elements.iter().for_each(|element| add_types(element, &format!("{path}[]"), found));
            "array"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(name, field)| add_types(field, &format!("{path}.{name}"), found));
            "object"
        }
    };
    found.insert(format!("{path}: {kind}"));
}

/// Returns the type of each metric, and each name of a sample alone and with each name of a label.
fn metrics<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in lines.filter(|line| !line.starts_with("# HELP")) {
        if line.starts_with("# TYPE") {
            found.insert(line.to_owned());
            continue;
        }
        let (name, labels) = line.split_once(['{', ' ']).unwrap_or((line, ""));
        let labels = labels.split('"').step_by(2).filter_map(|label| label.strip_suffix('='));
        found.extend(labels.map(|label| format!("{name}{{{}}}", label.trim_start_matches(','))));
        found.insert(name.to_owned());
    }
    found
}

#[test]
fn additions_are_allowed_and_all_other_changes_are_found() {
    let accepts = |compare: Compare, old: &str, new| compare.check(&[old.to_owned()], new).is_ok();
    let old = r#"{"a":[{"b":1}],"c":null}"#;
    for (new, values, types) in [
        (r#"{"a":[{"b":1,"new":2}],"c":null}"#, true, true),
        (r#"{"a":[{"b":2}],"c":"now present"}"#, false, true),
        (r#"{"a":[{"b":1},{"b":1}],"c":null}"#, false, true),
        (r#"{"a":[{"b":1}],"c":null,"lifetime":{"ttl_ms":1}}"#, false, true),
        (r#"{"a":[{"b":"1"}],"c":null}"#, false, false),
        (r#"{"a":[{"b":1.5}],"c":null}"#, false, false),
        (r#"{"a":[{"renamed":1}],"c":null}"#, false, false),
        (r#"{"a":[],"c":null}"#, false, false),
        (r#"{"a":[{"b":1}]}"#, false, false),
        ("text", false, false),
        ("", false, false),
    ] {
        assert_eq!(
            (accepts(Compare::Values, old, new), accepts(Compare::Types, old, new)),
            (values, types),
            "{new}"
        );
    }
    let ttl = r#"{"lifetime":{"ttl_ms":36000000}}"#;
    assert!(accepts(Compare::Values, ttl, r#"{"lifetime":{"ttl_ms":35990000}}"#));
    assert!(!accepts(Compare::Values, ttl, r#"{"lifetime":{"ttl_ms":32400000}}"#));
    let answer = r#"{"header":{"revision":"5","raft_term":"2"}}"#;
    assert!(accepts(Compare::Etcd, answer, r#"{"header":{"raft_term":"3","revision":"5"}}"#));
    assert!(!accepts(Compare::Etcd, answer, r#"{"header":{"revision":"6","raft_term":"2"}}"#));
    assert!(!accepts(Compare::Etcd, answer, r#"{"header":{"revision":"5"},"succeeded":true}"#));
    assert!(!accepts(Compare::Etcd, answer, ""));
    assert!(accepts(Compare::Etcd, answer, r#"{"header":{"revision":"5"},"hash_revision":"5"}"#));
    assert!(!accepts(Compare::Etcd, r#"{"hash_revision":"4"}"#, r#"{"hash_revision":"5"}"#));
    let metric = r#"m{a="1",b="2"} 3"#;
    assert!(accepts(Compare::Metrics, metric, r#"m{a="4",b="5",new="6"} 7"#));
    assert!(!accepts(Compare::Metrics, metric, r#"m{a="1",renamed="2"} 3"#));
    assert!(!accepts(Compare::Metrics, metric, r#"renamed{a="1",b="2"} 3"#));
    assert!(!accepts(Compare::Metrics, "# TYPE m gauge", "# TYPE m counter"));
}
