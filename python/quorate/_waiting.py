"""Waits for calls of the native module, by waiting for a descriptor. A signal or a cancellation ends the wait."""

from __future__ import annotations

import asyncio
import math
import select
import time
import weakref
from typing import TYPE_CHECKING

from ._native import Waker, generation

if TYPE_CHECKING:
    from ._native import Call

# A signal that arrives just before a wait, or at another thread, does not interrupt that wait.
LONGEST_SLEEP = 1.0
MAX_IDLE_WAKERS = 64


def block(call: Call[object], idle_wakers: list[Waker], timeout: float | None = None) -> bool:
    """Blocks the thread or greenlet. Returns whether the call has ended."""
    try:
        waker = idle_wakers.pop()
    except IndexError:
        waker = Waker()
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    try:
        while not call.poll(waker):
            left = deadline - time.monotonic()
            if left <= 0:
                return False
            sleep_until_readable(waker.descriptor, min(left, LONGEST_SLEEP))
            waker.drain()
        return True
    finally:
        if len(idle_wakers) < MAX_IDLE_WAKERS:
            idle_wakers.append(waker)


def sleep_until_readable(descriptor: int, timeout: float) -> None:
    # Looked up each time: gevent may replace `poll` after this import, and eventlet removes it.
    if hasattr(select, "poll"):
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        poller.poll(timeout * 1000)
    else:
        select.select([descriptor], [], [], timeout)


class LoopReader:
    """Wakes the tasks of one event loop. Only that loop refers to it, so its descriptor is closed with the loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.waker = Waker()
        self.waiting: dict[int, asyncio.Future[bool]] = {}
        loop.add_reader(self.waker.descriptor, self.read)

    def read(self) -> None:
        for call_id in self.waker.drain():
            self.wake(call_id, True)

    def wake(self, call_id: int, has_ended: bool) -> None:
        future = self.waiting.get(call_id)
        if future is not None and not future.done():
            future.set_result(has_ended)


READERS: weakref.WeakValueDictionary[tuple[int, int], LoopReader] = weakref.WeakValueDictionary()


async def suspend(call: Call[object], timeout: float | None = None) -> bool:
    """Suspends the task. Returns whether the call has ended."""
    loop = asyncio.get_running_loop()
    place = (id(loop), generation())
    reader = READERS.get(place)
    if reader is None:
        reader = READERS[place] = LoopReader(loop)
    if call.poll(reader.waker):
        # Otherwise a loop over calls that end at once would starve the other tasks.
        await asyncio.sleep(0)
        return True
    future: asyncio.Future[bool] = loop.create_future()
    reader.waiting[call.id] = future
    timer = None if timeout is None else loop.call_later(timeout, reader.wake, call.id, False)
    try:
        return await future
    finally:
        del reader.waiting[call.id]
        if timer is not None:
            timer.cancel()
