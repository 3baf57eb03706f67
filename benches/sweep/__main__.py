"""Looks for the calls in which Quorate is slower than etcd, and measures the pause after a leader goes silent.

All clients use a follower. The systems take turns, each with a new cluster. benches/peers/src/sweep.rs has the calls.
Needs cargo and openssl, and takes about ten minutes.

With --faults, it measures puts while the leader has a faulty disk, CPU or network; faults.py has the method. That needs
root on Linux, cc, ip, nft and setpriv, but no cargo. A round takes about ten minutes.
"""

import argparse
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import faults
from launcher import temporary_launcher
from members import PACKAGE, PEERS, USER, Members, Setup

SETUPS = {
    "plain": Setup(),
    "secure": Setup(is_secure=True, memory_mib=256),
    "distant": Setup(is_secure=True, memory_mib=256, round_trip_ms=10),
    "silent": Setup(),
}
TRIALS_PER_ROUND = 5
# A writer repeats its put after this many seconds. etcd takes seven to give up one that it has forwarded.
PATIENCE = 0.05


def calls(members: Members, setup: Setup, options: list[str]) -> Iterator[tuple[str, float]]:
    follower = (members.leader() + 1) % 3
    command = [PEERS, "sweep", f"127.0.0.1:{members.client_ports[follower]}", *options]
    environment = dict(os.environ)
    if setup.is_secure:
        environment |= {"ETCD_CA": members.authority, "ETCD_TOKEN": members.add_user(follower)}
        command += ["--user", USER]
    for line in subprocess.check_output(command, env=environment, text=True).splitlines():
        name, figure = line.split("\t")
        yield name, float(figure)


def pauses(members: Members) -> Iterator[tuple[str, float]]:
    for _ in range(TRIALS_PER_ROUND):
        leader = members.leader()
        follower = (leader + random.choice([1, 2])) % 3
        stop_at = time.monotonic() + random.uniform(0.3, 0.5)
        while time.monotonic() < stop_at:
            members.put(follower, 10)
        began = time.monotonic()
        members.processes[leader].send_signal(signal.SIGSTOP)
        os.waitpid(members.processes[leader].pid, os.WUNTRACED)
        while time.monotonic() < began + 60:
            with contextlib.suppress(OSError):
                members.put(follower, PATIENCE)
                break
        else:
            sys.exit("no put has succeeded within a minute after the stop of the leader")
        yield "pause after SIGSTOP of the leader, ms", 1000 * (time.monotonic() - began)
        members.processes[leader].send_signal(signal.SIGCONT)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 benches/sweep", description=__doc__)
    parser.add_argument("quorate", type=Path, help="the quorate program")
    parser.add_argument("etcd", type=Path, help="the etcd program")
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=list(SETUPS))
    parser.add_argument("--rounds", type=int, help="default: 3, or 1 with --faults")
    parser.add_argument("--ms", type=int, default=1000, help="the duration of each measurement")
    parser.add_argument("--only", default="", metavar="TEXT", help="only the calls whose names contain this")
    parser.add_argument("--json", action="store_true", help="print the figure of every round")
    group = parser.add_argument_group("faults at the leader")
    group.add_argument("--faults", nargs="*", choices=faults.FAULTS, help="measure these faults, or all of them")
    group.add_argument("--settle", type=float, default=30, help="the seconds of a slowdown that its median leaves out")
    group.add_argument("--seconds", type=float, default=15, help="the duration over which the median is taken")
    args = parser.parse_args()
    programs = [("quorate-etcd", [str(args.quorate.resolve()), "etcd"]), ("etcd", [str(args.etcd.resolve())])]
    if args.faults is not None:
        if args.only:
            parser.error("--only does not apply to --faults")
        show = faults.print_json if args.json else faults.print_table
        show(faults.measure(programs, args.faults or list(faults.FAULTS), args.rounds or 1, args.settle, args.seconds))
        return
    args.rounds = args.rounds or 3
    subprocess.run(["cargo", "build", "--release", "--locked", "--target-dir=target"], cwd=PACKAGE, check=True)
    options = [f"--ms={args.ms}", f"--only={args.only}"]
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(args.rounds):
        for setup in args.setups:
            for system, program in programs:
                print(f"round {number + 1} of {args.rounds}: {setup}, {system}", file=sys.stderr)
                with temporary_launcher() as launcher:
                    members = Members(launcher, program, SETUPS[setup])
                    rows = pauses(members) if setup == "silent" else calls(members, SETUPS[setup], options)
                    for name, figure in rows:
                        figures[f"{setup}: {name}"][system].append(figure)
        programs.reverse()
    if args.json:
        print(json.dumps(figures))
        return
    print(f"{'calls/s, unless a unit is given':48}{'Quorate':>10}{'etcd':>10}{'ratio':>8}")
    for name, rounds in figures.items():
        ours = median(rounds["quorate-etcd"])
        theirs = median(rounds["etcd"])
        print(f"{name:48}{ours:10.1f}{theirs:10.1f}{ours / theirs:8.2f}")


if __name__ == "__main__":
    main()
