"""Upgrades all nodes while the feature level is held, and takes them back to the release, under load."""

import json
from typing import Any

from beside import JOBS, expect_no_alarm, run_job
from cluster import SMALL_FILES, Cluster, Program, expect, wait_for
from etcd_load import EtcdLoad
from load import Load

# The first release to which the manual promises a way back.
FIRST = [0, 5, 0]
# On a busy machine, the default causes one election after the other, and calls through etcd's API time out.
PATIENT = "[raft]\nelection_timeout_ms = 1000\n"
# Keys of several shards.
SPREAD = [f"spread/{number}" for number in range(8)]


def status(cluster: Cluster, program: Program) -> Any:
    return json.loads(cluster.attempt(program, "status", "--json").stdout)


def check(old: Program, new: Program) -> None:
    """Follows "Keep a way back" in docs/upgrade.md."""
    with Cluster(shards=2, extra=SMALL_FILES + JOBS + PATIENT) as cluster:
        version = cluster.attempt(old, "--version").stdout.split()[-1]
        if [int(number) for number in version.split(".")] < FIRST:
            return
        etcd = EtcdLoad(cluster.add_etcd_port("main"))
        cluster.start(old)
        cluster.wait_until_healthy(old)
        level = status(cluster, old)["nodes"][0]["status"]["level"]
        # It stays set, also for the release.
        cluster.environment["QUORATE_HOLD_LEVEL"] = str(level)
        with Load(cluster, commands=[old, new], streams=[new], pause_s=0.1) as load, etcd:

            def restart(program: Program, node: int) -> None:
                with etcd.restarting(node):
                    cluster.stop(node)
                    # A node that cannot read its files would heal, and the other nodes would hide that.
                    done = cluster.attempt(old, "check", str(cluster.data_dir(node)))
                    expect(done.returncode, 0, f"`check` of {old.name} on n{node} ({done.stdout}{done.stderr})")
                    cluster.start(program, node)
                    cluster.wait_until_healthy(program)
                load.wait_for_progress(3)
                etcd.wait_for_progress()

            for node in cluster.nodes:
                restart(new, node)
            lease = write_records(cluster, new, "in snapshots")
            take_snapshots(cluster, new)
            write_records(cluster, new, "in logs")
            cluster.run(new, "backup", "backups/")
            upgrade = status(cluster, new)["upgrade"]
            found = upgrade["level"], upgrade["held_by"], upgrade["way_back_to"]
            # If the present program has no higher level, there is nothing to hold, and the way back never closes.
            is_held = json.loads(cluster.attempt(new, "version", "--json").stdout)["level"] > level
            expected = (level, list(cluster.nodes), version) if is_held else (level, [], None)
            expect(found, expected, "the level, its holders and the way back")
            for node in cluster.nodes:
                restart(old, node)
        load.expect_no_errors()
        load.expect_exactly_once(old)
        etcd.expect_nothing_lost()
        cluster.expect_equal_replicas(old)
        expect_no_alarm(cluster, old)
        cluster.run(old, "lease", "renew", lease)
        expect_records(cluster, old)
        with Cluster(groups=[1], shards=2) as copy:
            copy.start(old)
            copy.run(old, "restore", str(next(cluster.directory.glob("backups/*.backup"))))
            expect_records(copy, old)
    print(f"ok: to the present program and back to {old.name} during {len(load.acknowledged)} writes", flush=True)


def write_records(cluster: Cluster, program: Program, value: str) -> str:
    """Stores what the load does not: a job, a user, a transaction over shards, and a lease, which it returns."""
    name = value.split()[-1]
    run_job(cluster, program, name)
    cluster.run(program, "user", "add", name, "--read", "spread/")
    # These may be refused at the held level, but must not store what the release cannot read.
    for command in (f"user rotate {name} --overlap 60m", f"undo --prefix {name} --since 1m --yes"):
        expect(cluster.attempt(program, *command.split()).returncode in (0, 1), True, f"`{command}` is understood")
    cluster.run(program, "batch", stdin="".join(f"put {key} {name}\n" for key in SPREAD))
    lease = cluster.run(program, "lease", "grant", "60m", "--for", name).strip()
    cluster.run(program, "put", name, value, "--lease", lease)
    return lease


def expect_records(cluster: Cluster, program: Program) -> None:
    expect([cluster.run(program, "get", key).strip() for key in SPREAD], ["logs"] * len(SPREAD), "a transaction")
    users = cluster.run(program, "user", "list")
    for name in ("snapshots", "logs"):
        expect(cluster.run(program, "get", name).strip(), f"in {name}", "a key with a lease")
        expect(name in users, True, f"the user {name} is in {users}")


def take_snapshots(cluster: Cluster, program: Program) -> None:
    """Writes until each replica, also of the system shard, has a snapshot of all that was written so far."""
    goals = {replica["shard"]: replica["last"] for replica in cluster.replicas(program)}
    filler = "".join(f"put filler/{number} {'x' * 16384}\n" for number in range(8))

    def are_taken() -> bool:
        cluster.run(program, "batch", "--no-atomic", stdin=filler)
        return all(replica["snapshot"] >= goals[replica["shard"]] for replica in cluster.replicas(program))

    wait_for("snapshots of all replicas", are_taken)
