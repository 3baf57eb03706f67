"""Makes a release store passwords, roles, members and open transactions, and records what it has after a restart."""

import itertools
import json
import shlex
from pathlib import Path
from typing import Any

from cluster import Program, expect, wait_for
from etcd import HOUR_S, Json, encode, prefix, put
from fixtures import shard_of
from recording import TIMEOUT, Login, Recording, list_all, record

SHARDS = 4
PORT = 22301
# `{host}` is the address of the recording.
CONFIG = f"""\
[limits]
session_ttl_ms = 86400000
[chaos]
enabled = true
[member]
name = "member-{{id}}"
client_urls = ["http://{{host}}:{PORT // 10}{{id}}"]
[etcd]
address = "{{host}}:{PORT // 10}{{id}}"
name = "main"
password_cost = 4
"""
ROOT = Login("root", "toor")
APP = Login("ops@example.org", "pä:ß word")
NATIVE = Login("native", "set by the command")
# The first password of `APP`, and a user that was removed.
REPLACED, REMOVED = Login(APP.name, "first"), Login("removed", "secret")
LEASE = 7001


def as_login(login: Login | None, words: str, token: str = "") -> str:
    """Returns the line of the shell that runs a command as this user, with this token, or as a stranger."""
    variables = login.variables if login else {"QUORATE_TOKEN": token} if token else {}
    assignments = "".join(f"{name}={shlex.quote(value)} " for name, value in variables.items())
    return f"env -u QUORATE_USER -u QUORATE_PASSWORD {assignments}quorate {words} {TIMEOUT}"


def ask(r: Recording, path: str, request: Json, login: Login = ROOT) -> Any:
    """Records an answer without its header. In a release, changes of users and members may advance the revision."""
    return r.post(PORT, path, request, "values", without="header", login=login)


def add_accounts(r: Recording) -> None:
    """Adds users and roles through etcd's API, and turns logins on."""
    steps: list[tuple[str, Json]] = [("user/add", login._asdict()) for login in (ROOT, REPLACED, REMOVED)]
    steps += [("user/add", {"name": "certified", "options": {"no_password": True}})]
    steps += [("role/add", {"name": name}) for name in ("root", "app", "reader")]
    for role, kind, keys in [
        ("app", "READWRITE", prefix("app/")),
        ("app", "WRITE", {"key": encode("inbox")}),
        ("reader", "READ", {"key": encode("shared/a"), "range_end": encode("shared/m")}),
        ("reader", "READ", {"key": encode("z"), "range_end": encode("\0")}),
    ]:
        steps.append(("role/grant", {"name": role, "perm": {"permType": kind, **keys}}))
    for user, role in [("root", "root"), (APP.name, "app"), (REMOVED.name, "root"), ("certified", "reader")]:
        steps.append(("user/grant", {"user": user, "role": role}))
    for path, request in [*steps, ("enable", {})]:
        r.post(PORT, f"auth/{path}", request, "nothing")


def change_accounts(r: Recording) -> None:
    """Changes what `add_accounts` has added, with a put after each change, whose revision must stay the same."""
    steps: list[tuple[str, Json]] = [
        ("user/changepw", APP._asdict()),
        ("user/delete", {"name": REMOVED.name}),
        ("user/grant", {"user": APP.name, "role": "reader"}),
    ]
    for path, request in steps:
        r.post(PORT, f"auth/{path}", request, "nothing", login=ROOT)
        r.post(PORT, "kv/put", put(f"app/{path}", "after"), login=ROOT)


def write_keys(r: Recording) -> None:
    r.post(PORT, "lease/grant", {"ID": LEASE, "TTL": 10 * HOUR_S})
    for request in [put("app/leased", "value", lease=LEASE), put("shared/b", "both"), put("secret", "of root")]:
        r.post(PORT, "kv/put", request)


def read_accounts(r: Recording) -> None:
    """Records the users and roles, and what the etcd port and the main port allow to each user."""
    r.post(PORT, "kv/range", {"key": encode("secret")}, "nothing", wait=True, login=ROOT)
    for name in ask(r, "auth/user/list", {})["users"]:
        ask(r, "auth/user/get", {"name": name})
    for name in ask(r, "auth/role/list", {})["roles"]:
        ask(r, "auth/role/get", {"role": name})
    for words in ("user list", "role list", "user logins"):
        r.shell(as_login(ROOT, f"{words} --json"))
    for keys in (prefix("app/"), {"key": encode("shared/b")}, {"key": encode("zebra")}):
        ask(r, "kv/range", keys, APP)
    for key in ("app/new", "inbox"):
        ask(r, "kv/put", put(key, "value"), APP)
    refused: list[tuple[str, Json]] = [
        ("kv/range", {"key": encode("secret")}),
        ("kv/range", {"key": encode("inbox")}),
        ("kv/range", prefix("shared/")),
        ("kv/put", put("shared/b", "other")),
        ("auth/user/list", {}),
    ]
    for path, request in refused:
        r.post(PORT, path, request, code=403, login=APP)
    r.post(PORT, "kv/range", {"key": encode("shared/b")}, code=400)
    for login in (REPLACED, REMOVED):
        r.post(PORT, "auth/authenticate", login._asdict(), code=400)
    for stranger in (REPLACED, REMOVED, None):
        r.shell(as_login(stranger, "range"), code=1)
    r.post(PORT, "lease/timetolive", {"ID": LEASE}, "types", login=APP)


def read_native_accounts(r: Recording, token: str) -> None:
    r.shell(as_login(APP, "get {main}app/new"))
    r.shell(as_login(APP, "get {main}secret"), code=1)
    r.shell(as_login(NATIVE, "put native/a value"))
    r.shell(as_login(NATIVE, "put other value"), code=1)
    r.shell(as_login(None, "get native/a", token))
    r.shell(as_login(None, "put native/a other", token), code=1)
    r.get("/status", "nothing", login=NATIVE)
    r.get("/status", "nothing", token=token)
    r.get("/status", "nothing", code=401, login=REPLACED)
    r.get("/status", "nothing", code=401)


def key_in(shard: int, name: str) -> str:
    return next(key for key in (f"{name}-{n}" for n in itertools.count()) if shard_of(key, SHARDS) == shard)


def replica(r: Recording, node: int, shard: int) -> Json:
    """Returns the status of a replica, or nothing. It does not wait for the other node, which may be down."""
    address = r.cluster.addresses[node - 1]
    done = r.cluster.attempt(r.program, "status", "--json", "--timeout", "500ms", "--endpoints", address)
    nodes = json.loads(done.stdout).get("nodes", [])
    replicas = [found for each in nodes for found in (each.get("status") or {}).get("shards", [])]
    return next((found for found in replicas if found["shard"] == shard), {})


def take_snapshot(r: Recording, node: int, shard: int) -> None:
    last, key = wait_for("a replica", lambda: replica(r, node, shard))["last"], key_in(shard, "filler")
    while replica(r, node, shard).get("snapshot", 0) < last:
        # A failed write fills only the log. A growing history would delay the snapshot until all shards take one.
        r.quorate(f"cas {key} 1 {'x' * 16384}", code=1)


def leave_transactions_open(r: Recording) -> list[str]:
    """Kills the nodes while two transactions are committed in their homes on n1, but only prepared on n2.

    One is in the snapshots of its two shards, and the other in their logs. Returns their keys.
    """
    groups = {row["shard"]: row["group"] for row in r.quorate("shard list")["shards"]}
    homes, participants = ([shard for shard in groups if groups[shard] == group] for group in (1, 2))
    pairs = [(key_in(home, "home"), key_in(other, "part")) for home, other in zip(homes, participants, strict=True)]
    batches = [f"printf 'incr {home}\\nincr {part}\\n' | quorate batch {TIMEOUT}" for home, part in pairs]
    for batch in batches:
        r.shell(batch)
    # A client has its reply before the participant has written the last step.
    r.quorate("chaos disk-delay 500ms --node 2")
    r.shell(f"{batches[0]} & {batches[1]} && wait $!")
    r.cluster.kill(2)
    for node, shards, state in ((1, homes, "open"), (2, participants, "reserving")):
        if node == 2:
            r.cluster.start(r.program, 2)
        take_snapshot(r, node, shards[0])
        found = [replica(r, node, shard) for shard in shards]
        expect([each.get("transactions", {}).get(state) for each in found], [1, 1], f"{state} transactions in {found}")
        expect(found[1]["snapshot"], 0, "the snapshot of the second shard")
        r.cluster.kill(node)
    return [key for pair in pairs for key in pair]


def record_logins(program: Program, directory: Path) -> None:
    with record(program, directory / "logins", 11, groups=[1, 2], shards=SHARDS, extra=CONFIG) as r:
        r.start()
        r.post(PORT, "kv/range", {"key": encode("secret")}, wait=True)
        write_keys(r)
        add_accounts(r)
        r.use_login(ROOT)
        change_accounts(r)
        r.shell(f"echo '{NATIVE.password}' | quorate user add {NATIVE.name} --password {TIMEOUT}")
        for words in ("role add native", "role grant native readwrite native/ --prefix", "user grant native native"):
            r.quorate(words)
        token = r.quorate("user add with-token --read native/")["token"]
        r.quorate("backup keys.backup")
        expect(r.shell("head -n 1 keys.backup"), "quorate backup 4\n", "the format of the backup")
        record_backup(r, directory, token)
        keys = leave_transactions_open(r)

        r.begin_with(r.cluster.directory, "data")
        r.start()
        for key in keys:
            expect(r.quorate(f"get {key}")["value"], "2", "a key of a committed transaction")
        r.shell(f"printf 'incr %s\\n' {' '.join(keys)} | quorate batch {TIMEOUT}")
        read_accounts(r)
        read_native_accounts(r, token)
        ask(r, "cluster/member/list", {})
        # What the program has made of the old files must survive the next crash, too.
        r.kill()
        r.start()
        r.shell(list_all())
        r.post(PORT + 1, "kv/range", prefix("app/"), wait=True, login=APP)
        r.post(PORT + 1, "kv/range", prefix("app/"), code=400)


def record_backup(source: Recording, directory: Path, token: str) -> None:
    with record(source.program, directory / "backup-4", 12, groups=[1], shards=SHARDS, extra=CONFIG) as r:
        r.begin_with(source.cluster.directory, "keys.backup")
        r.start()
        r.quorate("restore keys.backup", "types")
        read_accounts(r)
        read_native_accounts(r, token)
