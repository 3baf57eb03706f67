"""The cluster, a client for each interface, and the results of their checks."""

import contextlib
import os
import queue
import re
import shutil
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from launcher import OPENER, Command, Failure, Launcher, Nodes, wait_for, wait_for_url
from network import Network
from table import INTERFACES, Guarantee

PATIENCE_S = 60
# All clients watch this key, and only the stage writes it.
FEED = "app/feed"


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {wanted!r}, found {found!r}")


class Client:
    """The process of an adapter. Its keys are below `app/FAULT/INTERFACE/`."""

    def __init__(self, stage: "Stage", interface: str, variables: dict[str, str]) -> None:
        self.interface = interface
        self.folder = f"app/{stage.fault}/{interface}"
        python: Command = [sys.executable, Path(__file__).with_name("adapters.py"), interface]
        with (stage.launcher.directory / f"{interface}.log").open("a") as log:
            self.process = subprocess.Popen(
                [stage.rust] if interface == "rust" else python,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=os.environ | stage.variables | variables,
                text=True,
                start_new_session=True,
            )
        self.replies: queue.Queue[str] = queue.Queue()
        self.events: list[int] = []
        self.end_of_watch = ""
        # The replies that have begun the workloads. If one has failed, only the checks that need it fail.
        self.begun: dict[str, str] = {}
        self.count = 0
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout or []:
            kind, _, text = line.strip().partition(" ")
            if kind == "event":
                self.events.append(int(text))
            elif kind == "ended":
                self.end_of_watch = text
            else:
                self.replies.put(line.strip())

    def key(self, name: str) -> str:
        return name if name == FEED else f"{self.folder}/{name}"

    def send(self, method: str, name: str) -> None:
        print(method, self.key(name), file=self.process.stdin, flush=True)

    def reply(self) -> str:
        try:
            return self.replies.get(timeout=PATIENCE_S + 10)
        except queue.Empty:
            raise Failure(f"the adapter {self.interface} has not answered") from None

    def call(self, method: str, name: str) -> str:
        self.send(method, name)
        return result_of(self.reply())

    def is_refused(self, method: str, name: str, reason: str) -> None:
        self.send(method, name)
        reply = self.reply()
        if not re.match(f"failed .*({reason})", reply):
            raise Failure(f"{method} should fail with {reason!r}, but has returned {reply!r}")

    def begin(self, *methods: str) -> None:
        for method in methods:
            self.send(method, {"lock": "lock", "announce": "alive", "watch": FEED}[method])
            self.begun[method] = self.reply()

    def result(self, method: str) -> str:
        return result_of(self.begun[method])

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)


def result_of(reply: str) -> str:
    kind, _, text = reply.partition(" ")
    if kind != "ok":
        raise Failure(text)
    return text


def for_all(clients: Iterable[Client], work: Callable[[Client], object]) -> None:
    with ThreadPoolExecutor(len(INTERFACES)) as pool:
        list(pool.map(work, clients))


class Stage:
    def __init__(self, launcher: Launcher, server: Path, binary: Path, rust: Path) -> None:
        self.launcher = launcher
        self.binary = binary
        self.rust = rust
        self.network = Network()
        self.http = f"127.0.0.{{id}}:{launcher.port()}"
        etcd = f"127.0.0.{{id}}:{launcher.port()}"
        settings = f'[http]\naddress = "{self.http}"\napi = "write"\n[etcd]\naddress = "{etcd}"\n'
        self.nodes = Nodes(launcher, server, "node", settings, proxy=self.network.proxy)
        self.network.nodes = lambda: {node: process.pid for node, process in self.nodes.processes.items()}
        self.config = self.nodes.config.read_text()
        self.variables = {"QUORATE_ENDPOINTS": self.nodes.endpoints, "QUORATE_BINARY": str(binary)}
        self.variables |= {"PATIENCE": str(PATIENCE_S), "QUORATE_TOKEN": ""}
        for name, address in ("HTTP", self.http), ("ETCD", etcd):
            self.variables[name] = ",".join(self.network.proxy(node, address.format(id=node)) for node in Nodes.NODES)
        self.fault = ""
        self.clients: list[Client] = []
        self.published: list[int] = []
        # The first error of each cell that was checked, or an empty one.
        self.results: dict[tuple[Guarantee, str], str] = {}

    def play(self, fault: Callable[["Stage"], None]) -> None:
        self.fault = fault.__name__
        self.published = []
        self.wait_until_ready()
        try:
            fault(self)
        finally:
            self.network.heal()
            while self.clients:
                client = self.clients.pop()
                client.signal(signal.SIGKILL)
                client.process.wait()

    def wait_until_ready(self) -> None:
        for node in Nodes.NODES:
            wait_for_url(f"http://{self.http.format(id=node)}/health/ready")

    def spawn(self, ttl_s: int, **variables: str) -> list[Client]:
        clients = [Client(self, interface, {"TTL": str(ttl_s), **variables}) for interface in INTERFACES]
        self.clients += clients
        return clients

    def start(self, ttl_s: int, **variables: str) -> list[Client]:
        """Starts a client for each interface, which watches the feed, holds a lock, and keeps a key alive."""
        clients = self.spawn(ttl_s, **variables)
        for_all(clients, lambda client: client.begin("watch", "lock", "announce"))
        return clients

    def check(self, guarantee: Guarantee, clients: list[Client], holds: Callable[[Client], object]) -> None:
        """Runs a check at all interfaces that offer its guarantee, at the same time."""

        def record(client: Client) -> None:
            cell = guarantee, client.interface
            try:
                if not self.results.setdefault(cell, ""):
                    holds(client)
            except Failure as failure:
                self.results[cell] = str(failure)

        for_all((client for client in clients if client.interface not in guarantee.not_offered), record)

    def quorate(self, *words: str) -> str:
        command: Command = [self.binary, *words, f"--timeout={PATIENCE_S}s"]
        variables = os.environ | self.variables
        directory = self.launcher.directory
        done = subprocess.run(command, capture_output=True, text=True, env=variables, cwd=directory, check=False)
        expect(done.returncode, 0, f"the exit code of {words} ({done.stderr})")
        return done.stdout.strip()

    def request(self, method: str, key: str, body: bytes | None = None) -> tuple[str, str] | None:
        """Asks a healthy node directly, and returns the body and the ETag. None means that the key does not exist."""
        node = 2 if self.network.isolated == 3 else 3
        token = self.variables["QUORATE_TOKEN"]
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        request = urllib.request.Request(
            f"http://{self.http.format(id=node)}/v1/kv/{key}", body, headers, method=method
        )
        try:
            with OPENER.open(request, timeout=PATIENCE_S) as response:
                return response.read().decode(), response.headers["ETag"]
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            raise

    def read(self, key: str) -> tuple[str, str] | None:
        return wait_for(f"a read of {key}", lambda: [self.request("GET", key)])[0]

    def publish(self) -> None:
        # This waits for an election.
        self.read(FEED)
        self.published.append(len(self.published) + 1)
        self.request("PUT", FEED, str(self.published[-1]).encode())

    def wipe(self, settings: str = "") -> None:
        for node in Nodes.NODES:
            self.nodes.kill(node)
        shutil.rmtree(self.launcher.directory / "data")
        self.nodes.config.write_text(self.config + settings)
        for node in Nodes.NODES:
            self.nodes.restart(node)
