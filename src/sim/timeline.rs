//! The timeline of a run, as text or as an HTML page (`html`).

mod html;

use std::fmt::Write;

use super::run::{Outcome, RunPlan};

pub use html::page;

/// Returns the timeline as text: the command that reproduces the run, one line per event, and a summary.
pub fn text(plan: &RunPlan, outcome: &Outcome) -> String {
    let mut out = format!("{}\n\n", outcome.scenario.command(plan));
    for line in &outcome.timeline {
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "{:>10.3} s  {:<6} {:<10} {}",
            line.at.as_secs_f64(),
            line.who,
            line.kind,
            line.text
        );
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
        return format!(
            "No violations in {:.1} s: {} faults, {} of {} calls succeeded,{transactions} {} steps checked, trace \
             {:016x}.",
            outcome.time.as_secs_f64(),
            outcome.faults,
            outcome.acknowledged,
            outcome.calls,
            outcome.steps,
            outcome.hash
        );
    }
    let broken: Vec<String> = outcome.violations.iter().take(5).map(ToString::to_string).collect();
    broken.join("\n")
}
