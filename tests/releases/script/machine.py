"""Machines of `quorate::rsm`: a release stores one for `../data.rs`, and shares others with the present library."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from build import Libraries, link_with_present
from cluster import Cluster, Program, expect, wait_for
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
        expect(kinds - {"type", "is-exact"}, {"head", "segment", "log", "snapshot", "chunk"}, "the keys of the machine")


@contextmanager
def running_copy(cluster: Cluster, program: Path, name: str) -> Iterator[Callable[[int], str]]:
    """Runs `share_diary.rs`. The function submits this many commands, and returns a summary of the state."""
    command = [str(program), name, *cluster.addresses]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def submit(count: int) -> str:
            assert process.stdin
            assert process.stdout
            print(count, file=process.stdin, flush=True)
            state: str = process.stdout.readline()
            expect(bool(state), True, f"the {program.name} copy of {name} answers")
            return state

        yield submit


def share(cluster: Cluster, server: Program, creator: Path, other: Path) -> None:
    """Lets two programs work on one machine at once, and then each load a snapshot that the other has written."""
    name = f"by-{creator.name}"

    def snapshot() -> str:
        return cluster.attempt(server, "get", f"{name}/{{{name}}}/snapshot", "--json").stdout

    def hand_over(writer: Path, reader: Path) -> None:
        before = snapshot()
        with running_copy(cluster, writer, name) as submit:
            wait_for("a snapshot", lambda: submit(10) and snapshot() != before)
            with running_copy(cluster, reader, name) as read:
                expect(read(0), submit(0), f"the state from the snapshot of the {writer.name} copy")

    with running_copy(cluster, creator, name) as first:
        first(3)
        with running_copy(cluster, other, name) as second:
            for _ in range(5):
                expect(second(10), first(0), f"the state of {name}")
                expect(first(10), second(0), f"the state of {name}")
        expect(first(0).split()[0], "103", f"the commands of {name}")
    hand_over(creator, other)
    hand_over(other, creator)


def check(old: Program, new: Program) -> None:
    """Runs copies with the library of a release beside copies with the present one, on the nodes of both."""
    if not (old.source / "src/rsm").exists():
        return
    main = Path(__file__).resolve().with_name("share_diary.rs")
    libraries = Libraries(old.source)
    released = libraries.link(libraries.directory / "released", main)
    present = link_with_present(libraries.directory / "present", main, ["crc32fast", "serde", "tokio"])
    for server in (old, new):
        with Cluster(groups=[1]) as cluster:
            cluster.start(server)
            cluster.wait_until_healthy(server)
            share(cluster, server, released, present)
            share(cluster, server, present, released)
        print(f"copies of {old.name} and {new.name} share machines on a node of {server.name}", flush=True)
