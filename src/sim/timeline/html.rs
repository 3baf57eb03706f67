//! The timeline as a self-contained HTML page, with a lane for each node and client and a searchable list.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::summary;
use crate::sim::run::{Outcome, RunPlan};
use crate::sim::trace::{Kind, Line, Who};

/// The width of the diagram in its own units. It scales with the window.
const WIDTH: f64 = 1200.0;
/// The start of the time axis, right of the names.
const LEFT: f64 = 70.0;
const LANE: f64 = 26.0;
const BAR: f64 = 14.0;

/// Renders the page.
pub fn page(plan: &RunPlan, outcome: &Outcome) -> String {
    let good = outcome.violations.is_empty();
    let kinds: Vec<String> = outcome.kinds.iter().map(|kind| kind.name()).collect();
    let kinds = if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") };
    format!(
        include_str!("page.html"),
        title = escape(&format!("Seed {}", plan.seed)),
        class = if good { "good" } else { "bad" },
        summary = escape(&summary(outcome)).replace('\n', "<br>"),
        command = escape(&outcome.scenario.command(plan)),
        kinds = escape(&kinds),
        picture = Picture::new(outcome).draw(),
        rows = rows(&outcome.timeline),
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn rows(lines: &[Line]) -> String {
    let mut out = String::new();
    for line in lines {
        let kind = line.kind;
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "<tr class=\"{kind}\"><td>{:.3}</td><td>{}</td><td>{kind}</td><td>{}</td></tr>",
            line.at.as_secs_f64(),
            line.who,
            escape(&line.text)
        );
    }
    out
}

struct Picture<'a> {
    lines: &'a [Line],
    end: f64,
    lanes: Vec<Who>,
    out: String,
}

impl<'a> Picture<'a> {
    fn new(outcome: &'a Outcome) -> Self {
        let who: BTreeSet<Who> = outcome.timeline.iter().map(|line| line.who).collect();
        let lanes = who.into_iter().collect();
        let end = outcome.time.as_secs_f64().max(0.001);
        Picture { lines: &outcome.timeline, end, lanes, out: String::new() }
    }

    fn x(&self, seconds: f64) -> f64 {
        LEFT + (WIDTH - LEFT - 10.0) * seconds / self.end
    }

    fn y(&self, who: Who) -> f64 {
        self.lanes.binary_search(&who).map_or(0.0, |lane| lane as f64 * LANE + 20.0)
    }

    fn draw(mut self) -> String {
        let height = self.lanes.len() as f64 * LANE + 40.0;
        self.axis(height);
        for who in self.lanes.clone() {
            let y = self.y(who) + BAR - 3.0;
            self.write(format_args!("<text x=\"4\" y=\"{y:.1}\">{who}</text>"));
        }
        let lines = self.lines;
        for (number, line) in lines.iter().enumerate() {
            self.event(line, &lines[number + 1..], height);
        }
        format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n{}</svg>", self.out)
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.out, "{text}");
    }

    fn axis(&mut self, height: f64) {
        let step = [1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0, 3600.0];
        let step = step.into_iter().find(|step| self.end / step <= 15.0).unwrap_or(36_000.0);
        let mut at = 0.0;
        while at <= self.end {
            let x = self.x(at);
            let bottom = height - 16.0;
            self.write(format_args!(
                "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"10\" y2=\"{bottom}\"/>"
            ));
            let below = height - 4.0;
            self.write(format_args!("<text class=\"axis\" x=\"{x:.1}\" y=\"{below}\">{at:.0} s</text>"));
            at += step;
        }
    }

    /// Draws an event. The state of a node lasts until its next one, which is among the `later` events.
    fn event(&mut self, line: &Line, later: &[Line], height: f64) {
        let at = line.at.as_secs_f64();
        let who = line.who;
        let x = self.x(at);
        let y = self.y(who);
        let (y, width, height) = match line.kind {
            Kind::Violation => (4.0, 3.0, height - 20.0),
            Kind::Fault | Kind::Heal => (y + 3.0, 8.0, 8.0),
            Kind::Call | Kind::Failed | Kind::Snapshot => (y, 1.5, BAR),
            _ => {
                let next = later.iter().find(|next| next.who == who && is_state(next.kind));
                let end = next.map_or(self.end, |next| next.at.as_secs_f64());
                (y, (self.x(end) - x).max(0.3), BAR)
            }
        };
        let kind = line.kind;
        let text = escape(&line.text);
        self.write(format_args!(
            "<rect class=\"{kind}\" x=\"{x:.2}\" y=\"{y:.1}\" width=\"{width:.2}\" height=\"{height:.1}\">\
             <title>{at:.3} s, {who}: {text}</title></rect>"
        ));
    }
}

fn is_state(kind: Kind) -> bool {
    matches!(kind, Kind::Start | Kind::Follower | Kind::Candidate | Kind::Leader | Kind::End)
}
