"""What a follower costs a cluster of three nodes, with one shard and with four.

Each round runs two loads with and without a follower, in alternating order: 5,000 puts a second, and the highest rate
of `quorate bench put`. Both write values of 256 bytes to 100,000 keys. The follower writes to a directory, so that no
S3 server takes CPU time. It begins a new archive, and the loads begin after its first base. The figures are medians.

The follower takes its CPU time from the same cores as the nodes. "Without its share" divides the rate by the part of
all CPU time that the nodes and the load got.
"""

import resource
import shutil
import statistics
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from launcher import Failure, Nodes
from rig import Rig, cpu_s
from steady import Steady

KEYS = 100_000
STEADY_RATE = 5000

Figures = dict[str, float]


@dataclass
class Cpu:
    """Seconds of CPU time."""

    nodes: float = 0
    follower: float = 0
    commands: float = 0


def run_loads(rig: Rig, nodes: Nodes, is_followed: bool) -> Figures:
    seconds, rate, keys = (1, 500, 1000) if rig.is_short else (3, STEADY_RATE, KEYS)
    follower = rig.follow("followed/") if is_followed else None

    def read() -> Cpu:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = cpu_s(follower.process) if follower else 0
        return Cpu(cpu_s(*nodes.processes.values()), own, children.ru_utime + children.ru_stime)

    @contextmanager
    def timed() -> Iterator[Cpu]:
        used, before = Cpu(), read()
        yield used
        vars(used).update({name: it - vars(before)[name] for name, it in vars(read()).items()})

    steady = Steady(rig, nodes.name, nodes.native, keys)
    with timed() as used:
        steady.run(rate, seconds)
        latencies = steady.finish()
    percentiles = statistics.quantiles(latencies, n=100)
    figures = {
        "steady: p50, ms": percentiles[49],
        "steady: p99, ms": percentiles[98],
        "steady: CPU time of the nodes for a put, µs": used.nodes / len(latencies) * 1e6,
        "steady: CPU time of the follower for a put, µs": used.follower / len(latencies) * 1e6,
    }
    with timed() as used:
        result = rig.json("bench", "put", f"--seconds={seconds}", "--warmup=0", f"--keys={keys}")
    if result["errors"]:
        raise Failure(f"a put has failed: {result['first_error']}")
    share = used.follower / (used.nodes + used.follower + used.commands)
    figures |= {
        "highest: puts a second": result["operations_per_s"],
        "highest: the same without the follower's share": result["operations_per_s"] / (1 - share),
        "highest: p99, ms": result["put"]["latency_us"]["p99"] / 1000,
        "highest: CPU time of the nodes for a put, µs": used.nodes / result["operations"] * 1e6,
        "highest: CPU time of the follower for a put, µs": used.follower / result["operations"] * 1e6,
    }
    if follower:
        rig.stop(follower)
        if gaps := rig.line("followed/")["gaps"]:
            print(f"the follower has not kept up: {gaps}")
        shutil.rmtree(rig.launcher.directory / "followed")
    return figures


def measure(rig: Rig) -> None:
    for shards in (1, 4):
        nodes = rig.start_nodes(shards)
        # The first load fills the store and its history.
        run_loads(rig, nodes, is_followed=False)
        runs: dict[bool, list[Figures]] = {False: [], True: []}
        for number in range(1 if rig.is_short else 4):
            for is_followed in (False, True) if number % 2 else (True, False):
                runs[is_followed].append(run_loads(rig, nodes, is_followed))
        print(f"{f'shards: {shards}':52}{'alone':>10}{'followed':>10}  ratio in each round")
        for name in runs[False][0]:
            alone, followed = ([figures[name] for figures in runs[side]] for side in (False, True))
            ratios = " ".join(f"{after / before:.2f}" for before, after in zip(alone, followed, strict=True) if before)
            print(
                f"  {name:50}{statistics.median(alone):10.1f}{statistics.median(followed):10.1f}  {ratios}", flush=True
            )
        for node in Nodes.NODES:
            nodes.kill(node)
