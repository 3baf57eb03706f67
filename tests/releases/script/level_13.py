"""Records what feature level 13 adds to the stores and to the catalog, both in snapshots and in logs."""

from pathlib import Path

from cluster import Program, expect
from fixtures import as_user, take_snapshots
from recording import TIMEOUT, Recording, list_all, record

# The leaders of a cluster with an etcd port store the number of their term.
ETCD_PORT = 22301
CONFIG = f'[etcd]\naddress = "{{host}}:{ETCD_PORT // 10}{{id}}"\n'
# An overlap passes by the calendar.
OVERLAP = "36500d"


def write(r: Recording, name: str) -> tuple[str, str, str]:
    """Lets a new user change keys and take a lease. Returns its ended, its overlapping and its newest token."""
    ended = r.quorate(f"user add {name} --write {name}/")["token"]
    overlapping = r.quorate(f"user rotate {name}")["token"]
    newest = r.quorate(f"user rotate {name} --overlap {OVERLAP}")["token"]
    r.shell(as_user(newest, f"put {name}/changed right"), wait=True)
    for words in (f"put {name}/deleted kept", f"lease grant 15h --for {name}/", f"put {name}/expired v --ttl 1s"):
        r.shell(as_user(newest, words))
    r.quorate(f"get {name}/expired", code=1, wait=True)
    r.quorate(f"put {name}/changed wrong")
    r.quorate(f"del {name}/deleted")
    return ended, overlapping, newest


def read(r: Recording, name: str, ended: str, overlapping: str, newest: str) -> None:
    for token in (newest, overlapping):
        r.shell(as_user(token, f"get {name}/changed"), wait=True)
    r.shell(as_user(ended, f"get {name}/changed"), code=1)
    last = r.quorate(f"history --prefix {name}/")
    r.quorate(f"history --prefix {name}/ --by {name}")
    r.quorate(f"undo --prefix {name}/ --by {last['by']} --since 2020-01-01 --yes", "types")
    restored = r.shell(f"quorate range --prefix {name}/ {TIMEOUT}")
    expect(restored, f"{name}/changed\tright\n{name}/deleted\tkept\n", "the keys after the undo")
    client = r.shell(f"""quorate lease list --owner {name} --json {TIMEOUT} | grep -oE '"(user|host)":"[^"]+"'""")
    expect(len(client.splitlines()), 2, f"the user and the host of the lease in {client}")


def record_level_13(program: Program, directory: Path) -> None:
    with record(program, directory / "level-13", 30, groups=[1, 0], extra=CONFIG, secure=True) as r:
        r.start()
        r.shell(as_user("$(cat data/*/admin-token)", "user list"), wait=True)
        tokens = {"snapshot": write(r, "snapshot")}
        r.quorate("node drain 1 --wait")
        r.quorate("backup keys.backup")
        take_snapshots(r, 1)
        tokens["log"] = write(r, "log")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start()
        r.quorate("user list")
        for name, each in tokens.items():
            read(r, name, *each)
        r.shell(list_all())
        r.shell("""quorate status --json | grep -oE '"last_backup_unix_ms":[0-9]+' | sort -u | grep .""", wait=True)
        # The only other node was drained itself.
        r.quorate("node drain 2", "types", code=1)
