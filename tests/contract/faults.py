"""The faults, and the checks of each guarantee."""

import re
import signal
import time
from collections.abc import Callable
from functools import partial

from launcher import Failure, Nodes, wait_for
from stage import FEED, PATIENCE_S, Client, Stage, expect, for_all, result_of
from table import Guarantee

# For leases that must outlast a fault, and for those whose end is awaited.
LONG_TTL_S = 20
SHORT_TTL_S = 8
# How the interfaces give these reasons. Any other failure, such as a timeout, is no refusal.
LOCK_LOST = "LockLost|no longer held|condition is false"
NO_ACCESS = "PermissionDenied|401|authentication|token"
NO_HISTORY = "HistoryLost|410|compacted|history|was replaced"


def counts(stage: Stage, client: Client) -> None:
    expect(client.call("get", FEED), str(stage.published[-1]), "the feed")
    client.count += 1
    expect(client.call("incr", "count"), str(client.count), "the counter")


def follows(stage: Stage, client: Client) -> None:
    client.result("watch")
    last = stage.published[-1]
    wait_for(f"change {last} in the watch", lambda: client.end_of_watch or last in client.events, PATIENCE_S)
    expect((client.events, client.end_of_watch), (stage.published, ""), "the changes, and the end of the watch")


def watch_ends(reason: str, client: Client) -> None:
    """Checks that the watch has ended after the first change."""
    wait_for("the end of the watch", lambda: client.end_of_watch or client.events[1:], PATIENCE_S)
    expect(client.events, [1], "the changes")
    if not re.search(reason, client.end_of_watch):
        raise Failure(f"the watch has ended for another reason: {client.end_of_watch}")


def publish_for(stage: Stage, guarantee: Guarantee, clients: list[Client]) -> None:
    stage.publish()
    stage.check(guarantee, clients, partial(follows, stage))


def keeping(stage: Stage, clients: list[Client], ttl_s: int) -> Callable[[Client], None]:
    """Returns a check that the locks and keys have lasted, for longer than they would without a renewal."""
    before = {client: stage.read(client.key("alive")) for client in clients}
    end = time.monotonic() + ttl_s + 1

    def keeps(client: Client) -> None:
        client.result("lock")
        client.result("announce")
        time.sleep(max(0, end - time.monotonic()))
        client.call("fenced", "report")
        # A key that was put back has another ETag.
        expect(stage.read(client.key("alive")) or "missing", before[client], "the key")

    return keeps


def key_ends(stage: Stage, client: Client) -> None:
    wait_for("the end of the key", lambda: not stage.read(client.key("alive")), PATIENCE_S)


def has_key(stage: Stage, client: Client) -> None:
    wait_for("the key", lambda: stage.read(client.key("alive")), PATIENCE_S)


def is_fenced_off(stage: Stage, client: Client) -> None:
    client.is_refused("fenced", "late", LOCK_LOST)
    expect(stage.read(client.key("late")), None, "the write of the old holder")


def take_over(stage: Stage, guarantee: Guarantee, clients: list[Client]) -> None:
    holders = {client.interface: client for client in clients}

    def succeeds(successor: Client) -> None:
        token = int(successor.call("lock", "lock"))
        expect(token > int(holders[successor.interface].result("lock")), True, f"whether token {token} is higher")
        successor.call("fenced", "report")

    stage.check(guarantee, stage.spawn(LONG_TTL_S), succeeds)


def all_work(stage: Stage, guarantee: Guarantee, clients: list[Client], ttl_s: int) -> None:
    keeps = keeping(stage, clients, ttl_s)
    for _ in range(3):
        publish_for(stage, guarantee, clients)
        stage.check(guarantee, clients, partial(counts, stage))
    stage.check(guarantee, clients, keeps)


def lost_reply(stage: Stage) -> None:
    def send(client: Client) -> None:
        client.send("incr", "unanswered")
        wait_for("the write", lambda: stage.read(client.key("unanswered")), PATIENCE_S)

    def is_once(client: Client) -> None:
        expect(result_of(client.reply()), "1", "the result")
        expect(client.call("get", "unanswered"), "1", "the counter")

    clients = stage.start(LONG_TTL_S)
    stage.network.unanswered = b"unanswered"
    stage.check(Guarantee.ONCE, clients, send)
    stage.check(Guarantee.ONCE, clients, lambda client: expect(client.replies.qsize(), 0, "the replies so far"))
    stage.network.heal()
    stage.check(Guarantee.ONCE, clients, is_once)


def cut_off(stage: Stage) -> None:
    """Cuts off each node in turn, so that every watch loses its node, and the cluster its leader."""
    clients = stage.start(LONG_TTL_S)
    keeps = keeping(stage, clients, LONG_TTL_S)
    publish_for(stage, Guarantee.WATCH_MOVES, clients)
    for node in Nodes.NODES:
        stage.network.isolated = node
        stage.publish()
        stage.check(Guarantee.CURRENT, clients, partial(counts, stage))
        publish_for(stage, Guarantee.WATCH_MOVES, clients)
        stage.network.heal()
        stage.wait_until_ready()
    stage.check(Guarantee.LOCK_STAYS, clients, keeps)


def one_node(stage: Stage) -> None:
    stage.quorate("leader", "transfer", "--to", "2")
    stage.network.hidden = {2, 3}
    all_work(stage, Guarantee.ONE_NODE, stage.start(SHORT_TTL_S), SHORT_TTL_S)


def slow_links(stage: Stage) -> None:
    clients = stage.start(LONG_TTL_S)
    stage.network.delay_s = 0.15
    all_work(stage, Guarantee.SLOW, clients, LONG_TTL_S)


def pause(stage: Stage) -> None:
    clients = stage.start(SHORT_TTL_S)
    stage.check(Guarantee.FENCED, clients, lambda client: client.call("fenced", "report"))
    stage.check(Guarantee.KEY_ENDS, clients, partial(has_key, stage))
    for_all(clients, lambda client: client.signal(signal.SIGSTOP))
    stage.publish()
    take_over(stage, Guarantee.FENCED, clients)
    stage.check(Guarantee.KEY_ENDS, clients, partial(key_ends, stage))
    stage.publish()
    for_all(clients, lambda client: client.signal(signal.SIGCONT))
    stage.check(Guarantee.FENCED, clients, partial(is_fenced_off, stage))
    stage.check(Guarantee.KEY_RETURNS, clients, partial(has_key, stage))
    publish_for(stage, Guarantee.CATCHES_UP, clients)


def revoked_user(stage: Stage) -> None:
    root = stage.quorate("user", "add", "root", "--admin")
    token = stage.quorate("user", "add", "app", "--write", "app/")
    stage.quorate("user", "logins", "on")
    stage.variables |= {"USER": "root", "QUORATE_TOKEN": root}
    clients = stage.start(SHORT_TTL_S, USER="app", QUORATE_TOKEN=token)
    publish_for(stage, Guarantee.DENIED, clients)
    stage.check(Guarantee.RELEASED, clients, partial(has_key, stage))
    stage.quorate("user", "remove", "app")
    stage.publish()
    stage.check(Guarantee.DENIED, clients, lambda client: client.is_refused("get", FEED, NO_ACCESS))
    stage.check(Guarantee.DENIED, clients, lambda client: client.is_refused("incr", "count", NO_ACCESS))
    stage.check(Guarantee.DENIED, clients, partial(watch_ends, NO_ACCESS))
    take_over(stage, Guarantee.RELEASED, clients)
    stage.check(Guarantee.RELEASED, clients, partial(key_ends, stage))
    stage.quorate("user", "logins", "off")
    stage.variables["QUORATE_TOKEN"] = ""


def restore(stage: Stage) -> None:
    stage.quorate("backup", "saved")
    clients = stage.start(LONG_TTL_S)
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
        clients = stage.spawn(SHORT_TTL_S)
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


FAULTS = {it.__name__: it for it in (lost_reply, cut_off, one_node, slow_links, pause, revoked_user, restore, wipe)}
