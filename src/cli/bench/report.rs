//! The result of a measurement, as text and as JSON.

use std::fmt::Write as _;
use std::rc::Rc;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::Workload;
use super::load::{Load, Measured, PARTS, Successes};
use crate::cli::text::counted;
use crate::node::exit::{self, Failure};

/// The result of a measurement, and its parameters.
pub(super) struct Report {
    pub(super) load: Rc<Load>,
    pub(super) measured: Measured,
}

impl Report {
    /// Returns each kind of operation that was measured.
    fn kinds(&self) -> impl Iterator<Item = (&'static str, &Successes)> {
        let write =
            if matches!(self.load.args.workload, Workload::Txn | Workload::Transfer) { "txn" } else { "put" };
        let kinds = [(write, &self.measured.writes), ("get", &self.measured.reads)];
        kinds.into_iter().filter(|(_, successes)| !successes.latencies.is_empty())
    }

    fn operations(&self) -> u64 {
        self.measured.reads.latencies.len() + self.measured.writes.latencies.len()
    }

    fn rate(&self, operations: u64) -> f64 {
        operations as f64 / self.load.args.seconds as f64
    }

    fn part_rate(&self, part: &Histogram<u64>) -> f64 {
        self.rate(part.len()) * PARTS as f64
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let Load { args, conns, keys, value, .. } = &*self.load;
        let mut text = format!(
            "{}, {}; values of {} bytes, {}; {} s\n",
            counted(args.clients, "client"),
            counted(*conns, "connection"),
            value.len(),
            counted(keys.len() as u64, "key"),
            args.seconds
        );
        for (kind, Successes { latencies, longest_pause: pause, .. }) in self.kinds() {
            let rate = self.rate(latencies.len());
            let _ = write!(text, "{kind}  {rate:>9.0} /s  latency in ms:");
            for (name, micros) in percentiles(latencies) {
                let _ = write!(text, "  {name} {:.2}", micros as f64 / 1000.0);
            }
            let length = pause.length.as_secs_f64() * 1000.0;
            let from = pause.from.as_secs_f64();
            let _ = writeln!(text, "  longest pause {length:.2} (after {from:.1} s)");
        }
        for (name, part) in [("first", &self.measured.parts[0]), ("last", &self.measured.parts[PARTS - 1])] {
            let rate = self.part_rate(part);
            let p99 = part.value_at_quantile(0.99) as f64 / 1000.0;
            let _ = writeln!(text, "{name} tenth of the run: {rate:.0} /s, p99 {p99:.2} ms");
        }
        let _ = write!(
            text,
            "all  {:>9.0} /s  {} operations, {} errors",
            self.rate(self.operations()),
            self.operations(),
            self.measured.errors
        );
        text
    }

    /// Formats the report as JSON. Latencies are in microseconds.
    pub(super) fn json(&self) -> Value {
        let Load { args, conns, keys, value, .. } = &*self.load;
        let mut report = json!({
            "clients": args.clients, "connections": conns, "keys": keys.len(),
            "value_bytes": value.len(), "seconds": args.seconds as f64,
            "operations": self.operations(), "operations_per_s": self.rate(self.operations()),
            "errors": self.measured.errors, "first_error": self.measured.first_error,
        });
        for (kind, Successes { latencies, longest_pause: pause, .. }) in self.kinds() {
            report[kind] = json!({
                "operations": latencies.len(), "operations_per_s": self.rate(latencies.len()),
                "latency_us": latency(latencies), "longest_pause_us": pause.length.as_micros() as u64,
                "longest_pause_after_s": pause.from.as_secs_f64(),
            });
        }
        let part = |part| json!({ "operations_per_s": self.part_rate(part), "latency_us": latency(part) });
        report["tenths"] = self.measured.parts.iter().map(part).collect();
        report
    }

    /// Returns the exit code.
    ///
    /// # Errors
    /// An operation failed, or none was answered.
    pub(super) fn exit_code(&self) -> Result<u8, Failure> {
        let errors = self.measured.errors;
        let operations = self.operations();
        let text = match &self.measured.first_error {
            Some(first) => {
                format!("{errors} of {} operations failed; the first: {first}", errors + operations)
            }
            None if operations > 0 => return Ok(exit::OK),
            None => {
                let seconds = self.load.args.seconds;
                format!("no operation was answered within {seconds} s; try a larger --seconds")
            }
        };
        Err(Failure::new(if operations == 0 { exit::UNAVAILABLE } else { exit::REFUSED }, text))
    }
}

/// Returns the reported percentiles and the maximum, in microseconds.
fn percentiles(histogram: &Histogram<u64>) -> [(&'static str, u64); 5] {
    [
        ("p50", histogram.value_at_quantile(0.5)),
        ("p90", histogram.value_at_quantile(0.9)),
        ("p99", histogram.value_at_quantile(0.99)),
        ("p99.9", histogram.value_at_quantile(0.999)),
        ("max", histogram.max()),
    ]
}

fn latency(histogram: &Histogram<u64>) -> serde_json::Map<String, Value> {
    percentiles(histogram).into_iter().map(|(name, micros)| (name.into(), micros.into())).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::{Args as _, FromArgMatches};

    use super::*;
    use crate::cli::bench::Args;
    use crate::cli::bench::load::Pause;
    use crate::cli::cluster::Target;

    fn report(errors: u64, latencies: &[u64]) -> Report {
        let mut measured = Measured::new();
        latencies.iter().for_each(|&micros| measured.writes.latencies.saturating_record(micros));
        latencies.iter().for_each(|&micros| measured.parts[PARTS - 1].saturating_record(micros));
        measured.errors = errors;
        measured.first_error = (errors > 0).then(|| "no leader".into());
        let parser = Args::augment_args(clap::Command::new("bench"));
        let matches = parser.get_matches_from(["bench", "put", "--seconds", "2", "--keys", "1"]);
        let args = Args::from_arg_matches(&matches).expect("valid arguments");
        let load = Rc::new(Load::new(Target::default(), args));
        measured.writes.longest_pause =
            Pause { from: Duration::from_millis(500), length: Duration::from_millis(250) };
        Report { load, measured }
    }

    #[test]
    fn rates_are_per_second_and_latencies_in_microseconds() {
        let report = report(0, &[1000, 2000, 3000, 4000]);
        let json = report.json();
        assert_eq!(json["operations_per_s"], 2.0);
        assert_eq!(json["put"]["latency_us"]["p50"], 2000);
        assert!(json.get("get").is_none());
        assert_eq!(json["put"]["longest_pause_us"], 250_000);
        assert_eq!(json["put"]["longest_pause_after_s"], 0.5);
        assert_eq!(json["tenths"][0]["operations_per_s"], 0.0);
        assert_eq!(json["tenths"][9]["operations_per_s"], 20.0);
        assert!(report.text().contains("put          2 /s  latency in ms:  p50 2.00"), "{}", report.text());
        assert_eq!(report.exit_code(), Ok(exit::OK));
    }

    #[test]
    fn failed_operations_set_the_exit_code() {
        assert_eq!(report(1, &[1000]).exit_code().expect_err("one failed").code, exit::REFUSED);
        assert_eq!(report(1, &[]).exit_code().expect_err("all failed").code, exit::UNAVAILABLE);
        assert_eq!(report(0, &[]).exit_code().expect_err("nothing was measured").code, exit::UNAVAILABLE);
    }
}
