"""Clients of etcd's API that work in the background, and the check that they have lost nothing."""

import base64
import contextlib
import http.client
import itertools
import json
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Self

from cluster import DEADLINE_S, Failure, expect, wait_for
from etcd import Json, encode, everything, put, revision

LEASE, LEASE_TTL_S = 42, 15
# The pause between two requests of a client, which leaves CPU time for the nodes.
PAUSE_S = 0.02
# The last change that the watcher waits for.
END = "end"


@contextlib.contextmanager
def messages(address: str, path: str, request: Json) -> Iterator[Iterator[Json]]:
    """Makes a call through the JSON gateway, and provides the messages of its answer."""

    def parse(line: bytes) -> Json:
        message = json.loads(line)
        if "error" in message:
            raise Failure(f"{path} at {address} answers {message}")
        return dict(message.get("result", message))

    with contextlib.closing(http.client.HTTPConnection(address, timeout=DEADLINE_S)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        yield map(parse, connection.getresponse())


def call(address: str, path: str, request: Json) -> Json:
    with messages(address, path, request) as answer:
        for message in answer:
            return message
    raise Failure(f"{path} at {address} ends without an answer")


def wait_for_port(address: str) -> Json:
    """Waits until a node serves the port, and returns all keys."""

    def attempt() -> Json | None:
        with contextlib.suppress(ConnectionError, Failure):
            return call(address, "kv/range", everything())
        return None

    return wait_for(f"the etcd port at {address}", attempt)


def changes(address: str, start: int) -> Iterator[list[Json]]:
    """Yields the events of each message of a watch."""
    with messages(address, "watch", {"create_request": everything(start_revision=start)}) as answer:
        for message in answer:
            expect(message.get("canceled"), None, f"the end of a watch ({message})")
            yield message.get("events", [])


def text(encoded: str) -> str:
    return base64.b64decode(encoded).decode()


class EtcdLoad:
    """Puts new keys, counts with transactions, renews a lease and watches all keys during a `with` statement.

    The clients use all nodes in turn. Only calls to the node of `restarting` may fail.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self.errors: list[str] = []
        # The revision, key and value of each acknowledged change.
        self.acknowledged: list[tuple[int, str, str]] = []
        self._addresses = addresses
        self._events: list[Json] = []
        self._numbers = itertools.count()
        self._progress: Counter[str] = Counter()
        # The restarts of each node that have begun or ended, so the number is odd during one.
        self._restarts: Counter[str] = Counter()
        self._stop, self._has_seen_end = threading.Event(), threading.Event()
        self._writers = [self._thread(work, self._stop) for work in (self._put, self._count, self._renew)]
        self._watcher = self._thread(self._watch, self._has_seen_end)

    def __enter__(self) -> Self:
        for address in self._addresses:
            wait_for_port(address)
        first = self._addresses[0]
        call(first, "lease/grant", {"ID": LEASE, "TTL": LEASE_TTL_S})
        self._start = revision(call(first, "kv/put", put("leased", "alive", lease=LEASE)))
        for thread in [*self._writers, self._watcher]:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if error:
            self._has_seen_end.set()
            return
        for thread in self._writers:
            thread.join()
        self._final = revision(call(self._addresses[0], "kv/put", put(END, "")))
        self._wait_for("the last event", self._has_seen_end.is_set)

    @contextlib.contextmanager
    def restarting(self, node: int) -> Iterator[None]:
        address = self._addresses[node - 1]
        self._restarts[address] += 1
        yield
        wait_for_port(address)
        self._restarts[address] += 1

    def _thread(self, work: Callable[[str], None], stop: threading.Event) -> threading.Thread:
        def run() -> None:
            addresses = itertools.cycle(self._addresses)
            while not stop.wait(PAUSE_S):
                address = next(addresses)
                restarts = self._restarts[address]
                try:
                    work(address)
                except Exception as error:  # noqa: BLE001 - the main thread reports it
                    if restarts % 2 == 0 and restarts == self._restarts[address]:
                        self.errors.append(f"{work.__name__} at {address}: {error!r}")

        return threading.Thread(target=run, daemon=True)

    def _put(self, address: str) -> None:
        key = f"put/{next(self._numbers)}"
        self.acknowledged.append((revision(call(address, "kv/put", put(key, key))), key, key))
        self._progress["puts"] += 1

    def _count(self, address: str) -> None:
        """Increments two keys together. It reads first, because a call that has failed may have taken effect."""
        found = call(address, "kv/range", {"key": encode("count/a")}).get("kvs", [{}])[0]
        value = str(int(found.get("version", 0)) + 1)
        compare = {"key": encode("count/a"), "target": "MOD", "mod_revision": found.get("mod_revision", 0)}
        keys = ("count/a", "count/b")
        success = [{"request_put": put(key, value)} for key in keys]
        answer = call(address, "kv/txn", {"compare": [compare], "success": success})
        if answer.get("succeeded"):
            self.acknowledged += [(revision(answer), key, value) for key in keys]
            self._progress["transactions"] += 1
        both = call(address, "kv/txn", {"success": [{"request_range": {"key": encode(key)}} for key in keys]})
        first, second = (it["response_range"]["kvs"][0]["value"] for it in both["responses"])
        expect(first, second, "the two keys in a transaction that only reads")

    def _renew(self, address: str) -> None:
        expect(call(address, "lease/keepalive", {"ID": LEASE}).get("TTL"), str(LEASE_TTL_S), "TTL after a renewal")
        self._progress["renewals"] += 1

    def _watch(self, address: str) -> None:
        """Continues after the last event, until the node ends the stream."""
        start = int(self._events[-1]["kv"]["mod_revision"]) + 1 if self._events else self._start
        for events in changes(address, start):
            self._events += events
            self._progress["events"] += len(events)
            if any(text(event["kv"]["key"]) == END for event in events):
                self._has_seen_end.set()
                return
        raise Failure("the watch has ended")

    def _wait_for(self, what: str, check: Callable[[], bool]) -> None:
        def is_done() -> bool:
            expect(self.errors[:5], [], "errors of etcd's clients")
            return check()

        wait_for(what, is_done)

    def wait_for_progress(self, steps: int = 5) -> None:
        """Waits until each client has succeeded this many more times. Fails if a client has failed."""
        goals = {kind: self._progress[kind] + steps for kind in ("puts", "transactions", "renewals", "events")}
        self._wait_for("etcd's clients", lambda: all(self._progress[kind] >= goal for kind, goal in goals.items()))

    def expect_nothing_lost(self) -> None:
        """Compares the acknowledged changes, the events of the watcher, and the keys and history of each node."""
        expect([event for event in self._events if "type" in event], [], "deletions, such as of the leased key")
        records = [event["kv"] for event in self._events]
        seen = [(int(kv["mod_revision"]), text(kv["key"]), text(kv.get("value", ""))) for kv in records]
        expect(sorted(set(self.acknowledged) - set(seen))[:5], [], "acknowledged changes without an event")
        expect(seen == sorted(set(seen)), True, "each event has arrived once and in order")
        versions = [kv["version"] for kv in records if text(kv["key"]).startswith("put/")]
        expect(set(versions), {"1"}, "versions of keys that were put once")
        first, second = ([(at, value) for at, key, value in seen if key == name] for name in ("count/a", "count/b"))
        expect(first, second, "changes of the two keys of each transaction")
        expect([int(value) for _, value in first], list(range(1, len(first) + 1)), "values of the counter")
        latest = {kv["key"]: kv for kv in records}
        for address in self._addresses:
            stored = call(address, "kv/range", everything(revision=self._final))["kvs"]
            expect({kv["key"]: kv for kv in stored} == latest, True, f"{address} has the keys of the events")
            past = call(address, "kv/range", everything(revision=self._start))["kvs"]
            expect(past, records[:1], f"the keys at {address} as of the first revision")
            again = itertools.islice(itertools.chain.from_iterable(changes(address, self._start)), len(self._events))
            expect(list(again) == self._events, True, f"a new watch at {address} gets the same events")
