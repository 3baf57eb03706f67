"""Stops three members of a real etcd, and starts Quorate with the same flags, as in docs/etcd-takeover.md.

`run` uses plain keys. `run_kubernetes` uses TLS and a kube-apiserver, whose objects must keep their resourceVersion.
"""

import contextlib
import http.client
import itertools
import json
import random
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from check_import import ALL, b64, etcdctl, expect_same, versions
from check_kubernetes import MAPS, ApiServer, create_certificates, named
from launcher import DEADLINE_S, ELECTION_TIMEOUT_MS, OPENER, Command, Failure, etcd_identity, etcd_listeners, wait_for
from support import Context, execute, expect

MEMBERS = (1, 2, 3)
# With these, nearly all changes are only in the log when etcd is killed.
LAZY = ("--backend-batch-interval=1h", "--backend-batch-limit=10000000")
BROKEN = (OSError, http.client.HTTPException)


class Members:
    """The flags and the processes of three members. Member 2 has its log in another place."""

    def __init__(self, context: Context, tls: bool = False) -> None:
        self.context, self.tls, scheme = context, tls, "https" if tls else "http"
        self.clients = {member: f"{scheme}://127.0.0.1:{context.port()}" for member in MEMBERS}
        self.peers = {member: f"{scheme}://127.0.0.1:{context.port()}" for member in MEMBERS}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (context.directory / "data").mkdir()

    def directory(self, member: int) -> Path:
        return self.context.directory / f"data/m{member}"

    def identity(self, member: int) -> list[str]:
        """Returns the flags that a restore has, too."""
        flags = [f"--data-dir={self.directory(member)}"]
        flags += [f"--wal-dir={self.directory(member)}/elsewhere"] if member == 2 else []
        return flags + etcd_identity(f"m{member}", {f"m{other}": url for other, url in self.peers.items()})

    def flags(self, member: int) -> list[str]:
        flags = f"--bcrypt-cost=4 --heartbeat-interval=50 --election-timeout={ELECTION_TIMEOUT_MS}"
        for side in ("", "peer-") if self.tls else ():
            flags += f" --{side}cert-file=tls.crt --{side}key-file=tls.key --{side}trusted-ca-file=ca.crt"
            flags += f" --{side}client-cert-auth"
        return self.identity(member) + etcd_listeners(self.clients[member], self.peers[member]) + flags.split()

    def start_etcd(self, *flags: str, members: Iterable[int] = MEMBERS) -> None:
        for member in members:
            command: Command = [self.context.etcd_program("etcd"), *self.flags(member), *flags]
            self.processes[member] = self.context.start(f"etcd-{member}", command)

    def quorate(self, member: int) -> Command:
        return [self.context.binary, "etcd", *self.flags(member)]

    def start_quorate(self, members: Iterable[int] = MEMBERS) -> None:
        for member in members:
            self.processes[member] = self.context.start(f"quorate-{member}", self.quorate(member))

    def expect_refusal(self, member: int, code: int, words: str) -> None:
        errors = execute(self.quorate(member), code=code, cwd=self.context.directory)
        if words not in errors:
            raise Failure(f"the refusal lacks {words!r}: {errors}")

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
            process.wait(DEADLINE_S)

    def kill(self, members: Iterable[int] = MEMBERS) -> None:
        processes = [self.processes[member] for member in members]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def restore(self, snapshot: str) -> None:
        for member in MEMBERS:
            shutil.rmtree(self.directory(member))
            execute([self.context.etcdutl(), "snapshot", "restore", snapshot, *self.identity(member)])

    def forget_quorate(self) -> None:
        for member in MEMBERS:
            shutil.rmtree(self.directory(member) / "quorate")

    def files_of_etcd(self) -> dict[str, tuple[int, int]]:
        files = [file for member in MEMBERS for file in self.directory(member).rglob("*")]
        files = [file for file in files if file.is_file() and {"member", "elsewhere"} & set(file.parts)]
        return {str(it).removesuffix(".outdated"): (it.stat().st_size, it.stat().st_mtime_ns) for it in files}

    def task(self, member: int, *words: str) -> str:
        return execute([self.context.binary, "etcd", *words, *self.flags(member)], cwd=self.context.directory)

    def expect_fence(self, member: int) -> None:
        """Checks that etcd ends with an error instead of serving."""
        process = self.context.start(f"etcd-{member}", [self.context.etcd_program("etcd"), *self.flags(member)])
        expect(process.wait(DEADLINE_S) != 0, True, "the failure of etcd on a directory of Quorate")

    def remove_fences(self) -> None:
        for member in MEMBERS:
            (self.directory(member) / "proxy").unlink()
            snap = self.directory(member) / "member/snap"
            (snap / "db.outdated").rename(snap / "db")


class Api:
    """A client of one member. The password of a user is the name, backwards."""

    def __init__(self, url: str, user: str = "") -> None:
        self.url, self.headers = url, dict[str, str]()
        if user:
            login = {"name": user, "password": user[::-1]}
            self.headers["Authorization"] = wait_for("a login", lambda: self.call("auth/authenticate", login))["token"]
        else:
            wait_for("a leader", lambda: self.call("kv/range", {"key": "AA=="}))

    def open(self, path: str, body: object, timeout_s: float = 30) -> Any:
        request = urllib.request.Request(f"{self.url}/v3/{path}", json.dumps(body).encode(), self.headers)
        return OPENER.open(request, timeout=timeout_s)

    def call(self, path: str, body: object) -> Any:
        with self.open(path, body) as response:
            return json.load(response)

    def attempt(self, path: str, body: object) -> Any:
        """Returns None if the request fails."""
        with contextlib.suppress(urllib.error.HTTPError):
            return self.call(path, body)

    def must(self, path: str, body: object) -> Any:
        return wait_for(path, lambda: self.call(path, body))

    def add_user(self, name: str, prefix: str) -> None:
        self.call("auth/user/add", {"name": name, "password": name[::-1]})
        self.call("auth/role/add", {"name": name})
        permission = {"permType": "READWRITE", "key": b64(f"{prefix}/"), "range_end": b64(f"{prefix}0")}
        self.call("auth/role/grant", {"name": name, "perm": permission})
        self.call("auth/user/grant", {"user": name, "role": name})

    def contents(self) -> dict[str, Any]:
        """Returns all that a takeover keeps."""
        keys = self.must("kv/range", ALL)
        found = {f"key {kv['key']}": kv for kv in keys.get("kvs", [])}
        found["cluster"], found["revision"] = keys["header"]["cluster_id"], keys["header"]["revision"]
        for lease in self.must("lease/leases", {}).get("leases", []):
            state = self.must("lease/timetolive", lease | {"keys": True})
            found[f"lease {lease['ID']}"] = (state["grantedTTL"], sorted(state.get("keys", [])))
        found |= {f"member {it['ID']}": it for it in self.must("cluster/member/list", {})["members"]}
        for user in self.must("auth/user/list", {})["users"]:
            found[f"user {user}"] = self.must("auth/user/get", {"name": user}).get("roles")
        for role in set(self.must("auth/role/list", {})["roles"]) - {"root"}:
            found[f"role {role}"] = self.must("auth/role/get", {"role": role}).get("perm")
        return found

    def revision(self) -> int:
        return int(self.must("kv/range", {"key": "AA=="})["header"]["revision"])


def change_at_random(
    apis: list[Api],
    draw: random.Random,
    count: int,
    reads: Sequence[int] = (),
    *,
    checks_all: bool = False,
    keeps_leases: bool = False,
) -> None:
    """Makes requests of all kinds. Many lack a permission, a key or a lease, and etcd logs these, too.

    Transactions read at the revisions in `reads`. `checks_all`: every release of this etcd checks all their parts.
    """

    def key() -> str:
        return b64(f"/{draw.choice('aaab')}/{draw.randrange(12):02}")

    def keys() -> dict[str, str]:
        return {"key": key()} | draw.choice([{}, {}, {"range_end": key()}])

    def put(lease: int) -> dict[str, Any]:
        plain = {"key": key(), "value": b64(str(draw.randrange(3)))}
        kept: list[dict[str, Any]] = [
            {"key": key(), "ignore_value": True, "lease": lease},
            plain | {"ignore_lease": True},
        ]
        return draw.choice([plain, plain, plain | {"lease": lease}, *kept])

    def txn(uses_all: bool, depth: int) -> dict[str, Any]:
        # Before 3.7, what users other than root may do with leases and nested transactions depends on the release.
        ops = [{"request_put": put(draw.randrange(5) if uses_all else 0)}, {"request_delete_range": keys()}]
        ops += [{"request_txn": txn(uses_all, depth - 1)}] if uses_all and depth else []
        ops += [{"request_range": keys() | {"revision": draw.choice(reads)}}] if reads else []
        targets: list[dict[str, Any]] = [{"target": "VERSION", "version": draw.randrange(3)}]
        targets += [{"target": "VALUE", "value": b64("1")}, {"target": "LEASE", "lease": draw.randrange(3)}]
        targets += [{"target": "MOD", "mod_revision": 200}, {"target": "CREATE", "create_revision": 0}]
        compare = keys() | draw.choice(targets) | {"result": draw.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])}
        return {"compare": [compare], "success": draw.sample(ops, 2), "failure": draw.sample(ops, 1)}

    for _ in range(count):
        api, lease = draw.choice(apis), draw.randrange(1, 5)
        requests: list[tuple[str, object]] = [
            ("kv/put", put(lease)),
            ("kv/txn", txn(checks_all or api is apis[0], 2)),
            ("kv/deleterange", keys()),
            ("lease/grant", {"ID": lease, "TTL": draw.randint(3600, 9000)}),
            ("lease/revoke", {"ID": lease}),
        ]
        api.attempt(*draw.choices(requests, [4, 12, 1, 0, 0] if keeps_leases else [10, 6, 1, 2, 1])[0])


def check_logins(url: str, user: str) -> None:
    api, anonymous = Api(url, user), Api(url, user)
    anonymous.headers.clear()
    api.must("kv/range", {"key": b64("/a/01")})
    expect(api.attempt("kv/range", {"key": b64("/b/01")}), None, "a read without the permission")
    expect(anonymous.attempt("kv/range", {"key": b64("/a/01")}), None, "a read without a login")
    expect(anonymous.attempt("auth/authenticate", {"name": user, "password": "wrong"}), None, "a wrong password")


def clean_stop(members: Members, draw: random.Random) -> dict[str, Any]:
    """One member waits, two take over, one of them dies, and the third comes late. Returns the contents."""
    context, urls = members.context, members.clients
    members.start_etcd("--snapshot-count=40")
    api = Api(urls[1])
    api.add_user("root", "/root")
    api.add_user("alice", "/a")
    api.call("auth/enable", {})
    root = Api(urls[1], "root")
    change_at_random([root, Api(urls[2], "alice")], draw, 150)
    root.call("kv/compaction", {"revision": root.revision() - 5})
    # etcd 3.4 stores the lease, but not that it has applied these entries. At its own next start, it deletes the key.
    root.call("kv/put", {"key": b64("stays")})
    root.attempt("kv/put", {"key": b64("stays"), "lease": 9})
    root.attempt("lease/revoke", {"ID": 9})
    root.call("lease/grant", {"ID": 9, "TTL": 3600})
    wanted = root.contents()
    execute(etcdctl(context, urls[1], "--user=root:toor", "snapshot", "save", f"{context.directory}/data/saved"))
    revision = root.revision()
    members.expect_refusal(1, 3, "etcd still runs")
    for source in ([], [f"{context.directory}/data/saved"]):
        expect(f"at revision {revision}," in members.task(2, "dry-run", *source), True, "the report of a dry run")
    members.stop()
    files = members.files_of_etcd()

    members.start_quorate([1])
    wait_for("the names of the missing members", lambda: "m3 at " in context.log("quorate-1"))
    members.processes[1].terminate()
    expect(members.processes[1].wait(DEADLINE_S), 0, "the exit code of a waiting member after SIGTERM")
    members.start_quorate([1, 2])
    root = Api(urls[1], "root")
    expect_same(root.contents(), wanted, "after a clean stop")
    check_logins(urls[2], "alice")
    changed = root.call("kv/put", {"key": b64("later")})["header"]["revision"]
    expect(int(changed), revision + 1, "the revision of the first change")
    with root.open("watch", {"create_request": ALL | {"start_revision": revision + 1}}) as watch:
        event = next(it for it in (json.loads(line)["result"] for line in watch) if not it.get("created"))
    expect(event.get("events", [{}])[0].get("kv", {}).get("mod_revision"), changed, f"the event in {event}")

    later = root.contents()
    members.kill([2])
    members.start_quorate([3])
    expect_same(Api(urls[3], "root").contents(), later, "at a late member")
    members.kill([1, 3])
    expect(members.files_of_etcd(), files, "the files of etcd")
    way_back(members, later)
    return wanted


def without_members(contents: dict[str, Any]) -> dict[str, Any]:
    return {name: found for name, found in contents.items() if not name.startswith("member")}


def way_back(members: Members, wanted: dict[str, Any]) -> None:
    """etcd does not start on the directories of the stopped members, but on what one of them exports."""
    context = members.context
    for member in MEMBERS:
        members.expect_fence(member)
        members.task(member, "clean-up")
        members.expect_fence(member)
    expect(members.files_of_etcd(), {}, "the files of etcd after the clean-up")
    exported = f"{context.directory}/data/exported"
    members.task(1, "export", exported)
    members.restore(exported)
    members.start_etcd()
    found = Api(members.clients[1], "root").contents()
    expect_same(without_members(found), without_members(wanted), "after the way back")
    members.kill()


def restored(members: Members, wanted: dict[str, Any]) -> None:
    members.restore(f"{members.context.directory}/data/saved")
    for name, words in (("snap/db", "truncated"), ("wal/*.wal", "truncated"), ("snap/*.snap", "checksum")):
        file = next((members.directory(1) / "member").glob(name))
        whole = file.rename(file.with_name("whole"))
        with whole.open("rb") as start:
            file.write_bytes(start.read(300))
        members.expect_refusal(1, 65, words)
        whole.rename(file)
    expect((members.directory(1) / "quorate").exists(), False, "a directory after the refusals")
    members.start_quorate([1, 2])
    listed = Api(members.clients[1], "root").must("cluster/member/list", {})["members"]
    expect(sorted(it.get("name", "") for it in listed), ["m1", "m2", "m3"], "the names after a restore")
    members.start_quorate([3])
    for url in members.clients.values():
        expect_same(without_members(Api(url, "root").contents()), without_members(wanted), "after a restore")
    members.kill()


def crash(members: Members, draw: random.Random) -> tuple[dict[str, Any], dict[str, str]]:
    """Kills etcd under load. Returns the contents before the load, and the revisions of its acknowledged writes."""
    urls = members.clients
    members.remove_fences()
    members.start_etcd(*LAZY)
    root = Api(urls[1], "root")
    members.expect_refusal(1, 65, "has changed or appeared")
    members.forget_quorate()
    root.add_user("bob", "/a")
    root.call("auth/user/delete", {"name": "alice"})
    # etcd refuses the second learner, which is in its log by then.
    for _ in range(2):
        root.attempt(
            "cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{members.context.port()}"], "isLearner": True}
        )
    apis = [Api(urls[1], "root"), Api(urls[3], "bob")]
    change_at_random(apis, draw, 300)
    for action in ("ACTIVATE", "DEACTIVATE"):
        apis[0].call("maintenance/alarm", {"action": action, "memberID": 1, "alarm": "NOSPACE"})
        apis[0].attempt("kv/put", {"key": b64(action)})
    wanted, acknowledged = apis[0].contents(), dict[str, str]()

    def write(api: Api, writer: int) -> None:
        with contextlib.suppress(*BROKEN):
            for key in (b64(f"/load/{writer}/{number:07}") for number in itertools.count()):
                if answer := api.attempt("kv/put", {"key": key, "value": key * 300}):
                    acknowledged[key] = answer["header"]["revision"]

    with ThreadPoolExecutor(6) as pool:
        try:
            for writer in range(6):
                pool.submit(write, Api(urls[1 + writer % 3], "root"), writer)
            wait_for("writes", lambda: len(acknowledged) >= 300)
        finally:
            members.kill()
    return wanted, acknowledged


def interrupted_swap(members: Members, draw: random.Random) -> None:
    """Starts changing majorities, and kills them at a random moment after one has read the files of etcd."""

    def reads() -> int:
        return sum(members.context.log(f"quorate-{member}").count("read the data") for member in MEMBERS)

    for _ in range(20 if members.context.is_full else 6):
        chosen = draw.sample(MEMBERS, draw.choice([2, 2, 3]))
        has_work = any(not (members.directory(member) / "quorate/identity.toml").exists() for member in chosen)
        before = reads()
        members.start_quorate(chosen)
        wait_for("a start", lambda: not has_work or reads() > before)  # noqa: B023
        for member in chosen:
            time.sleep(draw.random() * 0.15)
            expect(members.processes[member].poll(), None, f"the exit code of member {member}")
            members.kill([member])


def run(context: Context) -> str:
    members, draw = Members(context), random.Random(context.seed)
    restored(members, clean_stop(members, draw))
    wanted, acknowledged = crash(members, draw)
    interrupted_swap(members, draw)
    members.start_quorate()
    for url in members.clients.values():
        found = Api(url, "root").contents()
        for key, revision in acknowledged.items():
            kv = found.get(f"key {key}", {})
            expect((kv.get("mod_revision"), kv.get("value") == key * 300), (revision, True), "an acknowledged write")
        load = {name for name in found if name.startswith(f"key {b64('/load/')}")}
        # Each write of the load has created one key.
        revised = wanted | {"revision": str(int(wanted["revision"]) + len(load))}
        expect_same(
            {name: it for name, it in found.items() if name not in load},
            revised,
            f"after kill -9 (seed {context.seed})",
        )
    check_logins(members.clients[1], "bob")
    return f"a clean stop, the way back, a restore, kill -9 after {len(acknowledged)} writes, an interrupted swap"


def run_kubernetes(context: Context) -> str:
    create_certificates(context)
    members = Members(context, tls=True)
    files = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
    tls = [f"--{flag}={context.directory / file}" for flag, file in files.items()]
    endpoints = [url.removeprefix("https://") for url in members.clients.values()]

    def control(line: str) -> bool:
        command = etcdctl(context, ",".join(members.clients.values()), *tls, *line.split())
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    members.start_etcd()
    wait_for("etcd", lambda: control("put /a/key 1"))
    # The API server is the user that its certificate names.
    for line in (
        "user add root:toor",
        "user grant-role root root",
        "user add kube --no-password",
        "role add kube",
        "role grant-permission kube readwrite /registry --prefix",
        "role grant-permission kube readwrite compact_rev_key",
        "user grant-role kube kube",
        "user add alice:ecila",
        "role add reader",
        "role grant-permission reader read /a/ --prefix",
        "user grant-role alice reader",
        "auth enable",
    ):
        expect(control(line), True, f"the success of {line}")
    api = ApiServer(context, "apiserver-etcd", endpoints)

    def create(number: int) -> Any:
        return api.call("POST", MAPS, named(f"object-{number}", data={"a": str(number)}))["metadata"]

    def check(wanted: dict[str, Any], what: str) -> dict[str, Any]:
        """A new API server has no cache that could hide a loss."""
        members.start_quorate()
        fresh = ApiServer(context, "apiserver-quorate", endpoints)
        found = versions(fresh)
        expect_same({name: found.get(name) for name in wanted}, wanted, what)
        new = fresh.call("POST", MAPS, named("later"))["metadata"]["resourceVersion"]
        if int(new) <= max(int(version) for _, version in found.values()):
            raise Failure(f"{what}, a new object has the old resourceVersion {new}")
        for line, is_allowed in {
            "--user=root:toor put /b 1": True,
            "--user=alice:ecila get /a/key": True,
            "--user=alice:wrong get /a/key": False,
            "--user=alice:ecila put /a/key 2": False,
            "--user=alice:ecila get /registry/ --prefix": False,
            "get /a/key": False,
        }.items():
            expect(control(line), is_allowed, f"{what}, the success of {line}")
        context.kill(fresh.process)
        members.kill()
        return found

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(context.objects)))
    wanted = versions(api)
    expect(sum("/object-" in name for name in wanted), context.objects, "the number of objects")
    context.kill(api.process)
    members.stop()
    expect(len(check(wanted, "after a clean stop")), len(wanted), "the number of all objects")

    members.forget_quorate()
    members.remove_fences()
    members.start_etcd(*LAZY)
    api, numbers, before = (
        ApiServer(context, "apiserver-etcd", endpoints),
        itertools.count(context.objects),
        len(wanted),
    )

    def write() -> None:
        with contextlib.suppress(Failure, *BROKEN):
            for meta in map(create, numbers):
                wanted[f"/api/v1/configmaps/default/{meta['name']}"] = (meta["uid"], meta["resourceVersion"])

    with ThreadPoolExecutor(8) as pool:
        for _ in range(8):
            pool.submit(write)
        try:
            wait_for("writes", lambda: len(wanted) >= before + 200)
        finally:
            members.kill()
            context.kill(api.process)
    check(wanted, "after kill -9")
    return f"{len(wanted)} objects kept their resourceVersion, after a clean stop and after kill -9 under load"
