"""Clients that write to a cluster in the background, and the check that no write was lost or repeated."""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Self

from cluster import DEADLINE_S, Cluster, Failure, Program, expect, wait_for

KEYS = [f"load/{number}" for number in range(8)]


class Load:
    """Appends unique words to `KEYS` during a `with` statement.

    Each program of `commands` runs one `append` after the other, each with a new connection and session. Each of
    `streams` runs a single `batch --no-atomic`, whose sessions last to the end, with many writes in flight.
    `pause_s` slows down both kinds.
    """

    def __init__(
        self,
        cluster: Cluster,
        commands: Sequence[Program],
        streams: Sequence[Program] = (),
        timeout_s: int = DEADLINE_S,
        pause_s: float = 0,
    ) -> None:
        self.errors: list[str] = []
        self.acknowledged: list[tuple[str, str]] = []
        self._sent: set[tuple[str, str]] = set()
        self._cluster = cluster
        self._timeout = f"{timeout_s}s"
        self._pause_s = pause_s
        self._numbers = itertools.count()
        self._progress = [0] * len(commands)
        self._stop = threading.Event()
        self._threads = [self._thread(self._run_commands, *writer) for writer in enumerate(commands)]
        self._threads += [self._thread(self._run_stream, *writer) for writer in enumerate(streams)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        # After a failure, the clients may wait for a cluster that does not come back.
        for thread in self._threads:
            thread.join(1 if error else None)

    def _thread(self, work: Callable[[int, Program], None], writer: int, program: Program) -> threading.Thread:
        def run() -> None:
            try:
                work(writer, program)
            except Exception as error:  # noqa: BLE001 - the main thread reports it
                self.errors.append(f"a client of {program.name}: {error!r}")

        return threading.Thread(target=run, daemon=True)

    def _next_write(self) -> tuple[str, str]:
        number = next(self._numbers)
        write = KEYS[number % len(KEYS)], f"w{number}"
        self._sent.add(write)
        return write

    def _run_commands(self, writer: int, program: Program) -> None:
        while not self._stop.wait(self._pause_s):
            key, word = self._next_write()
            done = self._cluster.attempt(program, "append", key, f"{word},", "--timeout", self._timeout)
            if done.returncode == 0:
                self.acknowledged.append((key, word))
                self._progress[writer] += 1
            else:
                self.errors.append(f"`append` of {program.name} exits with {done.returncode}: {done.stderr}")

    def _run_stream(self, writer: int, program: Program) -> None:
        process = self._cluster.spawn(program, f"stream-{writer}", "batch", "--no-atomic", "--timeout", self._timeout)
        assert process.stdin, "the input is a pipe"
        writes: list[tuple[str, str]] = []
        while not self._stop.wait(self._pause_s):
            writes += (more := [self._next_write() for _ in range(10)])
            process.stdin.write("".join(f"append {key} {word},\n" for key, word in more).encode())
            time.sleep(0.05)
        process.stdin.close()
        expect(process.wait(2 * DEADLINE_S), 0, "exit code of `batch --no-atomic`")
        self.acknowledged += writes

    def wait_for_progress(self, writes: int = 10) -> None:
        """Waits until so many more writes of each of `commands` are acknowledged. Fails if a client has failed."""
        goals = [count + writes for count in self._progress]

        def is_reached() -> bool:
            self.expect_no_errors()
            return all(count >= goal for count, goal in zip(self._progress, goals, strict=True))

        wait_for("acknowledged writes", is_reached)

    def expect_no_errors(self) -> None:
        expect(self.errors[:5], [], "errors of clients")

    def expect_exactly_once(self, reader: Program) -> None:
        """Checks that the store has every acknowledged write once, and each of the others at most once."""
        stored: Counter[tuple[str, str]] = Counter()
        for key in KEYS:
            record = self._cluster.json(reader, "get", key)
            words = record["value"].split(",")[:-1]
            expect(record["version"], len(words), f"version of {key}")
            stored.update((key, word) for word in words)
        problems = {
            "lost": [write for write in self.acknowledged if write not in stored],
            "repeated": [write for write, count in stored.items() if count > 1],
            "never sent": [write for write in stored if write not in self._sent],
        }
        for problem, writes in problems.items():
            if writes:
                raise Failure(f"{len(writes)} writes were {problem}, such as {writes[:5]}")
