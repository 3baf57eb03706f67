"""Raw requests in the protocol of c8b55f2, and conversations, which keep them with their results.

A conversation is JSON. Bytes are strings that begin with `b:` and have one character for each byte. The IDs of leases
and sessions differ between clusters, so `id:N` stands for the Nth that a response has named.
"""

import socket
import struct
import time
from typing import Any, TypedDict

import msgpack

from cluster import DEADLINE_S, Cluster, Failure


class Step(TypedDict):
    group: int
    body: Any
    result: Any


class Connection:
    """A connection to one node."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=DEADLINE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.send({"Hello": {"version": 1}})

    def send(self, packet: Any) -> None:
        body = msgpack.packb(packet)
        self.socket.sendall(struct.pack(">I", len(body)) + body)

    def ask(self, group: int, body: Any) -> Any:
        self.send({"Request": {"id": 1, "group": group, "body": body}})
        while True:
            (length,) = struct.unpack(">I", self._read(4))
            ((kind, contents),) = msgpack.unpackb(self._read(length), strict_map_key=False).items()
            if kind == "Response":
                return contents["result"]
            if kind == "Ping":
                self.send({"Pong": contents})
            elif kind != "Welcome":
                raise Failure(f"the node sends {kind}: {contents}")

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionError("closed by the node")
            data += more
        return data


class Conversation:
    """Sends requests to the leaders of a cluster, and keeps them with their results."""

    def __init__(self, cluster: Cluster) -> None:
        self.steps: list[Step] = []
        self.ids: list[Any] = []
        self._addresses = cluster.addresses
        self._leaders: dict[int, Connection] = {}

    def ask(self, body: Any, group: int = 1) -> Any:
        result = self._to_json(self._ask_leader(group, self.to_wire(body)))
        self.steps.append({"group": group, "body": body, "result": result})
        return result

    def write(self, command: Any, stamp: Any = None, group: int = 1) -> Any:
        return self.ask({"Write": {"stamp": stamp, "command": command}}, group)

    def read(self, query: Any, group: int = 1) -> Any:
        return self.ask({"Read": {"query": query}}, group)

    def with_ids(self, value: Any) -> Any:
        """Replaces `id:N` with the ID, for another conversation with the same data."""
        if isinstance(value, dict):
            return {key: self.with_ids(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.with_ids(item) for item in value]
        return self.ids[int(value[3:])] if isinstance(value, str) and value.startswith("id:") else value

    def to_wire(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self.to_wire(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.to_wire(item) for item in value]
        is_bytes = isinstance(value, str) and value.startswith("b:")
        return value[2:].encode("latin-1") if is_bytes else self.with_ids(value)

    def _to_json(self, value: Any) -> Any:
        if isinstance(value, dict) and value.keys() == {"group", "index"}:
            if value not in self.ids:
                self.ids.append(value)
            return f"id:{self.ids.index(value)}"
        if isinstance(value, dict):
            return {key: self._to_json(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self._to_json(item) for item in value]
        return "b:" + value.decode("latin-1") if isinstance(value, bytes) else value

    def _ask_leader(self, group: int, body: Any) -> Any:
        deadline, attempt = time.monotonic() + DEADLINE_S, 0
        while time.monotonic() < deadline:
            try:
                if group not in self._leaders:
                    self._leaders[group] = Connection(self._addresses[attempt % len(self._addresses)])
                result = self._leaders[group].ask(group, body)
                error = result.get("Err", {"Refused": None})
                if "Refused" in error or "Invalid" in error:
                    return result
            except ConnectionError:
                pass
            if connection := self._leaders.pop(group, None):
                connection.socket.close()
            attempt += 1
            time.sleep(0.02)
        raise Failure(f"group {group} has no leader")
