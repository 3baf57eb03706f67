"""Runs programs that were written for etcd on Quorate, and compares Quorate's answers with those of a real etcd.

See "What was run" in docs/etcd.md. Needs Python 3.11. Programs that are not on the PATH are unpacked below
target/interop, from Debian (etcd), conda-forge (Kubernetes, with micromamba) and PyPI (Patroni, Python clients).
"""

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import check_clients
import check_differential
import check_etcdctl
import check_import
import check_kubernetes
import check_patroni
from support import Context, Failure

ROOT = Path(__file__).resolve().parents[2]

PARTS: dict[str, Callable[[Context], str]] = {
    "etcdctl": check_etcdctl.run,
    "differential": check_differential.run,
    "import": check_import.run,
    "clients": check_clients.run,
    "kubernetes": check_kubernetes.run,
    "import-kubernetes": check_import.run_kubernetes,
    "patroni": check_patroni.run,
}
DEFAULT_PARTS = ["etcdctl", "differential", "import"]


def main() -> int:
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    parser = argparse.ArgumentParser(prog="tests/interop", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: the first three)")
    parser.add_argument("--binary", type=Path, default=target / "debug/quorate", help="the program to test")
    parser.add_argument("--tools", type=Path, default=target / "interop", help="where programs are unpacked")
    parser.add_argument("--requests", type=int, default=5000, help="of the differential test (default: 5000)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the differential test")
    parser.add_argument("--objects", type=int, default=5000, help="of import-kubernetes (default: 5000)")
    options = parser.parse_args()
    for part in set(options.parts) - set(PARTS):
        parser.error(f"there is no part {part}")
    if not options.binary.exists():
        parser.error(f"{options.binary} does not exist; run `cargo build`, or pass --binary")
    for part in options.parts or DEFAULT_PARTS:
        directory, started = Path(tempfile.mkdtemp(prefix="quorate-interop-")), time.monotonic()
        context = Context(options.binary.resolve(), options.tools.resolve(), directory, options.requests, options.seed)
        context.objects = options.objects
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
    sys.exit(main())
