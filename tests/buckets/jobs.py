"""Tests jobs that read from a bucket and write to it."""

import gzip
import os
import re
import signal
import threading
from collections import Counter
from pathlib import Path

from launcher import SHORT_ELECTION_TIMEOUT_MS, Nodes, wait_for
from s3 import BUCKET, DENIED, LOCKED, MISSING, SECRET, VERSIONED, Reply, Request
from user import Condition, User, await_event, break_late

LETTERS = str.maketrans("0123456789", "abcdefghij")
BOOKS = [" ".join(str(n * n % (211 + book)).translate(LETTERS) for n in range(1000)) + "\n" for book in range(3)]
COUNTS = Counter(" ".join(BOOKS).split())
COUNTED = sorted(f"{word}\t{count}" for word, count in COUNTS.items())
SUM = """awk '{ sums[$1] += $2 } END { for (key in sums) print key "\\t" sums[key] }'"""
WORDS = """awk '{ for (i = 1; i <= NF; i++) print $i "\\t1" }'"""

TABLE_JOB = """
def map(path, line):
    yield "a", 1
    yield "b", 2

def reduce(key, values):
    yield {"key": key, "sum": sum(values)} if key == "a" else {"sum": sum(values), "key": key}
"""


def put_books(user: User, directory: str = "books") -> None:
    for number, book in enumerate(BOOKS):
        user.put(f"{directory}/{number}", book.encode())


def mr(user: User, *arguments: str, code: int = 0) -> str:
    return user.run("mr", *arguments, code=code).text


def count(user: User, output: str, *options: str, code: int = 0) -> str:
    return mr(user, "run", "wc", "-i", user.url("books"), "-o", user.url(output), *options, code=code)


def lines(user: User, directory: str, parts: int) -> list[str]:
    """Returns the sorted lines of a complete output."""
    wait_for(f"the cleanup of {directory}", lambda: not user.leftovers(directory))
    objects = user.objects(directory)
    assert list(objects) == ["_SUCCESS", *(f"part-r-{n:05}" for n in range(parts))], list(objects)
    return sorted(b"".join(objects.values()).decode().splitlines())


def publishes(name: str) -> Condition:
    return lambda request: request.publishes and request.key.endswith(name)


def check_chained_jobs_outlast_faults(user: User) -> None:
    put_books(user)
    url = user.url
    settings = "[mapreduce]\nenabled = true\nworker = false\n"
    nodes = user.start_nodes("jobs", settings, election_timeout_ms=2 * SHORT_ELECTION_TIMEOUT_MS)
    workers = user.start_workers(3, slots=1)
    cluster = ["--cluster", "--reducers", "3", *user.credentials]

    # The first reducers of two partitions write a wrong line, and their workers are hit while they upload it.
    marks = user.directory / "victim"
    mark = f"{marks}-$mapreduce_task_partition"
    reducer = f"{SUM}; [ $mapreduce_task_partition = 2 ] || [ -e {mark} ] || {{ echo $PPID > {mark}; echo wrong; }}"
    faults = {"0": signal.SIGKILL, "1": signal.SIGSTOP}
    victims: dict[int, int] = {}

    def hit(request: Request) -> Reply:
        if request.part and (number := faults.pop(request.key[-1], None)):
            victim = int(Path(f"{marks}-{request.key[-1]}").read_text())
            assert victim in [worker.pid for worker in workers]
            os.kill(victim, number)
            victims[number] = victim
        return request.forward()

    user.proxy.handler = hit
    words = ["run", "--mapper", WORDS, "--reducer", reducer, "-i", url("books"), "-o", url("one"), *cluster]
    first = user.start("mr", *words)
    wait_for("both faults", lambda: len(victims) == 2 or first.poll() is not None)
    # One of them runs the coordinator.
    for node in Nodes.NODES:
        nodes.kill(node)
    for node in Nodes.NODES:
        nodes.restart(node)
    user.finish(first)
    assert lines(user, "one", 3) == COUNTED
    os.kill(victims[signal.SIGSTOP], signal.SIGCONT)

    has_begun = user.short_outage(publishes("two/part-r-00001"))
    job = ["run", "--reducer", SUM, "-i", url("one"), "-o", url("two"), *cluster]
    frequencies = ["--mapper", """awk '{ print $2 "\\t1" }'"""]
    mr(user, *job, *frequencies)
    expected = sorted(f"{count}\t{words}" for count, words in Counter(COUNTS.values()).items())
    assert has_begun.is_set() and lines(user, "two", 3) == expected
    assert lines(user, "one", 3) == COUNTED

    assert "already exists" in mr(user, *job, *frequencies, code=1)
    assert "exit" in mr(user, *job, "--mapper", "exit 3", "--overwrite", code=1)
    assert lines(user, "two", 3) == expected

    before = user.objects("two")
    has_arrived, release = user.hold(lambda request: request.part > 0)
    interrupted = user.start("mr", *job, "--mapper", "cat", "--overwrite")
    await_event(has_arrived, interrupted)
    interrupted.send_signal(signal.SIGINT)
    number = re.findall(r"quorate mr collect (\d+)", user.finish(interrupted, code=130).text)[0]
    release.set()
    wait_for("its success", lambda: user.json("mr", "status", number)["state"] == "succeeded")
    assert user.objects("two") == before and not user.json("mr", "status", number)["output_written"]
    mr(user, "collect", number)
    assert lines(user, "two", 3) == COUNTED and user.json("mr", "status", number)["output_written"]
    mr(user, *job, *frequencies, "--overwrite")
    assert lines(user, "two", 3) == expected

    # The job's own output exists when it is planned.
    (user.directory / "own").mkdir()
    (user.directory / "own/input").write_text("a\n")
    mr(user, "run", "wc", "-i", "own", "-o", "own/output", "--cluster")

    for earlier in range(1, int(number) + 1):
        mr(user, "status", str(earlier), "--json")
        mr(user, "logs", str(earlier))
    user.launcher.stop_all()
    assert not [log for log in user.directory.glob("*.log") if SECRET in user.launcher.log(log.stem)]


def check_output_is_replaced_only_on_request_and_success(user: User) -> None:
    put_books(user)
    books, out = user.url("books"), user.url("all/out")
    requests = user.record_requests()
    count(user, "all/out", "--reducers", "3")
    assert lines(user, "all/out", 3) == COUNTED
    published = [request.key for request in requests if request.publishes and "_attempts" not in request.key]
    assert len(published) == 4 and published[-1].endswith("_SUCCESS"), published
    before = user.objects("all/out")
    assert "already exists" in count(user, "all/out", code=1)
    failing = ["run", "--mapper", "exit 3", "-i", books, "-o", out, "--overwrite", *user.credentials]
    assert "to reproduce it" in mr(user, *failing, code=1)
    user.put("empty/file")
    assert "input is empty" in mr(user, "run", "wc", "-i", user.url("empty"), "-o", out, "--overwrite", code=1)
    assert "contains the earlier" in mr(user, "run", "wc", "-i", user.url("all/o*"), "-o", out, "--overwrite", code=1)
    assert user.objects("all/out") == before and not user.leftovers("all/out")
    mr(user, "run", "sort", "-i", out, "-o", f"{out}/", "--overwrite", "--reducers", "2")
    assert lines(user, "all/out", 2) == COUNTED
    assert "replaces only the output of a job" in count(user, "books", "--overwrite", code=1)
    assert "it is an object" in count(user, "books/0", code=1)


def check_mistakes_of_jobs_are_named(user: User) -> None:
    put_books(user)
    for output, code, advice in [
        (f"s3://name:{SECRET}@{BUCKET}/out", 2, "password"),
        (f"az://container/out?sig={SECRET}", 2, "query"),
        (f"s3://{MISSING}/out", 1, "the bucket does not exist"),
    ]:
        assert advice in mr(user, "run", "wc", "-i", user.url("books"), "-o", output, code=code)
    user.refuse(lambda request: request.part > 0, DENIED)
    assert "access denied" in count(user, "denied", code=1)
    assert not user.leftovers("denied") and not user.objects("denied")


def check_variables_of_a_job_reach_the_store(user: User) -> None:
    put_books(user)
    job = ["mr", "run", "wc", "-i", user.url("books"), "-o", user.url("out"), "--reducers", "1", *user.credentials]
    user.finish(user.start(*job, environment=user.without_store))
    assert lines(user, "out", 1) == COUNTED
    # A process with keys of its own reads with those, whatever a job passes for its commands.
    mr(user, "run", "wc", "-i", user.url("books"), "-o", "own-keys", f"--env=AWS_ENDPOINT_URL={user.nowhere}")


def check_the_rights_of_the_manual_suffice_for_a_deep_prefix(user: User) -> None:
    user.environment |= {"AWS_ACCESS_KEY_ID": "team"}
    assert user.server.request("HEAD", "teams/a/out", access_key="team").status == 403
    assert (
        user.server.request("GET", "", query={"list-type": "2", "prefix": "teams/a/"}, access_key="team").status == 403
    )
    user.server.expect("PUT", "teams/a/in/text", b"a b\n")
    root = f"s3://{BUCKET}/teams/a"
    for source, output, reducers in [("in", "out", "3"), ("in/", "out/", "2"), ("in/t*", "out", "1")]:
        mr(user, "run", "wc", "-i", f"{root}/{source}", "-o", f"{root}/{output}", "--overwrite", "-r", reducers)
    assert user.server.keys("teams/a/out/") == ["teams/a/out/_SUCCESS", "teams/a/out/part-r-00000"]
    assert mr(user, "cat", f"{root}/out") == "a\t1\nb\t1\n"
    assert "has a complete output" in mr(user, "collect", f"{root}/out", code=1)
    user.start_node("db")
    first, second = (user.run("backup", f"{root}/{path}", "--keep", "1") for path in ("db/", "db"))
    assert not first.error + second.error and len(user.server.keys("teams/a/db/")) == 1, (first, second)
    user.run("restore", f"{root}/db/", "--latest")


def check_an_unknown_authority_fails_at_once_with_tls(user: User) -> None:
    put_books(user)
    user.start_node("db")
    user.environment["AWS_CA_BUNDLE"] = "missing.crt"
    assert "AWS_CA_BUNDLE=missing.crt" in user.run("backup", user.url("db/"), code=3).error
    del user.environment["AWS_CA_BUNDLE"]
    (user.directory / "text").write_text("a\n")
    for command in [
        ["backup", user.url("db/")],
        ["backup", user.url("db/"), "--list"],
        ["mr", "cat", user.url("books")],
        ["mr", "run", "wc", "-i", "text", "-o", user.url("out")],
    ]:
        user.proxy.connections = 0
        result = user.run(*command, code=None)
        assert result.code != 0 and "AWS_CA_BUNDLE" in result.error, result
        # A command makes up to three different requests. Repeating one for 30 s would take a dozen connections.
        assert user.proxy.connections <= 3, (command, user.proxy.connections)


def check_buckets_with_versions_and_locks_take_output(user: User) -> None:
    for user.bucket in (VERSIONED, LOCKED):
        put_books(user)
        for reducers in (3, 2):
            count(user, "out", "--overwrite", "--reducers", str(reducers))
            assert lines(user, "out", reducers) == COUNTED


def check_a_pattern_lists_only_its_keys(user: User) -> None:
    for year in (2023, 2024):
        user.put(f"logs/{year}-01/day", f"{year}\n".encode())
    requests = user.record_requests()
    assert mr(user, "cat", user.url("logs/2024-*")) == "2024\n"
    prefixes = {request.query["prefix"] for request in requests if "prefix" in request.query}
    assert prefixes == {user.key(f"logs/{name}") for name in ("2024-", "_SUCCESS", "_attempts/")}, prefixes


def check_a_pattern_includes_the_key_that_is_its_stem(user: User) -> None:
    for name in ("access.log", "access.log.1"):
        user.put(f"logs/{name}", f"{name}\n".encode())
    assert mr(user, "cat", user.url("logs/access.log*")) == "access.log\naccess.log.1\n"


def check_unfinished_output_is_not_read_and_cannot_return(user: User) -> None:
    put_books(user)
    books, one = user.url("books"), "all/steps/one"
    has_arrived, release = user.hold(publishes("part-r-00001"))
    late = user.start("mr", "run", "sort", "-i", books, "-o", user.url(one), "--reducers", "2")
    await_event(has_arrived, late)
    wait_for("the first part", lambda: "part-r-00000" in user.names(one))
    for path in ("steps/one", "steps", "steps/*", "st*/one/", "steps/one/part-*", "steps/one/*"):
        assert "steps/one/ is the unfinished output" in mr(user, "cat", user.url(f"all/{path}"), code=1), path
    mr(user, "cat", user.url(f"{one}/part-r-00000"))
    assert "a job still writes there" in count(user, one, code=1)
    # A job that takes over and fails must leave the parts marked as unfinished.
    mr(user, "run", "--mapper", "exit 3", "-i", books, "-o", user.url(one), "--overwrite", code=1)
    assert "unfinished output" in mr(user, "cat", user.url("all/steps"), code=1)
    count(user, one, "--overwrite", "--reducers", "2")
    release.set()
    assert user.finish(late, code=None).code != 0
    assert lines(user, one, 2) == COUNTED


def check_an_unfinished_directory_is_not_read(user: User) -> None:
    output = user.directory / "steps/one"
    (output / "_attempts").mkdir(parents=True)
    (output / "part-r-00000").write_text("a\n")
    for path in ("steps/one", "steps", "steps/*", "steps/**", "steps/one/part-*"):
        assert "is the unfinished output" in mr(user, "run", "wc", "-i", path, "-o", "-", code=1), path
    assert mr(user, "cat", "steps/one/part-r-00000") == "a\n"
    (output.parent / "other").write_text("b\n")
    assert mr(user, "run", "wc", "-i", "steps", "--exclude", "one", "-o", "-") == "b\t1\n"
    (output / "_SUCCESS").touch()
    assert mr(user, "cat", "steps") == "a\nb\n"


def check_csv_parts_get_one_header(user: User) -> None:
    put_books(user)
    (user.directory / "table.py").write_text(TABLE_JOB)
    options = ["--output-format", "csv", "--reducers", "4", "--compress-output", "gzip", "--overwrite"]
    mr(user, "run", "table.py", "-i", user.url("books"), "-o", "table", *options)
    expected = {it.name: gzip.decompress(it.read_bytes()) for it in (user.directory / "table").iterdir()}
    assert len({content.splitlines()[0] for content in expected.values() if content}) == 1
    # The second job replaces the output of the first.
    for _ in range(2):
        mr(user, "run", "table.py", "-i", user.url("books"), "-o", user.url("table"), *options)
        assert {name: gzip.decompress(content) for name, content in user.objects("table").items()} == expected
        assert not user.leftovers("table")


def check_ten_times_the_output_takes_the_same_memory(user: User) -> None:
    user.put("in/line", b"a\n")
    peaks_kib = []
    for megabytes in (10, 100):
        has_arrived, release = user.hold(publishes("_SUCCESS"))
        mapper = f"cat > /dev/null; yes {'x' * 999} | head -n {megabytes * 1000}"
        job = user.start(
            "mr", "run", "--mapper", mapper, "-r", "0", "-i", user.url("in"), "-o", user.url(f"{megabytes}")
        )
        await_event(has_arrived, job)
        peaks_kib.append(int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{job.pid}/status").read_text())[0]))
        release.set()
        user.finish(job)
        stored = user.server.expect("HEAD", user.key(f"{megabytes}/part-m-00000"))
        assert int(stored.headers["content-length"]) == megabytes * 10**6
    print(f"{user.name}: peak memory in KiB: {peaks_kib}\n", end="")
    # The next chunk may be read before the client has freed the last one.
    assert peaks_kib[1] < peaks_kib[0] + (12 << 10), peaks_kib


def check_a_part_of_a_job_that_breaks_late_is_repeated(user: User) -> None:
    put_books(user)
    has_broken = user.once(lambda request: request.part > 0, break_late)
    with user.waiting():
        count(user, "out", "--reducers", "1", "--attempts", "1")
    assert has_broken.is_set() and lines(user, "out", 1) == COUNTED


def check_a_job_outlasts_the_expiry_of_its_uploads(user: User) -> None:
    """The store drops all open uploads: before the first part, before the commit, or in the middle of the commit."""
    put_books(user)
    user.start_node("jobs", settings="[mapreduce]\nenabled = true\nworker = false\n")
    user.start_workers(1, slots=2)
    for where in ([], ["--cluster", *user.credentials]):
        for name, is_due in [
            ("start", lambda request: request.begins_upload and "part-" in request.key),
            ("commit", lambda request: request.completes_upload),
            ("middle", publishes("part-r-00001")),
        ]:
            # The second job replaces the output of the first.
            for reducers in (3, 2):
                aborted = expire_uploads(user, is_due)
                count(user, f"{name}-{len(where)}", "--overwrite", "--reducers", str(reducers), *where)
                assert aborted and (aborted[0] or name == "start"), (name, where, aborted)
                assert lines(user, f"{name}-{len(where)}", reducers) == COUNTED


def expire_uploads(user: User, is_due: Condition) -> list[int]:
    """Aborts the open uploads before the first such request. Returns a list that then has their number."""
    aborted: list[int] = []
    one_at_a_time = threading.Lock()

    def handle(request: Request) -> Reply:
        with one_at_a_time:
            if not aborted and is_due(request):
                aborted.append(user.proxy.abort_uploads())
            return request.forward()

    user.proxy.handler = handle
    return aborted
