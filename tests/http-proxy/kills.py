"""Counters and locks behind nginx, while nodes are killed."""

import contextlib
import json
import shlex
import signal
import socket
import subprocess
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import quorate
from calls import PATIENCE, call, send
from launcher import Launcher, Nodes, wait_for, wait_for_url
from nginx import start_nginx


def increments(*keys: str) -> str:
    return json.dumps({"then": [{"incr": {"key": key, "by": 1}} for key in keys]})


class Workload:
    def __init__(self, nodes: Nodes, proxy: str) -> None:
        self.nodes = nodes
        self.proxy = proxy
        self.db = quorate.Client(nodes.endpoints, timeout=PATIENCE)
        # It exists while a holder works, so a second holder fails to create it.
        self.section = nodes.launcher.directory / "section"
        self.counts: Counter[str] = Counter()
        self.fences: list[str] = []

    def count_with_racing_copies(self) -> None:
        """nginx sends each copy to another node."""
        key = str(uuid.uuid4())

        def copy(_: int) -> object:
            return call(self.proxy, "POST /v1/txn", increments("a", "b", "c"), key=key)

        with ThreadPoolExecutor(3) as threads:
            replies = list(threads.map(copy, range(3)))
        status, reply = call(self.proxy, "POST /v1/txn", increments("a", "b", "c"), key=key)
        assert (status, replies) == (200, [(status, reply)] * 3), replies
        self.counts["racing"] += 1
        assert {int(it["record"]["value"]) for it in reply["results"]} == {self.counts["racing"]}, reply

    def count_without_a_key(self) -> None:
        """Only nginx repeats this request."""
        status, text = send(self.proxy, "POST /v1/txn", increments(f"once/{uuid.uuid4()}"))
        assert status in (502, 503, 504) or json.loads(text)["results"][0]["record"]["value"] == "1", text

    def write(self, fence: str) -> int:
        append = {"append": {"key": "tokens", "value": fence.rpartition(":")[2] + " "}}
        return call(self.proxy, "POST /v1/txn", json.dumps({"then": [append]}), fence=fence)[0]

    def hold_over_http(self) -> None:
        status, held = call(self.proxy, "POST /v1/locks/job?ttl=1h&wait=30s")
        assert status == 200, held
        self.section.mkdir()
        self.fences.append(held["fence"])
        assert call(self.proxy, f"PUT /v1/leases/{held['lease']}")[0] == 200
        assert self.write(held["fence"]) == 200
        self.section.rmdir()
        assert call(self.proxy, f"DELETE /v1/leases/{held['lease']}")[0] == 200

    def hold_in_python(self) -> None:
        with self.db.lock("job", ttl=3600) as held:
            self.section.mkdir()
            self.fences.append(held.fence)
            held.append("tokens", f"{held.token} ")
            self.section.rmdir()

    def hold_with_the_command(self) -> None:
        options = ["--endpoints", self.nodes.endpoints, "--timeout", f"{PATIENCE}s"]
        append = f'"$0" append tokens "${{QUORATE_FENCE##*:}} " --fence "$QUORATE_FENCE" {shlex.join(options)}'
        work = ["sh", "-ec", f'mkdir "$1"; {append}; rmdir "$1"', str(self.nodes.binary), str(self.section)]
        subprocess.check_output([self.nodes.binary, "lock", "job", "--ttl", "1h", *options, "--", *work])

    def write_late(self) -> None:
        for fence in self.fences[-2:]:
            status = self.write(fence)
            assert status in (200, 409)
            self.counts["fenced off"] += status == 409


def check_frozen_node(work: Workload) -> None:
    """Every third renewal goes to a node that hangs."""
    _, held = call(work.proxy, "POST /v1/locks/frozen?ttl=15s")
    work.nodes.processes[3].send_signal(signal.SIGSTOP)
    for _ in range(4):
        assert call(work.proxy, f"PUT /v1/leases/{held['lease']}")[0] == 200
    work.nodes.processes[3].send_signal(signal.SIGCONT)


def check_kills(launcher: Launcher, binary: Path) -> None:
    port = launcher.port()
    settings = f'[http]\naddress = "127.0.0.{{id}}:{port}"\napi = "write"\n'
    nodes = Nodes(launcher, binary, "kills", settings, shards=4, election_timeout_ms=1000)
    addresses = [f"127.0.0.{node}:{port}" for node in nodes.NODES]
    proxy_port = start_nginx(launcher, addresses)
    work = Workload(nodes, f"127.0.0.1:{proxy_port}")
    steps = [work.count_with_racing_copies, work.count_without_a_key, work.write_late]
    steps += [work.hold_over_http, work.hold_over_http, work.hold_in_python, work.hold_with_the_command]
    progress: Counter[int] = Counter()
    stop = threading.Event()

    def repeat(number: int, step: Callable[[], None]) -> None:
        with contextlib.ExitStack() as ending:
            ending.callback(stop.set)
            while not stop.wait(0.01):
                step()
                progress[number] += 1

    with work.db:
        check_frozen_node(work)
        threads = ThreadPoolExecutor(len(steps))
        workers = [threads.submit(repeat, number, step) for number, step in enumerate(steps)]
        try:
            for number in range(20):
                wait_for_url(f"http://{addresses[(number - 1) % 3]}/health/ready")
                # nginx avoids a node for a second after its failure.
                time.sleep(1.2)
                nodes.kill(1 + number % 3)
                progress.clear()
                wait_for("all work goes on", lambda: stop.is_set() or all(progress[at] > 1 for at in range(len(steps))))
                for worker in filter(lambda worker: worker.done(), workers):
                    worker.result()
                if number < 19:
                    nodes.restart(1 + number % 3)
        finally:
            stop.set()
        for worker in workers:
            worker.result()
        tokens = [int(token) for token in send(work.proxy, "GET /v1/kv/tokens")[1].split()]
        assert tokens == sorted(tokens)
        assert work.counts["fenced off"]
        assert work.db.incr("a", 0) == work.counts["racing"]
        assert {record.text for record in work.db.list("once/")} == {"1"}
        print(f"{work.counts['racing']} increments, {len(set(tokens))} holders")

        with work.db.lock("job", ttl=3600):
            with socket.create_connection(("127.0.0.1", proxy_port)) as waiter:
                waiter.sendall(b"POST /v1/locks/job?ttl=1h&wait=1h HTTP/1.1\r\nHost: localhost\r\n\r\n")
                wait_for("a waiter", lambda: call(work.proxy, "GET /v1/locks/job")[1]["waiting"] == 1)
            wait_for("no waiter", lambda: call(work.proxy, "GET /v1/locks/job")[1]["waiting"] == 0)
