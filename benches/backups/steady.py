"""Puts at a steady rate, over the native protocol. `quorate bench` only finds the highest rate.

A put is sent when it is due, whatever has become of the earlier ones, and its latency counts from then. So a pause of
the cluster counts for each put that it delays. A value begins with the number of its put.
"""

import itertools
import os
import select
import socket
import struct
import time
from dataclasses import dataclass

from launcher import DEADLINE_S, Failure
from rig import Rig

VALUE_BYTES = 256
TICK_S = 0.001
# What an answer has before its ID. The other frames are the welcome and pings.
RESPONSE = b"\x81\xa8Response\x82\xa2id"
# The size of an unsigned number in MessagePack, by its first byte.
NUMBER_BYTES = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8}
# The tags depend only on the number of shards.
KNOWN_TAGS: dict[int, dict[int, bytes]] = {}


def text(value: str) -> bytes:
    return bytes([0xD9, len(value)]) + value.encode()


def fields(**values: bytes) -> bytes:
    """Returns a map in MessagePack, from values that are already encoded."""
    return bytes([0x80 + len(values)]) + b"".join(text(name) + value for name, value in values.items())


def frame(body: bytes) -> bytes:
    return struct.pack(">I", len(body)) + body


@dataclass
class Put:
    due: float
    answered: float | None = None


def find_tags(rig: Rig, shards: int) -> dict[int, bytes]:
    """Returns a hash tag for each shard. It leaves keys with the value `tag`."""
    tags = KNOWN_TAGS.setdefault(shards, {})
    candidates = (f"{{{number}}}" for number in itertools.count())
    while len(tags) < shards:
        tag = next(candidates)
        rig.run("put", tag, "tag")
        tags[rig.json("history", tag, "--limit=1")["shard"]] = tag.encode()
    return tags


class Steady:
    """Connects to the leader of each shard. Put N goes to the key `{TAG}/N % keys`, and to the shards in turn."""

    def __init__(self, rig: Rig, cluster: str, addresses: dict[int, str], keys: int) -> None:
        self.keys = keys
        self.puts: list[Put] = []
        self.unanswered = 0
        listed = rig.json("shard", "list")["shards"]
        leaders = {it["shard"]: addresses[it["leader"]] for it in listed if it["shard"]}
        tags = find_tags(rig, len(leaders))
        self.unread: dict[socket.socket, bytes] = {}
        self.shards: list[tuple[socket.socket, bytes, bytes]] = []
        for shard, address in leaders.items():
            host, port = address.split(":")
            connection = socket.create_connection((host, int(port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            hello = fields(version=b"\x01", cluster=text(cluster), node=b"\xc0", store=b"\x00")
            connection.sendall(frame(fields(Hello=hello)))
            self.unread[connection] = b""
            # The three places are for the ID, and for the lengths and bytes of the key and of the value.
            put = fields(do=fields(put=fields(key=b"\xc4%c%b", value=b"\xc5%b%b")))
            body = fields(Write=fields(stamp=b"\xc0", command=put))
            self.shards.append(
                (connection, tags[shard], fields(Request=fields(id=b"\xce%b", shard=bytes([shard]), body=body)))
            )

    def run(self, rate: int, seconds: float) -> None:
        """Sends puts for this time. The last ones are not answered yet."""
        began, first = time.monotonic(), len(self.puts)
        while (now := time.monotonic()) < began + seconds:
            frames = dict.fromkeys(self.unread, b"")
            for number in range(len(self.puts), first + int((now - began) * rate) + 1):
                connection, tag, request = self.shards[number % len(self.shards)]
                key = b"%b/%d" % (tag, number % self.keys)
                # Half of its bits are random, as in text that compresses to a half.
                value = (b"%d " % number + os.urandom(VALUE_BYTES // 2).hex().encode())[:VALUE_BYTES]
                frames[connection] += frame(
                    request % (number.to_bytes(4), len(key), key, len(value).to_bytes(2), value)
                )
                self.puts.append(Put(began + (number - first) / rate))
                self.unanswered += 1
            for connection, content in frames.items():
                if content:
                    connection.sendall(content)
            while (left_s := now + TICK_S - time.monotonic()) > 0:
                self.receive(left_s)
            self.receive(0)

    def receive(self, timeout_s: float) -> bool:
        """Returns whether anything has arrived."""
        ready = select.select(list(self.unread), [], [], timeout_s)[0]
        for connection in ready:
            if not (arrived := connection.recv(1 << 20)):
                raise Failure("a node has closed its connection")
            unread, now, start = self.unread[connection] + arrived, time.monotonic(), 0
            while (end := start + 4 + int.from_bytes(unread[start : start + 4])) <= len(unread):
                self.note(unread[start + 4 : end], now)
                start = end
            self.unread[connection] = unread[start:]
        return bool(ready)

    def note(self, packet: bytes, now: float) -> None:
        if not packet.startswith(RESPONSE):
            return
        answer = packet[len(RESPONSE) :]
        size = NUMBER_BYTES.get(answer[0], 0)
        if not answer.startswith(b"\xa6result\x81\xa2Ok", 1 + size):
            raise Failure(f"a put has failed, as it does if a busy machine causes an election: {packet!r}")
        self.puts[int.from_bytes(answer[1 : 1 + size]) if size else answer[0]].answered = now
        self.unanswered -= 1

    def finish(self) -> list[float]:
        """Waits for the answers, and returns the latencies in milliseconds."""
        while self.unanswered:
            if not self.receive(DEADLINE_S):
                raise Failure("a put has no answer")
        self.close()
        return [(put.answered - put.due) * 1000 for put in self.puts if put.answered]

    def close(self) -> None:
        for connection in self.unread:
            connection.close()
