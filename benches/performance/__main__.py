"""Measures the figures of docs/performance.md, and writes its tables and charts, and the figures of the README."""

import argparse
import hashlib
import importlib.util
import os
import shutil
import subprocess
import sys
from pathlib import Path

import measure
import pages
import results
from results import ROOT


def run(parts: list[str], binary: Path | None) -> None:
    if unknown := set(parts) - set(measure.PARTS):
        sys.exit(f"there is no part {unknown.pop()!r}; choose from {', '.join(measure.PARTS)}")
    # compare.sh would skip a missing server, and the gap would show only at the end.
    for program in ("etcd", "valkey-server", "mawk", "openssl", "cc", "ip", "nft", "setpriv"):
        if not shutil.which(program):
            sys.exit(f"{program} is not on the PATH; install it, because a benchmark needs it")
    if not importlib.util.find_spec("duckdb"):
        sys.exit("the page compares with DuckDB; run `pip install duckdb`")
    if "faults" in (parts or measure.PARTS) and os.geteuid() != 0:
        sys.exit("the part `faults` creates network namespaces; run this as root")
    if binary is None:
        subprocess.run(["cargo", "build", "--release", "--locked", "--target-dir", "target"], cwd=ROOT, check=True)
        binary = ROOT / "target/release/quorate"
    checksum = hashlib.sha256(binary.read_bytes()).hexdigest()
    for name in parts or measure.PARTS:
        print(f"== {name}", file=sys.stderr)
        part = measure.PARTS[name](str(binary.resolve()))
        part.facts["program"] = checksum
        results.save(name, part)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 benches/performance", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    measuring = commands.add_parser("measure", help="record new results, which takes an hour, and draw them")
    measuring.add_argument("parts", nargs="*", metavar="PART", help=f"only some of: {', '.join(measure.PARTS)}")
    measuring.add_argument("--binary", type=Path, help="measure this program instead of building one")
    commands.add_parser("draw", help="write the tables and charts from the recorded results")
    commands.add_parser("check", help="fail if a table or chart differs from the recorded results")
    args = parser.parse_args()
    if args.command == "measure":
        try:
            run(args.parts, args.binary)
        except (subprocess.CalledProcessError, OSError) as error:
            sys.exit(f"{error}\nThe parts before this one are recorded; name the others to continue.")
    if len({results.load(name).facts.get("program") for name in measure.PARTS}) > 1:
        sys.exit("the recorded parts are from different builds; measure the other parts with the same --binary")
    for path, text in pages.render().items():
        if args.command != "check":
            path.write_text(text, encoding="utf-8")
        elif not path.exists() or path.read_text(encoding="utf-8") != text:
            sys.exit(f"{path.relative_to(ROOT)} differs from the recorded results; run `{parser.prog} draw`")


if __name__ == "__main__":
    main()
