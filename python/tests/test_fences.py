"""The fences that changes carry without naming them."""

import asyncio
import contextlib
import multiprocessing
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate import AsyncClient, Client
from quorate.testing import Cluster
from support import LONG, command, revoke


@pytest.mark.parametrize("lost", ["outer", "inner"])
def test_every_change_in_a_block_needs_all_its_locks(db: Client, lost: str) -> None:
    with (
        Client() as other,
        pytest.raises(quorate.LockLost, match="before its release"),
        db.lock("outer", ttl=LONG) as outer,
        db.lock("inner", ttl=LONG, limit=2) as inner,
    ):
        db.put("k", "1")
        revoke({"outer": outer, "inner": inner}[lost])
        for write in [
            lambda: db.put("k", "2"),
            lambda: other.put("k", "2"),
            lambda: inner.put("k", "2"),
            lambda: db.put("k", "2", if_value="1"),
            lambda: db.put_many({"k": "2"}),
            lambda: db.incr("k"),
            lambda: db.append("k", "2"),
            lambda: db.expire("k", 1),
            lambda: db.delete("k"),
            lambda: db.delete_prefix("k"),
            lambda: db.ephemeral("k", "2"),
            lambda: db.transact(lambda txn: (txn.get("k"), txn.put("k", "2"))),
        ]:
            with pytest.raises(quorate.LockLost, match=f"{lost}.*unfenced"):
                write()
        assert db.unfenced().incr("k") == 2
        thread = threading.Thread(target=db.incr, args=["k"])
        thread.start()
        thread.join()
    assert db.incr("k") == 4


def test_a_lock_does_not_fence_another_cluster(db: Client) -> None:
    with Cluster() as cluster, cluster.client() as other, db.lock("job", ttl=LONG):
        assert other.incr("k") == 1


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_task_of_a_block_keeps_only_the_fence_of_a_lost_lock(db: Client, is_lost: bool) -> None:
    async def main() -> None:
        async with AsyncClient() as client:
            left = asyncio.Event()

            async def put_later() -> bool:
                await left.wait()
                with contextlib.suppress(quorate.LockLost):
                    return bool(await client.put("k", "v"))
                return False

            beside = asyncio.create_task(put_later())
            with contextlib.suppress(quorate.LockLost):
                async with client.lock("job", ttl=LONG).acquire() as held:
                    within = asyncio.create_task(put_later())
                    if is_lost:
                        revoke(held)
            left.set()
            assert (await beside, await within, await put_later()) == (True, not is_lost, True)

    asyncio.run(main())


def test_a_block_outlives_the_task_that_has_entered_it(db: Client) -> None:
    async def main() -> None:
        async with AsyncClient() as client:
            with pytest.raises(quorate.LockLost, match="before its release"):
                async with contextlib.AsyncExitStack() as stack:
                    (held,) = await asyncio.gather(stack.enter_async_context(client.lock("job", ttl=LONG)))
                    revoke(held)
                    with pytest.raises(quorate.LockLost, match="under this fence"):
                        await client.put("k", "late")
            assert await client.put("k", "after") == 1

    asyncio.run(main())


def test_a_lost_block_can_end_in_another_thread(db: Client) -> None:
    def hold() -> Iterator[quorate.Held]:
        with db.lock("job", ttl=LONG) as held:
            yield held

    holding = hold()
    revoke(next(holding))
    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(list, holding).exception(), quorate.LockLost)
    assert db.put("k", "after") == 1


def can_put() -> bool:
    with Client() as client, contextlib.suppress(quorate.LockLost):
        return bool(client.put("k", "v"))
    return False


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_forked_pool_keeps_only_the_fence_of_a_lost_lock(db: Client, is_lost: bool) -> None:
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(quorate.LockLost), db.lock("job", ttl=LONG) as held:
            pool = stack.enter_context(multiprocessing.get_context("fork").Pool(1))
            assert pool.apply(can_put)
            if is_lost:
                revoke(held)
        assert pool.apply(can_put) != is_lost


def test_a_program_below_the_command_carries_its_fence(db: Client) -> None:
    program = """if True:
        import os, quorate
        db = quorate.Client(timeout=120)
        db.put("k", "held")
        db.delete(os.environ["QUORATE_FENCE"].rpartition(":")[0])
        db.put("k", "late")
    """
    # The grace period keeps the program alive until it has tried its write.
    shell = 'trap "" TERM; exec "$0" -c "$1"'
    done = command("lock", "job", "--ttl", "1h", "--grace", "2m", "--", "sh", "-c", shell, sys.executable, program)
    assert done.returncode == 3 and "LockLost" in done.stderr, done.stderr
    assert [record.text for record in db.list()] == ["held"]


def test_a_put_leaves_an_own_key_ephemeral(db: Client) -> None:
    with db.ephemeral("workers/1", "idle"):
        assert db.put("workers/1", "busy") == 2
        db.put_many({"workers/1": "done"})
        assert [record.text for record in db.list("workers/")] == ["done"]
    assert db.count("workers/") == 0
