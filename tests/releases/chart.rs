//! Compares the values of the Helm chart with those of each release from 0.8.0 on, without Helm.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use common::project_file;
use saphyr_parser::{Event, Parser};
use serde_json::Value;

use crate::compare::same_values;
use crate::recorded::{read_json, report, with_interfaces};

const CHART: &str = "contrib/helm";

/// Reads the next node of YAML, with scalars as strings. Returns `None` at the end of a collection.
fn next_node<'a>(events: &mut impl Iterator<Item = Event<'a>>) -> Option<Value> {
    match events.next()? {
        Event::StreamStart | Event::DocumentStart(..) => next_node(events),
        Event::Scalar(text, ..) => Some(text.into()),
        Event::SequenceStart(..) => Some(std::iter::from_fn(|| next_node(events)).collect()),
        Event::MappingStart(..) => {
            let entry = || Some((next_node(events)?.as_str()?.to_owned(), next_node(events)?));
            Some(std::iter::from_fn(entry).collect())
        }
        Event::SequenceEnd | Event::MappingEnd => None,
        other => panic!("unsupported YAML: {other:?}"),
    }
}

fn defaults(chart: &Path) -> Value {
    let text = fs::read_to_string(chart.join("values.yaml")).expect("it is readable");
    let mut events = Parser::new_from_str(&text).map(|event| event.expect("it is YAML").0);
    next_node(&mut events).expect("the file has values")
}

/// Returns the path of each value in a schema, such as `/tls/secret`, with the schema of that value. A `*` stands for
/// a name that the user chooses, as in `/users/*/admin`.
fn properties<'a>(schema: &'a Value, path: &str) -> Vec<(String, &'a Value)> {
    let mut found = Vec::new();
    let named = schema["properties"].as_object().into_iter().flatten().map(|(name, inner)| (&**name, inner));
    for (name, inner) in named.chain(schema.get("additionalProperties").map(|inner| ("*", inner))) {
        let path = format!("{path}/{name}");
        found.extend(properties(inner, &path));
        found.push((path, inner));
    }
    found
}

/// Returns the path of each value with each of its types and choices.
fn accepted(chart: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (path, schema) in properties(&read_json(&chart.join("values.schema.json")), "") {
        for allowed in ["type", "enum"].iter().filter_map(|keyword| schema.get(keyword)) {
            let choices = allowed.as_array().map_or(std::slice::from_ref(allowed), Vec::as_slice);
            found.extend(choices.iter().map(|choice| format!("{path}: {choice}")));
        }
    }
    found
}

fn check(problems: impl Fn(&Path) -> Vec<String>) {
    for release in with_interfaces() {
        report(&release, &problems(&release.join("helm")));
    }
}

#[test]
fn values_keep_their_defaults() {
    let present = defaults(&project_file(CHART));
    check(|old| same_values(&defaults(old), &present, "").err().into_iter().collect());
}

#[test]
fn the_schema_still_accepts_each_value() {
    let present = accepted(&project_file(CHART));
    check(|old| accepted(old).difference(&present).cloned().collect());
}

/// Helm also accepts a value that no template reads.
#[test]
fn templates_still_read_each_value() {
    let files = fs::read_dir(project_file(CHART).join("templates")).expect("the directory is readable");
    let texts = files.map(|file| fs::read_to_string(file?.path()));
    let templates = texts.collect::<Result<String, _>>().expect("the files are readable");
    let is_read = |path: &str| {
        // Templates write `(.Values.a).b` where `a` may be missing.
        let name = path[1..].replace('/', r"\)?\.");
        let (parent, last) = path[1..].rsplit_once('/').unwrap_or(("", &path[1..]));
        let dig = format!(r#"dig "{last}" \w+ \(\.Values\.{parent} "#);
        let variable = format!(r"(?s:\${parent} :?= [$\w.]*\.Values\.{parent} .*\${parent}\.{last}\b)");
        let pattern = format!(r#"\.Values\.{name}\b|pick \.Values .*"{name}"|{dig}|{variable}"#);
        regex::Regex::new(&pattern).expect("it is valid").is_match(&templates)
    };
    check(|old| {
        let defaults = defaults(old);
        let schema = read_json(&old.join("values.schema.json"));
        let paths = properties(&schema, "").into_iter().map(|(path, _)| path);
        paths.filter(|path| defaults.pointer(path).is_some() && !is_read(path)).collect()
    });
}
