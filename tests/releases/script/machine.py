"""Makes the library of a release store a `quorate::rsm` machine. `../data.rs` opens it with the present library."""

from pathlib import Path

from build import Libraries
from cluster import Program, expect
from recording import list_all, record


def record_machine(program: Program, directory: Path, libraries: Libraries) -> None:
    writer = libraries.link(libraries.directory / "write_diary", Path(__file__).resolve().with_name("write_diary.rs"))
    with record(program, directory / "machine", 17, groups=[1], shards=2) as r:
        r.start()
        done = r.cluster.execute([str(writer), r.cluster.addresses[0]])
        expect(done.returncode, 0, f"exit code of the writer ({done.stderr})")
        r.kill()

        r.begin_with(r.cluster.directory, "data")
        r.start()
        kinds = {key.split("/")[2] for key in r.shell(list_all("--keys-only")).splitlines() if key.startswith("diary/")}
        expect(kinds, {"head", "segment", "log", "snapshot", "chunk"}, "the kinds of keys of the machine")
