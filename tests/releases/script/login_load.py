"""A user and strangers that call every port of every node in the background, while logins are on."""

import contextlib
import http.client
import itertools
import json
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple, Self

import msgpack

from cluster import DEADLINE_S, Failure, expect, wait_for
from etcd import Json, encode, put
from fixtures import shard_of
from recording import Login, frame

# The pause between two calls of a client, which leaves CPU time for the nodes.
PAUSE_S = 0.05
# The name of the etcd port, and the key that all calls read or write there.
PORT_NAME, KEY = "main", "app/shared"
NATIVE_KEY = f"{{{PORT_NAME}}}{KEY}"
# A token, which may be empty, or a name and a password.
Credentials = str | Login


class Result(Enum):
    SERVED = auto()
    REFUSED = auto()
    # The node is down, starts or stops, or asks the client to try elsewhere.
    UNAVAILABLE = auto()


def request(address: str, path: str, body: Json | None, authorization: str) -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=DEADLINE_S)) as connection:
        headers = {"Authorization": authorization} if authorization else {}
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()


def result_of(status: int, body: bytes) -> Result:
    if status == 200:
        return Result.SERVED
    if status in (401, 403) or b"user name is empty" in body or b"authentication failed" in body:
        return Result.REFUSED
    if status == 429 or status >= 500:
        return Result.UNAVAILABLE
    raise Failure(f"unexpected answer {status} {body!r}")


def log_in(address: str, login: Login) -> tuple[Result, str]:
    status, body = request(address, "/v3/auth/authenticate", login._asdict(), "")
    return result_of(status, body), json.loads(body)["token"] if status == 200 else ""


def exchange(address: str, credentials: Credentials, shard: int, body: object) -> Any:
    """Sends a request to the main port. Returns the packet with the response or the refusal, if there is one."""
    if isinstance(credentials, Login):
        credentials = ":".join(["password", *(part.encode().hex() for part in credentials)])
    packets = [{"Hello": {"version": 1, "token": credentials}}, {"Request": {"id": 1, "shard": shard, "body": body}}]
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), DEADLINE_S) as stream, stream.makefile("rb") as file:
        stream.sendall(b"".join(map(frame, packets)))
        while len(length := file.read(4)) == 4:
            packet = msgpack.unpackb(file.read(*struct.unpack(">I", length)), strict_map_key=False)
            if "Ping" in packet:
                stream.sendall(frame({"Pong": packet["Ping"]}))
            elif "Response" in packet or "Goodbye" in packet:
                return packet
    return None


class Port(NamedTuple):
    kind: str
    node: int
    address: str
    shards: int

    def call(self, credentials: Credentials, writes: bool) -> Result:
        """Reads or writes `KEY` over a new connection."""
        call = {"etcd": self._call_etcd, "main": self._call_main, "HTTP": self._call_http}[self.kind]
        try:
            return call(credentials, writes)
        except (ConnectionError, http.client.IncompleteRead):
            return Result.UNAVAILABLE

    def _call_etcd(self, credentials: Credentials, writes: bool) -> Result:
        if isinstance(credentials, Login):
            return log_in(self.address, credentials)[0]
        path, body = ("put", put(KEY, "value")) if writes else ("range", {"key": encode(KEY)})
        return result_of(*request(self.address, f"/v3/kv/{path}", body, credentials))

    def _call_http(self, credentials: Credentials, _writes: bool) -> Result:
        basic = credentials.basic if isinstance(credentials, Login) else ""
        authorization = f"Basic {basic}" if basic else f"Bearer {credentials}" if credentials else ""
        return result_of(*request(self.address, f"/keys?prefix={NATIVE_KEY.encode().hex()}", None, authorization))

    def _call_main(self, credentials: Credentials, writes: bool) -> Result:
        key = NATIVE_KEY.encode()
        write = {"Write": {"stamp": None, "command": {"do": {"put": {"key": key, "value": b"value"}}}}}
        read = {"Read": {"op": {"get": {"key": key}}, "consistency": "Replica"}}
        match exchange(self.address, credentials, shard_of(PORT_NAME, self.shards), write if writes else read):
            case {"Response": {"result": {"Ok": _}}}:
                return Result.SERVED
            case {"Goodbye": {"fatal": True}} | {"Response": {"result": {"Err": {"PermissionDenied": _}}}}:
                return Result.REFUSED
        return Result.UNAVAILABLE


class LoginLoad:
    """Calls each port as `user` and as each of `strangers` during a `with` statement.

    The user has one token for all ports, and logs in again when that is refused.
    """

    def __init__(self, ports: Sequence[Port], user: Login, strangers: dict[str, Credentials]) -> None:
        self.errors: list[str] = []
        # Strangers can be added at any time.
        self.strangers = strangers
        self.counts: Counter[Result] = Counter()
        # Whether the cluster may have ended the token of the user.
        self.token_may_end = False
        self._ports, self._user, self._token = ports, user, ""
        # The calls with the right result, by port and caller.
        self._progress: Counter[tuple[Port, str]] = Counter()
        self._stop = threading.Event()
        self._threads = [self._thread(calls(port)) for port in ports for calls in (self._as_user, self._as_strangers)]

    def __enter__(self) -> Self:
        self._token = wait_for("a login", lambda: self._log_in(self._ports[0].node))
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if not error:
            for thread in self._threads:
                thread.join()
            expect(self.errors[:5], [], "errors of the user and the strangers")

    def _thread(self, calls: Iterator[None]) -> threading.Thread:
        def run() -> None:
            try:
                while not self._stop.wait(PAUSE_S):
                    next(calls)
            except Exception as error:  # noqa: BLE001 - the main thread reports it
                self.errors.append(repr(error))

        return threading.Thread(target=run, daemon=True)

    def _log_in(self, node: int) -> str:
        """Returns a new token, or nothing if the node is unavailable."""
        port = next(port for port in self._ports if (port.kind, port.node) == ("etcd", node))
        with contextlib.suppress(ConnectionError, http.client.IncompleteRead):
            result, token = log_in(port.address, self._user)
            expect(result is Result.REFUSED, False, f"a refusal of the right password at {port}")
            return token
        return ""

    def _as_user(self, port: Port) -> Iterator[None]:
        for writes in itertools.cycle((False, True)):
            result = port.call(self._token, writes)
            self._progress[port, self._user.name] += result is Result.SERVED
            self.counts[Result.SERVED] += result is Result.SERVED
            if result is Result.REFUSED:
                expect(self.token_may_end, True, f"whether {port} may refuse the token of the user")
                self._token = self._log_in(port.node) or self._token
            yield

    def _as_strangers(self, port: Port) -> Iterator[None]:
        for writes in itertools.cycle((False, True)):
            # The newest stranger is the one that a node is least likely to know of.
            for name, credentials in reversed(list(self.strangers.items())):
                result = port.call(credentials, writes)
                if result is Result.SERVED:
                    raise Failure(f"{port} has served a stranger with {name}")
                self._progress[port, name] += result is Result.REFUSED
                self.counts[Result.REFUSED] += result is Result.REFUSED
                yield

    def wait_for_progress(self, nodes: Sequence[int]) -> None:
        """Waits until each port of these nodes has served the user and refused each stranger once more."""
        callers = [self._user.name, *self.strangers]
        pairs = [(port, caller) for port in self._ports if port.node in nodes for caller in callers]
        goals = {pair: self._progress[pair] + 1 for pair in pairs}

        def missing() -> list[tuple[Port, str]]:
            expect(self.errors[:5], [], "errors of the user and the strangers")
            return [pair for pair, goal in goals.items() if self._progress[pair] < goal]

        try:
            wait_for("answers", lambda: not missing())
        except Failure as failure:
            raise Failure(f"{failure}; still without an answer: {missing()[:5]}") from None
