"""Runs a release beside the present program: clients against the other's nodes, and rolling upgrades."""

import gzip
import json
import sys
from contextlib import nullcontext
from functools import partial
from itertools import accumulate

import beside_logins
from cluster import DEADLINE_S, SMALL_FILES, Cluster, Program, expect, wait_for
from etcd_load import EtcdLoad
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
                share_locks(cluster, old, new)
                if old.has_limits_and_periods:
                    share_limit_and_period(cluster, clients, nodes)
                    share_queue_of_limit(cluster, old, new)
                use_python_client(cluster, clients)
                run_job(cluster, clients)
                if old.has_level_6:
                    use_history(cluster, clients)
                    run_job_with_options(cluster, clients)
                # The changelog says that jobs in Python need upgraded workers.
                if old.has_python_jobs and nodes is new:
                    run_job(cluster, clients, "python-counts", str(clients.source / "examples/word_count.py"))
                administer(cluster, clients)
            print(f"ok: clients of {clients.name} with nodes of {nodes.name}, shards: {shards}", flush=True)
        writes = upgrade_under_load(old, new, shards)
        print(f"ok: rolling upgrade from {old.name} during {writes}, shards: {shards}", flush=True)
    if old.has_level_6:
        use_port_without_replica(old, new)
        print(f"ok: an etcd port whose only replica has another version, with {old.name}", flush=True)
    if old.has_logins:
        beside_logins.check(old, new)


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


def share_locks(cluster: Cluster, old: Program, new: Program) -> None:
    """Each caller holds the lock until its input is closed."""
    callers = []

    def enqueue(number: int, program: Program) -> None:
        script = f"echo in {number} >> turns; cat; echo out {number} >> turns"
        callers.append(cluster.spawn(program, "shared", "lock", "shared", "--ttl", "5m", "--", "sh", "-c", script))
        wait_for("a holder", (cluster.directory / "turns").exists)
        wait_for("the queue", lambda: cluster.json(new, "lock", "shared", "--status")["waiting"] == number)

    for number, program in enumerate([new, old, new, old]):
        enqueue(number, program)
    for caller in callers:
        caller.communicate(timeout=DEADLINE_S)
        expect(caller.returncode, 0, "exit code of a caller of the shared lock")
    turns = "".join(f"in {number}\nout {number}\n" for number in range(len(callers)))
    expect((cluster.directory / "turns").read_text(), turns, "the turns of both programs")
    holder = cluster.spawn(new, "limited", "lock", "shared", "--limit", "2", "--", "sh", "-c", ": > limited; cat")
    wait_for("a holder with a limit", (cluster.directory / "limited").exists)
    expect_refusal(cluster, old, "lock shared --no-wait -- true")
    holder.communicate(timeout=DEADLINE_S)


def share_limit_and_period(cluster: Cluster, first: Program, second: Program) -> None:
    def holding(program: Program) -> list[str]:
        return [str(program.binary), "lock", "pair", "--limit", "2", "--no-wait", f"--timeout={DEADLINE_S}s", "--"]

    for callers, code in (([first, second], 0), ([first, second, first], 1), ([first, first, second], 1)):
        done = cluster.execute([word for program in callers for word in holding(program)] + ["true"])
        expect(done.returncode, code, f"exit code of {len(callers)} holders with a limit of 2 ({done.stderr})")
    expect_output(cluster, first, "lock daily --once-per 1d -- echo ran", "ran\n")
    expect_output(cluster, second, "lock daily --once-per 1d -- echo ran", "")


def share_queue_of_limit(cluster: Cluster, old: Program, new: Program) -> None:
    """Callers of both programs wait for the slots of one lock, and note when they begin and end."""
    script = 'echo "+1 $QUORATE_FENCING_TOKEN" >> pool; cat; echo "-1 0" >> pool'
    words = ["lock", "pool", "--limit", "3", "--ttl", "5m", "--", "sh", "-c", script]

    def notes() -> list[list[int]]:
        file = cluster.directory / "pool"
        return [list(map(int, line.split())) for line in file.read_text().splitlines()] if file.exists() else []

    def has_state(begun: int, waiting: int) -> bool:
        found = sum(step > 0 for step, _ in notes()), cluster.json(old, "lock", "pool", "--status")["waiting"]
        return found == (begun, waiting)

    callers = []
    for program in [old, new, old, new, old, old, new, new, old, new]:
        callers.append(cluster.spawn(program, "pool", *words))
        wait_for("the caller", partial(has_state, min(len(callers), 3), max(len(callers) - 3, 0)))
    # Each caller ends when its input is closed, so this hangs unless they get their slots in order.
    for ended, caller in enumerate(callers, 1):
        caller.communicate(timeout=DEADLINE_S)
        expect(caller.returncode, 0, "exit code of a caller of the lock with a limit")
        wait_for("the next holder", partial(has_state, min(ended + 3, len(callers)), max(len(callers) - ended - 3, 0)))
    expect(max(accumulate(step for step, _ in notes())), 3, "the most holders of both programs")
    tokens = [token for step, token in notes() if step > 0]
    expect(tokens, sorted(set(tokens)), "the fencing tokens of both programs")


def python_client(cluster: Cluster, program: Program) -> list[str]:
    script = program.source / "examples/client.py"
    return [sys.executable, str(script), "--timeout", str(DEADLINE_S), "--nodes", ",".join(cluster.addresses)]


def use_python_client(cluster: Cluster, program: Program) -> None:
    for command, code, expected in [
        ("put py/1 one", 0, "version 1\n"),
        ("cas py/2 0 two", 0, "version 1\n"),
        ("cas py/1 1 three", 0, "version 2\n"),
        ("cas py/1 1 four", 1, ""),
        ("get py/1", 0, "three (version 2)\n"),
        ("list py/", 0, "py/1 = three (version 2)\npy/2 = two (version 1)\n"),
    ]:
        done = cluster.execute([*python_client(cluster, program), *command.split()])
        what = f"`client.py {command}` of {program.name} ({done.stderr})"
        expect((done.returncode, done.stdout), (code, expected), what)


def use_history(cluster: Cluster, program: Program) -> None:
    """Reads the past, and watches from a cursor with the program and with its Python client."""
    cursor = cluster.run(program, "watch", "{h}/a", "--initial", "--count", "0").split()[-1]
    for command in ("put {h}/a one", "put {h}/a two"):
        cluster.run(program, *command.split())
    first = cluster.json(program, "get", "{h}/a")["created"]
    expect_output(cluster, program, f"range --prefix {{h}}/ --at {first}", "{h}/a\tone\n")
    expect_output(cluster, program, "del --prefix {h}/", "deleted 1 key\n")
    events = cluster.run(program, "watch", "--prefix", "{h}/", "--from", cursor, "--count", "3")
    kinds = [line.split("\t")[0] for line in events.splitlines()]
    expect(kinds, ["put", "put", "del"], f"events of `watch` of {program.name}")
    done = cluster.execute([*python_client(cluster, program), "watch", "{h}/", "--from", cursor, "--count", "3"])
    changes = [line.partition(" (revision")[0] for line in done.stdout.splitlines()]
    expected = ["{h}/a = one", "{h}/a = two", "{h}/a deleted"]
    expect((done.returncode, changes), (0, expected), f"`client.py watch` of {program.name} ({done.stderr})")


def run_job(cluster: Cluster, program: Program, output: str = "counts", application: str = "wc") -> None:
    (cluster.directory / "words.txt").write_text("to be or not to be\n")
    cluster.run(program, "mr", "run", application, "--input", "words.txt", "--output", output, "--cluster")
    lines = [line for part in (cluster.directory / output).glob("part*") for line in part.read_text().splitlines()]
    expect(sorted(lines), ["be\t2", "not\t1", "or\t1", "to\t2"], f"output of a job of {program.name}")


def run_job_with_options(cluster: Cluster, program: Program, output: str = "sorted") -> None:
    """Runs a job whose result is wrong if a coordinator or worker ignores an option of feature level 6."""
    inputs = cluster.directory / "amounts"
    inputs.mkdir(exist_ok=True)
    # One task for each file, so that several workers get one.
    for number in range(6):
        (inputs / str(number)).write_bytes(f"ä,{number}\rö,{number + 6}\r".encode("latin1"))
    options = (
        "--encoding latin1 --cr-ends-lines --whole-files --separator , -k2,2nr --compress-output gzip --reducers 3"
    )
    cluster.run(program, "mr", "run", "sort", *options.split(), "-i", "amounts", "-o", output, "--cluster")
    parts = sorted((cluster.directory / output).glob("part*.gz"))
    lines = b"".join(gzip.decompress(part.read_bytes()) for part in parts).decode().splitlines()
    expected = [f"{'äö'[number // 6]},{number}" for number in reversed(range(12))]
    expect(lines, expected, f"output of a job of {program.name} with options")


def administer(cluster: Cluster, program: Program) -> None:
    for command in ("tree", "node list", "shard list", "user list", "mr list", "mr workers"):
        cluster.run(program, *command.split())
    keys = sum(not key.startswith("_quorate/") for key in cluster.run(program, "range", "--keys-only").splitlines())
    expect(cluster.json(program, "backup", "backup")["keys"], keys, f"keys in a backup of {program.name}")


def expect_versions(cluster: Cluster, old: Program, new: Program, upgraded: int) -> None:
    """Checks that `status` of both programs tells the nodes up to `upgraded` from the others."""
    before, after = (cluster.attempt(program, "--version").stdout.split()[-1] for program in (old, new))
    expect(before != after, True, f"the present version {after} differs from that of {old.name}")
    versions = [after if node <= upgraded else before for node in cluster.nodes]
    for program in (old, new):
        nodes = json.loads(cluster.attempt(program, "status", "--json").stdout)["nodes"]
        expect([node["status"]["version"] for node in nodes], versions, f"versions in JSON of {program.name}")
        rows = cluster.attempt(program, "status").stdout.splitlines()[1 : 1 + len(versions)]
        expect([row.split()[-1] for row in rows], versions, f"versions in `status` of {program.name}")


def expect_no_alarm(cluster: Cluster, program: Program) -> None:
    """Checks that no node has taken the data or the hashes of a release for damaged."""
    for node in json.loads(cluster.attempt(program, "status", "--json").stdout)["nodes"]:
        integrity = node["integrity"]
        found = {key: integrity[key] for key in ("alarms", "healing", "heals", "damage_found") if integrity[key]}
        expect(found, {}, "alarms and damage in an upgrade")


def upgrade_under_load(old: Program, new: Program, shards: int) -> str:
    """Follows docs/upgrade.md, while both programs write and the old one holds a lock. Describes the load."""
    with Cluster(shards=shards, extra=SMALL_FILES + JOBS) as cluster:
        etcd = EtcdLoad(cluster.add_etcd_port("main")) if old.has_level_6 else None
        cluster.start(old)
        cluster.wait_until_healthy(old)
        # The command ends when its input is closed. `lock` exits with 3 if it has lost the lock before.
        script = 'echo "$QUORATE_FENCE" > fence.tmp && mv fence.tmp fence && cat'
        holder = cluster.spawn(old, "holder", "lock", "held", "--ttl", "15s", "--", "sh", "-c", script)
        wait_for("the lock", (cluster.directory / "fence").exists)
        fence = (cluster.directory / "fence").read_text().strip()
        token = cluster.json(old, "lock", "held", "--status")["holder"]["token"]
        with Load(cluster, commands=[old, new], streams=[old, new]) as load, etcd or nullcontext():

            def wait_for_progress() -> None:
                load.wait_for_progress()
                if etcd:
                    etcd.wait_for_progress()

            wait_for_progress()
            for node in cluster.nodes:
                with etcd.restarting(node) if etcd else nullcontext():
                    cluster.stop(node)
                    wait_for_progress()
                    cluster.start(new, node)
                    cluster.wait_until_healthy(old)
                wait_for_progress()
                expect_versions(cluster, old, new, node)
                run_job(cluster, old, f"counts-{node}")
                if old.has_level_6:
                    run_job_with_options(cluster, (old, new)[node % 2], f"sorted-{node}")
                expect_output(cluster, old, f"put {{held}}k v --fence {fence}", f"version {node}\n")
                expect_refusal(cluster, new, "lock held --no-wait -- true")
            beside_logins.wait_for_highest_level(cluster, new, "")
            wait_for_progress()
        load.expect_no_errors()
        load.expect_exactly_once(new)
        if etcd:
            etcd.expect_nothing_lost()
        assert holder.stdin, "the input is a pipe"
        holder.stdin.close()
        expect(holder.wait(DEADLINE_S), 0, "exit code of the holder of the lock")
        later = int(cluster.run(new, "lock", "held", "--", "sh", "-c", "echo $QUORATE_FENCING_TOKEN"))
        expect(later > token, True, f"the fencing token {later} is greater than the earlier {token}")
        cluster.expect_equal_replicas(new)
        expect_no_alarm(cluster, new)
        through_etcd = f" and {len(etcd.acknowledged)} through etcd's API" if etcd else ""
        return f"{len(load.acknowledged)} writes{through_etcd}"


def use_port_without_replica(old: Program, new: Program) -> None:
    """A node without a replica forwards its reads, too, and an old leader takes transactions only as writes."""
    # The shard of the port is on one of the two nodes.
    for upgraded in (1, 2):
        with Cluster(groups=(1, 2), shards=2) as cluster:
            addresses = cluster.add_etcd_port("main")
            cluster.start(old)
            cluster.wait_until_healthy(old)
            cluster.stop(upgraded)
            cluster.start(new, upgraded)
            cluster.wait_until_healthy(old)
            with EtcdLoad(addresses) as etcd:
                etcd.wait_for_progress()
            etcd.expect_nothing_lost()
