"""Records a release for the tests in tests/releases, or runs the releases beside the present program.

See "Keep releases working" in docs/testing.md. Needs Python 3.11, git and the package msgpack.
"""

import argparse
import re
import runpy
import sys
from pathlib import Path

import beside
import build
from cluster import Failure

RELEASES = build.ROOT / "tests/releases"


def check(commits: list[str], binaries: dict[str, Path]) -> None:
    known = sorted(path.name for path in RELEASES.iterdir() if re.fullmatch("[0-9a-f]{7}", path.name))
    if unknown := {*commits, *binaries} - {*known, "present"}:
        raise Failure(f"{', '.join(sorted(unknown))} is not a release; the releases are {', '.join(known)}")
    if not known:
        raise Failure(f"{RELEASES} has no release")
    for commit in commits or known:
        build.resolve(commit)
    new = build.present(binaries.get("present"))
    for commit in commits or known:
        # A release that cannot share a cluster with the present program has scenarios of its own.
        own = RELEASES / commit / "check.py"
        scenarios = runpy.run_path(str(own))["check"] if own.exists() else beside.check
        scenarios(build.release(commit, binaries.get(commit)), new)


def named_binary(text: str) -> tuple[str, Path]:
    name, path = text.split("=", 1)
    return name, Path(path)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 tests/releases/script", description=__doc__)
    modes = parser.add_subparsers(dest="mode", required=True)
    mode = modes.add_parser("check", help="run releases beside the present program")
    mode.add_argument("commits", nargs="*", metavar="COMMIT", help="default: all releases")
    mode.add_argument(
        "--binary",
        action="append",
        default=[],
        type=named_binary,
        metavar="COMMIT=FILE",
        help="use this binary instead of building the commit, or with `present` the working tree",
    )
    options = parser.parse_args()
    try:
        check(options.commits, dict(options.binary))
    except Failure as failure:
        sys.exit(f"error: {failure}")


main()
