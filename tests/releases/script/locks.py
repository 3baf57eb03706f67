"""Records the keys by which the callers of a release's `lock --once-per` and `lock --limit` agree with each other."""

from pathlib import Path

from cluster import Program, expect, wait_for
from recording import TIMEOUT, Recording, record

# Periods pass by the calendar, so the recorded success must be in one that outlasts the tests.
ONCE = f"quorate lock nightly --once-per 36500d --json {TIMEOUT} -- sh -c 'echo ran'"
SKIPPED = '{"skipped":true}\n'


def hold(r: Recording, name: str, limit: int, owner: str) -> str:
    """Starts a holder that lasts until the nodes are killed. Returns its fence."""
    script = f'echo "$QUORATE_FENCE" > fence.tmp && mv fence.tmp {owner}.fence && cat'
    options = f"--limit {limit} --ttl 20h --owner {owner}"
    r.cluster.spawn(r.program, owner, "lock", name, *options.split(), "--", "sh", "-c", script)
    wait_for("the lock", (r.cluster.directory / f"{owner}.fence").exists)
    return (r.cluster.directory / f"{owner}.fence").read_text().strip()


def nested(name: str, limit: int, callers: int) -> str:
    """Returns a line of the shell that succeeds only if the lock admits this many further holders at once."""
    return f"quorate lock {name} --limit {limit} --ttl 1h --no-wait {TIMEOUT} -- " * callers + "true"


def revoke_holder(r: Recording, name: str) -> None:
    r.quorate(f"lease revoke {r.quorate(f'lock {name} --status')['holder']['lease']}")


def record_locks(program: Program, directory: Path) -> None:
    with record(program, directory / "locks", 28, groups=[1], shards=2) as r:
        r.start()
        expect(r.shell(ONCE), "ran\n", "the first call")
        fences = [hold(r, "builds", 3, owner) for owner in ("ann", "bob")]
        for owner in ("cy", "dee"):
            hold(r, "full", 2, owner)
        r.cluster.spawn(
            program, "waiter", "lock", "full", "--limit", "2", "--ttl", "20h", "--owner", "eve", "--", "cat"
        )
        wait_for("a waiting client", lambda: r.quorate("lock full --status")["waiting"] == 1)
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start()
        expect(r.shell(ONCE), SKIPPED, "a call in the recorded period")
        r.quorate("del nightly/once")
        expect([r.shell(ONCE), r.shell(ONCE)], ["ran\n", SKIPPED], "the calls after the record was deleted")

        r.shell(nested("builds", 3, callers=1))
        for limit, callers in ((3, 2), (4, 1), (1, 1)):
            r.shell(nested("builds", limit, callers), code=1)
        for fence in fences:
            r.quorate(f"put {{builds}}k v --fence {fence}")
        revoke_holder(r, "builds")
        r.quorate(f"put {{builds}}k late --fence {fences[0]}", "types", code=1)
        r.shell(nested("builds", 3, callers=2))

        # The recorded waiter keeps its turn, although a place is free.
        revoke_holder(r, "full")
        r.shell(nested("full", 2, callers=1), code=1)
