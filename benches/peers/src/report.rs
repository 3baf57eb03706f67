//! Summarizes the measurements of all rounds in a report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context as _;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::figures::Figures;
use crate::table::Table;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns
    Text,
    /// Markdown tables
    Markdown,
    /// JSON
    Json,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    Quorate,
    /// Quorate through its etcd port.
    QuorateEtcd,
    Etcd,
    Redis,
    /// An earlier binary of Quorate.
    Before,
    BeforeEtcd,
}

pub const SYSTEMS: [System; 6] =
    [System::Quorate, System::QuorateEtcd, System::Etcd, System::Redis, System::Before, System::BeforeEtcd];

/// The rates that are compared, with the names of the ratios in JSON.
const RATIOS: [(&str, System, System); 5] = [
    ("quorate_to_etcd", System::Quorate, System::Etcd),
    ("quorate_etcd_to_etcd", System::QuorateEtcd, System::Etcd),
    ("quorate_to_redis", System::Quorate, System::Redis),
    ("quorate_to_before", System::Quorate, System::Before),
    ("quorate_etcd_to_before_etcd", System::QuorateEtcd, System::BeforeEtcd),
];

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::Quorate => "quorate",
            System::QuorateEtcd => "quorate-etcd",
            System::Etcd => "etcd",
            System::Redis => "redis",
            System::Before => "before",
            System::BeforeEtcd => "before-etcd",
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Put,
    Get,
    Txn,
}

/// The measurement of one case in one round.
#[derive(Debug, Deserialize)]
struct Measurement {
    system: System,
    op: Op,
    /// The duration of the warm-up, in seconds.
    warmup_s: f64,
    /// The CPU time of the load generator, in seconds.
    generator_cpu_s: f64,
    /// The output of the load generator.
    result: Outcome,
}

#[derive(Debug, Deserialize)]
struct Outcome {
    clients: u64,
    connections: u64,
    seconds: f64,
    operations_per_s: f64,
    errors: u64,
    put: Option<Kind>,
    get: Option<Kind>,
    txn: Option<Kind>,
    /// The results for ten equal parts of the measured time.
    tenths: Vec<Part>,
}

#[derive(Debug, Deserialize)]
struct Kind {
    latency_us: BTreeMap<String, u64>,
    longest_pause_us: u64,
}

#[derive(Debug, Deserialize)]
struct Part {
    operations_per_s: f64,
    latency_us: BTreeMap<String, u64>,
}

/// A row of the report, in report order. Redis clients always have their own connections, so the same Redis result
/// appears in every row with the same number of clients.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Case {
    op: Op,
    clients: u64,
    connections: u64,
}

/// The results of all rounds, for one case of one system.
#[derive(Debug, Default)]
struct Rounds {
    rates: Vec<f64>,
    p50_us: Vec<f64>,
    p99_us: Vec<f64>,
    longest_pause_us: Vec<f64>,
    /// The results in the first and in the last tenth of the measured time.
    first: Tenth,
    last: Tenth,
    generator_cores: Vec<f64>,
    errors: u64,
}

#[derive(Debug, Default)]
struct Tenth {
    rates: Vec<f64>,
    p99_us: Vec<f64>,
}

#[derive(Default)]
struct Report {
    facts: Vec<(String, String)>,
    rounds: BTreeMap<(System, Case), Rounds>,
    figures: Figures,
}

/// Renders the report. `facts` is the file that describes the machine, `measurements` the file with the results.
pub fn render(facts: &Path, measurements: &Path, format: Format) -> anyhow::Result<String> {
    let read = |path: &Path| {
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let report = Report::parse(&read(facts)?, &read(measurements)?)?;
    Ok(match format {
        Format::Json => format!("{:#}\n", report.json()),
        Format::Text => report.text(Table::text, ""),
        Format::Markdown => report.text(Table::markdown, "- "),
    })
}

impl Report {
    fn parse(facts: &str, measurements: &str) -> anyhow::Result<Self> {
        let mut report = Self::default();
        let pairs = facts.lines().filter_map(|line| line.split_once(':'));
        report.facts = pairs.map(|(key, value)| (key.trim().into(), value.trim().into())).collect();
        for (number, line) in measurements.lines().enumerate() {
            let context = || format!("measurement {}", number + 1);
            let line: Value = serde_json::from_str(line).with_context(context)?;
            if line.get("figure").is_some() {
                report.figures.add(serde_json::from_value(line).with_context(context)?);
            } else {
                report.add(&serde_json::from_value(line).with_context(context)?)?;
            }
        }
        Ok(report)
    }

    fn add(&mut self, measurement: &Measurement) -> anyhow::Result<()> {
        let Measurement { system, op, result, .. } = measurement;
        let case = Case { op: *op, clients: result.clients, connections: result.connections };
        let rounds = self.rounds.entry((*system, case)).or_default();
        rounds.errors += result.errors;
        rounds.rates.push(result.operations_per_s);
        rounds.generator_cores.push(measurement.generator_cpu_s / (measurement.warmup_s + result.seconds));
        let kind = match op {
            Op::Put => &result.put,
            Op::Get => &result.get,
            Op::Txn => &result.txn,
        };
        // `None` if every operation failed.
        if let Some(kind) = kind {
            rounds.p50_us.push(point(&kind.latency_us, "p50")?);
            rounds.p99_us.push(point(&kind.latency_us, "p99")?);
            rounds.longest_pause_us.push(kind.longest_pause_us as f64);
        }
        for (tenth, part) in
            [(&mut rounds.first, result.tenths.first()), (&mut rounds.last, result.tenths.last())]
        {
            let part = part.context("no tenths")?;
            tenth.rates.push(part.operations_per_s);
            tenth.p99_us.push(point(&part.latency_us, "p99")?);
        }
        Ok(())
    }

    /// Returns the rows: the cases of Quorate and etcd, and the cases that only Redis has.
    fn cases(&self) -> BTreeSet<Case> {
        let of = |wanted: fn(System) -> bool| {
            self.rounds.keys().filter(move |(system, _)| wanted(*system)).map(|&(_, case)| case)
        };
        let mut cases: BTreeSet<Case> = of(|system| system != System::Redis).collect();
        for alone in of(|system| system == System::Redis) {
            if !cases.iter().any(|case| (case.op, case.clients) == (alone.op, alone.clients)) {
                cases.insert(alone);
            }
        }
        cases
    }

    fn find(&self, system: System, case: Case) -> Option<&Rounds> {
        let connections = if system == System::Redis { case.clients } else { case.connections };
        self.rounds.get(&(system, Case { connections, ..case }))
    }

    /// Returns the ratio of the median rates of two systems.
    fn ratio(&self, of: System, to: System, case: Case) -> Option<f64> {
        let rate = |system| Some(median(&self.find(system, case)?.rates)).filter(|&rate| rate > 0.0);
        Some(rate(of)? / rate(to)?)
    }

    fn text(&self, table: impl Fn(&Table) -> String, bullet: &str) -> String {
        let mut text: String =
            self.facts.iter().map(|(key, value)| format!("{bullet}{key}: {value}\n")).collect();
        if !self.figures.is_empty() {
            text += "\nSingle figures: median (minimum–maximum). A ratio above 1 favours Quorate.\n\n";
            text += &table(&self.figures.table());
        }
        if self.rounds.is_empty() {
            return text;
        }
        text += "\nOperations per second: median of the rounds (minimum–maximum). Ratios compare medians. \
                 Redis always has one connection per client.\n\n";
        text += &table(&self.rates());
        text += "\nLatency and longest pause between successes in ms; rate and p99 in the first and the last tenth of \
                 the time; processors used by the load generator. All are medians of the rounds.\n\n";
        text += &table(&self.latencies());
        for (&(system, case), rounds) in self.rounds.iter().filter(|(_, rounds)| rounds.errors > 0) {
            text += &format!(
                "\nErrors: {} in {} {:?} with {} clients over {} connections\n",
                rounds.errors,
                system.name(),
                case.op,
                case.clients,
                case.connections
            );
        }
        text
    }

    fn rates(&self) -> Table {
        let mut table = Table::new(&[
            "op",
            "clients",
            "conns",
            "quorate /s",
            "quorate-etcd /s",
            "etcd /s",
            "redis /s",
            "before /s",
            "before-etcd /s",
            "quorate : etcd",
            "quorate-etcd : etcd",
            "quorate : redis",
            "quorate : before",
            "quorate-etcd : before-etcd",
        ]);
        for case in self.cases() {
            let mut cells = head(case);
            cells.extend(SYSTEMS.map(|system| self.find(system, case).map_or("-".into(), Rounds::rate)));
            cells.extend(RATIOS.map(|(_, of, to)| ratio_cell(self.ratio(of, to, case))));
            table.row(cells);
        }
        table.without_empty_columns()
    }

    fn latencies(&self) -> Table {
        let mut table = Table::new(&[
            "op",
            "clients",
            "conns",
            "system",
            "p50",
            "p99",
            "pause",
            "first /s",
            "last /s",
            "first p99",
            "last p99",
            "generator cores",
            "rounds",
        ]);
        for (&(system, case), rounds) in &self.rounds {
            let ms =
                |us: &[f64]| if us.is_empty() { "-".into() } else { format!("{:.2}", median(us) / 1000.0) };
            let mut cells = head(case);
            cells.push(system.name().into());
            cells.extend([&rounds.p50_us, &rounds.p99_us, &rounds.longest_pause_us].map(|us| ms(us)));
            cells.extend([&rounds.first, &rounds.last].map(|tenth| format!("{:.0}", median(&tenth.rates))));
            cells.extend([&rounds.first, &rounds.last].map(|tenth| ms(&tenth.p99_us)));
            cells.push(format!("{:.2}", median(&rounds.generator_cores)));
            cells.push(rounds.rates.len().to_string());
            table.row(cells);
        }
        table
    }

    fn json(&self) -> Value {
        let facts: serde_json::Map<String, Value> =
            self.facts.iter().map(|(key, value)| (key.clone(), value.clone().into())).collect();
        let cases: Vec<Value> = self.cases().into_iter().map(|case| self.case_json(case)).collect();
        json!({ "facts": facts, "cases": cases, "figures": self.figures.json() })
    }

    fn case_json(&self, case: Case) -> Value {
        let mut json = json!({ "op": case.op, "clients": case.clients, "connections": case.connections });
        for (system, rounds) in SYSTEMS.map(|system| (system, self.find(system, case))) {
            json[system.name()] = rounds.map_or(Value::Null, Rounds::json);
        }
        for (name, of, to) in RATIOS {
            json[name] = self.ratio(of, to, case).into();
        }
        json
    }
}

fn point(latency_us: &BTreeMap<String, u64>, name: &str) -> anyhow::Result<f64> {
    latency_us.get(name).map(|&us| us as f64).with_context(|| format!("no {name}"))
}

pub fn ratio_cell(ratio: Option<f64>) -> String {
    ratio.map_or("-".into(), |ratio| format!("{ratio:.2}"))
}

fn head(case: Case) -> Vec<String> {
    let op = match case.op {
        Op::Put => "put",
        Op::Get => "get",
        Op::Txn => "txn",
    };
    vec![op.into(), case.clients.to_string(), case.connections.to_string()]
}

impl Rounds {
    fn rate(&self) -> String {
        let (min, max) = extremes(&self.rates);
        format!("{:.0} ({min:.0}–{max:.0})", median(&self.rates))
    }

    fn json(&self) -> Value {
        let (min, max) = extremes(&self.rates);
        let latency = |us: &[f64]| (!us.is_empty()).then(|| median(us));
        json!({
            "operations_per_s": { "median": median(&self.rates), "min": min, "max": max, "rounds": self.rates },
            "latency_us": { "p50": latency(&self.p50_us), "p99": latency(&self.p99_us) },
            "longest_pause_us": latency(&self.longest_pause_us),
            "first_tenth": self.first.json(), "last_tenth": self.last.json(),
            "generator_cores": median(&self.generator_cores),
            "errors": self.errors,
        })
    }
}

impl Tenth {
    fn json(&self) -> Value {
        json!({ "operations_per_s": median(&self.rates), "p99_us": median(&self.p99_us) })
    }
}

/// Returns the median; NaN for an empty slice.
pub fn median(numbers: &[f64]) -> f64 {
    let mut sorted = numbers.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => sorted[n / 2],
        n => f64::midpoint(sorted[n / 2 - 1], sorted[n / 2]),
    }
}

pub fn extremes(numbers: &[f64]) -> (f64, f64) {
    numbers.iter().fold((f64::INFINITY, 0.0), |(min, max), &n| (min.min(n), f64::max(max, n)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(system: &str, op: &str, clients: u64, connections: u64, rate: f64) -> String {
        let latency_us = json!({ "p50": 1000, "p90": 2, "p99": 4000, "p99.9": 4, "max": 5 });
        let tenth = |rate: f64| json!({ "operations_per_s": rate, "latency_us": latency_us });
        let latency = json!({ "latency_us": latency_us, "longest_pause_us": 7000 });
        let result = json!({
            "clients": clients, "connections": connections, "seconds": 4.0, "operations_per_s": rate,
            "errors": 0, "first_error": null, op: latency, "tenths": [tenth(rate * 2.0), tenth(rate / 2.0)],
        });
        json!({
            "system": system, "round": 1, "op": op, "warmup_s": 1.0, "generator_cpu_s": 2.5, "result": result,
        })
        .to_string()
    }

    fn report(lines: &[String]) -> Report {
        Report::parse("cpu: some\nkernel: 6.1: x", &lines.join("\n")).expect("a report")
    }

    #[test]
    fn rounds_become_medians_and_extremes() {
        let rates = [300.0, 100.0, 200.0];
        let mut lines: Vec<_> = rates.iter().map(|&rate| line("quorate", "put", 64, 4, rate)).collect();
        lines.push(line("etcd", "put", 64, 4, 50.0));
        let report = report(&lines);
        let case = &report.json()["cases"][0];
        assert_eq!(case["quorate"]["operations_per_s"]["median"], 200.0);
        assert_eq!(case["quorate"]["operations_per_s"]["min"], 100.0);
        assert_eq!(case["quorate"]["operations_per_s"]["max"], 300.0);
        assert_eq!(case["quorate"]["generator_cores"], 0.5);
        assert_eq!(case["quorate"]["last_tenth"]["operations_per_s"], 100.0);
        assert_eq!(case["quorate"]["longest_pause_us"], 7000.0);
        assert_eq!(case["quorate_to_etcd"], 4.0);
        assert_eq!(case["quorate_to_redis"], Value::Null);
        let text = report.text(Table::text, "");
        assert!(text.contains("200 (100–300)  50 (50–50)            4.00"), "{text}");
        assert!(text.starts_with("cpu: some\nkernel: 6.1: x\n"), "{text}");
    }

    #[test]
    fn an_earlier_binary_is_compared_through_the_same_protocol() {
        let rates = [("quorate", 60.0), ("before", 30.0), ("quorate-etcd", 12.0), ("before-etcd", 4.0)];
        let report = report(&rates.map(|(system, rate)| line(system, "put", 1, 1, rate)));
        let text = report.text(Table::markdown, "");
        assert!(text.contains("| quorate : before | quorate-etcd : before-etcd |"), "{text}");
        assert!(text.contains("| 30 (30–30) | 4 (4–4) | 2.00 | 3.00 |"), "{text}");
    }

    #[test]
    fn redis_appears_in_every_row_with_the_same_number_of_clients() {
        let report = report(&[
            line("quorate", "get", 64, 4, 30.0),
            line("quorate", "get", 64, 64, 60.0),
            line("redis", "get", 64, 64, 10.0),
            line("redis", "get", 512, 512, 10.0),
        ]);
        let ratios: Vec<_> = report
            .cases()
            .into_iter()
            .map(|case| report.ratio(System::Quorate, System::Redis, case))
            .collect();
        assert_eq!(ratios, [Some(3.0), Some(6.0), None]);
    }

    #[test]
    fn a_case_without_successes_has_no_latency_and_no_ratio() {
        let failed = line("quorate", "put", 1, 1, 0.0).replace("\"put\":{", "\"none\":{");
        let report = report(&[failed, line("etcd", "put", 1, 1, 5.0)]);
        let case = report.cases().pop_first().expect("a case");
        assert_eq!(report.ratio(System::Quorate, System::Etcd, case), None);
        assert_eq!(report.json()["cases"][0]["quorate"]["latency_us"]["p50"], Value::Null);
    }

    #[test]
    fn an_error_names_the_invalid_line() {
        let error = Report::parse("", "{}").err().expect("an error");
        assert!(error.to_string().contains("measurement 1"), "{error}");
    }
}
