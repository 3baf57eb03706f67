"""Records an archive, and lets a release use a directory that has one."""

import json
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from backups import found_again
from cluster import DEADLINE_S, Cluster, Program, expect, wait_for
from recording import TIMEOUT, record

PLACE = "backups/"
TEN_YEARS = "3650d"
# A restore begins this time again.
LEASE = "1d"
# Its block is compressed.
LONG_VALUE = "long " * 200
# More than the time after which a point is late.
ABSENCE_S = 3.5
# More than the time for which the nodes keep compacted changes.
COMPACTED_S = 12


class Writer:
    """Changes a cluster, and starts and stops its follower."""

    def __init__(self, cluster: Cluster, program: Program) -> None:
        self.cluster, self.program = cluster, program
        self.follower: subprocess.Popen[bytes] | None = None

    def run(self, words: str) -> str:
        return self.cluster.run(self.program, *words.split()).strip()

    def write(self, value: str) -> None:
        """Changes both shards in one transaction."""
        self.cluster.run(self.program, "batch", stdin="".join(f"put {key} '{value}'\n" for key in "abcd"))

    def start(self) -> None:
        self.follower = self.cluster.spawn(self.program, "follower", "backup", PLACE, "--follow")
        self.saved()

    def stop(self) -> None:
        assert self.follower
        self.follower.terminate()
        expect(self.follower.wait(DEADLINE_S), 0, "exit code of the follower after SIGTERM")

    def saved(self) -> str:
        """Waits until all changes are saved. Returns a time after them, and before all later ones."""
        began_ms = time.time() * 1000

        def check() -> int | None:
            status = json.loads(self.cluster.attempt(self.program, "status", "--json").stdout)
            saved_ms = max((archive["saved_unix_ms"] or 0 for archive in status.get("archives") or []), default=0)
            return saved_ms if saved_ms > began_ms else None

        saved = datetime.fromtimestamp((wait_for("the follower", check) + 0.5) / 1000, UTC)
        return saved.isoformat(timespec="milliseconds")

    def files(self, extension: str) -> set[Path]:
        return set(self.cluster.directory.glob(f"{PLACE}archive/*/*.{extension}"))

    def line(self) -> Any:
        (line,) = self.cluster.json(self.program, "backup", PLACE, "--list")["lines"]
        return line


def write_archive(w: Writer) -> dict[str, str]:
    """Leaves each kind of file and of block. Returns a time at which the keys had each value."""
    times = {}

    def save(value: str) -> None:
        w.write(value)
        times[value] = w.saved()

    # Files are merged with the others of their minute, when the next has begun.
    wait_for("the beginning of a minute", lambda: time.time() % 60 < 30)
    w.run(f"put ttl/based value --ttl {TEN_YEARS}")
    ended = w.run(f"lease grant {LEASE} --for held/ended")
    w.run(f"put held/ended value --lease {ended}")
    w.run("user add removed --read a")
    w.start()
    save("based")
    w.run(f"put ttl/changed value --ttl {TEN_YEARS}")
    w.run(f"put held/kept value --lease {w.run(f'lease grant {LEASE} --for held/kept')}")
    w.run(f"lease grant {LEASE} --for without-keys")
    w.run(f"lease revoke {ended}")
    w.run("put expired value --ttl 100ms")
    w.run("user remove removed")
    w.run("role add auditor")
    w.run("user add alice --write a --read b")
    w.run("user grant alice auditor")
    w.cluster.run(w.program, "put", "long", LONG_VALUE)
    wait_for("a key to expire", lambda: w.cluster.attempt(w.program, "get", "expired").returncode == 1)
    save("merged")
    parts, minute = w.files("changes"), time.time() // 60
    wait_for("the next minute", lambda: time.time() // 60 > minute)
    save("single")

    # A follower merges at one start, and deletes the parts at the next.
    w.stop()
    w.write("skipped")
    time.sleep(ABSENCE_S)
    w.write("late")
    w.start()
    times["late"] = w.saved()
    w.stop()
    w.write("lost")
    w.write("compacted")
    revisions = [f"{it['shard']}:{it['revision']}" for it in w.cluster.replicas(w.program) if it["shard"]]
    w.run(f"compact {','.join(revisions)}")
    time.sleep(COMPACTED_S)
    w.start()
    w.run("del long")
    save("last")
    wait_for("the parts of a merged file to be deleted", lambda: not parts & w.files("changes"))
    w.stop()
    return times


def record_archive(program: Program, directory: Path) -> None:
    with record(program, directory / "archive", 41, groups=[1], shards=2) as r:
        r.start()
        writer = Writer(r.cluster, program)
        times = write_archive(writer)
        last_keys = r.shell(f"quorate range a e --json {TIMEOUT}")
        last_users = r.quorate("user list")
        r.kill()
        r.begin_with(r.cluster.directory, "data", PLACE.rstrip("/"))
        r.shell("mv data followed")

        r.shell(f"quorate backup {PLACE} --list --json", "types")
        # The wording of a reason may change.
        listed = r.shell(f"""quorate backup {PLACE} --list --json | sed 's/"reason":"[^"]*",//g'""")
        (line,) = json.loads(listed)["lines"]
        expect([gap["cause"] for gap in line["gaps"]], ["late", "lost"], "the gaps")
        r.shell(f"quorate check {PLACE} --json", "types")
        for value, at in times.items():
            expect(r.shell(f"quorate get a --backup {PLACE} --at {at}").strip(), value, f"the value at {at}")
            r.shell(f"quorate range --backup {PLACE} --at {at} --json")
        for gap in line["gaps"]:
            first, last = datetime.fromisoformat(gap["from"]), datetime.fromisoformat(gap["to"])
            within = (first + (last - first) / 2).isoformat(timespec="milliseconds")
            r.shell(f"quorate get a --backup {PLACE} --at {within} --json", "types", code=1)
        # The rest of a time to live changes.
        r.shell(f"""quorate history --prefix '' --backup {PLACE} --json | sed 's/"ttl_ms":[0-9]*/"ttl_ms":0/g'""")

        def restore(option: str) -> None:
            r.quorate(f"restore {PLACE} {option}", "types")
            # The rest of a time to live changes.
            r.shell(f"quorate range '' _quorate/ --json {TIMEOUT} && quorate range _quorate0 ttl/ --json {TIMEOUT}")
            r.shell(f"quorate range --prefix ttl/ --json {TIMEOUT} | grep -c ttl_ms")
            r.shell(f"""quorate lease list --json {TIMEOUT} | grep -oE '"(lease|ttl_ms)":[^,}}]*'""")
            r.quorate("role list")

        r.start()
        restore(f"--old-users --at {times['based']}")
        expect(list(r.quorate("user list")), ["removed"], "the users of the base")
        found_again(r)
        restore(f"--at {times['merged']}")
        expect(r.quorate("user list"), last_users, "the users of a merged file")
        found_again(r)
        restore("--latest")
        expect(r.quorate("user list"), last_users, "the last users")
        expect(r.shell(f"quorate range a e --json {TIMEOUT}"), last_keys, "the last keys")

        # A later follower finds its line by the record in the cluster.
        r.kill()
        r.shell("rm -r data && mv followed data")
        r.start()
        r.quorate("put a continued")
        follow = f"quorate backup {PLACE} --follow --json > events &"
        await_line = "until grep -qs following events || ! kill -0 $!; do sleep 0.1; done"
        found = r.shell(f"""{follow} {await_line}; kill $! && wait $! && grep -o '"new":[a-z]*' events""")
        expect(found.strip(), '"new":false', "whether the follower begins a line")
        expect(r.shell(f"quorate get a --backup {PLACE}").strip(), "continued", "a later change")
        r.shell(f"quorate check {PLACE}", "nothing")


def check(old: Program, new: Program) -> None:
    """A release finds and prunes its backups beside an archive, leaves that alone, and restores a base."""
    if not old.has_directories_of_backups:
        return
    with Cluster(groups=[1], shards=2) as cluster:
        cluster.start(new)
        writer = Writer(cluster, new)
        writer.write("based")
        writer.start()
        writer.write("changed")
        expect(cluster.run(old, "range", "--keys-only").split(), list("abcd"), "the keys beside a follower")
        writer.stop()
        archive = cluster.directory / PLACE / "archive"

        def contents() -> dict[Path, bytes]:
            return {path: path.read_bytes() for path in archive.rglob("*") if path.is_file()}

        before = contents()
        first, second = (cluster.json(old, "backup", PLACE, "--keep", "1") for _ in range(2))
        expect((first["deleted"], second["deleted"]), ([], [first["file"]]), "the backups that --keep deletes")
        expect(contents(), before, "the archive after --keep")
        listed = [backup["file"] for backup in cluster.json(old, "backup", PLACE, "--list")["backups"]]
        expect(listed, [second["file"]], "the backups beside an archive")
        (base,) = writer.line()["bases"]
        for source, value in [([PLACE, "--latest"], "changed"), ([base["file"]], "based")]:
            with Cluster(groups=[1], shards=2) as copy:
                copy.start(old)
                copy.run(old, "restore", str(cluster.directory / source[0]), *source[1:])
                expect([copy.run(old, "get", key).strip() for key in "abcd"], [value] * 4, f"the keys of {source}")
    print(f"ok: {old.name} uses a directory of backups with an archive", flush=True)
