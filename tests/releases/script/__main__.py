"""Records a release for the tests in tests/releases, or runs the releases beside the present program.

See "Keep releases working" in docs/internals/testing.md. Needs Python 3.11, git and the package msgpack. `record` also
needs `etcd`.
"""

import argparse
import re
import runpy
import shutil
import sys
import tempfile
from pathlib import Path

import beside
import build
import commands
import etcd
import fixtures
import jobs
import logins
import machine
import paths
import takeover
import tour
from cluster import Failure
from recording import write_json

RELEASES = build.ROOT / "tests/releases"


def recorded() -> list[str]:
    """Returns the releases, from the first to the last."""
    known = [path.name for path in RELEASES.iterdir() if re.fullmatch("[0-9a-f]{7}", path.name)]
    return sorted(known, key=build.position)


def record(commit: str, binary: Path | None) -> None:
    program = build.release(commit, binary, exact=True)
    libraries = build.Libraries(program.source)
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary) / program.name
        shutil.copytree(program.source / "config", directory / "config")
        with_json = commands.record(program, directory)
        fixtures.record_all(program, directory)
        etcd.record_ports(program, directory)
        jobs.record_waiting_jobs(program, directory)
        jobs.record_hadoop_jobs(program, directory)
        machine.record_machine(program, directory, libraries)
        logins.record_logins(program, directory)
        takeover.record_takeover(program, directory)
        tour.record_tour(program, directory, with_json)
        tour.record_wire(program, directory)
        earlier = [name for name in recorded() if build.position(name) < build.position(commit)]
        held = [file for name in earlier for file in (RELEASES / name).glob("paths.rs")]
        paths.record(program.name, libraries.describe(), directory / "paths.rs", held)
        # The tests take a directory with this file for a release.
        write_json(directory / "release.json", {"commit": build.resolve(commit)})
        shutil.copytree(directory, RELEASES / program.name, dirs_exist_ok=True)
    paths.write_index(RELEASES)
    print(f"recorded {program.name}; run `cargo test --test releases`, and commit tests/releases")


def check(commits: list[str], binaries: dict[str, Path]) -> None:
    known = recorded()
    if unknown := {*commits, *binaries} - {*known, "present"}:
        raise Failure(f"{', '.join(sorted(unknown))} is not a release; the releases are {', '.join(known)}")
    if not known:
        raise Failure(f"{RELEASES} has no release")
    new = build.present(binaries.get("present"))
    for commit in commits or known:
        # A release that cannot share a cluster with the present program has scenarios of its own.
        own = RELEASES / commit / "check.py"
        scenarios = runpy.run_path(str(own))["check"] if own.exists() else beside.check
        old = build.release(commit, binaries.get(commit))
        scenarios(old, new)
        machine.check(old, new)


def named_binary(text: str) -> tuple[str, Path]:
    name, path = text.split("=", 1)
    return name, Path(path)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 tests/releases/script", description=__doc__)
    modes = parser.add_subparsers(dest="mode", required=True)
    mode = modes.add_parser("record", help="write the data and the interfaces of a release to tests/releases/COMMIT")
    mode.add_argument("commit", metavar="COMMIT")
    mode.add_argument("--binary", type=Path, metavar="FILE", help="use this binary instead of building the commit")
    mode = modes.add_parser("check", help="run releases beside the present program")
    which = mode.add_mutually_exclusive_group()
    which.add_argument("commits", nargs="*", default=[], metavar="COMMIT", help="default: all releases")
    which.add_argument("--last", action="store_true", help="only the last release")
    which.add_argument("--older", action="store_true", help="all releases except the last")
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
        if options.mode == "record":
            record(options.commit, options.binary)
        else:
            commits = recorded()[-1:] if options.last else recorded()[:-1] if options.older else options.commits
            check(commits, dict(options.binary))
    except Failure as failure:
        sys.exit(f"error: {failure}")


main()
