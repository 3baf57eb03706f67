"""Follows the manual on three containers in which systemd boots: python3 tests/systemd BINARY [PART...]

Needs root, Docker and debootstrap. The parts are `nodes` and `takeover`. The image `quorate-test-systemd` is kept for
the next run.
"""

import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import nodes
import takeover
from launcher import Failure
from machines import make_image, three_machines

PARTS = {"nodes": nodes.CHECKS, "takeover": takeover.CHECKS}


def main() -> int:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PARTS):
        print(__doc__, file=sys.stderr)
        return 2
    make_image()
    for part in sys.argv[2:] or PARTS:
        with tempfile.TemporaryDirectory() as home, three_machines(Path(sys.argv[1]).resolve(), Path(home)) as site:
            # Each check continues with the machines as the previous one has left them.
            for check in PARTS[part]:
                try:
                    check(site)
                except Failure as failure:
                    for machine in site.machines:
                        print(f"--- {machine.host}\n{machine.attempt('journalctl --lines 40').stdout}")
                    print(f"{part}: {check.__name__} FAILED: {failure}")
                    return 1
                print(f"{part}: {check.__name__} passed", flush=True)
    return 0


if __name__ == "__main__":
    # The containers must be removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
