"""Caches."""

import asyncio
import itertools
import json
import math
import os
import pickle
import queue
import signal
import threading
import time
from pathlib import Path

import pytest

import quorate
from quorate import Client
from quorate.testing import Cluster
from support import PATIENCE, command, gunicorn, run_script, script, wait_until, wipe


def test_a_cache_is_a_mapping(db: Client) -> None:
    db.put_many({"c/b": "2", "c/é": "1", b"c/\xff": "3", "other": ""})
    cache = db.cache("c/")
    assert cache == {record.key: record for record in db.list("c/")} == pickle.loads(pickle.dumps(cache))
    assert list(cache) == ["c/b", "c/é", "c/\udcff"]
    assert cache["c/\udcff"] == cache[b"c/\xff"]
    assert (cache.get("other", 5), 7 in cache, len(cache)) == (5, False, 3)
    items = cache.items()
    db.delete("c/b")
    cache.sync()
    assert len(dict(items)) == 3
    with pytest.raises(KeyError):
        cache["c/b"]
    db.close()
    with pytest.raises(quorate.Closed):
        cache.get("c/b")


def test_readers_never_see_half_of_a_revision_of_100_000_keys(db: Client) -> None:
    for start in range(0, 100_000, 1000):
        db.put_many({f"c/{{one}}{number}": "" for number in range(start, start + 1000)})
    cache = db.cache("c/")
    sizes = {len(cache)}
    threading.Thread(target=db.delete_prefix, args=["c/{one}"]).start()
    wait_until(lambda: sizes.add(len(cache)) or 0 in sizes)
    assert sizes == {0, 100_000}


def test_callbacks_that_fail_or_hang_harm_nothing(db: Client, caplog: pytest.LogCaptureFixture) -> None:
    updates = queue.Queue()
    late = queue.Queue()
    resume = threading.Event()
    with db.cache("c/") as cache:
        cache.on_change(lambda update: (updates.put(update), 1 / 0))
        cache.on_change(lambda update: (late.put(update), resume.wait()))
        assert updates.get().reset
        assert late.get().reset
        for version in range(1, 21):
            db.put("c/k", bytes(500_000))
            assert [event.record.version for event in updates.get().events] == [version]
            assert cache["c/k"].version == version
        resume.set()
        skipped = late.get()
        assert (skipped.reset, skipped.events[0].record.version) == (True, 20)
    assert "ZeroDivisionError" in caplog.text
    wait_until(lambda: all(thread.name != "quorate-cache" for thread in threading.enumerate()))


def test_callbacks_start_again_in_a_child_that_never_reads(db: Client) -> None:
    run_script("""
        import queue
        updates = queue.SimpleQueue()
        db.cache("c/").on_change(lambda update: updates.put(update))
        assert updates.get().reset
        if not (child := os.fork()):
            assert updates.get().reset
            db.put("c/k", "v")
            sys.exit(updates.get().events[0].key != "c/k")
        assert os.waitpid(child, 0)[1] == 0
        assert updates.get().events[0].key == "c/k"
    """)


SUPERVISOR = """
    import logging, multiprocessing, queue
    logging.disable()
    cache, ended, depth = db.cache("c/"), queue.SimpleQueue(), 0

    def work():
        # A read starts the callbacks that the process has.
        cache.get("c/k")
        others = set(threading.enumerate()) - {threading.current_thread()}
        has_callback = any(thread.name == "quorate-cache" for thread in others)
        print("worker", flush=True)
        if has_callback and depth < 4:
            ended.get()

    def start_worker():
        global depth
        depth += 1
        if depth <= 4:
            worker = multiprocessing.get_context("fork").Process(target=work)
            worker.start()
            worker.join()
        ended.put(None)

    def in_thread(update):
        threading.Thread(target=start_worker).start()
"""


@pytest.mark.parametrize(
    ("arguments", "workers"),
    [("lambda update: start_worker()", 1), ("in_thread, in_children=False", 1), ("in_thread", 2)],
)
@pytest.mark.usefixtures("db")
def test_a_callback_that_starts_a_process_starts_no_chain_of_them(arguments: str, workers: int) -> None:
    assert run_script(f"{SUPERVISOR}\n    cache.on_change({arguments})\n    ended.get()") == "worker\n" * workers


@pytest.mark.usefixtures("db")
def test_the_child_of_a_callback_for_asyncio_has_only_its_own_callbacks() -> None:
    program = """
        import multiprocessing
        cache = quorate.AsyncClient(timeout=None).cache("c/")
        parent = os.getpid()

        async def follow(callback):
            done = asyncio.Event()
            cache.on_change(lambda update: (callback(), done.set()))
            await done.wait()

        def work():
            asyncio.run(follow(lambda: print("own", flush=True)))

        def start_worker():
            print("supervisor", flush=True)
            if os.getpid() == parent:
                worker = multiprocessing.get_context("fork").Process(target=work)
                worker.start()
                worker.join()

        asyncio.run(follow(start_worker))
    """
    assert run_script(program) == "supervisor\nown\n"


@pytest.mark.parametrize("module", ["subprocess", "gevent.subprocess"])
@pytest.mark.usefixtures("db")
def test_a_child_with_preexec_fn_starts_no_thread(module: str) -> None:
    program = f"""
        import {module}
        called = threading.Event()
        db.cache("c/").on_change(lambda update: called.set())
        called.wait()
        count_threads = lambda: print(len(os.listdir("/proc/self/task")), flush=True)
        {module}.run(["true"], preexec_fn=count_threads, check=True)
    """
    assert run_script(program) == "1\n"


@pytest.mark.usefixtures("db")
def test_callbacks_reach_the_grandchildren_of_a_thread() -> None:
    run_script("""
        import queue
        pids = queue.SimpleQueue()
        db.cache("c/").on_change(lambda update: pids.put(os.getpid()))

        def descend(levels):
            assert pids.get(timeout=120) == os.getpid()
            if levels and not (child := os.fork()):
                descend(levels - 1)
                os._exit(0)
            assert not levels or os.waitpid(child, 0)[1] == 0

        thread = threading.Thread(target=descend, args=[3])
        thread.start()
        thread.join()
    """)


@pytest.mark.parametrize("key", ["dark", b"limits/rate"])
def test_a_key_outside_the_prefix_warns_once(db: Client, caplog: pytest.LogCaptureFixture, key: str | bytes) -> None:
    with db.cache("flags/") as flags:
        assert flags.get("flags/missing") is None
        assert not caplog.messages
        assert flags.get(key) is None
        assert repr(key) in caplog.messages[0]
        assert "other" not in flags
        flags.sync()
    assert len(caplog.messages) == 1


@pytest.mark.quorate(nodes=1)
def test_only_the_first_read_waits_for_a_cache_that_starts_in_an_outage(
    quorate_cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    quorate_cluster.client(timeout=PATIENCE).put("c/k", "v")
    quorate_cluster.kill(1)
    cache = quorate_cluster.client(timeout=1).cache("c/")
    with pytest.raises(quorate.Unavailable, match="timed out"):
        cache.get("c/k")
    with pytest.raises(quorate.Unavailable, match="has not listed its keys"):
        cache.get("c/k")
    wait_until(lambda: 'the cache of "c/"' in caplog.text)
    quorate_cluster.recover()
    wait_until(lambda: cache.age < math.inf)
    assert cache["c/k"].text == "v"


def test_a_cache_for_asyncio_outlives_its_event_loop(db: Client) -> None:
    client = quorate.AsyncClient(timeout=PATIENCE)
    cache = client.cache("c/")
    mirror = {}

    @cache.on_change
    async def follow(update: quorate.Update) -> None:
        await client.ping()
        update.apply(mirror)

    async def main(key: str) -> None:
        await client.put_many({key: "v"})
        assert [(await cache)[key]] == await client.get_many([key])
        await asyncio.to_thread(wait_until, lambda: key in mirror)

    asyncio.run(main("c/1"))
    asyncio.run(main("c/2"))
    asyncio.run(cache.close())


@pytest.mark.quorate(nodes=1)
def test_an_outage_shows_in_the_age(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("c/k", "v")
    with db.cache("c/") as lenient, db.cache("c/", max_age=1) as strict:
        quorate_cluster.freeze(1)
        late = db.with_options(timeout=1).cache("c/")
        wait_until(lambda: strict.age > 1)
        for cache in (strict, late):
            with pytest.raises(quorate.Unavailable):
                cache.get("c/k")
        assert (lenient["c/k"].text, late.age) == ("v", math.inf)
        quorate_cluster.recover()
        wait_until(lambda: strict.age < 1 and late.age < math.inf)


@pytest.mark.quorate(nodes=1)
def test_a_child_that_starts_during_an_outage_has_the_keys_of_its_parent(quorate_cluster: Cluster) -> None:
    program = """
        db.put("c/k", "old")
        cache = db.cache("c/")
        cache.sync()
        input("ready\\n")
        if not os.fork():
            print(cache["c/k"].text, 1 < cache.age < 3600, flush=True)
            db.put("c/k", "new")
            cache.sync()
            print(cache["c/k"].text)
    """
    with script(program) as process:
        assert process.stdout.readline() == "ready\n"
        quorate_cluster.kill(1)
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "old True\n"
        quorate_cluster.recover()
        assert process.stdout.read() == "new\n"


APPLICATION = """
import json, os, threading, time, quorate
cache = quorate.Client(timeout=None).cache("c/")
cache.sync()
def report():
    with open(f"worker-{os.getpid()}", "w", buffering=1) as file:
        while True:
            confirmed = time.monotonic() - cache.age
            print(json.dumps([confirmed, {key: it.text for key, it in cache.items()}]), file=file)
            time.sleep(0.05)
os.register_at_fork(after_in_child=lambda: threading.Thread(target=report, daemon=True).start())
app = print
"""


@pytest.mark.quorate(shards=4)
def test_each_preloaded_worker_follows_through_faults(quorate_cluster: Cluster, tmp_path: Path) -> None:
    cluster = quorate_cluster
    (tmp_path / "app.py").write_text(APPLICATION)
    keys = [f"c/{number}" for number in range(8)]
    # The time at which each number was acknowledged, and 0 for the moment before the data was replaced.
    due = []

    def run(*words: str) -> None:
        done = command(*words, "--timeout", f"{PATIENCE}s")
        assert done.returncode == 0, done.stderr

    def reports() -> list[list[tuple[float, dict[str, str]]]]:
        return [[*map(json.loads, file.read_text().split("\n")[:-1])] for file in tmp_path.glob("worker-*")]

    def write() -> dict[str, str]:
        with Client(timeout=PATIENCE) as db:
            for number in range(len(due), len(due) + 5):
                db.put_many(dict.fromkeys([*keys, f"c/only{number}"], str(number)))
                due.append((time.monotonic(), number))
            return {record.key: record.text for record in db.list("c/")}

    def converge(stored: dict[str, str]) -> None:
        now = time.monotonic()
        wait_until(lambda: sum(bool(lines) and lines[-1][0] > now for lines in reports()) == 3)
        assert [lines[-1][1] for lines in reports()] == [stored] * 3

    def signal_workers(name: str) -> None:
        for file in tmp_path.glob("worker-*"):
            os.kill(int(file.name.removeprefix("worker-")), signal.Signals[name])

    with gunicorn(tmp_path, "app:app"):
        converge(write())
        run("backup", str(tmp_path / "backup"))
        # To the other nodes and to the workers, a frozen node is one behind a partition.
        for fault in (cluster.kill_leader, cluster.freeze_leader):
            fault()
            converge(write())
        cluster.recover()
        signal_workers("SIGSTOP")
        try:
            stored = write()
            with Client(timeout=PATIENCE) as db:
                cursor = db.watch(prefix="c/", initial=True).next().cursor
            for shard, revision in (part.split(":") for part in cursor.partition("@")[0].split(",")):
                run("compact", revision, "--shard", shard)
        finally:
            signal_workers("SIGCONT")
        converge(stored)
        for restores in (True, False):
            due.append((time.monotonic(), 0))
            converge(stored)
            wipe(cluster)
            if restores:
                run("restore", str(tmp_path / "backup"))
            stored = write()
            converge(stored)
    for confirmed, copy in itertools.chain(*reports()):
        _, number = max(((at, number) for at, number in due if at < confirmed), default=(0, 0))
        assert all(int(copy.get(key, 0)) >= number for key in keys)
