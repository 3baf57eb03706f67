//! The rate and latency of requests in the last minutes, for the charts of the web page. Only leaders execute
//! requests, so the samples add up all nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::AppState;
use crate::actors::common::timings::FIRST_BUCKET;
use crate::logic::ids::NodeId;
use crate::messages::admin::Latencies;

/// The pause between two samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long samples are kept.
const SPAN: Duration = Duration::from_secs(300);

/// The samples of the last minutes.
#[derive(Default)]
pub(super) struct Traffic {
    /// The time of the last sample, and the counters of the nodes that answered.
    last: Option<(Instant, BTreeMap<NodeId, Latencies>)>,
    /// The end of each period, with its reads, its writes, and its failures per second.
    samples: VecDeque<(Instant, Summary, Summary, f64)>,
}

/// The requests of one kind in one period. Without requests, there are no latencies.
#[derive(Debug, PartialEq, Serialize)]
struct Summary {
    per_second: f64,
    median_ms: Option<f64>,
    p99_ms: Option<f64>,
}

/// Takes samples forever. `current` returns the state of the handlers while the port is open.
pub(super) async fn sample(current: impl Fn() -> Option<Arc<AppState>>) {
    loop {
        if let Some(state) = current() {
            let counters = ask(&state).await;
            state.traffic.lock().add(Instant::now(), counters);
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the counters of the nodes that answer. Older ones do not.
async fn ask(state: &AppState) -> BTreeMap<NodeId, Latencies> {
    let me = state.shared.node;
    let client = &state.client.failing_fast();
    let map = state.shared.router.map();
    let others = map.iter().flat_map(|map| map.members()).map(|(node, _)| node).filter(|node| *node != me);
    let asked =
        join_all(others.map(|node| async move { Some((node, client.latencies(node).await.ok()?)) })).await;
    asked.into_iter().flatten().chain([(me, state.shared.timings.latencies())]).collect()
}

/// Answers `/traffic`.
pub(super) async fn samples(State(state): State<Arc<AppState>>) -> Json<Value> {
    let traffic = state.traffic.lock();
    let samples = traffic.samples.iter().map(|(end, reads, writes, failures)| {
        let age_ms = end.elapsed().as_millis() as u64;
        json!({"age_ms": age_ms, "reads": reads, "writes": writes, "failures": {"per_second": failures}})
    });
    let nodes = traffic.last.as_ref().map_or(0, |(_, counters)| counters.len());
    let members = state.shared.router.map().map(|map| map.members().count());
    Json(json!({
        "span_ms": SPAN.as_millis() as u64, "nodes": nodes, "members": members, "samples": samples.collect::<Value>(),
    }))
}

impl Traffic {
    fn add(&mut self, now: Instant, counters: BTreeMap<NodeId, Latencies>) {
        if let Some((start, before)) = &self.last {
            // A node that did not answer the last time has counted for longer than this period.
            let both = || counters.iter().filter_map(|(node, new)| Some((before.get(node)?, new)));
            let reads = growth(both().map(|(old, new)| (&old.reads[..], &new.reads[..])));
            let writes = growth(both().map(|(old, new)| (&old.writes[..], &new.writes[..])));
            let period = now - *start;
            let failures =
                both().map(|(old, new)| new.failures.checked_sub(old.failures).unwrap_or(new.failures));
            let failures = failures.sum::<u64>() as f64 / period.as_secs_f64();
            self.samples.push_back((
                now,
                Summary::of(&reads, period),
                Summary::of(&writes, period),
                failures,
            ));
        }
        self.samples.retain(|(end, ..)| now - *end <= SPAN);
        self.last = Some((now, counters));
    }
}

/// Adds up by how much the buckets of the nodes have grown, given their old and new counts.
fn growth<'a>(nodes: impl Iterator<Item = (&'a [u64], &'a [u64])>) -> Vec<u64> {
    let mut sums = Vec::new();
    for (old, new) in nodes {
        let has_restarted = old.iter().zip(new).any(|(old, new)| new < old);
        sums.resize(sums.len().max(new.len()), 0);
        for ((sum, old), new) in sums.iter_mut().zip(old).zip(new) {
            *sum += if has_restarted { *new } else { new - old };
        }
    }
    sums
}

impl Summary {
    fn of(buckets: &[u64], period: Duration) -> Summary {
        let total = buckets.iter().sum::<u64>() as f64;
        // Interpolates within a bucket, as Prometheus does.
        let quantile = |share: f64| {
            let mut rank = share * total;
            let mut lower = 0.0;
            let mut upper = FIRST_BUCKET * 1000.0;
            for count in buckets.iter().map(|count| *count as f64) {
                if count > 0.0 && rank <= count {
                    return Some(lower + (upper - lower) * rank / count);
                }
                rank -= count;
                lower = upper;
                upper *= 2.0;
            }
            None
        };
        Summary { per_second: total / period.as_secs_f64(), median_ms: quantile(0.5), p99_ms: quantile(0.99) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_counts_only_the_requests_of_its_period() {
        let (mut traffic, start) = (Traffic::default(), Instant::now());
        let mut add = |second: u64, nodes: &[(u64, [u64; 3])]| {
            let counters =
                |writes: &[u64; 3]| Latencies { reads: vec![0; 3], writes: writes.to_vec(), failures: 0 };
            let nodes = nodes.iter().map(|(node, writes)| (NodeId(*node), counters(writes)));
            traffic.add(start + Duration::from_secs(second), nodes.collect());
            let last = traffic.samples.back().map(|(_, reads, writes, _)| {
                assert_eq!(*reads, Summary { per_second: 0.0, median_ms: None, p99_ms: None });
                (writes.per_second, writes.median_ms.map(|ms| (ms * 1000.0).round()))
            });
            (traffic.samples.len(), last)
        };
        assert_eq!(add(0, &[(1, [100, 0, 0]), (2, [0, 0, 100])]), (0, None));
        assert_eq!(add(2, &[(1, [102, 4, 0]), (2, [0, 0, 102])]), (1, Some((4.0, Some(150.0)))));
        // n1 has restarted, and n2 does not answer.
        assert_eq!(add(4, &[(1, [0, 0, 6])]), (2, Some((3.0, Some(300.0)))));
        assert_eq!(add(6, &[(1, [0, 0, 6]), (2, [0, 0, 900])]), (3, Some((0.0, None))));
        assert_eq!(add(305, &[]).0, 2);
    }
}
