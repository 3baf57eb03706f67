"""Measures a small list beside stalled streams, on three members with 256 MiB each.

All clients use the first member, which may or may not be the leader. Each stream asks for 10 MB, stops reading, and
resumes after the pause. The exit code is 1 if the median list takes more than three times as long as alone, a stream
does not complete, or the member exceeds its memory.
"""

import argparse
import contextlib
import os
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from http2 import Call, Connection, message
from launcher import EtcdMembers, temporary_launcher, wait_for_url

MEMORY_MIB = 256
KEYS = 2500
VALUE_BYTES = 4000
STREAMS_PER_CONNECTION = 20
METHODS = {"RangeStream": "KV/RangeStream", "Range": "KV/Range", "Watch": "Watch/Watch"}

# The value of the last key, by which a complete stream is recognized.
LAST = b"the last value"


def finish(call: Call) -> None:
    if not call.ended.wait(60) or call.received == 0:
        sys.exit("a put or a small list has failed")


def fill(client: Connection) -> None:
    def put(key: bytes, value: bytes) -> Call:
        return client.start("KV/Put", message({1: key, 2: value}))

    for first in range(0, KEYS, 10):
        for call in [put(b"large/%05d" % number, bytes(VALUE_BYTES)) for number in range(first, first + 10)]:
            finish(call)
    finish(put(b"large/last", LAST))
    for number in range(10):
        finish(put(b"small/%d" % number, bytes(1000)))


def time_lists(client: Connection, seconds: float) -> list[float]:
    """Returns the milliseconds of the small lists within this time."""
    times = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        finish(client.start("KV/Range", message({1: b"small/", 2: b"small0", 3: 500})))
        times.append(1000 * (time.monotonic() - began))
        time.sleep(0.01)
    return times


def stall(port: int, kind: str, streams: int) -> Iterator[tuple[Connection, Call]]:
    for number in range(streams):
        if number % STREAMS_PER_CONNECTION == 0:
            connection = Connection(port)
        # Watchers of different ranges share no events.
        request = message({1: b"large/", 2: b"large0%d" % number})
        if kind == "Watch":
            request = message({1: request + message({3: 2})})
        yield connection, connection.start(METHODS[kind], request)


def resume(stalled: list[tuple[Connection, Call]]) -> int:
    """Returns the number of streams that complete."""
    for connection, call in stalled:
        with contextlib.suppress(ConnectionError):
            connection.allow(call.stream)
    deadline = time.monotonic() + 300
    for _, call in stalled:
        while LAST not in call.tail and not call.ended.is_set() and time.monotonic() < deadline:
            time.sleep(0.05)
    return sum(LAST in call.tail and call.received > KEYS * VALUE_BYTES for _, call in stalled)


def measure(binary: str, kind: str, streams: int, pause: float) -> bool:
    """Prints a row, and returns whether it meets the aims."""
    with temporary_launcher(keeps_logs=False) as launcher:
        members = EtcdMembers(launcher, [binary, "etcd", "--log-level=error"], memory_mib=MEMORY_MIB)
        wait_for_url(f"{members.urls[0]}/readyz")
        port = members.client_ports[0]
        pid = members.processes[0].pid
        client = Connection(port)
        fill(client)
        alone = statistics.median(time_lists(client, 3))
        stalled = list(stall(port, kind, streams))
        times = time_lists(client, pause)
        complete = resume(stalled)
        peak = int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10
    beside = statistics.median(times)
    print(f"| {kind} | {alone:.2f} | {beside:.2f} | {max(times):.0f} | {complete} of {streams} | {peak} |", flush=True)
    return beside <= 3 * alone and complete == streams and peak <= MEMORY_MIB


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 benches/streams", description=__doc__)
    parser.add_argument("binary", type=os.path.abspath, help="the path of quorate")
    parser.add_argument("--streams", type=int, default=200, help="the number of stalled streams")
    parser.add_argument("--pause", type=float, default=30, help="how many seconds they stall")
    parser.add_argument("--calls", nargs="+", choices=METHODS, default=list(METHODS), help="what they call")
    options = parser.parse_args()
    print("| stalled call | list alone, ms | beside them, ms | slowest, ms | complete | peak memory, MiB |")
    print("|---|---:|---:|---:|---:|---:|")
    results = [measure(options.binary, kind, options.streams, options.pause) for kind in options.calls]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
