"""Uses one interface as its page of the manual advises. `adapter.rs` does the same for Rust.

The program reads lines with a method of `Adapter` and a key, and answers each with `ok RESULT` or `failed ERROR`. Its
watch prints `event VALUE` for each change, and `ended ERROR` if the interface says that it cannot continue.
"""

import contextlib
import itertools
import json
import os
import queue
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
TTL = int(os.environ["TTL"])
# An interface is not told the time to live where its default is meant.
HAS_DEFAULT_TTL = os.environ["TTL"] == os.environ["DEFAULT_TTL"]
PATIENCE = int(os.environ["PATIENCE"])
# How long `attempt` waits for its lock.
WAIT = int(os.environ["WAIT"])
TOKEN = os.environ["QUORATE_TOKEN"]
# A renewal must get past a node that does not answer. With slow disks, it must also wait for two syncs.
RENEWAL_TIMEOUT_S = 2 if HAS_DEFAULT_TTL else TTL / 3


class Adapter(Protocol):
    def incr(self, key: str) -> object: ...
    def get(self, key: str) -> object: ...
    def lock(self, name: str) -> object:
        """Waits for a lock, keeps it, and returns its fencing token."""

    def fenced(self, key: str) -> None:
        """Puts a key with the fence of that lock."""

    def announce(self, key: str) -> None:
        """Puts a key that lives with this process."""

    def watch(self, prefix: str) -> Iterator[str]:
        """Returns when the watch has begun."""


class LockAdapter(Adapter, Protocol):
    """An interface that has locks of its own. At etcd's API, they are the work of the client."""

    def attempt(self, name: str) -> None:
        """Waits for a lock for a limited time."""

    def outwait(self, name: str) -> None:
        """Like `attempt`, with one call that the adapter never repeats."""

    def clear(self, name: str) -> None:
        """Deletes the folder that contains a lock."""

    def lost(self, name: str) -> None:
        """Returns when the interface says that the lock is lost."""


class FencingAdapter(LockAdapter, Protocol):
    """An interface that knows under which lock its code runs."""

    def plain(self, key: str) -> None:
        """Puts a key under the held lock, without naming its fence."""


class Refused(Exception):
    """An answer that a repetition would not change."""


def keep_renewing(renew: Callable[[], object]) -> queue.Queue[Refused]:
    """Returns the queue that gets the refusal which ends the renewals."""
    refusals: queue.Queue[Refused] = queue.Queue()

    def run() -> None:
        try:
            while True:
                time.sleep(TTL / 3)
                renew()
        except Refused as refusal:
            refusals.put(refusal)

    threading.Thread(target=run, daemon=True).start()
    return refusals


def folder_of(key: str) -> str:
    return key[: key.rindex("/") + 1]


def begun(values: Iterator[str]) -> Iterator[str]:
    """Runs a watch up to its first item, which only says that it has begun."""
    next(values)
    return values


class Addresses:
    """Stays with one node until it fails. Each renewal begins at the node that has answered last."""

    def __init__(self, variable: str) -> None:
        self.all = os.environ[variable].split(",")
        self.current = int(os.environ.get("FIRST_NODE", "1")) - 1

    def move_on(self) -> None:
        self.current = (self.current + 1) % len(self.all)

    def retry(self, attempt: Callable[[str], T]) -> T:
        end = time.monotonic() + PATIENCE
        position = self.current
        while True:
            try:
                result = attempt(self.all[position])
            except (OSError, HTTPException):
                if time.monotonic() > end:
                    raise
                position = (position + 1) % len(self.all)
                time.sleep(0.1)
            else:
                self.current = position
                return result


class Python:
    def __init__(self) -> None:
        import quorate

        self.db = quorate.Client(timeout=PATIENCE)
        self.kept = contextlib.ExitStack()
        self.ttl: dict[str, Any] = {} if HAS_DEFAULT_TTL else {"ttl": TTL}

    def incr(self, key: str) -> object:
        return self.db.unfenced().incr(key)

    def get(self, key: str) -> object:
        found = self.db.get(key)
        return found and found.text

    def lock(self, name: str) -> object:
        self.held = self.kept.enter_context(self.db.lock(name, **self.ttl))
        return self.held.token

    def attempt(self, name: str) -> None:
        self.db.lock(name, timeout=WAIT, **self.ttl).acquire()

    outwait = attempt

    def clear(self, name: str) -> None:
        self.db.delete_prefix(folder_of(name))

    def lost(self, name: str) -> None:
        self.held.lost.wait()

    def fenced(self, key: str) -> None:
        # Unlike a write through `held`, this reaches the store even if the client knows that the lock is lost.
        self.db.unfenced().fenced(self.held.fence).put(key, "written")

    def plain(self, key: str) -> None:
        self.db.put(key, "written")

    def announce(self, key: str) -> None:
        self.kept.enter_context(self.db.unfenced().ephemeral(key, "here", **self.ttl))

    def watch(self, prefix: str) -> Iterator[str]:
        watch = self.kept.enter_context(self.db.watch(prefix=prefix))
        return (event.record.text for update in watch for event in update.events if event.record)


class Commands:
    def lines(self, *words: str, variables: dict[str, str] | None = None) -> Iterator[str]:
        command = [os.environ["QUORATE_BINARY"], f"--timeout={PATIENCE}s", *words]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=variables) as process:
            yield from map(str.strip, process.stdout or [])
            errors = process.communicate()[1]
        if process.returncode:
            raise Refused(f"{process.returncode} {errors}")

    def run(self, *words: str) -> str:
        return "".join(self.lines(*words))

    def incr(self, key: str) -> object:
        return self.run("incr", key)

    def get(self, key: str) -> object:
        return self.run("get", key)

    def lock(self, name: str) -> object:
        script = 'echo "$QUORATE_FENCING_TOKEN $QUORATE_FENCE" $(env | grep ^QUORATE_) && exec cat'
        ttl = [] if HAS_DEFAULT_TTL else [f"--ttl={TTL}s"]
        self.holder = self.lines("lock", name, *ttl, "--", "sh", "-c", script)
        token, self.fence, *variables = next(self.holder).split()
        self.below_lock = dict(word.split("=", 1) for word in variables)
        return token

    def attempt(self, name: str) -> None:
        self.run("lock", name, f"--ttl={TTL}s", f"--wait={WAIT}s", "--", "true")

    outwait = attempt

    def clear(self, name: str) -> None:
        self.run("del", "--prefix", folder_of(name))

    def lost(self, name: str) -> None:
        try:
            list(self.holder)
        except Refused as refusal:
            if str(refusal).startswith("3 ") and "was lost" in str(refusal):
                return
            raise
        raise Refused("the command has ended without an error")

    def fenced(self, key: str) -> None:
        self.run("put", key, "written", "--fence", self.fence)

    def plain(self, key: str) -> None:
        list(self.lines("put", key, "written", variables=self.below_lock))

    def announce(self, key: str) -> None:
        lease = self.run("lease", "grant", f"{TTL}s", "--for", key)
        keep_renewing(lambda: self.run("lease", "renew", lease))
        self.run("put", key, "here", "--lease", lease)

    def watch(self, prefix: str) -> Iterator[str]:
        lines = begun(self.lines("watch", "--prefix", prefix, "--progress=1s"))
        return (line.split()[-1] for line in lines if not line.startswith("progress"))


class Http:
    def __init__(self) -> None:
        self.nodes = Addresses("HTTP")

    def open(self, request: str, body: str, headers: dict[str, str], timeout: float = PATIENCE) -> HTTPResponse:
        method, path = request.split()
        headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4()), **headers}
        if TOKEN:
            headers["Authorization"] = f"Bearer {TOKEN}"

        def attempt(address: str) -> HTTPResponse:
            connection = HTTPConnection(address, timeout=timeout)
            connection.request(method, f"/v1/{path}", body, {"Connection": "close", **headers})
            response = connection.getresponse()
            if response.status != 200:
                kind = ConnectionError if response.status in (503, 504) else Refused
                raise kind(f"{response.status} {json.load(response)['error']['message']}")
            return response

        return self.nodes.retry(attempt)

    def call(self, request: str, body: str = "") -> Any:
        return json.load(self.open(request, body, {}))

    def renewed(self, request: str) -> Any:
        granted = self.call(request if HAS_DEFAULT_TTL else f"{request}&ttl={TTL}s")
        renewal = f"PUT leases/{granted['lease']}"
        return granted | {"refusals": keep_renewing(lambda: self.open(renewal, "", {}, RENEWAL_TIMEOUT_S).read())}

    def incr(self, key: str) -> object:
        reply = self.call("POST txn", json.dumps({"then": [{"incr": {"key": key, "by": 1}}]}))
        return reply["results"][0]["record"]["value"]

    def get(self, key: str) -> object:
        return self.open(f"GET kv/{key}", "", {}).read().decode()

    def lock(self, name: str) -> object:
        self.held = self.renewed(f"POST locks/{name}?wait={PATIENCE}s")
        return self.held["token"]

    def attempt(self, name: str) -> None:
        # The node's answer must end the request, and not a timeout of the socket.
        self.open(f"POST locks/{name}?ttl={TTL}s&wait={WAIT}s", "", {}, 10 * WAIT).read()

    def outwait(self, name: str) -> None:
        connection = HTTPConnection(self.nodes.all[self.nodes.current])
        connection.request("POST", f"/v1/locks/{name}?wait={WAIT}s")
        response = connection.getresponse()
        if response.status != 200:
            raise Refused(f"{response.status} {response.read().decode()}")

    def clear(self, name: str) -> None:
        self.open(f"DELETE kv?prefix={folder_of(name)}", "", {}).read()

    def lost(self, name: str) -> None:
        refusal = self.held["refusals"].get()
        if not str(refusal).startswith("409 "):
            raise refusal

    def fenced(self, key: str) -> None:
        self.open(f"PUT kv/{key}", "written", {"Quorate-Fence": self.held["fence"]}).read()

    def announce(self, key: str) -> None:
        lease = self.renewed(f"POST leases?key={key}")["lease"]
        self.call(f"PUT kv/{key}?lease={lease}", "here")

    def watch(self, prefix: str) -> Iterator[str]:
        def values(stream: HTTPResponse) -> Iterator[str]:
            headers = {}
            while True:
                with contextlib.suppress(ConnectionError, HTTPException):
                    for line in stream:
                        field, _, text = line.decode().strip().partition(": ")
                        if field == "id":
                            headers["Last-Event-ID"] = text
                        elif field == "data" and json.loads(text)["type"] == "put":
                            yield json.loads(text)["value"]
                self.nodes.move_on()
                stream = self.open(f"GET watch?prefix={prefix}", "", headers)

        return values(self.open(f"GET watch?prefix={prefix}", "", {}))


class Etcd:
    """Speaks gRPC, with the messages of aetcd. Its lock is that of etcd's Go client."""

    def __init__(self) -> None:
        import grpc
        from aetcd import rpc

        self.grpc = grpc
        self.rpc = rpc
        self.nodes = Addresses("ETCD")
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000)]
        self.channels = {address: grpc.insecure_channel(address, options) for address in self.nodes.all}
        self.metadata = [] if os.environ.get("WITHOUT_HASLEADER") else [("hasleader", "true")]
        if TOKEN:
            login = rpc.AuthenticateRequest(name=os.environ["USER"], password=TOKEN)
            self.metadata.append(("token", self.call("Auth", "Authenticate", login).token))

    def call(self, service: str, method: str, request: Any, timeout: float | None = PATIENCE) -> Any:
        """For a list of requests, returns the first response and the rest of the stream."""

        def attempt(address: str) -> Any:
            stub = getattr(getattr(self.rpc, f"{service}Stub")(self.channels[address]), method)
            try:
                if not isinstance(request, list):
                    return stub(request, timeout, self.metadata)
                stream = stub(iter(request), timeout, self.metadata)
                return next(stream), stream
            except self.grpc.RpcError as error:
                kind = ConnectionError if error.code().name in ("UNAVAILABLE", "DEADLINE_EXCEEDED") else Refused
                raise kind(f"{error.code().name} {error.details()}") from None

        return self.nodes.retry(attempt)

    def read(self, key: str, **options: object) -> Any:
        return self.call("KV", "Range", self.rpc.RangeRequest(key=key.encode(), **options))

    def put_if(self, condition: Any, key: str, value: str, lease: int = 0) -> int:
        """Returns the revision of the put."""
        put = {"request_put": {"key": key.encode(), "value": value.encode(), "lease": lease}}
        reply = self.call("KV", "Txn", self.rpc.TxnRequest(compare=[condition] if condition else [], success=[put]))
        if not reply.succeeded:
            raise Refused("the condition is false")
        return int(reply.header.revision)

    def renewed(self) -> int:
        lease = int(self.call("Lease", "LeaseGrant", self.rpc.LeaseGrantRequest(TTL=TTL)).ID)
        renewal = [self.rpc.LeaseKeepAliveRequest(ID=lease)]
        keep_renewing(lambda: self.call("Lease", "LeaseKeepAlive", renewal, RENEWAL_TIMEOUT_S))
        return lease

    def incr(self, key: str) -> object:
        found = self.read(key).kvs
        count = int(found[0].value) + 1 if found else 1
        revision = found[0].mod_revision if found else 0
        self.put_if({"key": key.encode(), "target": "MOD", "mod_revision": revision}, key, str(count))
        return count

    def get(self, key: str) -> object:
        return self.read(key).kvs[0].value.decode()

    def lock(self, name: str) -> object:
        lease = self.renewed()
        place = f"{name}/{lease:x}"
        token = self.put_if(None, place, "", lease)
        while (ahead := self.read(f"{name}/", range_end=f"{name}0".encode(), max_create_revision=token - 1)).kvs:
            # The only change of a key in the queue is its deletion.
            next(self.changes({"key": ahead.kvs[-1].key}, ahead.header.revision + 1))
        self.fence = {"key": place.encode(), "target": "CREATE", "create_revision": token}
        return token

    def fenced(self, key: str) -> None:
        self.put_if(self.fence, key, "written")

    def announce(self, key: str) -> None:
        self.put_if(None, key, "here", self.renewed())

    def watch(self, prefix: str) -> Iterator[str]:
        return self.changes({"key": prefix.encode(), "range_end": f"{prefix.removesuffix('/')}0".encode()}, 0)

    def changes(self, keys: dict[str, bytes], first_revision: int) -> Iterator[str]:
        def values() -> Iterator[str]:
            start = first_revision
            for attempt in itertools.count():
                create = self.rpc.WatchRequest(create_request={**keys, "start_revision": start})
                reply, stream = self.call("Watch", "Watch", [create], None)
                start = start or reply.header.revision + 1
                if not attempt:
                    yield ""
                with contextlib.suppress(self.grpc.RpcError):
                    while not reply.canceled:
                        reply = next(stream)
                        for event in reply.events:
                            start = event.kv.mod_revision + 1
                            yield event.kv.value.decode()
                    raise Refused("compacted" if reply.compact_revision else reply.cancel_reason)
                self.nodes.move_on()

        return begun(values())


WITH_FENCING: dict[str, Callable[[], FencingAdapter]] = {"python": Python, "commands": Commands}
WITH_LOCKS: dict[str, Callable[[], LockAdapter]] = {**WITH_FENCING, "http": Http}
ADAPTERS: dict[str, Callable[[], Adapter]] = {**WITH_LOCKS, "etcd": Etcd}


def say(kind: str, text: object) -> None:
    os.write(1, f"{kind} {' '.join(str(text).split())}\n".encode())


def described(error: Exception) -> str:
    return str(error) if isinstance(error, Refused) else f"{type(error).__name__}: {error}"


def follow(values: Iterator[str]) -> None:
    try:
        for value in values:
            say("event", value)
    except Exception as error:  # noqa: BLE001
        say("ended", described(error))


def main() -> None:
    adapter = ADAPTERS[sys.argv[1]]()
    for method, key in map(str.split, sys.stdin):
        try:
            result = getattr(adapter, method)(key)
        except Exception as error:  # noqa: BLE001
            say("failed", described(error))
            continue
        if method == "watch":
            threading.Thread(target=follow, args=[result], daemon=True).start()
        say("ok", result)
    os._exit(0)


if __name__ == "__main__":
    main()
