"""Makes nodes of a release heal, recover or diverge, and records what the cluster knows about that after a restart."""

import shutil
from pathlib import Path

from cluster import Program, expect
from fixtures import expect_greater_token, list_keys, take_snapshots
from recording import TIMEOUT, Recording, list_all, record

SHARDS = 2
NODE = "exec quorate node --config cluster.toml --data data --id"


def wait_for_heals(r: Recording, counts: str) -> None:
    """Waits until the cluster is healthy, and its nodes have healed this often."""
    heals = """grep -o '"heals":[0-9]*' status | cut -d : -f 2 | xargs"""
    r.shell(f'quorate status --json > status && {heals} && test "$({heals})" = "{counts}"', wait=True)


def write(r: Recording, prefix: str) -> None:
    r.shell(f"seq 6 | sed 's|.*|put {prefix}/& &|' | quorate batch --no-atomic {TIMEOUT}")


def read_each_node(r: Recording) -> None:
    """Records the keys in the replicas of each node."""
    r.cluster.expect_equal_replicas(r.program)
    for node in r.cluster.nodes:
        r.shell(list_all(f"--consistency stale --node {node}"), wait=True)


def record_healed(program: Program, directory: Path) -> None:
    """n2 heals from an empty disk before a snapshot, and n3 from a lost log after it."""
    with record(program, directory / "healed", 18, groups=[1, 1, 1], shards=SHARDS) as r:

        def heal(node: int, lost: Path, counts: str) -> None:
            r.cluster.kill(node)
            shutil.rmtree(lost)
            write(r, f"without-{node}")
            r.cluster.start(program, node)
            wait_for_heals(r, counts)

        r.start()
        write(r, "before")
        take_snapshots(r, SHARDS)
        heal(2, r.cluster.data_dir(2), "0 1 0")
        take_snapshots(r, SHARDS)
        heal(3, r.cluster.data_dir(3) / "log", "0 1 1")
        write(r, "after")
        records = list_keys(r)
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        for node in r.cluster.nodes:
            r.shell(f"quorate check data/node-{node} --json", "types")
        r.start()
        expect(list_keys(r), records, "the keys after the restart")
        read_each_node(r)
        # A program that misread these directories could hide that by healing them again.
        wait_for_heals(r, "0 1 1")
        r.shell("test -s data/node-3/set-aside/damaged-*/cause")
        # n1 can heal only if both healed nodes vote.
        r.kill()
        r.shell("rm -r data/node-1/log")
        r.start()
        wait_for_heals(r, "1 1 1")
        write(r, "later")
        read_each_node(r)


def record_recovered(program: Program, directory: Path) -> None:
    """The cluster is recovered from n1, and remembers the places of n2 and n3."""
    with record(program, directory / "recovered", 24, groups=[1, 1, 1], shards=SHARDS) as r:

        def start_survivor() -> None:
            r.start_member(1, f"{NODE} 1")
            for field in ('"missing_replicas":2', '"lost_nodes":[2,3]'):
                r.shell(f"quorate status --json | grep -qF '{field}'", wait=True)
            r.shell("quorate status", "nothing", code=1, wait=True)

        r.start()
        write(r, "before")
        r.cluster.expect_equal_replicas(program)
        r.kill()
        for lost in (2, 3):
            shutil.rmtree(r.cluster.data_dir(lost))
        r.shell("quorate shard recover --data data/node-1 --yes")
        start_survivor()
        write(r, "{after}")
        records = list_keys(r)
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.shell("quorate check data/node-1 --json", "types")
        start_survivor()
        expect(list_keys(r), records, "the keys after the restart")
        expect_greater_token(r, "{after}", records)
        for lost in (2, 3):
            r.start_member(lost, f"{NODE} {lost}")
        r.shell("quorate status", "nothing", wait=True)
        write(r, "later")
        read_each_node(r)


def record_restored(program: Program, directory: Path) -> None:
    """n1 and n2 boot from copies that are older than the growth of their group from three nodes to five.

    In `restored`, n1 has met the newer members, but its history has not diverged yet. In `diverged`, it has.
    """
    with record(program, directory / "diverged", 26, groups=[1, 1, 1, 0, 0]) as r:

        def start(*nodes: int) -> None:
            for node in nodes:
                r.start_member(node, f"{NODE} {node}")

        r.start()
        write(r, "before")
        r.cluster.expect_equal_replicas(program)
        r.kill()
        r.shell("mkdir copies && cp -a data/node-1 data/node-2 copies")
        r.start()
        for node in (4, 5):
            r.quorate(f"group add 1 --node {node} --wait")
        write(r, "newer")
        # Afterwards only the lineages in the snapshots tell of the growth.
        take_snapshots(r, 1)
        records = list_keys(r)
        r.kill()
        r.shell("rm -r data/node-1 data/node-2 && mv copies/* data")
        start(1, 4)
        r.shell("test -s data/node-1/newer-members", wait=True)
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.shell("test -s data/node-1/newer-members && ! test -e data/node-1/distrusted")
        # These two elect a leader. Only the file tells n1 that it must then give way.
        start(1, 2)
        r.shell("grep -q outdated data/node-1/distrusted", wait=True)
        r.kill()
        r.save(directory / "restored")

        r.begin_with(r.cluster.directory, "data")
        r.start(is_healthy=False)
        for node in (1, 2):
            r.shell(f"test -s data/node-{node}/set-aside/diverged-*/cause", wait=True)
        r.quorate("alarm clear", "nothing", wait=True)
        r.shell("quorate status", "nothing", wait=True)
        expect(list_keys(r), records, "the keys of the newer side")
        read_each_node(r)
