//! The monitor of a simulation: it hashes all events, checks the invariants and records the timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::time::Instant;

use super::coverage::Coverage;
use super::invariants::{self, Invariant, Rule, Step};
use super::journal::{self, Topic};
use super::oracle::Oracle;
use super::run::Broken;
use super::shard_view::{Replica, ShardView};
use super::trace::{Kind, Line, Who, describe, mix};
use super::workload::Call;
use crate::actors::shard::observer::{Observation, ObserverHandle};
use crate::logic::ids::{NodeId, ShardId};

/// How long a cluster is taken to be busy with a fault or a step that has ended.
const AFTERMATH: Duration = Duration::from_secs(1);

/// A violated rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// When it was detected, since the start of the simulation.
    pub at: Duration,
    /// The name of the rule.
    pub rule: String,
    /// What happened.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.3} s: {} violated: {}", self.at.as_secs_f64(), self.rule, self.what)
    }
}

/// What the clients and the faults of a run have done; see [`Outcome`](super::Outcome).
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) calls: u64,
    pub(super) acknowledged: u64,
    pub(super) faults: u64,
}

/// The monitor of a simulation; clones refer to the same one.
#[derive(Clone)]
pub struct Watch(Arc<Mutex<State>>);

struct State {
    start: Instant,
    hash: DefaultHasher,
    steps: u64,
    counts: Counts,
    coverage: Coverage,
    /// The observed state of each shard, with its invariants.
    shards: BTreeMap<ShardId, (ShardView, Vec<Rule>)>,
    /// The number of begins and ends of calls.
    events: u64,
    /// The completed calls, and the invariants about them.
    calls: Vec<Call>,
    invariants: Vec<Rule>,
    /// `None` unless a run has asked for it: the model has no limits, which other scenarios reach.
    oracle: Option<Oracle>,
    checks_replicas: bool,
    /// The faults and the steps of the operator, each with its time.
    incidents: Vec<(String, Range<Duration>)>,
    violations: Vec<Violation>,
    /// `None`: the timeline is not recorded.
    timeline: Option<Vec<Line>>,
}

impl Watch {
    /// Creates a monitor. `timeline`: whether to record the timeline.
    pub fn new(timeline: bool) -> Watch {
        Watch(Arc::new(Mutex::new(State {
            start: Instant::now(),
            hash: DefaultHasher::new(),
            steps: 0,
            counts: Counts::default(),
            coverage: Coverage::default(),
            shards: BTreeMap::new(),
            events: 0,
            calls: Vec::new(),
            invariants: invariants::all(),
            oracle: None,
            checks_replicas: true,
            incidents: Vec::new(),
            violations: Vec::new(),
            timeline: timeline.then(Vec::new),
        })))
    }

    /// Returns the observer for the actors of a node.
    pub fn observer(&self, node: NodeId) -> ObserverHandle {
        let watch = self.clone();
        ObserverHandle::new(move |shard, seen| watch.state().observe(shard, node, &seen))
    }

    /// Keeps a model of each shard from now on. No entry may have been committed yet.
    #[doc(hidden)]
    pub fn start_oracle(&self) {
        self.state().oracle = Some(Oracle::default());
    }

    /// Only records the replicas from now on, because they are about to forget committed entries.
    pub(super) fn stop_checking_replicas(&self) {
        self.state().checks_replicas = false;
    }

    /// Records the time of a fault, or of a step of the operator.
    pub(super) fn happened(&self, name: &str, time: Range<Duration>) {
        self.state().incidents.push((name.to_owned(), time.start..time.end.saturating_add(AFTERMATH)));
    }

    /// Returns the pairs of those that have overlapped, each in alphabetical order.
    pub(super) fn overlaps(&self) -> BTreeSet<(String, String)> {
        let state = self.state();
        let mut overlaps = BTreeSet::new();
        for (one, first) in &state.incidents {
            for (other, second) in &state.incidents {
                if one <= other && first.start < second.end && second.start < first.end {
                    overlaps.insert((one.clone(), other.clone()));
                }
            }
        }
        overlaps
    }

    /// Reads the models.
    pub(super) fn oracle<T>(&self, look: impl FnOnce(&Oracle) -> T) -> T {
        look(self.state().oracle.as_ref().expect("the oracle was started"))
    }

    /// Returns the counts, to read or raise them. The monitor is locked until they are dropped.
    pub(super) fn counts(&self) -> MappedMutexGuard<'_, Counts> {
        MutexGuard::map(self.state(), |state| &mut state.counts)
    }

    /// Returns the coverage of this run, for reading or updating. The monitor stays locked until the guard is dropped.
    pub(super) fn coverage(&self) -> MappedMutexGuard<'_, Coverage> {
        MutexGuard::map(self.state(), |state| &mut state.coverage)
    }

    /// Adds an event to the timeline and the hash.
    pub fn note(&self, who: Who, kind: Kind, text: String) {
        let is_for_users = match kind {
            Kind::Fault | Kind::Heal => true,
            // A node's exit is omitted, because the timeline already shows the fault that caused it.
            Kind::End => !matches!(who, Who::Node(_)),
            _ => false,
        };
        if is_for_users {
            journal::record(Topic::Fault, &text);
        }
        let mut state = self.state();
        (state.start.elapsed(), &text).hash(&mut state.hash);
        state.write(who, kind, || text);
    }

    /// Counts an injected fault, and adds it to the timeline and the hash.
    pub(super) fn fault(&self, who: Who, text: String) {
        self.counts().faults += 1;
        self.note(who, Kind::Fault, text);
    }

    /// Counts the begin or end of a call. Returns the time, and the number of earlier ones.
    pub fn event(&self) -> (Duration, u64) {
        let mut state = self.state();
        state.events += 1;
        (state.start.elapsed(), state.events - 1)
    }

    /// Records and checks a completed call.
    pub fn call(&self, call: Call) {
        let mut state = self.state();
        let reply = match &call.reply {
            Ok(reply) => serde_json::to_string(&reply.result).expect("the result can be serialized"),
            Err(error) => error.to_string(),
        };
        (state.start.elapsed(), &reply).hash(&mut state.hash);
        let kind = if call.reply.is_ok() { Kind::Call } else { Kind::Failed };
        state.write(Who::Client(call.client), kind, || {
            let asked = serde_json::to_string(&call.command).expect("the command can be serialized");
            let took = call.ended - call.begun;
            format!("{asked}: {reply} ({:.0} ms)", took.as_secs_f64() * 1000.0)
        });
        let broken = check_all(&mut state.invariants, |rule| rule.call(&call));
        state.report(broken);
        state.counts.calls += 1;
        state.counts.acknowledged += u64::from(call.reply.is_ok());
        state.calls.push(call);
    }

    /// All completed calls.
    pub fn calls(&self) -> Vec<Call> {
        self.state().calls.clone()
    }

    /// Runs the checks that need the complete history.
    pub fn end(&self) {
        let mut state = self.state();
        let broken = check_all(&mut state.invariants, |rule| rule.end());
        state.report(broken);
    }

    /// Reports a violation that was detected elsewhere.
    pub fn violation(&self, rule: &str, what: String) {
        self.state().report(vec![(rule, what)]);
    }

    /// Reports the result of a check, if it is a violation.
    pub(super) fn check(&self, result: Result<(), Broken>) {
        if let Err((rule, what)) = result {
            self.violation(rule, what);
        }
    }

    /// Records that the process of a node has ended.
    pub fn down(&self, node: NodeId) {
        self.state().shards.values_mut().for_each(|(view, _)| view.note_down(node));
    }

    /// Reads the observed state of a node's replica of shard 1; `None` before its first start.
    pub fn replica<T>(&self, node: NodeId, look: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.replica_of(ShardId(1), node, look)
    }

    /// Reads the observed state of a replica; `None` before its first start.
    pub fn replica_of<T>(&self, shard: ShardId, node: NodeId, look: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.state().shards.get(&shard)?.0.replicas.get(&node).map(look)
    }

    /// All violations, in order.
    pub fn violations(&self) -> Vec<Violation> {
        self.state().violations.clone()
    }

    /// Whether there is any violation.
    pub fn is_violated(&self) -> bool {
        !self.state().violations.is_empty()
    }

    /// A hash of all events. The same seed gives the same hash.
    pub fn hash(&self) -> u64 {
        self.state().hash.finish()
    }

    /// The number of replica steps that were checked.
    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// The number of entries that all shards have committed.
    pub(super) fn committed(&self) -> u64 {
        self.state().shards.values().map(|(view, _)| view.committed.len() as u64).sum()
    }

    /// The time since the start of the simulation.
    pub fn now(&self) -> Duration {
        self.state().start.elapsed()
    }

    /// Removes and returns the timeline.
    pub fn take_timeline(&self) -> Vec<Line> {
        self.state().timeline.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

fn check_all(
    rules: &mut [Rule],
    mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
) -> Vec<Broken> {
    rules.iter_mut().filter_map(|(name, rule)| Some((*name, check(&mut **rule).err()?))).collect()
}

impl State {
    fn write(&mut self, who: Who, kind: Kind, text: impl FnOnce() -> String) {
        if let Some(timeline) = &mut self.timeline {
            timeline.push(Line { at: self.start.elapsed(), who, kind, text: text() });
        }
    }

    fn report(&mut self, broken: Vec<(&str, String)>) {
        for (rule, what) in broken {
            self.write(Who::World, Kind::Violation, || format!("{rule} violated: {what}"));
            self.violations.push(Violation { at: self.start.elapsed(), rule: rule.to_owned(), what });
        }
    }

    fn observe(&mut self, shard: ShardId, node: NodeId, seen: &Observation<'_>) {
        self.steps += 1;
        (self.start.elapsed(), node, shard).hash(&mut self.hash);
        mix(&mut self.hash, seen);
        let new = || (ShardView::default(), invariants::all());
        let (shard_view, rules) = self.shards.entry(shard).or_insert_with(new);
        shard_view.note(node, seen);
        if !self.checks_replicas {
            rules.clear();
        }
        let broken = check_all(rules, |rule| rule.replica(&Step { node, seen, shard_view }));
        if let Observation::Output { output, .. } = seen {
            shard_view.note_committed(&output.committed);
        }
        self.report(broken.into_iter().map(|(rule, what)| (rule, format!("{shard}: {what}"))).collect());
        if self.checks_replicas
            && let Some(Err(broken)) = self.oracle.as_mut().map(|oracle| oracle.observe(shard, node, seen))
        {
            self.report(vec![broken]);
        }
        if self.timeline.is_some()
            && let Some((kind, text)) = describe(seen)
        {
            self.write(Who::Node(node), kind, || format!("{shard}: {text}"));
        }
    }
}
