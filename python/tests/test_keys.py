"""Keys, conditions, transactions, arguments and errors."""

import asyncio
import inspect
import json
import pickle
import socket
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest

import quorate
from quorate import Client, Transaction
from support import LONG, PATIENCE, command, run_script, wait_until


@pytest.fixture
def nowhere() -> Iterator[Client]:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with Client(f"127.0.0.1:{closed.getsockname()[1]}", timeout=0.2) as client:
            yield client


def test_any_key_and_value_return_unchanged(db: Client) -> None:
    for key, value in [("é/😀", b""), (b"a\xff\x00", bytearray(range(256))), ("big", b"x" * 2**20)]:
        assert db.get(key) is None
        assert db.put(key, value) == 1
        found = db.get(key)
        assert found
        assert found.value == value
        assert pickle.loads(pickle.dumps(found)) == found == db.get(found.key)
        assert len(repr(found)) < 400
        assert [db.delete(found.key), db.delete(key)] == [True, False]


def test_conditions_notice_a_key_that_was_created_again(db: Client) -> None:
    db.put("k", "a", if_unchanged=db.get("k"))
    old = db.get("k")
    db.delete("k", if_value="a")
    db.put("k", "a", if_absent=True)
    for condition in [{"if_unchanged": old}, {"if_unchanged": None}, {"if_absent": True}, {"if_value": ""}]:
        with pytest.raises(quorate.Conflict) as raised:
            db.put("k", "b", **condition)
        assert pickle.loads(pickle.dumps(raised.value)).current == db.get("k")
    assert db.put("k", "b", if_unchanged=db.get("k")) == 2


def test_lifetimes(db: Client) -> None:
    assert not db.expire("k", 1)
    assert db.put("k", "a", keep_ttl=True) == 1
    db.put("k", "a", ttl=timedelta(hours=1))
    assert db.put("k", "b", keep_ttl=True) == 3
    db.transact(lambda txn: [txn.put(key, "c", keep_ttl=True) for key in "abck"])
    assert 1000 < db.get("k").ttl <= LONG
    assert db.expire("k", None)
    assert db.get("k").ttl is None
    db.expire("k", 0.0001)
    wait_until(lambda: db.get("k") is None)


def test_lists_have_bounds(db: Client) -> None:
    for key in ["a", "b/1", "b/2", "b/3", "b0"]:
        db.put(key, "v")

    async def listed(arguments: dict) -> list[str]:
        return [record.key async for record in quorate.AsyncClient(timeout=PATIENCE).list(**arguments)]

    for arguments, expected in [
        ({}, ["a", "b/1", "b/2", "b/3", "b0"]),
        ({"prefix": "b/", "atomic": True}, ["b/1", "b/2", "b/3"]),
        ({"prefix": "b/", "start": "b/2", "end": "z"}, ["b/2", "b/3"]),
        ({"end": "b/2"}, ["a", "b/1"]),
        ({"prefix": "b/", "start": "z"}, []),
        ({"limit": 2}, ["a", "b/1"]),
        ({"limit": 0}, []),
    ]:
        assert [record.key for record in db.list(**arguments)] == asyncio.run(listed(arguments)) == expected
    assert {record.value for record in db.list(keys_only=True)} == {b""}
    assert db.count() == 5


def test_100000_concurrent_puts_are_listed_watched_and_deleted(db: Client) -> None:
    keys = [f"many/{number:06}" for number in range(100_000)]

    async def fill() -> None:
        async with quorate.AsyncClient(timeout=None) as client:
            await asyncio.gather(*(client.put(key, key) for key in keys))

    asyncio.run(fill())
    assert [record.text for record in db.list("many/")] == keys
    cache = {}
    watch = db.watch(prefix="many/", initial=True)
    watch.next().apply(cache)
    assert list(cache) == keys
    assert db.delete_prefix("many/") == len(keys)
    while cache:
        watch.next(PATIENCE).apply(cache)


def test_a_transaction_is_repeated_after_a_conflict_even_if_it_has_raised(db: Client) -> None:
    attempts = []

    def copy(txn: Transaction, target: str) -> str:
        attempts.append(txn)
        source = txn.get("source")
        if len(attempts) < 3:
            db.incr("source")
        txn.put(target, source.value)
        txn.delete("source")
        assert txn.get("source") is None
        return txn.get(target).text

    assert db.transact(copy, target="target") == "2"
    assert [(record.key, record.text, record.version) for record in db.list()] == [("target", "2", 1)]
    with pytest.raises(RuntimeError, match="has ended"):
        attempts[-1].put("late", "")


def test_a_transaction_that_fails_writes_nothing(db: Client) -> None:
    async def asynchronous(txn: Transaction) -> None:
        txn.put("k", "v")

    with pytest.raises(ZeroDivisionError):
        db.transact(lambda txn: (txn.get("k"), txn.put("k", "v"), 1 / 0))
    with pytest.raises(TypeError, match="AsyncClient"):
        db.transact(asynchronous)
    with pytest.raises(quorate.Conflict, match="attempts"):
        db.with_options(timeout=5).transact(lambda txn: (txn.get("hot"), txn.put("k", "v"), db.incr("hot")))
    assert db.get("k") is None


def test_refusals_have_their_own_exceptions(db: Client) -> None:
    db.append("text", "x")
    with pytest.raises(quorate.InvalidRequest):
        db.incr("text")
    for size in (2**20 + 1, 2**25):
        with pytest.raises((quorate.LimitExceeded, quorate.InvalidRequest), match=r"max_value_bytes|frame"):
            db.put("k", b"x" * size)
    copy = db.with_options(stale=True)
    db.close()
    with pytest.raises(quorate.Closed):
        copy.get("k")


@pytest.mark.parametrize(
    ("error", "call"),
    [
        (TypeError, lambda db: db.put("k", 5)),
        (TypeError, lambda db: db.put("k", None)),
        (TypeError, lambda db: db.get(5)),
        (TypeError, lambda db: db.put("k", "v", ttl="5")),
        (TypeError, lambda db: db.put("k", "v", if_value=None)),
        (TypeError, lambda db: db.put("k", "v", if_unchanged=1)),
        (TypeError, lambda db: db.put("k", "v", if_absent=True, if_value="v")),
        (TypeError, lambda db: db.incr("k", 1.5)),
        (TypeError, lambda db: db.watch()),
        (TypeError, lambda db: db.list(5)),
        (TypeError, lambda _: Client(user="ann")),
        (TypeError, lambda _: Client(("localhost", 7101))),
        (ValueError, lambda db: db.put("", "v")),
        (ValueError, lambda db: db.put("k", "v", ttl=0)),
        (ValueError, lambda db: db.put("k", "v", ttl=float("nan"))),
        (ValueError, lambda db: db.put("k", "v", if_unchanged=quorate.Record("other", b"", 1, 1, 1))),
        (ValueError, lambda db: db.incr("k", 2**63)),
        (ValueError, lambda db: db.delete_prefix("")),
        (ValueError, lambda db: db.watch("k", after="yesterday")),
        (ValueError, lambda db: db.lock("a//b")),
        (ValueError, lambda db: db.lock("a", timeout=-1)),
        (ValueError, lambda db: db.fenced("7")),
        (ValueError, lambda db: db.settle("7")),
        (ValueError, lambda _: Client([])),
        (ValueError, lambda _: Client("localhost")),
        (ValueError, lambda _: Client(certificates="/missing/ca.crt")),
        (quorate.Unavailable, lambda db: db.put("k", "v")),
        (quorate.Unavailable, lambda db: db.watch("k")),
        (quorate.Unavailable, lambda db: db.lock("k").acquire()),
        (quorate.Unavailable, lambda db: db.ephemeral("k", "v", exclusive=True)),
    ],
)
def test_errors_without_a_cluster(nowhere: Client, error: type[Exception], call: Callable[[Client], object]) -> None:
    with pytest.raises(error):
        call(nowhere)


@pytest.mark.parametrize("name", [name for name in quorate.__all__ if name.startswith("Async")])
def test_both_clients_have_the_same_documented_methods(name: str) -> None:
    def methods(kind: type) -> dict[str, object]:
        found = {}
        for method, function in inspect.getmembers(kind, inspect.isfunction):
            if not method.startswith("_") and method != "aclose":
                assert function.__doc__
                found[method] = [
                    (it.name, it.kind, it.default) for it in inspect.signature(function).parameters.values()
                ]
        return found

    assert methods(getattr(quorate, name)) == methods(getattr(quorate, name.removeprefix("Async")))


def test_many_keys_at_once(db: Client) -> None:
    keys = [f"k{number}" for number in range(5000)]
    db.put_many({key: key for key in keys[::10]}, ttl=3600)
    for atomic, count in (False, 5000), (None, 5000), (True, 100):
        found = db.get_many(iter([*keys[:count], "k0"]), atomic=atomic)
        assert [it and it.text for it in found] == [key if key[-1] == "0" else None for key in [*keys[:count], "k0"]]
    assert found[0].ttl
    db.put("large", bytes(1_000_000))
    assert db.get_many(["large"] * 40) == [db.get("large")] * 40
    with pytest.raises(quorate.LimitExceeded):
        db.put_many([("k1", ""), ("k2", bytes(2_000_000))])
    assert (db.get("k1"), db.get_many([]), db.put_many({})) == (None, [], None)
    for call in (lambda: db.get_many("k0"), lambda: db.put_many(["ab"])):
        with pytest.raises(TypeError):
            call()


def test_incr_sets_a_time_to_live_only_on_a_new_key(db: Client) -> None:
    assert [db.incr("new", 5, ttl=3600), db.incr("new", ttl=7200)] == [5, 6]
    assert [db.incr("old"), db.incr("old", ttl=3600)] == [1, 2]
    assert db.get("new").ttl <= 3600
    assert db.get("old").ttl is None


@pytest.mark.parametrize("restores_handler", [False, True])
def test_transact_passes_on_the_exception_of_a_signal_handler(db: Client, restores_handler: bool) -> None:
    output = run_script(f"""
        def expire(*_):
            raise RuntimeError("time limit")

        def work(txn):
            if not txn.get("k"):
                db.incr("k")
                signal.signal(signal.SIGALRM, expire)
                try:
                    signal.raise_signal(signal.SIGALRM)
                finally:
                    if {restores_handler}:
                        signal.signal(signal.SIGALRM, signal.SIG_DFL)

        try:
            db.transact(work)
        except RuntimeError as error:
            print(error)
    """)
    assert output == "time limit\n"


def test_the_history_of_a_key_has_times_and_hosts(db: Client) -> None:
    db.put("past", "1")
    db.delete("past")
    db.put("past", "2", ttl=0.001)
    wait_until(lambda: db.get("past") is None)
    expiry, second, deletion, first = db.history("past", limit=4)
    assert (expiry.expired, expiry.deleted, expiry.by) == (True, True, None)
    assert (deletion.expired, deletion.previous, deletion.by) == (False, first.record, "127.0.0.1")
    assert second.record is not None
    assert second.record.text == "2"
    assert first.time is not None
    assert first.time.utcoffset() == timedelta(0)
    assert db.history("past", limit=1) == [expiry]
    assert db.history("past", limit=0) == db.history("never") == []


def test_a_listing_that_loses_its_state_raises(db: Client) -> None:
    for number in range(12):
        db.put(f"{{t}}/{number:02}", "x" * 900_000)
    atomic, cheap = db.list("{t}/"), db.list("{t}/", atomic=False)
    assert next(atomic).key == next(cheap).key == "{t}/00"
    db.put("{t}/11", "new")
    change = json.loads(command("history", "{t}/11", "--limit=1", "--json").stdout)
    assert command("compact", f"{change['shard']}:{change['revision']}").returncode == 0
    with pytest.raises(quorate.HistoryLost, match="atomic=False"):
        list(atomic)
    assert list(cheap)[-1].text == "new"
