"""Records the users that the Helm chart of a release has created. Its jobs run the hidden command `user apply`."""

import json
from pathlib import Path

from cluster import Program
from fixtures import as_user
from recording import TIMEOUT, Recording, record

USERS = {"shop": {"write": ["shop/"], "read": ["config/"]}, "reports": {"jobs": True}, "ops": {"admin": True}}
TOKENS = {name: name * 16 for name in USERS}


def apply(r: Recording, users: object, options: str = "--owner db", code: int = 0) -> None:
    line = f"echo '{json.dumps(users)}' | quorate user apply - {options} --tokens tokens --json {TIMEOUT}"
    r.shell(line, "types" if code else "values", code)


def record_chart_users(program: Program, directory: Path) -> None:
    with record(program, directory / "chart-users", 27, groups=[1], secure=True) as r:
        (r.cluster.directory / "tokens").mkdir()
        for name, token in TOKENS.items():
            (r.cluster.directory / "tokens" / name).write_text(token)
        r.start()
        r.shell(as_user("$(cat data/*/admin-token)", "user list"), wait=True)
        r.quorate("user add other --read shop/")
        apply(r, USERS)
        r.kill()

        r.begin_with(r.cluster.directory, "data", "tokens")
        r.start()
        r.quorate("user list")
        r.shell(as_user(TOKENS["shop"], "put shop/a value"), wait=True)
        r.shell(as_user(TOKENS["shop"], "put config/a value"), code=1)
        # An upgrade of the chart must find its users: it changes nothing, and removes only its own.
        apply(r, USERS, "--check --owner db")
        apply(r, USERS)
        apply(r, {"other": {}}, "--check --owner db", code=1)
        apply(r, {"shop": {"read": ["shop/"]}})
        r.quorate("user list")
        r.shell(as_user(TOKENS["shop"], "put shop/a other"), code=1)
        r.shell(as_user(TOKENS["shop"], "get shop/a"))
        r.shell(as_user(TOKENS["ops"], "get shop/a"), code=1)
