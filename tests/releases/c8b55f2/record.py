"""Writes the fixtures of c8b55f2 in this directory, with a binary of that commit.

python3 tests/releases/c8b55f2/record.py [BINARY]
"""

import json
import sys
import tarfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "script"))

import build  # noqa: E402
from histories import make_data, old_cluster  # noqa: E402


def write_lines(name: str, values: list[Any]) -> None:
    (HERE / name).write_text("".join(json.dumps(value, separators=(",", ":")) + "\n" for value in values))


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "", "", 0
    return member


def main() -> None:
    old = build.release(HERE.name, Path(sys.argv[1]) if len(sys.argv) > 1 else None, exact=True)
    with old_cluster(groups=2) as cluster:
        found = make_data(cluster, old, seed=1, length=600)
        write_lines("data.jsonl", [found["locks"], *found["steps"]])
        with tarfile.open(HERE / "data.tar.gz", "w:gz", format=tarfile.USTAR_FORMAT) as archive:
            archive.add(cluster.directory / "data", "data", filter=anonymous)


main()
