"""One node with many connections, waiters and remembered keys."""

import contextlib
import json
import socket
from http.client import HTTPResponse
from pathlib import Path

from calls import PATIENCE, call, send
from launcher import Launcher, wait_for, wait_for_url


class Node(contextlib.ExitStack):
    """Also owns the connections to the node."""

    def __init__(self, launcher: Launcher, binary: Path, files: str) -> None:
        super().__init__()
        self.port = launcher.port()
        self.address = f"127.0.0.1:{self.port}"
        config = f'[cluster]\nid = "crowd"\n[[cluster.nodes]]\nid = 1\naddress = "127.0.0.1:{launcher.port()}"\n'
        (launcher.directory / "node.toml").write_text(f'{config}[http]\naddress = "{self.address}"\napi = "write"\n')
        script = f'ulimit -n {files}; exec "$0" node --config node.toml --id 1'
        self.process = launcher.start("node", ["sh", "-ec", script, binary])
        wait_for_url(f"http://{self.address}/health/ready")

    def open(self, request: str = "") -> socket.socket:
        connection = self.enter_context(socket.create_connection(("127.0.0.1", self.port), PATIENCE))
        if request:
            connection.sendall(f"{request} HTTP/1.1\r\n\r\n".encode())
        return connection

    def memory_mib(self) -> int:
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) // 1024

    def add_waiters(self, lock: str, count: int) -> tuple[str, socket.socket]:
        """Returns the lease of the holder, and the first waiter."""
        _, held = call(self.address, f"POST /v1/locks/{lock}?ttl=1h")
        waiters: list[socket.socket] = []
        for wanted in (1, count):
            waiters.extend(self.open(f"POST /v1/locks/{lock}?ttl=1h&wait=1h") for _ in range(wanted - len(waiters)))
            wait_for("the waiters", lambda: call(self.address, f"GET /v1/locks/{lock}")[1]["waiting"] == len(waiters))
        return held["lease"], waiters[0]


def status_of(connection: socket.socket) -> int:
    response = HTTPResponse(connection)
    response.begin()
    response.read()
    return response.status


def remember_keys(node: Node, count: int) -> None:
    """Sends ten requests at a time on each of 500 connections."""
    connections = [node.open() for _ in range(500)]
    for start in range(0, count, 5000):
        for number, connection in enumerate(connections):
            keys = range(start + 10 * number, start + 10 * number + 10)
            connection.sendall(b"".join(b"PUT /v1/kv/k HTTP/1.1\r\nIdempotency-Key: %d\r\n\r\n" % key for key in keys))
        for connection in connections:
            replies = b""
            while replies.count(b"}") < 10:
                more = connection.recv(65536)
                assert more, replies
                replies += more
            assert replies.count(b"200 OK") == 10, replies
    for connection in connections:
        connection.close()


def check_crowd(launcher: Launcher, binary: Path) -> None:
    with Node(launcher, binary, "$(ulimit -Hn)") as node:
        before = node.memory_mib()
        lease, first = node.add_waiters("queue", 1000)
        remember_keys(node, 100_000)
        for _ in range(50):
            assert set(map(status_of, [node.open("GET /v1/kv/k") for _ in range(100)])) == {200}
        for request in ["GET /health/live", "GET /health/ready", "GET /metrics", "POST /v1/locks/new?wait=1s"]:
            assert send(node.address, request)[0] == 200, request
        assert call(node.address, "PUT /v1/kv/k", key="99999")[1]["version"] <= 100_000
        growth = node.memory_mib() - before
        print(f"5,000 idle connections, 1,000 waiters and 100,000 keys took {growth} MiB")
        assert growth < 600

        node.add_waiters("second", 1048)
        status, refusal = send(node.address, "POST /v1/locks/queue?wait=1h")
        assert (status, "room for waiters" in json.loads(refusal)["error"]["message"]) == (503, True)
        assert send(node.address, f"DELETE /v1/leases/{lease}")[0] == status_of(first) == 200


def check_few_files(launcher: Launcher, binary: Path) -> None:
    with Node(launcher, binary, "1024") as node:
        # Clients that keep their connections do not lock others out.
        for _ in range(2000):
            connection = node.open("GET /v1/kv")
            assert status_of(connection) == 200
        watches = 0
        while node.open("GET /v1/watch").recv(12) == b"HTTP/1.1 200":
            watches += 1
            assert watches < 1024
        for request in ["GET /health/live", "GET /metrics", "POST /v1/locks/new"]:
            assert send(node.address, request)[0] == 200, request
        # Uploads that stall take the reserve, too.
        uploads = 0
        while send(node.address, "GET /v1/kv") != (503, b"all connections are in use\n"):
            node.open().sendall(b"PUT /v1/kv/k HTTP/1.1\r\nContent-Length: 1\r\n\r\n")
            uploads += 1
            assert uploads < 1024, "there is no limit"
        for request in ["GET /health/live", "GET /metrics"]:
            assert send(node.address, request)[0] == 200, request
