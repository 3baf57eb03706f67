"""Runs checks at the same time, each with its own keys in the bucket, proxy and directory."""

import contextlib
import json
import os
import subprocess
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from launcher import DEADLINE_S, Launcher, Nodes, Process, temporary_launcher, wait_for
from s3 import BUCKET, SECRET, UNAVAILABLE, Handler, Proxy, Reply, Request, Server

# The number of checks that work at a time. Any number may wait for the end of an outage.
BUSY_CHECKS = 6
# The program repeats a request for 30 s.
SHORT_OUTAGE_S = 10

Check = Callable[["User"], None]
Condition = Callable[[Request], bool]


class Runner:
    def __init__(self, binary: Path) -> None:
        self.binary = binary
        self.busy = threading.Semaphore(BUSY_CHECKS)
        self.lock = threading.Lock()
        self.count = 0
        self.failed: list[str] = []

    def start(self, name: str, server: Server, check: Check, *, is_quiet: bool = False) -> threading.Thread:
        def run() -> None:
            try:
                with self.busy, temporary_launcher() as launcher, Proxy(server) as proxy:
                    check(User(self, name, f"c{number}", launcher, proxy))
            except Exception:  # noqa: BLE001
                self.failed.append(name)
                print(f"{name} FAILED\n{traceback.format_exc()}\n", end="", flush=True)
            else:
                if not is_quiet and not any(it.startswith(f"{name}/") for it in self.failed):
                    print(f"{name} passed\n", end="", flush=True)

        with self.lock:
            self.count += 1
            number = self.count
        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread


@dataclass
class Result:
    code: int
    output: str
    error: str

    @property
    def text(self) -> str:
        return self.output + self.error


class User:
    """Runs commands, and looks at the bucket past the proxy.

    The first segment of a path is a prefix to which the rights are limited. So a path such as `all/db` has more rights
    around it than `db`.
    """

    def __init__(self, runner: Runner, name: str, mark: str, launcher: Launcher, proxy: Proxy) -> None:
        self.runner = runner
        self.name = name
        self.mark = mark
        self.launcher = launcher
        self.directory = launcher.directory
        self.proxy = proxy
        self.server = proxy.server
        self.bucket = BUCKET
        self.variables = self.server.variables(proxy.server_port)
        self.credentials = [f"--env={name}={value}" for name, value in self.variables.items()]
        # A killed job may leave files in TMPDIR.
        plain = {"PATH": os.environ["PATH"], "TMPDIR": str(self.directory)}
        self.environment = plain | self.variables
        # Only the variables of a job let a process with this environment reach the store.
        self.nowhere = f"http://127.0.0.1:{launcher.port()}"
        self.without_store = plain | {"AWS_ENDPOINT_URL": self.nowhere, "AWS_METADATA_ENDPOINT": self.nowhere}
        self.without_store |= {"AWS_ALLOW_HTTP": "true"}
        launcher.environment = self.without_store

    def key(self, path: str) -> str:
        return f"{self.mark}-{path}"

    def url(self, path: str) -> str:
        return f"s3://{self.bucket}/{self.key(path)}"

    def put(self, path: str, content: bytes = b"", headers: Mapping[str, str] | None = None) -> None:
        self.server.expect("PUT", self.key(path), content, bucket=self.bucket, headers=headers)

    def get(self, path: str) -> bytes:
        return self.server.expect("GET", self.key(path), bucket=self.bucket).body

    def names(self, directory: str) -> list[str]:
        prefix = self.key(f"{directory}/")
        return [key.removeprefix(prefix) for key in self.server.keys(prefix, self.bucket)]

    def objects(self, directory: str) -> dict[str, bytes]:
        """Returns the objects right below a prefix."""
        return {name: self.get(f"{directory}/{name}") for name in self.names(directory) if "/" not in name}

    def leftovers(self, directory: str) -> list[str]:
        """Returns the keys of the open uploads of a job, and of its objects that are not output."""
        uploads = [key for _, key, _ in self.proxy.open_uploads() if key.startswith(self.key(f"{directory}/"))]
        return uploads + self.names(f"{directory}/_attempts")

    def start(self, *arguments: str, environment: Mapping[str, str] | None = None) -> subprocess.Popen[str]:
        is_job = arguments[:2] in (("mr", "cat"), ("mr", "run"))
        is_local = arguments[0] == "check" or (is_job and "--cluster" not in arguments)
        patience = ["--timeout", "60s"] if "QUORATE_ENDPOINTS" in self.environment and not is_local else []
        pipe = subprocess.PIPE
        process = subprocess.Popen(
            [self.runner.binary, *arguments, *patience],
            env=environment or self.environment,
            cwd=self.directory,
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            text=True,
        )
        # A check that fails must not leave it running.
        self.launcher.processes.append(process)  # type: ignore[arg-type]
        return process

    def finish(self, process: subprocess.Popen[str], code: int | None = 0, stdin: str = "") -> Result:
        """Waits for a command. It may have any exit code if `code` is None."""
        output, error = process.communicate(stdin, DEADLINE_S)
        result = Result(process.returncode, output, error)
        assert code in (None, result.code) and SECRET not in result.text, (process.args, result)
        return result

    def run(self, *arguments: str, code: int | None = 0, stdin: str = "") -> Result:
        return self.finish(self.start(*arguments), code, stdin)

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--json").output)

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Lets another check work meanwhile."""
        self.runner.busy.release()
        try:
            yield
        finally:
            self.runner.busy.acquire()

    def run_cases(self, cases: Mapping[str, Check]) -> None:
        """Runs each with a user of its own."""
        with self.waiting():
            start = self.runner.start
            for thread in [start(f"{self.name}/{name}", self.server, it, is_quiet=True) for name, it in cases.items()]:
                thread.join()

    def use(self, endpoints: str) -> None:
        """Directs later commands to a cluster, once it answers."""
        self.environment = self.environment | {"QUORATE_ENDPOINTS": endpoints}
        self.run("range", "--count")

    def start_node(self, name: str, address: str | None = None, settings: str = "") -> tuple[str, Process]:
        """Founds a cluster of one node, and uses it."""
        address = address or f"127.0.0.1:{self.launcher.port()}"
        own = f"{name}-{len(self.launcher.processes)}"
        config = self.directory / f"{own}.toml"
        config.write_text(f'[cluster]\nid = "{name}"\nnodes = [{{ id = 1, address = "{address}" }}]\n{settings}')
        node = self.launcher.start(own, [self.runner.binary, "node", "--config", config, "--id=1", "--data", own])
        self.use(address)
        return address, node

    def start_nodes(self, name: str, settings: str = "", **options: Any) -> Nodes:
        nodes = Nodes(self.launcher, self.runner.binary, name, settings, **options)
        self.use(nodes.endpoints)
        return nodes

    def start_workers(self, count: int, slots: int) -> list[Process]:
        endpoints = self.environment["QUORATE_ENDPOINTS"]
        command = [str(self.runner.binary), "mr", "worker", "--dir=data", f"--slots={slots}", "--endpoints", endpoints]
        workers = []
        for name in (f"worker-{number}" for number in range(count)):
            (self.directory / name).mkdir()
            workers.append(self.launcher.start(name, ["env", "-C", name, *command]))
        wait_for("the workers", lambda: self.run("mr", "workers", "--json").output.count('"slots"') == count)
        return workers

    def record_requests(self) -> list[Request]:
        requests: list[Request] = []

        def record(request: Request) -> Reply:
            requests.append(request)
            return request.forward()

        self.proxy.handler = record
        return requests

    def refuse(self, is_wanted: Condition, reply: Reply) -> None:
        self.proxy.handler = lambda request: reply if is_wanted(request) else request.forward()

    def once(self, is_wanted: Condition, handler: Handler) -> threading.Event:
        """Gives the first such request to `handler`. Returns an event for its arrival."""
        has_arrived, first = threading.Event(), threading.Lock()

        def handle(request: Request) -> Reply | None:
            if is_wanted(request) and first.acquire(blocking=False):
                has_arrived.set()
                return handler(request)
            return request.forward()

        self.proxy.handler = handle
        return has_arrived

    def hold(self, is_wanted: Condition) -> tuple[threading.Event, threading.Event]:
        """Delays the first such request. Returns an event for its arrival, and one that releases it."""
        release = threading.Event()
        return self.once(is_wanted, lambda request: request.forward() if release.wait(DEADLINE_S) else None), release

    def short_outage(self, begins: Condition) -> threading.Event:
        """Refuses all requests for a while. Returns an event for the beginning."""
        has_begun = threading.Event()
        ends: list[float] = []

        def handle(request: Request) -> Reply:
            if not ends and begins(request):
                ends.append(time.monotonic() + SHORT_OUTAGE_S)
                has_begun.set()
            return UNAVAILABLE if ends and time.monotonic() < ends[0] else request.forward()

        self.proxy.handler = handle
        return has_begun

    def end_faults(self) -> None:
        self.proxy.handler = Request.forward


def await_event(event: threading.Event, process: subprocess.Popen[str]) -> None:
    """Fails at once if the command ends instead."""
    wait_for("a request", lambda: event.is_set() or process.poll() is not None)
    assert event.is_set(), (process.args, process.communicate())


def lose_reply(request: Request) -> None:
    request.forward()


def break_late(_: Request) -> None:
    """Breaks the connection after more than the 30 s for which requests are repeated."""
    time.sleep(33)
