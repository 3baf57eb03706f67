"""The way back: etcd's tools check and restore a snapshot of Quorate, and a real etcd serves it. So does Quorate."""

import json
from typing import Any

from check_import import ALL, Writer, b64, contents, etcdctl, expect_same, header, stop
from launcher import OPENER, Command, Failure, etcd_identity, etcd_listeners, wait_for
from support import Cluster, Context, execute, expect, get_json

ROOT = "--user=root:secret"


class Restored:
    """A member on the directory that `etcdutl snapshot restore` has written. `program` is etcd, or takes its place."""

    def __init__(self, context: Context, name: str, file: str, program: Command) -> None:
        self.context, self.address = context, f"127.0.0.1:{context.port()}"
        self.url, peer = f"http://{self.address}", f"http://127.0.0.1:{context.port()}"
        member = [f"--data-dir={context.directory}/data/{name}", *etcd_identity("default", {"default": peer})]
        execute([context.etcdutl(), "snapshot", "restore", file, *member])
        self.process = context.start(name, [*program, *member, *etcd_listeners(self.url, peer)])

        def is_ready() -> bool:
            if self.process.poll() is not None:
                raise Failure(f"{name} has ended:\n{context.log(name)}")
            return bool(get_json(f"{self.url}/health")["health"] == "true")

        wait_for(name, is_ready)

    def ctl(self, line: str, code: int = 0) -> str:
        return execute(etcdctl(self.context, self.url, *line.split()), code=code)


def accounts(context: Context, url: str) -> list[str]:
    lines = ["user list", "role list", "user get app", "user get root", "role get reader"]
    return [execute(etcdctl(context, url, ROOT, *line.split())) for line in lines]


def first_response(url: str, revision: int) -> Any:
    """Returns the first response with events, or the cancellation, of a watch of all keys from a revision."""
    request = json.dumps({"create_request": ALL | {"start_revision": revision}}).encode()
    with OPENER.open(f"{url}/v3/watch", request, timeout=60) as stream:
        return next(result for line in stream if not (result := json.loads(line)["result"]).get("created"))


def check_keys(member: Restored, wanted: dict[str, Any], revision: int, is_etcd: bool) -> None:
    expect_same(contents(member.address), wanted, f"after the restore (seed {member.context.seed})")
    expect(int(header(member.address)["revision"]), revision, "the revision")
    expect("has been compacted" in member.ctl(f"get large --rev={revision - 1}", code=1), True, "a read of the past")
    expect(first_response(member.url, revision - 1).get("canceled"), True, "a watch from the past")
    if is_etcd:
        events = [(event.get("type"), event["kv"]["key"]) for event in first_response(member.url, revision)["events"]]
        expect(events, [("DELETE", b64("last"))], "the events of the last revision")


def check_changes(context: Context, member: Restored) -> None:
    """Has etcd split, merge and free the pages of the snapshot, and check them again."""
    writer = Writer(member.url, context.seed + 1, (0, 0))
    for _ in range(200):
        writer.step()
    member.ctl("del --prefix many/")
    member.ctl(f"compaction --physical {header(member.address)['revision']}")
    file = str(context.directory / "data/again.db")
    member.ctl(f"snapshot save {file}")
    execute([context.etcdutl(), "snapshot", "status", file])


def check_logins(member: Restored, wanted: list[str]) -> None:
    expect(accounts(member.context, member.url), wanted, "the users and roles")
    expect(member.ctl("--user=app:other get /k/none"), "", "a permitted read")
    for line, code, error in [
        ("get /k/none", 1, "user name is empty"),
        ("--user=app:wrong get /k/none", 2, "authentication failed"),
        ("--user=app:other put /k/none x", 1, "permission denied"),
    ]:
        expect(error in member.ctl(line, code), True, f"the refusal of {line!r}")


def fill(context: Context, cluster: Cluster) -> None:
    url = f"http://{cluster.etcd[1]}"
    writer = Writer(url, context.seed)
    for _ in range(300):
        writer.step()
    # Enough for three levels of pages.
    for batch in reversed(range(4000 if context.is_full else 60)):
        puts = [{"request_put": {"key": b64(f"many/{n}/{batch}"), "value": b64("v" * n)}} for n in range(100)]
        get_json(f"{url}/v3/kv/txn", {"success": puts})
    for key, value in [("large", "x" * 1_400_000), ("last", "")]:
        get_json(f"{url}/v3/kv/put", {"key": b64(key), "value": b64(value)})
    get_json(f"{url}/v3/kv/deleterange", {"key": b64("last")})


def save(context: Context, url: str, name: str, *flags: str) -> tuple[str, int]:
    """Returns the file of a snapshot, and its revision according to etcd's tools."""
    file = str(context.directory / "data" / name)
    execute(etcdctl(context, url, *flags, "snapshot", "save", file))
    return file, json.loads(execute([context.etcdutl(), "snapshot", "status", file, "-w", "json"]))["revision"]


def run(context: Context) -> str:
    cluster = Cluster(context, etcd='snapshot_format = "etcd"\n')
    url = f"http://{cluster.etcd[2]}"
    empty, _ = save(context, url, "empty.db")
    fill(context, cluster)
    wanted = contents(cluster.etcd[1])
    plain, revision = save(context, url, "plain.db")
    expect(revision, int(header(cluster.etcd[1])["revision"]), "the revision of `snapshot status`")
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add app:other",
        "role add reader",
        "role grant-permission reader --prefix read /k/",
        "role grant-permission reader readwrite own",
        "user grant-role app reader",
        "auth enable",
    ]:
        execute(etcdctl(context, url, *line.split()))
    refusal = execute(etcdctl(context, url, "--user=app:other", "snapshot", "save", f"{plain}.denied"), code=5)
    expect("permission denied" in refusal, True, "the refusal of a snapshot")
    protected, protected_revision = save(context, url, "protected.db", ROOT)
    expect(protected_revision, revision, "the revision after changes of users")
    wanted_accounts = accounts(context, url)
    stop(cluster)

    etcd: Command = [context.etcd_program("etcd"), "--unsafe-no-fsync"]
    programs: dict[str, Command] = {"etcd": etcd, "quorate": [context.binary, "etcd"]}
    for name, program in programs.items():
        member = Restored(context, f"empty-{name}", empty, program)
        expect((contents(member.address), header(member.address)["revision"]), ({}, "1"), "an empty store")
        context.kill(member.process)
        member = Restored(context, f"plain-{name}", plain, program)
        check_keys(member, wanted, revision, is_etcd=program is etcd)
        check_changes(context, member)
        context.kill(member.process)
        member = Restored(context, f"protected-{name}", protected, program)
        check_logins(member, wanted_accounts)
        found = json.loads(member.ctl(f"{ROOT} get --prefix many/ --limit=1 -w json"))
        expect(found["header"]["revision"], revision, "the revision with users")
        context.kill(member.process)
    other = Cluster(context, "other")
    other.quorate("restore", protected, "--timeout", "60s")
    expect(accounts(context, f"http://{other.etcd[1]}"), wanted_accounts, "the users after `quorate restore`")
    return f"etcd and Quorate serve {len(wanted)} keys and leases, and the users, after `snapshot restore`"
