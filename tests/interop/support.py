"""Installs and runs programs, and runs a cluster that serves etcd's API."""

import contextlib
import copy
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from launcher import ELECTION_TIMEOUT_MS, OPENER, Command, Failure, Launcher, Nodes, wait_for


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {wanted!r}, found {found!r}")


def expect_words(text: str, words: str) -> None:
    if words not in text:
        raise Failure(f"expected {words!r} in:\n{text}")


def get_json(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with OPENER.open(url, data, timeout=30) as response:
        return json.load(response)


def execute(
    command: Command,
    stdin: str = "",
    code: int = 0,
    cwd: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> str:
    """Runs a program to its end. Returns its standard output, or its errors if it is expected to fail."""
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
            cwd=cwd,
            env={**os.environ, **(environment or {})},
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"cannot run {command[0]}: {error}") from error
    if done.returncode != code:
        raise Failure(f"`{' '.join(map(str, command))}` ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stderr if code else done.stdout


class Context(Launcher):
    """The options, and the files and processes of one part."""

    def __init__(self, binary: Path, tools: Path, directory: Path, requests: int, seed: int) -> None:
        super().__init__(directory, detaches=True)
        self.binary, self.tools, self.requests, self.seed = binary, tools, requests, seed
        self.is_full = False
        self.etcd: Path | None = None
        self.old_binary: Path | None = None
        self.objects = 0
        self.leases = 0
        self.faults: list[str] = []
        self.runs: int | None = None

    def below(self, name: str) -> "Context":
        """Returns a context with the same options, in a new subdirectory, that can be sent to another process."""
        child = copy.copy(self)
        Launcher.__init__(child, self.directory / name, detaches=True)
        child.environment = dict(self.environment)
        child.directory.mkdir()
        return child

    def debian(self, name: str, packages: list[str], needing: str | None = None) -> Path:
        """Unpacks packages, and those of their missing dependencies that begin with `needing`. Returns the directory.

        Installing them would start services and upgrade other packages.
        """
        directory = self.tools / name
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)
            if "Filename:" not in subprocess.getoutput(f"apt-cache show {packages[-1]}"):
                execute(["apt-get", "update", "-qq"])
            if needing:
                plan = execute(["apt-get", "install", "--simulate", "--no-install-recommends", *packages])
                missing = [line.split()[1] for line in plan.splitlines() if line.startswith(f"Inst {needing}")]
                packages = sorted({*packages, *missing})
            execute(["apt-get", "download", *packages], cwd=directory)
            for package in directory.glob("*.deb"):
                execute(["dpkg", "--extract", package, directory])
                package.unlink()
            (directory / "complete").touch()
        return directory

    def conda(self, name: str, package: str) -> Path:
        """Installs a package of conda-forge. Returns the directory of its programs."""
        directory = self.tools / name
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            execute(["micromamba", "create", "-y", "-p", directory, "-c", "conda-forge", package])
            (directory / "complete").touch()
        return directory / "bin"

    def etcd_program(self, name: str) -> Path:
        """Returns `etcd` or `etcdctl`."""
        if self.etcd:
            return self.etcd / name
        return Path(shutil.which(name) or self.debian("etcd", ["etcd-server", "etcd-client"]) / "usr/bin" / name)

    def etcdutl(self) -> Path:
        """Returns the program that restores snapshots. Before 3.5, that is `etcdctl`."""
        program = self.etcd_program("etcd").with_name("etcdutl")
        return program if program.exists() else self.etcd_program("etcdctl")

    def kubernetes_program(self, name: str) -> Path:
        return Path(shutil.which(name) or self.conda("conda", "kubernetes-server=1.34") / name)

    def python_with(self, *packages: str) -> Path:
        """Returns the Python of a virtual environment that has these packages."""
        python = self.tools / "venv/bin/python"
        if not python.exists():
            # Patroni runs as another user, who cannot use a Python in the home directory of this one.
            base = shutil.which("python3", path=os.defpath) or sys.executable
            execute([base, "-m", "venv", "--without-pip", self.tools / "venv"])
        execute([sys.executable, "-m", "pip", "--python", python, "install", "--quiet", *packages])
        return python


class Cluster(Nodes):
    """Three nodes. Node N serves etcd's API at 127.0.0.N. `etcd` is added to that section of the configuration."""

    def __init__(
        self, context: Context, name: str = "quorate", etcd: str = "", election_timeout_ms: int = ELECTION_TIMEOUT_MS
    ) -> None:
        self.context = context
        port = context.port()
        self.etcd = {node: f"127.0.0.{node}:{port}" for node in self.NODES}
        settings = f'[storage]\nsegment_bytes = "4MiB"\n[etcd]\naddress = "127.0.0.{{id}}:{port}"\n{etcd}'
        unique = f"{name}-{os.getpid()}"
        super().__init__(
            context, context.binary, name, settings, cluster_id=unique, election_timeout_ms=election_timeout_ms
        )
        self.wait_until_ready()

    def quorate(self, *arguments: str) -> str:
        return execute([self.binary, *arguments, "--endpoints", self.endpoints])

    def shards(self) -> dict[int, Any]:
        """Returns the status of the replica on each node that answers."""
        command: Command = [self.binary, "status", "--json", "--endpoints", self.endpoints]
        output = subprocess.run(command, capture_output=True, check=False).stdout
        nodes = json.loads(output).get("nodes", []) if output else []
        return {node["node"]: node["status"]["shards"][0] for node in nodes if (node.get("status") or {}).get("shards")}

    def wait_until_ready(self) -> int:
        """Waits until all nodes follow the same leader, and returns it."""

        def leader() -> int | None:
            leaders = [shard["leader"] for shard in self.shards().values()]
            return leaders[0] if len(leaders) == len(self.NODES) and len(set(leaders)) == 1 else None

        return wait_for("the cluster", leader)

    def move_leader(self, node: int) -> None:
        def leads() -> bool:
            # It is refused while the node lags.
            with contextlib.suppress(Failure):
                self.quorate("leader", "transfer", "--to", str(node))
            return self.wait_until_ready() == node

        wait_for(f"node {node} to lead", leads)

    def has_etcd_client(self, node: int) -> bool:
        """Returns whether a connection to the etcd port of a node is established."""
        host, port = self.etcd[node].split(":")
        local = f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{int(port):04X}"
        rows = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()]
        return any(row[1] == local and row[3] == "01" for row in rows)
