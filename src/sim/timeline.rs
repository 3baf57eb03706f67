//! The timeline of a run, as text or as an HTML page (`html`).

mod html;

use std::fmt::Write;

use super::run::{Outcome, RunPlan};
use super::trace::Line;

pub use html::page;

/// Returns the timeline as text: the command that reproduces the run, one line per event, and a summary.
pub fn text(plan: &RunPlan, outcome: &Outcome) -> String {
    let mut out = format!("{}\n\n", outcome.scenario.command(plan));
    for Line { at, who, kind, text } in &outcome.timeline {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{:>10.3} s  {who:<6} {kind:<10} {text}", at.as_secs_f64());
    }
    let _ = writeln!(out, "\n{}", summary(outcome));
    out
}

/// Summarizes a run: its statistics, or the first violations.
pub fn summary(outcome: &Outcome) -> String {
    if outcome.violations.is_empty() {
        let transactions = match outcome.transactions {
            0 => String::new(),
            count => format!(" {count} transactions over several shards committed,"),
        };
        let Outcome { time, faults, acknowledged, calls, steps, hash, .. } = outcome;
        return format!(
            "No violations in {:.1} s: {faults} faults, {acknowledged} of {calls} calls succeeded,{transactions} \
             {steps} steps checked, trace {hash:016x}.",
            time.as_secs_f64()
        );
    }
    let broken: Vec<String> = outcome.violations.iter().take(5).map(ToString::to_string).collect();
    broken.join("\n")
}
