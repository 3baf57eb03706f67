"""The guarantees while nodes fail."""

import contextlib
import itertools
import pickle
import random
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate.testing import Cluster
from support import PATIENCE, queue_of, wait_until

COUNTERS = [f"count/{number}" for number in range(8)]
ACCOUNTS = [f"account/{number}" for number in range(8)]


def transfer(txn: quorate.Transaction, source: str, target: str) -> None:
    txn.put(source, str(int(txn.get(source).text) - 7))
    txn.put(target, str(int(txn.get(target).text) + 7))


@pytest.mark.quorate(shards=4)
def test_twenty_kills_and_freezes_of_leaders(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.transact(lambda txn: [txn.put(account, "100") for account in ACCOUNTS])
    watch = db.watch(prefix="count/")
    acknowledged = []
    settled = []
    seen = {key: [] for key in COUNTERS}
    tokens = []

    def count(client: quorate.Client) -> None:
        key = random.choice(COUNTERS)
        try:
            client.incr(key)
        except quorate.Unavailable:
            return
        except quorate.OutcomeUnknown as error:
            settled.append(error.receipt)
            if not db.settle(error.receipt):
                return
        acknowledged.append(key)

    def move_money() -> None:
        db.transact(transfer, *random.sample(ACCOUNTS, 2))
        assert sum(int(record.text) for record in db.list("account/", atomic=True)) == 100 * len(ACCOUNTS)

    def follow() -> None:
        with contextlib.suppress(TimeoutError):
            for event in watch.next(0.2).events:
                seen[event.key].append(int(event.record.text))

    def hold() -> None:
        with contextlib.suppress(quorate.LockLost), db.lock("job", ttl=1) as held:
            old_fences.append(held.fence)
            held.append("tokens", f"{held.token} ")
            tokens.append(held.token)

    def write_late() -> None:
        for fence in old_fences[-2:]:
            token = int(fence.rpartition(":")[2])
            with contextlib.suppress(quorate.LockLost):
                db.fenced(fence).append("tokens", f"{token} ")
                tokens.append(token)

    old_fences = []
    hasty = db.with_options(timeout=0.1)
    steps = [lambda: count(db), lambda: count(db), lambda: count(hasty), move_money, move_money]
    steps += [follow, hold, hold, write_late]
    progress = Counter()
    stop = threading.Event()

    def repeat(number: int, step: Callable[[], None]) -> None:
        while not stop.wait(0.001):
            step()
            progress[number] += 1

    with ThreadPoolExecutor(len(steps)) as threads:
        workers = [threads.submit(repeat, number, step) for number, step in enumerate(steps)]
        faults = itertools.cycle([quorate_cluster.kill_leader, quorate_cluster.freeze_leader])
        try:
            for number in range(20):
                next(faults)(shard=1 + number // 2 % 4)
                progress.clear()
                wait_until(lambda: all(progress[at] >= 3 or worker.done() for at, worker in enumerate(workers)))
        finally:
            stop.set()
        for worker in workers:
            worker.result()

    # The last victim stays frozen.
    totals = Counter(acknowledged)
    assert {record.key: int(record.text) for record in db.list("count/")} == totals
    assert settled
    wait_until(lambda: follow() or sum(map(len, seen.values())) >= len(acknowledged))
    assert seen == {key: list(range(1, totals[key] + 1)) for key in COUNTERS}
    assert [int(token) for token in db.get("tokens").text.split()] == sorted(tokens)
    assert len(set(tokens)) > 20


@pytest.mark.quorate(nodes=1)
@pytest.mark.parametrize("is_executed", [True, False])
def test_another_client_settles_a_write_after_later_writes(quorate_cluster: Cluster, is_executed: bool) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    db.put("k", "0")
    quorate_cluster.freeze(1)
    with pytest.raises(quorate.OutcomeUnknown, match="settle") as raised:
        db.with_options(timeout=0.5).incr("k")
    assert not isinstance(raised.value, OSError)
    receipt = pickle.loads(pickle.dumps(raised.value)).receipt
    with pytest.raises(quorate.OutcomeUnknown), quorate.Client(timeout=0.1) as hasty:
        hasty.settle(receipt)
    if not is_executed:
        quorate_cluster.kill(1)
    quorate_cluster.recover()
    db.put("later", "")
    db.close()
    other = quorate_cluster.client(timeout=PATIENCE)
    assert other.settle(receipt) == (other.get("k").text == "1")


@pytest.mark.quorate(nodes=1)
def test_an_outage_ends_a_leader_but_neither_a_candidate_nor_a_watch(quorate_cluster: Cluster) -> None:
    db = quorate_cluster.client(timeout=PATIENCE)
    watch = db.watch("k")
    leader = db.election("cron", ttl=6).campaign("a")
    with ThreadPoolExecutor(1) as thread:
        candidate = thread.submit(db.with_options(timeout=1).election("cron", ttl=2).campaign, "b")
        wait_until(lambda: len(queue_of(db, "cron")) == 2)
        quorate_cluster.kill(1)
        assert leader.lost.wait(PATIENCE)
        quorate_cluster.recover()
        assert candidate.result(PATIENCE).token > leader.token
    db.put("k", "v")
    assert watch.next(PATIENCE).events[0].key == "k"


def test_a_cluster_that_cannot_start_says_why() -> None:
    with pytest.raises(RuntimeError, match="max_key_bytes"):
        Cluster(nodes=1, config="[limits]\nmax_key_bytes = 'many'")


def test_outages_and_lost_locks_are_logged_once(quorate_cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    def count(text: str) -> int:
        return sum(text in message for message in caplog.messages)

    caplog.set_level("INFO", "quorate")
    db = quorate_cluster.client(timeout=PATIENCE)
    db.lock("job", ttl=3).acquire()
    with db.cache("c/"):
        for number, victims in enumerate([(1, 2), (1, 2, 3)], 1):
            for node in victims:
                quorate_cluster.kill(node)
            wait_until(lambda number=number: count("lost the cluster") == number and count("lost the lock"))
            with pytest.raises(quorate.Unavailable):
                db.with_options(timeout=1).ping()
            quorate_cluster.recover()
            assert db.ping()
            wait_until(lambda: count("reached the cluster") == count("lost the cluster"))
    assert (count("lost the cluster"), count('lost the lock "job"')) == (2, 1)
