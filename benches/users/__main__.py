"""Measures what users leave behind: python3 benches/users PROGRAM

Three members have 256 MiB each. Every user connects to one of them, logs in, puts a key under a lease, renews and
revokes the lease, and disconnects. The open files and the idle CPU time are measured before and after. The exit code is
1 if a call fails or if either has grown, apart from the files of the log. Needs the package msgpack, and takes up to
two minutes.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import socket
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import EtcdMembers, Failure, temporary_launcher, wait_for_url

HOST = "127.0.0.1"
CLIENTS = 12
PASSWORD = "secret"
TIMEOUT_S = 30
# The time for which the members may finish their work before a measurement, and the length of a measurement.
SETTLE_S = 5
IDLE_S = 15
# The growth that counts as noise.
SPARE_CPU_FACTOR = 1.5


class CallError(Exception):
    pass


class Member(NamedTuple):
    pid: int
    client_port: int
    peer_port: int


class Usage(NamedTuple):
    files: int
    # The segments of the log, whose number follows the writes since the last snapshot, and a few other files.
    on_disk: int
    cpu_ms_per_s: float
    memory_mib: float


class Client:
    """A connection for etcd's API in JSON."""

    def __init__(self, member: Member) -> None:
        self.connection = http.client.HTTPConnection(HOST, member.client_port, timeout=TIMEOUT_S)
        self.headers: dict[str, str] = {}

    def call(self, path: str, **request: object) -> Any:
        self.connection.request("POST", f"/v3/{path}", json.dumps(request), self.headers)
        response = self.connection.getresponse()
        answer = json.loads(response.read())
        if response.status != 200 or "error" in answer:
            raise CallError(f"{path}: {answer}")
        return answer

    def close(self) -> None:
        self.connection.close()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@contextlib.contextmanager
def cluster(program: str) -> Iterator[list[Member]]:
    with temporary_launcher(keeps_logs=False) as launcher:
        members = EtcdMembers(launcher, [program, "etcd", "--bcrypt-cost=4", "--log-level=error"], memory_mib=256)
        for url in members.urls:
            wait_for_url(f"{url}/v3/kv/range", json.dumps({"key": encode("ready")}).encode())
        pids = [process.pid for process in members.processes]
        yield list(map(Member, pids, members.client_ports, members.peer_ports))


def ask(member: Member, request: object) -> Any:
    """Sends an admin request to the main port, and returns its result."""
    with socket.create_connection((HOST, member.peer_port), TIMEOUT_S) as stream, stream.makefile("rb") as file:

        def send(packet: object) -> None:
            frame = msgpack.packb(packet)
            stream.sendall(struct.pack(">I", len(frame)) + frame)

        send({"Hello": {"version": 1}})
        send({"Request": {"id": 1, "shard": 1, "body": {"Admin": request}}})
        while length := file.read(4):
            packet = msgpack.unpackb(file.read(*struct.unpack(">I", length)), strict_map_key=False)
            if "Ping" in packet:
                send({"Pong": packet["Ping"]})
            elif "Response" in packet:
                return packet["Response"]["result"]
    raise CallError("the member has closed the connection")


def ask_leader(members: Sequence[Member], request: object) -> Any:
    errors = []
    for member in members:
        result = ask(member, request)
        if "Ok" in result and "Refused" not in result["Ok"]["Admin"]:
            return result["Ok"]["Admin"]
        errors.append(result)
    raise CallError(f"no member has served the request: {errors}")


def add_users(members: Sequence[Member], names: Sequence[str]) -> None:
    with contextlib.closing(Client(members[0])) as client:
        client.call("auth/role/add", name="host")
        permission = {"permType": "READWRITE", "key": encode("hosts/"), "range_end": encode("hosts0")}
        client.call("auth/role/grant", name="host", perm=permission)
        for name in ("root", "host"):
            client.call("auth/user/add", name=name, password=PASSWORD)
            client.call("auth/user/grant", user=name, role=name)
        # Each change writes all users, so they are added in one change, as by a restore.
        roster = ask_leader(members, {"Roster": {"hashes": True, "stale": False}})["Roster"]
        for table in (roster["users"], roster["accounts"]["users"]):
            table.update(dict.fromkeys(names, table["host"]))
        ask_leader(members, {"ChangeCatalog": {"request": 1, "change": {"Account": {"Merge": roster}}}})
        client.call("auth/enable")


def visit(member: Member, name: str) -> None:
    with contextlib.closing(Client(member)) as client:
        client.headers["Authorization"] = client.call("auth/authenticate", name=name, password=PASSWORD)["token"]
        lease = client.call("lease/grant", TTL=60)["ID"]
        client.call("kv/put", key=encode(f"hosts/{name}"), lease=lease)
        client.call("lease/keepalive", ID=lease)
        client.call("lease/revoke", ID=lease)


def cpu_seconds(member: Member) -> float:
    """Reads the CPU clock of the process, which is finer than the ticks in /proc. See clock_getcpuclockid(3)."""
    return time.clock_gettime((~member.pid << 3) | 2)


def measure(members: Sequence[Member], label: str) -> Usage:
    """Prints and returns the sums over all members, so that it does not matter which of them leads."""
    # A port opens the connections that all users share at its first calls.
    for member in members:
        visit(member, "root")
    time.sleep(SETTLE_S)
    before = sum(map(cpu_seconds, members))
    time.sleep(IDLE_S)
    cpu_ms_per_s = 1000 * (sum(map(cpu_seconds, members)) - before) / IDLE_S
    files = [file for member in members for file in Path(f"/proc/{member.pid}/fd").iterdir()]
    pages = sum(int(Path(f"/proc/{member.pid}/statm").read_text().split()[1]) for member in members)
    usage = Usage(len(files), sum(map(Path.is_file, files)), cpu_ms_per_s, pages * os.sysconf("SC_PAGE_SIZE") / 2**20)
    print(
        f"{label}: {usage.files} open files ({usage.on_disk} on disk), idle CPU time {usage.cpu_ms_per_s:.1f} ms/s, "
        f"{usage.memory_mib:.0f} MiB resident, in {len(members)} members together",
        flush=True,
    )
    return usage


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=os.path.abspath, help="the path of quorate")
    parser.add_argument("--users", type=int, default=10_000)
    arguments = parser.parse_args()
    names = [f"host{number}" for number in range(arguments.users)]
    with cluster(arguments.program) as members:
        add_users(members, names)
        before = measure(members, "before")
        began = time.monotonic()
        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(visit, members * len(names), names))
        print(f"{len(names)} users have come and gone in {time.monotonic() - began:.0f} s", flush=True)
        after = measure(members, "after")
    if after.files - after.on_disk > before.files - before.on_disk:
        sys.exit("the users have left open files behind")
    if after.cpu_ms_per_s > SPARE_CPU_FACTOR * before.cpu_ms_per_s:
        sys.exit("the idle CPU time has grown")


if __name__ == "__main__":
    try:
        main()
    except (CallError, Failure, OSError) as error:
        sys.exit(f"error: {error}")
