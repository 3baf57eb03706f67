//! Request and log latencies, for monitoring.

use prometheus::core::{Collector, Metric};
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts, IntCounter, Opts, exponential_buckets};

use crate::messages::admin::Latencies;
use crate::net::etcd::log_write_buckets;

/// The upper bound of the first bucket, in seconds. Each further one is twice as high.
pub(crate) const FIRST_BUCKET: f64 = 0.0001;

/// The latency histograms of a node, in seconds. Clones share the same counters.
#[derive(Clone)]
pub struct Timings {
    /// Time from the arrival of a read to its response.
    pub reads: Histogram,
    /// Time from the arrival of a write to its response.
    pub writes: Histogram,
    /// Time to make a log frame durable. It also has the buckets that the etcd port shows.
    pub log_writes: Histogram,
    /// The requests that the node could not serve. They are not timed.
    #[doc(hidden)]
    pub failed_reads: IntCounter,
    #[doc(hidden)]
    pub failed_writes: IntCounter,
}

/// Returns the upper bounds of the buckets: from 0.1 ms to 13 s.
fn own_buckets() -> Vec<f64> {
    exponential_buckets(FIRST_BUCKET, 2.0, 18).expect("valid buckets")
}

impl Timings {
    /// Returns the times of the log, without the buckets of the etcd port.
    pub(crate) fn own_log_writes(&self) -> Vec<MetricFamily> {
        let mut families = self.log_writes.collect();
        let bounds = own_buckets();
        for metric in families.iter_mut().flat_map(MetricFamily::mut_metric) {
            let mut histogram = metric.get_histogram().clone();
            let own = histogram.get_bucket().iter().filter(|bucket| bounds.contains(&bucket.upper_bound()));
            histogram.set_bucket(own.cloned().collect());
            metric.set_histogram(histogram);
        }
        families
    }

    /// Returns the numbers of requests in each bucket.
    pub(crate) fn latencies(&self) -> Latencies {
        let counts = |histogram: &Histogram| -> Vec<u64> {
            let metric = histogram.metric();
            let buckets = metric.get_histogram().get_bucket().iter().map(|bucket| bucket.cumulative_count());
            let mut below = 0;
            let sums = buckets.chain([metric.get_histogram().get_sample_count()]);
            sums.map(|sum| sum.saturating_sub(std::mem::replace(&mut below, sum))).collect()
        };
        let failures = self.failed_reads.get() + self.failed_writes.get();
        Latencies { reads: counts(&self.reads), writes: counts(&self.writes), failures }
    }
}

impl Default for Timings {
    fn default() -> Self {
        let histogram = |options: HistogramOpts, buckets| {
            Histogram::with_opts(options.buckets(buckets)).expect("valid names")
        };
        let mut log_buckets = [own_buckets(), log_write_buckets()].concat();
        log_buckets.sort_by(f64::total_cmp);
        let requests = |kind| {
            let help = "Time from the arrival of a request at this node to its response.";
            let options = HistogramOpts::new("quorate_request_duration_seconds", help);
            histogram(options.const_label("kind", kind), own_buckets())
        };
        let failures = |kind| {
            let help = "Requests that found no leader, space or capacity, or have an unknown outcome.";
            let options = Opts::new("quorate_request_failures_total", help);
            IntCounter::with_opts(options.const_label("kind", kind)).expect("valid names")
        };
        let help = "Time to make a log frame durable on disk.";
        Timings {
            reads: requests("read"),
            writes: requests("write"),
            failed_reads: failures("read"),
            failed_writes: failures("write"),
            log_writes: histogram(
                HistogramOpts::new("quorate_log_write_duration_seconds", help),
                log_buckets,
            ),
        }
    }
}
