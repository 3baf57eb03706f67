"""Starts clusters of real processes on loopback, for the tests and benchmarks in Python."""

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
Command = Sequence[str | Path]
Process = subprocess.Popen[bytes]

# Only a hang takes this long, however busy the machine is.
DEADLINE_S = 180

# A busy machine pauses a node for longer than the default timeout, which would cause elections that no test expects.
ELECTION_TIMEOUT_MS = 2000
# For tests of failover.
SHORT_ELECTION_TIMEOUT_MS = 300

SHOWN_LOG_LINES = 20

# A proxy must not get the requests to servers on this machine.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """A check has failed, or a program cannot be installed or started."""


def wait_for(what: str, check: Callable[[], T | None], deadline_s: float = DEADLINE_S) -> T:
    """Repeats `check` until its result is true. Errors of connections count as false."""
    end, problem = time.monotonic() + deadline_s, ""
    while time.monotonic() < end:
        try:
            if result := check():
                return result
        except OSError as error:
            problem = f": {error}"
        time.sleep(0.1)
    raise Failure(f"timed out waiting for {what}{problem}")


def wait_for_url(url: str, body: bytes | None = None) -> None:
    """Waits until a GET succeeds, or a POST of `body`."""

    def succeeds() -> bool:
        with OPENER.open(url, body, timeout=5):
            return True

    wait_for(url, succeeds)


class Launcher:
    """Owns ports and processes until `stop_all`. The processes run in `directory`.

    Without `keeps_logs`, they write to the output of this program. With `detaches`, each runs in its own session, and
    is killed with its children. Benchmarks must not detach, because Linux can divide the CPU time by session.
    """

    def __init__(self, directory: Path, *, keeps_logs: bool = True, detaches: bool = False) -> None:
        self.directory = directory
        self.keeps_logs = keeps_logs
        self.detaches = detaches
        self.environment: Mapping[str, str] = os.environ
        self.processes: list[Process] = []
        self.reserved: list[socket.socket] = []

    def port(self, number: int = 0) -> int:
        """Returns a free port. Other programs do not get it, but a server with SO_REUSEADDR can listen on it."""
        reserved = socket.socket()
        self.reserved.append(reserved)
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", number))
        return int(reserved.getsockname()[1])

    def start(self, name: str, command: Command, user: str | None = None) -> Process:
        """Starts a process, and appends its output to the log with this name."""
        with (self.directory / f"{name}.log").open("ab") if self.keeps_logs else contextlib.nullcontext() as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env=self.environment,
                start_new_session=self.detaches,
                user=user,
            )
        self.processes.append(process)
        return process

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def kill(self, process: Process) -> None:
        if self.detaches and process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        process.kill()
        process.wait()

    def stop_all(self) -> None:
        for process in reversed(self.processes):
            self.kill(process)
        for reserved in self.reserved:
            reserved.close()


@contextlib.contextmanager
def temporary_launcher(*, keeps_logs: bool = True) -> Iterator[Launcher]:
    """Yields a launcher in a temporary directory. The logs are deleted with it, so a `Failure` quotes their ends."""
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), keeps_logs=keeps_logs)
        try:
            yield launcher
        except Failure as failure:
            for log in sorted(launcher.directory.glob("*.log")):
                failure.add_note("\n".join([f"{log.name}:", *launcher.log(log.stem).splitlines()[-SHOWN_LOG_LINES:]]))
            raise
        finally:
            launcher.stop_all()


class Nodes:
    """Starts three processes of `quorate node`, without waiting for them. A killed node stays down until `restart`.

    `settings` is further TOML. Benchmarks pass `election_timeout_ms=None`, which keeps the default of the program.
    `proxy` takes a node and the address at which it listens, and returns the address at which all others reach it.
    """

    NODES = (1, 2, 3)

    def __init__(
        self,
        launcher: Launcher,
        binary: Path,
        name: str,
        settings: str,
        *,
        cluster_id: str | None = None,
        shards: int = 1,
        election_timeout_ms: int | None = ELECTION_TIMEOUT_MS,
        proxy: Callable[[int, str], str] | None = None,
    ) -> None:
        self.launcher = launcher
        self.binary = binary
        self.name = name
        self.native = {node: f"127.0.0.1:{launcher.port()}" for node in self.NODES}
        self.options = {node: [f"--listen={address}"] if proxy else [] for node, address in self.native.items()}
        if proxy:
            self.native = {node: proxy(node, address) for node, address in self.native.items()}
        self.endpoints = ",".join(self.native.values())
        text = f'[cluster]\nid = "{cluster_id or name}"\nshards = {shards}\n'
        for node, address in self.native.items():
            text += f'[[cluster.nodes]]\nid = {node}\naddress = "{address}"\n'
        if election_timeout_ms is not None:
            text += f"[raft]\nelection_timeout_ms = {election_timeout_ms}\n"
        self.config = launcher.directory / f"{name}.toml"
        self.config.write_text(text + settings)
        self.processes: dict[int, Process] = {}
        for node in self.NODES:
            self.restart(node)

    def restart(self, node: int) -> None:
        data = self.launcher.directory / "data" / self.name
        command: Command = [self.binary, "node", "--config", self.config, "--id", str(node), "--data", data]
        self.processes[node] = self.launcher.start(f"{self.name}-{node}", [*command, *self.options[node]])

    def kill(self, node: int) -> None:
        self.launcher.kill(self.processes[node])


def etcd_identity(name: str, peers: Mapping[str, str]) -> list[str]:
    """Returns the flags that both a member and the restore of its snapshot need. `peers` maps names to URLs."""
    cluster = ",".join(f"{member}={url}" for member, url in peers.items())
    return [f"--name={name}", f"--initial-cluster={cluster}", f"--initial-advertise-peer-urls={peers[name]}"]


def etcd_listeners(client: str, peer: str) -> list[str]:
    """Returns the flags with which a member listens at these URLs."""
    return [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]


class EtcdMembers:
    """Starts three members of etcd or of `quorate etcd`, without waiting for them.

    `command` contains the flags that all members share. `memory_mib` limits only Quorate. `proxy` takes the peer port
    of a member, and returns the port through which the other members reach it.
    """

    def __init__(
        self,
        launcher: Launcher,
        command: Command,
        *,
        memory_mib: int = 0,
        scheme: str = "http",
        proxy: Callable[[int], int] | None = None,
    ) -> None:
        self.client_ports = [launcher.port() for _ in range(3)]
        self.peer_ports = [launcher.port() for _ in range(3)]
        self.urls = [f"{scheme}://127.0.0.1:{port}" for port in self.client_ports]
        advertised = map(proxy, self.peer_ports) if proxy else self.peer_ports
        peers = {f"m{number}": f"http://127.0.0.1:{port}" for number, port in enumerate(advertised)}
        settings = launcher.directory / "settings.toml"
        settings.write_text(f"[node]\nmax_memory_bytes = {memory_mib << 20}\n" if memory_mib else "")
        self.processes: list[Process] = []
        for name, url, port in zip(peers, self.urls, self.peer_ports, strict=True):
            flags = etcd_identity(name, peers) + etcd_listeners(url, f"http://127.0.0.1:{port}")
            self.processes.append(launcher.start(name, ["env", f"QUORATE_ETCD_SETTINGS={settings}", *command, *flags]))
