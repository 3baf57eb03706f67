"""Runs programs that were written for etcd on Quorate, and compares Quorate's answers with those of a real etcd.

README.md lists the parts. Needs Python 3.11. The programs are installed below target/interop: from Debian (etcd, Go),
conda-forge (Kubernetes, CoreDNS, PostgreSQL; needs micromamba), PyPI (Patroni, clients) and by cargo.
"""

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import check_alerts
import check_chart
import check_chart_backups
import check_clients
import check_containers
import check_coredns
import check_costs
import check_deploys
import check_differential
import check_etcdctl
import check_export
import check_first_try
import check_import
import check_kubeadm
import check_kubernetes
import check_kubernetes_faults
import check_leases
import check_namespace
import check_patroni
import check_patroni_faults
import check_recovery
import check_replay
import check_restart
import check_small
import check_takeover
from faults import FAULTS
from launcher import Failure
from support import Context

ROOT = Path(__file__).resolve().parents[2]

PARTS: dict[str, Callable[[Context], str]] = {
    "etcdctl": check_etcdctl.run,
    "perf": check_etcdctl.run_perf,
    "costs": check_costs.run,
    "differential": check_differential.run,
    "import": check_import.run,
    "export": check_export.run,
    "alerts": check_alerts.run,
    "takeover": check_takeover.run,
    "replay": check_replay.run,
    "clients": check_clients.run_python,
    "go": check_clients.run_go,
    "restart": check_restart.run,
    "grpcio": check_clients.run_grpcio,
    "coredns": check_coredns.run,
    "leases": check_leases.run,
    "rust": check_clients.run_rust,
    "kubeadm": check_kubernetes.run_kubeadm,
    "kubeadm-members": check_kubeadm.run,
    "kubernetes": check_kubernetes.run,
    "import-kubernetes": check_import.run_kubernetes,
    "takeover-kubernetes": check_takeover.run_kubernetes,
    "recovery-kubernetes": check_recovery.run,
    "undo-kubernetes": check_namespace.run,
    "small-kubernetes": check_small.run,
    "kubernetes-faults": check_kubernetes_faults.run,
    "patroni": check_patroni.run,
    "patroni-faults": check_patroni_faults.run,
    "patroni-behind": check_patroni_faults.run_behind,
    "image": check_first_try.run_image,
    "compose": check_first_try.run_compose,
    "containers": check_containers.run_faults,
    "small-containers": check_containers.run_limits,
    "takeover-containers": check_containers.run_takeover,
    "chart": check_chart.run,
    "deploys": check_deploys.run,
    "first-chart": check_deploys.run_from_first_chart,
    "chart-bucket": check_chart_backups.run_bucket,
    "chart-archive": check_chart_backups.run_archive,
    "chart-way-back": check_chart_backups.run_way_back,
}


def main() -> int:
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    parser = argparse.ArgumentParser(prog="tests/interop", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    parser.add_argument("--binary", type=Path, default=target / "debug/quorate", help="the program to test")
    parser.add_argument("--old-binary", type=Path, help="0.8.0, for chart-way-back (default: built from git)")
    parser.add_argument("--tools", type=Path, default=target / "interop", help="where programs are unpacked")
    parser.add_argument("--etcd", type=Path, help="a folder with etcd and its tools (default: PATH, or else Debian's)")
    parser.add_argument(
        "--full", action="store_true", help="longer runs, and check perf must pass: for an idle machine"
    )
    parser.add_argument("--requests", type=int, help="of the differential test (default: 5000; with --full, 100000)")
    parser.add_argument("--seed", type=int, help="of the differential test (default: 1; with --full, random)")
    parser.add_argument("--objects", type=int, help="of the parts *-kubernetes (default: 300; --full: 5000)")
    parser.add_argument("--leases", type=int, help="of the part leases (default: 10000; with --full, 100000)")
    parser.add_argument("--fault", action="append", choices=FAULTS, help="of the parts *-faults (default: all)")
    parser.add_argument(
        "--runs", type=int, help="of patroni-behind (default: 2; with --full, 10), and of each fault (default: 1)"
    )
    options = parser.parse_args()
    if options.runs is not None and options.runs < 1:
        parser.error("--runs must be at least 1")
    options.requests = options.requests or (100_000 if options.full else 5000)
    if options.seed is None:
        options.seed = random.randrange(1 << 32) if options.full else 1
    for part in set(options.parts) - set(PARTS):
        parser.error(f"there is no part {part}")
    if not options.binary.exists():
        parser.error(f"{options.binary} does not exist; run `cargo test --no-run`, or pass --binary")
    for part in options.parts or PARTS:
        directory, started = Path(tempfile.mkdtemp(prefix="quorate-interop-")), time.monotonic()
        context = Context(options.binary.resolve(), options.tools.resolve(), directory, options.requests, options.seed)
        context.is_full = options.full
        context.etcd = options.etcd and options.etcd.resolve()
        context.old_binary = options.old_binary and options.old_binary.resolve()
        context.objects = options.objects or (5000 if options.full else 300)
        context.leases = options.leases or (100_000 if options.full else 10_000)
        context.faults = list(dict.fromkeys(options.fault or FAULTS))
        context.runs = options.runs
        try:
            summary = PARTS[part](context)
        except Failure as failure:
            print(f"{part}: FAILED: {failure}\nThe logs are in {directory}", file=sys.stderr)
            return 1
        finally:
            context.stop_all()
            shutil.rmtree(directory / "data", ignore_errors=True)
        shutil.rmtree(directory)
        print(f"{part}: ok after {time.monotonic() - started:.0f} s: {summary}", flush=True)
    return 0


if __name__ == "__main__":
    # The servers are in process groups of their own, and must be stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
