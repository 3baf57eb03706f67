"""Patroni with two PostgreSQL servers."""

import time

from launcher import SHORT_ELECTION_TIMEOUT_MS, wait_for
from postgres import TTL_S, Programs, Server
from support import Cluster, Context, expect


def run(context: Context) -> str:
    # A node would create it for its own user alone.
    (context.directory / "data").mkdir()
    cluster = Cluster(context, election_timeout_ms=SHORT_ELECTION_TIMEOUT_MS)
    programs, endpoints = Programs.install(context), list(cluster.etcd.values())
    servers = [first := Server(context, programs, endpoints, "first")]
    try:
        wait_for("a primary", lambda: first.state().get("role") == "primary")
        servers.append(second := Server(context, programs, endpoints, "second"))
        wait_for("a replica", lambda: second.state().get("replication_state") == "streaming")
        first.sql("create table t as select 42 as n")
        timeline = first.state()["timeline"]
        # Each node dies as the leader, so also the one to which the primary is connected.
        for leader in cluster.NODES:
            cluster.move_leader(leader)
            cluster.kill(leader)
            killed = time.time()
            wait_for("a renewal", lambda: first.state()["dcs_last_seen"] > killed + 2)  # noqa: B023
            if context.is_full or leader == cluster.NODES[-1]:
                # A lease that is not renewed would end within this time.
                time.sleep(max(0, killed + TTL_S + 5 - time.time()))
            cluster.restart(leader)
        state = first.state()
        expect((state["role"], state["timeline"]), ("primary", timeline), "the primary after the kills")
        expect("demot" in context.log("first").lower(), False, "whether the primary was demoted")
        expect(second.state()["role"], "replica", "the role of the second server")
        first.kill()
        wait_for("the failover", lambda: second.state().get("role") == "primary")
        expect(second.sql("insert into t values (1); select sum(n) from t").split()[-1], "43", "the sum")
        return f"Patroni {state['patroni']['version']} with PostgreSQL {state['server_version'] // 10_000}"
    finally:
        for server in servers:
            server.kill()
