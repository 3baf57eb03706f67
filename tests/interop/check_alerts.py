"""A real Prometheus scrapes the etcd ports, with alerts on the same conditions as those that etcd recommends.

The alerts on failures look at shorter periods, and fire at once. Those on durations are only evaluated, because the
speed of this machine is unknown.
"""

import json
import shutil
import subprocess
import time
import urllib.parse
from typing import Any

from check_import import Writer, etcdctl
from launcher import OPENER, Failure, wait_for
from support import Cluster, Context, execute, expect, get_json

FAULTS = "Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
ALERTS = {
    "NoLeader": "etcd_server_has_leader == 0",
    "NoMajority": "2 * sum(up) <= count(up)",
    "MemberUnreachable": "sum by (To) (rate(etcd_network_peer_sent_failures_total[5s])) > 0.01",
    "LeaderFlaps": "increase(etcd_server_leader_changes_seen_total[1m]) >= 4",
    "CallsFail": f"""sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{{grpc_code=~"{FAULTS}"}}[1m]))
        > 0.01 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total[1m]))""",
    "ProposalsFail": "rate(etcd_server_proposals_failed_total[1m]) > 0",
    "NearQuota": "etcd_mvcc_db_total_size_in_bytes > 0.95 * etcd_server_quota_backend_bytes",
    "Fragmented": "etcd_mvcc_db_total_size_in_use_in_bytes < 0.5 * etcd_mvcc_db_total_size_in_bytes",
}
DURATIONS = [
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_network_peer_round_trip_time_seconds",
    "grpc_server_handling_seconds",
]
# What a dashboard shows. Each is positive for every member.
PANELS = [
    *(f"histogram_quantile(0.99, sum by (instance, le) (rate({name}_bucket[1m])))" for name in DURATIONS),
    'sum by (instance) (rate(grpc_server_started_total{grpc_type="unary"}[1m]))',
    *(f"rate(etcd_network_client_grpc_{way}_bytes_total[1m])" for way in ("sent", "received")),
    *(f"sum by (instance) (rate(etcd_network_peer_{way}_bytes_total[1m]))" for way in ("sent", "received")),
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_server_quota_backend_bytes",
    "etcd_server_leader_changes_seen_total",
    "process_resident_memory_bytes",
]


class Prometheus:
    def __init__(self, context: Context, targets: list[str]) -> None:
        if not (shutil.which("prometheus") and shutil.which("promtool")):
            raise Failure("this part needs Debian's package prometheus")
        rules = [{"alert": name, "expr": condition} for name, condition in ALERTS.items()]
        settings = {
            "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "etcd", "static_configs": [{"targets": targets}]}],
        }
        # JSON is YAML, too.
        (context.directory / "rules.yml").write_text(json.dumps({"groups": [{"name": "etcd", "rules": rules}]}))
        (context.directory / "prometheus.yml").write_text(json.dumps(settings))
        self.address = f"127.0.0.1:{context.port()}"
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data/tsdb"]
        context.start("prometheus", ["prometheus", *options, f"--web.listen-address={self.address}"])

    def query(self, text: str) -> Any:
        return get_json(f"http://{self.address}/api/v1/query?query={urllib.parse.quote(text)}")["data"]["result"]

    def alerts(self, period: str) -> set[str]:
        return {series["metric"]["alertname"] for series in self.query(f"count_over_time(ALERTS[{period}])")}


def cancel_streams(context: Context, url: str, lease: int) -> None:
    """Opens a watch and a stream of renewals. One client cancels its call, and the others lose their connections."""
    execute(etcdctl(context, url, "lease", "keep-alive", "--once", f"{lease:x}"))
    for words in [("watch", "--prefix", "/k/", "--rev=1"), ("lease", "keep-alive", f"{lease:x}")]:
        with subprocess.Popen(etcdctl(context, url, *words), stdout=subprocess.PIPE) as client:
            expect(client.stdout is not None and len(client.stdout.read(1)), 1, f"the output of {words}")
            client.kill()


def run(context: Context) -> str:
    cluster = Cluster(context)
    urls = [f"http://{address}" for address in cluster.etcd.values()]
    writers = [Writer(url, context.seed, (0, 0)) for url in urls]
    prometheus = Prometheus(context, list(cluster.etcd.values()))
    wait_for("all members to be scraped", lambda: len(prometheus.query("up == 1")) == 3)

    def shows_load() -> bool:
        for url, writer in zip(urls, writers, strict=True):
            for _ in range(20):
                writer.step()
            cancel_streams(context, url, int(get_json(f"{url}/v3/lease/grant", {"TTL": 600})["ID"]))
        canceled = 'increase(grpc_server_handled_total{grpc_code="Canceled",grpc_type="bidi_stream"}[1m])'
        is_counted = len(prometheus.query(f"{canceled} > 0")) == 2 * len(urls)
        return is_counted and all(len(prometheus.query(f"{panel} > 0")) == len(urls) for panel in PANELS)

    wait_for("the dashboard to show the load", shows_load)
    # The rules must have seen it, too.
    time.sleep(1)
    expect(prometheus.alerts("1h"), set(), "the alerts of a healthy cluster")
    expect(prometheus.query("sum(etcd_server_is_leader)")[0]["value"][1], "1", "the number of leaders")
    rules = get_json(f"http://{prometheus.address}/api/v1/rules")["data"]["groups"][0]["rules"]
    expect({rule["health"] for rule in rules}, {"ok"}, "the state of the rules")
    with OPENER.open(f"{urls[0]}/metrics", timeout=30) as response:
        lint = subprocess.run(["promtool", "check", "metrics"], input=response.read(), capture_output=True, check=False)
    # etcd has these gauges under the names of counters.
    gauges = ("etcd_server_proposals_committed_total ", "etcd_server_proposals_applied_total ")
    complaints = [line for line in lint.stderr.decode().splitlines() if not line.startswith(gauges)]
    expect(complaints, [], "the complaints of promtool")

    for node in (2, 3):
        cluster.kill(node)
    wanted = {"NoLeader", "NoMajority", "MemberUnreachable"}
    wait_for(f"the alerts {sorted(wanted)}", lambda: wanted <= prometheus.alerts("1h"))
    return f"none of {len(ALERTS)} alerts fires under load, and {len(wanted)} fire without a majority"
