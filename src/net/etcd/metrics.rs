//! Counts and times the calls, for Prometheus.

use std::sync::{Arc, OnceLock};

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    exponential_buckets,
};
use tokio::time::Instant;

use crate::logic::etcd::method::Method;
use crate::logic::etcd::status::{Code, Status};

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

    pub(crate) fn watchers(&self, port: &str) -> IntGauge {
        self.watchers.with_label_values(&[port])
    }

    pub(crate) fn of_port(&self, port: &str) -> Arc<PortMetrics> {
        let (open, successes) =
            (self.open.with_label_values(&[port]), Method::all().map(|_| OnceLock::new()));
        Arc::new(PortMetrics {
            all: self.clone(),
            port: port.to_owned(),
            open,
            successes: successes.collect(),
        })
    }
}

/// The metrics of one port.
pub(crate) struct PortMetrics {
    all: EtcdMetrics,
    port: String,
    open: IntGauge,
    /// For each method that has succeeded, so that the common case needs no search by labels.
    successes: Vec<OnceLock<(IntCounter, Option<Histogram>)>>,
}

impl PortMetrics {
    /// Counts a call that was refused before its method had started.
    pub(super) fn refused(&self, status: &Status) {
        self.calls("other", &format!("{:?}", status.code)).inc();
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
        Meter { metrics, method, began: Instant::now(), outcome: None }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let (metrics, name) = (&self.metrics, self.method.name());
        metrics.open.dec();
        match self.outcome {
            None => metrics.calls(name, "Canceled").inc(),
            Some(Err(code)) => metrics.calls(name, &format!("{code:?}")).inc(),
            Some(Ok(())) => {
                let (calls, durations) = metrics.successes[self.method as usize].get_or_init(|| {
                    let durations =
                        || metrics.all.durations.with_label_values(&[metrics.port.as_str(), name]);
                    (metrics.calls(name, "OK"), self.method.has_time_limit().then(durations))
                });
                calls.inc();
                if let Some(durations) = durations {
                    durations.observe(self.began.elapsed().as_secs_f64());
                }
            }
        }
    }
}
