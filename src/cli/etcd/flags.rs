//! All flags of etcd 3.4 to 3.7, and what becomes of each.

use strsim::levenshtein;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    Honoured,
    /// It tunes a part of etcd that Quorate lacks, or asks for less than Quorate does anyway.
    Ignored,
    /// Unless it is off, what it asks for is missing. Common setups have it on, so that is only a warning.
    Missing(&'static str),
    /// Unless it is off, the member does not start.
    Refused(&'static str),
    /// It finds the members of a new cluster. Like etcd, a member that has data ignores it.
    Discovery,
}

use Treatment::{Discovery, Honoured, Ignored, Missing, Refused};

#[derive(Clone, Copy)]
pub(super) struct Flag {
    /// Without `experimental-`, if it can be left out.
    pub(super) name: &'static str,
    /// Whether it needs no value.
    pub(super) is_switch: bool,
    /// Whether its name may also begin with `experimental-`, as it did in earlier versions of etcd.
    was_experimental: bool,
    pub(super) treatment: Treatment,
}

impl Flag {
    pub(super) const fn value(name: &'static str, treatment: Treatment) -> Flag {
        Flag { name, is_switch: false, was_experimental: false, treatment }
    }

    const fn switch(name: &'static str, treatment: Treatment) -> Flag {
        Flag { is_switch: true, ..Flag::value(name, treatment) }
    }

    const fn once_experimental(self) -> Flag {
        Flag { was_experimental: true, ..self }
    }
}

const NO_V2: Treatment = Missing("Quorate has no v2 API, like etcd 3.6; clients must use the v3 API");
const NO_JWT: Treatment =
    Missing("Quorate signs its own tokens, which are not JWTs; only the option ttl has an effect");
const NO_ROTATION: Treatment = Missing("Quorate does not rotate its log; use logrotate with copytruncate");
const NO_PROXY: Treatment = Refused("Quorate has no proxy mode; give the clients the URLs of the members");

const FLAGS: &[Flag] = &[
    // The member, its limits and its log.
    Flag::switch("help", Honoured),
    Flag::switch("h", Honoured),
    Flag::switch("version", Honoured),
    Flag::value("config-file", Honoured),
    Flag::value("name", Honoured),
    Flag::value("data-dir", Honoured),
    Flag::value("wal-dir", Honoured),
    Flag::value("listen-peer-urls", Honoured),
    Flag::value("listen-client-urls", Honoured),
    Flag::value("listen-client-http-urls", Honoured),
    Flag::value("listen-metrics-urls", Honoured),
    Flag::value("initial-advertise-peer-urls", Honoured),
    Flag::value("advertise-client-urls", Honoured),
    Flag::value("initial-cluster", Honoured),
    Flag::value("initial-cluster-state", Honoured),
    Flag::value("initial-cluster-token", Honoured),
    Flag::value("election-timeout", Honoured),
    Flag::value("quota-backend-bytes", Honoured),
    Flag::value("max-request-bytes", Honoured),
    Flag::value("max-txn-ops", Honoured),
    Flag::value("bcrypt-cost", Honoured),
    Flag::value("auth-token-ttl", Honoured),
    Flag::value("auto-compaction-mode", Honoured),
    Flag::value("auto-compaction-retention", Honoured),
    Flag::value("watch-progress-notify-interval", Honoured).once_experimental(),
    Flag::value("log-level", Honoured),
    Flag::value("log-outputs", Honoured),
    Flag::value("log-output", Honoured),
    Flag::value("log-format", Honoured),
    Flag::switch("debug", Honoured),
    Flag::value("warning-apply-duration", Honoured).once_experimental(),
    Flag::value("warning-unary-request-duration", Honoured).once_experimental(),
    Flag::switch("force-new-cluster", Honoured),
    Flag::value("corrupt-check-time", Honoured).once_experimental(),
    Flag::value("compact-hash-check-time", Honoured).once_experimental(),
    Flag::switch("experimental-compact-hash-check-enabled", Honoured),
    Flag::switch("experimental-initial-corrupt-check", Honoured),
    // TLS and other restrictions.
    Flag::value("cert-file", Honoured),
    Flag::value("key-file", Honoured),
    Flag::value("trusted-ca-file", Honoured),
    Flag::switch("client-cert-auth", Honoured),
    Flag::value("client-crl-file", Honoured),
    Flag::value("client-cert-allowed-hostname", Honoured),
    Flag::switch("auto-tls", Honoured),
    Flag::value("peer-cert-file", Honoured),
    Flag::value("peer-key-file", Honoured),
    Flag::value("peer-trusted-ca-file", Honoured),
    Flag::switch("peer-client-cert-auth", Honoured),
    Flag::value("peer-crl-file", Honoured),
    Flag::switch("peer-auto-tls", Honoured),
    Flag::value("peer-client-cert-file", Honoured),
    Flag::value("peer-client-key-file", Honoured),
    Flag::value("peer-cert-allowed-cn", Honoured),
    Flag::value("peer-cert-allowed-hostname", Honoured),
    Flag::value("cipher-suites", Honoured),
    Flag::value("tls-min-version", Honoured),
    Flag::value("tls-max-version", Honoured),
    Flag::value("self-signed-cert-validity", Honoured),
    Flag::switch("peer-skip-client-san-verification", Honoured).once_experimental(),
    Flag::switch("enable-grpc-gateway", Honoured),
    Flag::value("host-whitelist", Honoured),
    // Storage.
    Flag::value("snapshot-count", Ignored),
    Flag::value("snapshot-catchup-entries", Ignored).once_experimental(),
    Flag::value("max-snapshots", Ignored),
    Flag::value("max-wals", Ignored),
    Flag::value("backend-batch-interval", Ignored),
    Flag::value("backend-batch-limit", Ignored),
    Flag::value("backend-bbolt-freelist-type", Ignored).once_experimental(),
    Flag::value("bootstrap-defrag-threshold-megabytes", Ignored).once_experimental(),
    Flag::value("compaction-batch-limit", Ignored).once_experimental(),
    Flag::value("compaction-sleep-interval", Ignored).once_experimental(),
    Flag::switch("memory-mlock", Ignored).once_experimental(),
    Flag::switch("unsafe-no-fsync", Ignored),
    Flag::switch("experimental-stop-grpc-service-on-defrag", Ignored),
    Flag::switch("experimental-txn-mode-write-with-shared-buffer", Ignored),
    Flag::switch("experimental-enable-lease-checkpoint", Ignored),
    Flag::switch("experimental-enable-lease-checkpoint-persist", Ignored),
    Flag::value("feature-gates", Ignored),
    // Consensus and connections.
    Flag::value("heartbeat-interval", Ignored),
    Flag::switch("initial-election-tick-advance", Ignored),
    Flag::switch("pre-vote", Ignored),
    Flag::switch("strict-reconfig-check", Ignored),
    Flag::value("max-learners", Ignored).once_experimental(),
    Flag::value("raft-read-timeout", Ignored),
    Flag::value("raft-write-timeout", Ignored),
    Flag::value("downgrade-check-time", Ignored).once_experimental(),
    Flag::switch("next-cluster-version-compatible", Ignored),
    Flag::value("v2-deprecation", Ignored),
    Flag::value("grpc-keepalive-interval", Ignored),
    Flag::value("grpc-keepalive-min-time", Ignored),
    Flag::value("grpc-keepalive-timeout", Ignored),
    Flag::value("max-concurrent-streams", Ignored),
    Flag::switch("socket-reuse-address", Ignored),
    Flag::switch("socket-reuse-port", Ignored),
    Flag::value("client-cert-file", Ignored),
    Flag::value("client-key-file", Ignored),
    Flag::value("cors", Ignored),
    // Monitoring.
    Flag::value("logger", Ignored),
    Flag::value("log-package-levels", Ignored),
    Flag::value("log-rotation-config-json", Ignored),
    Flag::value("metrics", Ignored),
    Flag::switch("enable-pprof", Ignored),
    Flag::switch("enable-distributed-tracing", Ignored).once_experimental(),
    Flag::value("distributed-tracing-address", Ignored).once_experimental(),
    Flag::value("distributed-tracing-instance-id", Ignored).once_experimental(),
    Flag::value("distributed-tracing-sampling-rate", Ignored).once_experimental(),
    Flag::value("distributed-tracing-service-name", Ignored).once_experimental(),
    // Details of discovery and of the proxy.
    Flag::value("discovery-fallback", Ignored),
    Flag::value("discovery-proxy", Ignored),
    Flag::value("discovery-srv-name", Ignored),
    Flag::value("discovery-token", Ignored),
    Flag::value("discovery-cacert", Ignored),
    Flag::value("discovery-cert", Ignored),
    Flag::value("discovery-key", Ignored),
    Flag::value("discovery-user", Ignored),
    Flag::value("discovery-password", Ignored),
    Flag::value("discovery-dial-timeout", Ignored),
    Flag::value("discovery-request-timeout", Ignored),
    Flag::value("discovery-keepalive-time", Ignored),
    Flag::value("discovery-keepalive-timeout", Ignored),
    Flag::switch("discovery-insecure-transport", Ignored),
    Flag::switch("discovery-insecure-skip-tls-verify", Ignored),
    Flag::value("proxy-dial-timeout", Ignored),
    Flag::value("proxy-failure-wait", Ignored),
    Flag::value("proxy-read-timeout", Ignored),
    Flag::value("proxy-refresh-interval", Ignored),
    Flag::value("proxy-write-timeout", Ignored),
    // Flags that etcd itself ignores.
    Flag::switch("cluster-active-size", Ignored),
    Flag::switch("cluster-remove-delay", Ignored),
    Flag::switch("cluster-sync-interval", Ignored),
    Flag::switch("config", Ignored),
    Flag::switch("force", Ignored),
    Flag::switch("max-result-buffer", Ignored),
    Flag::switch("max-retry-attempts", Ignored),
    Flag::switch("peer-heartbeat-interval", Ignored),
    Flag::switch("peer-election-timeout", Ignored),
    Flag::switch("retry-interval", Ignored),
    Flag::switch("snapshot", Ignored),
    Flag::switch("v", Ignored),
    Flag::switch("vv", Ignored),
    // Features that Quorate lacks.
    Flag::switch("enable-v2", NO_V2),
    Flag::value("experimental-enable-v2v3", NO_V2),
    Flag::value("auth-token", NO_JWT),
    Flag::switch("enable-log-rotation", NO_ROTATION),
    Flag::value("proxy", NO_PROXY),
    Flag::value("discovery", Discovery),
    Flag::value("discovery-srv", Discovery),
    Flag::value("discovery-endpoints", Discovery),
];

/// Returns each spelling with its flag. The experimental one comes first.
pub(super) fn all() -> impl Iterator<Item = (String, Flag)> {
    FLAGS.iter().flat_map(|flag| {
        let experimental = flag.was_experimental.then(|| format!("experimental-{}", flag.name));
        experimental.into_iter().chain([flag.name.to_owned()]).map(move |spelling| (spelling, *flag))
    })
}

pub(super) fn find(spelling: &str) -> Option<Flag> {
    all().find(|(known, _)| known == spelling).map(|(_, flag)| flag)
}

/// Returns the flag that was probably meant.
pub(super) fn closest(unknown: &str) -> Option<String> {
    let unknown: String = unknown.to_lowercase().replace('_', "-").chars().take(64).collect();
    let scored = all().map(|(known, _)| (levenshtein(&unknown, &known), known));
    let is_close = |(distance, known): &(usize, String)| {
        *distance <= known.len() / 4 || unknown.len() > 4 && known.contains(&unknown)
    };
    scored.filter(is_close).min().map(|(_, known)| known)
}
