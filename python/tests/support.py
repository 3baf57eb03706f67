import contextlib
import os
import shutil
import socket
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path

import quorate
from quorate.testing import Cluster, find_program

ROOT = Path(__file__).resolve().parents[2]
# Only a hang takes this long, however busy the machine is.
PATIENCE = 120
# A lock with this time to live is free within a test only if it was released.
LONG = 3600
SEED = int(os.environ.get("QUORATE_FIRST_SEED", "0"))


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.02)


def command(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run([find_program(), *words], input=stdin, capture_output=True, text=True, check=False)


@contextlib.contextmanager
def running(*words: str | Path) -> Iterator[subprocess.Popen[str]]:
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def script(text: str) -> contextlib.AbstractContextManager[subprocess.Popen[str]]:
    # A background job inherits that SIGINT is ignored.
    start = f"""import asyncio, os, signal, sys, threading, time, warnings, quorate
signal.signal(signal.SIGINT, signal.default_int_handler)
warnings.filterwarnings("ignore", ".*use of fork")
db = quorate.Client(timeout={PATIENCE})
"""
    return running(sys.executable, "-c", start + textwrap.dedent(text))


def run_script(text: str) -> str:
    with script(text) as process:
        output, errors = process.communicate()
    assert (process.returncode, errors) == (0, "")
    return output


def queue_of(db: quorate.Client, lock: str) -> list[str]:
    return [record.key for prefix in (f"{lock}//", f"{{{lock}}}//") for record in db.list(prefix)]


def keys_with_locks() -> list[str]:
    """Returns all keys of the default cluster, including those that a client's listing leaves out."""
    listed = command("range", "--locks", "--keys-only", "--timeout", f"{PATIENCE}s")
    assert listed.returncode == 0, listed.stderr
    return listed.stdout.splitlines()


def revoke(held: quorate.Held) -> None:
    lease = held.fence.split("//")[-1].rpartition(":")[0]
    revoked = command("lease", "revoke", lease, "--timeout", f"{PATIENCE}s")
    assert revoked.returncode == 0, revoked.stderr


def count_twice(db: quorate.Client, rounds: int = 10) -> None:
    """Counts with `incr`, and with an unfenced read and write that only the lock protects."""
    for _ in range(rounds):
        db.incr("atomic")
        with db.lock("counting", ttl=LONG):
            found = db.get("locked")
            db.put("locked", str(int(found.text) + 1 if found else 1))


def counts(db: quorate.Client) -> set[int]:
    return {int(db.get(key).text) for key in ("atomic", "locked")}


def wipe(cluster: Cluster) -> None:
    """Starts an empty cluster at the same addresses."""
    for node in range(1, len(cluster.endpoints) + 1):
        cluster.kill(node)
    for path in filter(Path.is_dir, cluster.directory.iterdir()):
        shutil.rmtree(path)
    cluster.recover()


class Proxy:
    """Stands before a single node, and loses what `drops` names: "requests", "replies", or nothing."""

    def __init__(self, endpoint: str) -> None:
        self.target = ("127.0.0.1", int(endpoint.rpartition(":")[2]))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.drops = ""
        self.sockets = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                far = socket.create_connection(self.target)
                self.sockets += [near, far]
                for arguments in (near, far, "requests"), (far, near, "replies"):
                    threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket, direction: str) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(65536)) and self.drops != direction:
                sink.sendall(data)

    def heal(self) -> None:
        """Ends the present connections, which lack some bytes."""
        self.drops = ""
        while self.sockets:
            with self.sockets.pop() as end, contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.sockets.append(self.listener)
        self.heal()


@contextlib.contextmanager
def gunicorn(directory: Path, *arguments: str) -> Iterator[Callable[[str], tuple[int, str]]]:
    """Runs three workers with `--preload`. Yields a function that returns the status and the text of a path."""

    def request(path: str) -> tuple[int, str]:
        with contextlib.closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        words = [sys.executable, "-m", "gunicorn", "--preload", "--workers=3", "--no-control-socket", *arguments]
        words += [f"--bind=fd://{listener.fileno()}", f"--timeout={PATIENCE}"]
        with subprocess.Popen(words, cwd=directory, pass_fds=[listener.fileno()]) as server:
            try:
                yield request
            finally:
                server.terminate()
