"""A rolling restart with SIGTERM, while a Go client that knows all nodes puts, gets, watches and keeps leases alive."""

import subprocess

from check_clients import build_go
from launcher import DEADLINE_S, SHORT_ELECTION_TIMEOUT_MS, Failure, wait_for
from support import Cluster, Context, expect


def run(context: Context) -> str:
    program, cluster = build_go(context, "restart"), Cluster(context, election_timeout_ms=SHORT_ELECTION_TIMEOUT_MS)
    with (context.directory / "client.log").open("wb") as log:
        client = subprocess.Popen(
            [program, *cluster.etcd.values()],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            bufsize=0,
            start_new_session=True,
        )
    context.processes.append(client)

    def calls() -> int:
        assert client.stdin and client.stdout
        if client.poll() is None and client.stdin.write(b"\n") and (line := client.stdout.readline()):
            return int(line)
        raise Failure(f"the client has seen an error:\n{context.log('client')}")

    def wait_for_calls() -> None:
        before = calls()
        wait_for("further calls", lambda: calls() > before + 500)

    # Each node stops as the leader and as a follower.
    restarts = [(node, leader) for node in cluster.NODES for leader in (node, node % len(cluster.NODES) + 1)]
    restarts *= 5 if context.is_full else 1
    for node, leader in restarts:
        cluster.move_leader(leader)
        wait_for_calls()
        cluster.processes[node].terminate()
        expect(cluster.processes[node].wait(DEADLINE_S), 0, f"the exit code of node {node}")
        wait_for_calls()
        cluster.restart(node)
        cluster.wait_until_ready()
        # The client connects again after a pause. A node that it does not use would prove nothing by its next stop.
        wait_for("the client to use all nodes", lambda: all(map(cluster.has_etcd_client, cluster.NODES)))
    total, _ = client.communicate(timeout=DEADLINE_S)
    if client.returncode:
        raise Failure(f"the client has seen an error:\n{context.log('client')}")
    return f"{int(total)} calls without an error during {len(restarts)} restarts"
