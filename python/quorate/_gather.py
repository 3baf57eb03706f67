"""Releases the locks and ephemeral keys of a `gather` that fails, because it drops the results of its other calls.

asyncio has no public way to learn that, so this reads three private attributes, and does nothing if they are missing.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ._holds import BaseEphemeral, BaseHeld

R = TypeVar("R", bound=BaseHeld | BaseEphemeral | None)

# The IDs of the tasks of each `gather`. A search of its list for each of them would take quadratic time.
CHILDREN: weakref.WeakKeyDictionary[asyncio.Future[Any], set[int]] = weakref.WeakKeyDictionary()


def gather_of(caller: object, task: object) -> asyncio.Future[Any] | None:
    """Returns the `gather` that the caller awaits, if that has created the task, so that only it gets the result."""
    gather: Any = getattr(caller, "_fut_waiter", None)
    if getattr(task, "_log_destroy_pending", True) or not hasattr(gather, "_children"):
        return None
    if gather not in CHILDREN:
        CHILDREN[gather] = set(map(id, gather._children))
    return gather if id(task) in CHILDREN[gather] else None


async def releasing_with_gather(caller: object, acquire: Callable[[], Awaitable[R]]) -> R:
    task = None if caller is None else asyncio.current_task()
    # A coroutine of the program that awaits this one uses the result itself.
    root = task and task.get_coro()
    is_whole_task = getattr(getattr(root, "_coroutine", root), "cr_code", None) is releasing_with_gather.__code__
    gather = gather_of(caller, task) if is_whole_task else None

    def release(ended: asyncio.Future[Any]) -> None:
        assert task
        has_failed = ended.cancelled() or ended.exception() is not None
        if has_failed and not task.cancel() and not task.cancelled() and not task.exception() and task.result():
            task.result()._abandon()

    if gather is not None:
        gather.add_done_callback(release)
    return await acquire()
