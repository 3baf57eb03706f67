"""Patroni with `failsafe_mode`, whose member of the store falls behind. Then come a switchover and an outage.

Patroni reads with `serializable`, and trusts every answer that has the newest term. If the member served its old
replica, Patroni would find the leader key of the former primary there.
"""

import contextlib
import functools
import itertools
import json
import subprocess
import threading
import time
from dataclasses import dataclass

from faults import FaultyMembers
from launcher import DEADLINE_S, OPENER, Failure, wait_for
from postgres import TTL_S, Programs, Server
from support import Context, expect
from trials import note, run_trials

INSERT_INTERVAL_S = 0.2
# What Patroni logs after a cycle.
LEADS = "the leader with the lock"
FOLLOWS = "a secondary, and following a leader"
FAILSAFE = "continue to run as a leader because failsafe mode is enabled"


@dataclass(frozen=True)
class Commit:
    server: str
    row: str
    began: float
    ended: float


class Inserter:
    """Tries inserts at one server all the time, whatever its role."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.commits: list[Commit] = []
        self.rows = (f"{server.name}-{number}" for number in itertools.count())
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.insert, daemon=True)
        self.thread.start()

    def insert(self) -> None:
        while not self.is_over.wait(INSERT_INTERVAL_S):
            with contextlib.suppress(BrokenPipeError):
                self.insert_until_disconnected()

    def insert_until_disconnected(self) -> None:
        pipe = subprocess.PIPE
        command = [*self.server.psql(), "--set=VERBOSITY=terse"]
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True) as psql:
            assert psql.stdin and psql.stdout
            while not self.is_over.wait(INSERT_INTERVAL_S):
                row, began = next(self.rows), time.monotonic()
                print(f"insert into t values ('{row}') returning name;", file=psql.stdin, flush=True)
                answer = psql.stdout.readline().strip()
                if answer == row:
                    self.commits.append(Commit(self.server.name, row, began, time.monotonic()))
                elif "read-only transaction" not in answer:
                    return

    def wait_for_commit(self) -> None:
        now = time.monotonic()
        wait_for(f"a commit at {self.server.name}", lambda: self.commits and self.commits[-1].began > now)

    def stop(self) -> None:
        self.is_over.set()
        self.thread.join(DEADLINE_S)


class Pair:
    """Two servers and their clients. `first` begins as the primary, and hands over to `second`."""

    def __init__(
        self, context: Context, members: FaultyMembers, programs: Programs, stack: contextlib.ExitStack
    ) -> None:
        def start(name: str) -> Server:
            server = Server(context, programs, members.endpoints, name, has_failsafe=True)
            stack.callback(server.kill)
            return server

        self.context = context
        self.first = start("first")
        wait_for("a primary", lambda: LEADS in context.log("first"))
        self.first.sql("create table t (name text)")
        self.second = start("second")
        wait_for("a replica", lambda: self.second.state().get("replication_state") == "streaming")
        self.old, self.new = Inserter(self.first), Inserter(self.second)
        stack.callback(self.old.stop)
        stack.callback(self.new.stop)
        self.old.wait_for_commit()
        self.wait_for_cycles(self.first, self.second)

    def wait_for_cycles(self, primary: Server, replica: Server) -> None:
        """Waits until both have used the store in their roles. The first cycle may have begun earlier."""
        for name, words in (primary.name, LEADS), (replica.name, FOLLOWS):
            count = self.context.log(name).count(words)
            wait_for(f"{name} to be {words}", lambda: self.context.log(name).count(words) >= count + 2)  # noqa: B023

    def switch_over(self) -> None:
        request = json.dumps({"leader": "first", "candidate": "second"}).encode()

        def has_switched() -> bool:
            # Patroni refuses the request, or gives up waiting for the result, while its member does not answer.
            if self.first.state().get("role") == "primary":
                OPENER.open(f"{self.first.url}/switchover", request, DEADLINE_S).close()
            return bool(self.new.commits)

        wait_for("the switchover", has_switched)
        wait_for("the former primary to follow", lambda: self.first.state().get("replication_state") == "streaming")

    def problems(self, since: int) -> list[str]:
        """Returns what has gone wrong since the switchover, at which the log of `second` had this length."""
        found = []
        late = [commit for commit in self.old.commits if commit.began > self.new.commits[0].ended]
        if late:
            between = sum(late[0].ended < commit.began and commit.ended < late[-1].began for commit in self.new.commits)
            what = "two primaries" if between else "the former primary is back"
            found.append(f"{what}: first has committed {len(late)} rows, and second {between} between them")
        lines = self.context.log("second")[since:].splitlines()
        if demotions := [line for line in lines if "demot" in line.lower()]:
            found.append(f"failsafe_mode has not kept the primary: {demotions[0]}")
        return found


def outage(context: Context, members: FaultyMembers, pair: Pair, since: int, *, steers: bool) -> None:
    """Kills the leader of the store for longer than a lease lasts, and restarts it.

    Patroni then tries the members in a random order. With `steers`, it always ends up at the victim.
    """
    leader = members.kill_leader()
    note(context, f"killed the leader m{leader}")
    with members.only_victim() if steers else contextlib.nullcontext():
        time.sleep(TTL_S + 5)
        # The victim cannot be a part of a majority, so only failsafe_mode can keep the primary.
        wait_for("failsafe_mode", lambda: FAILSAFE in context.log("second")[since:] or pair.problems(since))
    members.restart(leader)
    note(context, f"restarted m{leader}")
    members.wait_for_put(leader)
    note(context, "the store has a leader")
    # The leases of before the outage would end within this time.
    time.sleep(TTL_S + 5)


def scenario(programs: Programs, context: Context, fault: str, *, steers: bool) -> str:
    members = FaultyMembers(context)
    with contextlib.ExitStack() as stack:
        with members.only_victim():
            pair = Pair(context, members, programs, stack)
        for server in pair.first, pair.second:
            expect(members.has_client_at_victim(server.process.pid), True, f"whether {server.name} uses the victim")
        note(context, f"injecting the fault at m{members.victim}")
        members.inject(fault)
        pair.wait_for_cycles(pair.first, pair.second)
        note(context, "switching over")
        pair.switch_over()
        since = len(context.log("second"))
        pair.wait_for_cycles(pair.second, pair.first)
        users = sum(members.has_client_at_victim(server.process.pid) for server in (pair.first, pair.second))
        outage(context, members, pair, since, steers=steers)
        if not pair.problems(since):
            pair.wait_for_cycles(pair.second, pair.first)
            note(context, "ending the fault")
            members.heal()
            pair.wait_for_cycles(pair.second, pair.first)
            pair.new.wait_for_commit()
        pair.old.stop()
        pair.new.stop()
        if problems := pair.problems(since):
            raise Failure("; ".join(problems))
        rows = {commit.row for commit in pair.old.commits + pair.new.commits}
        expect(rows - set(pair.second.sql("select name from t").split()), set(), "the committed rows that are missing")
        cycles = context.log("second")[since:].count(FAILSAFE)
        return f"{len(rows)} commits; {cycles} cycles in failsafe_mode; {users} of 2 used the victim before the outage"


def check(context: Context, faults: list[str], runs: int, *, steers: bool) -> str:
    run_trials(context, functools.partial(scenario, Programs.install(context), steers=steers), faults, runs)
    return f"one primary at a time, which failsafe_mode has kept, in {len(faults) * runs} runs"


def run(context: Context) -> str:
    return check(context, context.faults, context.runs or 1, steers=True)


def run_behind(context: Context) -> str:
    return check(context, ["inward"], context.runs or (10 if context.is_full else 2), steers=False)
