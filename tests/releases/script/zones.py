"""Records what the catalog of a release remembers about its nodes: their zones, and which of them should not lead."""

from pathlib import Path

from cluster import Program
from recording import Recording, list_all, record

# n4 is a spare. The group depends on zone a until n4 replaces n1 or n2.
ZONES = {1: "a", 2: "a", 3: "b", 4: "c"}
NODE = "quorate node --config cluster.toml --data data"


def wait_for_zones(r: Recording, zones: str) -> None:
    listed = """quorate node list --json | grep -o '"zone":"[^"]*"' | cut -d '"' -f 4 | xargs"""
    r.shell(f'test "$({listed})" = "{zones}"', wait=True)


def record_zones(program: Program, directory: Path) -> None:
    with record(program, directory / "zones", 25, groups=[1, 1, 1, 0]) as r:
        for node, zone in ZONES.items():
            r.start_member(node, f"exec {NODE} --id {node} --zone {zone}")
        wait_for_zones(r, "a a b c")
        r.quorate("put k before")
        r.quorate("leader avoid 3")
        r.shell("grep -q avoided data/node-4/cluster-map", wait=True)
        r.kill()

        # The nodes now start without their labels.
        r.begin_with(r.cluster.directory, "data")
        r.start(is_healthy=False)
        wait_for_zones(r, "a a b c")
        r.quorate("node list", "types", wait=True)
        r.shell("quorate status --json | grep -o '\"needed_zones\":[^]]*]'", wait=True)
        r.quorate("status", "types", code=1, wait=True)
        r.shell("""quorate status --json | grep -q '"is_avoided":true'""", wait=True)
        r.get("/metrics", "metrics", only="quorate_zone_")
        r.quorate("group replace 1 --node 2 --with 4 --wait", "types")
        r.shell("quorate status", "nothing", wait=True)
        r.quorate("group replace 1 --node 4 --with 2 --wait", "types")
        r.shell(list_all())

        r.kill()
        labels = ["QUORATE_ZONE=d", "QUORATE_ZONE=none", "", ""]
        for node, label in zip(ZONES, labels, strict=True):
            r.start_member(node, f"{label} exec {NODE} --id {node}".strip())
        wait_for_zones(r, "d b c")
        r.shell(r"""sed 's/^group = 1/&\nzone = "a"/' cluster.toml > zones.toml""")
        r.shell("quorate config check zones.toml --json", "types")
