"""Locks, elections and ephemeral keys."""

import asyncio
import contextlib
import ctypes
import gc
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate import Client
from quorate.testing import Cluster, find_program
from support import LONG, PATIENCE, command, keys_with_locks, queue_of, revoke, running, script, wait_until


def test_python_and_the_command_exclude_each_other(db: Client) -> None:
    holding = ["sh", "-c", 'echo "$QUORATE_FENCE"; read line']
    held = db.lock("job", ttl=LONG).acquire()
    with running(find_program(), "lock", "job", "--ttl", "1h", "--timeout", "2m", "--", *holding) as other:
        wait_until(lambda: len(queue_of(db, "job")) == 2)
        assert command("put", "k", "1", "--fence", held.fence, "--timeout", "2m").returncode == 0
        held.release()
        fenced = db.fenced(other.stdout.readline().strip())
        assert fenced.incr("k") == 2
        assert db.lock("job").try_acquire() is None
        with pytest.raises(quorate.LockTimeout), db.lock("job", timeout=0.2, ttl=LONG):
            pytest.fail("entered without the lock")
        other.communicate("\n")
    with pytest.raises(quorate.LockLost):
        fenced.incr("k")
    wait_until(lambda: not queue_of(db, "job"))


@pytest.mark.parametrize("how", ["revoked", "deleted"])
@pytest.mark.parametrize("noticed_by", ["nothing", "waiting", "writing"])
def test_leaving_a_lost_lock_raises(db: Client, how: str, noticed_by: str) -> None:
    with pytest.raises(quorate.LockLost, match="before its release"), db.lock("job", ttl=LONG) as held:
        assert not held.lost
        if how == "revoked":
            revoke(held)
        else:
            db.delete(queue_of(db, "job")[0])
        if noticed_by == "waiting":
            assert held.lost.wait(PATIENCE)
        if noticed_by == "writing":
            for write in [
                lambda: held.put("k", "v", if_absent=True),
                lambda: held.incr("k"),
                lambda: held.append("k", "v"),
                lambda: held.expire("k", 1),
                lambda: held.delete_prefix("k"),
                lambda: held.transact(lambda txn: (txn.get("k"), txn.put("k", "v"))),
            ]:
                with pytest.raises(quorate.LockLost):
                    write()
            assert held.lost.is_set()
    assert len(keys_with_locks()) == 0


def test_an_exception_releases_the_lock_and_is_not_hidden(db: Client) -> None:
    with pytest.raises(KeyError), db.lock("kept", ttl=LONG), db.lock("lost", ttl=LONG) as lost:
        revoke(lost)
        raise KeyError
    wait_until(lambda: len(keys_with_locks()) == 0)


def test_a_thread_releases_only_its_own_hold_of_a_shared_lock(db: Client) -> None:
    lock = db.lock("job", ttl=LONG)
    with ThreadPoolExecutor(1) as thread:
        with pytest.raises(quorate.LockLost), lock as first:
            with pytest.raises(RuntimeError, match="has not acquired"):
                thread.submit(lock.release).result()
            revoke(first)
            second = thread.submit(lock.__enter__).result()
        assert lock.holder().token == second.token > first.token
        thread.submit(lock.release).result()
    assert lock.holder() is None


def test_waiting_forever_for_ones_own_lock_warns(db: Client) -> None:
    # The tests turn warnings into errors.
    with db.lock("job", ttl=LONG), pytest.raises(RuntimeWarning, match="not reentrant"):
        db.lock("job").acquire()


def test_a_lock_survives_the_garbage_collector_and_a_held_gil_but_not_its_client(db: Client) -> None:
    with Client(timeout=PATIENCE) as holder:
        token = holder.lock("job", ttl=4).acquire().token
        holder.lock("long", ttl=LONG).acquire()
        holder.ephemeral("alive", "", ttl=4)
        gc.collect()
        ctypes.PyDLL(None).sleep(8)
        assert db.lock("job").holder().token == token
        assert db.get("alive").version == 1
    wait_until(lambda: len(keys_with_locks()) == 0)


def test_a_paused_process_is_fenced_off_and_gets_its_ephemeral_keys_back(db: Client) -> None:
    program = """
        with db.ephemeral("w/1", "old", ttl=1), db.ephemeral("w/2", "old", ttl=1), db.lock("job", ttl=1) as held:
            input("ready\\n")
            held.put("report", "late")
    """
    with script(program) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGSTOP)
        wait_until(lambda: len(keys_with_locks()) == 0)
        db.put("w/2", "new")
        process.send_signal(signal.SIGCONT)
        wait_until(lambda: db.get("w/1"))
        assert "quorate.LockLost" in process.communicate("\n")[1]
    wait_until(lambda: [(record.key, record.text) for record in db.list()] == [("w/2", "new")])


def test_an_election_is_observed(db: Client) -> None:
    async def campaign() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            election = client.election("cron", ttl=LONG)
            async with election.campaign("a") as first:
                second = asyncio.create_task(election.campaign("b"))
                await asyncio.to_thread(wait_until, lambda: len(queue_of(db, "cron")) == 2)
                assert not await first.lost.wait(0.01)
                assert await election.leader() == await election.observe().next() == quorate.Holder(b"a", first.token)
            assert await first.lost.wait()
            await (await second).release()

    leaders = db.election("cron").observe()
    assert leaders.next() is None
    asyncio.run(campaign())
    assert [leaders.next().text, leaders.next().text, leaders.next()] == ["a", "b", None]


def test_one_client_holds_more_locks_and_ephemeral_keys_than_it_has_calls_in_flight(db: Client) -> None:
    async def hold(count: int) -> None:
        async with quorate.AsyncClient(timeout=None) as client:
            locks = await asyncio.gather(*(client.lock(f"l{n}", ttl=LONG).try_acquire() for n in range(count)))
            keys = await asyncio.gather(*(client.ephemeral(f"e{n}", "", ttl=LONG) for n in range(count)))
            assert len(keys_with_locks()) == 2 * count
            await asyncio.gather(*(lock.release() for lock in locks), *(key.close() for key in keys))
            assert len(keys_with_locks()) == 0

    asyncio.run(hold(17_000))


def test_a_block_can_release_its_lock_for_a_while(db: Client) -> None:
    lock = db.lock("job", ttl=LONG)
    with lock:
        lock.release()
        lock.acquire()
    assert lock.holder() is None


def test_a_lock_whose_exit_was_interrupted_is_collected(db: Client) -> None:
    db.lock("job", ttl=LONG).__enter__()
    gc.collect()
    wait_until(lambda: len(keys_with_locks()) == 0)


def test_polling_notices_a_deleted_lock(db: Client) -> None:
    held = db.lock("job", ttl=LONG).acquire()
    assert not held.lost.is_set()
    db.delete(queue_of(db, "job")[0])
    wait_until(held.lost.is_set)


def test_the_exit_leaves_the_lock_of_a_daemon_thread(db: Client) -> None:
    program = """
        import threading
        entered = threading.Event()
        def work():
            with db.lock("daemon", ttl=3600):
                entered.set()
                threading.Event().wait()
        threading.Thread(target=work, daemon=True).start()
        db.lock("main", ttl=3600).acquire()
        entered.wait()
    """
    with script(program) as process:
        assert process.communicate() == ("", "")
    wait_until(lambda: not queue_of(db, "main"))
    assert db.lock("daemon").holder()


def test_an_ephemeral_key_returns_after_a_second_owner_has_left(db: Client) -> None:
    with db.ephemeral("w", "first", ttl=3):
        db.ephemeral("w", "second", ttl=LONG).close()
        wait_until(lambda: db.get("w"))
        assert db.get("w").text == "first"


@pytest.mark.quorate(nodes=1)
def test_an_outage_neither_blocks_nor_fails_a_release(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=None)
    with db.ephemeral("w", "", ttl=1), db.lock("job", ttl=5):
        quorate_cluster.freeze(1)


@pytest.mark.quorate(nodes=1)
def test_an_unanswered_exclusive_key_has_an_unknown_outcome(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("w", "earlier")
    quorate_cluster.freeze(1)
    with pytest.raises(quorate.OutcomeUnknown):
        db.with_options(timeout=1).ephemeral("w", "", exclusive=True)


@pytest.mark.quorate(nodes=1)
def test_an_ephemeral_key_that_begins_in_an_outage_is_put_afterwards(
    quorate_cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("w", "earlier")
    quorate_cluster.kill(1)
    with quorate_cluster.client(timeout=0.2) as worker, worker.ephemeral("w", "mine", ttl=LONG):
        wait_until(lambda: '"w" will be put when the cluster answers' in caplog.text)
        quorate_cluster.recover()
        wait_until(lambda: db.get("w").text == "mine")


def test_another_thread_cancels_a_campaign(db: Client) -> None:
    election = db.election("cron", ttl=LONG)
    leader = election.campaign("a")
    other = quorate.AsyncClient(timeout=PATIENCE).election("cron", ttl=LONG)
    with ThreadPoolExecutor(2) as threads:
        candidates = [threads.submit(election.campaign, "b"), threads.submit(asyncio.run, other.campaign("c"))]
        wait_until(lambda: len(queue_of(db, "cron")) == 3)
        election.cancel()
        other.cancel()
        for candidate in candidates:
            with pytest.raises(quorate.Closed, match="was cancelled"):
                candidate.result(PATIENCE)
    wait_until(lambda: len(queue_of(db, "cron")) == 1)
    leader.put("k", "still the leader")
    leader.release()
    # A thread may begin its campaign just after the cancellation.
    with pytest.raises(quorate.Closed, match="was cancelled"):
        election.campaign("late")
    db.election("cron").campaign("again", timeout=PATIENCE).release()


def test_a_signal_handler_cancels_a_wait(db: Client) -> None:
    waiter = """
        lock = db.lock("job", ttl=3600)
        signal.signal(signal.SIGTERM, lambda *_: lock.cancel())
        try:
            lock.acquire()
        except quorate.Closed:
            print("cancelled")
    """
    with db.lock("job", ttl=LONG), script(waiter) as process:
        wait_until(lambda: len(queue_of(db, "job")) == 2)
        process.terminate()
        assert process.communicate() == ("cancelled\n", "")
        wait_until(lambda: len(queue_of(db, "job")) == 1)


@pytest.mark.quorate(nodes=1)
def test_an_observer_that_has_failed_to_begin_can_be_read_again(quorate_cluster: Cluster) -> None:
    async def observe() -> None:
        async with quorate.AsyncClient(timeout=5) as client:
            quorate_cluster.freeze(1)
            leaders = client.election("cron").observe()
            with pytest.raises(TimeoutError):
                await leaders.next(timeout=0.01)
            with pytest.raises(quorate.Unavailable):
                await leaders.next()
            quorate_cluster.recover()
            assert await leaders.next() is None

    asyncio.run(observe())


@pytest.mark.quorate(nodes=1)
def test_a_lock_among_the_keys_that_it_protects_is_neither_listed_nor_deleted(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    with db.lock("jobs", ttl=LONG) as held:
        for keys in (held, db):
            keys.put_many({"jobs/.hidden": "", "jobs/1": ""})
            assert keys.delete_prefix("jobs/") == 2
            assert (list(db.list("jobs/")), db.count("jobs/"), db.count("jobs//")) == ([], 0, 1)
    db.lock("jobs", ttl=LONG).acquire()
    assert db.delete_prefix("jobs//") == 1


@pytest.mark.quorate(nodes=1)
def test_a_dead_cluster_is_not_taken_for_a_busy_lock(quorate_cluster: Cluster) -> None:
    def is_unavailable(client: Client) -> bool:
        with pytest.raises(quorate.LockTimeout) as raised:
            client.lock("job", timeout=0.5).acquire()
        return isinstance(raised.value, quorate.Unavailable)

    db = quorate_cluster.client(timeout=PATIENCE)
    db.lock("job", ttl=LONG).acquire()
    wait_until(lambda: not is_unavailable(db))
    quorate_cluster.kill(1)
    assert is_unavailable(db)
    assert is_unavailable(quorate_cluster.client())


@pytest.mark.parametrize("error", [quorate.Closed, asyncio.CancelledError])
def test_a_failed_gather_of_acquisitions_releases_them_and_says_so(
    db: Client, caplog: pytest.LogCaptureFixture, error: type[BaseException]
) -> None:
    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            free, busy = (client.lock(name, ttl=LONG) for name in ("free", "busy"))
            (held,) = await asyncio.gather(busy.acquire())
            # Its client is closed to make it fail.
            other = quorate.AsyncClient(timeout=PATIENCE)
            gather = asyncio.gather(free.acquire(), busy.acquire(), other.lock("busy", ttl=LONG).acquire())

            async def end() -> None:
                await asyncio.to_thread(wait_until, lambda: len(keys_with_locks()) == 4 and free._acquired)
                if error is asyncio.CancelledError:
                    gather.cancel()
                else:
                    await other.close()

            ending = asyncio.create_task(end())
            with pytest.raises(error):
                await gather
            await ending
            await asyncio.to_thread(wait_until, lambda: len(keys_with_locks()) == 1)
            assert "its lock 'free' is released" in caplog.text
            await held.release()

    asyncio.run(main())


def test_a_handled_error_of_another_call_in_a_gather_ends_nothing(db: Client, caplog: pytest.LogCaptureFixture) -> None:
    async def fail_later() -> None:
        await asyncio.to_thread(wait_until, lambda: len(keys_with_locks()) == 5)
        raise KeyError

    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            free, busy, own = (client.lock(name, ttl=LONG) for name in ("free", "busy", "own"))
            rival = db.lock("busy", ttl=LONG).acquire()
            task = asyncio.create_task(own.acquire())
            with pytest.raises(KeyError):
                await asyncio.gather(free.acquire(), busy.acquire(), client.ephemeral("e", ""), task, fail_later())
            rival.release()
            await asyncio.to_thread(wait_until, lambda: "the lock 'free' stays in effect" in caplog.text)
            await free.release()
            await (await task).release()
            assert await busy.holder()
            assert db.get("e")

    asyncio.run(main())


@pytest.mark.parametrize("is_direct", [True, False])
def test_leaving_a_lost_lock_in_the_thread_of_the_next_holder_spares_that_holder(db: Client, is_direct: bool) -> None:
    lock = db.lock("job", ttl=LONG, timeout=PATIENCE)

    def dependency() -> Iterator[quorate.Held]:
        with lock if is_direct else contextlib.ExitStack() as entered:
            yield entered if is_direct else entered.enter_context(lock)

    first, second = dependency(), dependency()
    revoke(next(first))
    held = next(second)
    with pytest.raises(quorate.LockLost):
        next(first, None)
    held.put("k", "v")
    assert next(second, None) is lock.holder() is None
