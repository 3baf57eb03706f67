"""Starts the nodes, followers and commands of a measurement."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from launcher import DEADLINE_S, Command, Failure, Launcher, Nodes, Process, wait_for
from s3 import BUCKET, Server


@dataclass
class Run:
    output: str
    seconds: float
    peak_mib: float


@dataclass
class Follower:
    process: Process
    log: str


def cpu_s(*processes: Process) -> float:
    fields = [Path(f"/proc/{it.pid}/stat").read_text().rpartition(")")[2].split() for it in processes]
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def peak_mib(process: Process) -> float:
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def bounds(period: dict[str, str]) -> tuple[datetime, datetime]:
    """Returns the first and the last time of a period of `--list`."""
    return datetime.fromisoformat(period["from"]), datetime.fromisoformat(period["to"])


def url(path: str) -> str:
    return f"s3://{BUCKET}/{path}"


class Rig:
    """Commands go to the cluster that was started last."""

    def __init__(self, binary: Path, launcher: Launcher, s3: Server, is_short: bool) -> None:
        self.binary = binary
        self.launcher = launcher
        self.s3 = s3
        self.is_short = is_short
        self.environment = {"PATH": os.environ["PATH"], "TMPDIR": str(launcher.directory)} | s3.variables()
        launcher.environment = self.environment

    def name(self, kind: str) -> str:
        return f"{kind}-{len(self.launcher.processes)}"

    def use(self, endpoints: str) -> None:
        self.environment["QUORATE_ENDPOINTS"] = endpoints
        self.run("range", "--count")

    def start_nodes(self, shards: int) -> Nodes:
        nodes = Nodes(self.launcher, self.binary, self.name("cluster"), "", shards=shards, election_timeout_ms=None)
        self.use(nodes.endpoints)
        return nodes

    def start_node(self, wrapper: Command = ()) -> Process:
        name, address = self.name("node"), f"127.0.0.1:{self.launcher.port()}"
        config = self.launcher.directory / f"{name}.toml"
        config.write_text(f'[cluster]\nid = "node"\nnodes = [{{ id = 1, address = "{address}" }}]\n')
        command: Command = [*wrapper, self.binary, "node", "--config", config, "--id=1", f"--data=data/{name}"]
        node = self.launcher.start(name, command)
        self.use(address)
        return node

    @contextmanager
    def new_node(self) -> Iterator[None]:
        """Provides an empty cluster for a restore."""
        before, data = self.environment["QUORATE_ENDPOINTS"], self.launcher.directory / "data" / self.name("node")
        node = self.start_node()
        yield
        self.launcher.kill(node)
        shutil.rmtree(data)
        self.environment["QUORATE_ENDPOINTS"] = before

    def run(self, *arguments: str) -> Run:
        """GNU time starts the command, because a child of this process would inherit its peak."""
        command: Command = ["/usr/bin/time", "--format=%M", self.binary, *arguments, "--timeout=5m"]
        began = time.monotonic()
        done = subprocess.run(
            command, env=self.environment, cwd=self.launcher.directory, capture_output=True, text=True, check=False
        )
        if done.returncode != 0:
            raise Failure(f"{arguments} has failed: {done.stdout}{done.stderr}")
        return Run(done.stdout, time.monotonic() - began, int(done.stderr.split()[-1]) / 1024)

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json").output)

    def follow(self, place: str, *options: str, until: str = "base") -> Follower:
        """Starts a follower, and waits for an event."""
        log = self.name("follower")
        process = self.launcher.start(log, [self.binary, "backup", place, "--follow", "--json", *options])
        follower = Follower(process, log)
        wait_for(f"the event `{until}`", lambda: self.count(follower, until) or process.poll() is not None)
        if process.returncode is not None:
            raise Failure(f"the follower has ended with code {process.returncode}")
        return follower

    def count(self, follower: Follower, event: str) -> int:
        return self.launcher.log(follower.log).count(f'"event":"{event}"')

    def stop(self, follower: Follower) -> None:
        """Returns when the follower has saved all changes."""
        follower.process.terminate()
        if follower.process.wait(DEADLINE_S) != 0:
            raise Failure(f"the follower has ended with code {follower.process.returncode}")

    def line(self, place: str) -> Any:
        """Returns what `--list` says of the only line of an archive."""
        (line,) = self.json("backup", place, "--list")["lines"]
        return line
