"""Kills etcd under random transactions, and compares a takeover and the way back with a restart of etcd itself.

Which unacknowledged entries survive depends on the majority that starts. So both programs start with the same two
members, of which the one with the newer log must win.
"""

import contextlib
import random
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from check_import import b64, etcdctl, expect_same
from check_takeover import BROKEN, LAZY, MEMBERS, Api, Members, change_at_random
from launcher import OPENER, wait_for
from support import Context, execute, expect, get_json


def minor(version: str) -> int:
    return int(version.split(".")[1]) if version.startswith("3.") else 0


def settled_version(url: str) -> str | None:
    """Returns the version once etcd has recorded it."""
    versions = get_json(f"{url}/version")
    return str(versions["etcdserver"]) if minor(versions["etcdcluster"]) == minor(versions["etcdserver"]) else None


def start_etcd(members: Members, is_lazy: bool) -> str:
    """Returns its version. A lazy etcd has the whole load only in its log; another one also makes snapshots."""
    members.start_etcd(*(LAZY if is_lazy else ["--snapshot-count=50"]))
    for url in members.clients.values():
        version: str = wait_for("the version", lambda: settled_version(url))  # noqa: B023
    return version


def identities(api: Api) -> dict[str, Any]:
    listed = api.must("cluster/member/list", {})
    return {"cluster": listed["header"]["cluster_id"]} | {it["ID"]: it["peerURLs"] for it in listed["members"]}


def contents(members: Members, member: int) -> dict[str, Any]:
    """Waits until all members have announced their URLs."""
    api = Api(members.clients[member], "root")
    wait_for("the URLs", lambda: all("clientURLs" in it for it in api.must("cluster/member/list", {})["members"]))
    return api.contents()


def crash(members: Members, draw: random.Random, version: int, is_lazy: bool) -> None:
    clients = [[Api(url, user) for user in ("root", "alice")] for url in members.clients.values()]
    root = clients[0][0]
    change_at_random(clients[0], draw, 60)
    # etcd 3.4 would apply the changes of leases after the last put twice.
    revision = int(root.must("kv/put", {"key": b64("mark")})["header"]["revision"])
    root.call("kv/compaction", {"revision": revision, "physical": True})
    for url in members.clients.values():
        wait_for("the compaction", lambda: has_compacted(url))  # noqa: B023
    # Before 3.7, a failing read makes the members differ. They agree again only if all of them replay it.
    reads = [0, revision - 1, revision, revision + 40, 1 << 40] if is_lazy or version >= 7 else []

    def write(apis: list[Api], seed: float) -> None:
        with contextlib.suppress(*BROKEN):
            change_at_random(apis, random.Random(seed), 10**9, reads, checks_all=version >= 7, keeps_leases=True)

    with ThreadPoolExecutor(len(clients)) as pool:
        try:
            writers = [pool.submit(write, apis, draw.random()) for apis in clients]
            last = revision + draw.randrange(150, 300)
            wait_for("writes", lambda: root.revision() >= last)
        finally:
            members.kill()
    for writer in writers:
        writer.result()


def has_compacted(url: str) -> bool:
    """Each member writes its database when it compacts, which must not happen under the load."""
    with OPENER.open(f"{url}/metrics", timeout=30) as response:
        pattern = rb"db_compaction_total_duration_milliseconds_count [1-9]"
        return re.search(pattern, response.read()) is not None


def restart(members: Members, majority: list[int]) -> dict[str, Any]:
    """Returns what etcd serves after a restart, and puts its files back as they were."""
    data = members.context.directory / "data"
    for member in majority:
        execute(["cp", "-a", "--sparse=always", members.directory(member), data / f"copy{member}"])
    members.start_etcd(members=majority)
    found = contents(members, majority[0])
    expect_same(contents(members, majority[1]), found, "at two members of etcd")
    members.kill()
    for member in majority:
        shutil.rmtree(members.directory(member))
        (data / f"copy{member}").rename(members.directory(member))
    return found


def go_back(members: Members, member: int, is_offline: bool) -> None:
    saved = members.context.directory / "data/back"
    if not is_offline:
        execute(etcdctl(members.context, members.clients[member], "--user=root:toor", "snapshot", "save", str(saved)))
    members.kill()
    if is_offline:
        members.task(member, "export", str(saved))
    members.restore(str(saved))
    saved.unlink()


def run(context: Context) -> str:
    members, draw = Members(context), random.Random(context.seed)
    members.start_quorate()
    of_quorate = identities(Api(members.clients[1]))
    members.kill()
    for member in MEMBERS:
        shutil.rmtree(members.directory(member), ignore_errors=True)
    is_lazy = True
    version = start_etcd(members, is_lazy)
    api = Api(members.clients[1])
    expect_same(of_quorate, identities(api), "the IDs of a new cluster")
    api.add_user("root", "/root")
    api.add_user("alice", "/a")
    api.call("auth/enable", {})
    rounds = 10 if context.is_full else 2
    for number in range(rounds):
        what = f"in round {number} (seed {context.seed})"
        crash(members, draw, minor(version), is_lazy)
        if minor(version) >= 7:
            for file in (context.directory / "data").rglob("*.snap"):
                file.unlink()
        majority = draw.sample(MEMBERS, 2)
        wanted = restart(members, majority)
        if minor(version) >= 6:
            report = members.task(majority[0], "dry-run")
            expect(f"version of etcd: 3.{minor(version)}" in report, True, f"the version in {report}")
        members.start_quorate(majority)
        for member in majority:
            expect_same(contents(members, member), wanted, f"after the takeover {what}")
        go_back(members, majority[0], is_offline=is_lazy)
        is_lazy = not is_lazy
        start_etcd(members, is_lazy)
        expect_same(contents(members, 1), wanted, f"after the way back {what}")
    replayed = [re.findall(r"replayed=(\d+)", log.read_text()) for log in context.directory.glob("quorate-*.log")]
    most = max(int(count) for counts in replayed for count in counts)
    expect(most >= 100, True, f"a long replay, instead of {most} entries")
    return f"etcd {version} was killed {rounds} times, with up to {most} entries only in its log"
