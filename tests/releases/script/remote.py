"""Actors of `quorate::remote`: a release sends frames for `../remote.rs`, and talks to the present library."""

from contextlib import ExitStack
from pathlib import Path

from build import Libraries, link_with_both
from cluster import Cluster, Program, expect, wait_for
from recording import write_json

# The relay handles the hello (1) and the heartbeats (9) itself.
RECORDED_KINDS = {"caller": {3, 5, 11}, "provider": {2, 7, 10, 12, 13}}


def record_frames(program: Program, file: Path, libraries: Libraries) -> None:
    main = Path(__file__).resolve().with_name("print_frames.rs")
    printer = libraries.link(libraries.directory / main.stem, main)
    with Cluster(groups=[1]) as cluster:
        cluster.start(program)
        cluster.wait_until_healthy(program)
        done = cluster.execute([str(printer), *cluster.addresses])
        expect(done.returncode, 0, f"exit code of {main.stem} ({done.stderr})")
    frames: dict[str, list[str]] = {side: [] for side in RECORDED_KINDS}
    for side, frame in map(str.split, done.stdout.splitlines()):
        frames[side].append(frame)
    for side, kinds in RECORDED_KINDS.items():
        expect({bytes.fromhex(frame)[0] for frame in frames[side]}, kinds, f"the kinds of frames of the {side}")
    write_json(file, frames)


def share(cluster: Cluster, server: Program, holder: Path, successor: Path) -> None:
    """Lets two builds of `share_actors.rs` call each other. Then the singleton moves from one to the other."""

    def candidates() -> int:
        queue = cluster.run(server, "range", "--prefix", "singleton/{singleton}/singleton//", "--keys-only")
        return len(queue.splitlines())

    with ExitStack() as holder_process:
        first = holder_process.enter_context(cluster.interact(holder, "first"))
        tenure = first("singleton")
        with cluster.interact(successor, "second") as second:
            expect(first("second"), "ok", f"the calls of {holder.name}")
            expect(second("first"), "ok", f"the calls of {successor.name}")
            wait_for("both processes to queue for the same lock", lambda: candidates() == 2)
            expect(second("singleton"), tenure, f"the singleton that {successor.name} reaches")
            holder_process.close()
            name, token = second("singleton").split()
            expect(name, "second", "the next holder of the singleton")
            expect(int(token) > int(tenure.split()[1]), True, f"the token {token} is greater than in {tenure!r}")


def link(old: Program) -> tuple[Path, Path] | None:
    """Builds the programs of `check`, if the release has `quorate::remote`."""
    if not (old.source / "src/remote").exists():
        return None
    return link_with_both(old, "share_actors", ["actix", "actix_supervision", "serde", "tokio"])


def check(old: Program, new: Program) -> None:
    """Runs actors with the library of a release beside actors with the present one, on the nodes of both."""
    if not (programs := link(old)):
        return
    released, present = programs
    for server in (old, new):
        with Cluster(groups=[1]) as cluster:
            cluster.start(server)
            cluster.wait_until_healthy(server)
            share(cluster, server, released, present)
            share(cluster, server, present, released)
        print(f"ok: actors of {old.name} and {new.name} call each other, with a node of {server.name}", flush=True)
