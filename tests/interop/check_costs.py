"""Measures that the cost of a call does not grow with the keys and watchers that it does not concern.

Each figure is a ratio of the CPU time of all nodes, or of the bytes between them, within one run.
"""

import base64
import contextlib
import http.client
import json
import re
import socket
import statistics
import struct
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from launcher import DEADLINE_S, Failure, wait_for
from support import Cluster, Context, execute, expect

FEW = 1000
PAGE = 500
ROUNDS = 7
STREAMS_PER_CONNECTION = 4000


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix(text: str) -> dict[str, Any]:
    return {"key": b64(text), "range_end": b64(text[:-1] + chr(ord(text[-1]) + 1))}


class Client:
    """A connection that makes calls in JSON."""

    def __init__(self, address: str) -> None:
        self.http = http.client.HTTPConnection(address, timeout=DEADLINE_S)

    def open(self, path: str, body: object) -> http.client.HTTPResponse:
        self.http.request("POST", f"/v3/{path}", json.dumps(body))
        return self.http.getresponse()

    def call(self, path: str, body: object) -> Any:
        response = self.open(path, body)
        answer = json.load(response)
        expect(response.status, 200, f"{path} ({answer.get('message')})")
        return answer

    def put(self, key: str, value: str = "v") -> Any:
        return self.call("kv/put", {"key": b64(key), "value": b64(value)})

    def fill(self, name: str, count: int) -> None:
        value = b64("v" * 100)
        for first in range(0, count, 125):
            keys = (b64(f"{name}{number:07}") for number in range(first, first + 125))
            self.call("kv/txn", {"success": [{"request_put": {"key": key, "value": value}} for key in keys]})


def processor_ns(cluster: Cluster) -> int:
    tasks = (task for process in cluster.processes.values() for task in Path(f"/proc/{process.pid}/task").iterdir())
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)


def cost_us(cluster: Cluster, step: Callable[[], object], count: int) -> float:
    before = processor_ns(cluster)
    for _ in range(count):
        step()
    return (processor_ns(cluster) - before) / count / 1000


def compare_costs(what: str, few: Callable[[], float], many: Callable[[], float]) -> str:
    """Measures in turns, because the speed of a shared machine changes. Compares the medians."""
    rounds = [(few(), many()) for _ in range(ROUNDS)]
    return compare(what, statistics.median(it[0] for it in rounds), statistics.median(it[1] for it in rounds), 2)


def compare(what: str, few: float, many: float, most: float) -> str:
    text = f"{what}: {few:.0f} and {many:.0f}, ratio {many / few:.2f}"
    if many > most * few:
        raise Failure(f"{text}, but at most {most} is allowed")
    return text


def pages(context: Context) -> list[str]:
    """Reads the first page of a list, and a later one at its revision, as Kubernetes does."""
    many, costs = 1_000_000 if context.is_full else 100_000, []
    for count in (FEW, many):
        cluster = Cluster(context, f"pages-{count}")
        client = Client(cluster.etcd[1])
        client.fill("list/", count)
        first = {**prefix("list/"), "limit": PAGE}
        answer = client.call("kv/range", first)
        expect((int(answer["count"]), len(answer["kvs"])), (count, PAGE), "the count and the keys of a page")
        later = {**first, "key": b64(f"list/{PAGE:07}"), "revision": answer["header"]["revision"]}
        for number in range(100):
            client.put(f"list/{number * count // 100:07}", "v" * 100)
        # The other cluster may take longer to fill than a connection may stay idle.
        steps = [partial(Client(cluster.etcd[1]).call, "kv/range", page) for page in (first, later)]
        costs.append([partial(cost_us, cluster, step, 40) for step in steps])
    names = [f"µs for a {which} page of {FEW} and of {many} keys" for which in ("first", "later")]
    results = [compare_costs(name, few, large) for name, few, large in zip(names, *costs, strict=True)]
    context.stop_all()
    return results


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


class Watchers:
    """A connection of gRPC with idle watchers. A thread reads its responses and answers its pings."""

    def __init__(self, address: str, keys: list[bytes], per_stream: int) -> None:
        host, port = address.split(":")
        self.socket, self.lock = socket.create_connection((host, int(port))), threading.Lock()
        self.has_settings = threading.Event()
        threading.Thread(target=self.read, daemon=True).start()
        fields = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.Watch/Watch"}
        fields |= {":authority": "localhost", "content-type": "application/grpc"}
        head = b"".join(b"\0%c%s%c%s" % (len(k), k.encode(), len(v), v.encode()) for k, v in fields.items())
        window = struct.pack(">I", 1 << 30)
        self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"\0\4" + window) + frame(8, 0, 0, window))
        # Until then, a stream may send only 64 KiB.
        expect(self.has_settings.wait(DEADLINE_S), True, "the settings of the node")
        frames = []
        for number, key in enumerate(keys):
            stream = 2 * (number // per_stream) + 1
            if number % per_stream == 0:
                frames.append(frame(1, 4, stream, head))
            create = b"\x0a%c\x0a%c%s" % (len(key) + 2, len(key), key)
            frames.append(frame(0, 0, stream, struct.pack(">BI", 0, len(create)) + create))
        self.send(b"".join(frames))

    def send(self, data: bytes) -> None:
        with self.lock:
            self.socket.sendall(data)

    def read(self) -> None:
        with contextlib.suppress(OSError), self.socket.makefile("rb") as reader:
            while len(head := reader.read(9)) == 9:
                payload = reader.read(int.from_bytes(head[:3], "big"))
                if head[3] in (4, 6) and not head[4] & 1:
                    self.send(frame(head[3], 1, 0, payload if head[3] == 6 else b""))
                    self.has_settings.set()


def puts(context: Context) -> list[str]:
    """Puts a key among those of idle watchers, which share streams or have one each."""
    many, results, connections = 100_000 if context.is_full else 20_000, [], []

    def prepare(count: int, per_stream: int) -> Callable[[], float]:
        cluster = Cluster(context, f"watchers-{count}-{per_stream}")
        keys = [b"w/%06d" % number for number in range(count)]
        parts = (keys[first : first + STREAMS_PER_CONNECTION] for first in range(0, count, STREAMS_PER_CONNECTION))
        connections.extend([Watchers(cluster.etcd[1], part, per_stream) for part in parts])
        wait_for(f"{count} watchers", lambda: cluster.shards().get(1, {}).get("watchers") == count)
        return partial(cost_us, cluster, partial(Client(cluster.etcd[1]).put, "w/000500/other"), 300)

    for per_stream in (STREAMS_PER_CONNECTION, 1):
        what = f"µs for a put beside {FEW} and {many} watchers, {per_stream} on a stream"
        results.append(compare_costs(what, prepare(FEW, per_stream), prepare(many, per_stream)))
        context.stop_all()
    for connection in connections:
        connection.socket.close()
    return results


def traffic(context: Context) -> list[str]:
    """Replaces values without watchers, and with a watcher of all keys and their previous values at each node."""
    cluster, count = Cluster(context, "traffic"), 1000
    client = Client(cluster.etcd[cluster.wait_until_ready()])
    ports = " or ".join(f"sport = :{address.split(':')[1]}" for address in cluster.native.values())

    def transferred() -> int:
        sockets = execute(["ss", "--tcp", "--info", "--numeric", f"( {ports} )"])
        return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", sockets)))

    def measure(watches: list[http.client.HTTPResponse]) -> float:
        before = transferred()
        for number in range(count):
            client.put(f"k{number % 10}", "v" * 1000)
            # Both runs need the same pace: if the next put does not follow at once, a message announces the commit.
            time.sleep(0.005)
            for watch in watches:
                expect(len(json.loads(watch.readline())["result"]["events"]), 1, "the events of a put")
        return (transferred() - before) / count

    without = measure([])
    everything = {"create_request": {"key": b64("\0"), "range_end": b64("\0"), "prev_kv": True}}
    watches = [Client(address).open("watch", everything) for address in cluster.etcd.values()]
    for watch in watches:
        expect(json.loads(watch.readline())["result"]["created"], True, "a new watcher")
    return [compare("bytes between nodes for a put, without and with watchers", without, measure(watches), 1.1)]


def run(context: Context) -> str:
    return "".join(f"\n  {line}" for part in (pages, puts, traffic) for line in part(context))
