"""Tests that an archive that was written through faults restores the states that its cluster had.

`QUORATE_SEED` repeats the order of the faults and the transfers, but not their timing.
"""

import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from bank import TELLERS, Bank, State, now_ms
from following import Follower, Line, await_saved, saved_ms, time_text
from launcher import DEADLINE_S, Nodes, Process, wait_for
from user import User

SHARDS = 4
DRAWN_TIMES = 50
PLACE = "db/"
# A state may be this much older than its time: 3 s before a point counts as late, and 1.5 s for taking that point.
OLDEST_MS = 4500
# The follower rounds its times to milliseconds, and keeps those of its points apart.
ROUNDING_MS = 2
ELECTION_TIMEOUT_MS = 1000
PAUSE_S = 3
# The clients go on after the faults until this part of all time can be restored.
RESTORABLE = 0.6


@contextmanager
def paused(process: Process) -> Iterator[None]:
    process.send_signal(signal.SIGSTOP)
    yield
    process.send_signal(signal.SIGCONT)


class Faults:
    """A cluster, an S3 server that no other check uses, and two followers."""

    def __init__(self, user: User, draw: random.Random) -> None:
        self.user = user
        self.draw = draw
        self.s3 = type(user.server)(user.launcher)
        user.environment |= self.s3.variables()
        port = user.launcher.port()
        self.apis = [f"127.0.0.{node}:{port}" for node in Nodes.NODES]
        settings = f'[http]\naddress = "127.0.0.{{id}}:{port}"\napi = "write"\n'
        self.nodes = user.start_nodes("db", settings, shards=SHARDS, election_timeout_ms=ELECTION_TIMEOUT_MS)
        self.followers: list[Follower] = []

    def start_followers(self) -> None:
        while len(self.followers) < 2:
            self.followers.append(Follower(self.user, PLACE, "--keep-for", "1h"))

    def await_saved(self) -> None:
        await_saved(self.user, now_ms(), self.followers)

    def at_work(self) -> Follower:
        return wait_for("a follower at work", lambda: next(filter(Follower.is_at_work, self.followers), None))

    def leader(self, shard: int) -> int:
        def find() -> int | None:
            leaders: dict[int, int | None] = {
                it["shard"]: it["leader"] for it in self.user.json("shard", "list")["shards"]
            }
            return leaders[shard]

        return wait_for("a leader", find)

    def kill_follower(self) -> None:
        follower = self.at_work()
        self.user.launcher.kill(follower.process)
        self.followers.remove(follower)
        self.start_followers()

    def pause_follower(self) -> None:
        """It returns after the other has taken over, so that both work for a moment."""
        follower = self.at_work()
        (other,) = (it for it in self.followers if it is not follower)
        with paused(follower.process):
            wait_for("the other follower", other.is_at_work)

    def kill_leader(self) -> None:
        # The first shard has the clock of the archive.
        node = self.leader(1)
        self.nodes.kill(node)
        time.sleep(PAUSE_S)
        self.nodes.restart(node)

    def pause_leader(self) -> None:
        with paused(self.nodes.processes[self.leader(self.draw.randint(1, SHARDS))]):
            time.sleep(PAUSE_S)

    def kill_store(self) -> None:
        """The compaction leaves the follower with the only copy of the changes that wait for the store."""
        self.user.launcher.kill(self.s3.process)
        time.sleep(PAUSE_S)
        self.compact(self.revisions())
        self.s3.restart(self.user.launcher)

    def pause_store(self) -> None:
        with paused(self.s3.process):
            time.sleep(PAUSE_S)

    def compact_unsaved_changes(self) -> None:
        """Both followers pause, so that a gap is certain."""
        with paused(self.followers[0].process), paused(self.followers[1].process):
            before = self.revisions()
            wait_for("more changes", lambda: sum(self.revisions()) > sum(before) + 10)
            self.compact(self.revisions())
            # The nodes keep compacted changes for eight seconds.
            time.sleep(12)

    def compact_old_changes(self) -> None:
        revisions = self.revisions()
        self.await_saved()
        self.compact(revisions)

    def revisions(self) -> list[int]:
        """Returns a revision that each shard has reached."""
        # A node that is down is a problem for `status`.
        nodes = json.loads(self.user.run("status", "--json", code=None).output)["nodes"]
        replicas = [replica for node in nodes if node["up"] for replica in node["status"]["shards"]]
        return [max(it["revision"] for it in replicas if it["shard"] == shard) for shard in range(1, SHARDS + 1)]

    def compact(self, revisions: list[int]) -> None:
        self.user.run("compact", ",".join(f"{shard}:{it}" for shard, it in enumerate(revisions, 1)))

    def inject_all(self) -> None:
        faults = [self.kill_follower, self.pause_follower, self.kill_leader, self.pause_leader]
        faults += [self.kill_store, self.pause_store, self.compact_unsaved_changes, self.compact_old_changes]
        self.draw.shuffle(faults)
        for fault in faults:
            # The next fault begins at any time between two points.
            time.sleep(self.draw.random())
            fault()
            self.await_saved()

    def lose_all(self) -> None:
        for process in [*self.nodes.processes.values(), *(it.process for it in self.followers)]:
            self.user.launcher.kill(process)


@contextmanager
def running(*clients: Callable[[threading.Event], None]) -> Iterator[None]:
    stopped = threading.Event()
    with ThreadPoolExecutor(len(clients)) as threads:
        results = [threads.submit(client, stopped) for client in clients]
        try:
            yield
        finally:
            stopped.set()
        for result in results:
            result.result()


def restorable_part(line: Line) -> float:
    return sum(last - first for first, last in line.periods) / (line.periods[-1][1] - line.periods[0][0] + 1)


def check_each_time_of_an_archive_is_restored_after_faults(user: User) -> None:
    seed = int(os.environ.get("QUORATE_SEED", "1"))
    draw = random.Random(f"{seed} {user.server.name}")
    # Most of the time is spent in pauses.
    with user.waiting():
        faults = Faults(user, draw)
        bank = Bank(user, faults.apis, seed)
        faults.start_followers()
        faults.await_saved()
        with running(*(partial(bank.make_transfers, teller) for teller in range(TELLERS))):
            with running(bank.hold_keys, bank.change_users):
                faults.inject_all()
                end = time.monotonic() + DEADLINE_S
                while restorable_part(line := Line.only(user, PLACE)) < RESTORABLE:
                    assert time.monotonic() < end, f"the gaps do not end: {line}"
                    time.sleep(1)
            promised_ms = wait_for("the status of the archive", lambda: saved_ms(user))
            faults.lose_all()
    restore_drawn_times(user, bank, draw, promised_ms)


def restore_drawn_times(user: User, bank: Bank, draw: random.Random, promised_ms: int) -> None:
    line = Line.only(user, PLACE)
    causes = {cause for _, _, cause in line.gaps}
    assert {"lost", "late"} <= causes <= {"lost", "late", "no_base"}, line
    user.run("check", user.url(PLACE))
    first_ms, last_ms = line.periods[0][0], line.periods[-1][1]
    assert last_ms >= promised_ms, (line, promised_ms)
    # One time is drawn from each equal part, so that chance cannot put most of them into gaps.
    step_ms = (last_ms - first_ms) / DRAWN_TIMES
    drawn = [first_ms + int((number + draw.random()) * step_ms) for number in range(DRAWN_TIMES)]
    # A refusal advises these times.
    edges = sorted({it for period in line.periods for it in period})
    clusters = NewClusters(user)
    restored = 0
    for unix_ms in drawn + edges:
        try:
            # By default, a user who was removed later stays removed.
            state = clusters.restore("--at", time_text(unix_ms), "--old-users")
            if state:
                bank.check(state, unix_ms - OLDEST_MS, unix_ms + ROUNDING_MS)
                restored += unix_ms in drawn
            else:
                assert line.is_in_gap(unix_ms) and unix_ms not in edges, "it is refused, but in no gap of `--list`"
        except AssertionError as error:
            error.add_note(f"at {unix_ms}, with the seed {bank.seed}, in {line}")
            raise
    assert restored > DRAWN_TIMES / 2, f"only {restored} times were restored from {line}"
    latest = clusters.restore("--latest")
    assert latest, f"`--latest` is refused in {line}"
    bank.check(latest, last_ms - OLDEST_MS, now_ms())
    transfers = sum(map(len, bank.transfers))
    print(f"{user.name}: {restored} of {DRAWN_TIMES} times restored; {transfers} transfers, {len(line.gaps)} gaps")


class NewClusters:
    def __init__(self, user: User) -> None:
        self.user = user
        self.node: Process | None = None

    def restore(self, *options: str) -> State | None:
        """Returns the state of a new cluster after a restore, unless that is refused for a gap."""
        # The cluster of a refused restore is used again, so it must still be empty.
        self.node = self.node or self.user.start_node("new", settings=f"shards = {SHARDS}\n")[1]
        result = self.user.run("restore", self.user.url(PLACE), *options, code=None)
        if result.code == 1 and "has a gap" in result.error:
            return None
        assert result.code == 0, result
        state = State.read(self.user)
        self.user.launcher.kill(self.node)
        self.node = None
        return state
