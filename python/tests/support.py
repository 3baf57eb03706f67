import contextlib
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import quorate
from quorate.testing import find_program

ROOT = Path(__file__).resolve().parents[2]
# Only a hang takes this long, however busy the machine is.
PATIENCE = 120
# A lock with this time to live is free within a test only if it was released.
LONG = 3600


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


def revoke(held: quorate.Held) -> None:
    lease = held.fence.split("//")[1].rpartition(":")[0]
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
