"""Clusters of node processes, each of which may run another version of the program."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self, TypeVar

T = TypeVar("T")

# The time limit for everything that must happen. It is only reached by a failure.
DEADLINE_S = 120
# Up to 0.2.0, the defaults allocate 192 MiB for each node. They also take no snapshot of a small store.
SMALL_FILES = "[storage]\nsegment_bytes = 1048576\nsnapshot_after_log_bytes = 65536\n"


class Failure(Exception):
    """A check has failed, or cannot run. The message is for the user."""


def expect(found: object, expected: object, what: str) -> None:
    if found != expected:
        raise Failure(f"{what}: expected {expected!r}, found {found!r}")


def wait_for(what: str, check: Callable[[], T | None]) -> T:
    """Repeats `check` until it returns a true value."""
    deadline = time.monotonic() + DEADLINE_S
    while not (value := check()):
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting for {what}")
        time.sleep(0.05)
    return value


@dataclass(frozen=True)
class Program:
    """A version of Quorate."""

    name: str
    binary: Path
    source: Path

    @property
    def has_level_6(self) -> bool:
        """Whether it has the history, the etcd port and the options of jobs that came with them."""
        return "[etcd]" in (self.source / "config/reference.toml").read_text()

    @property
    def has_logins(self) -> bool:
        """Whether it has passwords, roles and logins."""
        return "password_cost" in (self.source / "config/reference.toml").read_text()

    @property
    def has_limits_and_periods(self) -> bool:
        """Whether `lock` has --limit and --once-per."""
        return (self.source / "src/client/once.rs").exists()

    @property
    def has_directories_of_backups(self) -> bool:
        """Whether `backup` has --keep and --list."""
        return (self.source / "src/cli/backup/directory.rs").exists()

    @property
    def has_python_jobs(self) -> bool:
        """Whether `mr run` accepts a Python file."""
        return (self.source / "examples/word_count.py").exists()


class Cluster:
    """The directory, configuration and processes of a cluster. Use it in a `with` statement.

    No node runs until `start`. All commands run in `directory`, and node N has its data in `data/node-N` there.
    """

    def __init__(
        self,
        groups: Sequence[int] = (1, 1, 1),
        shards: int = 1,
        extra: str = SMALL_FILES,
        addresses: Sequence[str] = (),
        name: str = "",
    ) -> None:
        """`groups` has the replica group of each node. Without `addresses`, the nodes get free ports."""
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        self.nodes = range(1, len(groups) + 1)
        self._reserved: list[socket.socket] = []
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._clients: list[subprocess.Popen[bytes]] = []
        self.addresses = list(addresses) or [self._reserve_address() for _ in groups]
        text = f'[cluster]\nid = "{name or self.directory.name}"\nshards = {shards}\n'
        for node, address, group in zip(self.nodes, self.addresses, groups, strict=True):
            text += f'[[cluster.nodes]]\nid = {node}\naddress = "{address}"\ngroup = {group}\n'
        self.config = self.directory / "cluster.toml"
        self.config.write_text(text + extra)
        self.environment = {key: value for key, value in os.environ.items() if not key.startswith("QUORATE_")}
        self.environment["QUORATE_ENDPOINTS"] = ",".join(self.addresses)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self.kill_clients()
        self.kill()
        if error:
            for log in sorted(self.directory.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-20:], sep="\n")
        for reserved in self._reserved:
            reserved.close()
        shutil.rmtree(self.directory)

    def _reserve_address(self) -> str:
        """A socket that is bound but does not listen keeps the port for the node, also while that is down."""
        reserved = socket.socket()
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        self._reserved.append(reserved)
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def add_etcd_port(self, name: str, settings: str = "") -> list[str]:
        """Adds a port for clients of etcd to the configuration. Returns its address on each node."""
        return self._add_port("etcd", f'name = "{name}"\n{settings}')

    def add_http_port(self) -> list[str]:
        """Adds the port for monitoring to the configuration. Returns its address on each node."""
        return self._add_port("http", 'api = "read"\n')

    def _add_port(self, section: str, settings: str) -> list[str]:
        port = self._reserve_address().partition(":")[2]
        with self.config.open("a") as config:
            config.write(f'[{section}]\naddress = "127.0.0.{{id}}:{port}"\n{settings}')
        return [f"127.0.0.{node}:{port}" for node in self.nodes]

    def data_dir(self, node: int) -> Path:
        return self.directory / "data" / f"node-{node}"

    def start(self, program: Program, *nodes: int, options: Sequence[str] = ()) -> None:
        """Starts these nodes, or all. Does not wait for them."""
        for node in nodes or self.nodes:
            command = [str(program.binary), "node", "--id", str(node), "--config", "cluster.toml", "--data", "data"]
            self.start_command(node, [*command, *options])

    def start_command(self, node: int, command: Sequence[str]) -> None:
        """Starts any program as this node."""
        assert node not in self._processes, f"n{node} is already running"
        with (self.directory / f"n{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self, *nodes: int) -> None:
        """Sends SIGKILL to these nodes, or to all that run, and waits until they are gone."""
        processes = [self._processes.pop(node) for node in nodes or list(self._processes)]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def kill_clients(self) -> None:
        """Sends SIGKILL to the processes of `spawn`, so they release nothing."""
        while self._clients:
            process = self._clients.pop()
            process.kill()
            process.wait()

    def stop(self, node: int) -> None:
        """Stops a node as a service manager does."""
        self._processes[node].terminate()
        expect(self._processes[node].wait(DEADLINE_S), 0, f"exit code of n{node} after SIGTERM")
        del self._processes[node]

    def attempt(self, program: Program, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command of the program, which may fail."""
        return self.execute([str(program.binary), *words], stdin)

    def execute(self, command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs any program in the directory and the environment of the cluster."""
        return subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=2 * DEADLINE_S,
            check=False,
        )

    def run(self, program: Program, *words: str, stdin: str = "") -> str:
        """Runs a client command that must succeed, and returns its output."""
        end = words.index("--") if "--" in words else len(words)
        done = self.attempt(program, *words[:end], "--timeout", f"{DEADLINE_S}s", *words[end:], stdin=stdin)
        if done.returncode != 0:
            raise Failure(
                f"`{' '.join(words)}` of {program.name} exits with {done.returncode}: {done.stdout}{done.stderr}"
            )
        return done.stdout

    def json(self, program: Program, *words: str, stdin: str = "") -> Any:
        return json.loads(self.run(program, *words, "--json", stdin=stdin))

    def spawn(self, program: Program, log: str, *words: str) -> subprocess.Popen[bytes]:
        """Starts a client command that reads from a pipe and writes to `LOG.log`. It ends with the cluster."""
        with (self.directory / f"{log}.log").open("ab") as file:
            process = subprocess.Popen(
                [program.binary, *words],
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=file,
                stderr=file,
                bufsize=0,
            )
        self._clients.append(process)
        return process

    @contextmanager
    def interact(self, binary: Path, name: str) -> Iterator[Callable[[object], str]]:
        """Runs a program with a name and the addresses as arguments. The function sends a line, and reads a line."""
        command = [str(binary), name, *self.addresses]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

            def ask(line: object) -> str:
                assert process.stdin
                assert process.stdout
                print(line, file=process.stdin, flush=True)
                answer: str = process.stdout.readline()
                expect(bool(answer), True, f"`{binary.name} {name}` answers {line!r}")
                return answer.strip()

            yield ask
        expect(process.returncode, 0, f"exit code of `{binary.name} {name}`")

    def wait_until_healthy(self, program: Program) -> None:
        """Waits until `status` exits with code 0, as an operator does between two restarts."""

        def is_healthy() -> bool:
            for node, process in self._processes.items():
                expect(process.poll(), None, f"exit code of n{node}, which should run")
            return self.attempt(program, "status").returncode == 0

        wait_for("a healthy cluster", is_healthy)
        # The releases refuse jobs until a worker has reported, which is later than the election.
        if tomllib.loads(self.config.read_text()).get("mapreduce", {}).get("enabled"):
            wait_for("a worker", lambda: '"slots"' in self.attempt(program, "mr", "workers", "--json").stdout)

    def replicas(self, program: Program) -> list[dict[str, Any]]:
        """Returns the status of every replica on the nodes that answer."""
        nodes = json.loads(self.attempt(program, "status", "--json").stdout).get("nodes", [])
        return [replica for node in nodes for replica in (node.get("status") or {}).get("shards", [])]

    def expect_equal_replicas(self, program: Program) -> None:
        """Waits until the replicas of each shard have applied the same entries, and compares their hashes."""
        self.wait_until_healthy(program)
        pending = {replica["shard"] for replica in self.replicas(program)}
        expect(bool(pending), True, "the cluster has replicas")

        def compare() -> bool:
            replicas = self.replicas(program)
            for shard in list(pending):
                found = [replica for replica in replicas if replica["shard"] == shard]
                if len({replica["applied"] for replica in found}) == 1 and len(found) == len(found[0]["members"]):
                    expect(len({replica["hash"] for replica in found}), 1, f"different states among {found}")
                    pending.remove(shard)
            return not pending

        wait_for("all replicas to apply the same entries", compare)
