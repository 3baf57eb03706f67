"""Measures what backups and the archive cost: python3 benches/backups BINARY [PART...] [--short]

The header of each part's file has its method. Without a part, all but `size` run, which takes about five minutes.
`--short` only shows that they work. Needs Linux, SeaweedFS's `weed`, GNU time, cc, and a dynamically linked program
with the feature `object-store`.
"""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import age
import changes
import cost
import idle
import loss
import size
from launcher import temporary_launcher
from rig import Rig
from s3 import SeaweedFS

PARTS = {"cost": cost, "changes": changes, "age": age, "idle": idle, "loss": loss, "size": size}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 benches/backups", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--short", action="store_true", help="use small loads, whose figures mean nothing")
    options = parser.parse_intermixed_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"{', '.join(sorted(unknown))} is not a part; choose from {', '.join(PARTS)}")
    with temporary_launcher() as launcher:
        s3 = SeaweedFS(launcher)
        for name in options.parts or [name for name in PARTS if name != "size"]:
            print(f"\n{name}", flush=True)
            with temporary_launcher() as own:
                PARTS[name].measure(Rig(options.binary.resolve(), own, s3, options.short))


if __name__ == "__main__":
    main()
