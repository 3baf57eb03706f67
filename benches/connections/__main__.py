"""Measures the CPU time that a node takes for a connection: python3 benches/connections OLD NEW [PAIRS]

Each program runs one node without certificates. A client of the same account connects to one port, gets one answer, and
disconnects: the handshake at the main port, and the liveness probe at the others. The second half repeats this while
other processes hold 20,000 connected sockets. The two nodes take turns, in changing order. A row has their CPU time for
a connection in µs, and the ratio of the totals, followed by the lowest and the highest ratio of a pair.

Needs the package msgpack.
"""

import contextlib
import multiprocessing
import resource
import socket
import struct
import sys
import time
from collections.abc import Iterator
from multiprocessing.synchronize import Semaphore
from pathlib import Path

import msgpack

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

from launcher import Launcher, temporary_launcher, wait_for_url

HOST = "127.0.0.1"
CONNECTIONS = 2000
HOLDERS, PAIRS_OF_HOLDER = 4, 2500
HELLO = msgpack.packb({"Hello": {"version": 1, "cluster": "", "node": None, "store": 0}})
# For each port, a request, and a part of its answer.
EXCHANGES = {
    "main": (struct.pack(">I", len(HELLO)) + HELLO, b"Welcome"),
    "HTTP": (b"GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n", b" 200 "),
    "etcd": (b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n", b" 200 "),
}


class Node:
    def __init__(self, launcher: Launcher, binary: Path, name: str) -> None:
        self.ports = {port: launcher.port() for port in EXCHANGES}
        main, http, etcd = (f'address = "{HOST}:{port}"' for port in self.ports.values())
        config = launcher.directory / f"{name}.toml"
        config.write_text(f'[cluster]\nid = "{name}"\nnodes = [{{ id = 1, {main} }}]\n[http]\n{http}\n[etcd]\n{etcd}\n')
        self.process = launcher.start(name, [binary, "node", "--config", config, "--data", launcher.directory / name])
        wait_for_url(f"http://{HOST}:{self.ports['HTTP']}/health/ready")

    def cpu_us(self) -> float:
        threads = Path(f"/proc/{self.process.pid}/task").iterdir()
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e3

    def measure(self, port: str) -> float:
        request, expected = EXCHANGES[port]
        before = self.cpu_us()
        for _ in range(CONNECTIONS):
            with socket.create_connection((HOST, self.ports[port])) as connection:
                connection.sendall(request)
                answer = connection.recv(4096)
                assert expected in answer, answer
        # The node closes the last connections.
        time.sleep(0.02)
        return (self.cpu_us() - before) / CONNECTIONS


def hold_sockets(ready: Semaphore) -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    listener = socket.create_server((HOST, 0))
    held = [(socket.create_connection(listener.getsockname()), listener.accept()) for _ in range(PAIRS_OF_HOLDER)]
    ready.release()
    while held:
        time.sleep(60)


@contextlib.contextmanager
def open_sockets(holders: int) -> Iterator[None]:
    ready = multiprocessing.Semaphore(0)
    processes = [multiprocessing.Process(target=hold_sockets, args=(ready,), daemon=True) for _ in range(holders)]
    for process in processes:
        process.start()
        assert ready.acquire(timeout=60), "a process cannot open its sockets"
    yield
    for process in processes:
        process.kill()


def main() -> None:
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    pairs = int(sys.argv[3]) if len(sys.argv) == 4 else 10
    with temporary_launcher() as launcher:
        nodes = [Node(launcher, Path(sys.argv[at]).resolve(), name) for at, name in ((1, "old"), (2, "new"))]
        for holders in (0, HOLDERS):
            with open_sockets(holders):
                for port in EXCHANGES:
                    times: list[list[float]] = [[], []]
                    for pair in range(pairs):
                        for side in (pair % 2, 1 - pair % 2):
                            times[side].append(nodes[side].measure(port))
                    old, new = (sum(side) / pairs for side in times)
                    ratios = [after / before for before, after in zip(*times, strict=True)]
                    figures = f"{old:6.1f} {new:6.1f}  {new / old:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                    print(f"{port:4} port, {2 * holders * PAIRS_OF_HOLDER:5} other sockets: {figures}", flush=True)


if __name__ == "__main__":
    main()
