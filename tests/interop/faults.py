"""Three members of `quorate etcd`, of which one has a faulty network or a full disk."""

import base64
import contextlib
import errno
import json
import os
import ssl
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

import firewall
from launcher import Command, EtcdMembers, wait_for
from support import Context, execute

MEMBERS = range(3)
DISK_BYTES = 512 << 20

# README.md describes them.
FAULTS = ("inward", "outward", "cut", "isolated", "full-disk")


class FaultyMembers(EtcdMembers):
    """Starts the members, each on a tmpfs, and picks a follower as the victim. Needs namespaces of its own.

    With `has_tls`, the client ports use the files of `create_certificates`.
    """

    def __init__(self, context: Context, *, has_tls: bool = False) -> None:
        self.context = context
        self.disks = [context.directory / f"m{member}.etcd" for member in MEMBERS]
        for disk in self.disks:
            disk.mkdir()
            execute(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "tmpfs", disk])
        tls = ssl.create_default_context(cafile=context.directory / "ca.crt") if has_tls else None
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
        )
        flags = ["--cert-file=tls.crt", "--key-file=tls.key"] if has_tls else []
        command: Command = [*firewall.IN_OWN_GROUP, context.binary, "etcd", *flags]
        super().__init__(context, command, scheme="https" if has_tls else "http")
        self.endpoints = [f"127.0.0.1:{port}" for port in self.client_ports]
        for member in MEMBERS:
            firewall.mark_connections(self.processes[member].pid)
        self.ids = [self.wait_for_put(member)["member_id"] for member in MEMBERS]
        self.fault: str | None = None
        self.victim = 0
        # The other end of a cut link.
        self.partner = 1
        self.move_leader(self.partner)

    def call(self, member: int, path: str, request: object) -> Any:
        with self.opener.open(f"{self.urls[member]}/v3/{path}", json.dumps(request).encode(), 10) as response:
            return json.load(response)

    def wait_for_put(self, member: int, size: int = 0) -> Any:
        """Repeats a put until it succeeds, and returns the header of the response."""
        request = {"key": base64.b64encode(b"filler").decode(), "value": base64.b64encode(os.urandom(size)).decode()}
        return wait_for(f"a put at m{member}", lambda: self.call(member, "kv/put", request))["header"]

    def status(self, member: int) -> Any:
        return wait_for(f"the status of m{member}", lambda: self.call(member, "maintenance/status", {}))

    def applied(self, member: int) -> int:
        # The index is 0, and so omitted, while the replica restarts.
        return int(self.status(member).get("raftAppliedIndex", 0))

    def healthy(self) -> list[int]:
        return [member for member in MEMBERS if member != self.victim]

    def leader(self) -> int:
        """Waits until both healthy members name the same leader, and returns it."""

        def agreed() -> str | None:
            first, second = (self.status(member).get("leader") for member in self.healthy())
            return first if first == second and first in self.ids else None

        return self.ids.index(wait_for("a leader", agreed))

    def move_leader(self, target: int) -> None:
        def leads() -> bool:
            if (leader := self.leader()) != target:
                self.call(leader, "maintenance/transfer-leadership", {"targetID": self.ids[target]})
            return self.leader() == target

        wait_for(f"m{target} to lead", leads)

    @contextlib.contextmanager
    def only_victim(self) -> Iterator[None]:
        """Refuses clients at the healthy members, so that a client with three endpoints settles on the victim."""
        ports = ", ".join(str(self.client_ports[member]) for member in self.healthy())
        chain = f"type filter hook input priority 0; tcp dport {{ {ports} }} reject with tcp reset;"
        execute(["nft", f"table ip clients {{\nchain input {{ {chain} }}\n}}"])
        yield
        firewall.run("nft delete table ip clients")

    def has_client_at_victim(self, pid: int) -> bool:
        port = self.client_ports[self.victim]
        return f"pid={pid}," in execute(["ss", "-tnp", "state", "established", f"dport = :{port}"])

    def inject(self, fault: str) -> None:
        """Starts a fault, and writes until the victim's replica stands still."""
        # A replica goes on for a while: a leader sends some hundred entries without an acknowledgement, and the
        # present segment of the log has its space already.
        puts, size = {"outward": (150, 0), "full-disk": (8, 1 << 19)}.get(fault, (1, 0))

        def has_effect() -> bool:
            before = self.applied(self.victim)
            for _ in range(puts):
                self.wait_for_put(self.partner, size)
            time.sleep(1)
            # A leader that does not reach all members hands over to one that does.
            return self.applied(self.victim) == before or (fault == "cut" and self.leader() != self.partner)

        # A busy machine may have caused an election.
        self.move_leader(self.partner)
        self.fault = fault
        if fault == "full-disk":
            self.fill_disk()
        self.drop_packets()
        wait_for("an effect of the fault", has_effect)

    def fill_disk(self) -> None:
        with (self.disks[self.victim] / "filler").open("wb", buffering=0) as filler:
            try:
                while True:
                    filler.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def drop_packets(self) -> None:
        outward = [firewall.opened_by(process.pid) for process in self.processes]
        inward = [firewall.accepted_at(port) for port in self.peer_ports]
        victim, partner = self.victim, self.partner
        match self.fault:
            case "inward":
                firewall.add_rules([inward[victim]], "drop")
            case "outward":
                firewall.add_rules([outward[victim]], "drop")
            case "isolated":
                to_peers = [f"{outward[victim]} {inward[member]}" for member in self.healthy()]
                firewall.add_rules([inward[victim], *to_peers], "drop")
            case "cut":
                both_ways = [f"{outward[victim]} {inward[partner]}", f"{outward[partner]} {inward[victim]}"]
                firewall.add_rules(both_ways, "drop")

    def heal(self) -> None:
        """Ends the fault, and waits until the victim's replica has caught up."""
        self.fault = None
        firewall.run("nft flush chain ip faults input")
        (self.disks[self.victim] / "filler").unlink(missing_ok=True)
        index = self.applied(self.leader())
        wait_for("the victim to catch up", lambda: self.applied(self.victim) >= index)

    def kill_leader(self) -> int:
        leader = self.leader()
        self.context.kill(self.processes[leader])
        return leader

    def restart(self, member: int) -> None:
        command = self.processes[member].args
        assert isinstance(command, list)
        self.processes[member] = self.context.start(f"m{member}", command)
        # The rules tell the members apart by their process IDs.
        firewall.mark_connections(self.processes[member].pid)
        self.drop_packets()
