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

/// Flags by their treatment. `?` marks one that needs no value, and `*` one that may also begin with `experimental-`.
const FLAGS: &[(Treatment, &str)] = &[
    (
        Honoured,
        "help? h? version? config-file name data-dir wal-dir listen-peer-urls listen-client-urls
         listen-client-http-urls listen-metrics-urls initial-advertise-peer-urls advertise-client-urls initial-cluster
         initial-cluster-state initial-cluster-token election-timeout quota-backend-bytes max-request-bytes max-txn-ops
         bcrypt-cost auth-token-ttl auto-compaction-mode auto-compaction-retention watch-progress-notify-interval*
         log-level log-outputs log-output log-format debug? force-new-cluster? corrupt-check-time*
         compact-hash-check-time* experimental-compact-hash-check-enabled? experimental-initial-corrupt-check?",
    ),
    (
        Honoured,
        "cert-file key-file trusted-ca-file client-cert-auth? client-crl-file client-cert-allowed-hostname auto-tls?
         peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth? peer-crl-file peer-auto-tls?
         peer-client-cert-file peer-client-key-file peer-cert-allowed-cn peer-cert-allowed-hostname
         cipher-suites tls-min-version tls-max-version self-signed-cert-validity peer-skip-client-san-verification*?
         enable-grpc-gateway? host-whitelist",
    ),
    // Storage.
    (
        Ignored,
        "snapshot-count snapshot-catchup-entries* max-snapshots max-wals backend-batch-interval backend-batch-limit
         backend-bbolt-freelist-type* bootstrap-defrag-threshold-megabytes* compaction-batch-limit*
         compaction-sleep-interval* memory-mlock*? unsafe-no-fsync?
         experimental-stop-grpc-service-on-defrag? experimental-txn-mode-write-with-shared-buffer?
         experimental-enable-lease-checkpoint? experimental-enable-lease-checkpoint-persist? feature-gates",
    ),
    // Consensus and connections.
    (
        Ignored,
        "heartbeat-interval initial-election-tick-advance? pre-vote? strict-reconfig-check? max-learners*
         raft-read-timeout raft-write-timeout downgrade-check-time* next-cluster-version-compatible? v2-deprecation
         grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout max-concurrent-streams
         socket-reuse-address? socket-reuse-port? client-cert-file client-key-file cors",
    ),
    // Monitoring.
    (
        Ignored,
        "logger log-package-levels log-rotation-config-json metrics enable-pprof? warning-apply-duration*
         warning-unary-request-duration* enable-distributed-tracing*? distributed-tracing-address*
         distributed-tracing-instance-id* distributed-tracing-sampling-rate* distributed-tracing-service-name*",
    ),
    // Details of discovery and of the proxy, and what etcd itself ignores.
    (
        Ignored,
        "discovery-fallback discovery-proxy discovery-srv-name discovery-token discovery-cacert discovery-cert
         discovery-key discovery-user discovery-password discovery-dial-timeout discovery-request-timeout
         discovery-keepalive-time discovery-keepalive-timeout discovery-insecure-transport?
         discovery-insecure-skip-tls-verify? proxy-dial-timeout proxy-failure-wait proxy-read-timeout
         proxy-refresh-interval proxy-write-timeout cluster-active-size? cluster-remove-delay? cluster-sync-interval?
         config? force? max-result-buffer? max-retry-attempts? peer-heartbeat-interval? peer-election-timeout?
         retry-interval? snapshot? v? vv?",
    ),
    (
        Missing("Quorate has no v2 API, like etcd 3.6; clients must use the v3 API"),
        "enable-v2? experimental-enable-v2v3",
    ),
    (
        Missing("Quorate signs its own tokens, which are not JWTs; only the option ttl has an effect"),
        "auth-token",
    ),
    (Missing("Quorate does not rotate its log; use logrotate with copytruncate"), "enable-log-rotation?"),
    (Refused("Quorate has no proxy mode; give the clients the URLs of the members"), "proxy"),
    (Discovery, "discovery discovery-srv discovery-endpoints"),
];

const EXPERIMENTAL: &str = "experimental-";

#[derive(Clone, Copy)]
pub(super) struct Flag {
    /// Without `experimental-`, if it can be left out.
    pub(super) name: &'static str,
    pub(super) is_switch: bool,
    pub(super) treatment: Treatment,
}

/// Returns each spelling with its flag. The experimental one comes first.
pub(super) fn all() -> impl Iterator<Item = (String, Flag)> {
    let spellings = |treatment, word: &'static str| {
        let flag =
            Flag { name: word.trim_end_matches(['*', '?']), is_switch: word.ends_with('?'), treatment };
        let prefixes = word.contains('*').then_some(EXPERIMENTAL).into_iter().chain([""]);
        prefixes.map(move |prefix| (format!("{prefix}{}", flag.name), flag))
    };
    FLAGS.iter().flat_map(move |(treatment, words)| {
        words.split_whitespace().flat_map(move |word| spellings(*treatment, word))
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
