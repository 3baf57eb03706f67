"""Three members with 128 MiB of memory and 256 MiB of disk serve a kube-apiserver, through restarts.

Their directories are first written without limits. The limits are settings, and this check measures what the members
use. `--full` runs for ten minutes.
"""

import contextlib
import itertools
import time
from pathlib import Path

from check_kubernetes import MAPS, ApiServer, create_certificates, named
from check_recovery import wait_until_ready
from check_takeover import MEMBERS, Members
from launcher import Command, Failure, wait_for
from support import Context, expect

MIB = 1 << 20
MEMORY, DISK = 128 * MIB, 256 * MIB
OBJECTS = 1000
OBJECT_BYTES = 2000
WRITES_PER_S = 50
RESTARTS = 10


def disk_bytes(directory: Path) -> int:
    total = 0
    for file in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def peak_memory(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def content(number: int, version: int) -> dict[str, object]:
    return named(f"object-{number}", data={"text": str(version).ljust(OBJECT_BYTES, ".")})


def start_small(members: Members, member: int) -> None:
    command: Command = ["env", "QUORATE_ETCD_SETTINGS=small.toml", *members.quorate(member)]
    members.processes[member] = members.context.start(f"quorate-{member}", command)


def run(context: Context) -> str:
    create_certificates(context)
    (context.directory / "small.toml").write_text(f"[node]\nmax_memory_bytes = {MEMORY}\nmax_disk_bytes = {DISK}\n")
    members = Members(context, tls=True)
    members.start_quorate()
    api = ApiServer(context, "apiserver", [url.removeprefix("https://") for url in members.clients.values()])
    versions = dict.fromkeys(range(OBJECTS), 0)
    for number in versions:
        api.call("POST", MAPS, content(number, 0))

    def restart(victims: list[int]) -> None:
        members.kill(victims)
        for member in victims:
            start_small(members, member)
        for member in victims:
            wait_until_ready(members, member)
        # The API server reconnects at its own pace, and its calls wait meanwhile.
        wait_for("the API server", lambda: api.status_of("/readyz/etcd") == 200, 120)

    seconds = 600 if context.is_full else 30
    writes = itertools.count(1)
    memory = disk = 0
    for turn in range(RESTARTS):
        restart(list(MEMBERS) if turn % 4 == 0 else [list(MEMBERS)[turn % len(MEMBERS)]])
        end = time.monotonic() + seconds / RESTARTS
        while time.monotonic() < end:
            version = next(writes)
            api.call("PUT", f"{MAPS}/object-{version % OBJECTS}", content(version % OBJECTS, version))
            versions[version % OBJECTS] = version
            if version % WRITES_PER_S == 0:
                disk = max(disk, *(disk_bytes(members.directory(member)) for member in MEMBERS))
            time.sleep(1 / WRITES_PER_S)
        found = {item["metadata"]["name"]: item["data"]["text"] for item in api.call("GET", MAPS)["items"]}
        lost = [number for number, version in versions.items() if int(found[f"object-{number}"].strip(".")) != version]
        expect(lost, [], "the objects without their last write")
        memory = max(memory, *(peak_memory(process.pid) for process in members.processes.values()))
    summary = f"{next(writes) - 1} writes; a member has used {memory // MIB} MiB of memory, {disk // MIB} MiB of disk"
    if memory > MEMORY or disk > DISK:
        raise Failure(summary)
    return summary
