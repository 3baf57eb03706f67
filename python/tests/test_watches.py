"""Watches."""

import asyncio
import resource
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import quorate
from quorate import Client
from quorate.testing import Cluster
from support import PATIENCE, command


def test_a_timeout_loses_nothing_and_a_cursor_resumes(db: Client) -> None:
    db.put("k", "0")
    watch = db.watch("k", previous=True)
    with pytest.raises(TimeoutError):
        watch.next(0.05)
    db.put("k2", "another key")
    db.put("k", "1")
    update = next(watch)
    assert [(event.previous.text, event.record.text) for event in update.events] == [("0", "1")]
    db.delete("k")
    assert [event.deleted for event in db.watch("k", after=update.cursor).next().events] == [True]


def test_closing_ends_the_loop_of_another_thread(db: Client) -> None:
    watches = [db.watch("k"), db.watch("k")]
    with ThreadPoolExecutor() as threads:
        loops = [threads.submit(list, watch) for watch in watches]
        watches[0].close()
        assert loops[0].result(PATIENCE) == []
        db.close()
        assert loops[1].result(PATIENCE) == []


@pytest.mark.quorate(nodes=1, config="[history]\nmax_bytes = 4194304")
def test_an_unread_watch_needs_no_memory_and_says_what_it_has_missed(quorate_cluster: Cluster) -> None:
    def resident() -> int:
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()

    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("gone", "")
    cache = {}
    plain = db.watch(prefix="")
    listing = db.watch(prefix="", initial=True)
    listing.next().apply(cache)
    with pytest.raises(TimeoutError):
        plain.next(0.01)
    before = resident()
    for number in range(200):
        db.put("large", b"x" * 2**20)
        if number == 100:
            db.delete("gone")
    assert resident() - before < 40 * 2**20
    with pytest.raises(quorate.HistoryLost, match="initial=True"):
        list(plain)
    assert [event.key for event in listing.next().events] == ["large"], "the one batch that it has fetched ahead"
    update = listing.next()
    update.apply(cache)
    assert update.reset
    assert cache == {"large": db.get("large")}
    assert db.count() == 1


def test_one_client_has_thousands_of_watches(db: Client) -> None:
    async def follow(keys: list[str]) -> None:
        async with quorate.AsyncClient(timeout=PATIENCE) as client:
            watches = await asyncio.gather(*(client.watch(key) for key in keys))
            updates = asyncio.gather(*(watch.next() for watch in watches))
            await asyncio.gather(*(client.put(key, "") for key in keys))
            assert [update.events[0].key for update in await updates] == keys

    asyncio.run(follow([f"k{number}" for number in range(3000)]))


def test_progress_keeps_the_cursor_of_a_quiet_key_within_the_history(db: Client) -> None:
    with db.watch("{a}quiet", progress=0.05) as watch:
        for _ in range(10):
            db.incr("{a}busy")
        revision = db.get("{a}busy").modified
        cursor = next(update.cursor for update in watch if f":{revision}@" in update.cursor)
    assert command("compact", str(revision), "--shard", cursor.split(":")[0]).returncode == 0
    db.put("{a}quiet", "v")
    assert db.watch("{a}quiet", after=cursor).next().events[0].record.text == "v"
