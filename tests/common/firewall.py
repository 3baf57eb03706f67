"""Drops and delays the packets between members, in a private network namespace."""

import ctypes
import fcntl
import os
import select
import struct
import subprocess
import time
from collections import deque
from pathlib import Path
from threading import Event

from launcher import Failure

CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
MTU = 65535

# All members share an address. This prefix gives each its process ID as its group, which nft can match.
IN_OWN_GROUP = ["sh", "-c", 'exec setpriv --regid=$$ --clear-groups "$@"', "-"]
# Faults apply at the input, because the sender would notice a drop at the output. The counter turns on
# connection tracking before the members connect.
TABLE = """table ip faults {
    chain output { type filter hook output priority 0; ct state new counter; }
    chain input { type filter hook input priority 0; }
}"""


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def isolate() -> None:
    """Moves this thread, and what it starts later, into a new namespace. Call it before the other functions."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise Failure(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}; run as root")
    run("ip link set lo up")
    subprocess.run(["nft", TABLE], check=True)


def mark_connections(pid: int) -> None:
    """Prepares `opened_by` for a member."""
    run(f"nft add rule ip faults output ct direction original meta skgid {pid} ct mark set {pid}")


def opened_by(pid: int) -> str:
    """Matches both directions of the connections that a member has opened."""
    return f"ct mark {pid}"


def accepted_at(port: int) -> str:
    """Matches both directions of the connections to a port."""
    return f"ct original proto-dst {port}"


def add_rules(matches: list[str], action: str) -> None:
    run("nft " + "; ".join(f"add rule ip faults input iif lo ip protocol tcp {it} {action}" for it in matches))


def delay(matches: list[str], seconds: float, done: Event) -> None:
    """Delays packets until `done` is set. They pass through a TUN device, because some kernels lack netem."""
    with open("/dev/net/tun", "r+b", buffering=0) as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN | IFF_NO_PI))
        for setting in "all/rp_filter=0", "delay/rp_filter=0", "delay/accept_local=1", "delay/route_localnet=1":
            name, value = setting.split("=")
            Path("/proc/sys/net/ipv4/conf", name).write_text(value)
        run(f"ip link set delay up mtu {MTU}")
        run("ip route add 192.0.2.1 dev delay")
        add_rules(matches, "dup to 192.0.2.1 device delay drop")
        packets: deque[tuple[float, bytes]] = deque()
        while not done.is_set():
            wait = packets[0][0] - time.monotonic() if packets else seconds
            if wait <= 0:
                device.write(packets.popleft()[1])
            elif select.select([device], [], [], wait)[0]:
                packets.append((time.monotonic() + seconds, device.read(MTU)))
