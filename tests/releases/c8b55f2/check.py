"""Runs c8b55f2 beside the present program: its data is migrated, and its clients use new nodes."""

import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))

from beside import expect_output, expect_refusal, use_python_client
from cluster import DEADLINE_S, Cluster, Failure, Program, expect, wait_for
from first_protocol import Conversation
from histories import converse, make_data, old_cluster
from load import Load

MIGRATE = ("migrate", "--config", "cluster.toml", "--data", "data")


def check(old: Program, new: Program) -> None:
    use_old_clients(old, new)
    print(f"ok: clients of {old.name} with nodes of {new.name}", flush=True)
    print(f"ok: {append_during_failures(old, new)} appends of {old.name} while leaders are killed", flush=True)
    compare_answers(old, new, seed=2)
    print(f"ok: random requests and a random log of {old.name}", flush=True)
    for migrate in (migrate_with_up, migrate_on_each_machine):
        for lose_leader in (False, True):
            writes = migrate_after_kill(old, new, migrate, lose_leader)
            lost = ", without the directory of the leader" if lose_leader else ""
            print(f"ok: {migrate.__name__} has {writes} writes of {old.name}{lost}", flush=True)


def use_old_clients(old: Program, new: Program) -> None:
    with Cluster() as cluster:
        cluster.start(new)
        cluster.wait_until_healthy(old)
        expect_output(cluster, old, "put a one", "version 1\n")
        expect_output(cluster, old, "append a +two", "version 2\n")
        expect_output(cluster, old, "get a", "one+two")
        expect_output(cluster, old, "cas b 0 three", "version 1\n")
        expect_refusal(cluster, old, "cas b 0 four")
        cluster.run(old, "batch", stdin="check b version=1\nput b five\nput b six version=2\ndel a\n")
        expect(cluster.attempt(old, "batch", stdin="put b no\ncheck b version=3\n").returncode, 1, "a failed batch")
        expect_refusal(cluster, old, "get a")
        lease = cluster.run(old, "lease", "grant", "60m").split()[0]
        expect_output(cluster, old, f"put c leased --lease {lease} --stateless", "version 1\n")
        for program in (old, new):
            expect_output(cluster, program, "range", "b\tsix\nc\tleased\n")
        cluster.run(old, "lease", "renew", lease)
        cluster.run(old, "lease", "revoke", lease)
        expect_output(cluster, old, "del b", "deleted\n")
        expect_output(cluster, old, "range", "")
        use_python_client(cluster, old)
        cluster.run(old, "tree")
        for command in ("lock l -- true", "lock l --status", "mr list"):
            expect_remedy(cluster, old, command)
    with Cluster(shards=2) as cluster:
        cluster.start(new)
        cluster.wait_until_healthy(new)
        expect_remedy(cluster, old, "put a one")


def expect_remedy(cluster: Cluster, old: Program, command: str) -> None:
    done = cluster.attempt(old, *command.split())
    if done.returncode == 0 or "upgrade it to the version of the cluster" not in done.stderr:
        raise Failure(f"`{command}` of {old.name} names no remedy: {done.stderr}")


def leader(cluster: Cluster, old: Program) -> int:
    def find() -> int | None:
        rows = (line.split() for line in cluster.attempt(old, "status").stdout.splitlines())
        return next((int(row[1][1:]) for row in rows if row[2:3] == ["leader"]), None)

    return wait_for("a leader", find)


def append_during_failures(old: Program, new: Program) -> int:
    with Cluster() as cluster:
        cluster.start(new)
        with Load(cluster, commands=[old] * 4) as load:
            for _ in range(5):
                load.wait_for_progress()
                cluster.kill(victim := leader(cluster, old))
                load.wait_for_progress()
                cluster.start(new, victim)
        load.expect_no_errors()
        load.expect_exactly_once(new)
        return len(load.acknowledged)


def compare_answers(old: Program, new: Program, seed: int) -> None:
    """Repeats what the fixtures hold, with other and longer histories."""
    with old_cluster() as cluster:
        cluster.start(old)
        steps = converse(cluster, seed, length=3000)
    with old_cluster() as cluster:
        cluster.start(new)
        Conversation(cluster).replay(steps)
    with old_cluster(groups=2) as cluster:
        found = make_data(cluster, old, seed, length=3000)
        migrate_on_each_machine(cluster, new)
        Conversation(cluster).replay(found["steps"])


def migrate_after_kill(
    old: Program, new: Program, migrate: Callable[[Cluster, Program], None], lose_leader: bool
) -> int:
    """Kills a cluster under load, one of whose followers lags behind, and migrates it."""
    with old_cluster() as cluster:
        cluster.start(old)
        cluster.wait_until_healthy(old)
        bench = cluster.spawn(old, "bench", "bench", "put", "--seconds", "600", "--keys", "2000")
        with Load(cluster, commands=[old] * 4, timeout_s=3) as load:
            wait_for("acknowledged writes", lambda: len(load.acknowledged) > 50)
            first = leader(cluster, old)
            cluster.kill(first % 3 + 1)
            before = len(load.acknowledged)
            wait_for("writes without the follower", lambda: len(load.acknowledged) > before + 50)
            cluster.kill()
        bench.kill()
        if lose_leader:
            shutil.rmtree(cluster.data_dir(first))
        migrate(cluster, new)
        load.expect_exactly_once(new)
        cluster.expect_equal_replicas(new)
        return len(load.acknowledged)


def migrate_with_up(cluster: Cluster, new: Program) -> None:
    """Kills `up` ever later, until it has migrated all directories."""
    rng, limit_s = random.Random(1), 0.01

    def is_migrated(node: int) -> bool:
        identity = cluster.data_dir(node) / "identity.toml"
        return identity.exists() and "format = 2" in identity.read_text()

    while not all(map(is_migrated, cluster.nodes)):
        up = cluster.spawn(new, "up", "up", *MIGRATE[1:])
        try:
            raise Failure(f"`up` exits with {up.wait(limit_s := limit_s * rng.uniform(1, 1.3))}")
        except subprocess.TimeoutExpired:
            up.kill()
            up.wait()
    # The nodes of a killed launcher end a moment later.
    wait_for("the nodes to end", lambda: cluster.attempt(new, *MIGRATE).returncode == 0)
    cluster.spawn(new, "up", "up", *MIGRATE[1:])


def migrate_on_each_machine(cluster: Cluster, new: Program) -> None:
    """Runs the command for each node, and kills and repeats them ever later, until all have succeeded."""
    rng, pause_s, deadline = random.Random(1), 0.02, time.monotonic() + DEADLINE_S

    def start(node: int) -> subprocess.Popen[bytes]:
        return cluster.spawn(new, f"migrate-{node}", *MIGRATE, "--id", str(node), "--timeout", "15s")

    running = {node: start(node) for node in cluster.nodes}
    while running:
        time.sleep(pause_s := pause_s * 1.2)
        expect(time.monotonic() < deadline, True, "the migration ends")
        victim = rng.choice(list(running))
        # A node that has its copy no longer needs the others, and waits for its time-out if it has missed their end.
        if not (cluster.data_dir(victim) / "cluster-map").exists():
            running[victim].kill()
            running[victim].wait()
            running[victim] = start(victim)
        for node, process in list(running.items()):
            if process.poll() is not None:
                expect(running.pop(node).returncode, 0, f"exit code of `migrate` for n{node}")
    cluster.start(new)
