"""Machines of `quorate::rsm`: a release stores some for `../data.rs`, and shares others with the present library."""

from pathlib import Path

from build import Libraries, link_with_both
from cluster import Cluster, Program, expect, wait_for
from recording import Recording, list_all, record


def begin_with_machines(r: Recording, libraries: Libraries, writer: str) -> None:
    """Runs `WRITER.rs`, and begins the recording with a restart on its data."""
    binary = libraries.link(libraries.directory / writer, Path(__file__).resolve().with_name(f"{writer}.rs"))
    r.start()
    done = r.cluster.execute([str(binary), r.cluster.addresses[0]])
    expect(done.returncode, 0, f"exit code of {writer} ({done.stderr})")
    r.kill()
    r.begin_with(r.cluster.directory, "data")
    r.start()


def kinds_of_keys(r: Recording, name: str) -> set[str]:
    return {key.split("/")[2] for key in r.shell(list_all("--keys-only")).splitlines() if key.startswith(f"{name}/")}


def record_machine(program: Program, directory: Path, libraries: Libraries) -> None:
    with record(program, directory / "machine", 17, groups=[1], shards=2) as r:
        begin_with_machines(r, libraries, "write_diary")
        kinds = kinds_of_keys(r, "diary") - {"is-exact"}
        expect(kinds, {"head", "segment", "log", "snapshot", "chunk", "type"}, "the keys of the machine")
        r.quorate("machine show diary")


def record_digests(program: Program, directory: Path, libraries: Libraries) -> None:
    with record(program, directory / "digests", 19, groups=[1]) as r:
        begin_with_machines(r, libraries, "write_sample")
        expect(kinds_of_keys(r, "sample"), {"head", "log", "type", "is-exact"}, "the keys of the machine")
        r.quorate("machine list")


def share(cluster: Cluster, server: Program, creator: Path, other: Path) -> None:
    """Lets two builds of `share_diary.rs` work on one machine at once, and then each load a snapshot of the other."""
    name = f"by-{creator.name}"

    def snapshot() -> str:
        return cluster.attempt(server, "get", f"{name}/{{{name}}}/snapshot", "--json").stdout

    def hand_over(writer: Path, reader: Path) -> None:
        before = snapshot()
        with cluster.interact(writer, name) as submit:
            wait_for("a snapshot", lambda: submit(10) and snapshot() != before)
            with cluster.interact(reader, name) as read:
                expect(read(0), submit(0), f"the state from the snapshot of the {writer.name} copy")

    with cluster.interact(creator, name) as first:
        first(3)
        with cluster.interact(other, name) as second:
            for _ in range(5):
                expect(second(10), first(0), f"the state of {name}")
                expect(first(10), second(0), f"the state of {name}")
        expect(first(0).split()[0], "103", f"the commands of {name}")
    hand_over(creator, other)
    hand_over(other, creator)


def link(old: Program) -> tuple[Path, Path] | None:
    """Builds the programs of `check`, if the release has `quorate::rsm`."""
    if not (old.source / "src/rsm").exists():
        return None
    return link_with_both(old, "share_diary", ["crc32fast", "serde", "tokio"])


def check(old: Program, new: Program) -> None:
    """Runs copies with the library of a release beside copies with the present one, on the nodes of both."""
    if not (programs := link(old)):
        return
    released, present = programs
    for server in (old, new):
        with Cluster(groups=[1]) as cluster:
            cluster.start(server)
            cluster.wait_until_healthy(server)
            share(cluster, server, released, present)
            share(cluster, server, present, released)
        print(f"copies of {old.name} and {new.name} share machines on a node of {server.name}", flush=True)
