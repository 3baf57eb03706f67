"""Records a directory of backups: the trailers by which a later release lists, continues and prunes their series."""

import json
import shutil
from pathlib import Path

from cluster import Program, expect
from recording import TIMEOUT, Recording, list_all, record


def back_up(r: Recording, *values: str) -> list[str]:
    """Takes a backup after each value. Returns the paths of the files."""
    files = []
    for value in values:
        for key in ("a", "b", f"only/{value}"):
            r.quorate(f"put {key} {value}")
        files.append(r.quorate("backup all/")["file"])
    return files


def found_again(r: Recording) -> None:
    """Replaces the cluster with an empty one that has the same name and address."""
    r.kill()
    r.shell("rm -r data")
    r.start()


def record_directory(program: Program, directory: Path) -> None:
    with record(program, directory / "backup-directory", 29, groups=[1], shards=2) as r:
        r.start()
        foreign = back_up(r, "lost-1", "lost-2")
        found_again(r)
        own = back_up(r, "one", "two", "three")
        r.kill()
        (r.cluster.directory / "own").mkdir()
        for file in own:
            shutil.copy(r.cluster.directory / file, r.cluster.directory / "own")

        r.begin_with(r.cluster.directory, "data", "all", "own")

        def list_backups() -> list[tuple[str, int]]:
            listed = r.shell("quorate backup all/ --list --json")
            return [(found["file"], found["series"]) for found in json.loads(listed)["backups"]]

        expect(list_backups(), [(file, 1) for file in foreign] + [(file, 2) for file in own], "the series")
        r.shell("quorate check all/ --latest --json", "types", code=1)
        r.shell("quorate check own/ --latest --json", "types")
        expect(r.shell(f"quorate get a --backup {foreign[-1]}"), "lost-2", "a key of the earlier series")
        r.shell(f"quorate range --backup {own[0]} --json")

        # The new backup continues the recorded series, and replaces only those. Its name has the date of the test.
        r.start()
        pruned = r.shell(f"quorate backup all/ --keep 2 --json {TIMEOUT} > saved && grep -o '\"deleted\":[^]]*]' saved")
        expect(json.loads(f"{{{pruned}}}")["deleted"], own[:2], "the deleted backups")
        r.shell(f"ls {' '.join([*foreign, own[-1]])} && ls all/*.backup | grep -c .")

        found_again(r)
        r.quorate("restore all/ --latest", "types", code=1)
        r.quorate("restore own/ --latest", "types")
        expect(r.shell(f"quorate get a {TIMEOUT}"), "three", "a key of the latest backup")
        r.shell(list_all("--json"))
