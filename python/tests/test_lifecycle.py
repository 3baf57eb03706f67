"""Ctrl-C, the exit of the interpreter, and what closed objects leave behind."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from quorate import Client
from quorate.testing import Cluster
from support import LONG, PATIENCE, keys_with_locks, queue_of, run_script, script, wait_until

# With 40, there are 1,000 scripts and 10,000 clients.
FACTOR = int(os.environ.get("QUORATE_SEED_FACTOR", "1"))


@pytest.mark.quorate(nodes=1)
def test_ctrl_c_interrupts_every_wait(quorate_cluster: Cluster) -> None:
    waits = [
        "db.get('k')",
        "db.incr('k')",
        "list(db.list())",
        "db.transact(lambda txn: txn.get('k'))",
        "db.settle('1:1/1')",
        "db.watch('k')",
        "next(watch)",
        "db.lock('other').acquire()",
        "db.election('other').campaign()",
        "db.ephemeral('k', '')",
        "held.lost.wait()",
        "held.release()",
        "key.close()",
        "asyncio.run(quorate.AsyncClient(timeout=None).get('k'))",
    ]
    program = f"""
        db = db.with_options(timeout=None)
        held, watch, key = db.lock("job", ttl=3600).acquire(), db.watch("k"), db.ephemeral("e", "", ttl=3600)
        input("ready\\n")
        for wait in {waits}:
            try:
                threading.Timer(0.3, os.kill, [os.getpid(), signal.SIGINT]).start()
                eval(compile(wait, "", "eval"))
            except KeyboardInterrupt:
                print(wait)
    """
    with script(program) as process:
        assert process.stdout.readline() == "ready\n"
        quorate_cluster.freeze(1)
        assert process.communicate("\n", PATIENCE)[0].splitlines() == waits
        assert process.returncode == 0


def test_ctrl_c_leaves_the_queue_although_its_traceback_is_kept(db: Client) -> None:
    program = """
        try:
            db.lock("job", ttl=3600).acquire()
        except KeyboardInterrupt:
            input()
    """
    with db.lock("job", ttl=LONG), script(program) as process:
        wait_until(lambda: len(queue_of(db, "job")) == 2)
        process.send_signal(signal.SIGINT)
        wait_until(lambda: len(queue_of(db, "job")) == 1)


def test_short_scripts_exit_quietly(db: Client) -> None:
    endings = [
        "watch = db.watch('k')",
        "threading.Thread(target=list, args=[db.watch('runs')], daemon=True).start()",
        "threading.Thread(target=lambda: [db.incr('busy') for _ in range(10**9)], daemon=True).start()",
        "db.lock(str(os.getpid())).acquire(); db.ephemeral(str(os.getpid()), '')",
        "watch = quorate.AsyncClient(timeout=None).watch('k', initial=True); asyncio.run(watch.next())",
    ]
    scripts = [f"db.incr('runs'); {ending}" for ending in endings] * 5 * FACTOR
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(run_script, scripts))
    assert int(db.get("runs").text) == len(scripts)


def test_the_exit_releases_locks_and_later_handlers_can_still_call(db: Client) -> None:
    run_script("""
        import atexit, support
        quorate.Client(timeout=None).lock("job", ttl=3600).acquire()
        db.ephemeral("alive", "", ttl=3600)
        threading.Thread(target=db.lock("job", ttl=3600).acquire, daemon=True).start()
        support.wait_until(lambda: len(support.queue_of(db, "job")) == 2)
        atexit._run_exitfuncs()
        db.put("goodbye", "")
    """)
    wait_until(lambda: keys_with_locks() == ["goodbye"])


@pytest.mark.usefixtures("db")
def test_closed_clients_and_watches_leave_no_thread_or_descriptor() -> None:
    run_script(f"""
        import contextlib, support

        def resources():
            return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd"))

        def use():
            with quorate.Client(timeout=None) as client, client.watch("k") as watch:
                with contextlib.suppress(TimeoutError):
                    watch.next(0)
            return client, watch

        async def use_in_loop():
            async with quorate.AsyncClient(timeout=None) as client, client.watch("k") as watch:
                return client, watch

        db.get("k")
        before = resources()
        closed = [use() if number % 5 else asyncio.run(use_in_loop()) for number in range({250 * FACTOR})]
        for _ in range(100):
            quorate.Client(timeout=None).watch("k")
        support.wait_until(lambda: resources() == before)
    """)
