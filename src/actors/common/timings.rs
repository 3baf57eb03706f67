//! Request and log latencies, for monitoring.

use prometheus::core::Metric;
use prometheus::{Histogram, HistogramOpts, exponential_buckets};

use crate::messages::admin::Latencies;

/// The upper bound of the first bucket, in seconds. Each further one is twice as high.
pub(crate) const FIRST_BUCKET: f64 = 0.0001;

/// The latency histograms of a node, in seconds. Clones share the same counters.
#[derive(Clone)]
pub struct Timings {
    /// Time from the arrival of a read to its response.
    pub reads: Histogram,
    /// Time from the arrival of a write to its response.
    pub writes: Histogram,
    /// Time to make a log frame durable.
    pub log_writes: Histogram,
}

impl Timings {
    /// Returns the numbers of requests in each bucket.
    pub(crate) fn latencies(&self) -> Latencies {
        let counts = |histogram: &Histogram| -> Vec<u64> {
            let metric = histogram.metric();
            let buckets = metric.get_histogram().get_bucket().iter().map(|bucket| bucket.cumulative_count());
            let mut below = 0;
            let sums = buckets.chain([metric.get_histogram().get_sample_count()]);
            sums.map(|sum| sum.saturating_sub(std::mem::replace(&mut below, sum))).collect()
        };
        Latencies { reads: counts(&self.reads), writes: counts(&self.writes) }
    }
}

impl Default for Timings {
    fn default() -> Self {
        // From 0.1 ms to 13 s.
        let buckets = exponential_buckets(FIRST_BUCKET, 2.0, 18).expect("valid buckets");
        let histogram = |options: HistogramOpts| {
            Histogram::with_opts(options.buckets(buckets.clone())).expect("valid names")
        };
        let requests = |kind| {
            let help = "Time from the arrival of a request at this node to its response.";
            histogram(HistogramOpts::new("quorate_request_duration_seconds", help).const_label("kind", kind))
        };
        let help = "Time to make a log frame durable on disk.";
        Timings {
            reads: requests("read"),
            writes: requests("write"),
            log_writes: histogram(HistogramOpts::new("quorate_log_write_duration_seconds", help)),
        }
    }
}
