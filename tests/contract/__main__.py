"""Runs the same workloads through all five interfaces of one cluster, injects faults, and checks each guarantee.

The results must be the table in docs/guarantees.md. Needs Linux, and the Python packages quorate and aetcd.
"""

import argparse
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "common"))

from faults import FAULTS
from launcher import Failure, temporary_launcher
from stage import Stage
from table import render

PAGE = Path(__file__).resolve().parents[2] / "docs/guarantees.md"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 tests/contract", description=__doc__)
    parser.add_argument("binary", type=Path, help="the program")
    parser.add_argument("rust", type=Path, help="the example contract_adapter, which `cargo test` builds")
    parser.add_argument("--server", type=Path, help="another program for the nodes, such as an earlier release")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, help="only these; the page is then not compared")
    options = parser.parse_args()
    server = options.server or options.binary
    with temporary_launcher() as launcher:
        stage = Stage(launcher, server.resolve(), options.binary.resolve(), options.rust.resolve())
        try:
            for name in options.faults or FAULTS:
                began = time.monotonic()
                stage.play(FAULTS[name])
                print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)
        finally:
            for (guarantee, interface), error in stage.results.items():
                if error:
                    print(f"FAILED at {interface}: when {guarantee.fault}, {guarantee.text}: {error}", flush=True)
        if any(stage.results.values()):
            raise Failure("a guarantee does not hold")
    table = render(stage.results)
    if not options.faults and f"\n\n{table}\n\n" not in PAGE.read_text():
        sys.exit(f"the table in docs/guarantees.md must be:\n\n{table}")
    print(f"ok: {len(stage.results)} cells hold")


if __name__ == "__main__":
    # The adapters are in process groups of their own, and must be stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
