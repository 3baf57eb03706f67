//! What a node has measured of itself, and what the other nodes report.
//!
//! Each node probes the others once a second. A round trip includes the time for which either process does not run, and
//! the time for which the probe waits behind other data. So long round trips reveal a starved process or a slow link,
//! but also a leader that is merely busy. To tell these apart, a faster node measures whether its own uplink could
//! carry the load. Trying another leader would also tell, but would restart the snapshots that are being sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::back_off::BackOff;
use crate::ids::{NodeId, ShardId, Term};

/// The number of samples of a round trip. The third longest counts, so two outliers have no effect.
const SAMPLES: usize = 9;
const OUTLIERS: usize = 2;

/// One round trip is much longer than another if it is this many times as long, plus the margin.
const FACTOR: u32 = 3;
const MARGIN: Duration = Duration::from_millis(25);

/// How long a report is used. The next one may wait for several seconds behind the load of its sender.
const REPORT_TTL: Duration = Duration::from_secs(30);

/// The load of a node is its peak send rate over this many seconds. A load affects the round trips for up to
/// [`SAMPLES`] seconds after its last byte has left the queue.
const LOAD_SAMPLES: usize = 20;
const SECOND: Duration = Duration::from_secs(1);
/// A load that every uplink is assumed to carry, in bytes per second.
const IDLE_LOAD: u64 = 8 << 10;

/// The bounds on the size of a probe that tests the uplink. The size follows the load to be carried, so that the probe
/// blocks a narrow uplink only briefly.
const MIN_PADDING: u64 = 32 << 10;
const MAX_PADDING: u64 = 256 << 10;
/// The shortest pause between two tests, and the time for which a result is used.
const TEST_INTERVAL: Duration = Duration::from_secs(10);
const TEST_TTL: Duration = Duration::from_secs(60);

/// How long a disk counts as stalled after a write was seen waiting. Such a disk may complete a write now and then.
const STALL_TTL: Duration = Duration::from_secs(10);

/// How long an operator's transfer is reported. The target needs the report when it takes over.
const CHOICE_TTL: Duration = Duration::from_secs(30);

/// What a node tells its peers with each probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    round_trips_ms: BTreeMap<NodeId, u32>,
    load_bytes_per_s: u64,
    /// The measured uplink rate; 0 without a recent test. `None` from version 0.6.0, which never tests its uplink.
    uplink_bytes_per_s: Option<u64>,
    pub(super) uptime_ms: Option<u64>,
    has_stalled_disk: bool,
    is_recovering: bool,
    is_stopping: bool,
    /// The transfers that operators have requested, by shard: the term in which each began, and its target.
    choices: BTreeMap<ShardId, (Term, NodeId)>,
    /// Makes the probe a test of the uplink.
    #[serde(skip_serializing_if = "Bytes::is_empty")]
    pub(super) padding: Bytes,
}

/// The last test of this node's uplink.
#[derive(Clone, Copy, Debug)]
struct UplinkTest {
    to: NodeId,
    bytes: u64,
    sent_at: Duration,
}

/// What one node knows about all nodes. The replicas of the node share it. All times count from its start.
#[derive(Debug)]
pub struct Measurements {
    pub(super) me: NodeId,
    pub(super) back_off: BackOff,
    is_stopping: bool,
    /// When a replica last found the disk stalled. An idle replica cannot tell.
    stalled_at: Option<Duration>,
    samples: BTreeMap<NodeId, VecDeque<Duration>>,
    /// The bytes that this node has sent in each of the last seconds.
    loads: VecDeque<u64>,
    /// The total number of bytes that this node has sent, and when they were counted.
    sent: (u64, Duration),
    /// The node to which the next probe tests the uplink, and the size of that probe.
    wanted_test: Option<(NodeId, u64)>,
    test: Option<UplinkTest>,
    /// The last result of a test in bytes a second, and its time.
    uplink: Option<(u64, Duration)>,
    choices: BTreeMap<ShardId, (Term, NodeId, Duration)>,
    /// The last report of each node, including this node, and when it arrived.
    reports: BTreeMap<NodeId, (Report, Duration)>,
}

pub(super) fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

pub(super) fn is_much_longer(round_trip: Duration, other: Duration) -> bool {
    round_trip > other * FACTOR + MARGIN
}

/// Probes and reports.
impl Measurements {
    /// Begins without measurements.
    pub fn new(me: NodeId) -> Self {
        Measurements {
            me,
            back_off: BackOff::default(),
            is_stopping: false,
            stalled_at: None,
            samples: BTreeMap::new(),
            loads: VecDeque::new(),
            sent: (0, Duration::ZERO),
            wanted_test: None,
            test: None,
            uplink: None,
            choices: BTreeMap::new(),
            reports: BTreeMap::new(),
        }
    }

    /// Returns the reports for the next probes to the `connected` nodes. Call it once a second, with the number of
    /// bytes that this node has sent since its start. The probes count as sent at `sent_at`.
    pub fn probes(
        &mut self,
        connected: &[NodeId],
        sent_bytes: u64,
        sent_at: Duration,
    ) -> Vec<(NodeId, Report)> {
        // A busy link can delay answers indefinitely, so a link counts as lost only when its connection ends.
        self.samples.retain(|node, _| connected.contains(node));
        self.reports.retain(|_, (_, at)| sent_at < *at + REPORT_TTL);
        self.choices.retain(|_, (.., at)| sent_at < *at + CHOICE_TTL);
        self.uplink.take_if(|(_, at)| sent_at >= *at + TEST_TTL);
        self.stalled_at.take_if(|at| sent_at >= *at + STALL_TTL);
        self.count_load(sent_bytes, sent_at);
        let report = self.report(sent_at);
        self.reports.insert(self.me, (report.clone(), sent_at));
        let test = self.wanted_test.take().map(|(to, bytes)| UplinkTest { to, bytes, sent_at });
        self.test = test.or(self.test);
        let padded = |node: NodeId| {
            let bytes = test.filter(|test| test.to == node).map_or(0, |test| test.bytes);
            Report { padding: vec![0; bytes as usize].into(), ..report.clone() }
        };
        connected.iter().map(|node| (*node, padded(*node))).collect()
    }

    fn count_load(&mut self, sent_bytes: u64, now: Duration) {
        let (before, counted_at) = std::mem::replace(&mut self.sent, (sent_bytes, now));
        let seconds = now.saturating_sub(counted_at).max(SECOND).as_secs_f64();
        self.loads.truncate(LOAD_SAMPLES - 1);
        self.loads.push_front((sent_bytes.saturating_sub(before) as f64 / seconds) as u64);
    }

    /// Returns what this node has to tell the others now.
    pub fn report(&self, now: Duration) -> Report {
        let typical = |samples: &VecDeque<Duration>| {
            let mut sorted = Vec::from(samples.clone());
            sorted.sort_unstable();
            millis(sorted[sorted.len().saturating_sub(OUTLIERS + 1)])
        };
        Report {
            round_trips_ms: self.samples.iter().map(|(node, samples)| (*node, typical(samples))).collect(),
            load_bytes_per_s: self.loads.iter().copied().max().unwrap_or(0),
            uplink_bytes_per_s: Some(self.uplink.map_or(0, |(rate, _)| rate)),
            uptime_ms: Some(now.as_millis() as u64),
            has_stalled_disk: self.stalled_at.is_some(),
            is_recovering: self.back_off.is_on(now),
            is_stopping: self.is_stopping,
            choices: self.choices.iter().map(|(shard, (term, to, _))| (*shard, (*term, *to))).collect(),
            padding: Bytes::new(),
        }
    }

    /// Records the answer to a probe.
    pub fn receive_echo(&mut self, from: NodeId, sent_at: Duration, now: Duration) {
        let round_trip = now.saturating_sub(sent_at);
        let samples = self.samples.entry(from).or_default();
        if let Some(test) = self.test.filter(|test| test.to == from && test.sent_at == sent_at)
            && let Some(unloaded) = samples.iter().min()
        {
            let time = round_trip.saturating_sub(*unloaded).max(Duration::from_micros(100));
            self.uplink = Some(((test.bytes as f64 / time.as_secs_f64()) as u64, now));
            return;
        }
        samples.truncate(SAMPLES - 1);
        samples.push_front(round_trip);
    }

    /// Records the report of a peer.
    pub fn receive(&mut self, from: NodeId, report: Report, now: Duration) {
        self.reports.insert(from, (Report { padding: Bytes::new(), ..report }, now));
    }

    /// Notes that this node is about to stop.
    pub fn begin_stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn note_stalled_disk(&mut self, now: Duration) {
        self.stalled_at = Some(now);
        self.back_off.note_symptom(now);
    }

    /// Notes that an operator has asked this node, which leads a shard in `term`, to hand it to another.
    pub(super) fn note_choice(&mut self, shard: ShardId, term: Term, to: NodeId, now: Duration) {
        self.choices.insert(shard, (term, to, now));
    }

    /// Schedules an uplink test, if only its result is missing to show that this node would lead better than `node`.
    pub(super) fn test_uplink_for(&mut self, node: NodeId, round_trip: Duration, now: Duration) {
        let is_due = self.test.is_none_or(|test| now >= test.sent_at + TEST_INTERVAL);
        if !is_due || self.could_carry(self.me, node, round_trip) {
            return;
        }
        // Test against another node if possible. The slow node's late answer would distort the result.
        let others = self.of(self.me).into_iter().flat_map(|own| &own.round_trips_ms);
        let Some((&to, _)) = others.min_by_key(|(other, time_ms)| (**other == node, **time_ms)) else {
            return;
        };
        let bytes = self.load_of(node).clamp(MIN_PADDING, MAX_PADDING);
        self.wanted_test = Some((to, bytes));
    }
}

/// What the measurements say about a node.
impl Measurements {
    fn of(&self, node: NodeId) -> Option<&Report> {
        self.reports.get(&node).map(|(report, _)| report)
    }

    fn load_of(&self, node: NodeId) -> u64 {
        self.of(node).map_or(0, |report| report.load_bytes_per_s)
    }

    fn round_trip(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        Some(Duration::from_millis((*self.of(from)?.round_trips_ms.get(&to)?).into()))
    }

    /// Returns the voters from which a node gets answers, and the node itself.
    pub(super) fn reach(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_reached = |other: &NodeId| *other == node || self.round_trip(node, *other).is_some();
        voters.iter().copied().filter(is_reached).collect()
    }

    /// Returns how long a voter needs to hear from a majority; `None` if that is not known, or if it is alone.
    pub(super) fn to_majority(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Option<Duration> {
        // A starved process sends its probes only while it runs, so only the other direction shows its pauses.
        let between =
            |other: &NodeId| Some(self.round_trip(node, *other)?.max(self.round_trip(*other, node)?));
        let mut times: Vec<Duration> = voters.iter().filter_map(between).collect();
        times.sort_unstable();
        times.get((voters.len() / 2).checked_sub(1)?).copied()
    }

    /// Whether the uplink of `other` could send the load of `node` in much less than `round_trip`, the current round
    /// trip of `node`.
    pub(super) fn could_carry(&self, other: NodeId, node: NodeId, round_trip: Duration) -> bool {
        let load = self.load_of(node);
        let Some(uplink) = self.of(other).and_then(|report| report.uplink_bytes_per_s) else { return true };
        // A saturated uplink takes one second to send one second of load, however long its queue has become.
        let time = round_trip.min(SECOND) / FACTOR;
        load <= IDLE_LOAD || load as f64 <= uplink as f64 * time.as_secs_f64()
    }

    pub(super) fn has_stalled_disk(&self, node: NodeId) -> bool {
        if node == self.me {
            self.stalled_at.is_some()
        } else {
            self.of(node).is_some_and(|report| report.has_stalled_disk)
        }
    }

    pub(super) fn is_recovering(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|report| report.is_recovering)
    }

    /// Whether the process of a node is shutting down.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        if node == self.me {
            self.is_stopping
        } else {
            self.of(node).is_some_and(|report| report.is_stopping)
        }
    }

    /// Whether the process of a node has started after `time`.
    pub(super) fn has_started_since(&self, node: NodeId, time: Duration) -> bool {
        let Some((Report { uptime_ms: Some(uptime_ms), .. }, at)) = self.reports.get(&node) else {
            return false;
        };
        at.saturating_sub(Duration::from_millis(*uptime_ms)) > time
    }

    /// Whether an operator has chosen this node to succeed the leader of `term`.
    pub(super) fn is_chosen(&self, shard: ShardId, term: Term) -> bool {
        self.reports.values().any(|(report, _)| report.choices.get(&shard) == Some(&(term, self.me)))
    }
}
