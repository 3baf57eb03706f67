"""Records the replies of the routes below /v1. The ETags and the event IDs are from before a restart."""

import json
from pathlib import Path
from typing import Any

from cluster import Program, expect
from fixtures import take_snapshots
from recording import TIMEOUT, Compare, Login, Recording, list_all, record

# The cluster's own writes also take revisions, so those of new writes may differ between runs.
REVISIONS = ("etag", "created", "modified")


def reads(r: Recording, etag: str) -> None:
    for path in ("/{c}/color", "?key={c}/color", "/%7Bc%7D/db/host", "/leased"):
        r.http(f"GET /v1/kv{path}")
    r.http("GET /v1/kv/ttl", compare="types")
    r.http("GET /v1/kv/{c}/color", f"If-None-Match: {etag}", code=304)
    for query in ("", "&separator=/", "&keys_only=true", "&limit=1", "&after={c}/color", "&count=true"):
        r.http(f"GET /v1/kv?prefix={{c}}/{query}")
    for prefix in ("ttl", "leased", "%00"):
        r.http(f"GET /v1/kv?prefix={prefix}")
    for path in ("/{c}/deleted", "?key={c}/color"):
        r.http(f"GET /v1/history{path}")
    following = r.http("GET /v1/history/{c}/deleted?limit=1")[1]["next"]
    r.http(f"GET /v1/history/{{c}}/deleted?upto={following}")


def watches(r: Recording, first_id: str) -> None:
    for query, headers, events in [
        ("key={c}/color", [], 1),
        ("prefix={c}/&initial=true", [], 4),
        (f"prefix={{c}}/&from={first_id}", [], 4),
        ("prefix={c}/", [f"Last-Event-ID: {first_id}"], 4),
    ]:
        r.http(f"GET /v1/watch?{query}", *headers, events=events, without=("id", "cursor"))
        r.http(f"GET /v1/watch?{query}", *headers, events=events, compare="types")
    r.http("GET /v1/watch?from=1:999999,2:999999", code=410)


def writes(r: Recording, etag: str) -> None:
    for code in (200, 412):
        r.http("PUT /v1/kv/{c}/color", f"If-Match: {etag}", body="blue", code=code, without=REVISIONS)
        r.http("PUT /v1/kv?key=a/../b", "If-None-Match: *", body="größer", code=code, without=REVISIONS)
    r.http("PUT /v1/kv/new?ttl=5h", body="one", compare="types")
    r.http("PUT /v1/kv/new?keep_lifetime=true", body="two", without=REVISIONS)
    r.http("GET /v1/kv?prefix=new", without=REVISIONS)
    r.http("PUT /v1/kv/new", "Quorate-Fence: nightly//1:20:21", code=409)
    r.http("DELETE /v1/kv/{c}/color", f"If-Match: {etag}", code=412)
    for path in ("/new", "?key=new", "?prefix={c}/db/"):
        r.http(f"DELETE /v1/kv{path}")


def transactions(r: Recording) -> None:
    def commit(txn: dict[str, Any], code: int = 200, compare: Compare = "values") -> None:
        header = "Content-Type: application/json"
        r.http("POST /v1/txn", header, body=json.dumps(txn), code=code, compare=compare, without=REVISIONS)

    every = {"start": "{t}", "end": "{t}z"}
    for operation in [
        {"put": {"key": "{t}a", "value": {"hex": "ff00"}, "lifetime": {"ttl_ms": 36_000_000}}},
        {"get": {"key": "{t}a"}},
        {"set_value": {"key": "{t}a", "value": "one"}},
        {"append": {"key": "{t}a", "value": "+two"}},
        {"set_lifetime": {"key": "{t}a", "lifetime": "forever"}},
        {"incr": {"key": "{t}b", "by": -7}},
        {"range": every},
        {"range": every | {"max_keys": 1, "max_bytes": 1000, "keys_only": True}},
        {"delete": {"key": "{t}a"}},
        {"delete_range": every},
        {"get": {"key": "{t}a"}},
    ]:
        commit({"then": [operation]})
    conditions = [
        {"key": "{c}/color", "target": {"value": "blue"}},
        {"key": "{c}/color", "target": {"created": 0}, "result": "not_equal"},
        {"key": "{c}/color", "target": {"modified": 0}, "result": "greater"},
        {"key": "{c}/", "range_end": "{c}0", "target": {"version": 9}, "result": "less"},
        {"key": "a", "target": {"version": 0}, "result": "equal"},
    ]
    in_both_shards = {"compare": conditions, "then": [{"put": {"key": key, "value": "v"}} for key in "ab"]}
    commit(in_both_shards)
    commit(in_both_shards, code=412)
    commit(in_both_shards | {"else": [{"get": {"key": "a"}}]})
    commit({"then": [{"get": {"key": "a"}}]}, compare="types")


def idempotent_writes(r: Recording, name: str) -> None:
    """Writes to both shards. The cluster remembers the replies, so a repetition changes nothing."""
    for key in "ab":
        r.http(f"PUT /v1/kv/{{{key}}}{name}", f"Idempotency-Key: {name}-{key}", body="once", wait=True)
    increments = {"then": [{"incr": {"key": f"{{{key}}}count", "by": 1}} for key in "ab"]}
    headers = "Content-Type: application/json", f'Idempotency-Key: "{name}"'
    r.http("POST /v1/txn", *headers, body=json.dumps(increments), wait=True)


def locks_and_leases(r: Recording, held: dict[str, Any], lease: str) -> None:
    """`held` and `lease` are from before the restart. The IDs of new leases are random."""
    r.http("GET /v1/locks/cron")
    r.http("POST /v1/locks/cron", code=423)
    r.http("POST /v1/locks/cron?wait=100ms", code=423)
    for code in (200, 409):
        r.http("PUT /v1/kv/report", f"Quorate-Fence: {held['fence']}", body="done", code=code, without=REVISIONS)
        r.http(f"PUT /v1/kv/worker?lease={lease}", body="here", code=code, without=REVISIONS)
        for method in ("PUT", "DELETE"):
            for each in (held["lease"], lease):
                r.http(f"{method} /v1/leases/{each}", code=code)
    r.http("GET /v1/locks/cron", code=404)
    r.http("GET /v1/kv/worker", code=404)
    r.http("POST /v1/locks/cron?ttl=1h&wait=1m", body="host-b", compare="types")
    r.http("GET /v1/locks/cron", without=("lease", "token"))
    r.http("POST /v1/locks/default", without=("lease", "token", "fence", "valid_ms"))
    r.http("POST /v1/leases?key=default", without=("lease",))
    r.http("POST /v1/leases?key=long&ttl=1h", compare="types")
    r.http("POST /v1/leases", code=400)


def errors(r: Recording) -> None:
    r.http("GET /v1/kv/nothing", code=404)
    r.http("GET /v1/kv/nothing", code=404, compare="types")
    r.http("GET /v1/kv?limit=none", code=400)
    r.http("GET /v1/txn", code=405)
    r.http("POST /v1/txn", code=415)
    root = Login("root", "toor")
    r.shell(f"echo {root.password} | quorate user add {root.name} --admin --password {TIMEOUT}", "nothing")
    r.quorate("user logins on")
    r.http("GET /v1/kv/leased", code=401)
    r.http("GET /v1/kv/leased", f"Authorization: Basic {root.basic}", wait=True)


def record_routes(program: Program, directory: Path) -> None:
    # `extra` continues the table [http].
    with record(program, directory / "http", 23, groups=[1], shards=2, extra='api = "write"\n') as r:
        r.start()
        first_id = r.http("GET /v1/watch?prefix={c}/", events=1)[1]["id"]
        lease = r.shell(f"quorate lease grant 15h --for leased {TIMEOUT}").strip()
        for words in [
            "put {c}/color red",
            "put {c}/db/host größer --ttl 20h",
            "put {c}/deleted value",
            "del {c}/deleted",
            "put {c}/db/host größer",
            "put ttl 1 --ttl 10h",
            f"put leased value --lease {lease}",
            "put --hex 00ff ff00",
        ]:
            r.quorate(words)
        etag = r.http("GET /v1/kv/{c}/color")[0]["etag"]
        held = r.http("POST /v1/locks/cron?ttl=15h", body="host-a")[1]
        granted = r.http("POST /v1/leases?ttl=15h&key=worker")[1]["lease"]
        idempotent_writes(r, "in-snapshot")
        take_snapshots(r, 2)
        idempotent_writes(r, "in-log")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start()
        # These come first, because the cluster forgets the replies after 75 s.
        for name in ("in-snapshot", "in-log"):
            idempotent_writes(r, name)
        r.http("PUT /v1/kv/{a}in-log", "Idempotency-Key: in-log-a", body="other", code=422)
        described = r.http("GET /v1/openapi.json", compare="nothing", wait=True)[1]["paths"]
        reads(r, etag)
        watches(r, first_id)
        writes(r, etag)
        transactions(r)
        r.shell(list_all())
        locks_and_leases(r, held, granted)
        errors(r)
        routes = [
            f"{method.upper()} {path}" for path in described for method in described[path].keys() - {"parameters"}
        ]
        missing = [route for route in routes if route.partition("{")[0] not in str(r.steps)]
        expect(missing, [], f"the routes that {__file__} lacks")
