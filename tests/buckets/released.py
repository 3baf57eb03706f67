"""Tests that the backups of 0.7.0 give the same results in a bucket as that release has recorded for a directory.

A backup has the same bytes and name in both. The program that `tests/releases` builds has no object stores.
"""

import json
import re
import socket
import tarfile
from pathlib import Path
from typing import Any

from launcher import wait_for
from user import User

RECORDING = Path(__file__).resolve().parents[1] / "releases/097e793/backup-directory.json"


def check_backups_of_0_7_0_are_listed_pruned_and_restored(user: User) -> None:
    recording = json.loads(RECORDING.read_text())
    with tarfile.open(RECORDING.with_suffix(".tar.gz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(user.directory)
    for file in user.directory.glob("*/*.backup"):
        user.put(f"{file.parent.name}/{file.name}", file.read_bytes())

    def recorded(command: str) -> str:
        """Returns the output of the step that begins with this command, with URLs instead of paths."""
        (step,) = (step for step in recording["steps"] if f"'quorate {command}" in str(step["action"]))
        return re.sub('"((?:all|own)/)', lambda found: f'"{user.url(found[1])}', "\n".join(step["output"]))

    def assert_includes(found: dict[str, Any], expected: dict[str, Any]) -> None:
        assert {name: found[name] for name in expected} == expected, (found, expected)

    listed = user.json("backup", user.url("all/"), "--list")["backups"]
    for found, expected in zip(listed, json.loads(recorded("backup all/ --list"))["backups"], strict=True):
        assert_includes(found, expected)
    assert "is not clear" in user.run("check", user.url("all/"), "--latest", code=1).error
    assert_includes(user.json("check", user.url("own/"), "--latest"), json.loads(recorded("check own/ --latest")))

    # The data directory fixes the address of the node. Whoever uses that address holds the guard.
    host, port = recording["guard"].split(":")
    with wait_for("the address of the recording", lambda: socket.create_server((host, int(port)))):
        (user.directory / "old.toml").write_text("\n".join(recording["config"]))
        node = user.launcher.start("old", [user.runner.binary, "node", "--config=old.toml", "--id=1", "--data=data"])
        try:
            user.use(recording["addresses"][0])
            saved = user.json("backup", user.url("all/"), "--keep", "2")
        finally:
            user.launcher.kill(node)
    assert_includes(saved, json.loads(f"{{{recorded('backup all/ --keep 2')}}}"))
    kept = [it["file"] for it in listed if it["file"] not in saved["deleted"]] + [saved["file"]]
    assert [user.url(f"all/{name}") for name in user.names("all")] == sorted(kept)

    user.start_node("new")
    assert_includes(user.json("restore", user.url("own/"), "--latest"), json.loads(recorded("restore own/ --latest")))
    assert user.run("get", "a").output.strip() == recorded("get a --timeout")
