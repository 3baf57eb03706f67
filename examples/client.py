#!/usr/bin/env python3
"""A small client of Quorate, written from docs/reference/wire.md and the pages that it lists.

It shows the protocol. Programs should use the package of docs/python.md, which also has locks and transactions.

Needs Python 3.9 and the package `msgpack`. Usage:

    client.py [--nodes HOST:PORT,...] put KEY VALUE
    client.py [--nodes HOST:PORT,...] get KEY
    client.py [--nodes HOST:PORT,...] cas KEY VERSION VALUE      (version 0: only if the key is absent)
    client.py [--nodes HOST:PORT,...] list PREFIX
    client.py [--nodes HOST:PORT,...] watch PREFIX [--from SHARD:REVISION,...] [--count N]
    client.py check docs/reference/wire.md     (compares the frames of this client with those of these pages)

Each request goes to the leader of the shard that has the key. Writes go through a session, so that a write that is
sent again takes effect once.

For a cluster with certificates, give the file ca.crt in --certificates or QUORATE_CERTIFICATES. To log in, set
QUORATE_TOKEN, or QUORATE_USER and QUORATE_PASSWORD.
"""

import argparse
import binascii
import contextlib
import functools
import heapq
import itertools
import os
import queue
import random
import re
import socket
import ssl
import struct
import sys
import threading
import time
from pathlib import Path

import msgpack

VERSION = 1
MAX_FRAME = 16 * 1024 * 1024
SLOTS = 16384
TAG = re.compile(rb"[^{]*{([^}]+)}")
DEADLINE = 10.0  # seconds for a whole operation
ATTEMPT_TIMEOUT = 1.0  # seconds for one answer
LOGIN_TIMEOUT = 10.0  # seconds for the check of a password, which may wait for others
PASSWORD_BYTES = 72  # of a password that count
REJECTION_TIMEOUT = 0.5  # seconds for which a node may not know a new user
WAIT_MS = 5000  # for which a poll for changes waits at the node
HISTORY_LEVEL = 6  # the feature level of watches
NODE_NAME = "node.quorate.internal"  # in the certificate of every node
OPEN_SESSION = {"grant": {"ttl_ms": 0, "window": 64}}  # the node decides for how long


class Refused(Exception):
    """A final answer that is an error: its name and contents."""

    def __init__(self, name, contents):
        super().__init__(f"{name}: {contents}" if contents is not None else name)
        self.name, self.contents = name, contents


class Maybe(Exception):
    """The write may or may not have taken effect."""


class Rejected(ConnectionError):
    """The node and this client do not accept each other's credentials."""


class NeedsToken(Rejected):
    """The node has answered the hello with a fatal goodbye: it serves only users, and this client is none."""


def slot(key):
    """The CRC-16 of the key's tag, which is the part between the first `{` and the next `}`, or of the whole key."""
    tag = TAG.match(key)
    return binascii.crc_hqx(tag[1] if tag else key, 0) % SLOTS


def encode(packet):
    body = msgpack.packb(packet, use_bin_type=True)
    return struct.pack(">I", len(body)) + body


def variant(value):
    """Splits a value that is one of several into its name and its contents, or None."""
    if isinstance(value, dict):
        ((name, contents),) = value.items()
        return name, contents
    return value, None


def hello(cluster="", token=""):
    fields = {"version": VERSION, "cluster": cluster, "node": None, "store": 0}
    return {"Hello": {**fields, "token": token} if token else fields}


def password_token(name, password):
    return f"password:{name.hex()}:{password[:PASSWORD_BYTES].hex()}"


def token_of_environment():
    """The token, or else one for the name and the password, or else an empty one."""
    token = os.environ.get("QUORATE_TOKEN", "").strip()
    name, password = os.environb.get(b"QUORATE_USER"), os.environb.get(b"QUORATE_PASSWORD")
    if token or not name or password is None:
        return token
    return password_token(name, password)


def request(number, body, shard=1):
    return {"Request": {"id": number, "shard": shard, "body": body}}


def write(command, stamp=None):
    return {"Write": {"stamp": stamp, "command": command}}


def read(op, consistency="Linearizable"):
    return {"Read": {"op": op, "consistency": consistency}}


def put(key, value):
    return {"put": {"key": key, "value": value}}


def get(key):
    return {"get": {"key": key}}


def scan(start, end, max_keys=0):
    return {"range": {"start": start, "end": end, "max_keys": max_keys, "max_bytes": 0, "keys_only": False}}


def poll(prefix, after, skip=0, wait_ms=0):
    """The changes after a revision. The node waits for the first one."""
    changes = {"start": prefix, "end": end_of(prefix), "after": after, "skip": skip}
    return {"Read": {"op": {"changes": changes}, "consistency": "Linearizable", "wait_ms": wait_ms}}


def if_version(key, version, then):
    """An operation on condition that the key has this version; otherwise the key is returned."""
    compare = {"key": key, "target": {"version": version}, "result": "equal"}
    return {"txn": {"compare": [compare], "then": [then], "else": [get(key)]}}


def end_of(prefix):
    """The first key after all that begin with the prefix; empty if there is none."""
    prefix = prefix.rstrip(b"\xff")
    return prefix and prefix[:-1] + bytes([prefix[-1] + 1])


def trusting(authority):
    """The TLS settings that trust only the certificates in this file."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(authority)
    return context


class Connection:
    """One connection, after its handshake."""

    def __init__(self, address, cluster, tls=None, token=""):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host.strip("[]"), int(port)), timeout=ATTEMPT_TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            if tls:
                self.socket = tls.wrap_socket(self.socket, server_hostname=NODE_NAME)
            if token.startswith("password:"):
                self.socket.settimeout(LOGIN_TIMEOUT)
            self.socket.sendall(encode(hello(cluster, token)))
            name, self.welcome = variant(self.receive())
            if name == "Goodbye":
                raise (NeedsToken if self.welcome.get("fatal") else ConnectionError)(self.welcome["reason"])
            if name != "Welcome":
                raise ConnectionError(f"the node answered {name}: {self.welcome}")
            if self.welcome["shards"] == 0:
                raise ConnectionError("this is a MapReduce worker, which has no keys")
        except ssl.SSLCertVerificationError as error:
            self.close()
            raise Rejected(f"the certificate of {address} is not trusted: {error.verify_message}") from error
        except BaseException:
            self.close()
            raise

    def ask(self, request):
        """Sends one request and waits for its response; answers pings meanwhile."""
        timeout = ATTEMPT_TIMEOUT + request["Request"]["body"].get("Read", {}).get("wait_ms", 0) / 1000
        self.socket.settimeout(timeout)
        self.socket.sendall(encode(request))
        until = time.monotonic() + timeout
        while time.monotonic() < until:
            name, contents = variant(self.receive())
            if name == "Ping":
                self.socket.sendall(encode({"Pong": contents}))
            elif name == "Nodes":
                self.welcome["nodes"] = contents
            elif name == "Goodbye":
                raise ConnectionError(contents["reason"])
            elif name == "Response" and contents["id"] == request["Request"]["id"]:
                return contents["result"]
        raise TimeoutError("no answer in time")

    def receive(self):
        (length,) = struct.unpack(">I", self.exactly(4))
        if length >> 16 == 0x1503:
            raise Rejected("the node requires TLS; give its ca.crt in --certificates")
        if length > MAX_FRAME:
            raise ConnectionError(f"a frame of {length} bytes")
        return msgpack.unpackb(self.exactly(length), raw=False, strict_map_key=False)

    def exactly(self, count):
        data = bytearray()
        while len(data) < count:
            more = self.socket.recv(count - len(data))
            if not more:
                raise ConnectionError("closed by the node")
            data += more
        return bytes(data)

    def close(self):
        self.socket.close()


def log_in(address, cluster, tls, token):
    """Opens a connection. Without TLS, a first one keeps the token from reaching a node with TLS in clear."""
    if token and not tls:
        try:
            Connection(address, cluster).close()
        except NeedsToken:
            pass
    return Connection(address, cluster, tls, token)


class Session:
    """Makes the writes to one shard take effect once. It expires unless it is used."""

    def __init__(self, lease: list[int], ttl_ms: int, opened_at: float) -> None:
        self.lease, self.ttl, self.used_at = lease, ttl_ms / 1000, opened_at
        self.numbers = itertools.count(1)

    def is_fresh(self) -> bool:
        """Whether it will outlast the next write. If it expired during that write, the outcome would be unknown."""
        return time.monotonic() - self.used_at < self.ttl / 2

    def next_stamp(self) -> dict[str, object]:
        """One command at a time, so everything below its number is answered."""
        seq = next(self.numbers)
        return {"session": self.lease, "seq": seq, "acked_below": seq}


def exclusive(method):
    """Lets one thread at a time use the connections and sessions of a client, and gives a forked child its own.

    If a child used its parent's session, the node would take its write for a retry, and answer without executing it.
    """

    @functools.wraps(method)
    def locked(self, *args, **kwargs):
        # An inherited lock may be held by a thread that the child does not have.
        with self.locks.setdefault(os.getpid(), threading.RLock()):
            if self.process != os.getpid():
                self.process, self.connections, self.sessions = os.getpid(), {}, {}
            return method(self, *args, **kwargs)

    return locked


class Client:
    """Finds the leader of each shard, repeats what may be repeated, and keeps a session in each shard it writes to."""

    def __init__(self, addresses, cluster="", deadline=DEADLINE, certificates=None, token=""):
        """Connects to one of the nodes, which tells where the others are and how many shards there are."""
        self.cluster, self.deadline = cluster, deadline
        self.certificates, self.token = certificates, token
        self.tls = trusting(certificates) if certificates else None
        self.rejected_since, self.level = None, 0
        self.seeds, self.nodes = list(addresses), {}
        self.process, self.locks = os.getpid(), {}
        self.turns = itertools.count()
        self.connections = {}  # by address
        self.ids = itertools.count(1)
        self.sessions: dict[int, Session] = {}  # by shard
        self.shards = 0  # until a node has told
        until = time.monotonic() + deadline
        while True:
            address = self.next_address()
            try:
                self.shards = self.connect(address).welcome["shards"]
                break
            except OSError:
                if time.monotonic() > until:
                    raise
                time.sleep(random.uniform(0, 0.1))
        # The address of each shard's leader. Until it is known, this node is asked, and names it.
        self.leaders = dict.fromkeys(range(1, self.shards + 1), address)

    def shard_of(self, key):
        return 1 + slot(key) * self.shards // SLOTS

    def execute(self, shard, body, effect=False):
        """The result of a request."""
        return self.reply(shard, body, effect)["result"]

    @exclusive
    def reply(self, shard, body, effect=False):
        """Sends a request until there is a final answer: a read, or a write with a stamp (`effect`)."""
        until, pause = time.monotonic() + self.deadline, 0.001
        # Whether an earlier copy may have been carried out: the answers to later ones do not say.
        doubt = False
        while True:
            address, unknown, hint = self.leaders[shard], False, None
            try:
                connection = self.connect(address)
                unknown = True
                outcome, contents = variant(connection.ask(request(next(self.ids), body, shard)))
                if outcome == "Ok":
                    return variant(contents)[1]
                problem, details = variant(contents)
                unknown = problem == "Unknown"
                if problem == "NotLeader":
                    hint = self.nodes.get(details["leader"])
                elif problem == "Refused":
                    reason, contents = variant(details)
                    if reason in ("limit", "session_expired") and doubt:
                        raise Maybe(f"the last copy was refused: {contents}")
                    raise Refused(reason, contents)
                elif problem not in ("Busy", "NoSuchShard", "Unknown"):
                    raise Refused(problem, details)
            except Refused as refused:
                if doubt and refused.name in ("rejected", "Invalid", "PermissionDenied"):
                    raise Maybe(str(refused)) from refused
                raise
            except OSError as error:
                problem = error
                self.disconnect(address)
            doubt = doubt or (effect and unknown)
            if time.monotonic() > until:
                raise Maybe(str(problem)) if doubt else TimeoutError(str(problem))
            if problem != "Busy":
                self.leaders[shard] = hint or self.next_address()
            time.sleep(random.uniform(0, pause))
            pause = min(pause * 2, 1.0)

    def next_address(self):
        """Goes round all known nodes. The cluster may have others than when this client was started."""
        known = [*self.nodes.values(), *self.seeds]
        return known[next(self.turns) % len(known)]

    def connect(self, address):
        if address not in self.connections:
            try:
                self.connections[address] = log_in(address, self.cluster, self.tls, self.token)
            except Rejected as error:
                self.rejected_since = self.rejected_since or time.monotonic()
                if time.monotonic() - self.rejected_since > REJECTION_TIMEOUT:
                    raise Refused("rejected", str(error)) from error
                raise
            self.rejected_since = None
        shards = self.connections[address].welcome["shards"]
        # Listings and watches would cover only the shards that this client knows.
        if self.shards not in (0, shards):
            self.disconnect(address)
            raise Refused("rejected", f"the cluster was replaced by one with {shards} shards; start this client again")
        self.nodes = dict(self.connections[address].welcome["nodes"])
        self.level = self.connections[address].welcome.get("level", 0)
        return self.connections[address]

    def disconnect(self, address):
        if address in self.connections:
            self.connections.pop(address).close()

    @exclusive
    def disconnect_except(self, kept):
        """An idle connection answers no pings, so the node would close it with a warning."""
        for address in self.connections.keys() - {kept}:
            self.disconnect(address)

    @exclusive
    def write(self, shard, command):
        """Executes a command in the session of the shard, or in a new one if that may have expired."""
        while True:
            began = time.monotonic()
            is_new = shard not in self.sessions or not self.sessions[shard].is_fresh()
            if is_new:
                _, opened = variant(self.execute(shard, write(OPEN_SESSION)))
                self.sessions[shard] = Session(opened["lease"], opened["ttl_ms"], began)
            session = self.sessions[shard]
            try:
                result = self.execute(shard, write(command, session.next_stamp()), effect=True)
            except Refused as refused:
                if refused.name != "session_expired":
                    raise
                del self.sessions[shard]
                # No copy of the command was executed, so it can be sent in another session.
                if is_new:
                    raise
            else:
                session.used_at = began
                return variant(result)

    def put(self, key, value, version=None):
        """The new version of the key. With a version: only if the key has that one; 0: only if it is absent."""
        shard = self.shard_of(key)
        if version is None:
            return self.write(shard, {"do": put(key, value)})[1]
        _, outcome = self.write(shard, if_version(key, version, put(key, value)))
        _, result = variant(outcome["results"][0])
        if not outcome["succeeded"]:
            raise Refused("another version", result["version"] if result else 0)
        return result

    def get(self, key):
        """Value and version; None and 0 when the key is absent."""
        _, record = variant(self.execute(self.shard_of(key), read(get(key))))
        return (record["value"], record["version"]) if record else (None, 0)

    def shards_of(self, prefix):
        """A prefix with a complete tag is in one shard, others in all."""
        return [self.shard_of(prefix)] if TAG.match(prefix) else [*self.leaders]

    def list(self, prefix):
        """All keys that begin with `prefix`, in order."""
        return heapq.merge(*(self.list_shard(shard, prefix) for shard in self.shards_of(prefix)))

    def list_shard(self, shard, prefix):
        """That of one shard, page by page."""
        start = prefix
        while True:
            _, page = variant(self.execute(shard, read(scan(start, end_of(prefix)))))
            yield from ((record["key"], record["value"], record["version"]) for record in page["records"])
            start = page["next"]
            if not start:
                return

    def cursor(self, prefix):
        """The current revision of each shard that may have keys with the prefix."""
        # A node closes the connection at a request that it does not know.
        if self.level < HISTORY_LEVEL:
            raise Refused("too old", "watches need a newer version of the nodes")
        return {shard: self.reply(shard, poll(prefix, 2**64 - 1))["revision"] for shard in self.shards_of(prefix)}

    def watch(self, prefix, cursor):
        """Shard, revision, key and value of each change after the cursor; the value is None for a deletion.

        Each change comes once, and in order within its shard. Raises Refused("compacted") if the next one is no longer
        in the history.
        """
        addresses = [*self.nodes.values(), *self.seeds]
        self.disconnect_except(None)
        # A connection waits for one answer at a time, so each shard gets a thread and a client of its own.
        batches, ended = queue.Queue(1), threading.Event()

        def send(batch):
            while not ended.is_set():
                try:
                    return batches.put(batch, timeout=ATTEMPT_TIMEOUT)
                except queue.Full:
                    pass

        def follow(shard, after):
            try:
                client = Client(addresses, self.cluster, self.deadline, self.certificates, self.token)
                for batch in client.watch_shard(shard, prefix, after):
                    send(batch)
                    if ended.is_set():
                        return client.close()
            except Exception as error:
                send(error)

        for position in cursor.items():
            threading.Thread(target=follow, args=position, daemon=True).start()
        try:
            while True:
                batch = batches.get()
                if isinstance(batch, Exception):
                    raise batch
                yield from batch
        finally:
            ended.set()

    def watch_shard(self, shard, prefix, after):
        """The changes of one shard in batches, which may be empty. Waits while the cluster is unavailable."""
        skip = 0
        while True:
            self.disconnect_except(self.leaders[shard])
            try:
                _, answer = variant(self.execute(shard, poll(prefix, after, skip, WAIT_MS)))
            except TimeoutError:
                yield []
                continue
            after, skip = answer["upto"], answer["skip"]
            records = [event["record"] for event in answer["events"]]
            yield [(shard, r["modified"], r["key"], r["value"] if r["version"] else None) for r in records]

    @exclusive
    def close(self):
        while self.sessions:
            shard, session = self.sessions.popitem()
            # A session that is not revoked expires.
            with contextlib.suppress(Refused, Maybe):
                self.execute(shard, write({"revoke": {"lease": session.lease}}, session.next_stamp()))
        self.disconnect_except(None)


def check(page):
    """Compares the frames of this client with the examples of the page, and of the `wire*.md` in its directory."""
    stamp = {"session": [1, 7], "seq": 1, "acked_below": 1}
    expected = {
        "hello": hello("demo"),
        "pong": {"Pong": 1},
        "put": request(1, write({"do": put(b"greeting", b"hello")})),
        "get": request(2, read(get(b"greeting"))),
        "range": request(3, read(scan(b"user/2", end_of(b"user/"), 2))),
        "open-session": request(7, write(OPEN_SESSION)),
        "put-in-session": request(8, write({"do": put(b"greeting", b"hello")}, stamp)),
    }
    pages = [Path(page), *Path(page).parent.rglob("wire*.md")]
    text = "".join(path.read_text(encoding="utf-8") for path in pages)
    blocks = dict(re.findall(r"```hex ([\w-]+)\n(.*?)```", text, re.DOTALL))
    wrong = 0
    for name, packet in expected.items():
        digits = "".join(line.split("#")[0] for line in blocks[name].splitlines())
        if bytes.fromhex(digits) != encode(packet):
            wrong += 1
            print(f"{name}: this client sends {encode(packet).hex()}")
    print(f"{len(expected) - wrong} of {len(expected)} frames are as in {page}")
    return 1 if wrong else 0


def parse_cursor(text):
    """Ignores the ID of the cluster that `quorate watch` appends."""
    parts = text.partition("@")[0].split(",")
    return {int(shard): int(revision) for shard, revision in (part.split(":") for part in parts)}


def print_changes(client, prefix, after, count):
    now = client.cursor(prefix)
    if after and any(after.get(shard, revision + 1) > revision for shard, revision in now.items()):
        raise Refused("invalid cursor", f"it needs a past revision for each of these shards: {now}")
    cursor = {shard: (after or now)[shard] for shard in now}
    print("watching from", ",".join(f"{shard}:{revision}" for shard, revision in cursor.items()), file=sys.stderr)
    for shard, revision, key, value in itertools.islice(client.watch(prefix, cursor), count):
        change = "deleted" if value is None else f"= {value.decode(errors='replace')}"
        print(f"{key.decode(errors='replace')} {change} (revision {shard}:{revision})", flush=True)


def main():
    parser = argparse.ArgumentParser(description="A small client of Quorate.")
    parser.add_argument("--nodes", default="127.0.0.1:7101", help="addresses, separated by commas")
    parser.add_argument("--timeout", type=float, default=DEADLINE, help="seconds for an operation")
    parser.add_argument("--cluster", default="", help="name of the cluster, if it is to be checked")
    parser.add_argument("--certificates", default=os.environ.get("QUORATE_CERTIFICATES"), help="the file ca.crt")
    commands = parser.add_subparsers(dest="command", required=True)
    for name, arguments in {
        "put": ["key", "value"],
        "get": ["key"],
        "cas": ["key", "version", "value"],
        "list": ["prefix"],
        "watch": ["prefix"],
        "check": ["page"],
    }.items():
        command = commands.add_parser(name)
        for argument in arguments:
            command.add_argument(argument)
    watch = commands.choices["watch"]
    watch.add_argument("--from", dest="after", type=parse_cursor, help="begin after these revisions, such as 1:42,2:7")
    watch.add_argument("--count", type=int, help="exit after this many changes")
    options = parser.parse_args()
    if options.command == "check":
        return check(options.page)
    try:
        token = token_of_environment()
        client = Client(options.nodes.split(","), options.cluster, options.timeout, options.certificates, token)
        if options.command == "put":
            print("version", client.put(options.key.encode(), options.value.encode()))
        elif options.command == "cas":
            print("version", client.put(options.key.encode(), options.value.encode(), int(options.version)))
        elif options.command == "get":
            value, version = client.get(options.key.encode())
            if value is None:
                print("no such key", file=sys.stderr)
                return 1
            print(f"{value.decode(errors='replace')} (version {version})")
        elif options.command == "watch":
            print_changes(client, options.prefix.encode(), options.after, options.count)
        else:
            for key, value, version in client.list(options.prefix.encode()):
                print(f"{key.decode(errors='replace')} = {value.decode(errors='replace')} (version {version})")
        client.close()
    except Refused as refused:
        print(f"refused: {refused}", file=sys.stderr)
        return 1
    except Maybe as maybe:
        print(f"maybe: it may or may not have taken effect ({maybe})", file=sys.stderr)
        return 2
    except (OSError, TimeoutError) as error:
        print(f"not done: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
