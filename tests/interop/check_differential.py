"""Sends the same random requests to Quorate and to etcd 3.4, 3.6 or 3.7, and compares all answers and events.

Revisions are compared exactly, from a new store on, through changes of members, users and roles, and a restart.

Exceptions, with their reasons:

1. Headers are compared only by their revision: IDs and terms belong to a cluster. So do the IDs of leases that a
   server chooses, so the test chooses them; and the time that a lease has left depends on the clock. Of the
   answers about members and their status, only errors and revisions are compared. Where etcd leaves out the
   revision, a read after the call shows it. The status 412 of etcd 3.4 stands for 400, which 3.6 answers instead.
2. A sort target with a limit always has an order. Without one, etcd sorts only the first `limit + 1` keys.
   With `keys_only`, etcd 3.7 leaves out the leases unless it sorts by value; Quorate keeps them, like earlier versions.
3. Enumerations have valid values, and operations of a transaction are not empty: etcd 3.4 crashes or guesses.
4. If a put or an executed branch has several faults (missing keys or leases, unavailable revisions), either may be
   reported: etcd checks all puts before all reads, and Quorate goes by the order of the operations.
5. Events at the revision of the last compaction are not compared for watchers that start there: etcd has lost their
   previous values, and its deletions.
6. Nothing is compacted at revision 1 or below, and no read in a transaction has a negative revision. etcd accepts the
   former only once, although it removes nothing, and takes the latter for compacted.
7. Leases are compared with = and != only, or with 0; Quorate refuses an order of lease IDs. So all IDs in a range with
   such a condition are positive.
8. A transaction does not both put and delete a key. etcd misses some such overlaps and then sends two events, where
   Quorate sends one with the overall effect.
9. Events are compared as one sequence, because servers may group them differently. Progress is left to `cargo test`:
   etcd 3.4 lets it overtake events.

The second half draws users, roles and logins, and requests under them. Its further exceptions:

10. Tokens are not compared. They are not used after `auth disable`, which invalidates only etcd's. No user logs in
    while authentication is disabled: `quorate node` then checks the password, and etcd refuses the call.
11. Where etcd 3.4 checks less than 3.6, nothing is drawn: nested transactions, `prev_kv` and leases of puts in
    transactions, compactions, leases without a login, and reads and renewals of leases other than by root. Neither are
    permissions without keys, which 3.6 refuses, or the permissions of the role root, which 3.6 shows as all keys.
12. If a request is invalid and its client has no valid token, etcd reports the former, and Quorate the latter. Such a
    client does not watch: etcd cancels its watchers, and Quorate ends its stream. Nor does it send an empty
    transaction, which etcd allows.
13. A new password is not empty, and not for a user without one: 3.4 would accept it at a login, or keep its hash.
14. No range ends before its first key. Quorate allows such a range to a user who has that key; whether etcd does
    depends on the shape of its tree of permissions.
15. Only root watches a range without an end. etcd checks only the first key of such a watcher, and Quorate all.
"""

import base64
import http.client
import json
import os
import random
import subprocess
from collections import Counter
from collections.abc import Iterator
from typing import Any

from launcher import Failure, etcd_identity, etcd_listeners, wait_for
from support import Cluster, Context, execute, get_json

Json = dict[str, Any]

# At most twelve, because etcd's sort keeps ties in order only up to there.
KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a0", b"b", b"b/1", b"c", b"z", b"\xff", b"\xff\xff"]
VALUES = [b"", b"1", b"2", b"10", b"\0\xff", b"long" * 50]
LEASES = [1, 2, 3, 77, (1 << 63) - 1, 1 << 62 | 1 << 40]
NEGATIVE_LEASES = [-1, -(1 << 63)]
FAULTS_OF_A_BRANCH = ("key not found", "lease not found", "has been compacted", "future revision")
MAX_WATCHERS = 6
USERS = ["root", "ann", "ops@example.org", "ü /:", "without"]
ROLES = ["root", "a", "b", "c"]
PASSWORDS = ["secret", " secret", "x" * 72, "pä:ß"]
FAULTS_OF_A_CLIENT = ("user name is empty", "invalid auth token")
FAULTS_OF_A_REQUEST = ("not provided", "is provided", "duplicate key given in txn request", "in txn request")


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def normalize(value: Any) -> Any:
    if isinstance(value, list):
        return [normalize(element) for element in value]
    if not isinstance(value, dict):
        return value
    if "code" in value and "message" in value:
        return {"error": value["message"], "code": value["code"]}
    value = {name: field.get("revision") if name == "header" else normalize(field) for name, field in value.items()}
    if "grantedTTL" in value:
        value["TTL"], value["keys"] = int(value["TTL"]) > 0, sorted(value.get("keys", []))
    if "leases" in value:
        value["leases"] = sorted(lease["ID"] for lease in value["leases"])
    return value


def remove_unread_leases(request: Json, response: Json) -> None:
    """Removes the leases from the ranges that etcd 3.7 answers from its index alone, also within transactions."""
    if request.get("keys_only") and request.get("sort_target") != "VALUE":
        for record in response.get("kvs", []):
            record.pop("lease", None)
    if "responses" in response:
        branch = request.get("success" if response.get("succeeded") else "failure", [])
        for operation, result in zip(branch, response["responses"], strict=True):
            [nested_request] = operation.values()
            [nested_response] = result.values()
            remove_unread_leases(nested_request, nested_response)


class Server:
    def __init__(self, *addresses: str) -> None:
        self.addresses = addresses
        self.connections = [http.client.HTTPConnection(address, timeout=60) for address in addresses]
        self.tokens = {"forger": "guess.1"}
        # The ID of the learner that was added last.
        self.learner = ""

    def headers(self, user: str) -> dict[str, str]:
        return {"Authorization": self.tokens[user]} if user else {}

    def call(self, turn: int, path: str, request: Json, user: str = "") -> Json:
        connection = self.connections[turn % len(self.connections)]
        connection.request("POST", f"/v3/{path}", json.dumps(request), self.headers(user))
        response = connection.getresponse()
        return {"status": response.status, **normalize(json.load(response))}

    def catch_up_for(self, watch: Json, address: str, reader: str = "") -> None:
        """A watch with a start revision has the revision of its member in its header, and a follower may be behind."""
        if int(watch.get("start_revision", 0)):
            self.call(self.addresses.index(address), "kv/range", {"key": encode(b"a")}, reader)


class Etcd(Server):
    def call(self, turn: int, path: str, request: Json, user: str = "") -> Json:
        answer = super().call(turn, path, request, user)
        return answer | {"status": 400} if answer["status"] == 412 else answer


class Quorate(Server):
    def __init__(self, reference: tuple[int, ...], *addresses: str) -> None:
        super().__init__(*addresses)
        # The version of the etcd that it is compared with.
        self.reference = reference

    def call(self, turn: int, path: str, request: Json, user: str = "") -> Json:
        answer = super().call(turn, path, request, user)
        if self.reference >= (3, 7):
            remove_unread_leases(request, answer)
        return answer


class Watcher:
    def __init__(self, address: str, request: Json, headers: dict[str, str] | None = None) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=60)
        self.connection.request("POST", "/v3/watch", json.dumps({"create_request": request}), headers or {})
        self.response = self.connection.getresponse()
        self.created = self.next()

    def next(self) -> Json:
        return dict(normalize(json.loads(self.response.readline())["result"]))

    def events_until(self, revision: int) -> Iterator[Json]:
        """Yields the events until one has this revision, or else the response that cancels the watcher."""
        while True:
            response = self.next()
            if response.get("canceled"):
                yield response
                return
            yield from response["events"]
            if int(response["events"][-1]["kv"]["mod_revision"]) >= revision:
                return


class Generator:
    def __init__(self, seed: int) -> None:
        self.random, self.revision, self.compacted = random.Random(seed), 1, 1

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, probability: float, **fields: object) -> Json:
        return {name: value for name, value in fields.items() if self.chance(probability)}

    def key(self) -> str:
        return "" if self.chance(0.005) else encode(self.random.choice(KEYS))

    def keys(self, range_probability: float) -> Json:
        return {"key": self.key(), **self.some(range_probability, range_end=encode(self.random.choice([*KEYS, b"\0"])))}

    def any_revision(self) -> int:
        near = self.random.choice([self.revision, self.revision, self.revision - 10, self.compacted])
        return max(0, near + self.random.randint(-3, 2))

    def bound(self) -> int:
        return -1 if self.chance(0.05) else self.any_revision()

    def range(self, is_nested: bool) -> Json:
        request = self.keys(0.7) | self.some(0.3, limit=self.random.randint(-1, 4), revision=self.any_revision())
        request |= self.some(0.1, keys_only=True, count_only=True)
        request |= self.some(0.08, min_mod_revision=self.bound(), max_mod_revision=self.bound())
        request |= self.some(0.08, min_create_revision=self.bound(), max_create_revision=self.bound())
        if self.chance(0.4):
            request["sort_target"] = self.random.choice(["KEY", "VERSION", "CREATE", "MOD", "VALUE"])
            request["sort_order"] = self.random.randint(1 if "limit" in request else 0, 2)
        return request if is_nested else request | self.some(0.02, revision=-5)

    def put(self) -> Json:
        request = {"key": self.key()} | self.some(0.3, prev_kv=True)
        request |= self.some(0.06, ignore_value=True, ignore_lease=True)
        request |= self.some(0.1 if "ignore_value" in request else 1, value=encode(self.random.choice(VALUES)))
        return request | self.some(0.2, lease=self.random.choice(LEASES))

    def delete(self) -> Json:
        return self.keys(0.25) | self.some(0.5, prev_kv=True)

    def compare(self) -> Json:
        result = self.random.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])
        target, field, value = self.random.choice(
            [
                ("VERSION", "version", self.random.randint(-1, 3)),
                ("CREATE", "create_revision", self.random.choice([0, self.bound()])),
                ("MOD", "mod_revision", self.random.choice([0, self.bound()])),
                ("VALUE", "value", encode(self.random.choice(VALUES))),
                ("LEASE", "lease", self.random.choice([0, 0, *LEASES, -1]) if "EQUAL" in result else 0),
            ]
        )
        return self.keys(0.3) | {"result": result, "target": target, field: value}

    def operation(self, depth: int) -> Json:
        kind = self.random.choices(["range", "put", "delete_range", "txn"], [4, 4, 2, 1 if depth < 3 else 0])[0]
        makers = {"range": lambda: self.range(True), "put": self.put, "delete_range": self.delete}
        return {f"request_{kind}": self.txn(depth + 1) if kind == "txn" else makers[kind]()}

    def txn(self, depth: int = 0) -> Json:
        if self.chance(0.002):
            return {"success": [{"request_range": {"key": self.key()}}] * self.random.randint(126, 130)}
        request = {"compare": [self.compare() for _ in range(self.random.randint(0, 2))]}
        for branch in ("success", "failure"):
            request[branch] = [self.operation(depth) for _ in range(self.random.randint(0, 3))]
        return request

    def watch(self) -> Json:
        request = self.keys(0.7) | self.some(0.5, prev_kv=True)
        request |= self.some(0.5, start_revision=min(self.any_revision(), self.revision + 1))
        request |= self.some(0.2, filters=[self.random.choice(["NOPUT", "NODELETE"])], watch_id=7)
        return request

    def request(self) -> tuple[str, Json]:
        lease = {"ID": self.random.choice(LEASES + NEGATIVE_LEASES)}
        ttl = self.random.choice([100_000, 100_000, 9_000_000_000, 9_000_000_001])
        choices: list[tuple[float, str, Any]] = [
            (25, "kv/range", lambda: self.range(False)),
            (25, "kv/put", self.put),
            (5, "kv/deleterange", self.delete),
            (30, "kv/txn", self.txn),
            (0.4, "kv/compaction", lambda: {"revision": max(2, self.any_revision())}),
            (4, "lease/grant", lambda: lease | {"TTL": ttl}),
            (1, "lease/revoke", lambda: lease),
            (1, "lease/keepalive", lambda: lease),
            (2, "lease/timetolive", lambda: lease | self.some(0.7, keys=True)),
            (0.5, "lease/leases", dict),
            (1, "watch", self.watch),
            (0.5, "members", dict),
        ]
        _, path, make = self.random.choices(choices, [weight for weight, _, _ in choices])[0]
        return path, make()


def executed_writes(request: Json, kind: str) -> Iterator[list[tuple[str, Json]]]:
    """Yields the puts and deletes of each way through a transaction."""
    for branch in ("success", "failure") if kind == "request_txn" else ():
        ways: list[list[tuple[str, Json]]] = [[]]
        for operation in request.get(branch, []):
            [(name, nested)] = operation.items()
            ways = [way + more for way in ways for more in executed_writes(nested, name)]
        yield from ways
    if kind != "request_txn":
        yield [] if kind == "request_range" else [(kind, request)]


def puts_and_deletes_a_key(request: Json) -> bool:
    def covers(delete: Json, put: Json) -> bool:
        start, end, key = map(base64.b64decode, (delete["key"], delete.get("range_end", ""), put["key"]))
        return start <= key and (end == b"\0" or key < end) if end else key == start

    return any(
        covers(delete, put)
        for way in executed_writes(request, "request_txn")
        for kind, put in way
        for other, delete in way
        if (kind, other) == ("request_put", "request_delete_range")
    )


class Comparison:
    def __init__(self, etcd: Server, quorate: Server, cluster: Cluster, generator: Generator) -> None:
        self.etcd, self.quorate, self.cluster, self.generator = etcd, quorate, cluster, generator
        self.counts: Counter[str] = Counter()
        # Each with its request, and the revision whose events are not compared.
        self.watchers: list[tuple[Watcher, Watcher, Json, int]] = []

    def require_equal(self, what: object, of_etcd: object, of_quorate: object) -> None:
        if of_etcd != of_quorate:
            seed, number = self.cluster.context.seed, self.counts["requests"]
            raise Failure(f"--seed {seed}, request {number}: {what}\n   etcd: {of_etcd}\nQuorate: {of_quorate}")

    def call(self, path: str, request: Json) -> Json:
        self.counts["requests"] += 1
        wanted, found = (server.call(self.counts["requests"], path, request) for server in (self.etcd, self.quorate))
        self.counts["errors"] += "error" in wanted
        are_faults = all(answer.get("error", "").endswith(FAULTS_OF_A_BRANCH) for answer in (wanted, found))
        has_several = path == "kv/txn" or ("ignore_value" in request and "lease" in request)
        if has_several and are_faults and wanted != found:
            self.counts["with several faults"] += 1
        else:
            self.require_equal(f"{path} {json.dumps(request)}", wanted, found)
        self.generator.revision = int(wanted.get("header") or self.generator.revision)
        return wanted

    def compare_revision(self, what: str, user: str = "") -> None:
        """Compares the current revision at each node, as a read and as the status show it."""
        for turn in range(len(self.quorate.addresses)):
            for path, request in (("kv/range", {"key": encode(b"a")}), ("maintenance/status", {})):
                wanted, found = (it.call(turn, path, request, user)["header"] for it in (self.etcd, self.quorate))
                self.require_equal(f"the revision of {path} {what}", wanted, found)

    def change_members(self, user: str = "", admin: str = "") -> None:
        """Adds a learner that never starts, or removes it."""
        self.counts["requests"] += 1
        path = "cluster/member/remove" if self.etcd.learner else "cluster/member/add"
        addition = {"peerURLs": [f"http://127.0.0.1:{self.cluster.context.port()}"], "isLearner": True}
        answers = []
        for server in (self.etcd, self.quorate):
            request = {"ID": server.learner} if server.learner else addition
            answer = server.call(self.counts["requests"], path, request, user)
            if "error" not in answer:
                server.learner = answer["member"]["ID"] if "member" in answer else ""
            answers.append(answer)
        fields = ["status", "code", "error", *(["header"] if answers[0].get("header") else [])]
        self.require_equal(f"as {user!r}: {path}", *({name: it.get(name) for name in fields} for it in answers))
        self.counts["changes of members"] += "error" not in answers[0]
        self.compare_revision(f"after {path}", admin)

    def restart_node(self) -> None:
        node = self.generator.random.choice(self.cluster.NODES)
        self.cluster.kill(node)
        self.cluster.restart(node)
        self.cluster.wait_until_ready()
        for address in self.quorate.addresses:
            wait_for("a node", lambda: get_json(f"http://{address}/v3/kv/range", {"key": "AA=="}))  # noqa: B023
        for connection in self.quorate.connections:
            connection.close()
        self.compare_revision("after a restart")

    def watch(self, request: Json) -> None:
        self.counts["requests"] += 1
        wanted = Watcher(self.etcd.addresses[0], request)
        address = self.generator.random.choice(self.quorate.addresses)
        self.quorate.catch_up_for(request, address)
        found = Watcher(address, request)
        self.require_equal(f"watch {request}", wanted.created, found.created)
        self.watchers.append((wanted, found, request, self.generator.compacted))
        if wanted.created.get("canceled"):
            self.close(-1)
        elif len(self.watchers) > MAX_WATCHERS and self.compare_events(0):
            self.close(0)

    def close(self, index: int) -> None:
        for watcher in self.watchers.pop(index)[:2]:
            watcher.connection.close()

    def compare_events(self, index: int) -> bool:
        """Causes an event for a watcher, and compares all up to that one. Returns whether the watcher still runs."""
        wanted, found, request, compacted = self.watchers[index]
        key = request["key"] or encode(b"\0")
        self.call("kv/put", {"key": key})
        if request.get("filters") != ["NODELETE"]:
            self.call("kv/deleterange", {"key": key})
        events = [
            [
                event
                for event in watcher.events_until(self.generator.revision)
                if "kv" not in event or int(event["kv"]["mod_revision"]) != compacted
            ]
            for watcher in (wanted, found)
        ]
        self.require_equal(f"the events of {request}", *events)
        self.counts["events"] += len(events[0])
        if "canceled" in events[0][-1]:
            self.close(index)
            return False
        return True

    def compare_all_events(self) -> None:
        for index in reversed(range(len(self.watchers))):
            self.compare_events(index)

    def step(self) -> None:
        path, request = self.generator.request()
        if path == "watch":
            self.watch(request)
        elif path == "members":
            self.change_members()
        elif path == "kv/compaction":
            # Otherwise it would depend on timing which watchers are canceled.
            self.compare_all_events()
            if "error" not in self.call(path, request):
                self.generator.compacted = request["revision"]
        elif path == "kv/txn" and puts_and_deletes_a_key(request):
            # A missing lease in every branch keeps it from having an effect, if it is accepted.
            for branch in ("success", "failure"):
                request[branch].insert(0, {"request_put": {"key": encode(b"~"), "lease": 404}})
            self.call(path, request)
        else:
            self.call(path, request)


class LoginGenerator(Generator):
    def keys(self, range_probability: float) -> Json:
        keys = super().keys(range_probability)
        first, end = (base64.b64decode(keys.get(name, "")) for name in ("key", "range_end"))
        return keys if end in (b"", b"\0") or end > first else {"key": keys["key"]}

    def operation(self, depth: int) -> Json:
        operation = super().operation(3)
        for name in ("lease", "prev_kv"):
            operation.get("request_put", {}).pop(name, None)
        return operation

    def name(self, names: list[str]) -> str:
        return "" if self.chance(0.02) else self.random.choice(names)

    def permission(self) -> Json:
        first, end = (self.random.choice(KEYS) for _ in range(2))
        end = self.random.choice([b"", b"\0", end if end > first else b"\0", end if end > first else b""])
        return {"key": encode(first), "range_end": encode(end)}

    def of_accounts(self) -> tuple[str, Json]:
        user, role, password = self.name(USERS), self.name(ROLES), self.random.choice(PASSWORDS)
        plain_role = self.name(ROLES[1:])
        given_role = "root" if user == "root" or self.chance(0.03) else plain_role
        kind = {"permType": self.random.choice(["READ", "WRITE", "READWRITE"])}
        choices: list[tuple[float, str, Json]] = [
            (6, "enable", {}),
            (0.7, "disable", {}),
            (8, "user/add", {"name": user, "password": password, "options": {"no_password": user == "without"}}),
            (1, "user/delete", {"name": user}),
            (2, "user/changepw", {"name": self.name(USERS[:-1]), "password": password}),
            (14, "user/grant", {"user": user, "role": given_role}),
            (4, "user/revoke", {"name": user, "role": role}),
            (4, "user/get", {"name": user}),
            (1, "user/list", {}),
            (6, "role/add", {"name": role}),
            (2, "role/delete", {"role": role}),
            (12, "role/grant", {"name": plain_role, "perm": self.permission() | kind}),
            (8, "role/revoke", {"role": plain_role} | self.permission()),
            (4, "role/get", {"role": plain_role}),
            (1, "role/list", {}),
        ]
        _, path, request = self.random.choices(choices, [weight for weight, _, _ in choices])[0]
        return f"auth/{path}", request


class LoginComparison(Comparison):
    def __init__(self, first: Comparison) -> None:
        """Continues on the stores of the first half."""
        self.draws, self.is_enabled = LoginGenerator(first.cluster.context.seed), False
        self.draws.revision, self.draws.compacted = first.generator.revision, first.generator.compacted
        super().__init__(first.etcd, first.quorate, first.cluster, self.draws)
        self.passwords: dict[str, str] = {}
        # The users whose tokens are valid.
        self.valid: set[str] = set()

    def call_as(self, user: str, path: str, request: Json) -> Json:
        self.counts["requests"] += 1
        answers = []
        for server in (self.etcd, self.quorate):
            answer = server.call(self.counts["requests"], path, request, user)
            if "token" in answer:
                server.tokens[request["name"]] = answer.pop("token")
            answers.append(answer)
        wanted, found = answers
        errors = [str(answer.get("error", "")) for answer in answers]
        self.counts["denied"] += errors[0].endswith("permission denied")
        self.counts["allowed to other users than root"] += not errors[0] and user in self.valid - {"root"}
        is_invalid = errors[0].endswith(FAULTS_OF_A_REQUEST) and errors[1].endswith(FAULTS_OF_A_CLIENT)
        if not is_invalid and not all(error.endswith(FAULTS_OF_A_BRANCH) for error in errors):
            self.require_equal(f"as {user!r}: {path} {json.dumps(request)}", wanted, found)
        self.draws.revision = int(wanted.get("header") or self.draws.revision)
        return dict(wanted)

    def log_in(self, name: str, password: str) -> None:
        if "error" not in self.call_as("", "auth/authenticate", {"name": name, "password": password}):
            self.valid.add(name)

    def change_accounts(self, user: str) -> None:
        path, request = self.draws.of_accounts()
        if "error" in self.call_as(user, path, request):
            return
        self.counts["changes of users and roles"] += not path.endswith(("/get", "/list"))
        if path in ("auth/user/add", "auth/user/changepw", "auth/user/delete"):
            self.passwords[request["name"]] = request.get("password", "")
            self.valid.discard(request["name"])
        elif path in ("auth/enable", "auth/disable"):
            self.is_enabled = path == "auth/enable"
            if not self.is_enabled:
                self.valid.clear()
                self.etcd.tokens, self.quorate.tokens = {"forger": "guess.1"}, {"forger": "guess.1"}

    def compare_native_port(self, user: str) -> None:
        key = self.draws.random.choice(KEYS)
        wanted = "error" in self.call_as(user, "kv/range", {"key": encode(key)})
        command = [str(self.cluster.context.binary), "get", "--hex", key.hex(), "--timeout", "60s"]
        environment = {"QUORATE_TOKEN": self.quorate.tokens[user], "QUORATE_ENDPOINTS": self.cluster.native[1]}
        done = subprocess.run(command, capture_output=True, check=False, env=os.environ | environment)
        self.require_equal(f"whether the native port denies {key!r} to {user}", wanted, b"may not" in done.stderr)
        self.counts["at the native port"] += 1

    def step(self) -> None:
        draws = self.draws
        if self.is_enabled and "root" not in self.valid:
            self.log_in("root", self.passwords["root"])
        # etcd 3.4 checks a token even while logins are off.
        user = draws.random.choice(["", *self.etcd.tokens, *sorted(self.valid) * 3]) if self.is_enabled else ""
        admin = "root" if self.is_enabled else ""
        path, request = draws.request()
        if draws.chance(0.12 if self.is_enabled else 0.7):
            self.change_accounts(admin if draws.chance(0.8) else user)
        elif self.is_enabled and draws.chance(0.04):
            name = draws.name(USERS)
            self.log_in(name, self.passwords.get(name, "") if draws.chance(0.8) else draws.random.choice(PASSWORDS))
        elif user in self.valid and draws.chance(0.01):
            self.compare_native_port(user)
        elif path == "watch":
            is_checked = user in self.valid and request.get("range_end") != encode(b"\0")
            self.quorate.catch_up_for(request, self.quorate.addresses[-1], admin)
            self.watch_as(user if is_checked else admin, request)
        elif path == "members":
            self.change_members(admin if draws.chance(0.7) else user, admin)
        elif path == "kv/compaction" or (path == "kv/txn" and puts_and_deletes_a_key(request)):
            pass
        elif path == "kv/txn" and not any(request.values()):
            self.call_as(admin, path, request)
        elif path.startswith("lease/"):
            is_checked = user in self.valid and path in ("lease/grant", "lease/revoke")
            self.call_as(user if is_checked else admin, path, request)
        else:
            self.call_as(user, path, request)

    def watch_as(self, user: str, request: Json) -> None:
        watchers = [Watcher(it.addresses[-1], request, it.headers(user)) for it in (self.etcd, self.quorate)]
        self.require_equal(f"as {user!r}: watch {request}", *(it.created for it in watchers))
        for watcher in watchers:
            watcher.connection.close()


def run(context: Context) -> str:
    program, address = context.etcd_program("etcd"), f"127.0.0.1:{context.port()}"
    url, peer = f"http://{address}", f"http://127.0.0.1:{context.port()}"
    options = [f"--data-dir={context.directory}/data/etcd", "--unsafe-no-fsync"]
    options += etcd_identity("default", {"default": peer}) + etcd_listeners(url, peer)
    context.start("etcd", [program, *options, "--bcrypt-cost=4"])
    # Nodes with names announce them when they start.
    cluster = Cluster(context, etcd='password_cost = 4\n[member]\nname = "member-{id}"\n')
    wait_for("etcd", lambda: get_json(f"{url}/health")["health"] == "true")
    reference = tuple(int(part) for part in get_json(f"{url}/version")["etcdserver"].split(".")[:2])
    quorate = Quorate(reference, *cluster.etcd.values())
    comparison = Comparison(Etcd(address), quorate, cluster, Generator(context.seed))
    try:
        comparison.compare_revision("in a new store")
        while comparison.counts["requests"] < context.requests:
            comparison.step()
        comparison.compare_all_events()
        while comparison.watchers:
            comparison.close(0)
        comparison.restart_node()
        counts = comparison.counts
        comparison = LoginComparison(comparison)
        while comparison.counts["requests"] < context.requests // 2:
            comparison.step()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"--seed {context.seed}, request {comparison.counts['requests']}: {error!r}") from error
    plain, logins = (", ".join(f"{count} {name}" for name, count in it.items()) for it in (counts, comparison.counts))
    version = execute([program, "--version"]).splitlines()[0]
    return f"no difference to {version}; --seed {context.seed}: {plain}; with users: {logins}"
