"""Patroni with two PostgreSQL servers."""

import json
import os
import shutil
import signal
import time
from typing import Any

from launcher import SHORT_ELECTION_TIMEOUT_MS, wait_for
from support import Cluster, Context, execute, expect, get_json

TTL_S = 20


class Member:
    def __init__(self, context: Context, cluster: Cluster, name: str) -> None:
        self.context, self.name, self.port, api = context, name, context.port(), f"127.0.0.1:{context.port()}"
        self.url, self.data = f"http://{api}", context.directory / "data" / name / "postgres"
        self.programs, address = context.conda("postgresql", "postgresql=17"), f"127.0.0.1:{self.port}"
        config = {
            "scope": "test",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": list(cluster.etcd.values())},
            "bootstrap": {"dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9}},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": str(self.programs),
                "pgpass": str(self.data.parent / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            },
        }
        (context.directory / f"{name}.yml").write_text(json.dumps(config))
        # PostgreSQL does not run as root.
        user = "nobody" if os.geteuid() == 0 else None
        self.data.parent.mkdir()
        if user:
            context.directory.chmod(0o755)
            shutil.chown(self.data.parent, user)
        python = context.python_with("patroni[etcd3]==4.1.5", "psycopg2-binary==2.9.13")
        self.process = context.start(name, [python, "-m", "patroni", f"{name}.yml"], user)

    def state(self) -> Any:
        return get_json(f"{self.url}/patroni")

    def sql(self, statement: str) -> str:
        url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        return execute([self.programs / "psql", "--no-align", "--tuples-only", "--command", statement, url]).strip()

    def kill(self) -> None:
        """Kills Patroni, and stops its server, which is in a process group of its own, without a checkpoint."""
        self.context.kill(self.process)
        if (path := self.data / "postmaster.pid").exists():
            os.kill(int(path.read_text().split()[0]), signal.SIGQUIT)
            wait_for("the end of PostgreSQL", lambda: not path.exists())


def run(context: Context) -> str:
    # A node would create it for its own user alone.
    (context.directory / "data").mkdir()
    cluster = Cluster(context, election_timeout_ms=SHORT_ELECTION_TIMEOUT_MS)
    members = [first := Member(context, cluster, "first")]
    try:
        wait_for("a primary", lambda: first.state().get("role") == "primary")
        members.append(second := Member(context, cluster, "second"))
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
        for member in members:
            member.kill()
