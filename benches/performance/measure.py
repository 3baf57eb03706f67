"""Runs the benchmarks. Each part takes the path of the program."""

import hashlib
import importlib.metadata
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from results import ROOT, Part

SYSTEMS = ("quorate", "quorate-etcd", "etcd", "redis")
CASES = "put:1:1 put:64:4 put:512:64 get:1:1 get:64:4 get:512:64 txn:64:4"
ROUNDS = 3

AWK_COUNT = '{ for (i = 1; i <= NF; i++) if ($i != "") n[$i]++ } END { for (w in n) print w "\\t" n[w] }'
# The job, its kind of input, the size of that in MiB, and the command of the rival.
JOBS = (
    ("wc", "text", 128, f"mawk -F '[^A-Za-z]+' {shlex.quote(AWK_COUNT)} input"),
    ("sort", "records", 512, "sort input"),
)


def output(*command: str, cwd: Path = ROOT) -> str:
    return subprocess.check_output(command, cwd=cwd, encoding="utf-8", env=os.environ | {"LC_ALL": "C"})


def compare(options: str, binary: str) -> Part:
    report = json.loads(output("benches/compare.sh", "--json", "--quorate", binary, *shlex.split(options)))
    part = Part(facts={"command": f"benches/compare.sh {options}"} | report["facts"])
    for system in SYSTEMS:
        for row in report["figures"]:
            if system in row:
                part.add(row["figure"], system, *row[system]["rounds"])
        for case in report["cases"]:
            if result := case[system]:
                name = "{op}:{clients}:{connections}".format(**case)
                if result["errors"]:
                    sys.exit(f"{result['errors']} requests of {name} have failed in {system}; measure again")
                part.add(name, system, *result["operations_per_s"]["rounds"])
    return part


def sweep(options: str, binary: str) -> Part:
    command = [sys.executable, "benches/sweep", binary, shutil.which("etcd") or "etcd", "--json", *options.split()]
    part = Part(facts={"command": f"python3 benches/sweep QUORATE ETCD {options}".strip()})
    for name, systems in json.loads(output(*command)).items():
        for system, rounds in systems.items():
            # A system that has kept failing has no time.
            part.add(name, system, *([] if None in rounds else rounds))
    return part


def python_jobs(binary: str) -> Part:
    part = Part(facts={"command": "python3 benches/jobs QUORATE", "duckdb": importlib.metadata.version("duckdb")})
    for name, (first, second) in json.loads(output(sys.executable, "benches/jobs", binary, "--json")).items():
        part.add(name, "first", *first)
        part.add(name, "second", *second)
    return part


def shards(binary: str) -> Part:
    """Records the tables of the script, each of which has a title."""
    part = Part(facts={"command": "benches/shard-cost.sh BINARY"})
    for section in output("benches/shard-cost.sh", binary).split("\n\n"):
        title, head, *rows = section.splitlines()
        for _, count, *values in map(str.split, rows):
            for column, value in zip(head.split()[2:], values, strict=True):
                if column != "RATIO":
                    part.add(f"{title}: {column}", count, float(value))
    return part


def script(name: str, seconds: int, binary: str) -> Part:
    """Records the table that a script prints. Its ratios follow from the other columns."""
    part = Part(facts={"command": f"{name} BINARY {seconds}"})
    head, *rows = (line.split() for line in output(name, binary, str(seconds)).splitlines())
    for row in rows:
        for column, value in zip(head[1:], row[1:], strict=True):
            if column != "RATIO":
                part.add(row[0], column, float(value))
    return part


def digest(directory: Path, is_ordered: bool) -> bytes:
    text = b"".join(file.read_bytes() for file in sorted(directory.glob("part*")))
    return hashlib.sha256(text if is_ordered else b"\n".join(sorted(text.splitlines()))).digest()


def jobs(binary: str) -> Part:
    part = Part()
    for job, kind, mebibytes, rival in JOBS:
        commands = [
            ("quorate", f"{shlex.quote(binary)} mr run {job} --input input --output out"),
            # Quorate syncs its output, too.
            ("rival", f"mkdir out && {rival} >out/part && sync out/part"),
        ]
        with tempfile.TemporaryDirectory() as name:
            directory = Path(name)
            output(binary, "mr", "generate", kind, "--size", f"{mebibytes}M", "--to", "input", cwd=directory)
            output("sync", "input", cwd=directory)
            digests = set()
            for _ in range(ROUNDS):
                for system, command in commands:
                    began = time.monotonic()
                    output("sh", "-c", command, cwd=directory)
                    part.add(job, system, time.monotonic() - began)
                    digests.add(digest(directory / "out", is_ordered=job == "sort"))
                    shutil.rmtree(directory / "out")
                commands.reverse()
            if len(digests) != 1:
                sys.exit(f"`mr run {job}` and `{rival}` have different outputs")
    return part


PARTS: dict[str, Callable[[str], Part]] = {
    "kubernetes": partial(compare, "--only quorate-etcd,etcd --rows kubernetes --nodes 100000 --seconds 15"),
    "small-kubernetes": partial(compare, "--only quorate-etcd,etcd --rows kubernetes --nodes '1000 10000'"),
    "light": partial(compare, "--only quorate-etcd,etcd --rows 'light start'"),
    "small-values": partial(compare, f"--rows 'memory restart list watch rates failover' --kills 1 --cases '{CASES}'"),
    "large-values": partial(
        compare,
        "--only quorate-etcd,etcd --rows 'memory restart rates' --keys 200000 --value-size 5000 --cases put:64:4",
    ),
    "sweep": partial(sweep, ""),
    "faults": partial(sweep, "--faults --settle 20 --seconds 10"),
    "shards": shards,
    "transactions": partial(script, "benches/transactions.sh", 5),
    "memory": partial(script, "benches/memory.sh", 10),
    "jobs": jobs,
    "python-jobs": python_jobs,
}
