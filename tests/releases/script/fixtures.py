"""Makes a release write data directories and a backup, and records what it reads from them itself."""

import binascii
import itertools
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import Program, expect, wait_for
from recording import TIMEOUT, Recording, frame, list_all, record

# Leases and keys expire by the time for which the cluster has run. Output of jobs expires by the calendar.
CONFIG = """\
[limits]
session_ttl_ms = 86400000
[mapreduce]
enabled = true
slots = 1
worker_timeout_ms = 600000
uncollected_ttl_s = 315360000
"""


@dataclass
class Written:
    """What was written with the hash tag `tag`, so in a single shard."""

    tag: str
    shard: int
    token: str
    lease: str
    fence: str
    session: list[int]
    # The commands of the session that the client has not acknowledged, with their answers.
    unacknowledged: list[tuple[bytes, Any]]
    job: int
    # The revision of the first put.
    revision: int


def shard_of(tag: str, shards: int) -> int:
    return 1 + binascii.crc_hqx(tag.encode(), 0) % 16384 * shards // 16384


def hello(token: str) -> bytes:
    return frame({"Hello": {"version": 1, "cluster": "demo", "token": token}})


def write_request(shard: int, command: object, session: list[int] | None = None, seq: int = 0) -> bytes:
    stamp = session and {"session": session, "seq": seq, "acked_below": min(seq, 2)}
    return frame({"Request": {"id": 1, "shard": shard, "body": {"Write": {"stamp": stamp, "command": command}}}})


def increment(key: str) -> object:
    return {"do": {"incr": {"key": key.encode(), "by": 1}}}


def write(r: Recording, tag: str, shards: int) -> Written:
    """Writes one of everything that the store can hold."""
    cluster, shard, key = r.cluster, shard_of(tag, shards), f"{{{tag}}}"
    token = ""
    if r.secure:
        token = r.quorate(f"user add {tag} --write {key} --read shared/")["token"]
        r.shell(as_user(token, "status"), wait=True)
    for words in [
        f"put {key}plain value",
        f"put {key}empty ''",
        f"put {key}text 'größer\tals\n1'",
        f"put {key}changed one",
        f"cas {key}changed 1 two",
        f"append {key}changed +three",
        f"put {key}deleted value",
        f"del {key}deleted",
        f"put {key}created-again first",
        f"del {key}created-again",
        f"put {key}created-again second",
        f"incr {key}number -7",
        f"put {key}ttl value --ttl 10h",
        f"append {key}ttl +more",
        f"put {key}no-longer-ttl value --ttl 5h",
        f"put {key}no-longer-ttl forever",
        f"put --hex {key.encode().hex()}00ff80 {bytes(range(256)).hex()}",
        f"put {key}{'k' * 200} {'v' * 300}",
        f"put shared/{tag} value",
    ]:
        r.quorate(words)
    r.shell(f"printf 'check {key}plain 1\\nput {key}a 1\\nput {key}b 2\\n' | quorate batch {TIMEOUT}")
    r.shell(f"seq 12 | sed 's|.*|put spread/{tag}/& &|' | quorate batch --no-atomic {TIMEOUT}")

    lease, revoked = (r.shell(as_user(token, f"lease grant {ttl} --for {key}")).strip() for ttl in ("15h", "1h"))
    for name, owner in (("leased-1", lease), ("leased-2", lease), ("revoked", revoked)):
        r.quorate(f"put {key}{name} value --lease {owner}")
    r.quorate(f"lease renew {lease}")
    r.quorate(f"lease revoke {revoked}")

    script = f'echo "$QUORATE_FENCE" > fence.tmp && mv fence.tmp {tag}.fence && cat'
    cluster.spawn(r.program, "holder", "lock", key, "--ttl", "20h", "--owner", "holder", "--", "sh", "-c", script)
    wait_for("the lock", (cluster.directory / f"{tag}.fence").exists)
    fence = (cluster.directory / f"{tag}.fence").read_text().strip()
    cluster.spawn(r.program, "waiter", "lock", key, "--ttl", "20h", "--owner", "waiter", "--", "true")
    wait_for("a waiting client", lambda: r.quorate(f"lock {key} --status")["waiting"] == 1)

    opened = r.send(hello(token), write_request(shard, {"grant": {"ttl_ms": 0, "window": 8}}))
    session = opened["Response"]["result"]["Ok"]["Kv"]["result"]["lease"]["lease"]
    put = {"put": {"key": f"{key}by-session".encode(), "value": b"\xff"}}
    commands = [
        increment(f"{key}count"),
        increment(f"{key}count"),
        {"txn": {"then": [put, {"get": {"key": f"{key}plain".encode()}}]}},
        increment(f"{key}plain"),
    ]
    requests = [write_request(shard, command, session, seq) for seq, command in enumerate(commands, 1)]
    answered = [(request, r.send(hello(token), request)) for request in requests]

    (cluster.directory / "words.txt").write_text("to be or not to be\n")
    run = "mr run wc --input words.txt --cluster --reducers 2"
    r.quorate(f"{run} --name {tag}-collected --output {tag}-collected")
    job = r.quorate(f"{run} --name {tag}-detached --output {tag}-detached --detach")["job"]
    wait_for("the end of the job", lambda: r.quorate(f"mr status {job}")["state"] != "running")
    return Written(tag, shard, token, lease, fence, session, answered[1:], job, r.quorate(f"get {key}plain")["created"])


def as_user(token: str, words: str) -> str:
    user = f"QUORATE_CERTIFICATES=certs/node/ca.crt QUORATE_TOKEN={token} " if token else ""
    return f"{user}quorate {words} {TIMEOUT}"


def snapshots(r: Recording) -> list[tuple[int, int]]:
    """Returns the shard and the index of the snapshot of each replica with keys."""
    r.cluster.expect_equal_replicas(r.program)
    return [(found["shard"], found["snapshot"]) for found in r.cluster.replicas(r.program) if found["shard"]]


def take_snapshots(r: Recording, shards: int) -> None:
    """Fills the log of each shard until the snapshots of all its replicas have what was written so far."""
    for shard in range(1, shards + 1):
        key = next(key for key in (f"filler-{n}" for n in itertools.count()) if shard_of(key, shards) == shard)
        last = max(found["last"] for found in r.cluster.replicas(r.program) if found["shard"] == shard)
        while any(of == shard and index < last for of, index in snapshots(r)):
            r.quorate(f"put {key} {'x' * 8192}")
            r.quorate(f"del {key}")


def list_keys(r: Recording) -> list[Any]:
    """Returns all records, without their remaining time to live."""
    records = [json.loads(line) for line in r.shell(list_all("--json")).splitlines()]
    for found in records:
        if "ttl_ms" in found.get("lifetime", {}):
            found["lifetime"] = "ttl"
    return records


def read_history(r: Recording, written: Written) -> None:
    """Records past revisions, and the events since the first put."""
    key, first = f"{{{written.tag}}}", written.revision
    changed = r.quorate(f"get {key}changed")
    r.quorate(f"get {key}changed --at {changed['created']}")
    r.quorate(f"range --prefix {key} --at {changed['modified'] + 1} --shard {written.shard}")
    r.quorate(f"watch --prefix {key} --shard {written.shard} --from {written.shard}:{first} --previous --count 25")


def read(r: Recording, written: Written, records: list[Any]) -> None:
    """Records everything about `written` that a list of the keys does not show."""
    key, token = f"{{{written.tag}}}", written.token
    read_history(r, written)
    for request, answer in written.unacknowledged:
        expect(r.send(hello(token), request), answer, "the answer to a repeated command")
    # The first command was acknowledged, so it is neither executed nor answered. The fifth is new.
    r.send(hello(token), write_request(written.shard, increment(f"{key}count"), written.session, 1))
    expect(r.shell(f"quorate get {key}count {TIMEOUT}").strip(), "2", "a counter after repeated commands")
    r.send(hello(token), write_request(written.shard, increment(f"{key}count"), written.session, 5), "types")
    expect(r.shell(f"quorate get {key}count {TIMEOUT}").strip(), "3", "a counter after a new command")

    if token:
        r.shell(as_user(token, f"put {key}by-user value"))
        r.shell(as_user(token, f"get shared/{written.tag}"))
        r.shell(as_user(token, f"put shared/{written.tag} other"), code=1)
        r.shell(as_user(token, f"get spread/{written.tag}/1"), code=1)
        r.shell(as_user(token, "mr list"), code=1)
    r.shell(as_user(token, f"lease renew {written.lease} --json"))
    r.shell(as_user(token, f"lease revoke {written.lease}"))
    r.shell(f"quorate range --prefix {key} --keys-only {TIMEOUT}")

    r.quorate(f"lock {key} --no-wait -- true", "types", code=1)
    r.quorate(f"put {key}fenced value --fence {written.fence}")
    for _ in ("holder", "waiter"):
        lease = r.quorate(f"lock {key} --status", wait=True)["holder"]["lease"]
        r.quorate(f"lease revoke {lease}")
        r.quorate(f"put {key}fenced late --fence {written.fence}", "types", code=1)
    expect_greater_token(r, key, records)

    r.quorate(f"mr collect {written.job} --output {written.tag}-output", "types")
    r.shell(f"cat {written.tag}-output/part*")


def expect_greater_token(r: Recording, key: str, records: list[Any]) -> None:
    newest = max(found["modified"] for found in records if str(found["key"]).startswith(key))
    r.quorate(f"lock {key} --ttl 1h -- sh -c 'test $QUORATE_FENCING_TOKEN -gt {newest}'")


def record_data(r: Recording, shards: int, backups: Path | None = None) -> None:
    """Writes data before and after a snapshot, kills the nodes, and reads the data after a restart."""
    r.start()
    outsider = removed = ""
    if r.secure:
        r.shell(as_user("$(cat data/*/admin-token)", "user list"), wait=True)
        outsider = r.quorate("user add outsider --write '' --jobs")["token"]
        removed = r.quorate("user add removed --admin")["token"]
        r.quorate("user remove removed")
    r.quorate("put {snapshot}compacted one")
    r.quorate("put {snapshot}compacted two")
    compacted = r.quorate("get {snapshot}compacted")
    r.quorate(f"compact {compacted['modified']} --shard {shard_of('snapshot', shards)}")
    written = [write(r, "snapshot", shards)]
    if shards > 1:
        # A replica that has moved is stored in another way than one of a founder.
        owner = next(row["group"] for row in r.quorate("shard list")["shards"] if row["shard"] == written[0].shard)
        r.quorate(f"shard move {written[0].shard} --to {3 - owner} --wait")
    else:
        r.quorate("leader transfer")
    take_snapshots(r, shards)
    before = snapshots(r)
    written.append(write(r, "log", shards))
    records = list_keys(r)
    if backups:
        r.quorate("backup keys.backup")
        record_backups(r, backups, written[-1], records)
    expect(snapshots(r), before, "the snapshots, which must not have the later writes")
    r.quorate("put expires value --ttl 2s")
    r.kill()

    r.begin_with(r.cluster.directory, "data")
    # A test has only the archive.
    (r.cluster.directory / "words.txt").unlink()
    for node in r.cluster.nodes:
        r.shell(f"quorate check data/node-{node} --json", "types")
    r.start()
    r.quorate("get expires", "types", code=1, wait=True)
    expect(list_keys(r), records, "the keys after the restart")
    r.shell(f'quorate shard list --json {TIMEOUT} | sed \'s/"leader":[0-9a-z]*,//g; s/"map":[0-9]*,//\'', wait=True)
    r.quorate("user list")
    r.quorate(f"get {{snapshot}}compacted --at {compacted['modified']}")
    r.quorate(f"get {{snapshot}}compacted --at {compacted['created']}", "types", code=1)
    for job in r.quorate("mr list", wait=True):
        # `text` is a sentence, which may change.
        r.shell(f'quorate mr logs {job["job"]} --json {TIMEOUT} | sed \'s/"text":"[^"]*",//\'')
    if r.secure:
        r.shell(as_user("$(cat data/*/admin-token)", "user add later"), "nothing")
        r.shell(as_user(outsider, "mr list"), "nothing")
        r.shell(as_user(removed, "get shared/log"), code=1)
        r.get("/metrics", "metrics", token=outsider)
        r.get("/status", "nothing", code=401, token=removed)
        for each in written:
            # Leases and sessions belong to the user that has created them.
            r.shell(as_user(outsider, f"lease revoke {each.lease}"), code=1)
            r.send(hello(outsider), each.unacknowledged[0][0], "types")
    for each in written:
        read(r, each, records)
    # What the program has made of the old files must survive the next crash, too.
    r.kill()
    r.start()
    r.shell(list_all())


def record_backups(source: Recording, directory: Path, written: Written, records: list[Any]) -> None:
    """Restores the backup of `source` to a cluster with the same number of shards, and to one with another."""
    key = f"{{{written.tag}}}"
    with record(source.program, directory / "backup", 3, groups=[1], shards=3, secure=True) as r:
        restore(r, source)
        expect(list_keys(r), records, "the restored keys")
        r.quorate("user list")
        r.shell(as_user(written.token, f"lease renew {written.lease} --json"), wait=True)
        r.shell(as_user(written.token, f"lease revoke {written.lease}"))
        r.shell(f"quorate range --prefix {key} --keys-only {TIMEOUT}")
        for _ in ("holder", "waiter"):
            r.quorate(f"lease revoke {r.quorate(f'lock {key} --status', wait=True)['holder']['lease']}")
        expect_greater_token(r, key, records)
    with record(source.program, directory / "backup-to-other-shards", 8, groups=[1], shards=2) as r:
        restore(r, source)
        # Leases get new IDs.
        listed = r.shell(f"""quorate range --json {TIMEOUT} | sed 's/"lease":"[0-9:]*"/"lease":""/'""")
        expect(len(listed.splitlines()), len(records), "the number of restored keys")


def restore(r: Recording, source: Recording) -> None:
    r.begin_with(source.cluster.directory, "keys.backup")
    r.start()
    if r.secure:
        # A restore renames the saved `admin` only if the new cluster has created its own.
        r.shell(as_user("$(cat data/*/admin-token)", "user list"), "nothing", wait=True)
    r.quorate("restore keys.backup", "types")


def record_small_files(program: Program, directory: Path) -> None:
    """By default, the files of the log are smaller than `storage.segment_bytes`, and grow with the rate of writes."""
    with record(program, directory / "small-files", 14, groups=[1], storage="") as r:

        def fill(prefix: str) -> None:
            value = "yes $n | head -c 500000"
            r.shell(f"for n in $(seq 12); do {value} | quorate put {prefix}/$n --stdin {TIMEOUT} || exit; done")

        def checksum() -> str:
            return r.shell(f"({list_all()}) > listed && cksum listed")

        r.start()
        fill("before")
        written = checksum()
        r.kill()
        sizes = [file.stat().st_size for file in (r.cluster.data_dir(1) / "log").iterdir()]
        expect(sum(1 << 20 <= size < 64 << 20 for size in sizes) > 1, True, f"several small files among {sizes}")

        r.begin_with(r.cluster.directory, "data")
        r.shell("quorate check data/node-1 --json", "types")
        r.start()
        expect(checksum(), written, "the keys after the restart")
        fill("after")
        r.kill()
        r.start()
        checksum()


def record_read_only(program: Program, directory: Path) -> None:
    """A cluster that was killed while it was read-only stays so in each shard."""
    with record(program, directory / "read-only", 15, groups=[1], shards=2) as r:
        r.start()
        keys = ["a", "b"]
        expect({shard_of(key, 2) for key in keys}, {1, 2}, "the shards of the keys")
        for key in keys:
            r.quorate(f"put {key} before")
        r.quorate("read-only on")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start(is_healthy=False)
        r.quorate("read-only", wait=True)
        for key in keys:
            r.shell(f"! quorate put {key} refused --timeout 1s", "nothing")
        r.shell(list_all())
        r.quorate("read-only off")
        for key in keys:
            r.quorate(f"append {key} +after")
        r.shell(list_all())


def record_replaced(program: Program, directory: Path) -> None:
    """A cluster that a reshard has replaced still names its successor, and reopens only by force without it."""
    with record(program, directory / "replaced", 21, groups=[1], shards=2) as r:
        r.start()
        r.quorate("put a before")
        r.quorate("put b before")
        with record(program, None, 22, groups=[1], extra="[restore]\nstart_closed = true\n") as new:
            new.cluster.config.write_text(new.cluster.config.read_text().replace('"demo"', '"successor"'))
            new.start(is_healthy=False)
            successor = new.cluster.addresses[0]
            r.quorate(f"reshard --to {successor} --check", wait=True)
            r.quorate(f"reshard --to {successor}")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start(is_healthy=False)
        for words in ("get a", "get b", "put a refused"):
            r.shell(f"quorate {words} {TIMEOUT} 2>&1 | grep -qF {successor}")
        r.shell("! quorate read-only off --timeout 1s", "nothing")
        r.quorate("read-only off --allow-split-brain", "types")
        r.quorate("append a +after")
        r.shell(list_all())


def record_stores(program: Program, directory: Path) -> None:
    with record(program, directory / "one-shard", 1, groups=[1, 1, 1], extra=CONFIG) as r:
        record_data(r, shards=1)
    with record(program, directory / "shards", 2, groups=[1, 1, 1, 2], shards=3, extra=CONFIG, secure=True) as r:
        record_data(r, shards=3, backups=directory)
