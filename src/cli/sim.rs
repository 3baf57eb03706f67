//! sim: simulates whole clusters in virtual time, from seeds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::output;
use super::progress::Progress;
use super::text::parse_duration;
use crate::node::exit::{self, Failure};
use crate::sim::{Coverage, Faults, Outcome, RunPlan, Scenario, timeline};

/// The number of failing seeds that are listed. Further ones are only counted.
const MAX_LISTED: usize = 20;

/// Simulate clusters with injected faults, and check their guarantees.
///
/// A run executes the real nodes and clients of this program on one thread, in virtual time, with a simulated network
/// and disks. All events follow from the seed: the same seed gives the same run. The exit code is 1 if a run violates a
/// guarantee; the output says how to reproduce it. It is also 1 if 200 or more runs have never reached one of the
/// checks that their scenario counts.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate sim                                     a single run
  quorate sim --seed 7 --timeline | less          show the events of a run
  quorate sim --seed 7 --html run.html            write them to a web page
  quorate sim --seeds 0..1000 --threads 2         a thousand runs
  quorate sim --seeds 0..100 --twice              check that each seed always gives the same run
  quorate sim --seed 7 --nodes 5 --faults all --duration 10m
  quorate sim --seeds 0..200 --nodes 3 --faults power,torn,partition
  quorate sim --seeds 0..200 --scenario rights    change users, roles and logins
  quorate sim --seeds 0..200 --scenario members   change members, lose disks, and recover
  quorate sim --seeds 0..200 --scenario limits    shrink memory and disk, and fill the store
  quorate sim --seeds 0..200 --scenario mixed     let the faults of several scenarios meet

Faults: all (each seed chooses some of them), none, or a list of crash, power, torn, panic, hang, freeze, partition,
one-way, slow-link, loss, duplicate, reorder, reset, slow-disk, full-disk, disk-error, bit-flip, clock-leap,
clock-rate, transfer, wipe, replace.")]
pub(super) struct Args {
    /// Seed of a single run
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "seeds")]
    seed: u64,
    /// Run all seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Option<Range<u64>>,
    /// What to simulate
    #[arg(long, value_name = "NAME", default_value = "store")]
    scenario: Scenario,
    /// Number of nodes; at least six are used if there are several shards. The other scenarios use 3 by default, and
    /// some of their seeds begin with one node
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(2..=15))]
    #[arg(default_value_ifs([("scenario", "rights", "3"), ("scenario", "members", "3"), ("scenario", "limits", "3")]))]
    #[arg(default_value_ifs([("scenario", "machines", "3"), ("scenario", "reshard", "3")]))]
    #[arg(default_value_ifs([("scenario", "remote", "3"), ("scenario", "restores", "3")]))]
    #[arg(default_value_ifs([("scenario", "returns", "3"), ("scenario", "mixed", "3")]))]
    #[arg(default_value_ifs([("scenario", "slowness", "3"), ("scenario", "archive", "3")]))]
    nodes: u64,
    /// Number of shards; several belong to two replica groups [default: 1 to 4, chosen by the seed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    shards: Option<u32>,
    /// Number of clients; with several shards, three further ones make transactions over them
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    clients: u32,
    /// Faults to inject: all, none, or a comma-separated list
    #[arg(long, value_name = "KINDS", default_value = "all")]
    faults: Faults,
    /// How long to inject faults, in virtual time. The scenario rights uses 4s by default, and mixed 10s
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_duration)]
    #[arg(default_value_ifs([("scenario", "rights", "4s"), ("scenario", "mixed", "10s")]))]
    duration: Duration,
    /// Number of runs at a time [default: the number of processors]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=256))]
    threads: Option<u64>,
    /// Run every seed twice, and fail if the two runs differ
    #[arg(long)]
    twice: bool,
    /// Print the events of the run
    #[arg(long, conflicts_with = "seeds")]
    timeline: bool,
    /// Write the events of the run, or of the first failing run, to an HTML file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Print results and errors as JSON
    #[arg(long)]
    pub(super) json: bool,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, Failure> {
    let parts = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    parts.filter(|seeds: &Range<u64>| !seeds.is_empty()).ok_or_else(|| {
        Failure::usage(format!(
            "{text:?} is not a valid range of seeds; write FIRST..END, such as 0..1000 for 0 to 999"
        ))
    })
}

/// The totals of all runs.
#[derive(Default)]
struct Totals {
    runs: u64,
    time: Duration,
    /// The hash of the run, if there is only one.
    hash: Option<u64>,
    steps: u64,
    calls: u64,
    acknowledged: u64,
    transactions: u64,
    faults: u64,
    kinds: BTreeMap<String, u64>,
    /// For each fault or step, the number of runs in which it has overlapped with each other one.
    overlaps: BTreeMap<String, BTreeMap<String, u64>>,
    coverage: Coverage,
    /// The failure of each seed that failed.
    failed: BTreeMap<u64, String>,
}

impl Totals {
    fn add(&mut self, outcome: &Outcome, failure: Option<String>) {
        self.runs += 1;
        self.time += outcome.time;
        self.steps += outcome.steps;
        self.calls += outcome.calls;
        self.acknowledged += outcome.acknowledged;
        self.transactions += outcome.transactions;
        self.faults += outcome.faults;
        self.coverage.add(&outcome.coverage);
        for kind in &outcome.kinds {
            *self.kinds.entry(kind.name()).or_default() += 1;
        }
        for (one, other) in &outcome.overlaps {
            let met = self.overlaps.entry(one.clone()).or_default();
            if one != other {
                *met.entry(other.clone()).or_default() += 1;
                *self.overlaps.entry(other.clone()).or_default().entry(one.clone()).or_default() += 1;
            }
        }
        if let Some(failure) = failure {
            self.failed.insert(outcome.seed, failure);
        }
    }

    /// Says which faults and steps have met, in one line for each.
    fn describe_overlaps(&self) -> String {
        let count = self.overlaps.len();
        let met = self.overlaps.values().map(BTreeMap::len).sum::<usize>() / 2;
        let mut text = format!("{met} of {} pairs of faults and steps have met:", count * (count - 1) / 2);
        for (name, met) in &self.overlaps {
            let others = self.overlaps.keys().filter(|other| *other != name);
            let missed: Vec<&str> = others.filter(|it| !met.contains_key(*it)).map(String::as_str).collect();
            let exceptions =
                if missed.is_empty() { String::new() } else { format!(" but {}", missed.join(", ")) };
            text += &format!("\n  {name}: all{exceptions}");
        }
        text
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let began = Instant::now();
        let (totals, summary) = match &self.seeds {
            None => self.run_one()?,
            Some(seeds) => self.run_many(seeds.clone())?,
        };
        let wall_s = began.elapsed().as_secs_f64();
        output::print(self.json, self.text(&totals, summary, wall_s), &self.value(&totals, wall_s))?;
        let has_passed = totals.failed.is_empty() && totals.coverage.gaps().is_empty();
        Ok(if has_passed { exit::OK } else { exit::REFUSED })
    }

    fn plan(&self, seed: u64, timeline: bool) -> RunPlan {
        let Args { nodes, clients, duration, shards, .. } = *self;
        let faults = self.faults.clone();
        RunPlan { seed, nodes, shards, faults, duration, clients, timeline }
    }

    /// Returns the command that reproduces a run.
    fn command(&self, seed: u64) -> String {
        self.scenario.command(&self.plan(seed, false))
    }

    /// Returns the totals and a summary.
    fn run_one(&self) -> Result<(Totals, String), Failure> {
        let plan = self.plan(self.seed, self.timeline || self.html.is_some());
        let outcome = self.scenario.run(&plan);
        if let Some(file) = &self.html {
            write_page(file, &plan, &outcome)?;
        }
        let mut totals = Totals { hash: Some(outcome.hash), ..Totals::default() };
        totals.add(&outcome, self.failure(&plan, &outcome));
        let summary =
            if self.timeline { timeline::text(&plan, &outcome) } else { timeline::summary(&outcome) };
        Ok((totals, summary.trim_end().to_owned()))
    }

    /// Returns the first violation of the run, or with `--twice` a difference between two runs of its seed.
    fn failure(&self, plan: &RunPlan, outcome: &Outcome) -> Option<String> {
        if let Some(first) = outcome.violations.first() {
            return Some(first.to_string());
        }
        if !self.twice {
            return None;
        }
        let again = self.scenario.run(&RunPlan { timeline: false, ..plan.clone() });
        let same = (again.hash, again.steps, again.time) == (outcome.hash, outcome.steps, outcome.time);
        (!same)
            .then(|| format!("two runs of this seed differ: {:016x} and {:016x}", outcome.hash, again.hash))
    }

    /// Returns the totals and a summary.
    fn run_many(&self, seeds: Range<u64>) -> Result<(Totals, String), Failure> {
        let totals = self.run_all(seeds);
        if let (Some(file), Some(seed)) = (&self.html, totals.failed.keys().next()) {
            let plan = self.plan(*seed, true);
            write_page(file, &plan, &self.scenario.run(&plan))?;
        }
        let Totals { runs, faults, acknowledged, calls, transactions, steps, kinds, failed, .. } = &totals;
        let kinds: Vec<String> = kinds.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        let mut summary = format!(
            "{runs} runs, {} failed\n{faults} faults, {acknowledged} of {calls} calls succeeded, {steps} steps \
             checked\n{transactions} transactions over several shards committed\nruns with each kind of fault: {}",
            failed.len(),
            kinds.join(", ")
        );
        if !totals.overlaps.is_empty() {
            summary += &format!("\n{}", totals.describe_overlaps());
        }
        summary += &totals.coverage.to_string();
        Ok((totals, summary))
    }

    /// Runs all seeds. Each thread runs one at a time.
    fn run_all(&self, seeds: Range<u64>) -> Totals {
        let remaining = Mutex::new(seeds.clone());
        let next_seed = || remaining.lock().next();
        let totals = Mutex::new(Totals::default());
        let progress = Progress::bar("seeds", seeds.end - seeds.start);
        let available = thread::available_parallelism().map_or(1, |count| count.get() as u64);
        let threads = self.threads.unwrap_or(available).min(seeds.end - seeds.start);
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    while let Some(seed) = next_seed() {
                        let plan = self.plan(seed, false);
                        let outcome = self.scenario.run(&plan);
                        let failure = self.failure(&plan, &outcome);
                        let mut totals = totals.lock();
                        if failure.is_some() && totals.failed.len() < MAX_LISTED && !self.json {
                            // Long simulations can take hours, so failures are reported immediately.
                            progress.print(&format!("seed {seed} failed: {} --timeline", self.command(seed)));
                        }
                        totals.add(&outcome, failure);
                        let message = format!("{} runs, {} failed", totals.runs, totals.failed.len());
                        progress.set(totals.runs, message);
                    }
                });
            }
        });
        totals.into_inner()
    }

    fn text(&self, totals: &Totals, summary: String, wall_s: f64) -> String {
        let mut text = summary;
        if !self.timeline {
            let virtual_s = totals.time.as_secs_f64();
            let factor = virtual_s / wall_s.max(1e-9);
            text +=
                &format!("\n{virtual_s:.0} s of virtual time in {wall_s:.1} s, {factor:.0} times real time");
        }
        for (seed, why) in totals.failed.iter().take(MAX_LISTED) {
            let command = self.command(*seed);
            text += &format!("\nseed {seed}: {why}\n  REPRODUCE WITH: {command} --timeline");
        }
        if totals.failed.len() > MAX_LISTED {
            text += &format!("\n... and {} more", totals.failed.len() - MAX_LISTED);
        }
        for check in totals.coverage.gaps() {
            text += &format!("\nno run has reached this check, so it has proved nothing: {check}");
        }
        text
    }

    fn value(&self, totals: &Totals, wall_s: f64) -> Value {
        let failed = totals
            .failed
            .iter()
            .map(|(seed, why)| json!({"seed": seed, "why": why, "command": self.command(*seed)}));
        json!({
            "runs": totals.runs,
            "failed": failed.collect::<Vec<_>>(),
            "faults": totals.faults,
            "calls": totals.calls,
            "acknowledged": totals.acknowledged,
            "transactions": totals.transactions,
            "steps": totals.steps,
            "virtual_s": totals.time.as_secs_f64(),
            "wall_s": wall_s,
            "kinds": totals.kinds,
            "meetings": totals.overlaps,
            "reached": totals.coverage.reached,
            "excused": totals.coverage.excused,
            "hash": totals.hash.map(|hash| format!("{hash:016x}")),
        })
    }
}

fn write_page(file: &Path, plan: &RunPlan, outcome: &Outcome) -> Result<(), Failure> {
    std::fs::write(file, timeline::page(plan, outcome)).map_err(|error| output::unwritable(file, &error))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, ValueEnum};

    use super::*;
    use crate::sim::faults::Fault;

    #[test]
    fn the_help_lists_all_faults() {
        let command = Args::augment_args(clap::Command::new("sim"));
        let help = command.get_after_help().expect("there are examples").to_string();
        let (_, listed) = help.trim_end_matches('.').split_once("a list of ").expect("a list");
        let listed: Vec<&str> = listed.split(',').map(str::trim).collect();
        let all: Vec<String> = Fault::value_variants().iter().map(|fault| fault.name()).collect();
        assert_eq!(listed, all);
    }

    #[test]
    fn a_range_of_seeds_must_not_be_empty() {
        assert_eq!(parse_seeds("0..1000"), Ok(0..1000));
        for bad in ["", "5", "5..5", "9..3", "a..b", "0...3", "-1..3"] {
            assert!(parse_seeds(bad).is_err(), "{bad}");
        }
    }
}
