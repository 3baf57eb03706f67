"""Ages a cluster: python3 benches/soak PROGRAM SCHEDULER

SCHEDULER is the program of `cargo build --example scheduler`, which uses remote actors and a state machine.

Three nodes have a small memory limit. Clients from 62,500 hosts create and abandon keys, leases, sessions, watches,
locks, idempotency keys, users, jobs and remote actors. The run has ten cycles. In each, 24 MiB of data consist of
values of 100 bytes, then of 4 kB, then of 500 kB, so the same phase always has the same data.

The exit code is 1 if a node ends or exceeds its limit, if more than one round in a hundred of a client fails, or if a
phase of the last cycle holds more than it did in cycles 2 to 5, beyond the noise. Needs Linux.
"""

import argparse
import contextlib
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from churn import Churn
from launcher import OPENER, Failure, Launcher, Nodes, temporary_launcher, wait_for_url
from plot import Lines, plot

VALUE_BYTES = [100, 4000, 500_000]
CYCLES = 10
# The first cycle fills the history and the caches.
REFERENCE_CYCLES = range(1, 5)
SAMPLE_S = 1
MIB = 1 << 20

# The factor and the amount by which the highest value of a phase may exceed the earlier ones.
NOISE = {"memory_mib": (1.1, 8), "descriptors": (1.0, 16), "disk_mib": (1.1, 64)}


class Sample(NamedTuple):
    minute: float
    cycle: int
    value_bytes: int
    node: int
    memory_mib: float
    descriptors: int
    disk_mib: float
    # The keys and their history.
    data_mib: float


class Soak:
    def __init__(self, launcher: Launcher, program: str, scheduler: str, memory_mib: int) -> None:
        # The nodes are told apart by the last digit of each port.
        http, etcd = free_ports(launcher), free_ports(launcher)
        settings = f'[node]\nmax_memory_bytes = {memory_mib * MIB}\n[etcd]\naddress = "127.0.0.1:{etcd}{{id}}"\n'
        settings += f'[http]\naddress = "127.0.0.1:{http}{{id}}"\napi = "write"\n'
        settings += f"[mapreduce]\nenabled = true\nslots = 1\nmemory_bytes = {16 * MIB}\n"
        self.nodes = Nodes(launcher, Path(program), "soak", settings)
        launcher.environment = {**os.environ, "QUORATE_ENDPOINTS": self.nodes.endpoints}
        http_ports, etcd_ports = ([10 * tens + node for node in Nodes.NODES] for tens in (http, etcd))
        self.urls = {node: f"http://127.0.0.1:{http}{node}" for node in Nodes.NODES}
        for url in self.urls.values():
            wait_for_url(f"{url}/health/ready")
        self.churn = Churn(launcher, (program, scheduler), http_ports, etcd_ports)
        self.samples: list[Sample] = []
        self.delays: list[tuple[float, list[float]]] = []

    def status_mib(self, node: int, field: str) -> float:
        process = self.nodes.processes[node]
        if process.poll() is not None:
            raise Failure(f"n{node} has ended with the code {process.returncode}")
        (kib,) = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
        return int(kib) / 1024

    def sample(self, minute: float, cycle: int, node: int) -> Sample:
        memory_mib = self.status_mib(node, "VmRSS")
        descriptors = len(list(Path(f"/proc/{self.nodes.processes[node].pid}/fd").iterdir()))
        with OPENER.open(f"{self.urls[node]}/metrics", timeout=30) as response:
            text = response.read().decode()
        disk_mib, data_mib = (
            sum(map(float, re.findall(rf"^quorate_(?:{names})_bytes\S* (\S+)", text, re.MULTILINE))) / MIB
            for names in ("disk", "shard_store|history")
        )
        return Sample(minute, cycle, self.churn.value_bytes, node, memory_mib, descriptors, disk_mib, data_mib)

    def run(self, minutes: float) -> None:
        began = time.monotonic()
        self.churn.value_bytes = VALUE_BYTES[0]
        with self.churn.running():
            while (minute := (time.monotonic() - began) / 60) < minutes:
                cycle, phase = divmod(int(minute / minutes * CYCLES * len(VALUE_BYTES)), len(VALUE_BYTES))
                self.churn.value_bytes = VALUE_BYTES[phase]
                # A busy node may refuse its metrics. One that has ended is a Failure.
                with contextlib.suppress(OSError):
                    self.samples += [self.sample(minute, cycle, node) for node in Nodes.NODES]
                delays, self.churn.delays_ms = self.churn.delays_ms, []
                if delays:
                    self.delays.append((minute, sorted(delays)))
                if sys.stderr.isatty():
                    print(f"\r{minute:.1f} of {minutes:g} minutes\r", end="", file=sys.stderr)
                time.sleep(SAMPLE_S)

    def lines(self, field: str) -> Lines:
        return {f"n{n}": [(it.minute, getattr(it, field)) for it in self.samples if it.node == n] for n in Nodes.NODES}

    def plot(self) -> str:
        delays = {
            "median": [(minute, delays[len(delays) // 2]) for minute, delays in self.delays],
            "longest": [(minute, delays[-1]) for minute, delays in self.delays],
        }
        return plot(
            {
                "Memory, MiB": {**self.lines("memory_mib"), "data and history": self.lines("data_mib")["n1"]},
                "Descriptors": self.lines("descriptors"),
                "Disk, MiB": self.lines("disk_mib"),
                "Delay of a put, ms": delays,
            }
        )


def free_ports(launcher: Launcher) -> int:
    """Reserves a port for each node, and returns what comes before the ID of the node in its number."""
    while True:
        tens = launcher.port() // 10
        with contextlib.suppress(OSError):
            for node in Nodes.NODES:
                launcher.port(10 * tens + node)
            return tens


def growth(samples: Sequence[Sample]) -> list[str]:
    """Prints and compares the highest values of any node, so that it does not matter which of them leads."""
    problems = []
    for field, (factor, amount) in NOISE.items():
        for size in VALUE_BYTES:
            earlier, last = (
                max(getattr(it, field) for it in samples if it.value_bytes == size and it.cycle in cycles)
                for cycles in (REFERENCE_CYCLES, [CYCLES - 1])
            )
            line = f"{field} with values of {size} bytes: {earlier:.0f} earlier, {last:.0f} in the last tenth"
            print(line)
            if last > earlier * factor + amount:
                problems.append(line)
    return problems


def failures(churn: Churn) -> list[str]:
    failed = Counter(error.split(":")[0] for error in churn.errors)
    problems = []
    for name in (client.__name__ for client, _ in churn.clients()):
        first = next((f"; first: {error}" for error in churn.errors if error.startswith(name)), "")
        line = f"{name}: {churn.rounds[name]} rounds, {failed[name]} failed{first}"
        print(line)
        if 100 * failed[name] >= churn.rounds[name]:
            problems.append(line)
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath, help="the path of quorate")
    parser.add_argument("scheduler", type=os.path.abspath, help="the path of the example `scheduler`")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--memory-mib", type=int, default=384, help="the limit of each node")
    parser.add_argument("--plot", type=Path, default=Path("soak.svg"))
    arguments = parser.parse_args()
    with temporary_launcher() as launcher:
        soak = Soak(launcher, arguments.program, arguments.scheduler, arguments.memory_mib)
        soak.run(arguments.minutes)
        arguments.plot.write_text(soak.plot())
        problems = failures(soak.churn) + growth(soak.samples)
        peak = max(soak.status_mib(node, "VmHWM") for node in Nodes.NODES)
        line = f"peak memory of a node: {peak:.0f} of {arguments.memory_mib} MiB"
        print(line)
        if peak > arguments.memory_mib:
            problems.append(line)
        if problems:
            raise Failure("\n".join(problems))


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit("\n".join([f"error: {error}", *getattr(error, "__notes__", [])]))
