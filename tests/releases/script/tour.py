"""Records the JSON fields, exit codes, HTTP routes and metrics of a release, and its answers to the wire examples."""

import json
import re
import shlex
import time
from pathlib import Path

from cluster import Failure, Program
from fixtures import shard_of
from recording import TIMEOUT, Recording, list_all, record, write_json

SHARDS = 2
CONFIG = "[mapreduce]\nenabled = true\nslots = 1\nworker_timeout_ms = 600000\n[chaos]\nenabled = true\n"
# These have the option --json, but print only errors with it.
WITHOUT_JSON = {"mr worker"}


def keys(r: Recording) -> None:
    for words in [
        "put {t}a one",
        "put {t}ttl 1 --ttl 1h",
        "append {t}a two",
        "cas {t}a 2 three",
        "put {t}b one",
        "del {t}b",
        "del {t}b",
        "put --hex 00ff ff00",
    ]:
        r.quorate(words)
    for words in ["get {t}a", "get {t}ttl", "get --hex 00ff", "incr {t}n 5", "range", "range --keys-only"]:
        r.quorate(words, "types")
    r.quorate("watch {t}a --initial --count 0", "types", wait=True)
    for words in ["get {t}a", "put {t}c one", "incr {t}n", "del {t}c", "range", "range --keys-only"]:
        r.shell(f"quorate {words} {TIMEOUT}")
    lines = "printf 'put {t}b 1\\nget {t}b\\nincr {t}b\\ndel {t}b\\nget {t}b\\n'"
    r.shell(f"{lines} | quorate batch --json {TIMEOUT}", "types")
    r.shell(f"{lines} | quorate batch --no-atomic --json {TIMEOUT}", "types")
    exported = '{"key":"{t}c","value":{"hex":"ff"},"version":3,"created":4,"modified":9,"lifetime":{"ttl_ms":60000}}'
    operation = '{"put":{"key":"{t}d","value":"v"}}'
    r.shell(f"printf '%s\\n' '{exported}' '{operation}' | quorate batch {TIMEOUT}")
    r.quorate("backup keys.backup", "types")
    r.shell("quorate check - --json < keys.backup", "types")
    r.quorate("restore keys.backup", "types", code=1)
    r.quorate("import --cancel", "types")
    r.quorate("settle 1:999999/1", code=4)


def leases_and_locks(r: Recording) -> None:
    r.quorate("lease grant 1h --for {t}", "types")
    r.shell(f"quorate lease grant 1h --for {{t}} {TIMEOUT} > lease")
    r.quorate("put {t}leased v --lease $(cat lease)")
    r.quorate("get {t}leased", "types")
    r.quorate("lease renew $(cat lease)", "types")
    r.quorate("lease show $(cat lease)", "types")
    r.quorate("lease list", "types")
    r.quorate("lease revoke $(cat lease)")
    r.quorate("lock t --status")
    lock = "lock t --ttl 1h --"
    r.quorate(f"{lock} quorate lock t --status --json {TIMEOUT}", "types")
    r.quorate(f"{lock} sh -c 'quorate put {{t}}fenced v --fence \"$QUORATE_FENCE\" --json {TIMEOUT}'")
    r.quorate(f"{lock} sh -c 'test $QUORATE_FENCING_TOKEN -gt 0 && exit 42'", code=42)
    r.quorate(f"{lock} sh -c 'kill -INT $$'", code=130)
    r.shell(f"env -u QUORATE_ENDPOINTS quorate get {{t}}a --endpoints {r.cluster.addresses[0]} {TIMEOUT}")
    r.shell(f"env -u QUORATE_ENDPOINTS quorate get {{t}}a --config cluster.toml {TIMEOUT}")


def revisions(r: Recording) -> None:
    for words in ["put {r}a one", "expire {r}a 1h", "put {r}a two --keep-lifetime", "put {r}b two"]:
        r.quorate(words)
    for words in ["range --prefix {r} --count", "del --prefix {r}", "lease grant 1h --id 1:7000"]:
        r.quorate(words)
    r.quorate("put {r}w one")
    r.quorate("put {r}w two")
    r.quorate("del {r}w")
    r.quorate(f"watch {{r}}w --from {shard_of('r', SHARDS)}:1 --previous --count 3", "types")
    r.quorate("compact 1 --shard 1", "types")


def repairs(r: Recording) -> None:
    for words in ["put {u}a one", "put {u}a two", "put {u}b one"]:
        r.quorate(words)
    r.quorate("backup repairs.backup", "types")
    for words in ["history {u}a", "undo {u}a --dry-run", "undo {u}a --yes", "du --prefix {u}"]:
        r.quorate(words, "types")
    r.quorate("del --prefix {u}")
    for words in ["get {u}a", "range --prefix {u}"]:
        r.shell(f"quorate {words} --backup repairs.backup --json", "types")
    r.quorate("restore repairs.backup --prefix {u} --yes", "types")
    r.shell(f"quorate range --prefix {{u}} {TIMEOUT}")
    r.quorate("del --prefix {u}")


def etcdctl_forms(r: Recording) -> None:
    r.shell(f"quorate --endpoints {r.cluster.addresses[0]} put {{e}}a one {TIMEOUT}")
    r.shell(f"quorate get {{e}} --prefix {TIMEOUT}")
    r.quorate("watch {e} --prefix --initial --count 0", "types", wait=True)
    r.quorate("del {e} --prefix")


def folders_and_conditions(r: Recording) -> None:
    for words in ["put {f}/a one", "put {f}/b/c two", "put {f}/a three --value one"]:
        r.quorate(words)
    r.quorate("del {f}/a --modified 999999", "types", code=1)
    r.quorate("ls {f}/", "types")
    r.shell(f"quorate ls {{f}}/ {TIMEOUT}")
    r.quorate("del --prefix {f}/")


def actors(r: Recording) -> None:
    """A singleton is listed while its lock is held."""
    r.quorate(f"lock s/{{s}}/singleton --ttl 1h --owner ann -- quorate actor list s --json {TIMEOUT}")


def machines(r: Recording) -> None:
    """`machine.py` records what these commands say about real machines."""
    r.quorate("machine list")
    r.quorate("machine show m", "types", code=1)
    r.quorate("machine drop-unknown m", "types", code=1)
    r.quorate("put m/{m}/head 0")
    r.quorate("machine delete m")


def jobs(r: Recording) -> None:
    r.shell("echo 'to be or not to be' > words.txt")
    r.shell("quorate mr generate text --size 1K --to text.txt --json", "types")
    r.shell("quorate mr cat words.txt")
    r.shell("quorate mr run wc -i - -o - --reducers 1 < words.txt")
    for number, application in enumerate(["wc", "indexer", "grep not", "sort"]):
        r.shell(f"quorate mr run {application} -i words.txt -o local-{number} --json", "types")
        r.shell(f'sed "s|$PWD/||; s|$(pwd -P)/||" local-{number}/part* | sort')
    names = 'cat > /dev/null; env | grep -E "^(map|mapred|mapreduce)_" | sed "s/=.*/\\":1}/; s/^/{\\"/"'
    r.shell(
        f"quorate mr run --mapper '{names}' --reducers 0 -i words.txt -o names > /dev/null && cat names/part*", "types"
    )
    run = "mr run -i words.txt --cluster"
    r.quorate(f"{run} wc -o job-1", "types")
    r.quorate(f"{run} wc -o job-2 --detach")
    r.quorate("mr collect 2", "types")
    r.quorate(f"{run} --mapper false -o job-3", "types", code=1)
    r.quorate(f"{run} --mapper 'sleep 600' -o job-4 --detach")
    for words in ["mr cancel 4", "mr status 1", "mr status 3", "mr list", "mr logs 1", "mr workers"]:
        r.quorate(words, "types")


def monitoring(r: Recording) -> None:
    r.quorate("chaos panic node/admin --node 1")
    r.shell("quorate tree 1 --json | grep -q 'injected panic'", wait=True)
    r.shell(f"quorate lock t --ttl 1h {TIMEOUT} -- sh -c 'kill -9 $PPID'; exit $?", code=137)
    for words in ["status", "tree", "node list", "shard list"]:
        r.quorate(words, "types", wait=True)
    for path in ["/", "/health/live", "/health/ready"]:
        r.get(path, "nothing")
    for path in ["/status", "/tree/1", "/events", "/keys?prefix="]:
        r.get(path, "types")
    r.get("/metrics", "metrics")
    r.quorate("bench mixed --seconds 1 --clients 2 --keys 10 --warmup 0", "types", wait=True)
    # A node takes a sample every two seconds.
    time.sleep(5)
    r.get("/traffic", "types")
    r.quorate("top", "types", wait=True)


def administration(r: Recording) -> None:
    r.quorate("user add ann --read a --write b --jobs", "types")
    r.quorate("user add bob --admin", "types")
    r.shell("quorate user list | grep -q bob", wait=True)
    r.quorate("user list", "types", wait=True)
    r.quorate("user rotate ann --overlap 1h", "types")
    r.quorate("user remove ann")
    accounts(r)
    r.quorate("alarm clear")
    r.quorate("leader avoid 3")
    r.quorate("leader allow 3")
    r.quorate("leader transfer --to 2 --shard 1", "types", wait=True)
    for fault in ["hang node/admin 1ms", "link-delay 2 0ms", "link-drop 2 0", "disk-delay 0ms", "disk-hang 1ms"]:
        r.quorate(f"chaos {fault} --node 1")
    r.quorate("chaos disk-full heal --node 1")
    for words in [
        "shard move 1 --to 2",
        "group leave 2",
        "group join 2 --nodes 4",
        "group leave 2",
        "group add 1 --node 4",
        "node drain 4",
        "group replace 1 --node 3 --with 4",
        "node remove 3",
    ]:
        r.quorate(f"{words} --wait", "types")
    r.shell("test -e data/node-3/removed", wait=True)
    r.quorate("chaos disk-fail --node 1", "nothing")


def accounts(r: Recording) -> None:
    r.shell(f"echo toor | quorate user add root --admin --password --json {TIMEOUT}")
    r.quorate("user add cy --no-password")
    r.shell(f"echo secret | quorate user passwd bob --json {TIMEOUT}")
    for words in [
        "role add app",
        "role grant app readwrite app/ --prefix",
        "role grant app read a --end m",
        "role grant app write 00ff --hex",
        "user grant cy app",
        "role list",
        "user list",
        "user revoke cy app",
        "role revoke app app/ --prefix",
        "role remove app",
        "user logins",
        "user logins on",
    ]:
        r.quorate(words)
    r.shell(f"QUORATE_USER=root QUORATE_PASSWORD=toor quorate user logins off --json {TIMEOUT}")
    r.quorate("user logins", wait=True)


def fails(r: Recording, line: str, code: int, wait: bool = False) -> None:
    """Records the kind and the code of an error. Its message may change."""
    without_message = r"""sed -E 's/,"message":"([^"\\]|\\.)*"//' error"""
    r.shell(f"{line} --json > error; code=$?; {without_message}; exit $code", code=code, wait=wait)


def errors(r: Recording) -> None:
    r.quorate("get nothing", "types", code=1)
    fails(r, f"quorate get nothing {TIMEOUT}", 1)
    fails(r, f"quorate cas {{t}}a 99 v {TIMEOUT}", 1)
    fails(r, "quorate put", 2)
    r.shell(f"quorate get {{t}}a {TIMEOUT} > /dev/full", code=70)
    r.shell("seq 200000 > long; (quorate mr cat long; echo $? > code) | true; exit $(cat code)", code=141)


def stopped_nodes(r: Recording) -> None:
    fails(r, "quorate get {t}a --timeout 100ms", 3)
    r.shell("quorate check data/node-2 --json", "types")
    r.shell("quorate salvage saved.backup data/node-2 --json", "types")
    r.shell("quorate migrate --config cluster.toml --data data --id 2 --json", "types")
    r.shell("quorate shard recover --data data/node-2 --json", "types")
    node = "quorate node --config cluster.toml --data data"
    r.shell(f"QUORATE_NODE=3 {node}", code=66)
    r.shell(f"echo 'it was recovered' > data/node-2/outdated; {node} --id 2", code=67)
    # A node that can heal would wait for the others. A change of cluster.toml would be saved with the recording.
    r.shell(r"(cat cluster.toml; printf '\n[healing]\nenabled = false\n') > no-healing.toml")
    r.shell("rm -r data/node-4/log && quorate node --config no-healing.toml --data data --id 4", code=65)
    r.shell("quorate check data/node-4 --json", "types", code=65)


def tools(r: Recording) -> None:
    r.shell("quorate version --json", "types")
    r.shell("quorate cert certs --json", "types")
    r.shell("quorate config check cluster.toml --json", "types")
    r.shell("printf '[raft]\\nunknown = 1\\n' > bad.toml; quorate config check bad.toml --json", "types", code=2)
    put = {"call": 1, "return": 2, "command": {"do": {"put": {"key": "k", "value": "v"}}}}
    for version, code in ((1, 0), (2, 1)):
        history = json.dumps(put | {"answer": {"ok": {"result": {"version": version}}}})
        r.shell(f"echo '{history}' | quorate verify - --json", "types", code)
    r.shell("quorate sim --nodes 3 --clients 1 --duration 1s --json", "types")
    r.shell("quorate generate completions bash", "nothing")
    up = "quorate up --config cluster.toml --data up --json > ready"
    r.shell(f"mkfifo ready; {up} & head -n 1 ready; kill $!; wait $!", "types")


def reshard(r: Recording) -> None:
    """Copies a new cluster of one node into another. The nodes of the tour must be down."""
    old, new = r.cluster.addresses[:2]
    for name, address, shards, closed in (("old", old, 1, "false"), ("new", new, 2, "true")):
        lines = f"[restore] start_closed={closed} [cluster] id='{name}' shards={shards}"
        lines += f" [[cluster.nodes]] id=1 address='{address}'"
        r.shell(f"printf '%s\\n' {shlex.join(lines.split())} > {name}.toml")
        r.start_member(shards, f"exec quorate node --config {name}.toml --data {name}")
    r.quorate(f"put k v --endpoints {old}")
    r.quorate(f"read-only --endpoints {old}")
    r.quorate(f"reshard --endpoints {old} --to {new} --check", "types", wait=True)
    r.quorate(f"reshard --endpoints {old} --to {new}", "types")
    r.shell(f"quorate get k --endpoints {new} {TIMEOUT}")
    r.kill()


def record_tour(program: Program, directory: Path, commands: list[str]) -> None:
    """`commands` are those with the option --json. The tour must run them all."""
    with record(
        program, directory / "tour", 4, groups=[1, 1, 1, 2], shards=SHARDS, extra=f'api = "read"\n{CONFIG}'
    ) as r:
        r.start()
        for part in (
            keys,
            leases_and_locks,
            revisions,
            repairs,
            etcdctl_forms,
            folders_and_conditions,
            actors,
            machines,
            jobs,
            errors,
            monitoring,
            administration,
        ):
            part(r)
        r.kill()
        stopped_nodes(r)
        tools(r)
        reshard(r)
        lines = [str(step["action"]) for step in r.steps if "--json" in str(step["action"])]
        missing = [words for words in commands if not any(f"quorate {words} " in line for line in lines)]
        if missing := sorted(set(missing) - WITHOUT_JSON):
            raise Failure(f"add these commands to {__file__}: {', '.join(missing)}")


def record_wire(program: Program, directory: Path) -> None:
    """Saves the examples of the release's wire*.md, and records a new node's answers to those of clients."""
    pages = "".join(page.read_text() for page in sorted(program.source.glob("docs/**/wire*.md")))
    blocks = re.findall(r"```hex ([\w-]+)\n(.*?)```", pages, re.DOTALL)
    frames = {name: bytes.fromhex(re.sub("#.*", "", digits)) for name, digits in blocks}
    write_json(directory / "frames.json", {name: frame.hex() for name, frame in frames.items()})
    with record(program, directory / "wire", 5, groups=[1], extra=CONFIG) as r:
        r.start()
        r.send(frames["hello"], b"", "types")
        r.send(frames["hello"], frames["ping"])
        # These name leases that do not exist.
        for name in ("put-with-lease", "put-in-session", "renew-session"):
            r.send(frames["hello"], frames[name])
        r.quorate("put user/2 b")
        for name in ("get", "put", "get", "range", "txn", "grant", "open-session", "status", "fetch", "wait"):
            r.send(frames["hello"], frames[name], "types", wait=name in ("status", "fetch"))
        r.shell(list_all())
        # The answer to a write cannot arrive while the disk hangs.
        r.quorate("chaos disk-hang 1h --node 1")
        fails(r, "quorate put k v --stateless --timeout 3s", 4, wait=True)
