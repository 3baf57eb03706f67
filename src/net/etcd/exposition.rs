//! The page `/metrics` of the port: those of etcd's metrics that have a counterpart, with its labels and buckets.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::Histogram;
use prometheus::core::Metric;

use super::health_metrics;
use super::metrics::{CODES, MethodMetrics, PortMetrics, request_buckets};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::minor_version;
use crate::logic::health::Health;
use crate::logic::kv::Frozen;
use crate::messages::admin::ShardStatus;
use crate::net::server::router::Router;
use crate::net::traffic::{BUCKETS, FIRST_BUCKET, Traffic};

/// Returns the upper bounds of etcd's buckets for writes to the log: from 1 ms to 8 s.
pub(crate) fn log_write_buckets() -> Vec<f64> {
    (0..14).map(|doublings| 0.001 * f64::from(1 << doublings)).collect()
}

/// What the gateway knows about its member.
pub(crate) struct Member<'a> {
    pub(crate) version: &'a str,
    pub(crate) has_leader: bool,
    pub(crate) health: Health,
    pub(crate) is_learner: bool,
    pub(crate) leader_changes: u64,
    /// `None` if the node has no replica of the port's shard, or that does not answer.
    pub(crate) replica: Option<ShardStatus>,
    /// The store of that replica.
    pub(crate) store: Option<Frozen>,
    /// It has the [buckets of etcd](log_write_buckets) among its own.
    pub(crate) log_writes: &'a Histogram,
    /// 0 if the system does not report it.
    pub(crate) memory_bytes: u64,
    pub(crate) router: &'a Router,
    pub(crate) port: &'a PortMetrics,
}

impl Member<'_> {
    /// Returns the page, in the text format of Prometheus.
    pub(crate) fn metrics(&self) -> String {
        let mut page = Page::default();
        self.server(&mut page);
        self.peers(&mut page);
        self.calls(&mut page);
        self.requests(&mut page);
        page.text + &health_metrics(self.router, &self.health, |_| String::new())
    }

    fn server(&self, page: &mut Page) {
        let catalog = self.router.catalog();
        let me = self.router.me().node;
        let leads = self.replica.as_ref().is_some_and(ShardStatus::is_leader);
        page.gauge("etcd_server_version", "The version of etcd that the port reports, as a label.")
            .sample(&format!("server_version=\"{}\"", self.version), 1);
        page.gauge("etcd_cluster_version", "The same without the patch level, as a label.")
            .sample(&format!("cluster_version=\"{}\"", minor_version(self.version)), 1);
        if self.router.map().is_some() && !catalog.is_awaited {
            page.gauge("etcd_server_id", "The ID of this member, as a label.")
                .sample(&format!("server_id=\"{:x}\"", catalog.member_id(me)), 1);
        }
        page.gauge("etcd_server_has_leader", "1 if this member knows a leader.")
            .one(u8::from(self.has_leader));
        page.gauge("etcd_server_is_leader", "1 if this member leads.").one(u8::from(leads));
        page.gauge("etcd_server_is_learner", "1 if this member is a learner.").one(u8::from(self.is_learner));
        page.counter("etcd_server_proposals_failed_total", "Changes for which the store gave no result.")
            .one(load(&self.port.failed_changes));
        if let Some(replica) = &self.replica {
            page.counter(
                "etcd_server_leader_changes_seen_total",
                "Terms in which this member has known a leader.",
            )
            .one(self.leader_changes);
            page.gauge("etcd_server_proposals_committed_total", "The commit index.").one(replica.commit);
            page.gauge("etcd_server_proposals_pending", "Log entries that are not known to be committed.")
                .one(replica.last.saturating_sub(replica.commit));
            page.gauge("quorate_shard_members", "Replicas of the shard, also those without a vote.")
                .one(replica.members.len() as u64);
            for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
                page.gauge(name, "Bytes of the store that count for its limit.").one(replica.bytes);
            }
            if let Some(limit) = replica.limit {
                page.gauge("etcd_server_quota_backend_bytes", "The limit of the store on this member.")
                    .one(limit.bytes);
            }
        }
        if let Some(store) = &self.store {
            page.gauge("etcd_server_proposals_applied_total", "The index of the last applied entry.")
                .one(store.applied());
            page.counter("etcd_mvcc_put_total", "Puts that the store of this member has executed.")
                .one(store.puts());
        }
        page.histogram("etcd_disk_wal_fsync_duration_seconds", "Time to make a log frame durable.")
            .observations("", &[self.log_writes], &log_write_buckets());
        page.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            "Empty: there is no database file to commit.",
        )
        .observations("", &[], &log_write_buckets());
        // A simulated node reports no memory. Its page must not depend on the real process, or runs would not repeat.
        if self.memory_bytes > 0 {
            page.gauge("process_resident_memory_bytes", "Resident memory of the process.")
                .one(self.memory_bytes);
            if let Some(seconds) = cpu_seconds() {
                page.counter(
                    "process_cpu_seconds_total",
                    "CPU time of the process, in user and system mode.",
                )
                .line("", "", &seconds);
            }
        }
    }

    fn peers(&self, page: &mut Page) {
        let Some(map) = self.router.map() else { return };
        let catalog = self.router.catalog();
        let me = self.router.me().node;
        let others = map.members().map(|(node, _)| node).filter(|node| *node != me);
        let peers: Vec<_> = others
            .filter_map(|node| Some((node, catalog.member_id(node), self.router.traffic(node)?)))
            .collect();
        let label = |name: &str, id: &u64| format!("{name}=\"{id:x}\"");
        page.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to a member.");
        for (_, id, traffic) in &peers {
            page.sample(&label("To", id), load(&traffic.sent_bytes));
        }
        page.counter("etcd_network_peer_received_bytes_total", "Bytes received from a member.");
        for (_, id, traffic) in &peers {
            page.sample(&label("From", id), load(&traffic.received_bytes));
        }
        page.counter(
            "etcd_network_peer_sent_failures_total",
            "Messages for a member that could not be sent.",
        );
        for (node, id, _) in &peers {
            let stats = self.router.outbound(*node).map(|link| link.stats()).unwrap_or_default();
            page.sample(&label("To", id), stats.refused_full + stats.dropped_disconnected);
        }
        page.histogram("etcd_network_peer_round_trip_time_seconds", "Time until a member answers a ping.");
        for (_, id, traffic) in &peers {
            page.round_trips(&label("To", id), traffic);
        }
    }

    fn calls(&self, page: &mut Page) {
        page.counter("etcd_network_client_grpc_received_bytes_total", "Bytes of the requests of clients.")
            .one(load(&self.port.received_bytes));
        page.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of the responses to clients.")
            .one(load(&self.port.sent_bytes));
        // Counters start at 0, because a rate misses the first increment of a series that has just appeared.
        let methods: Vec<(String, &MethodMetrics)> =
            Method::all().map(labels).zip(&self.port.methods).collect();
        page.counter("grpc_server_started_total", "Calls that have begun.");
        for (labels, method) in &methods {
            page.sample(labels, load(&method.started));
        }
        page.counter("grpc_server_handled_total", "Calls that have ended, by their status.");
        for (labels, method) in &methods {
            for (code, count) in CODES.iter().zip(&method.handled) {
                page.sample(&format!("grpc_code=\"{code}\",{labels}"), load(count));
            }
        }
        page.histogram("grpc_server_handling_seconds", "Duration of the calls that have a time limit.");
        for (labels, method) in &methods {
            let durations: Vec<&Histogram> =
                method.success_durations.get().into_iter().chain(method.failure_durations.get()).collect();
            if !durations.is_empty() {
                page.observations(labels, &durations, prometheus::DEFAULT_BUCKETS);
            }
        }
    }

    fn requests(&self, page: &mut Page) {
        page.histogram("etcd_server_request_duration_seconds", "Duration of requests, by their type.");
        let bounds = request_buckets();
        for (method, metrics) in Method::all().zip(&self.port.methods) {
            let Some(kind) = request_type(method) else { continue };
            for (success, durations) in
                [(false, &metrics.failure_durations), (true, &metrics.success_durations)]
            {
                if let Some(durations) = durations.get() {
                    page.observations(
                        &format!("success=\"{success}\",type=\"{kind}\""),
                        &[durations],
                        &bounds,
                    );
                }
            }
        }
    }
}

/// Returns etcd's name for the requests of a method, if etcd times them: ranges, and the requests in its log.
fn request_type(method: Method) -> Option<String> {
    use Method::*;
    let prefix = match method {
        Compact => return Some("Compaction".to_owned()),
        Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Alarm => "",
        Authenticate | AuthEnable | AuthDisable | AuthStatus => "",
        UserAdd | UserGet | UserList | UserDelete | UserChangePassword | UserGrantRole | UserRevokeRole => {
            "Auth"
        }
        RoleAdd | RoleGet | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission => "Auth",
        _ => return None,
    };
    Some(format!("{prefix}{}", method.name()))
}

/// Returns the CPU time of all threads of this process, if the system reports it.
fn cpu_seconds() -> Option<f64> {
    // SAFETY: all zeros is a valid `timespec`, and the call writes only to it.
    let (result, time) = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        (libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time), time)
    };
    (result == 0).then_some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn labels(method: Method) -> String {
    let kind = match method {
        Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
        _ if method.is_stream() => "server_stream",
        _ => "unary",
    };
    let service = method.path().split('/').nth(1).unwrap_or_default();
    format!("grpc_method=\"{}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"", method.name())
}

/// The text so far. No label has a value from a client, so none needs escapes.
#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
    /// The metric to which samples belong.
    name: &'static str,
}

impl Page {
    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Page {
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a string grows");
        self.name = name;
        self
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> &mut Page {
        self.family(name, "gauge", help)
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> &mut Page {
        self.family(name, "counter", help)
    }

    fn histogram(&mut self, name: &'static str, help: &str) -> &mut Page {
        self.family(name, "histogram", help)
    }

    fn line(&mut self, suffix: &str, labels: &str, value: &dyn Display) {
        let (open, close) = if labels.is_empty() { ("", "") } else { ("{", "}") };
        writeln!(self.text, "{}{suffix}{open}{labels}{close} {value}", self.name).expect("a string grows");
    }

    pub(super) fn sample(&mut self, labels: &str, value: u64) {
        self.line("", labels, &value);
    }

    pub(super) fn ratio(&mut self, labels: &str, part: u64, whole: u64) {
        self.line("", labels, &(part as f64 / whole as f64));
    }

    pub(super) fn one(&mut self, value: impl Into<u64>) {
        self.sample("", value.into());
    }

    /// Adds a histogram, given the number of values up to each bound, and the number and the sum of all.
    fn buckets(&mut self, labels: &str, buckets: &[(f64, u64)], count: u64, sum: f64) {
        let comma = if labels.is_empty() { "" } else { "," };
        for (bound, count) in buckets {
            self.line("_bucket", &format!("{labels}{comma}le=\"{bound}\""), count);
        }
        self.line("_bucket", &format!("{labels}{comma}le=\"+Inf\""), &count);
        self.line("_sum", labels, &sum);
        self.line("_count", labels, &count);
    }

    /// Adds the sum of some histograms, with those of their buckets that have these bounds.
    fn observations(&mut self, labels: &str, histograms: &[&Histogram], bounds: &[f64]) {
        let mut buckets: Vec<(f64, u64)> = bounds.iter().map(|bound| (*bound, 0)).collect();
        let mut count = 0;
        let mut sum = 0.0;
        for histogram in histograms {
            let metric = histogram.metric();
            let histogram = metric.get_histogram();
            for bucket in histogram.get_bucket() {
                if let Some((_, total)) = buckets.iter_mut().find(|(bound, _)| *bound == bucket.upper_bound())
                {
                    *total += bucket.cumulative_count();
                }
            }
            count += histogram.get_sample_count();
            sum += histogram.get_sample_sum();
        }
        self.buckets(labels, &buckets, count, sum);
    }

    fn round_trips(&mut self, labels: &str, traffic: &Traffic) {
        let mut buckets = Vec::new();
        let mut count = 0;
        for (doublings, bucket) in traffic.round_trips.iter().enumerate() {
            count += load(bucket);
            buckets.push(((FIRST_BUCKET.as_micros() << doublings) as f64 / 1e6, count));
        }
        self.buckets(labels, &buckets[..BUCKETS], count, load(&traffic.round_trip_nanos) as f64 / 1e9);
    }
}
