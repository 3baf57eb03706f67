"""The faults, and the checks of each guarantee."""

import contextlib
import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle, islice
from typing import NamedTuple

from launcher import ELECTION_TIMEOUT_MS, Nodes, wait_for
from refusals import LOCK_LOST, NO_ACCESS, NO_HISTORY, Refusal, expect_refusal
from stage import DEFAULT_TTL_S, ETCD_NAME, PATIENCE_S, TAGS, Client, Stage, expect, for_all, result_of
from table import Guarantee

# What "Slow links and disks" in docs/slowness.md promises to tolerate, and the time to live that it names for that.
SLOW_BITS_PER_S = 10_000_000
SLOW_ROUND_TRIP_S = 0.15
SLOW_SYNC = "2s"
SLOW_TTL_S = 15
LARGE_VALUE_BYTES = 1_000_000
# More than the files of a young log can take.
RESERVED_LOG_BYTES = 12_000_000
# A lease that does not expire during the test.
LONG_TTL_S = 3600
# The timeout of the calls of a client that gives up.
SHORT_PATIENCE_S = 5
# The node whose replicas fall behind.
BEHIND = 2


def counts(stage: Stage, client: Client) -> None:
    for key in client.feed:
        expect(client.call("get", key), f"{key}={stage.published[-1]}", "the feed")
    client.count += 1
    expect(client.call("incr", "count"), str(client.count), "the counter")


def follows(stage: Stage, client: Client) -> None:
    client.result("watch")
    last = stage.published[-1]

    def is_decided() -> bool:
        return bool(client.end_of_watch) or all(last in numbers for numbers in client.events.values())

    wait_for(f"change {last} in the watch", is_decided, PATIENCE_S)
    expect(client.end_of_watch, "", "the end of the watch")
    expect(client.events, dict.fromkeys(client.feed, stage.published), "the changes")


def watch_ends(reason: Refusal, client: Client) -> None:
    """Checks that the watch has ended after the first change of each key."""
    first = {key: [1] for key in client.feed}
    wait_for("the end of the watch", lambda: client.end_of_watch or client.events != first, PATIENCE_S)
    expect(client.events, first, "the changes")
    expect_refusal(client.interface, client.end_of_watch, reason)


def is_refused(method: str, name: str, reason: Refusal, client: Client) -> None:
    expect_refusal(client.interface, client.failure(method, name), reason)


def publish_for(stage: Stage, guarantee: Guarantee, clients: list[Client]) -> None:
    stage.publish()
    stage.check(guarantee, clients, partial(follows, stage))


def keeping(stage: Stage, clients: list[Client], ttl_s: int = DEFAULT_TTL_S) -> Callable[[Client], None]:
    """Returns a check that the locks and keys of now still exist."""
    before = {client: stage.read(client.stored("alive")) for client in clients}
    # A longer time to live, such as a new default, would let the check pass without a renewal.
    leases = json.loads(stage.quorate("lease", "list", "--json"))["leases"]
    expect(max(lease["ttl_ms"] for lease in leases), 1000 * ttl_s, "the longest time to live")

    def keeps(client: Client) -> None:
        client.result("lock")
        client.result("announce")
        client.call("fenced", "report")
        # A key that was put back has another ETag.
        expect(stage.read(client.stored("alive")) or "missing", before[client], "the key")

    return keeps


def key_ends(stage: Stage, client: Client) -> None:
    wait_for("the end of the key", lambda: not stage.read(client.stored("alive")), PATIENCE_S)


def has_key(stage: Stage, client: Client) -> None:
    wait_for("the key", lambda: stage.read(client.stored("alive")), PATIENCE_S)


def queue_of(stage: Stage, client: Client) -> list[str]:
    """Returns the keys in the queue of the client's lock."""
    found = stage.request("GET", f"kv?prefix={client.stored('lock')}/{'' if client.interface == 'etcd' else '/'}")
    return [record["key"] for record in json.loads(found[0])["keys"]] if found else []


def is_fenced_off(stage: Stage, client: Client, method: str = "fenced") -> None:
    is_refused(method, "late", LOCK_LOST, client)
    expect(stage.read(client.stored("late")), None, "the write of the old holder")


def take_over(stage: Stage, guarantee: Guarantee, clients: list[Client]) -> None:
    holders = {client.interface: client for client in clients}

    def succeeds(successor: Client) -> None:
        token = int(successor.call("lock", "lock"))
        expect(token > int(holders[successor.interface].result("lock")), True, f"whether token {token} is higher")
        successor.call("fenced", "report")

    stage.check(guarantee, stage.spawn(), succeeds)


def all_work(stage: Stage, guarantee: Guarantee, clients: list[Client], ttl_s: int = DEFAULT_TTL_S) -> None:
    keeps = keeping(stage, clients, ttl_s)
    with stage.outlasting(ttl_s):
        publish_for(stage, guarantee, clients)
        stage.check(guarantee, clients, partial(counts, stage))
    stage.check(guarantee, clients, keeps)
    publish_for(stage, guarantee, clients)


def slow_down_links(stage: Stage) -> None:
    stage.network.delay_s = SLOW_ROUND_TRIP_S / 2
    stage.network.bits_per_s = SLOW_BITS_PER_S


@contextlib.contextmanager
def large_writes(stage: Stage) -> Iterator[None]:
    """Writes one large value after the other, without which the bandwidth of a link would not matter."""
    has_ended = threading.Event()

    def write() -> None:
        for tag in cycle(TAGS):
            if has_ended.is_set():
                return
            stage.request("PUT", f"kv/large/{tag}", bytes(LARGE_VALUE_BYTES))

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            has_ended.set()
        writer.result()


def lost_reply(stage: Stage) -> None:
    def send(client: Client) -> None:
        client.send("incr", "unanswered")
        wait_for("the write", lambda: stage.read(client.stored("unanswered")), PATIENCE_S)

    def is_once(client: Client) -> None:
        expect(result_of(client.reply()), "1", "the result")
        expect(client.call("get", "unanswered"), "1", "the counter")

    clients = stage.start()
    stage.network.unanswered = b"unanswered"
    stage.check(Guarantee.ONCE, clients, send)
    stage.check(Guarantee.ONCE, clients, lambda client: expect(client.replies.qsize(), 0, "the replies so far"))
    stage.network.heal()
    stage.check(Guarantee.ONCE, clients, is_once)


def cut_off(stage: Stage) -> None:
    """Cuts off each node in turn, so that every watch loses its node, and every shard its leader."""
    clients = stage.start()
    keeps = keeping(stage, clients)
    publish_for(stage, Guarantee.WATCH_MOVES, clients)
    for node in Nodes.NODES:
        stage.network.isolated = node
        with stage.outlasting():
            stage.publish()
            stage.check(Guarantee.CURRENT, clients, partial(counts, stage))
            publish_for(stage, Guarantee.WATCH_MOVES, clients)
        stage.check(Guarantee.LOCK_STAYS, clients, keeps)
        stage.network.heal()
        stage.wait_until_ready()


def left_behind(stage: Stage, watch: Guarantee, lock: Guarantee, stop_replicas: Callable[[], None]) -> None:
    """n1 leads, and the replicas of n2 stop. The watchers and waiters begin at n2, which still answers."""

    def wait_in_queue(client: Client) -> None:
        client.begin("watch")
        client.send("lock", "lock")
        wait_for("a waiter", lambda: len(queue_of(stage, client)) == 2, PATIENCE_S)

    def succeeds(client: Client) -> None:
        token = int(result_of(client.reply()))
        expect(token > int(holders[waiters.index(client)].result("lock")), True, f"whether token {token} is higher")
        client.call("fenced", "report")

    with stage.led_by(1):
        holders = stage.spawn()
        for_all(holders, lambda client: client.begin("lock"))
        # Patroni and `etcdctl lock` do not require a leader, and their streams must not fall silent either.
        waiters = stage.spawn(FIRST_NODE=str(BEHIND), WITHOUT_HASLEADER="1")
        for_all(waiters, wait_in_queue)
        publish_for(stage, watch, waiters)
        stop_replicas()
        for_all(holders, lambda client: client.signal(signal.SIGKILL))
        before = stage.applied(1)
        publish_for(stage, watch, waiters)
        stage.check(lock, waiters, succeeds)
        publish_for(stage, watch, waiters)
        current = [shard for shard, index in stage.applied(BEHIND).items() if index > before[shard]]
        expect(current, [], "the shards whose replicas the fault has not stopped")


def full_disk(stage: Stage) -> None:
    def fill() -> None:
        stage.quorate("chaos", "disk-full", "0", f"--node={BEHIND}")
        # The log first uses up the files that it has.
        for tag in islice(cycle(TAGS), RESERVED_LOG_BYTES // LARGE_VALUE_BYTES):
            stage.request("PUT", f"kv/large/{tag}", bytes(LARGE_VALUE_BYTES))

    left_behind(stage, Guarantee.FULL_WATCH, Guarantee.FULL_LOCK, fill)
    stage.quorate("chaos", "disk-full", "heal", f"--node={BEHIND}")


def lost_link(stage: Stage) -> None:
    def cut() -> None:
        stage.network.separated = {1, BEHIND}

    left_behind(stage, Guarantee.LINK_WATCH, Guarantee.LINK_LOCK, cut)


def one_node(stage: Stage) -> None:
    """The reachable node leads no shard, so it must relay each write."""
    with stage.led_by(2, 3):
        stage.network.hidden = {2, 3}
        all_work(stage, Guarantee.ONE_NODE, stage.start())


def slow_links(stage: Stage) -> None:
    clients = stage.start()
    slow_down_links(stage)
    with large_writes(stage):
        all_work(stage, Guarantee.SLOW, clients)


def slow_disks(stage: Stage) -> None:
    def delay_syncs(delay: str) -> None:
        for_all(Nodes.NODES, lambda node: stage.quorate("chaos", "disk-delay", delay, f"--node={node}"))

    # On such disks, an election can take longer than the time to live. The balancer must not cause one.
    with stage.led_by(1):
        clients = stage.start(TTL=str(SLOW_TTL_S))
        delay_syncs(SLOW_SYNC)
        slow_down_links(stage)
        all_work(stage, Guarantee.SLOW_DISKS, clients, SLOW_TTL_S)
        delay_syncs("0ms")


def pause(stage: Stage) -> None:
    clients = stage.start()
    stage.check(Guarantee.FENCED, clients, lambda client: client.call("fenced", "report"))
    stage.check(Guarantee.IMPLIED, clients, lambda client: client.call("plain", "report"))
    stage.check(Guarantee.KEY_ENDS, clients, partial(has_key, stage))
    for_all(clients, lambda client: client.signal(signal.SIGSTOP))
    stage.publish()
    take_over(stage, Guarantee.FENCED, clients)
    stage.check(Guarantee.KEY_ENDS, clients, partial(key_ends, stage))
    stage.publish()
    for_all(clients, lambda client: client.signal(signal.SIGCONT))
    stage.check(Guarantee.FENCED, clients, partial(is_fenced_off, stage))
    stage.check(Guarantee.IMPLIED, clients, partial(is_fenced_off, stage, method="plain"))
    stage.check(Guarantee.KEY_RETURNS, clients, partial(has_key, stage))
    publish_for(stage, Guarantee.CATCHES_UP, clients)


def deleted_lock(stage: Stage) -> None:
    def learns(client: Client) -> None:
        client.call("lock", "lock")
        client.send("lost", "lock")
        # Long enough for a renewal.
        time.sleep(DEFAULT_TTL_S / 2)
        expect(client.replies.qsize(), 0, "the reports of a loss before the deletion")
        (key,) = queue_of(stage, client)
        stage.quorate("del", key)
        wait_for("the report of the loss", client.replies.qsize, DEFAULT_TTL_S)
        result_of(client.reply())

    stage.check(Guarantee.LOSS_NOTICED, stage.spawn(), learns)


def folder_deletion(stage: Stage) -> None:
    def spares(client: Client) -> None:
        client.call("lock", "lock")
        client.call("fenced", "report")
        client.call("clear", "lock")
        expect(stage.read(client.stored("report")), None, "the key in the folder")
        client.call("fenced", "report")

    def spares_other(cleaner: Client) -> None:
        cleaner.call("clear", "lock")
        expect(stage.read(cleaner.stored("report")), None, "the key in the folder")
        holders[cleaner.interface].call("fenced", "report")

    holders = {client.interface: client for client in stage.spawn()}
    stage.check(Guarantee.OWN_DELETION, [*holders.values()], spares)
    stage.check(Guarantee.OTHER_DELETION, stage.spawn(), spares_other)


def outage(stage: Stage) -> None:
    """No node reaches another one until the waiters have failed, and their first attempts to leave have, too.

    This must be the last fault of its cluster, because `keeping` does not expect its long leases.
    """
    guarantee = Guarantee.HOLDS_NOTHING
    held: dict[str, list[str]] = {}

    def hold(client: Client) -> None:
        client.call("lock", "lock")
        held[client.interface] = queue_of(stage, client)

    def wait_in_queue(client: Client) -> None:
        client.send("attempt", "lock")
        wait_for("a waiter", lambda: len(queue_of(stage, client)) == 2, PATIENCE_S)

    def has_left(client: Client) -> None:
        wait_for("the waiter to leave", lambda: queue_of(stage, client) == held[client.interface], PATIENCE_S)

    stage.check(guarantee, stage.spawn(TTL=str(LONG_TTL_S)), hold)
    waiters = stage.spawn(TTL=str(LONG_TTL_S), PATIENCE=str(SHORT_PATIENCE_S))
    patient = stage.spawn(PATIENCE=str(SHORT_PATIENCE_S), WAIT=str(LONG_TTL_S))
    # All processes must have started before the first begins to wait.
    stage.check(guarantee, waiters, lambda client: client.call("incr", "count"))
    stage.check(guarantee, waiters, wait_in_queue)
    stage.network.separated = {*Nodes.NODES}
    stage.check(Guarantee.WAIT_LASTS, patient, lambda client: client.send("outwait", "free"))
    stage.check(guarantee, waiters, lambda client: expect(client.replies.qsize(), 0, "the replies before the outage"))
    stage.check(guarantee, waiters, lambda client: expect(client.reply().split()[0], "failed", "the outcome"))
    time.sleep(SHORT_PATIENCE_S)
    stage.check(Guarantee.WAIT_LASTS, patient, lambda client: expect(list(client.replies.queue), [], "the replies"))
    stage.network.heal()
    stage.check(Guarantee.WAIT_LASTS, patient, lambda client: result_of(client.reply()))
    stage.check(guarantee, waiters, has_left)


def revoked_user(stage: Stage) -> None:
    root = stage.quorate("user", "add", "root", "--admin")
    token = stage.quorate("user", "add", "app", "--write", "app/", "--write", f"{{{ETCD_NAME}}}app/")
    stage.quorate("user", "logins", "on")
    stage.variables |= {"USER": "root", "QUORATE_TOKEN": root}
    clients = stage.start(USER="app", QUORATE_TOKEN=token)
    publish_for(stage, Guarantee.DENIED, clients)
    stage.check(Guarantee.RELEASED, clients, partial(has_key, stage))
    stage.quorate("user", "remove", "app")
    stage.publish()
    stage.check(Guarantee.DENIED, clients, partial(is_refused, "get", "alive", NO_ACCESS))
    stage.check(Guarantee.DENIED, clients, partial(is_refused, "incr", "count", NO_ACCESS))
    stage.check(Guarantee.DENIED, clients, partial(watch_ends, NO_ACCESS))
    take_over(stage, Guarantee.RELEASED, clients)
    stage.check(Guarantee.RELEASED, clients, partial(key_ends, stage))
    stage.quorate("user", "logins", "off")
    stage.variables["QUORATE_TOKEN"] = ""


def restore(stage: Stage) -> None:
    stage.quorate("backup", "saved")
    clients = stage.start()
    publish_for(stage, Guarantee.GAP_AFTER_RESTORE, clients)
    stage.wipe("[restore]\nstart_closed = true\n")
    stage.quorate("restore", "saved")
    stage.publish()
    take_over(stage, Guarantee.TOKENS_GROW, clients)
    stage.check(Guarantee.TOKENS_GROW, clients, partial(is_fenced_off, stage))
    stage.check(Guarantee.GAP_AFTER_RESTORE, clients, partial(watch_ends, NO_HISTORY))


def wipe(stage: Stage) -> None:
    """Repeats the same requests in two empty clusters, so that everything that a cluster counts is equal."""

    def fill(key: str) -> list[Client]:
        stage.wipe()
        stage.wait_until_ready()
        clients = stage.spawn()
        for client in clients:
            client.begin("lock")
            client.call("announce", key)
        return clients

    def has_same_token(client: Client) -> None:
        expect(client.result("lock"), new[old.index(client)].result("lock"), "the tokens")

    old = fill("old")
    for_all(old, lambda client: client.begin("watch"))
    publish_for(stage, Guarantee.GAP_AFTER_WIPE, old)
    for_all(old, lambda client: client.signal(signal.SIGSTOP))
    new = fill("alive")
    for _ in range(3):
        stage.publish()
    for_all(old, lambda client: client.signal(signal.SIGCONT))
    stage.check(Guarantee.OLD_FENCE, old, has_same_token)
    stage.check(Guarantee.OLD_FENCE, old, partial(is_fenced_off, stage))
    stage.check(Guarantee.GAP_AFTER_WIPE, old, partial(watch_ends, NO_HISTORY))
    stage.check(Guarantee.OLD_FENCE, new, lambda client: client.call("fenced", "report"))
    stage.check(Guarantee.OLD_LEASE, new, partial(has_key, stage))
    for_all(new, lambda client: client.signal(signal.SIGKILL))
    stage.check(Guarantee.OLD_LEASE, new, partial(key_ends, stage))


class Cluster(NamedTuple):
    election_timeout_ms: int
    faults: list[Callable[[Stage], None]]


# The faults spend most of their time waiting, so they are spread over clusters that run at the same time.
CLUSTERS = {
    # With the usual timeout of tests, an election would take most of the time that a holder has for a renewal.
    "cuts": Cluster(1000, [lost_reply, cut_off, one_node, outage]),
    "slow": Cluster(ELECTION_TIMEOUT_MS, [lost_link, revoked_user, slow_disks]),
    "losses": Cluster(
        ELECTION_TIMEOUT_MS, [full_disk, slow_links, deleted_lock, folder_deletion, pause, restore, wipe]
    ),
}
FAULTS = {fault.__name__: fault for cluster in CLUSTERS.values() for fault in cluster.faults}
