"""The clients of a soak. Each creates one kind of thing again and again, and abandons some of them."""

import base64
import contextlib
import http.client
import itertools
import json
import random
import shutil
import subprocess
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from launcher import Command, Failure, Launcher

TIMEOUT_S = 60
# The size of the data in each phase, and about that of one write.
DATA_BYTES = 24 << 20
WRITE_BYTES = 400_000
# The bytes that the store counts for a key, besides its value.
KEY_BYTES = 150


class Churn:
    """Runs the clients in threads. `value_bytes` selects the phase."""

    def __init__(
        self, launcher: Launcher, programs: tuple[str, str], http_ports: list[int], etcd_ports: list[int]
    ) -> None:
        self.launcher = launcher
        self.quorate, self.scheduler = programs
        self.http_ports = http_ports
        self.etcd_ports = etcd_ports
        self.value_bytes = 0
        self.written_bytes = 0
        self.is_over = threading.Event()
        self.rounds: Counter[str] = Counter()
        self.errors: list[str] = []
        self.delays_ms: list[float] = []
        self.numbers = itertools.count()
        (launcher.directory / "words.txt").write_text("".join(f"word{n % 5000}\n" for n in range(50_000)))

    def clients(self) -> list[tuple[Callable[[], None], float]]:
        """Returns each client with its pause in seconds."""
        return [
            (self.values, 0.2),
            (self.probes, 0.05),
            (self.leases, 0.1),
            (self.idempotency_keys, 0.03),
            (self.watches, 0.1),
            (self.locks, 0.2),
            (self.sessions, 1),
            (self.users, 3),
            (self.jobs, 5),
            (self.remote_actors, 3),
        ]

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        threads = [threading.Thread(target=self.repeat, args=client) for client in self.clients()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.is_over.set()
            for thread in threads:
                thread.join()

    def repeat(self, client: Callable[[], None], pause_s: float) -> None:
        while not self.is_over.wait(pause_s):
            try:
                client()
                self.rounds[client.__name__] += 1
            except (Failure, OSError, http.client.HTTPException, subprocess.TimeoutExpired) as error:
                self.errors.append(f"{client.__name__}: {error}")

    @contextlib.contextmanager
    def request(
        self, ports: list[int], method: str, path: str, body: object = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Sends a request from one of 62,500 loopback addresses, which the node takes for as many hosts."""
        source = (f"127.1.{random.randint(1, 250)}.{random.randint(1, 250)}", 0)
        connection = http.client.HTTPConnection("127.0.0.1", random.choice(ports), TIMEOUT_S, source)
        with contextlib.closing(connection):
            headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                if response.status != http.HTTPStatus.OK:
                    raise Failure(f"{method} {path}: {response.status} {response.read(300)!r}")
                yield response

    def http(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        with self.request(self.http_ports, method, f"/v1/{path}", body) as response:
            return dict(json.load(response))

    def etcd(self, path: str, **body: object) -> dict[str, Any]:
        with self.request(self.etcd_ports, "POST", f"/v3/{path}", body) as response:
            return dict(json.load(response))

    def run(self, *command: str) -> None:
        directory, environment = self.launcher.directory, self.launcher.environment
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, timeout=TIMEOUT_S, check=False
        )
        if done.returncode != 0:
            raise Failure(f"{' '.join(command[1:])}: {done.stderr.decode()}")

    @contextlib.contextmanager
    def killed_afterwards(self, *commands: Command) -> Iterator[None]:
        processes = [self.launcher.start("clients", command) for command in commands]
        try:
            yield
        finally:
            for process in processes:
                self.launcher.kill(process)

    def name(self, folder: str) -> str:
        return f"{folder}/{next(self.numbers)}"

    def values(self) -> None:
        size = self.value_bytes
        if size != self.written_bytes:
            self.http("DELETE", "kv?prefix=values/")
            self.written_bytes = size
        count = max(1, min(500, WRITE_BYTES // size))
        first = self.rounds["values"] * count
        keys = (f"values/{(first + n) % (DATA_BYTES // (size + KEY_BYTES))}" for n in range(count))
        self.http("POST", "txn", {"then": [{"put": {"key": key, "value": "v" * size}} for key in keys]})

    def probes(self) -> None:
        began = time.monotonic()
        self.http("PUT", "kv/probe", "")
        self.delays_ms.append(1000 * (time.monotonic() - began))

    def leases(self) -> None:
        lease = self.http("POST", "leases?ttl=20s")["lease"]
        self.http("PUT", f"kv/{self.name('leased')}?lease={lease}", "")
        self.http(random.choice(["PUT", "DELETE"]), f"leases/{lease}")
        lease = self.etcd("lease/grant", TTL=20)["ID"]
        self.etcd("kv/put", key=encode(self.name("leased")), lease=lease)
        self.etcd(random.choice(["lease/keepalive", "lease/revoke"]), ID=lease)

    def idempotency_keys(self) -> None:
        self.http("PUT", f"kv/{self.name('expiring')}?ttl=5s", "")

    def watches(self) -> None:
        key = self.name("watched")
        with self.request(self.http_ports, "GET", f"/v1/watch?key={key}&initial=true") as events:
            events.readline()
        with self.request(self.etcd_ports, "POST", "/v3/watch", {"create_request": {"key": encode(key)}}) as events:
            events.readline()

    def locks(self) -> None:
        lease = self.http("POST", f"locks/{self.name('locks')}?ttl=20s")["lease"]
        self.http(random.choice(["PUT", "DELETE"]), f"leases/{lease}")
        self.etcd("lock/lock", name=encode(self.name("locks")), lease=self.etcd("lease/grant", TTL=20)["ID"])

    def sessions(self) -> None:
        """Of the two processes for the lock, one waits."""
        lock = [self.quorate, "lock", self.name("locks"), "--", "sleep", "2"]
        with self.killed_afterwards(lock, lock, [self.quorate, "watch", "--prefix", self.name("watched")]):
            self.run(self.quorate, "incr", "sessions")
            time.sleep(0.5)

    def users(self) -> None:
        name = f"user{next(self.numbers)}"
        self.run(self.quorate, "user", "add", name, "--write", f"{name}/")
        self.run(self.quorate, "user", "remove", name)

    def jobs(self) -> None:
        shutil.rmtree(self.launcher.directory / "counts", ignore_errors=True)
        self.run(self.quorate, "mr", "run", "wc", "--input", "words.txt", "--output", "counts", "--cluster")

    def remote_actors(self) -> None:
        """The names of the jobs repeat, because the scheduler keeps each result."""
        with self.killed_afterwards([self.scheduler, "scheduler"], [self.scheduler, "worker"]):
            self.run(self.scheduler, "add", f"job{self.rounds['remote_actors'] % 10}")


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
