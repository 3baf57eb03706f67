"""Moves a real etcd to Quorate by the steps of docs/etcd-takeover.md: while it runs, and as a snapshot.

`run` uses plain keys. `run_kubernetes` uses a kube-apiserver, whose objects must keep their resourceVersion.
"""

import base64
import itertools
import json
import os
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from check_kubernetes import MAPS, ApiServer, create_certificates, named
from launcher import DEADLINE_S, Command, Failure, etcd_identity, etcd_listeners, wait_for
from support import Cluster, Context, execute, expect, get_json

ALL = {"key": "AA==", "range_end": "AA=="}
GAP = 10**9


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd:
    """A real etcd. With `tls`, it demands a client certificate."""

    def __init__(self, context: Context, tls: bool = False) -> None:
        self.context, self.address = context, f"127.0.0.1:{context.port()}"
        self.url, peer = f"http{'s' if tls else ''}://{self.address}", f"http://127.0.0.1:{context.port()}"
        options = ["--data-dir=data/etcd", "--unsafe-no-fsync"]
        options += etcd_identity("default", {"default": peer}) + etcd_listeners(self.url, peer)
        if tls:
            options += ["--cert-file=tls.crt", "--key-file=tls.key", "--trusted-ca-file=ca.crt", "--client-cert-auth"]
        files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"} if tls else {}
        self.flags = [f"{flag}={context.directory / file}" for flag, file in files.items()]
        self.process = context.start("etcd", [context.etcd_program("etcd"), *options])
        health = self.command("endpoint", "health")
        wait_for("etcd", lambda: subprocess.run(health, capture_output=True, check=False).returncode == 0)

    def command(self, *words: str) -> Command:
        return etcdctl(self.context, self.url, *(f"--{flag}" for flag in self.flags), *words)

    def save(self) -> str:
        file = str(self.context.directory / "data/snapshot.db")
        execute(self.command("snapshot", "save", file))
        return file


def etcdctl(context: Context, url: str, *words: str) -> Command:
    return [
        context.etcd_program("etcdctl"),
        f"--endpoints={url}",
        "--dial-timeout=60s",
        "--command-timeout=60s",
        *words,
    ]


class RunningImport:
    """An import that has copied all keys, and waits for the writers to stop."""

    def __init__(self, cluster: Cluster, etcd: Etcd, idle: str) -> None:
        self.context, self.name = cluster.context, f"import-{cluster.name}"
        options = ["--from-etcd", etcd.url, "--idle", idle, *(f"--etcd-{flag}" for flag in etcd.flags), "--json"]
        options += ["--timeout", "60s", "--endpoints", ",".join(cluster.native.values())]
        self.process = self.context.start(self.name, [self.context.binary, "import", *options])
        wait_for("the copy", lambda: self.context.log(self.name))
        if "stop the programs" not in self.context.log(self.name):
            raise Failure(self.context.log(self.name))

    def finish(self) -> Any:
        code, log = self.process.wait(DEADLINE_S), self.context.log(self.name)
        expect(code, 0, f"the exit code of the import, after {log!r}")
        result = json.loads(log.splitlines()[-1])
        expect(result["warnings"], [], "the warnings of the import")
        return result


def quorate(cluster: Cluster, *words: str) -> Any:
    return json.loads(cluster.quorate(*words, "--json", "--timeout", "60s"))


def header(address: str) -> Any:
    return get_json(f"http://{address}/v3/kv/range", {"key": "AA=="})["header"]


def contents(address: str) -> dict[str, Any]:
    """Returns each key with its value, version, revisions and lease, and each lease with its TTL and keys."""
    api = f"http://{address}/v3"
    found = {f"key {kv['key']}": kv for kv in get_json(f"{api}/kv/range", ALL).get("kvs", [])}
    for lease in get_json(f"{api}/lease/leases", {}).get("leases", []):
        state = get_json(f"{api}/lease/timetolive", lease | {"keys": True})
        found[f"lease {lease['ID']}"] = (state["grantedTTL"], sorted(state.get("keys", [])))
    return found


def expect_same(found: dict[str, Any], wanted: dict[str, Any], what: str) -> None:
    for name in sorted(found | wanted):
        expect(found.get(name), wanted.get(name), f"{what}, {name}")


class Writer:
    """Changes keys and leases at random."""

    def __init__(self, url: str, seed: int, leases: tuple[int, ...] = (0, 0, 5, -9)) -> None:
        self.api, self.random, self.count = f"{url}/v3", random.Random(seed), 0
        self.leases = [self.grant(number) for number in leases]

    def grant(self, number: int) -> str:
        return str(get_json(f"{self.api}/lease/grant", {"ID": number, "TTL": self.random.randint(3600, 9000)})["ID"])

    def step(self) -> None:
        key, choice = f"/k/{self.random.randrange(400):03}", self.random.randrange(100)
        if choice < 2:
            get_json(f"{self.api}/lease/revoke", {"ID": self.leases.pop(self.random.randrange(2))})
            self.leases.insert(0, self.grant(0))
        elif choice < 12:
            get_json(f"{self.api}/kv/deleterange", {"key": b64(key), "range_end": b64(f"{key[:-1]}5")})
        else:
            lease = self.random.choice(self.leases) if choice < 40 else 0
            value = b64(f"{self.count}" * self.random.choice([0, 1, 20, 2000]))
            get_json(f"{self.api}/kv/put", {"key": b64(key), "value": value, "lease": lease})
        self.count += 1


def from_running(context: Context, etcd: Etcd, writer: Writer) -> Cluster:
    cluster, is_over = Cluster(context, "running"), threading.Event()

    def write() -> None:
        for _ in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            writer.step()

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            moving = RunningImport(cluster, etcd, "5s")
            cluster.kill(leader := cluster.wait_until_ready())
            count = writer.count
            wait_for("writes", lambda: writing.done() or writer.count >= count + 300)
        finally:
            is_over.set()
    writing.result()
    result, revision = moving.finish(), int(header(etcd.address)["revision"])
    cluster.restart(leader)
    cluster.wait_until_ready()
    expect((result["source_revision"], result["revision"]), (revision, revision + 1), "the revisions of the import")
    expect_same(contents(cluster.etcd[leader]), contents(etcd.address), "after the import of a running etcd")
    return cluster


def stop(cluster: Cluster) -> None:
    for node in cluster.NODES:
        cluster.kill(node)


def run(context: Context) -> str:
    etcd = Etcd(context)
    writer = Writer(etcd.url, context.seed)
    for _ in range(1000):
        writer.step()
    get_json(f"{etcd.url}/v3/kv/put", {"key": b64("large"), "value": b64("x" * 1_400_000)})
    get_json(f"{etcd.url}/v3/kv/compaction", {"revision": 500})
    running = from_running(context, etcd, writer)
    wanted, saved = contents(etcd.address), str(context.directory / "data/saved")
    execute(etcdctl(context, running.etcd[2], "snapshot", "save", saved))
    old = header(running.etcd[1])
    stop(running)

    cluster = Cluster(context, "other")

    def check(what: str, has_logins: bool = False) -> None:
        if has_logins:
            refusal = execute(etcdctl(context, cluster.etcd[1], "get", "a"), code=1)
            expect("user name is empty" in refusal, True, f"whether logins are on after {what}")
            execute(etcdctl(context, cluster.etcd[2], "--user=root:secret", "auth", "disable"))
        expect_same(contents(cluster.etcd[1]), wanted, f"after {what} (seed {context.seed})")
        cluster.quorate("del", "--prefix", "", "--all", "--timeout", "60s")

    # The revision of etcd is then only in the record of the compaction.
    get_json(f"{etcd.url}/v3/kv/put", {"key": b64("last")})
    revision = int(get_json(f"{etcd.url}/v3/kv/deleterange", {"key": b64("last")})["header"]["revision"])
    get_json(f"{etcd.url}/v3/kv/compaction", {"revision": revision, "physical": True})
    file = etcd.save()
    execute(etcd.command("user", "add", "root:secret"))
    execute(etcd.command("auth", "enable"))
    os.environ["ETCDCTL_PASSWORD"] = "secret"
    try:
        quorate(cluster, "import", "--from-etcd", etcd.url, "--etcd-user", "root", "--idle", "100ms")
    finally:
        del os.environ["ETCDCTL_PASSWORD"]
    check("the import with a password", has_logins=True)
    expect(quorate(cluster, "import", "--from-etcd", file)["revision"], revision + GAP, "the revision")
    check("the import of a snapshot")
    context.kill(etcd.process)
    quorate(cluster, "import", "--from-etcd", str(context.directory / "data/etcd/member/snap/db"))
    check("the import of the database of a member", has_logins=True)

    quorate(cluster, "restore", saved)
    new = header(cluster.etcd[1])
    if new["cluster_id"] == old["cluster_id"] or int(new["revision"]) <= int(old["revision"]) + GAP:
        raise Failure(f"the header after the restore is {new}, and was {old}")
    check("the restore of `etcdctl snapshot save`")
    return f"{len(wanted)} keys and leases after {writer.count} changes: from a running etcd, its files and a restore"


def versions(api: ApiServer) -> dict[str, Any]:
    """Returns the resourceVersion of all objects of all kinds, but those that an API server changes at its start."""
    groups = ["/api/v1"] + [
        f"/apis/{it['preferredVersion']['groupVersion']}" for it in api.call("GET", "/apis")["groups"]
    ]
    found = {}
    for group in groups:
        for kind in api.call("GET", group)["resources"]:
            if "watch" in kind["verbs"] and kind["name"] not in ("leases", "events"):
                for item in api.call("GET", f"{group}/{kind['name']}")["items"]:
                    meta = item["metadata"]
                    name = f"{group}/{kind['name']}/{meta.get('namespace', '')}/{meta['name']}"
                    found[name] = (meta["uid"], meta["resourceVersion"])
    return found


def run_kubernetes(context: Context) -> str:
    create_certificates(context)
    etcd = Etcd(context, tls=True)
    files = 'certificate = "tls.crt"\nkey = "tls.key"\nclient_authority = "ca.crt"\ntrust_certificates = true\n'
    api = ApiServer(context, "apiserver-etcd", [etcd.address])

    def create(number: int) -> None:
        path = MAPS if number % 2 else "/api/v1/namespaces/default/secrets"
        created = api.call("POST", path, named(f"object-{number}", data={"a": b64(str(number))}))
        if number % 5 == 0:
            api.call("PUT", f"{path}/object-{number}", created | {"data": {"a": b64("changed")}})

    cluster, last = Cluster(context, "running", files), context.objects - context.objects // 10
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(last)))
        # As in the manual, with the default of --idle.
        moving = RunningImport(cluster, etcd, "15s")
        list(pool.map(create, range(last, context.objects)))
    api.call("DELETE", f"{MAPS}/object-1")
    wanted = versions(api)
    expect(sum("/object-" in name for name in wanted), context.objects - 1, "the number of objects")
    expect(moving.process.poll(), None, "the exit code of the import while the API server runs")
    context.kill(api.process)
    moving.finish()
    file = etcd.save()
    context.kill(etcd.process)

    def check(cluster: Cluster) -> None:
        api = ApiServer(context, f"apiserver-{cluster.name}", list(cluster.etcd.values()))
        expect_same(versions(api), wanted, f"after the import into {cluster.name!r}")
        old = api.call("GET", f"{MAPS}/object-3")
        new = api.call("PUT", f"{MAPS}/object-3", old | {"data": {"a": "later"}})
        if int(new["metadata"]["resourceVersion"]) <= max(int(version) for _, version in wanted.values()):
            raise Failure(f"a change has an old resourceVersion: {new}")
        context.kill(api.process)
        stop(cluster)

    check(cluster)
    cluster = Cluster(context, "snapshot", files)
    quorate(cluster, "import", "--from-etcd", file)
    check(cluster)
    return f"{len(wanted)} objects kept their resourceVersion, from a running etcd and from its snapshot"
