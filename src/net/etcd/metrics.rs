//! Counts and times the calls, for Prometheus.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    exponential_buckets,
};
use tokio::time::Instant;

use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};

/// The names of the status codes of gRPC, by their numbers.
pub(super) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const OK: usize = 0;
const CANCELED: usize = 1;

/// Returns the upper bounds of etcd's buckets for requests: from 1 ms to 8 s.
pub(super) fn request_buckets() -> Vec<f64> {
    exponential_buckets(0.001, 2.0, 14).expect("valid buckets")
}

/// Returns a histogram for the durations of a method. etcd has two metrics for them, with different buckets. This has
/// the buckets of both, so that a call is recorded only once.
fn call_durations() -> Histogram {
    let mut buckets = request_buckets();
    buckets.extend(prometheus::DEFAULT_BUCKETS);
    buckets.sort_by(f64::total_cmp);
    let options = HistogramOpts::new("durations", "The page of the port gives the names.");
    Histogram::with_opts(options.buckets(buckets)).expect("valid options")
}

/// The metrics of all etcd ports of a node. Clones share the same counters.
#[derive(Clone)]
pub(crate) struct EtcdMetrics {
    calls: IntCounterVec,
    durations: HistogramVec,
    open: IntGaugeVec,
    watchers: IntGaugeVec,
}

impl Default for EtcdMetrics {
    fn default() -> Self {
        let gauge = |name, help| IntGaugeVec::new(Opts::new(name, help), &["port"]).expect("valid names");
        let calls =
            Opts::new("quorate_etcd_calls_total", "Calls of etcd's API that have ended, by their status.");
        let help = "Time from the arrival of a call of etcd's API to its success, unless it may wait without a limit.";
        // From 0.1 ms to 13 s.
        let buckets = exponential_buckets(0.0001, 2.0, 18).expect("valid buckets");
        let durations = HistogramOpts::new("quorate_etcd_call_duration_seconds", help).buckets(buckets);
        EtcdMetrics {
            calls: IntCounterVec::new(calls, &["port", "method", "code"]).expect("valid names"),
            durations: HistogramVec::new(durations, &["port", "method"]).expect("valid names"),
            open: gauge("quorate_etcd_open_calls", "Calls of etcd's API in progress, streams included."),
            watchers: gauge("quorate_etcd_watchers", "Watchers of clients of etcd's API."),
        }
    }
}

impl EtcdMetrics {
    pub(crate) fn collectors(&self) -> [Box<dyn Collector>; 4] {
        let EtcdMetrics { calls, durations, open, watchers } = self.clone();
        [Box::new(calls), Box::new(durations), Box::new(open), Box::new(watchers)]
    }

    pub(crate) fn of_port(&self, port: &str) -> Arc<PortMetrics> {
        Arc::new(PortMetrics {
            all: self.clone(),
            port: port.to_owned(),
            open: self.open.with_label_values(&[port]),
            watchers: self.watchers.with_label_values(&[port]),
            methods: Method::all().map(|_| MethodMetrics::default()).collect(),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            failed_changes: AtomicU64::new(0),
        })
    }
}

/// The metrics of one port.
pub(crate) struct PortMetrics {
    all: EtcdMetrics,
    port: String,
    open: IntGauge,
    pub(crate) watchers: IntGauge,
    pub(super) methods: Vec<MethodMetrics>,
    /// The rest is for the port's own page, which has etcd's metrics.
    pub(super) received_bytes: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) failed_changes: AtomicU64,
}

/// The calls of one method, as etcd counts them.
#[derive(Default)]
pub(super) struct MethodMetrics {
    pub(super) started: AtomicU64,
    /// By the number of their status.
    pub(super) handled: [AtomicU64; CODES.len()],
    pub(super) success_durations: OnceLock<Histogram>,
    pub(super) failure_durations: OnceLock<Histogram>,
    /// The node's metrics for the calls that succeed, so that the common case needs no search by labels.
    successes: OnceLock<(IntCounter, Option<Histogram>)>,
}

impl PortMetrics {
    /// Counts a call that was refused before its method had started.
    pub(super) fn refused(&self, path: &str, status: &Status) {
        self.calls("other", CODES[status.code as usize]).inc();
        if let Ok(method) = Method::of_grpc(path).or_else(|_| Method::of_json(path)) {
            let method = &self.methods[method as usize];
            method.started.fetch_add(1, Ordering::Relaxed);
            method.handled[status.code as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a change that has timed out, or has found no leader.
    pub(crate) fn count_failed_change(&self) {
        self.failed_changes.fetch_add(1, Ordering::Relaxed);
    }

    fn calls(&self, method: &str, code: &str) -> IntCounter {
        self.all.calls.with_label_values(&[self.port.as_str(), method, code])
    }
}

/// Measures a call until it is dropped.
pub(super) struct Meter {
    metrics: Arc<PortMetrics>,
    method: Method,
    began: Instant,
    /// `None` if the client has canceled the call.
    pub(super) outcome: Option<Result<(), Code>>,
}

impl Meter {
    pub(super) fn start(metrics: Arc<PortMetrics>, method: Method) -> Meter {
        metrics.open.inc();
        metrics.methods[method as usize].started.fetch_add(1, Ordering::Relaxed);
        Meter { metrics, method, began: Instant::now(), outcome: None }
    }

    pub(super) fn count_sent(&self, bytes: usize) {
        self.metrics.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let metrics = &self.metrics;
        let name = || self.method.name();
        metrics.open.dec();
        let method = &metrics.methods[self.method as usize];
        let seconds = self.began.elapsed().as_secs_f64();
        let code = self.outcome.map_or(CANCELED, |outcome| outcome.err().map_or(OK, |code| code as usize));
        method.handled[code].fetch_add(1, Ordering::Relaxed);
        if self.method.has_time_limit() {
            let durations = if code == OK { &method.success_durations } else { &method.failure_durations };
            durations.get_or_init(call_durations).observe(seconds);
        }
        if code != OK {
            return metrics.calls(name(), CODES[code]).inc();
        }
        let (calls, durations) = method.successes.get_or_init(|| {
            let durations = || metrics.all.durations.with_label_values(&[metrics.port.as_str(), name()]);
            (metrics.calls(name(), CODES[OK]), self.method.has_time_limit().then(durations))
        });
        calls.inc();
        if let Some(durations) = durations {
            durations.observe(seconds);
        }
    }
}
