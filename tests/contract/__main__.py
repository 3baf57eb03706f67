"""Runs the same workloads through all five interfaces of a cluster, injects faults, and checks each guarantee.

The results must be the table in docs/guarantees.md. Needs Linux, and the Python packages quorate and aetcd.
"""

import argparse
import multiprocessing
import signal
import sys
import time
import traceback
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "common"))

from faults import CLUSTERS, FAULTS
from launcher import Failure, temporary_launcher
from stage import Stage
from table import Results, render

PAGE = Path(__file__).resolve().parents[2] / "docs/guarantees.md"


def play(cluster: str, faults: list[str], programs: list[Path]) -> Results | None:
    """Injects faults into a new cluster. Prints the reason and returns None if a check fails."""
    # The main process ends this one with SIGTERM. A second signal would interrupt the cleanup.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        with temporary_launcher() as launcher:
            stage = Stage(launcher, cluster, CLUSTERS[cluster].election_timeout_ms, *programs)
            try:
                for name in faults:
                    began = time.monotonic()
                    stage.play(FAULTS[name])
                    print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)
            finally:
                for (guarantee, interface), error in stage.results.items():
                    if error:
                        print(f"FAILED at {interface}: when {guarantee.fault}, {guarantee.text}: {error}", flush=True)
            if any(stage.results.values()):
                raise Failure("a guarantee does not hold")
    except (Failure, OSError):
        # The pool cannot pass an HTTP error on, and would hide its cause.
        traceback.print_exc()
        return None
    return stage.results


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 tests/contract", description=__doc__)
    parser.add_argument("binary", type=Path, help="the program")
    parser.add_argument("rust", type=Path, help="the example contract_adapter, which `cargo test` builds")
    parser.add_argument("--server", type=Path, help="another program for the nodes, such as an earlier release")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, help="only these; the page is then not compared")
    options = parser.parse_args()
    programs = [path.resolve() for path in (options.server or options.binary, options.binary, options.rust)]
    plays = []
    for name, cluster in CLUSTERS.items():
        if faults := [it.__name__ for it in cluster.faults if it.__name__ in (options.faults or FAULTS)]:
            plays.append((name, faults, programs))
    # In threads, the proxies would wait for each other's GIL until handshakes fail.
    with multiprocessing.get_context("fork").Pool(len(plays)) as pool:
        outcomes = pool.starmap(play, plays)
        # The pool would end its workers with SIGTERM, which an idle one misses if the thread of its proxies gets it.
        pool.close()
        pool.join()
    results: Results = {}
    for outcome in outcomes:
        if outcome is None:
            sys.exit("the contract test has failed; see above")
        results |= outcome
    table = render(results)
    if not options.faults and f"\n\n{table}\n\n" not in PAGE.read_text():
        sys.exit(f"the table in docs/guarantees.md must be:\n\n{table}")
    print(f"ok: {len(results)} cells hold")


if __name__ == "__main__":
    # The adapters are in process groups of their own, and must be stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    main()
