"""A cluster of real nodes for tests. pytest has it as the fixture `quorate_cluster`."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path

from ._arguments import Seconds
from ._async_client import AsyncClient
from ._client import Client

__all__ = ["Cluster"]

CREDENTIAL_VARIABLES = (
    "QUORATE_CERTIFICATES",
    "QUORATE_TOKEN",
    "QUORATE_TOKEN_FILE",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
)
READY_TIMEOUT = 60.0
CHECK_INTERVAL = 0.05
SHOWN_LOG_LINES = 20
# Each line of input has the process IDs of the nodes. The input ends when the owner of the cluster has died.
JANITOR = 'while read -r line; do nodes=$line; done; kill -KILL $nodes; sleep 1; rm -rf -- "$0"'


def find_program() -> str:
    # A virtual environment that was not activated is not on the PATH.
    path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    name = os.environ.get("QUORATE_BINARY") or "quorate"
    program = shutil.which(name, path=path)
    if program is None:
        raise FileNotFoundError(
            f"the program {name} was not found; install the wheel quorate-server, put the program on the PATH, or set"
            " QUORATE_BINARY to its path"
        )
    return os.path.abspath(program)


class Cluster:
    """Runs nodes on free ports of this machine, in a temporary directory, until `close()` or the end of `with`."""

    endpoints: list[str]
    """The addresses of the nodes, whose IDs are 1, 2, and so on."""
    directory: Path
    """Contains the configuration, and the data and the log of each node."""

    def __init__(self, nodes: int = 3, shards: int = 1, config: str = "") -> None:
        """Starts the nodes, and waits until they are ready. `config` is further TOML, such as a `[limits]` table."""
        if nodes < 1:
            raise ValueError("a cluster needs at least one node")
        self._program = find_program()
        self._owner = os.getpid()
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._down: set[int] = set()
        self._shards = shards
        with contextlib.ExitStack() as cleanup:
            self.directory = Path(tempfile.mkdtemp(prefix="quorate-"))
            cleanup.callback(shutil.rmtree, self.directory, ignore_errors=True)
            self._janitor = subprocess.Popen(
                ["/bin/sh", "-c", JANITOR, self.directory],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            cleanup.enter_context(self._janitor)
            cleanup.callback(self._janitor.kill)
            self.endpoints = reserve_addresses(nodes, cleanup)
            text = f'[cluster]\nid = "test"\nshards = {shards}\n'
            for node, address in enumerate(self.endpoints, 1):
                text += f'[[cluster.nodes]]\nid = {node}\naddress = "{address}"\n'
            (self.directory / "cluster.toml").write_text(text + config, encoding="utf-8")
            for node in range(1, nodes + 1):
                self._start(node)
                cleanup.callback(self.kill, node)
            self._leaders()
            self._cleanup = cleanup.pop_all()

    def client(self, *, timeout: Seconds | None = 10) -> Client:
        """Returns a new client, which is closed with the cluster."""
        return self._cleanup.enter_context(Client(self.endpoints, timeout=timeout, certificates="", token=""))

    def async_client(self, *, timeout: Seconds | None = 10) -> AsyncClient:
        """Returns a new client for asyncio, which is closed with the cluster."""
        client = AsyncClient(self.endpoints, timeout=timeout, certificates="", token="")
        self._cleanup.callback(client._link.close)
        return client

    def leader(self, shard: int = 1) -> int:
        """Waits until every shard has a leader, and returns the ID of the node that leads this one."""
        if not 1 <= shard <= self._shards:
            raise ValueError(f"the cluster has the shards 1 to {self._shards}, not {shard}")
        return self._leaders()[shard]

    def kill_leader(self, shard: int = 1) -> int:
        """Kills the leader, and returns its ID. If the majority would be lost, earlier victims return first."""
        node = self._victim(shard)
        self.kill(node)
        return node

    def freeze_leader(self, shard: int = 1) -> int:
        """Like `kill_leader`, but the node goes silent, as after a failure of its machine."""
        node = self._victim(shard)
        self.freeze(node)
        return node

    def kill(self, node: int) -> None:
        """Kills a node. It stays down until `recover()`."""
        process = self._process(node)
        self._down.add(node)
        process.kill()
        process.wait()
        self._tell_janitor()

    def freeze(self, node: int) -> None:
        """Stops a node without closing its connections, until `recover()`."""
        self._process(node).send_signal(signal.SIGSTOP)
        self._down.add(node)

    def recover(self) -> None:
        """Brings back all killed and frozen nodes, and waits until they answer."""
        while self._down:
            node = self._down.pop()
            if self._processes[node].poll() is None:
                self._processes[node].send_signal(signal.SIGCONT)
            else:
                self._start(node)
        self._leaders()

    def close(self) -> None:
        """Ends the clients and the nodes, and deletes the directory. In a forked child, it does nothing."""
        if os.getpid() == self._owner:
            self._cleanup.close()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<quorate.testing.Cluster {','.join(self.endpoints)} down={sorted(self._down)}>"

    def _process(self, node: int) -> subprocess.Popen[bytes]:
        if node not in self._processes:
            raise ValueError(f"the cluster has the nodes 1 to {len(self.endpoints)}, not {node!r}")
        return self._processes[node]

    def _victim(self, shard: int) -> int:
        if 2 * (len(self._down) + 1) >= len(self.endpoints):
            self.recover()
        return self.leader(shard)

    def _start(self, node: int) -> None:
        command = [self._program, "node", "--config", "cluster.toml", "--id", str(node)]
        with (self.directory / f"node-{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                command, cwd=self.directory, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._tell_janitor()

    def _tell_janitor(self) -> None:
        running = [str(process.pid) for process in self._processes.values() if process.returncode is None]
        assert self._janitor.stdin
        if self._janitor.poll() is None:
            self._janitor.stdin.write(f"{' '.join(running)}\n".encode())

    def _leaders(self) -> dict[int, int]:
        """Waits until all running nodes answer and each shard has a leader, and returns the leaders by shard."""
        running = self._processes.keys() - self._down
        if 2 * len(running) <= len(self.endpoints):
            raise RuntimeError("the cluster has no majority, and so no leader; call recover()")
        command = [self._program, "status", "--json", "--config", "cluster.toml", "--timeout", "1s"]
        deadline = time.monotonic() + READY_TIMEOUT
        while True:
            for node in running:
                if self._processes[node].poll() is not None:
                    self._tell_janitor()
                    log = (self.directory / f"node-{node}.log").read_text(errors="replace").splitlines()
                    raise RuntimeError("\n".join([f"node {node} has ended:", *log[-SHOWN_LOG_LINES:]]))
            status = subprocess.run(
                command, cwd=self.directory, env=self._environment, capture_output=True, text=True, check=False
            )
            leaders = leaders_in(status.stdout, running)
            if len(leaders) == self._shards:
                return leaders
            if time.monotonic() > deadline:
                raise TimeoutError(f"the cluster is not ready: {status.stdout}{status.stderr}")
            time.sleep(CHECK_INTERVAL)


def leaders_in(status: str, running: set[int]) -> dict[int, int]:
    """Returns the leaders in the output of `quorate status`, or none unless all running nodes are ready."""
    nodes = [node for node in json.loads(status or "{}").get("nodes", []) if node["node"] in running]
    if not all(node.get("ready") for node in nodes):
        return {}
    replicas = [replica for node in nodes for replica in node["status"]["shards"]]
    # Shard 0 has the cluster's own data.
    return {it["shard"]: it["leader"] for it in replicas if it["role"] == "leader" and it["shard"] > 0}


def reserve_addresses(count: int, cleanup: contextlib.ExitStack) -> list[str]:
    with contextlib.ExitStack() as sockets:
        addresses = []
        for _ in range(count):
            reservation = sockets.enter_context(socket.socket())
            reservation.bind(("127.0.0.1", 0))
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            addresses.append(f"127.0.0.1:{reservation.getsockname()[1]}")
        # Linux lets a node listen beside such a socket, and gives its port to no other program while the node is down.
        if sys.platform == "linux":
            cleanup.enter_context(sockets.pop_all())
    return addresses
