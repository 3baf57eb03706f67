"""The commands of etcdctl."""

import json
import signal
import subprocess
from pathlib import Path

from launcher import Failure, wait_for
from support import Cluster, Context, execute, expect


class Etcdctl:
    def __init__(self, context: Context, *endpoints: str) -> None:
        program = context.etcd_program("etcdctl")
        self.command: list[str | Path] = [program, "--command-timeout=60s", "--dial-timeout=60s"]
        self.command += ["--endpoints", ",".join(endpoints)]

    def __call__(self, line: str, stdin: str = "") -> list[str]:
        return execute([*self.command, *line.split()], stdin).split()

    def check(self, line: str, wanted: str, stdin: str = "") -> None:
        expect(self(line, stdin), wanted.split(), f"etcdctl {line}")

    def check_error(self, line: str, wanted: str, code: int = 1) -> None:
        if wanted not in (errors := execute([*self.command, *line.split()], code=code)):
            raise Failure(f"etcdctl {line}: expected the error {wanted!r}, found {errors!r}")


def wait_for_words(context: Context, log: str, wanted: str) -> None:
    wait_for(f"{wanted!r} in {log}.log", lambda: wanted in " ".join(context.log(log).split()))


def keys(context: Context, cluster: Cluster, ctl: Etcdctl) -> None:
    ctl.check("put a 1", "OK")
    expect(cluster.quorate("get", "a").strip(), "1", "quorate get a")
    first = json.loads(ctl("get a -w json")[0])["header"]["revision"]
    expect(first, 2, "the revision of the first put")
    context.start("watch", [*ctl.command, "watch", "--prefix", "a", "--prev-kv", f"--rev={first}"])
    cluster.quorate("put", "a", "2")
    ctl.check("put ab 3", "OK")
    ctl.check("get --prefix a --order=DESCEND", "ab 3 a 2")
    ctl.check(f"get a --rev={first}", "a 1")
    ctl.check("get a --consistency=s", "a 2")
    ctl.check("txn", "SUCCESS OK a 2", 'value("a") = "2"\n\nput b 4\nget a\n\nput b 5\n\n')
    ctl.check("txn", "FAILURE b 4", 'mod("a") < "1"\n\ndel b\n\nget b\n\n')
    ctl.check("del --prefix a --prev-kv", "2 a 2 ab 3")
    wait_for_words(context, "watch", "PUT a 1 PUT a 1 a 2 PUT ab 3 DELETE a 2 a DELETE ab 3 ab")
    ctl.check(f"compaction {first + 2}", f"compacted revision {first + 2}")
    ctl.check_error(f"get a --rev={first}", "required revision has been compacted")
    ctl.check_error(f"watch a --rev={first}", "required revision has been compacted", code=5)


def leases(ctl: Etcdctl) -> None:
    lease = ctl("lease grant 600")[1]
    ctl.check(f"put leased x --lease={lease}", "OK")
    ctl.check(f"lease keep-alive --once {lease}", f"lease {lease} keepalived with TTL(600)")
    expect(ctl(f"lease timetolive --keys {lease}")[-1], "keys([leased])", "the keys of the lease")
    ctl.check("lease list", f"found 1 leases {lease}")
    ctl.check(f"lease revoke {lease}", f"lease {lease} revoked")
    ctl.check("get leased", "")
    short = ctl("lease grant 5")[1]
    ctl.check(f"put expiring x --lease={short}", "OK")
    wait_for("the end of a lease", lambda: not ctl("get expiring"))


def queues(context: Context, ctl: Etcdctl) -> None:
    ctl.check("lock door echo inside", "inside")
    for command, rest in (("lock", []), ("elect", ["first"])):
        first = context.start(f"{command}-1", [*ctl.command, command, "queue", *rest])
        wait_for_words(context, f"{command}-1", "queue/")
        second = context.start(f"{command}-2", [*ctl.command, command, "queue", *rest])
        wait_for("the second in the queue", lambda: len(ctl("get --prefix --keys-only queue/")) == 2)
        expect(context.log(f"{command}-2"), "", f"the output of the second `{command}`")
        first.send_signal(signal.SIGINT)
        wait_for_words(context, f"{command}-2", "queue/")
        second.send_signal(signal.SIGINT)
        wait_for("an empty queue", lambda: not ctl("get --prefix queue/"))


def members(cluster: Cluster, ctl: Etcdctl) -> None:
    listed = json.loads(ctl("member list -w json")[0])["members"]
    urls = [[f"http://{address}"] for address in cluster.etcd.values()]
    expect([member["clientURLs"] for member in listed], urls, "the URLs of the members")
    statuses = json.loads(ctl("endpoint status --cluster -w json")[0])
    expect(len({status["Status"]["header"]["cluster_id"] for status in statuses}), 1, "the number of cluster IDs")
    expect({status["Status"]["header"]["member_id"] for status in statuses}, set(cluster.NODES), "the members")
    ctl("endpoint health --cluster")
    revision = json.loads(ctl("get a -w json")[0])["header"]["revision"]
    hashes = json.loads(ctl(f"endpoint hashkv --cluster --rev={revision} -w json")[0])
    expect(len({found["HashKV"]["hash"] for found in hashes}), 1, "the number of different hashes")
    ctl.check("alarm list", "")
    ctl("defrag")
    ctl.check_error("member remove 9", "etcdserver: member not found")


def move_leader(context: Context, cluster: Cluster) -> None:
    def is_moved() -> bool:
        leader = cluster.wait_until_ready()
        target = leader % len(cluster.NODES) + 1
        # It is refused while the target lags.
        command = [*Etcdctl(context, cluster.etcd[leader]).command, "move-leader", str(target)]
        done = subprocess.run(command, capture_output=True, check=False)
        return done.returncode == 0 and cluster.wait_until_ready() == target

    wait_for("move-leader", is_moved)


def run_perf(context: Context) -> str:
    """Runs `check perf`, which takes a minute. Its judgement of the speed counts only in a full run."""
    process = context.start("perf", [*Etcdctl(context, *Cluster(context).etcd.values()).command, "check", "perf"])
    wait_for("the end of check perf", lambda: process.poll() is not None, 600)
    output = context.log("perf")
    verdicts = [line for line in output.splitlines() if "Throughput" in line or "Slowest" in line or "Stddev" in line]
    if len(verdicts) != 3 or "too many errors" in output or (context.is_full and process.returncode != 0):
        raise Failure(f"check perf: {output[-1000:]}")
    return "; ".join(verdicts)


def mirror(context: Context, ctl: Etcdctl, other: str) -> None:
    ctl.check("put mirrored/before 1", "OK")
    context.start("make-mirror", [*ctl.command, "make-mirror", "--prefix=mirrored/", other])
    copy = Etcdctl(context, other)
    wait_for("the copy", lambda: copy("get mirrored/before"))
    ctl.check("put mirrored/later 2", "OK")
    ctl.check("del mirrored/before", "1")
    wait_for("the changes", lambda: copy("get --prefix mirrored/") == ["mirrored/later", "2"])


def run(context: Context) -> str:
    cluster = Cluster(context)
    ctl = Etcdctl(context, *cluster.etcd.values())
    keys(context, cluster, ctl)
    leases(ctl)
    queues(context, ctl)
    members(cluster, ctl)
    mirror(context, ctl, Cluster(context, "other").etcd[1])
    move_leader(context, cluster)
    return " ".join(ctl("version")[:3])
