//! Metrics for Prometheus. They describe this node at the time of the request.

use prometheus::{GaugeVec, IntCounterVec, Opts, Registry, TextEncoder};

use super::{AppState, with_paths};
use crate::logic::access::Principal;
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::Requests;
use crate::logic::ids::{NodeId, ShardId};
use crate::logic::mapreduce::coordinator::JobState;
use crate::messages::admin::{ActorStatus, ArchiveStatus, NodeStatus, ShardStatus};
use crate::messages::mapreduce::JobSummary;
use crate::net::etcd::health_metrics;
use crate::net::server::health::measure_health;
use crate::net::server::router::Router;

/// Returns all metrics in the Prometheus text format.
///
/// # Errors
/// If the node does not respond in time.
pub(super) async fn text(state: &AppState, principal: &Principal) -> Result<String, ClerkError> {
    let status = state.client.status(state.shared.node).await?;
    let tree = state.client.tree(state.shared.node).await?;
    let system = state.shared.router.map().map(|map| map.system_shard());
    let leads = status.shards.iter().any(|shard| Some(shard.shard) == system && shard.is_leader());
    // Only one node reports the jobs, so that they are not counted several times.
    let jobs = if leads { state.client.jobs().await.unwrap_or_default() } else { Vec::new() };
    let metrics = Metrics(Registry::new());
    for histogram in [&state.shared.timings.reads, &state.shared.timings.writes] {
        metrics.0.register(Box::new(histogram.clone())).expect("each has its own name and labels");
    }
    for counter in [&state.shared.timings.failed_reads, &state.shared.timings.failed_writes] {
        metrics.0.register(Box::new(counter.clone())).expect("each has its own labels");
    }
    for collector in state.shared.etcd_metrics.collectors() {
        metrics.0.register(collector).expect("each has its own name");
    }
    node(&metrics, &status, state);
    shards(&metrics, &status.shards);
    archives(&metrics, &status.shards);
    links(&metrics, &state.shared.router);
    clients(&metrics, state, principal);
    actors(&metrics, &tree);
    tasks(&metrics, &jobs);
    let families = [metrics.0.gather(), state.shared.timings.own_log_writes()].concat();
    let router = &state.shared.router;
    let health =
        health_metrics(router, &measure_health(router, None).await, |shard| format!("shard=\"{}\"", shard.0));
    Ok(TextEncoder::new().encode_to_string(&families).expect("metrics are text") + &health)
}

/// The metrics of one response.
struct Metrics(Registry);

/// The label values and the value of a sample.
type Value<T> = (Vec<String>, T);

impl Metrics {
    /// Adds a gauge. Values with the same labels are summed.
    fn gauge(&self, name: &str, help: &str, labels: &[&str], values: impl IntoIterator<Item = Value<f64>>) {
        let gauge = GaugeVec::new(Opts::new(name, help), labels).expect("a correct name");
        values.into_iter().for_each(|(labels, value)| gauge.with_label_values(&labels).add(value));
        self.0.register(Box::new(gauge)).expect("each name is used once");
    }

    fn counter(&self, name: &str, help: &str, labels: &[&str], values: impl IntoIterator<Item = Value<u64>>) {
        let counter = IntCounterVec::new(Opts::new(name, help), labels).expect("a correct name");
        values.into_iter().for_each(|(labels, value)| counter.with_label_values(&labels).inc_by(value));
        self.0.register(Box::new(counter)).expect("each name is used once");
    }

    /// Adds a gauge without labels.
    fn one(&self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, &[], [(Vec::new(), value)]);
    }
}

fn node(metrics: &Metrics, status: &NodeStatus, state: &AppState) {
    let version = (vec![status.version.clone()], 1.0);
    metrics.gauge("quorate_build_info", "The version of quorate.", &["version"], [version]);
    metrics.one(
        "quorate_uptime_seconds",
        "Seconds since the node started.",
        status.uptime_ms as f64 / 1000.0,
    );
    metrics.one("quorate_disk_bytes", "Bytes in the data directory of the node.", status.disk_bytes as f64);
    metrics.one("quorate_memory_bytes", "Bytes of memory that the process uses.", status.memory_bytes as f64);
    let restarts = (Vec::new(), status.restarts);
    metrics.counter("quorate_restarts_total", "Restarts of actors since the node started.", &[], [restarts]);
    let lost = (Vec::new(), state.shared.router.undelivered());
    let help = "Messages that could not be delivered to an actor; senders retry them.";
    metrics.counter("quorate_undelivered_messages_total", help, &[], [lost]);
    let backup_ms = state.shared.router.catalog().last_backup_unix_ms;
    let help = "Unix time of the last verified backup of the cluster.";
    let backup = backup_ms.map(|unix_ms| (Vec::new(), unix_ms as f64 / 1000.0));
    metrics.gauge("quorate_backup_verified_timestamp_seconds", help, &[], backup);
    let expiry = state.client.transport.certificate_expiry().map(|at| (Vec::new(), at as f64));
    let help = "Unix time at which the certificate of the node expires.";
    metrics.gauge("quorate_certificate_expiry_timestamp_seconds", help, &[], expiry);
}

fn shards(metrics: &Metrics, shards: &[ShardStatus]) {
    let label = |shard: &ShardStatus| vec![shard.shard.0.to_string()];
    let gauge = |name: &str, help: &str, value: fn(&ShardStatus) -> u64| {
        metrics.gauge(name, help, &["shard"], shards.iter().map(|shard| (label(shard), value(shard) as f64)));
    };
    // Omit a store that has not reported in time, rather than show it as empty.
    let of_store = |name: &str, help: &str, value: fn(&ShardStatus) -> u64| {
        let known = shards.iter().filter(|shard| shard.knows_store());
        metrics.gauge(name, help, &["shard"], known.map(|shard| (label(shard), value(shard) as f64)));
    };
    let counter = |name: &str, help: &str, value: fn(&ShardStatus) -> u64| {
        metrics.counter(name, help, &["shard"], shards.iter().map(|shard| (label(shard), value(shard))));
    };
    gauge("quorate_shard_leader", "1 if this node is the leader of the shard.", |shard| {
        shard.is_leader().into()
    });
    gauge("quorate_shard_has_leader", "1 if this node knows the leader of the shard.", |shard| {
        shard.leader.is_some().into()
    });
    gauge("quorate_shard_term", "The Raft term.", |shard| shard.term);
    let help = "Log entries that are not committed yet.";
    gauge("quorate_shard_uncommitted_entries", help, |shard| shard.last.saturating_sub(shard.commit));
    let help = "Committed entries that this node has not applied yet.";
    of_store("quorate_shard_unapplied_entries", help, |shard| shard.commit.saturating_sub(shard.applied));
    gauge("quorate_shard_log_bytes", "Bytes of the log.", |shard| shard.log_bytes);
    gauge("quorate_shard_log_limit_bytes", "Maximum bytes of the log.", |shard| shard.max_log_bytes);
    let help = "1 while writes are slowed down because the log approaches its limit.";
    gauge("quorate_shard_writes_slowed", help, |shard| shard.slows_writers.into());
    of_store("quorate_shard_keys", "Keys in the store.", |shard| shard.keys);
    of_store("quorate_shard_store_bytes", "Bytes of keys and values in the store.", |shard| shard.bytes);
    of_store("quorate_shard_leases", "Leases, sessions included.", |shard| shard.leases);
    gauge("quorate_shard_snapshot_index", "Index of the last log entry in the newest snapshot.", |shard| {
        shard.snapshot
    });
    gauge("quorate_shard_members_changing", "1 while replicas are added or removed.", |shard| {
        shard.is_changing.into()
    });
    of_store("quorate_revision", "The revision of the store.", |shard| shard.revision);
    let help = "The oldest revision that can be read or watched; 0 until the shard keeps a history.";
    of_store("quorate_oldest_revision", help, |shard| shard.oldest_revision);
    of_store("quorate_history_bytes", "Bytes of memory for past revisions.", |shard| shard.history_bytes);
    let help =
        "On the leader: how much longer the history keeps its newest large deletion; 0 if it keeps none.";
    gauge("quorate_history_undoable_seconds", help, |shard| {
        shard.kept_deletions.map_or(0, |kept| kept.newest.left_ms / 1000)
    });
    gauge("quorate_watchers", "Watchers that wait for a change at this node.", |shard| shard.watchers);
    let help = "Transactions across shards of which this shard is the home.";
    gauge("quorate_transactions_open", help, |shard| shard.transactions.open);
    let help = "Transactions across shards that have reserved keys of this shard.";
    gauge("quorate_transactions_reserving", help, |shard| shard.transactions.reserving);
    let waits = shards.iter().map(|shard| (label(shard), shard.transactions.oldest_wait_ms as f64 / 1000.0));
    let help = "Age of the oldest open transaction or reservation.";
    metrics.gauge("quorate_transaction_oldest_wait_seconds", help, &["shard"], waits);
    let help = "Attempts of transactions that this home has repeated after a conflict.";
    counter("quorate_transaction_conflicts_total", help, |shard| shard.transactions.conflicts);
    counter("quorate_watch_events_total", "Events sent to watchers.", |shard| shard.watch_events);
    let limits = shards.iter().filter_map(|shard| Some((label(shard), shard.limit?.bytes as f64)));
    let help = "Maximum bytes of keys and values in the store on this node.";
    metrics.gauge("quorate_shard_store_limit_bytes", help, &["shard"], limits);
    let help = "Replicas of the shard, also those without a vote.";
    gauge("quorate_shard_members", help, |shard| shard.members.len() as u64);
    let help = "Committed log entries, which is the commit index.";
    counter("quorate_shard_committed_entries_total", help, |shard| shard.commit);
    let labels = |shard: &ShardStatus, peer: &NodeId| vec![shard.shard.0.to_string(), peer.0.to_string()];
    let behind = shards.iter().flat_map(|shard| {
        let missing = move |has: u64| shard.last.saturating_sub(has) as f64;
        shard.peers.iter().map(move |(peer, has)| (labels(shard, peer), missing(*has)))
    });
    let help = "On the leader: log entries that a follower does not have yet.";
    metrics.gauge("quorate_shard_follower_missing_entries", help, &["shard", "peer"], behind);
    let received = shards.iter().flat_map(|shard| {
        shard.receiving.iter().map(move |(peer, bytes)| (labels(shard, peer), *bytes as f64))
    });
    let help = "On the leader: bytes of a snapshot that a follower has received so far.";
    metrics.gauge("quorate_shard_follower_snapshot_bytes", help, &["shard", "peer"], received);
}

/// Adds the state of the archives according to this node's replica, and the clock to compare their times with.
fn archives(metrics: &Metrics, shards: &[ShardStatus]) {
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let gauge = |name: &str, help: &str, ms: fn(&ArchiveStatus) -> u64| {
        let archives = shards.iter().flat_map(|shard| shard.archives.iter().flatten());
        metrics.gauge(name, help, &["archive"], archives.map(|it| (vec![it.id.clone()], seconds(ms(it)))));
    };
    let help = "Unix time up to which an archive has all changes; 0 before its first base.";
    gauge("quorate_archive_saved_timestamp_seconds", help, |archive| archive.saved_unix_ms.unwrap_or(0));
    let help = "Time between two files of changes of an archive.";
    gauge("quorate_archive_interval_seconds", help, |archive| archive.interval_ms);
    let first_leader = shards.iter().find(|shard| shard.shard == ShardId(1) && shard.is_leader());
    let clock = first_leader.and_then(|leader| Some((Vec::new(), seconds(leader.unix_ms?))));
    let help = "On the leader of shard 1: its Unix time, which dates the archives.";
    metrics.gauge("quorate_clock_timestamp_seconds", help, &[], clock);
}

/// Adds the requests of each user.
fn clients(metrics: &Metrics, state: &AppState, principal: &Principal) {
    const OTHERS: &str = "(others)";
    let clients = &state.shared.context().clients;
    let (users, others) = clients.totals();
    // Only an administrator may learn the names of other users.
    let own = principal.login().map_or("", |login| &login.name);
    let is_shown = |user: &str| user.is_empty() || user == own || state.is_administrator(principal);
    let users = users.iter().map(|(user, requests)| (if is_shown(user) { user } else { OTHERS }, *requests));
    let users: Vec<(&str, Requests)> = users.chain([(OTHERS, others)]).collect();
    let by_kind = |name, help, values: fn(&Requests) -> [u64; 2]| {
        let samples = users.iter().flat_map(|(user, requests)| {
            let labels = ["read", "write"].map(|kind| vec![user.to_string(), kind.to_owned()]);
            labels.into_iter().zip(values(requests))
        });
        metrics.counter(name, help, &["user", "kind"], samples);
    };
    let help = "Requests of a user that this node has answered.";
    by_kind("quorate_user_requests_total", help, |it| [it.reads, it.writes]);
    let help = "Bytes of the keys and values that a user has read and sent.";
    by_kind("quorate_user_bytes_total", help, |it| [it.read_bytes, it.written_bytes]);
    let refusals = users.iter().map(|(user, requests)| (vec![user.to_string()], requests.refusals));
    let help = "Requests of a user that this node has refused.";
    metrics.counter("quorate_user_refusals_total", help, &["user"], refusals);
    let help = "Lines about requests that were left out of the log.";
    metrics.counter("quorate_request_log_omitted_total", help, &[], [(Vec::new(), clients.log.omitted())]);
}

/// Adds the metrics of the links to other nodes.
fn links(metrics: &Metrics, router: &Router) {
    let Some(map) = router.map() else { return };
    let links = map.members().filter_map(|(node, _)| Some((node, router.outbound(node)?)));
    let links: Vec<_> = links.map(|(node, link)| (vec![node.0.to_string()], link)).collect();
    let up = links.iter().map(|(peer, link)| (peer.clone(), f64::from(u8::from(link.is_connected()))));
    metrics.gauge("quorate_link_up", "1 if this node is connected to the peer.", &["peer"], up);
    let waiting = links.iter().map(|(peer, link)| (peer.clone(), link.stats().waiting_bytes as f64));
    metrics.gauge("quorate_link_queue_bytes", "Bytes queued for the peer.", &["peer"], waiting);
}

fn actors(metrics: &Metrics, root: &ActorStatus) {
    let mut restarts = Vec::new();
    let mut connections = Vec::new();
    for (path, actor) in with_paths(root) {
        if let Some(port) = path.strip_suffix("/connections") {
            // Each etcd port has a supervisor with its name, and in it a server for each of its addresses.
            let port = port.split('/').find(|name| name.starts_with("etcd")).or(port.rsplit('/').next());
            let port = port.unwrap_or_default();
            connections.push((vec![port.to_owned()], actor.children.len() as f64));
        }
        if actor.restarts > 0 {
            restarts.push((vec![path], actor.restarts));
        }
    }
    let help = "Restarts of an actor since the node started; actors without restarts are omitted.";
    metrics.counter("quorate_actor_restarts_total", help, &["actor"], restarts);
    let help = "Open incoming connections by port: server (clients and nodes), http, etcd or etcd-NAME.";
    metrics.gauge("quorate_connections", help, &["port"], connections);
}

fn tasks(metrics: &Metrics, jobs: &[JobSummary]) {
    let jobs = jobs.iter().filter(|job| matches!(job.status.state, JobState::Running));
    let maps: Vec<_> = jobs.clone().map(|job| &job.status.map).collect();
    let reduces: Vec<_> = jobs.map(|job| &job.status.reduce).collect();
    let values = [("map", maps), ("reduce", reduces)].into_iter().flat_map(|(phase, statuses)| {
        let running = statuses.iter().map(|it| u64::from(it.running));
        let waiting = statuses.iter().map(|it| u64::from((it.tasks - it.done).saturating_sub(it.running)));
        let value = |state: &str, count: u64| (vec![phase.to_owned(), state.to_owned()], count as f64);
        [value("running", running.sum()), value("waiting", waiting.sum())]
    });
    let help = "Tasks of running MapReduce jobs, reported by the leader of the system shard.";
    metrics.gauge("quorate_mapreduce_tasks", help, &["phase", "state"], values);
}
