//! Parses TOML text into a [`Config`] and reports all problems instead of stopping at the first.
//!
//! `config/reference.toml` is the schema: it has an example of every value. The parser walks the text along that
//! schema. Each value of the right type is then deserialized alone in a copy of the schema, so that errors that only
//! deserialization finds (a number too large for its field, an unknown variant) are reported for every value. The
//! valid values replace the defaults. The result always deserializes, and the rules are checked on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use strsim::levenshtein;
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use super::problems::ConfigProblems;
use super::{ClusterNode, Config, home, rules};
use crate::logic::notation::{parse_endpoint, parse_ms, parse_size};

/// The keys whose values are lists of strings.
const LISTS: [(&str, &str); 6] = [
    ("cluster", "join"),
    ("member", "client_urls"),
    ("listen", "further_addresses"),
    ("http", "hosts"),
    ("etcd", "listen_urls"),
    ("etcd", "metrics_urls"),
];

/// The reference, with an element in each array that shows its type.
pub(super) static SCHEMA: LazyLock<Table> = LazyLock::new(|| {
    let text = include_str!("../../../config/reference.toml");
    let mut schema: Table = text.parse().expect("the reference is TOML");
    for (section, key) in LISTS {
        schema[section][key] = vec![""].into();
    }
    let port: Table = "address = ''\nclient_url = ''\nname = ''".parse().expect("it is TOML");
    schema["etcd"]["ports"] = vec![port].into();
    schema
});

/// The required keys of each element of `cluster.nodes`. All other keys have defaults.
const REQUIRED: [&str; 2] = ["address", "id"];

pub(super) fn parse(text: &str, source: &str) -> Result<Config, ConfigProblems> {
    let mut walk = Walk::new(text, source);
    let (document, errors) = DeTable::parse_recoverable(text);
    if !errors.is_empty() {
        walk.malformed(errors);
        return Err(walk.problems);
    }
    let mut values = defaults();
    for (name, section) in walk.table(document.get_ref(), &SCHEMA, "") {
        if let (Some(Value::Table(values)), Value::Table(section)) = (values.get_mut(&name), section) {
            values.extend(section);
        }
    }
    let mut config: Config = Value::from(values.clone()).try_into().expect("every value was checked alone");
    home::expand(&mut config, &mut walk);
    rules::check(&config, values, &mut walk);
    if walk.problems.problems.is_empty() {
        return Ok(config);
    }
    walk.problems.problems.sort_by_key(|problem| problem.line.unwrap_or(usize::MAX));
    Err(walk.problems)
}

/// Returns the default values of all keys. There are no default nodes; those in the reference are an example.
pub(super) fn defaults() -> Table {
    let mut values = SCHEMA.clone();
    for (section, key) in LISTS.into_iter().chain([("cluster", "nodes"), ("etcd", "ports")]) {
        values[section][key] = Value::Array(Vec::new());
    }
    values
}

/// Returns the path of a key in a table.
fn join(table: &str, key: &str) -> String {
    if table.is_empty() { key.to_owned() } else { format!("{table}.{key}") }
}

/// A text, with what is known about it so far.
pub(super) struct Walk<'t> {
    text: &'t str,
    /// The offset at which each line begins.
    line_starts: Vec<usize>,
    problems: ConfigProblems,
    /// The paths of `problems`.
    faulty: BTreeSet<String>,
    /// The line of every key, for the rules.
    pub lines: BTreeMap<String, usize>,
}

impl<'t> Walk<'t> {
    fn new(text: &'t str, source: &str) -> Self {
        let line_starts = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
        let problems = ConfigProblems::new(source);
        Walk { text, line_starts, problems, faulty: BTreeSet::new(), lines: BTreeMap::new() }
    }

    fn add(&mut self, path: &str, line: Option<usize>, message: impl Into<String>) {
        self.faulty.insert(path.to_owned());
        self.problems.add(path, line, message);
    }

    /// Adds a problem of a key, with its line if the text has the key.
    pub fn report(&mut self, path: &str, message: impl Into<String>) {
        self.add(path, self.lines.get(path).copied(), message);
    }

    /// Whether a problem of this key, or of a table that contains it, was already reported.
    pub fn has_problem(&self, path: &str) -> bool {
        let tables = path.match_indices(['.', '[']).map(|(end, _)| &path[..end]);
        tables.chain([path]).any(|path| self.faulty.contains(path))
    }

    /// Returns the line of a byte offset, counted from 1.
    fn line(&self, offset: usize) -> usize {
        self.line_starts.partition_point(|start| *start <= offset)
    }

    /// Reports errors of syntax, in the order of the text.
    fn malformed(&mut self, mut errors: Vec<toml::de::Error>) {
        let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
        errors.sort_by_key(offset);
        // One line may have very many errors, so each column is counted from the previous one.
        let mut counted = 0;
        let mut column = 1;
        for error in errors {
            let offset = self.text.floor_char_boundary(offset(&error));
            let line = self.line(offset);
            if counted < self.line_starts[line - 1] {
                counted = self.line_starts[line - 1];
                column = 1;
            }
            column += self.text[counted..offset].chars().count();
            counted = offset;
            self.add("", Some(line), format!("column {column}: malformed TOML: {}", error.message()));
        }
    }

    /// Reports the problems of the table at `path` and returns its valid part.
    fn table(&mut self, table: &DeTable<'_>, schema: &Table, path: &str) -> Table {
        let mut good = Table::new();
        for (key, value) in table {
            let name = key.get_ref().as_ref();
            let line = self.line(key.span().start);
            let here = join(path, name);
            self.lines.insert(here.clone(), line);
            let Some(expected) = schema.get(name) else {
                self.report(&here, unknown_key(name, schema, path));
                continue;
            };
            if let Some(value) = self.value(value, expected, &here) {
                good.insert(name.to_string(), value);
            }
        }
        let is_node = path.starts_with("cluster.nodes[");
        for key in REQUIRED.into_iter().filter(|key| is_node && !table.contains_key(*key)) {
            self.add(&join(path, key), self.lines.get(path).copied(), "required, but missing");
        }
        good
    }

    /// Returns the value at `path` if it is valid, and reports its problems otherwise.
    fn value(&mut self, value: &Spanned<DeValue<'_>>, expected: &Value, path: &str) -> Option<Value> {
        let line = self.line(value.span().start);
        match (value.get_ref(), expected) {
            (DeValue::Table(table), Value::Table(schema)) => Some(self.table(table, schema, path).into()),
            (DeValue::Array(elements), Value::Array(schema)) => {
                let element = schema.first().expect("arrays of the schema have one element");
                let good = elements.iter().enumerate().filter_map(|(position, value)| {
                    let here = format!("{path}[{position}]");
                    let line = self.line(value.span().start);
                    self.lines.insert(here.clone(), line);
                    self.value(value, element, &here)
                });
                Some(Value::Array(good.collect()))
            }
            (found, expected) => {
                let value = scalar(path, found, expected).and_then(|value| check_alone(path, value));
                value.map_err(|error| self.add(path, Some(line), error)).ok()
            }
        }
    }
}

/// The unit at the end of a key.
#[derive(Clone, Copy)]
enum Unit {
    Bytes,
    Milliseconds,
    Seconds,
}

impl Unit {
    fn of(path: &str) -> Option<Unit> {
        match path.trim_end_matches("_per_s").rsplit('_').next()? {
            "bytes" => Some(Unit::Bytes),
            "ms" => Some(Unit::Milliseconds),
            "s" => Some(Unit::Seconds),
            _ => None,
        }
    }

    /// Converts a size or a duration to this unit.
    fn parse(self, text: &str) -> Result<Value, String> {
        let number = match self {
            Unit::Bytes => parse_size(text.trim_end_matches("/s"))?,
            Unit::Milliseconds => parse_ms(text)?,
            Unit::Seconds => match parse_ms(text)? {
                ms if ms % 1000 == 0 => ms / 1000,
                _ => return Err(format!("{text:?} is not a whole number of seconds")),
            },
        };
        i64::try_from(number).map(Value::Integer).map_err(|_| format!("{text:?} is out of range"))
    }
}

/// Converts a scalar if it has the expected type.
fn scalar(path: &str, found: &DeValue<'_>, expected: &Value) -> Result<Value, String> {
    if let (DeValue::String(text), Value::Integer(_), Some(unit)) = (found, expected, Unit::of(path)) {
        return unit.parse(text);
    }
    let is_address = path.ends_with(".address") || path.starts_with("cluster.join[");
    match (found, expected) {
        // The rules report an invalid address.
        (DeValue::String(text), Value::String(_)) if is_address => {
            Ok(Value::String(parse_endpoint(text).unwrap_or_else(|_| text.to_string())))
        }
        (DeValue::String(text), Value::String(_)) => Ok(Value::String(text.to_string())),
        (DeValue::Boolean(value), Value::Boolean(_)) => Ok(Value::Boolean(*value)),
        (DeValue::Integer(number), Value::Integer(_)) => i64::from_str_radix(number.as_str(), number.radix())
            .map(Value::Integer)
            .map_err(|_| format!("the number {number} is out of range")),
        (found, expected) => {
            let (article, hint) = match expected {
                Value::String(_) => ("a string", "; put it in quotes"),
                Value::Integer(_) => match Unit::of(path) {
                    Some(Unit::Bytes) => {
                        ("an integer", "; write bytes, or a size in quotes, such as \"1.5GB\"")
                    }
                    Some(_) => {
                        ("an integer", "; write a whole number, or a duration in quotes, such as \"90s\"")
                    }
                    None => ("an integer", "; write a number without quotes or unit"),
                },
                Value::Boolean(_) => ("true or false", ""),
                Value::Array(schema) if schema.iter().all(Value::is_str) => ("an array", "; write [\"...\"]"),
                Value::Array(_) => ("an array of tables", "; write [[...]] with double brackets"),
                Value::Table(_) => ("a table", "; write it as a [section]"),
                Value::Float(_) | Value::Datetime(_) => ("another type", ""),
            };
            Err(format!("expected {article}, found {}{hint}", describe(found)))
        }
    }
}

/// Describes a value in an error message: its type, and the value itself if it is short.
fn describe(found: &DeValue<'_>) -> String {
    let kind = match found {
        DeValue::String(text) if text.len() <= 40 => return format!("the string {text:?}"),
        DeValue::Integer(number) => return format!("the integer {number}"),
        DeValue::Float(number) => return format!("the float {number}"),
        DeValue::Boolean(value) => return format!("the boolean {value}"),
        DeValue::String(_) => "a string",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "an array",
        DeValue::Table(_) => "a table",
    };
    kind.to_string()
}

/// Checks one value by deserializing the schema with this value in it. Arrays of the schema have one element.
fn check_alone(path: &str, value: Value) -> Result<Value, String> {
    // A file can have any number of nodes, so only their own part of the schema is deserialized for them.
    let of_node = path.strip_prefix("cluster.nodes[").and_then(|rest| rest.split_once("]."));
    let (mut schema, path) = match of_node {
        Some((_, key)) => (SCHEMA["cluster"]["nodes"][0].clone(), key),
        None => (Value::Table(SCHEMA.clone()), path),
    };
    let mut slot = &mut schema;
    for step in path.split('.') {
        let (key, element) = step.split_once('[').map_or((step, false), |(key, _)| (key, true));
        slot = slot.get_mut(key).expect("the walk only names keys of the schema");
        if element {
            slot = slot.get_mut(0).expect("arrays of the schema have one element");
        }
    }
    *slot = value.clone();
    let checked = if of_node.is_some() {
        schema.try_into::<ClusterNode>().map(drop)
    } else {
        schema.try_into::<Config>().map(drop)
    };
    checked.map(|()| value).map_err(|error| error.message().to_string())
}

/// Returns the error message for an unknown key.
fn unknown_key(key: &str, siblings: &Table, section: &str) -> String {
    let close = |candidate: &&String| is_close(key, candidate);
    if let Some(best) = siblings.keys().filter(close).min_by_key(|candidate| levenshtein(key, candidate)) {
        return format!("unknown key; did you mean `{best}`?");
    }
    let elsewhere = SCHEMA.iter().find_map(|(name, value)| {
        let keys = value.as_table()?;
        (name != section && keys.contains_key(key)).then(|| format!("{name}.{key}"))
    });
    match elsewhere {
        Some(path) => format!("unknown key; did you mean `{path}`?"),
        None => {
            let known: Vec<&str> = siblings.keys().map(String::as_str).collect();
            format!("unknown key; valid keys are {}", known.join(", "))
        }
    }
}

/// Whether `key` is probably a misspelt `candidate`: a few letters differ, or the unit is missing.
fn is_close(key: &str, candidate: &str) -> bool {
    let lacks_unit = key.len() >= 3 && candidate.starts_with(key);
    lacks_unit || levenshtein(key, candidate) <= 1 + candidate.len() / 4
}
