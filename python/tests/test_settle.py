"""`settle` agrees with the store, for every kind of write, whether its request or its reply is lost."""

import contextlib
import itertools
import os
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from support import LONG, PATIENCE, SEED, Proxy, queue_of


def move(txn: quorate.Transaction, key: str, old: quorate.Record | None) -> None:
    # The connection is already broken, so this stands for an earlier read.
    txn._reads[key.encode()] = old
    txn.put(key, "2", keep_ttl=True)
    txn.put(key + "other", "2")


CONDITIONS = {
    "always": lambda old: {},
    "absent": lambda old: {"if_unchanged": None},
    "unchanged": lambda old: {"if_unchanged": old},
    "value": lambda old: {"if_value": "1"},
}
CONDITIONAL = {
    "put": lambda keys, key, **condition: keys.put(key, "2", **condition),
    "put with ttl": lambda keys, key, **condition: keys.put(key, "2", ttl=LONG, **condition),
    "put with keep_ttl": lambda keys, key, **condition: keys.put(key, "2", keep_ttl=True, **condition),
    "delete": lambda keys, key, **condition: keys.delete(key, **condition),
}
WRITES = {
    "incr": lambda keys, key, old: keys.incr(key),
    "incr with ttl": lambda keys, key, old: keys.incr(key, ttl=LONG),
    "append": lambda keys, key, old: keys.append(key, "2"),
    "expire": lambda keys, key, old: keys.expire(key, LONG),
    "delete_prefix": lambda keys, key, old: keys.delete_prefix(key),
    "put_many": lambda keys, key, old: keys.put_many({key: "2", key + "other": "2"}),
    "transact": lambda keys, key, old: keys.transact(move, key, old),
} | {
    f"{name} if {when}": lambda keys, key, old, write=write, condition=condition: write(keys, key, **condition(old))
    for (name, write), (when, condition) in itertools.product(CONDITIONAL.items(), CONDITIONS.items())
}
STATES = ["absent", "present", "changed", "ephemeral"]
# These deletions of an absent key are executed, and have nothing to delete.
EMPTY = {"delete if always", "delete if absent", "delete if unchanged", "delete_prefix"}


@pytest.mark.parametrize("drops", ["requests", "replies"])
def test_settle_agrees_with_the_store(db: quorate.Client, drops: str) -> None:
    held = db.lock("held", ttl=LONG).acquire()
    lost = db.lock("lost", ttl=LONG).acquire()
    db.delete(queue_of(db, "lost")[0])
    draw = random.Random(SEED)

    def prepare(name: str, state: str, fence: str | None) -> tuple[str, Callable[[], object]]:
        # The number chooses the shards.
        key = f"{name}/{state}/{fence}/{draw.random()}/"
        if state == "ephemeral":
            ephemeral = client.ephemeral(key, "1", ttl=LONG, exclusive=draw.random() < 0.5)
        elif state != "absent":
            db.put(key, "1")
        old = db.get(key)
        if state == "changed":
            db.put(key, "not a number")
        if name == "set":
            ephemeral._scope = hasty._scope
            return key, lambda: ephemeral.set("2")
        return key, lambda: WRITES[name](hasty.fenced(fence) if fence else hasty, key, old)

    def send(write: Callable[[], object]) -> str:
        with pytest.raises(quorate.OutcomeUnknown) as raised:
            write()
        return raised.value.receipt

    cases = [*itertools.product(WRITES, STATES, [None, held.fence, lost.fence]), *[("set", "ephemeral", None)] * 4]
    draw.shuffle(cases)
    answers = set()
    for batch in (cases[start::6] for start in range(6)):
        with (
            contextlib.closing(Proxy(os.environ["QUORATE_ENDPOINTS"])) as proxy,
            quorate.Client(proxy.endpoint, timeout=PATIENCE) as client,
            ThreadPoolExecutor(len(batch)) as threads,
        ):
            hasty = client.with_options(timeout=0.8)
            keys, writes = zip(*itertools.starmap(prepare, batch), strict=True)
            before = [list(db.list(key)) for key in keys]
            # This opens a session in each shard.
            for number in range(20):
                client.put(f"session/{number}", "")
            proxy.drops = drops
            receipts = list(threads.map(send, writes))
            proxy.heal()
            for (name, state, fence), key, receipt, old in zip(batch, keys, receipts, before, strict=True):
                took_effect = db.settle(receipt)
                is_empty = name in EMPTY and state == "absent" and fence != lost.fence
                assert (list(db.list(key)) != old) == (took_effect and not is_empty), key
                answers.add(took_effect)
    assert answers == {False, drops == "replies"}
