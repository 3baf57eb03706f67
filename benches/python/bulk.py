"""The CPU time of reads from a cache, of its updates, and of `get_many`."""

import itertools
import queue
import random
import statistics
import time
from collections.abc import Callable

import redis

from quorate import Client

VALUE = b"x" * 100


def cpu_time(call: Callable[[], object], seconds: float) -> float:
    """Returns the microseconds that all threads of this process spend on one call."""
    end = time.monotonic() + seconds
    began = time.process_time()
    calls = 0
    while time.monotonic() < end:
        for _ in range(20):
            call()
        calls += 20
    return (time.process_time() - began) / calls * 1e6


def fill(db: Client, valkey: redis.Redis, prefix: str, count: int) -> list[str]:
    """Returns the keys in random order."""
    keys = [f"{prefix}{number}" for number in range(count)]
    for start in range(0, count, 1000):
        values = dict.fromkeys(keys[start : start + 1000], VALUE)
        db.put_many(values)
        valkey.mset(values)
    return random.sample(keys, count)


def changer(db: Client, prefix: str, keys: list[str]) -> Callable[[], object]:
    """Returns a function that puts a key, and waits until the callback of a cache has got the change."""
    updates: queue.SimpleQueue[object] = queue.SimpleQueue()
    db.cache(prefix).on_change(updates.put)
    updates.get()
    return lambda: (db.put(random.choice(keys), VALUE), updates.get())


def compare(db: Client, valkey: redis.Redis, rounds: int, seconds: float) -> None:
    few = fill(db, valkey, "few/", 1000)
    many = fill(db, valkey, "many/", 100_000)
    keys = itertools.cycle(many)
    cache = db.cache("many/")
    assert len(cache) == len(many)
    assert all(db.get_many(many[:100]))
    calls: dict[str, Callable[[], object]] = {
        "a random key from a cache of 100,000": lambda: cache[next(keys)],
        "redis-py's `get`": lambda: valkey.get(next(keys)),
        "a put, until a cache of 1,000 keys has called back": changer(db, "few/", few),
        "the same with 100,000 keys": changer(db, "many/", many),
        "100 keys with `get_many`": lambda: db.get_many(many[:100]),
        "100 keys with a loop of `get`": lambda: [db.get(key) for key in many[:100]],
        "100 keys with redis-py's `mget`": lambda: valkey.mget(many[:100]),
    }
    times = [{name: cpu_time(call, seconds) for name, call in calls.items()} for _ in range(rounds)]
    print("| blocking call | CPU µs |\n|---|--:|")
    for name in calls:
        print(f"| {name} | {statistics.median(it[name] for it in times):,.1f} |")
