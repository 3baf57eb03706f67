"""kube-apiserver with three endpoints, whose watches are at a member that falls behind.

Then the leadership moves, and the leader is killed. Requests may fail meanwhile. Every answer must be right, and the
cache of the server must follow the store whenever that has a leader. Objects are only created, so the final state says
what each earlier answer should have been.
"""

import copy
import http.client
import itertools
import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from check_kubernetes import MAPS, ApiServer, create_certificates
from faults import FaultyMembers
from launcher import Failure, wait_for
from support import Context, expect
from trials import note, run_trials

SELECTED = f"{MAPS}?labelSelector=faults"
INTERVAL_S = 0.5
# Longer than a member waits for an election before it acts on the loss of the leader.
OUTAGE_S = 15


def version_of(found: Any) -> int:
    return int(found["metadata"]["resourceVersion"])


@dataclass
class View:
    """The resource versions of the objects that a client knows, as of a resource version."""

    version: int
    objects: list[int] = field(default_factory=list)


class Clients:
    """A writer, an informer, and readers of cached and of consistent lists. Each repeats what fails."""

    def __init__(self, api: ApiServer) -> None:
        self.api = api
        self.attempted: list[str] = []
        self.written = [0]
        self.cached: list[View] = []
        # Each with the newest write that was acknowledged before it began.
        self.consistent: list[tuple[int, View]] = []
        # A list, and the events that followed it. A new one begins when the server no longer has the history.
        self.watched: list[View] = []
        self.lock = threading.Lock()
        self.needs_list = True
        self.failures = 0
        self.problems: list[str] = []
        self.is_over = threading.Event()
        for step in self.write, self.list_cached, self.list_consistent, self.watch:
            threading.Thread(target=self.repeat, args=[step], daemon=True).start()

    def repeat(self, step: Callable[[], None]) -> None:
        while not self.is_over.wait(INTERVAL_S):
            try:
                step()
            except (Failure, OSError, http.client.HTTPException):
                self.failures += 1

    def read(self, parameters: str = "") -> View:
        found = self.api.call("GET", f"{SELECTED}&timeout=10s{parameters}")
        return View(version_of(found), sorted(map(version_of, found["items"])))

    def read_store(self) -> list[int]:
        """Returns the versions of all objects. Unlike a list, a GET of one object is not served from the cache."""
        found = []
        for name in list(self.attempted):
            if self.api.status_of(f"{MAPS}/{name}") != http.HTTPStatus.NOT_FOUND:
                found.append(version_of(self.api.call("GET", f"{MAPS}/{name}")))
        return sorted(found)

    def write(self) -> None:
        self.attempted.append(name := f"map-{len(self.attempted)}")
        metadata = {"name": name, "labels": {"faults": "yes"}}
        self.written.append(version_of(self.api.call("POST", f"{MAPS}?timeout=10s", {"metadata": metadata})))

    def list_cached(self) -> None:
        self.cached.append(self.read("&resourceVersion=0"))

    def list_consistent(self) -> None:
        newest = self.written[-1]
        self.consistent.append((newest, self.read()))

    def watch(self) -> None:
        if self.needs_list:
            self.watched.append(self.read("&resourceVersion=0"))
            self.needs_list = False
        view = self.watched[-1]
        with self.api.open("GET", f"{SELECTED}&watch=1&allowWatchBookmarks=1&resourceVersion={view.version}") as stream:
            for event in map(json.loads, stream):
                if event["type"] == "ERROR":
                    self.needs_list = event["object"]["code"] == http.HTTPStatus.GONE
                    return
                version = version_of(event["object"])
                if version < view.version:
                    self.problems.append(f"it has gone back from {view.version} to {version}")
                with self.lock:
                    view.version = version
                    if event["type"] != "BOOKMARK":
                        view.objects.append(version)

    def wait_until_fresh(self, when: str) -> None:
        """Waits for a new write, and until every kind of reader has seen it."""
        count = len(self.written)
        wait_for(f"writes {when}", lambda: len(self.written) >= count + 2)
        newest = self.written[-1]
        readers: dict[str, Callable[[], list[View]]] = {
            "the watch": lambda: self.watched,
            "cached lists": lambda: self.cached,
            "consistent lists": lambda: [view for _, view in self.consistent[-1:]],
        }
        for name, views in readers.items():
            try:
                wait_for(name, lambda: any(newest in view.objects for view in views()[-1:]))  # noqa: B023
            except Failure as failure:
                versions = [view.version for view in views()[-1:]]
                raise Failure(f"{when}, {name} stayed at {versions}, with writes up to {self.written[-1]}") from failure

    def check(self) -> None:
        """Stops the clients, and compares all their answers with the store."""
        self.is_over.set()
        written, cached, consistent = self.written[1:], list(self.cached), list(self.consistent)
        with self.lock:
            watched = copy.deepcopy(self.watched)
        stored = self.read_store()
        expect(self.problems, [], "the problems of the watch")
        expect(set(written) - set(stored), set(), "the acknowledged objects that are missing")
        expect(written, sorted(set(written)), "the resource versions of successive writes")
        for name, views in ("watch", watched), ("cached list", cached), ("list", [view for _, view in consistent]):
            for earlier, later in itertools.pairwise(views):
                if later.version < earlier.version:
                    raise Failure(f"a {name} has gone back from {earlier.version} to {later.version}")
            for view in views:
                wanted = [version for version in stored if version <= view.version]
                expect(view.objects, wanted, f"the objects of a {name} at {view.version}")
        for newest, view in consistent:
            if view.version < newest:
                raise Failure(f"a consistent list at {view.version} lacks the earlier write at {newest}")


def scenario(context: Context, fault: str) -> str:
    create_certificates(context)
    members = FaultyMembers(context, has_tls=True)
    with members.only_victim():
        api = ApiServer(context, "apiserver", members.endpoints)
        clients = Clients(api)
        clients.wait_until_fresh("before the fault")
    note(context, f"injecting the fault at m{members.victim}")
    members.inject(fault)
    clients.wait_until_fresh("with the fault")
    target = next(member for member in members.healthy() if member != members.leader())
    note(context, f"moving the leadership to m{target}")
    members.move_leader(target)
    clients.wait_until_fresh("after the transfer of the leadership")
    leader = members.kill_leader()
    note(context, f"killed the leader m{leader}")
    time.sleep(OUTAGE_S)
    members.restart(leader)
    note(context, f"restarted m{leader}")
    clients.wait_until_fresh("after the restart of the leader")
    note(context, "ending the fault")
    members.heal()
    clients.wait_until_fresh("after the end of the fault")
    note(context, "checking the answers")
    clients.check()
    lists = len(clients.cached) + len(clients.consistent)
    return (
        f"{len(clients.written) - 1} writes, {lists} lists; {clients.failures} requests failed; "
        f"the informer listed {len(clients.watched)} times"
    )


def run(context: Context) -> str:
    # The namespaces of the trials reach no registry.
    context.kubernetes_program("kube-apiserver")
    runs = context.runs or 1
    run_trials(context, scenario, context.faults, runs)
    return f"watches and lists were complete, in order and not frozen, in {len(context.faults) * runs} runs"
