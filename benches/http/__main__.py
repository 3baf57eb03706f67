"""Measures the HTTP API: python3 benches/http QUORATE ETCD

Gets and puts of 256 bytes go to each of three members in turn, and are compared with etcd's JSON gateway. Then ten
folders are listed, with 100,000 keys and with a million. Quorate has four shards. The CPU time is that of all members.
Needs wrk, and takes about two minutes.
"""

import base64
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import EtcdMembers, Nodes, Process, temporary_launcher, wait_for_url

MEMBERS = range(3)
VALUE = "v" * 256
SECONDS = 2
# Gives each request a new key.
NUMBERED = """
local count = 0
request = function() count = count + 1; return wrk.format(nil, nil, {["Idempotency-Key"] = "%d-" .. count}) end
"""


class Request(NamedTuple):
    method: str
    path: str
    body: str = ""
    has_key: bool = False


class Cluster:
    def __init__(self, processes: Iterable[Process], urls: list[str], probe: str) -> None:
        self.processes = list(processes)
        self.urls = urls
        for url in urls:
            wait_for_url(url + probe)

    def cpu_seconds(self) -> float:
        stats = [Path(f"/proc/{it.pid}/stat").read_text().rsplit(")", 1)[1].split() for it in self.processes]
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def measure(self, member: int, request: Request, connections: int) -> tuple[float, float]:
        """Returns the requests per second, and the microseconds of CPU time for one."""
        script = f"wrk.method = '{request.method}'\nwrk.body = '{request.body}'\n"
        Path("request.lua").write_text(script + (NUMBERED % time.time_ns() if request.has_key else ""))
        before = self.cpu_seconds()
        command = ["wrk", "-t1", f"-c{connections}", f"-d{SECONDS}", "-srequest.lua", self.urls[member] + request.path]
        report = subprocess.check_output(command, text=True)
        assert "Non-2xx" not in report and "Socket errors" not in report, report
        count, seconds = map(float, re.findall(r"(\d+) requests in ([\d.]+)s", report)[0])
        return count / seconds, 1e6 * (self.cpu_seconds() - before) / count


def cells(rounds: list[tuple[float, float]]) -> str:
    return " | ".join(f"{statistics.mean(column):,.0f}" for column in zip(*rounds, strict=True))


def compare(ours: Cluster, theirs: Cluster) -> None:
    key, value = (base64.b64encode(text.encode()).decode() for text in ("key", VALUE))
    put = Request("PUT", "/v1/kv/key", VALUE), Request("POST", "/v3/kv/put", json.dumps({"key": key, "value": value}))
    get = Request("GET", "/v1/kv/key"), Request("POST", "/v3/kv/range", json.dumps({"key": key}))
    print("| request | connections | Quorate, 1/s | CPU, µs | etcd, 1/s | CPU, µs |")
    for name, (our_request, their_request) in {"put": put, "get": get}.items():
        for connections in (1, 64):
            our_rounds, keyed_rounds, their_rounds = [], [], []
            for member in MEMBERS:
                our_rounds.append(ours.measure(member, our_request, connections))
                if name == "put":
                    keyed_rounds.append(ours.measure(member, our_request._replace(has_key=True), connections))
                their_rounds.append(theirs.measure(member, their_request, connections))
            print(f"| {name} | {connections} | {cells(our_rounds)} | {cells(their_rounds)} |", flush=True)
            if keyed_rounds:
                print(f"| put with `Idempotency-Key` | {connections} | {cells(keyed_rounds)} | | |", flush=True)


def list_folders(cluster: Cluster, nodes: Nodes) -> None:
    request = Request("GET", "/v1/kv?prefix=d/&separator=/")
    print("| keys | lists/s | CPU, µs |")
    small = "".join(f'{{"key":"s/{n % 100}/{n}","value":"v"}}\n' for n in range(500))
    subprocess.check_output([nodes.binary, "batch", "--no-atomic", "--config", nodes.config], input=small.encode())
    many = Request("GET", "/v1/kv?prefix=s/&separator=/")
    print(f"| 500, in 100 folders | {cells([cluster.measure(member, many, 1) for member in MEMBERS])} |")
    for keys in (range(100_000), range(100_000, 1_000_000)):
        lines = "".join(f'{{"key":"d/{n % 10}/{n}","value":"v"}}\n' for n in keys)
        subprocess.check_output([nodes.binary, "batch", "--no-atomic", "--config", nodes.config], input=lines.encode())
        with urllib.request.urlopen(cluster.urls[0] + request.path) as response:
            assert len(json.load(response)["folders"]) == 10
        # The members finish their snapshots.
        time.sleep(3)
        print(f"| {keys.stop:,} | {cells([cluster.measure(member, request, 1) for member in MEMBERS])} |")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    program, etcd = map(os.path.abspath, sys.argv[1:])
    with temporary_launcher() as launcher, contextlib.chdir(launcher.directory):
        port = launcher.port()
        settings = f'[http]\naddress = "127.0.0.{{id}}:{port}"\napi = "write"\n'
        nodes = Nodes(launcher, Path(program), "bench", settings, shards=4, election_timeout_ms=None)
        urls = [f"http://127.0.0.{node}:{port}" for node in nodes.NODES]
        ours = Cluster(nodes.processes.values(), urls, "/health/ready")
        members = EtcdMembers(launcher, [etcd])
        compare(ours, Cluster(members.processes, members.urls, "/health"))
        list_folders(ours, nodes)


if __name__ == "__main__":
    main()
