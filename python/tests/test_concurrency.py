"""Counts and locks under each way in which Python programs run things at once."""

import asyncio
import multiprocessing
import random
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import quorate
from quorate import Client
from support import LONG, PATIENCE, count_twice, counts, gunicorn, queue_of, run_script, wait_until


def test_threads(db: Client) -> None:
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(count_twice, [db] * 16))
    assert counts(db) == {160}


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_multiprocessing(db: Client, method: str) -> None:
    count_twice(db)
    children = [multiprocessing.get_context(method).Process(target=count_twice, args=[db]) for _ in range(4)]
    for child in children:
        child.start()
    count_twice(db)
    for child in children:
        child.join()
    assert counts(db) == {60}


def test_forks_of_a_busy_process_leave_its_locks_and_watches_alone(db: Client) -> None:
    run_script("""
        def keep_busy():
            while True:
                db.incr("busy")

        threading.Thread(target=keep_busy, daemon=True).start()
        with db.lock("job", ttl=3600) as held, db.ephemeral("alive", "", ttl=3600), db.watch("done") as watch:
            for _ in range(100):
                if (child := os.fork()) == 0:
                    assert held.lost.is_set()
                    for use in [lambda: held.incr("forks"), held.release, lambda: next(watch)]:
                        try:
                            use()
                            sys.exit("no error")
                        except quorate.Closed as error:
                            assert "fork" in str(error)
                    db.incr("forks")
                    sys.exit()
                assert os.waitpid(child, 0)[1] == 0
            held.put("done", "")
            assert watch.next().events and db.get("alive")
    """)
    assert db.get("forks").text == "100"


def test_gevent_that_is_set_up_after_the_first_call(db: Client) -> None:
    run_script("""
        db.get("k")
        import gevent.monkey, support
        gevent.monkey.patch_all(ssl=False)
        with db.lock("counting", ttl=3600):
            with gevent.Timeout(0.1, False):
                db.lock("counting", ttl=3600, timeout=3600).acquire()
            greenlets = [gevent.spawn(support.count_twice, db, 2) for _ in range(100)]
            support.wait_until(lambda: len(support.queue_of(db, "counting")) == 101)
        gevent.joinall(greenlets, raise_error=True)
    """)
    assert counts(db) == {200}


@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_gunicorn_with_preload(db: Client, tmp_path: Path, worker: str) -> None:
    (tmp_path / "app.py").write_text("""
import quorate, support
db = quorate.Client(timeout=support.PATIENCE)
support.count_twice(db, 1)
def app(environ, start_response):
    support.count_twice(db, 1)
    start_response("200 OK", [])
    return []
""")

    options = [f"--worker-class={worker}", f"--threads={4 if worker == 'gthread' else 1}"]
    with gunicorn(tmp_path, "app:app", *options) as request, ThreadPoolExecutor(12) as threads:
        assert set(threads.map(request, ["/"] * 100)) == {(200, "")}
    assert counts(db) == {101}


def test_asyncio_calls_that_are_cancelled_at_random(db: Client) -> None:
    client = quorate.AsyncClient(timeout=PATIENCE)
    lock = client.lock("job", ttl=LONG)
    appended = {}
    inside = []
    sections = []

    async def is_completed(work: Awaitable[object]) -> bool:
        task = asyncio.ensure_future(work)
        await asyncio.wait([task], timeout=2 ** random.uniform(-14, 1))
        while task.cancel():
            await asyncio.sleep(0)
        if not task.cancelled():
            task.result()
        return not task.cancelled()

    async def section() -> None:
        async with lock as held, client.ephemeral("inside", "", ttl=LONG):
            inside.append(held)
            try:
                await held.incr("sections")
                assert inside == [held]
            finally:
                inside.remove(held)

    async def work(worker: int) -> None:
        for number in range(80):
            appended[f"{worker}.{number}"] = await is_completed(client.append("log", f"{worker}.{number} "))
            sections.append(await is_completed(section()))

    async def follow(watch: quorate.AsyncWatch[quorate.Update]) -> list[int]:
        records = []

        async def read() -> None:
            update = await watch.next()
            records.extend(event.record for event in update.events)

        while not records or "end" not in records[-1].text:
            await is_completed(read())
        return [record.version for record in records]

    async def main() -> None:
        following = asyncio.create_task(follow(await client.watch("log")))
        await asyncio.gather(*map(work, range(8)))
        last = await client.append("log", "end ")
        assert (await following)[:last] == list(range(1, last + 1))

    asyncio.run(main())
    entries = db.get("log").text.split()
    assert len(entries) == len(set(entries))
    assert {entry for entry, is_done in appended.items() if is_done} <= set(entries)
    assert set(appended.values()) == set(sections) == {True, False}
    wait_until(lambda: not queue_of(db, "job") and not db.get("inside"))
    # The client also works in a second loop.
    asyncio.run(section())
    asyncio.run(client.close())


def test_five_hundred_transactions_on_one_key_take_turns(db: Client) -> None:
    runs = []

    async def add(txn: quorate.AsyncTransaction) -> None:
        runs.append(found := await txn.get("k"))
        txn.put("k", str(int(found.text) + 1))

    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            await asyncio.gather(*(client.transact(add) for _ in range(500)))

    db.put("k", "0")
    asyncio.run(main())
    assert db.get("k").text == "500"
    assert len(runs) < 1500


def test_a_call_outside_asyncio_sends_nothing(db: Client) -> None:
    client = quorate.AsyncClient(timeout=PATIENCE)
    for call in [client.incr("k"), client.put("k", ""), client.ephemeral("k", ""), client.lock("k").acquire()]:
        # This is how trio runs a coroutine.
        with pytest.raises(RuntimeError, match="needs asyncio"):
            call.send(None)
    assert asyncio.run(client.incr("k")) == db.count() == 1
