"""Compares the Python package with aetcd on etcd, and with redis-py on Valkey: calls per second, and the CPU time that
the client's process spends on a call.

Needs the packages quorate, aetcd and redis[hiredis], and the programs quorate, etcd and valkey-server on the PATH.
Quorate and etcd have three members. Valkey is one process that syncs each write. The clients take turns.
"""

import argparse
import asyncio
import contextlib
import itertools
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path

import aetcd
import redis
import redis.asyncio

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import bulk
from launcher import EtcdMembers, Launcher, temporary_launcher
from quorate.testing import Cluster

KEYS = [b"key/%d" % number for number in range(64)]
VALUE = b"x" * 100
START_TIMEOUT = 30

# Calls per second, and microseconds of CPU time for a call.
Figures = tuple[float, float]


class Stopwatch:
    def __init__(self, seconds: float) -> None:
        self.began = time.monotonic()
        self.cpu = time.process_time()
        self.end = self.began + seconds
        self.calls = 0

    def figures(self) -> Figures:
        return self.calls / (time.monotonic() - self.began), (time.process_time() - self.cpu) / self.calls * 1e6


def measure_blocking(call: Callable[..., object], arguments: list[bytes], seconds: float) -> Figures:
    watch = Stopwatch(seconds)
    while time.monotonic() < watch.end:
        assert call(KEYS[0], *arguments) is not None
        watch.calls += 1
    return watch.figures()


async def measure(
    call: Callable[..., Awaitable[object]], arguments: list[bytes], callers: int, seconds: float
) -> Figures:
    async def repeat(key: bytes) -> None:
        while time.monotonic() < watch.end:
            assert await call(key, *arguments) is not None
            watch.calls += 1

    # This opens the connections.
    await asyncio.gather(*(call(key, *arguments) for key in KEYS))
    watch = Stopwatch(seconds)
    await asyncio.gather(*map(repeat, KEYS[:callers]))
    return watch.figures()


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


async def start_etcd(launcher: Launcher) -> int:
    """Returns the port of the leader, where aetcd is fastest."""
    members = EtcdMembers(launcher, ["etcd"])
    for _ in range(START_TIMEOUT):
        await asyncio.sleep(1)
        with contextlib.suppress(aetcd.ClientError):
            async with aetcd.Client("127.0.0.1", members.client_ports[0], timeout=1) as etcd:
                if leader := (await etcd.status()).leader:
                    return port_of(leader.client_urls[0])
    raise TimeoutError("etcd has no leader")


async def compare(rounds: int, seconds: float, only_bulk: bool, cleanup: contextlib.ExitStack) -> None:
    launcher = cleanup.enter_context(temporary_launcher())
    port = launcher.port()
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    launcher.start("valkey", ["valkey-server", "--bind", "127.0.0.1", "--port", str(port), *durable])
    with Cluster() as cluster:
        bulk.compare(cluster.client(), redis.Redis(host="127.0.0.1", port=port), rounds, seconds)
    if only_bulk:
        return
    print()
    cluster = cleanup.enter_context(Cluster())
    ours = cluster.async_client()
    ours_blocking = cluster.client()
    etcd = aetcd.Client("127.0.0.1", await start_etcd(launcher))
    valkey = redis.asyncio.Redis(host="127.0.0.1", port=port)
    valkey_blocking = redis.Redis(host="127.0.0.1", port=port)
    operations = [
        ("put", [VALUE], [ours.put, etcd.put, valkey.set], [ours_blocking.put, None, valkey_blocking.set]),
        ("get", [], [ours.get, etcd.get, valkey.get], [ours_blocking.get, None, valkey_blocking.get]),
    ]
    rows: dict[str, list[list[Figures]]] = defaultdict(lambda: [[], [], []])
    for number, (name, arguments, awaited, blocking) in itertools.product(range(rounds), operations):
        if sys.stderr.isatty():
            print(f"round {number + 1} of {rounds}: {name}", file=sys.stderr)
        for callers in (1, 64):
            for cell, call in zip(rows[f"{name}, {callers} in asyncio"], awaited, strict=True):
                cell.append(await measure(call, arguments, callers, seconds))
        for cell, function in zip(rows[f"{name}, 1 blocking"], blocking, strict=True):
            if function is not None:
                cell.append(measure_blocking(function, arguments, seconds))
    await asyncio.gather(etcd.close(), valkey.aclose())

    print("| call and callers | quorate, calls/s | aetcd | redis-py | quorate, CPU µs/call | aetcd | redis-py |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for row, cells in rows.items():
        medians = [
            f"{statistics.median(it[at] for it in cell):,.0f}" if cell else "" for at in (0, 1) for cell in cells
        ]
        print(f"| {row} | {' | '.join(medians)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="each figure is the median of this many")
    parser.add_argument("--seconds", type=float, default=2, help="the length of one measurement")
    parser.add_argument("--only-bulk", action="store_true", help="only caches and get_many, which need no etcd")
    options = parser.parse_args()
    with contextlib.ExitStack() as cleanup:
        asyncio.run(compare(options.rounds, options.seconds, options.only_bulk, cleanup))


main()
