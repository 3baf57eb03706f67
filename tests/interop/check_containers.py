"""Clusters of the two images, under Docker."""

import os
import shutil
import time

from containers import BASE, IMAGE, ROOT, Network, attempt, build, build_image, docker, inspect, own_network
from launcher import wait_for
from support import Context, expect

NODES = (1, 2, 3)
REDUNDANT = "tolerated failures: 1"
# It prints the keys of the acknowledged writes.
WRITER = 'for i in $(seq 99999); do quorate put $0/$i x --fence "$QUORATE_FENCE" >&2 && echo $0/$i; sleep 0.2; done'


class Nodes:
    """Three nodes that share the name `quorate`, and a container for commands that knows only this name."""

    def __init__(self, network: Network, *limits: str) -> None:
        self.network = network
        self.limits = limits
        for node in NODES:
            self.start(node, 100 + node)
        self.start_client("client", "--entrypoint=sleep", IMAGE, "infinity")
        self.wait_until_redundant()

    def id(self, node: int) -> str:
        return self.network.id(f"n{node}")

    def start(self, node: int, host: int) -> None:
        self.network.run(
            f"n{node}",
            f"--ip={self.network.subnet[host]}",
            "--network-alias=quorate",
            f"--network-alias=quorate-{node}",
            f"--env=QUORATE_NODE={node}",
            f"--volume={self.network.volume(f'data-{node}')}:/var/lib/quorate",
            f"--volume={ROOT}/contrib/compose.toml:/etc/quorate/cluster.toml:ro",
            *self.limits,
            IMAGE,
        )

    def start_client(self, name: str, *arguments: str) -> None:
        self.network.run(name, "--env=QUORATE_ENDPOINTS=quorate:7101", *arguments)

    def remove(self, node: int) -> None:
        docker("stop", self.id(node))
        expect(inspect(self.id(node))["State"]["ExitCode"], 0, f"the exit code of node {node}")
        self.network.remove(f"n{node}")

    def replace_volume(self, node: int) -> None:
        self.remove(node)
        docker("volume", "rm", self.network.id(f"data-{node}"))
        self.start(node, 150 + node)

    def quorate(self, *arguments: str) -> str:
        return docker("exec", self.network.id("client"), "quorate", *arguments, "--timeout=60s")

    def make_leader(self, node: int) -> None:
        self.quorate("leader", "transfer", "--to", str(node))

    def wait_until_redundant(self) -> None:
        self.network.wait_for_status("client", REDUNDANT)


def run_faults(context: Context) -> str:
    build_image(context)
    holders = ("a", "b", "c")
    with own_network(context) as network:
        nodes = Nodes(network)
        for holder in holders:
            nodes.start_client(holder, IMAGE, "lock", f"lock-{holder}", "--", "sh", "-c", WRITER, holder)

        def written(holder: str) -> list[str]:
            expect(inspect(network.id(holder))["State"]["Running"], True, f"whether {holder} holds its lock")
            return docker("logs", network.id(holder)).split()

        def wait_for_writes() -> None:
            before = {holder: len(written(holder)) for holder in holders}
            wait_for("writes", lambda: all(len(written(holder)) > count for holder, count in before.items()))

        def settle() -> None:
            nodes.wait_until_redundant()
            wait_for_writes()

        settle()
        # First new addresses; then each node takes the address that the previous one has left.
        for node, host in ((1, 111), (2, 112), (3, 113), (1, 102), (2, 111), (3, 112), (1, 113)):
            nodes.remove(node)
            nodes.start(node, host)
            settle()
        connect = ["network", "connect", "--alias=quorate", "--alias=quorate-3", network.name]
        faults = [(["kill"], ["start"]), (["pause"], ["unpause"]), (["network", "disconnect", network.name], connect)]
        for node, (fault, repair) in zip(NODES, faults, strict=True):
            nodes.make_leader(node)
            docker(*fault, nodes.id(node))
            # Longer than the locks last without a renewal.
            time.sleep(11)
            wait_for_writes()
            docker(*repair, nodes.id(node))
            settle()
        nodes.make_leader(1)
        nodes.replace_volume(1)
        settle()
        nodes.make_leader(1)
        acknowledged = {key for holder in holders for key in written(holder)}
        expect(acknowledged - set(nodes.quorate("range", "--keys-only").split()), set(), "the lost writes")
    return f"{len(holders)} locks and {len(acknowledged)} writes have survived"


def run_limits(context: Context) -> str:
    build_image(context)
    with own_network(context) as network:
        nodes = Nodes(network, "--memory=256m", "--memory-swap=256m", "--cpus=0.5")
        batch = ["exec", "-i", network.id("client"), "quorate", "batch", "-", "--no-atomic", "--timeout=60s"]

        def puts(prefix: str, count: int, size: int) -> str:
            return "".join(f"put {prefix}/{number} {os.urandom(size // 2).hex()}\n" for number in range(count))

        docker(*batch, stdin=puts("small", 100_000, 20))
        # This code says that a part of the batch was applied.
        refusal = docker(*batch, stdin=puts("large", 2000, 64_000), code=4)
        expect("exceeds the limit set by the memory" in refusal, True, f"whether {refusal!r} names the memory")
        docker(*batch, stdin="".join(f"del large/{number}\n" for number in range(100, 150)))
        nodes.replace_volume(2)
        # These writes cause snapshots, while one node heals and another holds a copy for the backup.
        nodes.start_client("backup", IMAGE, "backup", "file", "--timeout=60s")
        docker(*batch, stdin=puts("large", 100, 64_000) * 15)
        expect(docker("wait", network.id("backup")), "0", "the exit code of the backup")
        nodes.wait_until_redundant()
        for node in NODES:
            state = inspect(nodes.id(node))["State"]
            expect((state["Running"], state["OOMKilled"]), (True, False), f"whether node {node} runs, and was killed")
            expect(bool(docker("exec", nodes.id(node), "ls", "data/snapshots")), True, "whether it has a snapshot")
    return refusal.splitlines()[0]


def run_takeover(context: Context) -> str:
    build_image(context, "quorate-test-etcd", "--target=etcd")
    files = context.directory / "data/etcd"
    files.mkdir()
    for name in ("etcd", "etcdctl"):
        shutil.copy(context.etcd_program(name), files)
    recipe = f'FROM {BASE}\nCOPY . /usr/local/bin\nWORKDIR /var/lib/etcd\nCMD ["/usr/local/bin/etcd"]'
    build(context, "-t", "quorate-test-real-etcd", "-f", "-", files, stdin=recipe)
    with own_network(context) as network:

        def etcdctl(node: int, *arguments: str) -> str:
            return docker("exec", network.id(f"e{node}"), "etcdctl", *arguments)

        def start(image: str) -> None:
            for node in NODES:
                settings = {
                    "NAME": f"e{node}",
                    "DATA_DIR": "/etcd-data",
                    "LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
                    "ADVERTISE_CLIENT_URLS": f"http://e{node}:2379",
                    "LISTEN_PEER_URLS": "http://0.0.0.0:2380",
                    "INITIAL_ADVERTISE_PEER_URLS": f"http://e{node}:2380",
                    "INITIAL_CLUSTER": ",".join(f"e{other}=http://e{other}:2380" for other in NODES),
                }
                options = [f"--env=ETCD_{key}={value}" for key, value in settings.items()]
                volume = f"--volume={network.volume(f'data-{node}')}:/etcd-data"
                network.run(f"e{node}", f"--network-alias=e{node}", volume, *options, image)
            health = ["exec", network.id("e1"), "etcdctl", "endpoint", "health", "--cluster"]
            wait_for(image, lambda: attempt(*health).stderr.count(" is healthy") == len(NODES))

        start("quorate-test-real-etcd")
        for node in NODES:
            etcdctl(node, "put", f"key-{node}", "from etcd")
        before = [etcdctl(1, "get", "--prefix", ""), etcdctl(1, "member", "list")]
        docker("stop", *(network.id(f"e{node}") for node in NODES))
        for node in NODES:
            network.remove(f"e{node}")
        start("quorate-test-etcd")
        for node in NODES:
            expect([etcdctl(node, "get", "--prefix", ""), etcdctl(node, "member", "list")], before, "keys and members")
        etcdctl(2, "put", "new", "from Quorate")
        value = docker("exec", network.id("e3"), "quorate", "get", "new", "--endpoints=e3:2380")
        expect(value, "from Quorate", "the new key")
    return "the same keys and members after a change of the image"
