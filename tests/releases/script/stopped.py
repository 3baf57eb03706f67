"""Records the data directories of a cluster that 0.8.0 has stopped, with a log entry that it cannot decode.

The entry only reads. So the recorded answers are those of the release on a copy from before that entry.
"""

import json
import shutil
from pathlib import Path

from cluster import Program, expect, wait_for
from recording import Recording, list_all, record

RELEASE = "ed40f96"
READ = json.dumps({"select": {"range": {"start": "app/", "end": "app0"}, "value_bytes": 5}})


def stop(r: Recording) -> None:
    """Lets all nodes stop at the entry, and again after a restart."""

    def stops(node: int) -> int:
        return (r.cluster.directory / f"n{node}.log").read_text().count("cannot read entry")

    r.start()
    expect(r.cluster.attempt(r.program, "batch", "--timeout", "3s", stdin=READ).returncode != 0, True, "a failure")
    wait_for("a majority to stop", lambda: sum(stops(node) > 0 for node in r.cluster.nodes) >= 2)
    r.kill()
    before = sum(map(stops, r.cluster.nodes))
    r.start(is_healthy=False)
    wait_for("a node to stop again", lambda: sum(map(stops, r.cluster.nodes)) > before)
    r.kill()


def record_stopped(program: Program, directory: Path) -> None:
    # With two shards, the entry begins a transaction over both.
    for name, number, shards in [("stopped", 42, 1), ("stopped-shards", 43, 2)]:
        with record(program, directory / name, number, groups=[1, 1, 1], shards=shards) as r:
            data, intact = r.cluster.directory / "data", r.cluster.directory / "intact"
            r.start()
            r.cluster.run(program, "batch", stdin="".join(f"put app/{key} 'value {key}'\n" for key in range(50)))
            r.quorate("put app/motd hello")
            r.kill()
            shutil.copytree(data, intact)
            stop(r)
            r.begin_with(r.cluster.directory, "data")
            shutil.rmtree(data)
            intact.rename(data)

            r.shell("quorate check data/node-1 && quorate salvage saved data/node-1 data/node-2 data/node-3", "nothing")
            expect(len(r.shell("quorate range --backup saved").splitlines()), 51, "the number of salvaged keys")
            r.start()
            r.shell(list_all("--json"))
            r.quorate("put app/next 1")
            r.shell("quorate status && ! ls data/*/set-aside", "nothing", wait=True)
