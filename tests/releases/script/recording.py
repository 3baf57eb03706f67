"""Recordings: what a release has answered to commands and requests. `../replay.rs` repeats them."""

from __future__ import annotations

import base64
import contextlib
import gzip
import http.client
import io
import itertools
import json
import os
import shutil
import socket
import ssl
import struct
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgpack

from cluster import DEADLINE_S, SMALL_FILES, Cluster, Failure, Program, expect, wait_for

# What a test compares besides the exit code or HTTP status: the values of the output, the names and types of its JSON
# fields, the names, types and labels of its metrics, or nothing. With "etcd", no field may be added either.
Compare = Literal["values", "etcd", "types", "metrics", "nothing"]

TIMEOUT = f"--timeout {DEADLINE_S}s"
# The command that creates the certificates of a secure cluster. They would expire if they were part of a recording.
CREATE_CERTIFICATES = "quorate cert certs"
SERVER_NAME = "node.quorate.internal"
# Data directories contain the addresses of their nodes, so these are fixed. The ports are below the range from which
# Linux picks free ones, and each recording has its own loopback address.
GUARD_PORT, NODE_PORTS, HTTP_PORTS = 22100, 22100, 22200
RETRIED = ("NotLeader", "Busy", "Unknown", "NoSuchShard")
# The beginnings of the names of the HTTP headers that are recorded.
HEADERS = ("content-type", "etag", "quorate-", "www-authenticate")


class Login(NamedTuple):
    """A user with a password. A recording has no token of a login, because an upgrade may end it."""

    name: str
    password: str

    @property
    def variables(self) -> dict[str, str]:
        return {"QUORATE_USER": self.name, "QUORATE_PASSWORD": self.password}

    @property
    def basic(self) -> str:
        """The credentials for HTTP's basic authentication."""
        return base64.b64encode(f"{self.name}:{self.password}".encode()).decode()


def list_all(options: str = "") -> str:
    """Returns the line of the shell that lists all keys except the cluster's own, which change at any time."""
    return f"quorate range '' _quorate/ {options} {TIMEOUT} && quorate range _quorate0 {options} {TIMEOUT}"


def frame(packet: object) -> bytes:
    body = msgpack.packb(packet)
    return struct.pack(">I", len(body)) + bytes(body)


def readable(value: Any) -> Any:
    """Converts a MessagePack value to JSON, as `../messagepack.rs` does."""
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, dict):
        return {str(key): readable(item) for key, item in value.items()}
    return [readable(item) for item in value] if isinstance(value, list) else value


def omit(value: Any, names: Sequence[str]) -> Any:
    """Removes the fields with these names from JSON, at any depth."""
    if isinstance(value, dict):
        return {name: omit(item, names) for name, item in value.items() if name not in names}
    return [omit(item, names) for item in value] if isinstance(value, list) else value


def read_events(response: http.client.HTTPResponse, count: int) -> list[Any]:
    """Returns the first server-sent events. `progress` may come at any time, so it counts only as the sole event."""
    events: list[Any] = []
    while len(events) < count:
        fields = dict(line.decode().strip().split(": ", 1) for line in iter(response.readline, b"\n"))
        data = json.loads(fields["data"])
        if count == 1 or data["type"] != "progress":
            events.append({"id": fields.get("id"), "data": data})
    return events


class Recording:
    """A cluster of a release, and the steps that were run on it."""

    def __init__(self, program: Program, cluster: Cluster, host: str, secure: bool) -> None:
        self.program, self.cluster, self.host, self.secure = program, cluster, host, secure
        self.steps: list[dict[str, Any]] = []
        self.archive = b""
        self.environment = {"QUORATE_ENDPOINTS": ",".join(cluster.addresses)}
        if secure:
            self.environment["QUORATE_CERTIFICATES"] = "certs/node"
        programs = cluster.directory / "bin"
        programs.mkdir()
        (programs / "quorate").symlink_to(program.binary)
        cluster.environment |= self.environment | {"PATH": f"{programs}:{os.environ['PATH']}", "LC_ALL": "C"}

    def start(self, *options: str, is_healthy: bool = True) -> None:
        """Starts all nodes, and waits until they are healthy, if they should be. The options are not recorded."""
        self.cluster.start(self.program, options=options)
        self._add({"action": "start"}, "nothing", 0, "", wait=False)
        if is_healthy:
            self.shell("quorate status", "nothing", wait=True)

    def start_member(self, node: int, line: str) -> None:
        """Starts a node with a line of the shell that ends in `exec`. Does not wait for it."""
        self.cluster.start_command(node, ["sh", "-c", line])
        self._add({"action": {"spawn": line}}, "nothing", 0, "", wait=False)

    def use_login(self, login: Login) -> None:
        """Makes commands run as this user. A test does so from the first step on."""
        self.environment |= login.variables
        self.cluster.environment |= login.variables

    def kill(self) -> None:
        self.cluster.kill()
        self.cluster.kill_clients()
        self._add({"action": "kill"}, "nothing", 0, "", wait=False)

    def shell(self, line: str, compare: Compare = "values", code: int = 0, wait: bool = False) -> str:
        """Runs a line of the shell, which must exit with `code`. With `wait`, it is repeated until it does."""
        done = self.cluster.execute(["sh", "-c", line])
        if wait and done.returncode != code:

            def repeat() -> Any:
                again = self.cluster.execute(["sh", "-c", line])
                return again if again.returncode == code else None

            done = wait_for(f"exit code {code} of `{line}` ({done.stdout}{done.stderr})", repeat)
        expect(done.returncode, code, f"exit code of `{line}` ({done.stdout}{done.stderr})")
        self._add({"action": {"shell": line}}, compare, code, done.stdout, wait)
        return done.stdout

    def quorate(self, words: str, compare: Compare = "values", code: int = 0, wait: bool = False) -> Any:
        """Runs a client command with `--json`, and returns the last line of its output."""
        words, separator, command = words.partition(" -- ")
        lines = self.shell(f"quorate {words} --json {TIMEOUT}{separator}{command}", compare, code, wait).splitlines()
        return json.loads(lines[-1]) if lines else None

    def get(
        self,
        path: str,
        compare: Compare,
        code: int = 200,
        token: str = "",
        port: int = HTTP_PORTS + 1,
        only: str = "",
        login: Login | None = None,
    ) -> None:
        """Requests a path from a port of n1. Metrics differ between nodes, so all are asked for them.

        Of the metrics, those with `only` in their name are recorded.
        """
        ports = [HTTP_PORTS + node for node in self.cluster.nodes] if compare == "metrics" else [port]
        addresses = [f"{self.host}:{each}" for each in ports]
        authorization = f"Basic {login.basic}" if login else f"Bearer {token}"
        lines: list[str] = []
        for address in addresses:
            with self._connect(address) as stream:
                stream.sendall(f"GET {path} HTTP/1.0\r\nAuthorization: {authorization}\r\n\r\n".encode())
                response = http.client.HTTPResponse(stream)
                response.begin()
                expect(response.status, code, f"status of {path}")
                is_stream = response.getheader("Content-Type") == "text/event-stream"
                body = response.readline().removeprefix(b"data: ") if is_stream else response.read()
            lines += body.decode().splitlines()
        if compare == "metrics":
            # The type and a single sample of each name are enough.
            lines = [line for line in lines if only in line and not line.startswith("# HELP")]
            lines = list({line.split("{")[0].rsplit(" ", 1)[0]: line for line in lines}.values())
        action = {"get": {"addresses": addresses, "path": path, "token": token}}
        if login:
            action["get"]["basic"] = login.basic
        self._add({"action": action}, compare, code, "\n".join(lines), wait=True)

    def http(
        self,
        line: str,
        *headers: str,
        body: str = "",
        events: int = 0,
        compare: Compare = "values",
        code: int = 200,
        wait: bool = False,
        without: Sequence[str] = (),
    ) -> list[Any]:
        """Sends a request such as `GET /v1/kv` to n1. Returns the headers, followed by the body or its first events.

        With "values", the message of an error may change, and so may the headers and fields in `without`.
        """
        address = f"{self.host}:{HTTP_PORTS + 1}"
        head = [f"{line} HTTP/1.0", f"Host: {address}", f"Content-Length: {len(body.encode())}", *headers]
        request = "\r\n".join([*head, "", body])
        with self._connect(address) as stream:
            stream.sendall(request.encode())
            response = http.client.HTTPResponse(stream)
            response.begin()
            parts = read_events(response, events) if events else response.read().decode().splitlines()
        expect(response.status, code, f"status of {line} {body} ({parts})")
        found = {name.lower(): value for name, value in response.getheaders() if name.lower().startswith(HEADERS)}
        # As in replay.rs.
        found = {name: value.replace("octet-stream; charset=utf-8", "octet-stream") for name, value in found.items()}
        parts = [found, json.loads("".join(parts))] if "json" in found.get("content-type", "") else [found, *parts]
        kept = omit(parts, ["message", *without]) if compare == "values" else parts
        lines = [part if isinstance(part, str) else json.dumps(part, separators=(",", ":")) for part in kept]
        action = {"http": {"address": address, "request": request, "events": events}}
        self._add({"action": action}, compare, code, "\n".join(lines), wait)
        return parts

    def post(
        self,
        port: int,
        path: str,
        request: object,
        compare: Compare = "etcd",
        code: int = 200,
        wait: bool = False,
        without: str = "",
        login: Login | None = None,
    ) -> Any:
        """Makes a call of etcd's API, and returns its answer.

        With "values", the field `without` may change, such as `TTL` or `header.revision`.
        """
        return self.stream(port, path, request, 1, compare, code, wait, without, login)[0]

    def stream(
        self,
        port: int,
        path: str,
        request: object,
        lines: int,
        compare: Compare = "etcd",
        code: int = 200,
        wait: bool = False,
        without: str = "",
        login: Login | None = None,
    ) -> list[Any]:
        """Returns the first messages of a call. Each event counts as one, because a node may group them at will."""
        address = f"{self.host}:{port}"
        path = path if path.startswith("/") else f"/v3/{path}"
        body = json.dumps(request, separators=(",", ":"))

        def attempt() -> list[Any] | None:
            try:
                status, messages = self._call(address, path, body, lines, self._log_in(address, login) if login else "")
                expect(status, code, f"status of {path} {body} ({messages})")
            except (ConnectionRefusedError, Failure):
                if wait:
                    return None
                raise
            return messages[:lines]

        messages = wait_for(f"an answer to {path}", attempt)
        if without:
            first = messages[0].get("result", messages[0])
            parent, _, name = without.rpartition(".")
            first["header"].pop("raft_term", None)
            del (first[parent] if parent else first)[name]
        action = {"post": {"address": address, "path": path, "body": body, "lines": lines}}
        if login:
            action["post"]["login"] = json.dumps(login._asdict())
        output = "\n".join(json.dumps(message, separators=(",", ":")) for message in messages)
        self._add({"action": action}, compare, code, output, wait)
        return messages

    def send(self, hello: bytes, request: bytes, compare: Compare = "values", wait: bool = False) -> Any:
        """Sends two frames to one node after the other, until the answer is final. Returns the answer.

        Without a request, the answer is that to the hello.
        """
        addresses = itertools.cycle(self.cluster.addresses)

        def attempt() -> Any:
            with self._connect(next(addresses)) as stream, stream.makefile("rb") as file:
                stream.sendall(hello + request)
                skipped = ("Welcome", "Ping", "Nodes") if request else ()
                while True:
                    (length,) = struct.unpack(">I", file.read(4))
                    packet = readable(msgpack.unpackb(file.read(length), strict_map_key=False))
                    if next(iter(packet)) not in skipped:
                        break
            error = packet.get("Response", {}).get("result", {}).get("Err", "")
            return None if (error if isinstance(error, str) else next(iter(error))) in RETRIED else packet

        packet = wait_for("a final answer", attempt)
        action = {"send": {"hello": hello.hex(), "request": request.hex()}}
        self._add({"action": action}, compare, 0, json.dumps(packet, separators=(",", ":")), wait)
        return packet

    def _call(self, address: str, path: str, body: str, lines: int, token: str = "") -> tuple[int, list[Any]]:
        headers = f"Content-Length: {len(body)}\r\n" + (f"Authorization: {token}\r\n" if token else "")
        with self._connect(address) as stream:
            stream.sendall(f"POST {path} HTTP/1.0\r\n{headers}\r\n{body}".encode())
            response = http.client.HTTPResponse(stream)
            response.begin()
            messages: list[Any] = []
            while len(messages) < lines:
                message = json.loads(response.readline())
                messages += message.get("result", {}).get("events", [message])
        return response.status, messages

    def _log_in(self, address: str, login: Login) -> str:
        status, [answer] = self._call(address, "/v3/auth/authenticate", json.dumps(login._asdict()), 1)
        expect(status, 200, f"status of the login of {login.name} ({answer})")
        return str(answer["token"])

    def _connect(self, address: str) -> socket.socket:
        host, port = address.split(":")
        stream = socket.create_connection((host, int(port)), DEADLINE_S)
        if not self.secure:
            return stream
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.cluster.directory / "certs/node/ca.crt")
        return context.wrap_socket(stream, server_hostname=SERVER_NAME)

    def _add(self, step: dict[str, Any], compare: Compare, code: int, output: str, wait: bool) -> None:
        lines = [] if compare == "nothing" else output.splitlines()
        if compare in ("types", "metrics") and not lines:
            raise Failure(f"{step} has no output to compare")
        self.steps.append(step | {"wait": wait, "code": code, "compare": compare, "output": lines})

    def begin_with(self, directory: Path, *names: str) -> None:
        """Forgets the steps so far. The recording begins with copies of these files or directories, as they are now."""
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.USTAR_FORMAT) as tar:
            for name in names:
                tar.add(directory / name, name, filter=anonymous)
        self.archive = gzip.compress(archive.getvalue(), mtime=0)
        self.steps = []
        if directory != self.cluster.directory:
            for name in names:
                shutil.copy(directory / name, self.cluster.directory)
        if self.secure:
            shutil.rmtree(self.cluster.directory / "certs")
            self.shell(CREATE_CERTIFICATES, "nothing")

    def save(self, path: Path) -> None:
        """Writes `PATH.json`, and `PATH.tar.gz` if the recording begins with files."""
        recording = {
            "guard": f"{self.host}:{GUARD_PORT}",
            "addresses": self.cluster.addresses,
            "secure": self.secure,
            "has_archive": bool(self.archive),
            "config": self.cluster.config.read_text().splitlines(),
            "environment": self.environment,
            "steps": self.steps,
        }
        write_json(path.with_suffix(".json"), recording)
        if self.archive:
            path.with_suffix(".tar.gz").write_bytes(self.archive)


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def write_json(path: Path, value: object) -> None:
    path.write_text(json.dumps(value, indent=1) + "\n")


@contextlib.contextmanager
def record(
    program: Program,
    path: Path | None,
    number: int,
    groups: Sequence[int],
    shards: int = 1,
    extra: str = "",
    secure: bool = False,
    storage: str = SMALL_FILES,
) -> Iterator[Recording]:
    """Provides a recording, and saves it at `path` in the end. `number` tells the recordings of a release apart.

    In `extra`, `{host}` stands for the loopback address of the recording.
    """
    first, second = bytes.fromhex(program.name[:4])
    host = f"127.{first}.{second}.{number}"
    addresses = [f"{host}:{NODE_PORTS + node}" for node in range(1, len(groups) + 1)]
    extra = f'{storage}[http]\naddress = "{host}:{HTTP_PORTS // 10}{{id}}"\n{extra.replace("{host}", host)}'
    if secure:
        extra += '[security]\ncertificates = "certs/node"\n'
    # The name of the cluster is that in the examples of docs/reference/wire.md.
    with socket.create_server((host, GUARD_PORT)), Cluster(groups, shards, extra, addresses, "demo") as cluster:
        recording = Recording(program, cluster, host, secure)
        if secure:
            recording.shell(CREATE_CERTIFICATES, "nothing")
        yield recording
        if path:
            recording.save(path)
            print(f"recorded {path.name}: {len(recording.steps)} steps", flush=True)
