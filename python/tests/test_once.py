"""Jobs that run once per period, and locks with a limit. The Rust client's tests have the periods and the faults."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import quorate
from quorate import Client
from quorate.testing import Cluster
from support import LONG, PATIENCE, command, queue_of, revoke, script, wait_until

DAY = timedelta(days=1)


def test_one_caller_runs_the_job_of_a_period(db: Client) -> None:
    def job(held: quorate.Held, key: str, *, by: int) -> None:
        held.incr(key, by)

    once = db.once("nightly", DAY, ttl=LONG)
    with ThreadPoolExecutor(5) as threads:
        ran = list(threads.map(lambda _: once.run(job, "runs", by=7), range(5)))
    assert (sum(ran), db.get("runs").text) == (1, "7")
    skipped = command("lock", "nightly", "--once-per", "1d", "--timeout", "2m", "--", "false")
    assert skipped.returncode == 0, skipped.stderr
    assert not queue_of(db, "nightly")


def test_the_next_period_runs_the_job_again(db: Client) -> None:
    once = db.once("often", 0.05, ttl=LONG)
    assert once.run(lambda held: None)
    wait_until(lambda: once.run(lambda held: None))


def test_a_run_without_a_success_is_repeated(db: Client) -> None:
    async def coroutine(held: quorate.Held) -> None:
        pytest.fail("nothing awaits this job")

    once = db.once("nightly", DAY, ttl=LONG)
    with script('db.once("nightly", 86400, ttl=1).run(lambda held: os.kill(os.getpid(), signal.SIGKILL))') as killed:
        assert killed.wait() < 0
    for job, error in [
        (lambda held: 1 / 0, ZeroDivisionError),
        (revoke, quorate.LockLost),
        (coroutine, TypeError),
        (lambda held: (yield), TypeError),
        ("job", TypeError),
    ]:
        with pytest.raises(error):
            once.run(job)
    assert [once.run(lambda held: None) for _ in range(2)] == [True, False]


@pytest.mark.quorate(nodes=1)
def test_a_success_that_cannot_be_recorded_has_an_unknown_outcome(quorate_cluster: Cluster) -> None:
    once = quorate_cluster.client(timeout=3).once("nightly", DAY, ttl=5)
    with pytest.raises(quorate.OutcomeUnknown, match="the job has run"):
        once.run(lambda held: quorate_cluster.kill(1))


def test_callers_do_not_pile_up_behind_a_stuck_job(db: Client, caplog: pytest.LogCaptureFixture) -> None:
    async def call() -> bool:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            return await client.once("often", 0.05, ttl=1).run(lambda held: held.incr("runs"))

    with db.lock("often", ttl=LONG):
        assert not db.once("often", 0.05, ttl=1).run(lambda held: held.incr("runs"))
        assert not asyncio.run(call())
    assert caplog.text.count("has been held for a whole period") == 2
    assert db.get("runs") is None


def test_a_cancelled_job_is_repeated_with_asyncio(db: Client) -> None:
    async def main() -> None:
        async def hang(held: quorate.AsyncHeld) -> None:
            started.set()
            await held.lost.wait()

        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            once = client.once("nightly", DAY, ttl=LONG)
            started = asyncio.Event()
            first = asyncio.create_task(once.run(hang))
            await started.wait()
            with pytest.raises(quorate.LockTimeout):
                await client.once("nightly", DAY, timeout=0).run(hang)
            others = asyncio.gather(*(once.run(lambda held: held.incr("runs")) for _ in range(3)))
            first.cancel()
            assert sorted(await others) == [False, False, True]

    asyncio.run(main())
    assert db.get("runs").text == "1"


def test_a_limit_admits_that_many_holders_with_a_fence_each(db: Client) -> None:
    lock = db.lock("builds", limit=3, ttl=LONG)
    holders = [lock.acquire() for _ in range(3)]
    assert lock.try_acquire() is None
    assert lock.holder().token in {held.token for held in holders}
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock.acquire)
        db.delete(holders[0].fence.rpartition(":")[0])
        holders.append(waiter.result())
    with pytest.raises(quorate.LockLost):
        holders[0].incr("k")
    assert [held.incr("k") for held in holders[1:]] == [1, 2, 3]
    for limit in (1, 2):
        with pytest.raises(quorate.InvalidRequest, match="a limit of 3"):
            db.lock("builds", limit=limit).acquire(timeout=PATIENCE)
    for limit in (0, 1001):
        with pytest.raises(ValueError, match="limit must be"):
            db.lock("builds", limit=limit)


def test_each_task_leaves_its_own_slot_of_a_shared_lock(db: Client) -> None:
    async def main() -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            lock = client.lock("builds", limit=2, ttl=LONG)

            async def build() -> None:
                async with contextlib.AsyncExitStack() as stack:
                    await (await stack.enter_async_context(lock)).incr("builds done")

            async with lock as oldest:
                await asyncio.gather(*(build() for _ in range(5)))
                assert await oldest.incr("builds done") == 6

    asyncio.run(main())
    wait_until(lambda: not queue_of(db, "builds"))
