"""Tests the archive in a bucket. `disaster` has the check with faults."""

import json
import time
from pathlib import Path
from typing import Any

from bank import now_ms
from following import Follower, Line, await_saved, time_text
from launcher import wait_for
from s3 import DENIED, LOCKED, MISSING, Reply, Request
from user import User

VALUES = ("one", "two", "three")


def saved_time(user: User) -> int:
    """Returns a time after all changes so far, and before all later ones."""
    with user.waiting():
        return await_saved(user, now_ms())


def write_archive(user: User, *options: str) -> dict[str, str]:
    """Saves each value of two keys in another file. Returns a time at which they had each value."""
    user.start_node("db", settings="shards = 2\n")
    user.run("put", "owner", "db")
    follower = Follower(user, "db/", *options)
    follower.await_event("base")
    times = {}
    for value in VALUES:
        user.run("batch", stdin=f"put a {value}\nput b {value}\n")
        times[value] = time_text(saved_time(user))
    follower.stop()
    return times


def read(user: User, key: str, at: str) -> str:
    return user.run("get", key, "--backup", user.url("db/"), "--at", at).output.strip()


def restore_all(user: User, *options: str) -> None:
    """Checks that a new cluster gets the present keys, with their versions and revisions."""
    before = user.run("range", "--json").output
    user.start_node("new", settings="shards = 2\n")
    user.run("restore", user.url("db/"), *(options or ["--latest"]))
    assert before and user.run("range", "--json").output == before


def check_an_archive_is_listed_checked_and_read(user: User) -> None:
    times = write_archive(user)
    line = Line.only(user, "db/")
    assert len(line.bases) == 1 and not any(cause != "late" for _, _, cause in line.gaps), line
    # Reading needs no right to write.
    user.refuse(lambda request: request.method not in ("GET", "HEAD"), DENIED)
    user.run("check", user.url("db/"))
    assert [read(user, key, times[value]) for value in VALUES for key in "ab"] == [it for it in VALUES for _ in "ab"]
    early = user.run("get", "a", "--backup", user.url("db/"), "--at", time_text(line.periods[0][0] - 1000), code=1)
    assert "begins later" in early.error, early

    def history(*source: str) -> list[Any]:
        return [json.loads(it) for it in user.run("history", "a", "--json", *source).output.splitlines()]

    expected = history()
    user.run("compact", f"{expected[-1]['shard']}:{expected[-1]['revision']}")
    assert len(history()) < len(VALUES) and history("--backup", user.url("db/")) == expected
    restore_all(user)


def check_a_bad_object_of_an_archive_is_named(user: User) -> None:
    times = write_archive(user)
    names = [name for name in user.names("db") if name.endswith(".changes")]
    (base,) = (name for name in user.names("db") if name.endswith(".backup"))
    # A merge may have joined files, at the end of a minute.
    (middle, *_) = (name for name in names if b"two" in user.get(f"db/{name}"))
    # Without that file, nothing shows that the cluster was idle after the time at which the file begins.
    before_middle = time_text(int(Path(middle).name.partition("-")[0]))
    user.start_node("new", settings="shards = 2\n")
    for name in (middle, base):
        path = f"db/{name}"
        intact = user.get(path)
        half = len(intact) // 2
        for content in (None, b"", intact[:half], intact[:half] + bytes([intact[half] ^ 1]) + intact[half + 1 :]):
            if content is None:
                user.server.expect("DELETE", user.key(path))
            else:
                user.put(path, content)
            for command in (["check"], ["restore", "--latest"], ["restore", "--at", times["three"]]):
                result = user.run(*command, user.url("db/"), code=65)
                assert Path(name).name in result.text, (content, result)
            assert user.run("range", "--count").output.strip() == "0"
            if name == middle:
                assert read(user, "a", before_middle) == "one"
        user.put(path, intact)
    user.run("restore", user.url("db/"), "--latest")
    assert user.run("get", "b").output.strip() == "three"


def check_a_follower_needs_only_the_rights_of_the_manual(user: User) -> None:
    """These keys have the rights for one deep prefix. The follower uploads in parts, lists, reads and deletes."""
    user.environment["AWS_ACCESS_KEY_ID"] = "team"
    user.mark = "teams/a/db/archive-of"
    user.start_node("db", settings="shards = 2\n")
    user.run("batch", "--no-atomic", stdin="".join(f"put large/{it} {'x' * (512 << 10)}\n" for it in range(18)))
    requests = user.record_requests()
    follower = Follower(user, "db/", "--keep-for", "4s")
    first = follower.await_event("base")["file"]

    def is_first_base_deleted() -> bool:
        follower.assert_running()
        user.run("incr", "count")
        time.sleep(1)
        return not any(first.endswith(name) for name in user.names("db"))

    with user.waiting():
        wait_for("the first base to expire", is_first_base_deleted)
    follower.stop()
    assert not follower.events("failing") and any(request.part for request in requests)
    user.run("check", user.url("db/"))
    restore_all(user)


def check_mistakes_end_a_follower(user: User) -> None:
    user.start_node("db")
    for url, variables, code, advice in [
        (user.url("db/"), {"AWS_SECRET_ACCESS_KEY": "wrong"}, 1, "check the credentials"),
        (user.url("db/"), {"AWS_ACCESS_KEY_ID": "unknown"}, 1, "check the credentials"),
        (user.url("db/"), {"AWS_ACCESS_KEY_ID": "team"}, 1, "access denied"),
        (f"s3://{MISSING}/db/", {}, 2, "the bucket does not exist"),
    ]:
        follower = user.start("backup", url, "--follow", environment=user.environment | variables)
        error = user.finish(follower, code).error
        assert advice in error and url in error, error
    user.refuse(lambda request: request.method not in ("GET", "HEAD"), DENIED)
    assert "access denied" in user.run("backup", user.url("db/"), "--follow", code=1).error
    assert not user.names("db")


def check_a_follower_outlasts_lost_replies(user: User) -> None:
    """The first reply to each write of an object is lost, after the store has taken it."""
    written: set[str] = set()

    def handle(request: Request) -> Reply | None:
        reply = request.forward()
        if request.publishes and request.key not in written:
            written.add(request.key)
            return None
        return reply

    user.proxy.handler = handle
    times = write_archive(user)
    assert {user.key(f"db/{name}") for name in user.names("db")} <= written
    user.run("check", user.url("db/"))
    assert [read(user, "a", times[value]) for value in VALUES] == list(VALUES)


def check_a_bucket_with_object_lock_takes_an_archive(user: User) -> None:
    user.bucket = LOCKED
    write_archive(user)
    restore_all(user)


def check_backups_and_an_archive_share_a_prefix(user: User) -> None:
    write_archive(user)
    archived = user.names("db")
    first, second = (user.json("backup", user.url("db/"), "--keep", "1") for _ in range(2))
    assert (first["deleted"], second["deleted"]) == ([], [first["file"]])
    assert user.names("db") == sorted([*archived, Path(second["file"]).name])
    assert [it["file"] for it in user.json("backup", user.url("db/"), "--list")["backups"]] == [second["file"]]
    (base,) = Line.only(user, "db/").bases
    assert user.run("get", "owner", "--backup", base).output.strip() == "db"
