"""Runs a release beside the present program: clients against the other's nodes, and rolling upgrades."""

import sys

from cluster import DEADLINE_S, SMALL_FILES, Cluster, Program, expect, wait_for
from load import Load

JOBS = "[mapreduce]\nenabled = true\n"


def check(old: Program, new: Program) -> None:
    for shards in (1, 3):
        for clients, nodes in ((old, new), (new, old)):
            with Cluster(shards=shards, extra=SMALL_FILES + JOBS) as cluster:
                cluster.start(nodes)
                cluster.wait_until_healthy(clients)
                use_keys(cluster, clients)
                use_leases_and_locks(cluster, clients)
                use_python_client(cluster, clients)
                run_job(cluster, clients)
                administer(cluster, clients)
            print(f"ok: clients of {clients.name} with nodes of {nodes.name}, shards: {shards}", flush=True)
        writes = upgrade_under_load(old, new, shards)
        print(f"ok: rolling upgrade from {old.name} during {writes} writes, shards: {shards}", flush=True)


def expect_output(cluster: Cluster, program: Program, command: str, expected: str, stdin: str = "") -> None:
    expect(cluster.run(program, *command.split(), stdin=stdin), expected, f"`{command}` of {program.name}")


def expect_refusal(cluster: Cluster, program: Program, command: str) -> None:
    name, *words = command.split()
    done = cluster.attempt(program, name, "--timeout", f"{DEADLINE_S}s", *words)
    expect(done.returncode, 1, f"exit code of `{command}` of {program.name} ({done.stderr})")


def use_keys(cluster: Cluster, program: Program) -> None:
    expect_output(cluster, program, "put {k}a one", "version 1\n")
    expect_output(cluster, program, "append {k}a +two", "version 2\n")
    expect_output(cluster, program, "cas {k}b 0 three", "version 1\n")
    expect_refusal(cluster, program, "cas {k}b 0 four")
    expect_output(cluster, program, "batch", "version 2\ndeleted\n", "check {k}b 1\nput {k}b five\ndel {k}a\n")
    expect_refusal(cluster, program, "get {k}a")
    expect_output(cluster, program, "put --hex 00ff ff00 --ttl 60m --stateless", "version 1\n")
    expect(cluster.json(program, "get", "--hex", "00ff")["value"], {"hex": "ff00"}, "a binary value")
    cluster.run(program, "incr", "count", "7")
    expect_output(cluster, program, "range a", "count\t7\n{k}b\tfive\n")
    expect_output(cluster, program, "del count", "deleted\n")


def use_leases_and_locks(cluster: Cluster, program: Program) -> None:
    lease = cluster.run(program, "lease", "grant", "60m", "--for", "leased").strip()
    expect_output(cluster, program, f"put leased here --lease {lease}", "version 1\n")
    expect_output(cluster, program, f"lease renew {lease}", f"{lease}\n")
    expect_output(cluster, program, f"lease revoke {lease}", "revoked\n")
    expect_refusal(cluster, program, "get leased")
    script = f'echo "$QUORATE_FENCE"; "$0" put {{l}}k v --fence "$QUORATE_FENCE" --timeout {DEADLINE_S}s'
    locked = cluster.run(program, "lock", "l", "--ttl", "5m", "--", "sh", "-c", script, str(program.binary))
    fence, written = locked.splitlines()
    expect(written, "version 1", "a put with the fence of the holder")
    expect_refusal(cluster, program, f"put {{l}}k late --fence {fence}")


def use_python_client(cluster: Cluster, program: Program) -> None:
    client = [sys.executable, str(program.source / "examples/client.py"), "--timeout", str(DEADLINE_S)]
    for command, code, expected in [
        ("put py/1 one", 0, "version 1\n"),
        ("cas py/2 0 two", 0, "version 1\n"),
        ("cas py/1 1 three", 0, "version 2\n"),
        ("cas py/1 1 four", 1, ""),
        ("get py/1", 0, "three (version 2)\n"),
        ("list py/", 0, "py/1 = three (version 2)\npy/2 = two (version 1)\n"),
    ]:
        done = cluster.execute([*client, "--nodes", ",".join(cluster.addresses), *command.split()])
        what = f"`client.py {command}` of {program.name} ({done.stderr})"
        expect((done.returncode, done.stdout), (code, expected), what)


def run_job(cluster: Cluster, program: Program, output: str = "counts") -> None:
    (cluster.directory / "words.txt").write_text("to be or not to be\n")
    cluster.run(program, "mr", "run", "wc", "--input", "words.txt", "--output", output, "--cluster")
    lines = [line for part in (cluster.directory / output).glob("part*") for line in part.read_text().splitlines()]
    expect(sorted(lines), ["be\t2", "not\t1", "or\t1", "to\t2"], f"output of a job of {program.name}")


def administer(cluster: Cluster, program: Program) -> None:
    for command in ("tree", "node list", "shard list", "user list", "mr list", "mr workers"):
        cluster.run(program, *command.split())
    keys = sum(not key.startswith("_quorate/") for key in cluster.run(program, "range", "--keys-only").splitlines())
    expect(cluster.json(program, "backup", "backup")["keys"], keys, f"keys in a backup of {program.name}")


def upgrade_under_load(old: Program, new: Program, shards: int) -> int:
    """Follows docs/operations.md, while both programs write and the old one holds a lock. Returns the writes."""
    with Cluster(shards=shards, extra=SMALL_FILES + JOBS) as cluster:
        cluster.start(old)
        cluster.wait_until_healthy(old)
        # The command ends when its input is closed. `lock` exits with 3 if it has lost the lock before.
        script = 'echo "$QUORATE_FENCE" > fence.tmp && mv fence.tmp fence && cat'
        holder = cluster.spawn(old, "holder", "lock", "held", "--ttl", "15s", "--", "sh", "-c", script)
        wait_for("the lock", (cluster.directory / "fence").exists)
        fence = (cluster.directory / "fence").read_text().strip()
        token = cluster.json(old, "lock", "held", "--status")["holder"]["token"]
        with Load(cluster, commands=[old, new], streams=[old, new]) as load:
            load.wait_for_progress()
            for node in cluster.nodes:
                cluster.stop(node)
                load.wait_for_progress()
                cluster.start(new, node)
                cluster.wait_until_healthy(old)
                load.wait_for_progress()
                run_job(cluster, old, f"counts-{node}")
                expect_output(cluster, old, f"put {{held}}k v --fence {fence}", f"version {node}\n")
                expect_refusal(cluster, new, "lock held --no-wait -- true")
        load.expect_no_errors()
        load.expect_exactly_once(new)
        assert holder.stdin, "the input is a pipe"
        holder.stdin.close()
        expect(holder.wait(DEADLINE_S), 0, "exit code of the holder of the lock")
        later = int(cluster.run(new, "lock", "held", "--", "sh", "-c", "echo $QUORATE_FENCING_TOKEN"))
        expect(later > token, True, f"the fencing token {later} is greater than the earlier {token}")
        cluster.expect_equal_replicas(new)
        return len(load.acknowledged)
