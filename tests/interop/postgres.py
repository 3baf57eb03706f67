"""A PostgreSQL server under Patroni."""

import contextlib
import json
import os
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from launcher import Command, wait_for
from support import Context, execute, get_json

# The least that Patroni accepts.
TTL_S = 20


@dataclass(frozen=True)
class Programs:
    postgres: Path
    python: Path

    @staticmethod
    def install(context: Context) -> "Programs":
        python = context.python_with("patroni[etcd3]==5.0.0", "psycopg2-binary==2.9.13")
        return Programs(context.conda("postgresql", "postgresql=17"), python)


class Server:
    def __init__(
        self, context: Context, programs: Programs, endpoints: list[str], name: str, *, has_failsafe: bool = False
    ) -> None:
        self.context, self.name, self.port, api = context, name, context.port(), f"127.0.0.1:{context.port()}"
        self.url, self.data = f"http://{api}", context.directory / "data" / name / "postgres"
        self.programs = programs
        address = f"127.0.0.1:{self.port}"
        config = {
            "scope": "test",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": endpoints},
            "bootstrap": {"dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 9, "failsafe_mode": has_failsafe}},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": str(programs.postgres),
                "pgpass": str(self.data.parent / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": "", "fsync": "off"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            },
        }
        (context.directory / f"{name}.yml").write_text(json.dumps(config))
        # PostgreSQL does not run as root.
        user = "nobody" if os.geteuid() == 0 else None
        self.data.parent.mkdir(parents=True)
        if user:
            context.directory.chmod(0o755)
            shutil.chown(self.data.parent, user)
        self.process = context.start(name, [programs.python, "-m", "patroni", f"{name}.yml"], user)

    def state(self) -> Any:
        return get_json(f"{self.url}/patroni")

    def psql(self) -> Command:
        url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        return [self.programs.postgres / "psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", url]

    def sql(self, statement: str) -> str:
        return execute([*self.psql(), "--command", statement]).strip()

    def kill(self) -> None:
        """Kills Patroni, and stops its server, which is in a process group of its own, without a checkpoint."""
        self.context.kill(self.process)
        path = self.data / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(path.read_text().split()[0]), signal.SIGQUIT)
            wait_for("the end of PostgreSQL", lambda: not path.exists())
