"""Tests backups in a bucket."""

import hashlib
import json
import re
import signal
import threading
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from launcher import Nodes, wait_for
from s3 import BUCKET, DENIED, LOCKED, MISSING, SECRET, UNAVAILABLE, VERSIONED, Reply, Request, refusal
from user import User, await_event, break_late, lose_reply

# Together, they fill more than two parts of an upload.
LARGE_VALUES = 70
LARGE_VALUE = "x" * (512 << 10)


def start_small(user: User, name: str = "db") -> str:
    address, _ = user.start_node(name)
    user.run("put", "owner", name)
    return address


def fill(user: User) -> None:
    lines = "".join(f"put large/{number} {LARGE_VALUE}\n" for number in range(LARGE_VALUES))
    user.run("batch", "--no-atomic", stdin=lines)


def save(user: User, path: str, *options: str) -> str:
    """Returns the URL of a new backup."""
    return str(user.json("backup", user.url(path), *options)["file"])


def listed(user: User, directory: str) -> list[str]:
    return [backup["file"] for backup in user.json("backup", user.url(directory), "--list")["backups"]]


def latest(user: User, directory: str) -> str:
    return str(user.json("check", user.url(directory), "--latest")["file"])


def is_second_part(request: Request) -> bool:
    return request.part == 2


def reads(key: str, request: Request) -> bool:
    return request.key == key and request.method in ("GET", "HEAD")


def lose_all(nodes: Nodes) -> None:
    for node in Nodes.NODES:
        nodes.kill(node)


def check_large_backups_outlast_faults(user: User) -> None:
    """The steps share a cluster, because filling it takes long."""
    nodes = user.start_nodes("old", cluster_id="db", shards=2)
    fill(user)
    survive_an_outage(user)
    continue_a_broken_download(user)
    never_list_an_unfinished_upload(user)
    start_again_if_the_replica_dies(user, nodes)
    restore_a_lost_cluster(user, nodes)


def survive_an_outage(user: User) -> None:
    has_begun = user.short_outage(is_second_part)
    assert user.json("backup", user.url("outage/"))["keys"] == LARGE_VALUES
    assert has_begun.is_set() and len(listed(user, "outage/")) == 1


def continue_a_broken_download(user: User) -> None:
    def cut(request: Request) -> Reply:
        reply = request.forward()
        return Reply(reply.status, reply.body[: 5 << 20], reply.headers)

    user.proxy.handler = cut
    assert user.json("check", user.url("outage/"), "--latest")["keys"] == LARGE_VALUES
    user.end_faults()


def never_list_an_unfinished_upload(user: User) -> None:
    first = save(user, "killed/")
    for number, code in [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)]:
        has_arrived, _ = user.hold(is_second_part)
        backup = user.start("backup", user.url("killed/"), "--keep", "1")
        await_event(has_arrived, backup)
        backup.send_signal(number)
        user.finish(backup, code)
        # Only a command that could still ask the store to drop its parts leaves none.
        assert len(user.proxy.open_uploads()) == (number == signal.SIGKILL)
        assert listed(user, "killed/") == [first]
    assert latest(user, "killed/") == first
    user.proxy.abort_uploads()


def start_again_if_the_replica_dies(user: User, nodes: Nodes) -> None:
    uploads: list[Request] = []

    def restart_all(request: Request) -> Reply:
        if request.begins_upload:
            uploads.append(request)
            for node in Nodes.NODES if len(uploads) == 2 else []:
                nodes.restart(node)
        # The command waits for this part before it reads the keys of the third.
        if request.part == 1 and len(uploads) == 1:
            lose_all(nodes)
        return request.forward()

    user.proxy.handler = restart_all
    assert user.json("backup", user.url("again/"))["keys"] == LARGE_VALUES
    assert len(uploads) == 2 and not user.proxy.open_uploads(), uploads
    user.end_faults()


@contextmanager
def load(user: User) -> Iterator[list[int]]:
    """Increments two keys in one transaction after the other. Yields a list with an item for each."""
    acknowledged: list[int] = []
    stopped = threading.Event()

    def write() -> None:
        while not stopped.wait(0.05):
            user.run("batch", stdin="incr a\nincr b\n")
            acknowledged.append(1)

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield acknowledged
        finally:
            stopped.set()
        writer.result()


def restore_a_lost_cluster(user: User, old: Nodes) -> None:
    with load(user) as acknowledged:
        for _ in range(3):
            user.run("batch", stdin="incr a\nincr b\n")
            at_least = len(acknowledged) + 1
            save(user, "db/", "--keep", "2")
    lose_all(old)
    user.start_nodes("new", cluster_id="db")
    backups = user.json("backup", user.url("db/"), "--list")["backups"]
    assert [(it["cluster"], it["keys"], it["series"]) for it in backups] == [("db", LARGE_VALUES + 2, 1)] * 2, backups
    assert user.json("restore", user.url("db/"), "--latest")["file"] == backups[-1]["file"]
    a, b = (int(user.run("get", key).output) for key in "ab")
    assert a == b >= at_least, (a, b, at_least)
    assert int(user.run("get", "a", "--backup", backups[-1]["file"]).output) == a
    assert user.run("get", f"large/{LARGE_VALUES - 1}").output.strip() == LARGE_VALUE


def check_a_snapshot_of_etcd_gives_keys_as_a_backup_does(user: User) -> None:
    start_small(user)
    user.put("db/etcd.db", (Path(__file__).resolve().parents[1] / "cluster/etcd/snapshot.db").read_bytes())
    assert user.run("get", "k02", "--backup", user.url("db/etcd.db")).output.strip() == "again"
    user.run("restore", user.url("db/etcd.db"), "--prefix", "k02", "--yes")
    assert user.run("get", "k02").output.strip() == "again"


def check_denied_access_fails_at_once(user: User) -> None:
    start_small(user)
    requests: list[str] = []

    def refuse(request: Request) -> Reply:
        requests.append(str(request))
        return DENIED

    user.proxy.handler = refuse
    for command, path in [("backup", "db/"), ("backup", "db/one.backup"), ("check", "db/one.backup")]:
        requests.clear()
        assert "access denied; check the credentials" in user.run(command, user.url(path), code=1).error
        assert len(set(requests)) == len(requests), requests


def check_mistakes_of_backups_are_named(user: User) -> None:
    start_small(user)
    assert "password" in user.run("backup", f"s3://name:{SECRET}@{BUCKET}/db/", code=2).error
    assert "not supported" in user.run("backup", "memory://bucket/db/", code=2).error
    assert "the bucket does not exist" in user.run("backup", f"s3://{MISSING}/db/", code=2).error
    address = f"127.0.0.1:{user.proxy.server_port}"
    for variables, code, advice in [
        ({"AWS_ENDPOINT_URL": address}, 2, "AWS_ENDPOINT_URL is not a valid URL"),
        ({"AWS_ENDPOINT_URL": f"http://{address}", "AWS_ALLOW_HTTP": "false"}, 3, "AWS_ALLOW_HTTP=true"),
        ({"AWS_ACCESS_KEY_ID": "user\n"}, 0, "has no backups"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, 1, "check the credentials"),
    ]:
        command = user.start("backup", user.url("db/"), "--list", environment=user.environment | variables)
        assert advice in user.finish(command, code).text


def check_a_damaged_backup_replaces_nothing(user: User) -> None:
    start_small(user)
    user.run("put", "value", "x" * 1000)
    first = save(user, "db/")
    date = user.json("status")["last_backup_unix_ms"]

    def damage_upload(request: Request) -> Reply:
        request.body = request.body.replace(b"xxxx", b"xxxy", 1)
        return request.forward()

    def damage_stored(request: Request) -> Reply:
        reply = request.forward()
        if not first.endswith(request.key):
            reply.body = reply.body.replace(b"xxxx", b"xxxy", 1)
        return reply

    user.proxy.handler = damage_upload
    assert user.run("backup", user.url("db/"), "--keep", "1", code=None).code != 0
    user.proxy.handler = damage_stored
    assert "No earlier backup was deleted" in user.run("backup", user.url("db/"), "--keep", "1", code=65).error
    assert listed(user, "db/") == [first]
    assert user.json("status")["last_backup_unix_ms"] == date


def check_more_than_one_page_is_listed(user: User) -> None:
    start_small(user)
    save(user, "many/first.backup")
    # These sort before the backups that the command names, which thus are on the second page.
    for number in range(1000):
        user.put(f"many/log-{number}.txt")
    user.put("many/below/quorate-20200101T000000Z.backup", user.get("many/first.backup"))
    first, second = (user.json("backup", user.url("many"), "--keep", "1") for _ in range(2))
    assert (first["deleted"], second["deleted"]) == ([], [first["file"]])
    assert listed(user, "many/") == [user.url("many/first.backup"), second["file"]]


def check_two_clusters_in_one_second_keep_their_backups(user: User) -> None:
    addresses = {name: start_small(user, name) for name in ("production", "staging")}
    for waits_for_exit in (False, True):
        # The commands read the clock, so they may miss the same second.
        assert any(race(user, addresses, f"db-{waits_for_exit}-{n}/", waits_for_exit) for n in range(20))


def race(user: User, addresses: dict[str, str], directory: str, waits_for_exit: bool) -> bool:
    """Lets two backups publish when both are ready to: the second before the first is verified, or after its command
    has ended. Returns whether they were of the same second."""
    arrived: list[Request] = []
    answered: list[Request] = []

    def has_one_ended() -> bool:
        return any(command.poll() is not None for command in commands.values())

    def order(request: Request) -> Reply:
        if not request.publishes or len(arrived) >= 2:
            return request.forward()
        arrived.append(request)
        is_first = arrived[0] is request
        if is_first:
            wait_for("the second backup", lambda: len(arrived) >= 2 or has_one_ended())
        else:
            wait_for("the first backup", lambda: has_one_ended() or (answered and not waits_for_exit))
        reply = request.forward()
        answered.append(request)
        if is_first and not waits_for_exit:
            wait_for("the second answer", lambda: len(answered) >= 2 or has_one_ended())
        return reply

    user.proxy.handler = order
    commands = {}
    for name, address in addresses.items():
        commands[name] = user.start("backup", user.url(directory), "--keep", "28", "--json", "--endpoints", address)
    results = {name: user.finish(command, code=None) for name, command in commands.items()}
    user.end_faults()
    files = {name: json.loads(result.output)["file"] for name, result in results.items() if result.code == 0}
    assert files and set(files.values()) <= set(listed(user, directory)), results
    for name, file in files.items():
        assert user.run("get", "owner", "--backup", file).output.strip() == name, results
    return len(arrived) == 2 and len({re.findall(r"\d{8}T\d{6}", request.key)[0] for request in arrived}) == 1


def check_an_unreadable_old_backup_stops_nothing(user: User) -> None:
    start_small(user)
    key = bytes(32)
    with_own_key = {
        "x-amz-server-side-encryption-customer-algorithm": "AES256",
        "x-amz-server-side-encryption-customer-key": b64encode(key).decode(),
        "x-amz-server-side-encryption-customer-key-md5": b64encode(hashlib.md5(key).digest()).decode(),
    }
    for directory, reply in [
        ("key/", None),
        ("400/", refusal(400, "KMS.Disabled")),
        ("409/", refusal(409, "Archived")),
    ]:
        oldest, second = save(user, directory), save(user, directory)
        path = directory + Path(oldest).name
        if reply:
            user.refuse(partial(reads, user.key(path)), reply)
        else:
            user.put(path, user.get(path), with_own_key)
        saved = user.json("backup", user.url(directory), "--keep", "1")
        assert saved["deleted"] == [second], saved
        backups = user.json("backup", user.url(directory), "--list")["backups"]
        assert [(it["file"], bool(it["error"])) for it in backups] == [(oldest, True), (saved["file"], False)], backups
        assert latest(user, directory) == saved["file"]


def check_failed_housekeeping_never_prevents_a_backup(user: User) -> None:
    def case(is_listing: bool, reply: Reply, user: User) -> None:
        start_small(user)
        first = save(user, "db/")
        user.refuse(lambda request: "list-type" in request.query if is_listing else request.deletes, reply)
        with user.waiting():
            result = user.run("backup", user.url("db/"), "--keep", "1", code=None)
        user.end_faults()
        assert ("list" if is_listing else "delete") in result.error, result
        earlier, second = listed(user, "db/")
        assert earlier == first
        user.run("check", second)
        # A backup that could not see the earlier ones joins their series with the next one.
        third = user.json("backup", user.url("db/"), "--keep", "1")
        assert third["deleted"] == [first, second] and latest(user, "db/") == third["file"], third

    user.run_cases(
        {
            f"{name}-{reply.status}": partial(case, name == "listing", reply)
            for name in ("listing", "deletion")
            for reply in (DENIED, UNAVAILABLE)
        }
    )


def check_a_backup_to_one_object_hides_no_backups(user: User) -> None:
    start_small(user)
    first = save(user, "all/db/")
    refused = user.run("backup", user.url("all/db"), code=None)
    assert refused.code in (1, 2) and user.url("all/db/") in refused.error, refused
    assert listed(user, "all/db/") == [first]


def check_a_backup_replaces_only_one_of_its_own_cluster(user: User) -> None:
    address, node = user.start_node("db")
    user.run("put", "owner", "db")
    assert "replac" not in user.run("backup", user.url("all/db")).text
    assert "replac" in user.run("backup", user.url("all/db")).text
    before = user.get("all/db")
    user.launcher.kill(node)
    for name, at in [("other", None), ("db", address)]:
        user.start_node(name, at)
        refused = user.run("backup", user.url("all/db"), code=None)
        assert refused.code in (1, 2) and "cluster" in refused.error, refused
        assert user.get("all/db") == before


def check_an_object_that_hides_the_backups_is_named(user: User) -> None:
    """MinIO lists nothing below the key of an object."""
    start_small(user)
    user.put("all/db", b"an earlier backup")
    result = user.run("backup", user.url("all/db/"), "--keep", "2", code=None)
    is_named = re.search(rf"{user.key('all/db')}(?!/)", result.error)
    assert is_named or (result.code == 0 and user.names("all/db")), result


def check_a_bucket_with_object_lock_takes_backups(user: User) -> None:
    user.bucket = LOCKED
    start_small(user)
    save(user, "db/", "--keep", "1")
    second = save(user, "db/", "--keep", "1")
    assert latest(user, "db/") == second
    stored = user.server.expect("HEAD", user.key(f"db/{Path(second).name}"), bucket=LOCKED)
    assert stored.headers["x-amz-object-lock-mode"] == "COMPLIANCE"


def check_each_upload_has_the_checksum_that_amazon_s3_requires_with_object_lock(user: User) -> None:
    """MinIO and SeaweedFS do not insist on it."""
    user.bucket = LOCKED
    start_small(user)

    def lacks_checksum(request: Request) -> bool:
        accepted = ("content-md5", "x-amz-checksum-", "x-amz-copy-source")
        return request.method == "PUT" and not any(name.startswith(accepted) for name in request.headers)

    message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Part requests with Object Lock parameters"
    user.refuse(lacks_checksum, refusal(400, "InvalidRequest", message))
    assert save(user, "db/") == latest(user, "db/")
    user.put("in/text", b"a\n")
    for _ in range(2):
        user.run("mr", "run", "wc", "-i", user.url("in"), "-o", user.url("out"), "--overwrite")
    assert user.run("mr", "cat", user.url("out")).output == "a\t1\n"


def check_keep_warns_of_versions(user: User) -> None:
    start_small(user)
    for user.bucket in (BUCKET, VERSIONED):
        save(user, "db/")
        result = user.run("backup", user.url("db/"), "--keep", "1")
        assert ("version" in result.error.replace(VERSIONED, "")) == (user.bucket == VERSIONED), result
        assert len(listed(user, "db/")) == 1


def check_a_backup_outlasts_a_lost_reply_to_its_completion(user: User) -> None:
    start_small(user)
    for path in ("db/", "one/db.backup"):
        was_lost = user.once(lambda request: request.publishes and request.key.endswith(".backup"), lose_reply)
        file = save(user, path)
        assert was_lost.is_set() and listed(user, f"{path.partition('/')[0]}/") == [file]
        user.run("check", file)


def check_a_part_of_a_backup_that_breaks_late_is_repeated(user: User) -> None:
    start_small(user)
    has_broken = user.once(lambda request: request.method == "PUT" and bool(request.body), break_late)
    with user.waiting():
        file = save(user, "db/")
    assert has_broken.is_set() and latest(user, "db/") == file
