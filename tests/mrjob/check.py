#!/usr/bin/env python3
"""Runs mrjob scripts with `-r hadoop`, on this machine and on a cluster, and compares them with `-r local`.

Needs Python 3.11 with mrjob 0.7.4 from PyPI, and a binary:

    cargo test --no-run && python3 tests/mrjob/check.py [BINARY]
"""

import gzip
import json
import os
import random
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import Launcher, Nodes, temporary_launcher, wait_for

HERE = Path(__file__).resolve().parent
# Each job with its number of steps.
JOBS = {"most_used.py": 3, "next_words.py": 1, "file_sizes.py": 1}
# The groups of counters that `-r local` does not have.
HADOOP_GROUPS = {"Map-Reduce Framework", "File Input Format Counters", "File Output Format Counters"}
TIMEOUT_S = 600


@dataclass
class Result:
    lines: list[str]
    # By step, group and name.
    counters: dict[tuple[int, str, str], int]


def write_inputs(directory: Path) -> list[str]:
    rng = random.Random(1)
    words = ["the", "and", "naïve", "日本"] + ["".join(rng.choices("abc", k=rng.randint(1, 7))) for _ in range(200)]
    paths = [directory / name for name in ("a.txt", "b.txt", "c.txt.gz")]
    for path in paths:
        text = "".join(" ".join(rng.choices(words, k=rng.randint(0, 9))) + "\n" for _ in range(400)).encode()
        path.write_bytes(gzip.compress(text) if path.suffix == ".gz" else text)
    return [str(path) for path in paths]


def parse_counters(log: str) -> dict[tuple[int, str, str], int]:
    """Returns the counters that mrjob has printed after each step."""
    counters, step, group = {}, 0, ""
    for line in log.splitlines():
        if match := re.match(r"Running step (\d+)", line):
            step = int(match[1])
        elif match := re.fullmatch(r"\t\t(.*)=(\d+)", line):
            if group not in HADOOP_GROUPS:
                counters[step, group, match[1]] = int(match[2])
        elif line.startswith("\t"):
            group = line[1:]
    return counters


def run(job: str, runner: str, inputs: list[str], environment: dict[str, str]) -> Result:
    command = [sys.executable, str(HERE / "jobs" / job), "--no-conf", "-r", runner, *inputs]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, f"{job} failed with -r {runner}:\n{done.stderr}"
    return Result(sorted(done.stdout.splitlines()), parse_counters(done.stderr))


def ask(binary: Path, endpoints: str, command: str) -> list[dict[str, object]]:
    """Returns the workers or the jobs of a cluster. There are none while it starts."""
    words = [str(binary), "mr", command, "--json", "--endpoints", endpoints, "--timeout", "30s"]
    done = subprocess.run(words, capture_output=True, check=False)
    return list(json.loads(done.stdout)) if done.returncode == 0 else []


def check(binary: Path, launcher: Launcher) -> None:
    directory = launcher.directory
    # The steps of docs/hadoop.md.
    home, root = directory / "hadoop", directory / "hadoop/hdfs"
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "HADOOP_"))}
    subprocess.run([binary, "hadoop", "setup", home], env=environment, stdout=subprocess.DEVNULL, check=True)
    environment |= {"HADOOP_HOME": str(home), "QUORATE_HADOOP_ROOT": str(root), "TMPDIR": str(directory)}
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"

    inputs = write_inputs(directory)
    launcher.environment = environment
    endpoints = Nodes(launcher, binary, "mrjob", "[mapreduce]\nenabled = true\n").endpoints
    wait_for("the workers", lambda: len(ask(binary, endpoints, "workers")) >= 3, TIMEOUT_S)
    for job in JOBS:
        expected = run(job, "local", inputs, environment)
        assert expected.lines and expected.counters, f"{job} has nothing to compare: {expected}"
        for place, more in (("this machine", {}), ("a cluster", {"QUORATE_HADOOP_CLUSTER": endpoints})):
            found = run(job, "hadoop", inputs, environment | more)
            assert found == expected, f"{job} on {place}:\n{found}\ninstead of\n{expected}"
            print(f"{job} on {place}: {len(found.lines)} lines and {len(found.counters)} counters are equal")
    states = [job["state"] for job in ask(binary, endpoints, "list")]
    assert states == ["collected"] * sum(JOBS.values()), f"the cluster has not run each step once: {states}"
    # The records and logs of jobs are not part of HDFS.
    left = [path for path in root.rglob("*") if path.is_file() and ".quorate-hadoop" not in path.parts]
    assert not left, f"mrjob could not remove its files: {left}"


def main() -> None:
    binary = Path(sys.argv[1] if len(sys.argv) > 1 else HERE / "../../target/debug/quorate").resolve()
    with temporary_launcher() as launcher:
        check(binary, launcher)


if __name__ == "__main__":
    main()
