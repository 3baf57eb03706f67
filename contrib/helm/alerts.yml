# Prometheus alerts. They expect a scrape job named `quorate` with the `[http] address` of every node:
#
#   scrape_configs:
#     - job_name: quorate
#       static_configs:
#         # One entry for each cluster. The alerts tell clusters apart by the labels job, namespace and cluster.
#         - {targets: ["10.0.0.1:7201", "10.0.0.2:7201", "10.0.0.3:7201"], labels: {cluster: production}}
#       # With certificates. `quorate user add prometheus` prints the token.
#       scheme: https
#       tls_config: {ca_file: ca.crt, server_name: node.quorate.internal}
#       authorization: {credentials_file: token}
#
# The annotation `runbook` names the section of the manual that says what to do. That page is in `docs/` of a package,
# and in `/usr/share/doc/quorate/docs` of the image.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratenodedown
          summary: "{{ $labels.instance }} is down"
          description: Each shard stays available while a majority of its replicas is up. Check the log of the node.
      - alert: QuorateNoLeader
        # The second part is for a shard whose replicas are all down, so that no node reports it.
        expr: >-
          max by (job, namespace, cluster, shard)
          (quorate_shard_leader or 0 * last_over_time(quorate_shard_leader[1d])) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          runbook: docs/troubleshooting.md#quoratenoleader
          summary: Shard {{ $labels.shard }} of {{ or $labels.cluster $labels.namespace $labels.job }} has no leader
          description: Its keys cannot be read or written. At least half of its replicas are down or unreachable.
      - alert: QuorateCannotCommit
        expr: max by (job, namespace, cluster, shard) (quorate_shard_can_commit) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          runbook: docs/troubleshooting.md#quoratecannotcommit
          summary: "Shard {{ $labels.shard }} of {{ or $labels.cluster $labels.namespace $labels.job }} commits no puts"
          description: "Too many of its replicas are down, or have hung or full disks. `quorate status` names them."
      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0 unless quorate_healing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratenodenotready
          summary: "{{ $labels.instance }} cannot serve"
          description: "`quorate status` names the cause. Restart no other node until this one is ready."
      - alert: QuorateAlarm
        expr: quorate_alarm == 1
        labels: {severity: critical}
        annotations:
          runbook: docs/troubleshooting.md#quoratealarm
          summary: "{{ $labels.instance }} has the alarm {{ $labels.alarm }}"
          description: "`quorate status` says what has happened and what to do."
      - alert: QuorateReplicasMissing
        expr: quorate_missing_replicas > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratereplicasmissing
          summary: The cluster of {{ $labels.instance }} has fewer copies than before its recovery
          description: The lost nodes have not returned, and no new nodes have replaced them. See `quorate status`.
      - alert: QuorateDamaged
        expr: quorate_damaged == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          runbook: docs/troubleshooting.md#quoratedamaged
          summary: "{{ $labels.instance }} cannot repair its damaged files"
          description: "Do not restart the node: its memory has the data. Take a backup, and check the disk."
      - alert: QuorateDamageFound
        expr: >-
          increase(quorate_damage_found_total[1h]) > 0 or increase(quorate_heals_total[1h]) > 0
          or (quorate_damage_found_total > 0 and quorate_uptime_seconds < 3600)
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratedamagefound
          summary: "{{ $labels.instance }} has found damaged or lost data in the last hour"
          description: "The node repairs itself, but its disk may be failing. Its log has the details."
      - alert: QuorateHealingIsSlow
        expr: quorate_healing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratehealingisslow
          summary: "{{ $labels.instance }} is still healing"
          description: "Healing needs a majority of intact replicas. `quorate status` shows the progress."
      - alert: QuorateNoScrub
        expr: increase(quorate_scrubs_total[2d]) == 0 and quorate_uptime_seconds > 2 * 86400
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratenoscrub
          summary: "{{ $labels.instance }} has completed no scrub for two days"
          description: "Damage to its files may go unnoticed. Check `scrub.interval_ms` and the log of the node."
      - alert: QuorateBackupTooOld
        # Allows for daily backups. A cluster that never had a backup lacks the metric.
        expr: time() - max by (job, namespace, cluster) (quorate_backup_verified_timestamp_seconds) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratebackuptooold
          summary: >-
            The last verified backup of {{ or $labels.cluster $labels.namespace $labels.job }} is
            {{ $value | humanizeDuration }} old
          description: "Check the schedule that runs `quorate backup`, and the log of its last run."
      - alert: QuorateArchiveIsBehind
        # The leader of shard 1 dates the archives. Without that leader, the clock of Prometheus stands in.
        expr: >-
          (
            max by (job, namespace, cluster) (quorate_clock_timestamp_seconds)
            or max by (job, namespace, cluster) (0 * quorate_archive_interval_seconds + time())
          )
          - on (job, namespace, cluster) group_right ()
          max by (job, namespace, cluster, archive) (quorate_archive_saved_timestamp_seconds)
          > max by (job, namespace, cluster, archive) (quorate_archive_interval_seconds) + 300
        # A new archive has this long for its first base.
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratearchiveisbehind
          summary: >-
            The archive {{ $labels.archive }} of {{ or $labels.cluster $labels.namespace $labels.job }}
            {{ if gt $value 1e9 }}has no base{{ else }}is {{ $value | humanizeDuration }} behind{{ end }}
          description: >-
            Check that `quorate backup --follow` runs, and read its log. `quorate status` names the place of the
            archive, and the `quorate del` command that retires it.
      - alert: QuorateLeaderChanges
        expr: max by (job, namespace, cluster, shard) (changes(quorate_shard_term[15m])) > 6
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quorateleaderchanges
          summary: "Shard {{ $labels.shard }} often changes its leader"
          description: "Check the network and the load of the machines, or raise `raft.election_timeout_ms`."
      - alert: QuorateRequestsFail
        expr: >-
          sum by (job, namespace, cluster, kind) (rate(quorate_request_failures_total[2m]))
          > 0.05 * sum by (job, namespace, cluster, kind) (rate(quorate_request_duration_seconds_count[2m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoraterequestsfail
          summary: "Many {{ $labels.kind }}s of {{ or $labels.cluster $labels.namespace $labels.job }} fail"
          description: "They find no leader or no space, or the nodes are overloaded. See `quorate status`."
      - alert: QuorateNoFailureTolerated
        # One or two replicas never tolerate a failure.
        expr: quorate_shard_tolerated_failures == 0 and quorate_shard_members > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratenofailuretolerated
          summary: The next failure of a replica stops the shard that {{ $labels.instance }} leads
          description: A replica is down or unreachable, has a hung or full disk, or has not received the data yet.
      - alert: QuorateZoneLossNotTolerated
        expr: quorate_zone_dependent_shards > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratezonelossnottolerated
          summary: The loss of zone {{ $labels.zone }} would stop a shard that {{ $labels.instance }} leads
          description: "Too few working voters are in other zones. `quorate status` names the next step."
      - alert: QuorateStoreNearlyFull
        expr: quorate_shard_store_bytes / quorate_shard_store_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratestorenearlyfull
          summary: Shard {{ $labels.shard }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: >-
            When it is full, writes are refused. `quorate status` names the remedy. If other programs have filled the
            disk, deleting keys does not help. Otherwise `quorate du` shows which keys take the space.
      - alert: QuorateSharedLimitNear
        expr: quorate_shared_limit_used_ratio >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratesharedlimitnear
          summary: >-
            The clients of {{ $labels.instance }} use {{ $value | humanizePercentage }} of its {{ $labels.limit }}
            ({{ $labels.scope }})
          description: "At the limit, clients are refused. `quorate status` names the largest holder."
      - alert: QuorateWritesSlowed
        expr: quorate_shard_writes_slowed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratewritesslowed
          summary: Writes to shard {{ $labels.shard }} are throttled
          description: The log grows faster than the node can write snapshots. The disk is too slow for this load.
      - alert: QuorateSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, cluster, instance, le)
          (rate(quorate_log_write_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quorateslowdisk
          summary: The 99th percentile of log writes on {{ $labels.instance }} is {{ $value | humanizeDuration }}
          description: Every write waits until a majority has synced its log. Check what else uses the disk.
      - alert: QuorateFollowerBehind
        expr: quorate_shard_follower_missing_entries > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratefollowerbehind
          summary: Node {{ $labels.peer }} lags behind in shard {{ $labels.shard }}
          description: It cannot help to commit writes until it catches up. It may be overloaded, or its network slow.
      - alert: QuorateTransactionWaits
        expr: quorate_transaction_oldest_wait_seconds * quorate_shard_leader > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratetransactionwaits
          summary: A transaction has been waiting in shard {{ $labels.shard }} for {{ $value | humanizeDuration }}
          description: "Requests for the keys that it has reserved wait, too. `quorate status` names the cause."
      - alert: QuorateActorsRestart
        expr: increase(quorate_restarts_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quorateactorsrestart
          summary: Actors on {{ $labels.instance }} restart repeatedly
          description: "`quorate tree` shows the actors and the reasons. Please report panics that are in the log."
      - alert: QuorateCertificateExpires
        expr: quorate_tls_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          runbook: docs/troubleshooting.md#quoratecertificateexpires
          summary: A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: "`quorate status` says which. Replace its files; the node loads them without a restart."
      - alert: QuorateCertificateRefused
        expr: quorate_tls_reload_refused == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook: docs/troubleshooting.md#quoratecertificaterefused
          summary: "{{ $labels.instance }} refuses its new certificate files"
          description: "Restart no node: it would use these files, and be cut off. `quorate status` names the cause."
