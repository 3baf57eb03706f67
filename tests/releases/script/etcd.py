"""Makes a release store data through its etcd ports, and records the answers of its JSON gateway after a restart."""

import base64
from pathlib import Path
from typing import Any

from cluster import Program, expect
from fixtures import take_snapshots
from recording import TIMEOUT, Recording, record

Json = dict[str, Any]

SHARDS = 2
MAIN, EVENTS = 22301, 22401
# The names select different shards. `{host}` is the address of the recording.
CONFIG = f"""\
[limits]
session_ttl_ms = 86400000
[etcd]
address = "{{host}}:{MAIN}"
name = "main"
ports = [{{ name = "events-2", address = "{{host}}:{EVENTS}" }}]
"""
HOUR_S = 3600
# The leases of the data before and after the snapshot.
LEASES = {"snapshot": 7001, "log": -7002}


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def put(key: str, value: str, **more: object) -> Json:
    return {"key": encode(key), "value": encode(value), **more}


def prefix(start: str, **more: object) -> Json:
    return {"key": encode(start), "range_end": encode(start[:-1] + chr(ord(start[-1]) + 1)), **more}


def everything(**more: object) -> Json:
    return {"key": encode("\0"), "range_end": encode("\0"), **more}


def revision(answer: Json) -> int:
    return int(answer["header"]["revision"])


def write(r: Recording, port: int, tag: str) -> None:
    """Writes one of each kind of change, and compacts the history in the middle of the first ones."""
    lease, revoked = LEASES[tag], LEASES[tag] * 10
    for number in (lease, revoked):
        r.post(port, "lease/grant", {"ID": number, "TTL": 10 * HOUR_S})
    for value in ("one", "two", "three"):
        answer = r.post(port, "kv/put", put(f"{tag}/changed", value))
    if tag == "snapshot":
        r.post(port, "kv/compaction", {"revision": revision(answer) - 1})
    for request in [
        put(f"{tag}/empty", ""),
        put(f"{tag}/größer\0", f"{port}\n"),
        put(f"{tag}/leased", "value", lease=lease),
        put(f"{tag}/revoked", "value", lease=revoked),
        put(f"{tag}/again", "first"),
    ]:
        r.post(port, "kv/put", request)
    r.post(port, "kv/txn", {"success": [{"request_put": put(f"{tag}/gone/{n}", str(n))} for n in (2, 1)]})
    r.post(port, "kv/deleterange", prefix(f"{tag}/gone/"))
    r.post(port, "kv/deleterange", {"key": encode(f"{tag}/again")})
    r.post(port, "kv/put", put(f"{tag}/again", "second"))
    r.post(port, "lease/revoke", {"ID": revoked})
    r.post(port, "lock/lock", {"name": encode(f"{tag}/lock"), "lease": lease})
    r.post(port, "election/campaign", {"name": encode(f"{tag}/election"), "lease": lease, "value": encode("me")})


def read_history(r: Recording, port: int) -> None:
    """Reads each revision, and all events. `write` has compacted those before its second put."""
    now = r.post(port, "kv/range", everything(), wait=True)
    oldest = next(int(kv["mod_revision"]) for kv in now["kvs"] if kv["key"] == encode("snapshot/changed")) - 1
    r.post(port, "kv/range", everything(revision=oldest - 1), code=400)
    r.post(port, "kv/range", everything(revision=revision(now) + 1), code=400)
    # The revisions between the two parts of the data only fill the log.
    for tag in LEASES:
        created = min(int(kv["create_revision"]) for kv in now["kvs"] if kv["key"] == encode(f"{tag}/changed"))
        elected = r.post(port, "election/leader", {"name": encode(f"{tag}/election")})["kv"]
        first = max(created, oldest)
        for past in range(first, int(elected["mod_revision"]) + 1):
            r.post(port, "kv/range", prefix(f"{tag}/", revision=past))
        watch = prefix(f"{tag}/", start_revision=first, prev_kv=True)
        # The confirmation, and the events of `write`.
        events = r.stream(port, "watch", {"create_request": watch}, lines=1 + 17 - (first - created))
        expect(events[-1]["kv"], elected, "the last event")
    canceled = r.stream(port, "watch", {"create_request": everything(start_revision=oldest - 1)}, lines=2)
    expect(canceled[1]["result"]["compact_revision"], str(oldest), "the revision of the compaction")
    r.post(port, "maintenance/hashkv", {})


def use_keys(r: Recording) -> None:
    for request in [put("k/a", "3"), put("k/b", "2"), put("k/c", "1"), put("k/a", "4", prev_kv=True)]:
        last = revision(r.post(MAIN, "kv/put", request))
    options: list[Json] = [
        {"limit": 2},
        {"keys_only": True, "serializable": True},
        {"count_only": True},
        {"sort_target": "VALUE", "sort_order": "ASCEND"},
        {"sort_target": "MOD", "sort_order": "DESCEND", "limit": 1},
        {"min_mod_revision": last - 1},
        {"max_create_revision": last - 2},
    ]
    for more in options:
        r.post(MAIN, "kv/range", prefix("k/", **more))
    r.post(EVENTS, "kv/range", prefix("k/"))
    r.post(MAIN, "kv/put", put("k/b", "", ignore_value=True, lease=LEASES["log"]))
    r.post(MAIN, "kv/put", put("k/b", "5", ignore_lease=True, prev_kv=True))
    comparisons: list[Json] = [
        {"target": "VERSION", "result": "EQUAL", "version": 2},
        {"target": "CREATE", "result": "EQUAL", "create_revision": 0},
        {"target": "MOD", "result": "GREATER", "mod_revision": last - 1},
        {"target": "VALUE", "result": "LESS", "value": encode("4")},
        {"target": "LEASE", "result": "NOT_EQUAL", "lease": 0},
    ]
    for comparison in comparisons:
        success = [{"request_txn": {"success": [{"request_put": put("k/d", comparison["target"], prev_kv=True)}]}}]
        failure = [{"request_range": {"key": encode("k/d")}}, {"request_delete_range": {"key": encode("k/d")}}]
        compare = [{"key": encode("k/a"), **comparison}]
        r.post(MAIN, "kv/txn", {"compare": compare, "success": success, "failure": failure})
    r.post(MAIN, "kv/deleterange", prefix("k/", prev_kv=True))
    deletions = prefix("k/", start_revision=last, filters=["NOPUT"], watch_id=9)
    r.stream(MAIN, "watch", {"create_request": deletions}, lines=6)


def use_leases(r: Recording) -> None:
    # The time that a lease has left depends on the clock, and the order of a list is not promised.
    for tag, lease in LEASES.items():
        r.post(MAIN, "lease/timetolive", {"ID": lease, "keys": True}, "values", without="TTL")
        r.stream(MAIN, "lease/keepalive", {"ID": lease}, lines=1)
        election = {"name": encode(f"{tag}/election")}
        leader = r.post(MAIN, "election/campaign", election | {"lease": lease, "value": encode("me")})["leader"]
        r.post(MAIN, "election/proclaim", {"leader": leader, "value": encode("still me")})
        r.stream(MAIN, "election/observe", election, lines=1)
        r.post(MAIN, "election/resign", {"leader": leader})
        lock = r.post(MAIN, "lock/lock", {"name": encode(f"{tag}/lock"), "lease": lease})
        r.post(MAIN, "lock/unlock", {"key": lock["key"]})
    r.post(MAIN, "lease/leases", {}, "types")
    r.post(MAIN, "lease/revoke", {"ID": LEASES["snapshot"]})
    r.post(MAIN, "lease/timetolive", {"ID": LEASES["snapshot"]})
    r.post(MAIN, "lease/grant", {"TTL": HOUR_S}, "types")


def use_cluster(r: Recording) -> None:
    for path in ("cluster/member/list", "maintenance/status", "maintenance/defragment", "auth/status"):
        r.post(MAIN, path, {}, "types")
    r.post(MAIN, "maintenance/alarm", {"action": "GET"}, "types")
    r.post(MAIN, "maintenance/transfer-leadership", {"targetID": 1}, "types")
    r.stream(MAIN, "maintenance/snapshot", {}, lines=1, compare="types")
    for version in ("v3beta", "v3alpha"):
        r.post(MAIN, f"/{version}/kv/range", {"key": encode("log/changed")})
    for path in ("/version", "/health"):
        r.get(path, "types", port=MAIN)
    for path in ("/livez", "/readyz"):
        r.get(path, "nothing", port=MAIN)


def errors(r: Recording) -> None:
    """Clients of etcd tell errors apart by their messages, so these are held, too."""
    refused: list[tuple[str, Json, int]] = [
        ("kv/put", put("", "value"), 400),
        ("kv/put", put("k", "value", lease=1), 404),
        ("kv/put", put("k", "", ignore_value=True), 400),
        ("kv/txn", {"success": [{"request_put": put("k", "value")}] * 2}, 400),
        ("kv/txn", {"success": [{"request_range": {"key": "aw=="}}] * 129}, 400),
        ("kv/compaction", {"revision": 1}, 400),
        ("lease/grant", {"ID": LEASES["log"], "TTL": HOUR_S}, 400),
        ("lease/revoke", {"ID": 1}, 404),
        ("election/leader", {"name": encode("none")}, 500),
    ]
    for path, request, code in refused:
        r.post(MAIN, path, request, code=code)


def record_ports(program: Program, directory: Path) -> None:
    with record(program, directory / "etcd", 6, groups=[1], shards=SHARDS, extra=CONFIG) as r:
        r.start()
        for port in (MAIN, EVENTS):
            r.post(port, "kv/range", everything(), wait=True)
            write(r, port, "snapshot")
        take_snapshots(r, SHARDS)
        for port in (MAIN, EVENTS):
            write(r, port, "log")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start()
        for port in (MAIN, EVENTS):
            read_history(r, port)
        r.shell(f"quorate range --prefix {{events-2}} --json {TIMEOUT}")
        for part in (use_keys, use_leases, use_cluster, errors):
            part(r)
        r.get("/metrics", "metrics", only="quorate_etcd_")
        # What the program has made of the old files must survive the next crash, too.
        r.kill()
        r.start()
        r.post(MAIN, "kv/range", everything(), wait=True)
        read_history(r, EVENTS)
