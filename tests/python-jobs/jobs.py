"""The jobs in Python that `tests/mapreduce/functions` runs. The variable JOB selects one."""

from __future__ import annotations

import datetime
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

Pairs = Iterator[tuple[Any, Any]]


class Point(NamedTuple):
    x: int
    y: str


@dataclass
class Order:
    price: float


def pass_gate() -> None:
    """Tells the test that a reducer runs, and waits until the test has injected its faults."""
    while "GATE" in os.environ and not Path(os.environ["GATE"], "open").exists():
        Path(os.environ["GATE"], "reached").touch()
        time.sleep(0.02)


def peak_kib() -> int:
    return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])


def count_map(path: str, line: str) -> Pairs:
    for word in line.split():
        yield word, 1


def count_combine(word: str, counts: Iterator[int]) -> Pairs:
    yield word, sum(counts)


def count_reduce(word: str, counts: Iterator[int]) -> Pairs:
    pass_gate()
    yield word, sum(counts)


def index_map(path: str, line: str) -> Pairs:
    for word in line.split():
        yield word, path


def index_reduce(word: str, paths: Iterator[str]) -> Pairs:
    pass_gate()
    yield word, set(paths)


def join_map(path: str, line: str) -> Pairs:
    user, rest = line.split(",")
    yield int(user), rest if path.endswith("users.csv") else Order(float(rest))


def join_reduce(user: int, values: Iterator[str | Order]) -> Pairs:
    pass_gate()
    rows = list(values)
    for name in (row for row in rows if isinstance(row, str)):
        yield from ((user, (name, row.price)) for row in rows if isinstance(row, Order))


# Each list is in ascending order.
KEYS: list[list[Any]] = [
    ["", "\0", "\t", "\n", "\r", "\x0e", "\x0e@", "1", "a", "a\tb\r", "é", "\udcff", "\ufeff"],
    [-(10**30), -10, -9, -1, 0, 1, 9, 10, 10**30],
    [float("-inf"), -1.5, 1e-9, 2.0, 10.5],
    [(False, None), (True, None)],
    [None],
    [b"", b"\t\n\xff"],
    [(), ("a",), ("a", -1), ("a", 2), ("a", 10, ((), [None])), ("a\x01",), ("b", Point(1, "\n"))],
    [[], [1], [1, 1]],
    [Point(2, "b"), Point(10, "a")],
    [datetime.date(2024, 2, 29)],
    [datetime.datetime(2024, 2, 29, 1), datetime.datetime(2024, 2, 29, 2, tzinfo=datetime.timezone.utc)],
]
VALUES = [*(key for keys in KEYS for key in keys), {"a": {1}}, Order(0.1)]
ranks: dict[int, int] = {}


def types_map(path: str, line: str) -> Pairs:
    print("a\tb", end="")
    os.write(1, b"c\td\n")
    assert not sys.stdin.read()
    changing = [0]
    for keys in KEYS:
        for key in reversed(keys):
            yield from ((key, value) for value in VALUES)
            changing[0] = 0
            yield key, changing
            changing[0] = 1


def types_combine(key: Any, values: Iterator[Any]) -> Pairs:
    yield from ((key, value) for value in values)


def types_reduce(key: Any, values: Sequence[Any]) -> Pairs:
    print("e\tf")
    assert len(values) == len(VALUES) + 1
    assert repr(list(values)) == repr([*VALUES, [0]])
    [(kind, rank)] = [(k, r) for k, keys in enumerate(KEYS) for r, other in enumerate(keys) if repr(other) == repr(key)]
    assert rank == ranks.get(kind, -1) + 1
    ranks[kind] = rank
    if ranks == {kind: len(keys) - 1 for kind, keys in enumerate(KEYS)}:
        yield from [(-1, "\ufeff\\"), (9, ""), (10, "a\tb\n")]


def fail_map(path: str, line: str) -> Pairs:
    if line == "exit":
        sys.exit(0)
    if line == "quit":
        os._exit(0)
    if line == "background":
        # It outlives the task's time limit, and inherits standard error.
        subprocess.Popen(["sleep", "3600"])
    if line == "set":
        yield {line}, 1
    yield line, 1 // int(line)


def fail_reduce(key: str, values: Iterator[int]) -> Pairs:
    yield key, 1 // next(values)


def processes_map(path: str, line: str) -> Pairs:
    yield os.getpid(), path


def processes_reduce(process: int, paths: Iterator[str]) -> Pairs:
    yield "files", len(set(paths))


def large_map(path: str, line: str) -> Pairs:
    count, size = line.split()
    for _ in range(int(count)):
        yield "count", "x" * int(size)
    yield "peak", peak_kib()


def large_reduce(key: str, values: Iterator[Any]) -> Pairs:
    yield key, sum(1 for _ in values) if key == "count" else max(next(values), peak_kib())


print("printed before the job")
map, combine, reduce = (globals().get(f"{os.environ['JOB']}_{name}") for name in ("map", "combine", "reduce"))
