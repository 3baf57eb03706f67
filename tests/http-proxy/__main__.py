"""Tests the HTTP API under faults and load: python3 tests/http-proxy BINARY

Needs nginx, and the Python package quorate.
"""

import resource
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from crowds import check_crowd, check_few_files
from kills import check_kills
from launcher import temporary_launcher


def main() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    for check in [check_kills, check_crowd, check_few_files]:
        with temporary_launcher() as launcher:
            check(launcher, Path(sys.argv[1]).resolve())
        print(check.__name__, "passed", flush=True)


if __name__ == "__main__":
    main()
