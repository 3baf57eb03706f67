"""Runs followers, and reads what `--list` says of their archive."""

import json
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from launcher import DEADLINE_S, wait_for
from user import User

EPOCH = datetime.fromtimestamp(0, UTC)
MILLISECOND = timedelta(milliseconds=1)


def unix_ms(text: str) -> int:
    return (datetime.fromisoformat(text) - EPOCH) // MILLISECOND


def time_text(unix_ms: int) -> str:
    return (EPOCH + unix_ms * MILLISECOND).isoformat(timespec="milliseconds")


class Follower:
    """A process of `backup --follow`, with the user's present variables."""

    def __init__(self, user: User, path: str, *options: str) -> None:
        self.launcher = user.launcher
        self.log = f"follower-{len(user.launcher.processes)}"
        variables = [f"{name}={value}" for name, value in user.environment.items()]
        command = ["env", *variables, str(user.runner.binary), "backup", user.url(path), "--follow", "--json"]
        self.process = user.launcher.start(self.log, [*command, *options])

    def events(self, *kinds: str) -> list[Any]:
        lines = self.launcher.log(self.log).splitlines(keepends=True)
        printed = [json.loads(line) for line in lines if line.endswith("}\n")]
        return [it for it in printed if it.get("event") in kinds]

    def await_event(self, kind: str) -> Any:
        wait_for(f"the event `{kind}`", lambda: self.events(kind) or self.process.poll() is not None)
        self.assert_running()
        return self.events(kind)[0]

    def is_at_work(self) -> bool:
        return [it["event"] for it in self.events("following", "standby")][-1:] == ["following"]

    def assert_running(self) -> None:
        assert self.process.poll() is None, self.launcher.log(self.log)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(DEADLINE_S) == 0, self.launcher.log(self.log)


def saved_ms(user: User) -> int:
    """Returns the time up to which the followers say that they have saved all changes."""
    # The exit code is 1 after a fault, and the archives are missing while their shard has no leader.
    archives = json.loads(user.run("status", "--json", code=None).output).get("archives") or []
    return max((archive["saved_unix_ms"] or 0 for archive in archives), default=0)


def await_saved(user: User, unix_ms: float, followers: Sequence[Follower] = ()) -> int:
    """Waits until the followers have saved all changes up to a time. Returns how far they have come."""

    def check() -> int | None:
        # They report once a second, and each question costs a process.
        time.sleep(0.4)
        for follower in followers:
            follower.assert_running()
        return saved if (saved := saved_ms(user)) > unix_ms else None

    return wait_for("the followers to save the changes", check)


@dataclass
class Line:
    # The first and the last time of each.
    periods: list[tuple[int, int]]
    # The times around each, and its cause.
    gaps: list[tuple[int, int, str]]
    bases: list[str]

    @staticmethod
    def only(user: User, path: str) -> "Line":
        (line,) = user.json("backup", user.url(path), "--list")["lines"]
        return Line(
            [(unix_ms(it["from"]), unix_ms(it["to"])) for it in line["periods"]],
            [(unix_ms(it["from"]), unix_ms(it["to"]), it["cause"]) for it in line["gaps"]],
            [it["file"] for it in line["bases"]],
        )

    def is_in_gap(self, unix_ms: int) -> bool:
        return any(from_ms < unix_ms < to_ms for from_ms, to_ms, _ in self.gaps)
