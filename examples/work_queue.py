#!/usr/bin/env python3
"""A work queue with retries, for any number of producers and workers.

    python3 examples/work_queue.py work       # on each machine
    python3 examples/work_queue.py add a b c

Items are numbered, and a worker draws the next number with `incr`. So workers never compete for an item, and an item
costs them three requests: the ticket, a read and a deletion. An item that is still there some time after its number was
drawn has failed, or its worker has died. It then moves to the end of the queue. So **an item can run more than once**.

An idle worker has drawn its number ahead, and may have been stopped since. So an item that gets such a number is only
*offered*. The worker must accept it, or it moves much sooner.
"""

import contextlib
import json
import logging
import sys
import threading
import time
from collections.abc import Callable

import quorate


class Queue:
    def __init__(self, db: quorate.Client, name: str, *, retry_after: float = 30, retries: int = 3) -> None:
        """Choose `retry_after` longer than an item takes. After its `retries`, an item moves to `failed`."""
        self.db = db
        self.retry_after = retry_after
        self.retries = retries
        # The braces keep all keys in one shard, where a transaction is a single write.
        self.items = f"{{{name}}}/items/"
        self.failed = f"{{{name}}}/failed/"
        self.last_added = f"{{{name}}}/last-added"
        self.last_drawn = f"{{{name}}}/last-drawn"

    def add(self, task: str) -> None:
        self.db.transact(self._append, {"task": task}, number(self.db.get(self.last_drawn)))

    def work(self, handle: Callable[[str], object]) -> None:
        """Calls `handle` with one task after the other, forever. Any number of threads can do so."""
        while True:
            # After each of these errors, `watch_over` finds the item if it is left behind.
            with contextlib.suppress(quorate.OutcomeUnknown, quorate.Conflict, quorate.HistoryLost):
                ticket = self.db.incr(self.last_drawn)
                if record := self.db.get(self._key(ticket)) or self._wait_for(ticket):
                    self._run(record, handle)

    def watch_over(self) -> None:
        """Moves overdue items to the end of the queue, forever. Run it in each process, so that one always does."""
        earlier: set[quorate.Record] = set()
        offered: set[quorate.Record] = set()
        while True:
            earlier = self.sweep(earlier)
            for _ in range(10):
                offered = self.sweep(offered, only_offered=True)
                time.sleep(self.retry_after / 10)

    def sweep(self, earlier: set[quorate.Record], *, only_offered: bool = False) -> set[quorate.Record]:
        """Returns the items whose number was drawn, and moves those that an earlier sweep has returned too."""
        last_drawn = number(self.db.get(self.last_drawn))
        drawn = set(self.db.list(self.items, end=self._key(last_drawn + 1)))
        if only_offered:
            drawn = {record for record in drawn if "offered" in json.loads(record.text)}
        for record in drawn & earlier:
            with contextlib.suppress(quorate.OutcomeUnknown):
                self.db.transact(self._move, record, last_drawn)
        return drawn

    def _key(self, ticket: int) -> str:
        return f"{self.items}{ticket:020}"

    def _append(self, txn: quorate.Transaction, item: dict[str, object], last_drawn: int, after: int = 0) -> None:
        """The number and the item appear together, so a producer that dies leaves no gap."""
        ticket = max(number(txn.get(self.last_added)), after) + 1
        txn.put(self.last_added, str(ticket))
        txn.put(self._key(ticket), json.dumps({**item, "offered": True} if ticket <= last_drawn else item))

    def _wait_for(self, ticket: int) -> quorate.Record | None:
        """Returns None if a move has skipped this number, or has taken its item away."""
        with self.db.watch(self._key(ticket)) as watch:
            while number(self.db.get(self.last_added)) < ticket:
                with contextlib.suppress(TimeoutError):
                    return watch.next(self.retry_after / 10).events[0].record
        return self.db.get(self._key(ticket))

    def _run(self, record: quorate.Record, handle: Callable[[str], object]) -> None:
        item = json.loads(record.text)
        if item.pop("offered", False):
            self.db.put(record.key, json.dumps(item), if_unchanged=record)
        elif "retries" in item:
            # A retry is counted before it runs, because it may kill its worker.
            self.db.put(record.key, json.dumps({**item, "retries": item["retries"] + 1}), if_unchanged=record)
        try:
            handle(item["task"])
        except Exception:
            logging.exception("the task %r has failed", item["task"])
        else:
            self.db.delete(record.key)

    def _move(self, txn: quorate.Transaction, record: quorate.Record, last_drawn: int) -> None:
        if txn.get(record.key) != record:
            return
        txn.delete(record.key)
        item = json.loads(record.text)
        # An item that no worker has accepted has not run yet.
        if item.pop("offered", False) or item.setdefault("retries", 0) < self.retries:
            # The numbers that were drawn ahead may be those of idle workers that have been stopped since.
            self._append(txn, item, last_drawn, after=last_drawn)
        else:
            txn.put(self.failed + record.key.removeprefix(self.items), item["task"])


def number(record: quorate.Record | None) -> int:
    return int(record.text) if record else 0


def main() -> None:
    # Without a timeout, each call waits through an outage.
    queue = Queue(quorate.Client(timeout=None), "work")
    match sys.argv[1:]:
        case ["add", *tasks]:
            for task in tasks:
                queue.add(task)
        case ["work"]:
            threading.Thread(target=queue.watch_over, daemon=True).start()
            queue.work(lambda task: print("working on", task, flush=True))
        case _:
            sys.exit("usage: work_queue.py add TASK... | work")


if __name__ == "__main__":
    main()
