"""Measures what fences and listings of one state cost: python3 benches/defaults OLD NEW [PAIRS]

OLD is 0.8.0, whose puts carry no fence, and whose listings include the keys of locks. Each cluster has three nodes and
100,000 keys of 256 bytes. The two sides of each row take turns, in changing order. A figure is the ratio of their
totals, followed by the lowest and the highest ratio of a pair.

With one shard, the rows compare the CPU time of OLD and NEW in µs: that of the nodes, and that with the client.
The puts are those of `quorate bench`, which NEW runs below `quorate lock`. The listings are `quorate range`.

With 16 shards, the rows compare the rate of NEW's puts with and without ten listings a second. Each listing asks the
HTTP API for 100 keys, of a prefix that gets none of the puts, a thousandth of them, or all.
"""

import http.client
import json
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import Failure, Launcher, Nodes, temporary_launcher

KEYS = ["--keys", "100000", "--value-size", "256", "--warmup", "0"]
TURN_S = 1
LISTINGS_PER_S = 10
LISTED = 100


class Turn(NamedTuple):
    operations: int
    nodes_s: float
    client_s: float
    listings_per_s: float = 0


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Cluster:
    def __init__(self, launcher: Launcher, binary: Path, name: str, shards: int) -> None:
        self.binary = binary
        self.http_port = launcher.port()
        settings = f'[http]\naddress = "127.0.0.{{id}}:{self.http_port}"\napi = "read"\n'
        self.nodes = Nodes(launcher, binary, name, settings, shards=shards, election_timeout_ms=None)
        self.run("put", "ready", "yes", "--timeout", "60s")
        self.run("bench", "get", *KEYS, "--seconds", "1")
        self.run("bench", "get", "--keys", str(LISTED), "--key-prefix", "quiet:", "--warmup", "0", "--seconds", "1")
        # A new cluster is slower until it has created its log files, and faster until its history is full.
        self.run("bench", "put", *KEYS, "--seconds", "15")

    def run(self, *words: str) -> bytes:
        environment = {"QUORATE_ENDPOINTS": self.nodes.endpoints}
        return subprocess.run([self.binary, *words], env=environment, stdout=subprocess.PIPE, check=True).stdout

    def cpu_s(self) -> float:
        threads = (it for node in self.nodes.processes.values() for it in Path(f"/proc/{node.pid}/task").iterdir())
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9

    def measure(self, work: Callable[[], int]) -> Turn:
        nodes_s, client_s = self.cpu_s(), children_cpu_s()
        return Turn(work(), self.cpu_s() - nodes_s, children_cpu_s() - client_s)

    def put(self, clients: int, *, is_locked: bool = False) -> Turn:
        lock = ["lock", "job", "--", str(self.binary)] if is_locked else []
        load = ["--clients", str(clients), "--conns", "4", "--seconds", str(TURN_S), "--json"]
        return self.measure(lambda: json.loads(self.run(*lock, "bench", "put", *KEYS, *load))["operations"])

    def list(self, prefix: str, keys: int, times: int) -> Turn:
        def work() -> int:
            for _ in range(times):
                if self.run("range", "--prefix", prefix).count(b"\n") != keys:
                    raise Failure(f"a listing of {prefix} does not have {keys} keys")
            return times

        return self.measure(work)

    def list_until(self, prefix: str, stop: threading.Event) -> float:
        """Returns the number of listings a second."""
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port)
        began = due = time.monotonic()
        while not stop.wait(max(0, due - time.monotonic())):
            connection.request("GET", f"/v1/kv?prefix={prefix}&limit={LISTED}&keys_only=true")
            if (body := connection.getresponse().read()).count(b'"key"') != LISTED:
                raise Failure(f"a listing of {prefix} does not have {LISTED} keys: {body[:300]!r}")
            due += 1 / LISTINGS_PER_S
        return (due - began) * LISTINGS_PER_S / (time.monotonic() - began)

    def put_beside_listings(self, prefix: str) -> Turn:
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            lister = pool.submit(self.list_until, prefix, stop)
            try:
                turn = self.put(64)
            finally:
                stop.set()
        return turn._replace(listings_per_s=lister.result())


def cpu_of_nodes(turns: Sequence[Turn]) -> float:
    return 1e6 * sum(turn.nodes_s for turn in turns) / sum(turn.operations for turn in turns)


def cpu_of_all(turns: Sequence[Turn]) -> float:
    return 1e6 * sum(turn.nodes_s + turn.client_s for turn in turns) / sum(turn.operations for turn in turns)


def rate(turns: Sequence[Turn]) -> float:
    return sum(turn.operations for turn in turns) / len(turns) / TURN_S


def compare(
    row: str, sides: Sequence[Callable[[], Turn]], pairs: int, *figures: Callable[[Sequence[Turn]], float]
) -> Sequence[Turn]:
    """Prints the figures, and returns the turns of the second side."""
    turns: list[list[Turn]] = [[], []]
    for pair in range(pairs):
        for side in (pair % 2, 1 - pair % 2):
            turns[side].append(sides[side]())
    for figure in figures:
        first, second = map(figure, turns)
        ratios = [figure([other]) / figure([one]) for one, other in zip(*turns, strict=True)]
        spread = f"({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"{row:<40}{figure.__name__:<14}{first:>9.0f}{second:>9.0f}{second / first:>7.2f} {spread}", flush=True)
    return turns[1]


def main() -> None:
    binaries = [Path(word).resolve() for word in sys.argv[1:3]]
    pairs = int(sys.argv[3]) if len(sys.argv) > 3 else 16
    with temporary_launcher() as launcher:
        old, new = (Cluster(launcher, binary, name, 1) for binary, name in zip(binaries, ["old", "new"], strict=True))
        for clients in (1, 64):
            puts = [partial(old.put, clients), partial(new.put, clients, is_locked=True)]
            compare(f"put under a lock, {clients} in flight", puts, pairs, cpu_of_nodes, cpu_of_all)
        for prefix, keys, times in [("bench:0001", 100, 50), ("bench:", 100_000, 1)]:
            listings = [partial(cluster.list, prefix, keys, times) for cluster in (old, new)]
            compare(f"listing of {keys:,} keys", listings, pairs, cpu_of_nodes, cpu_of_all)
    with temporary_launcher() as launcher:
        sharded = Cluster(launcher, binaries[1], "shards", 16)
        for share, prefix in [("none", "quiet:"), ("a thousandth", "bench:0001"), ("all", "bench:")]:
            beside = [partial(sharded.put, 64), partial(sharded.put_beside_listings, prefix)]
            turns = compare(f"listings with {share} of the puts", beside, pairs, rate)
            print(f"  {sum(turn.listings_per_s for turn in turns) / pairs:.1f} listings a second")


if __name__ == "__main__":
    main()
