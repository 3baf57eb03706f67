"""One Go client keeps many leases alive on slow disks, while the leader is killed and while it is paused."""

import signal
import subprocess
import time

from check_clients import build_go
from launcher import SHORT_ELECTION_TIMEOUT_MS, Failure, wait_for
from support import Cluster, Context

TTL_S = 20
PAUSE_S = 3
DISK_DELAY = "20ms"


def slow_down_disk(cluster: Cluster, node: int) -> None:
    cluster.quorate("chaos", "disk-delay", DISK_DELAY, "--node", str(node))


def kill_leader(cluster: Cluster) -> None:
    leader = cluster.wait_until_ready()
    cluster.kill(leader)
    wait_for("a new leader", lambda: any(shard["role"] == "leader" for shard in cluster.shards().values()))
    cluster.restart(leader)
    cluster.wait_until_ready()
    slow_down_disk(cluster, leader)


def pause_leader(cluster: Cluster) -> None:
    process = cluster.processes[cluster.wait_until_ready()]
    process.send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_S)
    process.send_signal(signal.SIGCONT)


def replicas_agree(cluster: Cluster) -> bool:
    hashes = [shard["hash"] for shard in cluster.shards().values()]
    return len(hashes) == len(cluster.NODES) and len(set(hashes)) == 1


def run(context: Context) -> str:
    program = build_go(context, "leases")
    cluster = Cluster(context, etcd="[chaos]\nenabled = true\n", election_timeout_ms=SHORT_ELECTION_TIMEOUT_MS)
    for node in cluster.NODES:
        slow_down_disk(cluster, node)
    command = [str(program), "-count", str(context.leases), "-ttl", str(TTL_S), *cluster.etcd.values()]
    with (context.directory / "client.log").open("wb") as log:
        client = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0, start_new_session=True
        )
    context.processes.append(client)
    requests, answers = client.stdin, client.stdout
    assert requests and answers

    def check(is_fine: bool, step: str) -> None:
        if not is_fine:
            raise Failure(f"the client failed {step}:\n{context.log('client')[-2000:]}")

    check(answers.readline() == b"ready\n", "to get its leases")
    # The client uses one node for its stream, so with --full the faults hit each node.
    for node in cluster.NODES if context.is_full else cluster.NODES[:1]:
        for fault in (kill_leader, pause_leader):
            cluster.move_leader(node)
            fault(cluster)
            check(client.poll() is None, f"in {fault.__name__}")
            requests.write(b"\n")
            check(answers.readline() == b"renewed\n", f"after {fault.__name__}")
    requests.close()
    check(client.wait() == 0, "at the end")
    wait_for("equal replicas", lambda: replicas_agree(cluster))
    return f"{context.leases} leases of {TTL_S} s survived kills and pauses of the leader, and then expired together"
