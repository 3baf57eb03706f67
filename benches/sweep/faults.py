"""Injects a fault at the leader, and measures sequential puts at a healthy follower.

A put is repeated until it succeeds, and its latency includes all attempts. The pause is the longest latency since the
fault began. The failures are the attempts that were refused or timed out. Of several rounds, the median is shown.
"""

import errno
import json
import math
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from statistics import median
from threading import Event

import firewall
from launcher import temporary_launcher
from members import Members, Setup

PUT_INTERVAL_S = 0.05
WARM_UP_S = 2
# etcd takes seven seconds to give up a put that it has forwarded, which would hide how soon it has a new leader.
OUTAGE_TIMEOUT_S = 0.2
SLOWDOWN_TIMEOUT_S = 10
# The figures of a trial, and the decimals with which they are shown.
COLUMNS = {"median, ms": 1, "longest pause, ms": 0, "failures": 0}

# The rounds of each column, by system.
Results = dict[str, dict[str, list[float]]]


@dataclass(frozen=True)
class Fault:
    title: str
    # The leader keeps working, so the system gets time to react before the median is taken.
    is_slowdown: bool = False
    sync_delay_ms: int = 0
    sync_errno: int = 0

    @property
    def affects_disk(self) -> bool:
        return bool(self.sync_delay_ms or self.sync_errno)


FAULTS = {
    "none": Fault("none"),
    "slow-syncs": Fault("syncs of 200 ms", is_slowdown=True, sync_delay_ms=200),
    "stalled-syncs": Fault("stalled syncs", sync_delay_ms=86_400_000),
    "full-disk": Fault("full disk", sync_errno=errno.ENOSPC),
    "crawl": Fault("runs 10 ms in every 100", is_slowdown=True),
    "slow-links": Fault("links 100 ms slower", is_slowdown=True),
    "loss": Fault("20 % packet loss", is_slowdown=True),
    "inward": Fault("peer port blocked inward"),
    "outward": Fault("peer port blocked outward"),
    "cut": Fault("link to this follower cut"),
}


def inject(name: str, members: Members, leader: int, follower: int, done: Event) -> None:
    """Starts a fault. If the fault needs continuous work, this returns only when `done` is set."""
    fault = FAULTS[name]
    process = members.processes[leader]
    outward = [firewall.opened_by(it.pid) for it in members.processes]
    inward = [firewall.accepted_at(port) for port in members.peer_ports]
    links = [inward[leader], outward[leader]]
    if fault.affects_disk:
        (members.directory / f"disk-{process.pid}").write_text(f"{fault.sync_delay_ms} {fault.sync_errno}")
    match name:
        case "crawl":
            while not done.wait(0.01):
                process.send_signal(signal.SIGSTOP)
                time.sleep(0.09)
                process.send_signal(signal.SIGCONT)
        case "slow-links":
            # Half of the round trip in each direction.
            firewall.delay(links, 0.05, done)
        case "loss":
            firewall.add_rules(links, "numgen random mod 100 < 20 drop")
        case "inward":
            firewall.add_rules([inward[leader]], "drop")
        case "outward":
            firewall.add_rules([outward[leader]], "drop")
        case "cut":
            both_ways = [f"{outward[leader]} {inward[follower]}", f"{outward[follower]} {inward[leader]}"]
            firewall.add_rules(both_ways, "drop")


def puts(members: Members, follower: int, timeout: float, settle: float, seconds: float) -> dict[str, float]:
    """Puts for `settle + seconds`. The times are infinite if no put succeeds in the second half of `seconds`."""
    began = time.monotonic()
    end = began + settle + seconds
    last_success = began
    first_attempt = None
    latencies = []
    pause = 0.0
    failures = 0
    while (attempt := time.monotonic()) < end:
        first_attempt = first_attempt or attempt
        try:
            members.put(follower, timeout)
        except (OSError, HTTPException):
            failures += 1
            latency = time.monotonic() - first_attempt
        else:
            last_success = time.monotonic()
            latency = last_success - first_attempt
            first_attempt = None
            if last_success >= began + settle:
                latencies.append(latency)
        pause = max(pause, latency)
        time.sleep(max(0, attempt + PUT_INTERVAL_S - time.monotonic()))
    has_recovered = last_success > end - seconds / 2
    return {
        "median, ms": 1000 * median(latencies) if has_recovered else math.inf,
        "longest pause, ms": 1000 * pause if has_recovered else math.inf,
        "failures": failures,
    }


def trial(name: str, program: list[str], settle: float, seconds: float) -> dict[str, float]:
    fault = FAULTS[name]
    firewall.isolate()
    with temporary_launcher() as launcher, ThreadPoolExecutor() as pool:
        if fault.affects_disk:
            wrapper = str(launcher.directory / "faulty_disk")
            subprocess.run(["cc", "-pthread", "-o", wrapper, Path(__file__).with_name("faulty_disk.c")], check=True)
            program = [wrapper, *program]
        members = Members(launcher, [*firewall.IN_OWN_GROUP, *program], Setup())
        for process in members.processes:
            firewall.mark_connections(process.pid)
        puts(members, (members.leader() + 1) % 3, SLOWDOWN_TIMEOUT_S, 0, WARM_UP_S)
        leader = members.leader()
        follower = (leader + 1) % 3
        done = Event()
        injection = pool.submit(inject, name, members, leader, follower, done)
        try:
            if fault.is_slowdown:
                return puts(members, follower, SLOWDOWN_TIMEOUT_S, settle, seconds)
            return puts(members, follower, OUTAGE_TIMEOUT_S, 0, seconds)
        finally:
            done.set()
            injection.result()


def measure(
    programs: list[tuple[str, list[str]]], names: list[str], rounds: int, settle: float, seconds: float
) -> Iterator[tuple[str, Results]]:
    """Yields the title of each fault, and its results."""
    for name in names:
        results: Results = {column: defaultdict(list) for column in COLUMNS}
        for _ in range(rounds):
            for system, program in programs:
                for column, figure in trial(name, program, settle, seconds).items():
                    results[column][system].append(figure)
            programs = programs[::-1]
        yield FAULTS[name].title, results


def cells(ours: float, theirs: float, decimals: int) -> str:
    figures = [f"{it:.{decimals}f}" if math.isfinite(it) else "fails" for it in (ours, theirs)]
    ratio = f"{ours / theirs:.2f}" if theirs and math.isfinite(ours + theirs) else "-"
    return f"{figures[0]:>11}{figures[1]:>8}{ratio:>7}"


def print_table(rows: Iterator[tuple[str, Results]]) -> None:
    """Prints each row as soon as it is measured."""
    print(" " * 26 + "".join(f"{column:>26}" for column in COLUMNS))
    print(f"{'fault at the leader':26}" + f"{'Quorate':>11}{'etcd':>8}{'ratio':>7}" * len(COLUMNS), flush=True)
    for title, results in rows:
        row = f"{title:26}"
        for column, decimals in COLUMNS.items():
            row += cells(median(results[column]["quorate-etcd"]), median(results[column]["etcd"]), decimals)
        print(row, flush=True)


def print_json(rows: Iterator[tuple[str, Results]]) -> None:
    """A time is null if the puts have kept failing."""
    figures = {
        f"{title}: {column}": {
            system: [it if math.isfinite(it) else None for it in rounds] for system, rounds in systems.items()
        }
        for title, results in rows
        for column, systems in results.items()
    }
    print(json.dumps(figures))
