"""Locks, elections and ephemeral keys for asyncio."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import Coroutine, Generator
from types import FrameType
from typing import Any, TypeVar, cast

from . import _arguments as check
from ._arguments import UNSET, Seconds, Unset, Value
from ._async_keys import AsyncKeys
from ._gather import releasing_with_gather
from ._holds import HASTY_RELEASE, BaseElection, BaseEphemeral, BaseHeld, BaseLock, BaseLoss
from ._link import async_channel
from ._records import Holder, holder_or_none
from ._waiting import suspend
from ._watches import AsyncWatch

C = TypeVar("C", bound="AsyncHeld | AsyncEphemeral")


class Entering(Coroutine[Any, Any, C]):
    """A coroutine whose result is a context manager. It works with both `await` and `async with`."""

    def __init__(self, name: str, coroutine: Coroutine[Any, Any, C]) -> None:
        self._coroutine = coroutine
        # The warning for a missing `await` shows this name.
        cast(Any, coroutine).__qualname__ = name

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, C]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> C:
        self._entered = await self._coroutine
        await self._entered.__aenter__()
        return self._entered

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._entered.__aexit__(kind)


def current_task() -> object:
    try:
        return asyncio.current_task()
    except RuntimeError:
        # As in `asyncio.run(lock.acquire())`.
        return None


def awaiting_frame() -> FrameType:
    """Returns the frame of the coroutine that awaits the caller. A caller that is a task gets its own frame."""
    own = sys._getframe(1)
    is_coroutine = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
    return own.f_back if own.f_back and own.f_back.f_code.co_flags & is_coroutine else own


class AsyncLoss(BaseLoss):
    """Like an `asyncio.Event` that is set when a lock or an exclusive ephemeral key is lost or released."""

    async def wait(self, timeout: Seconds | None = None) -> bool:
        """Waits until the lock or the key is lost, and returns whether it is."""
        patience = check.patience(timeout)
        return await suspend(self._channel.native.lost(self._call.id), patience) or self.is_set()


class AsyncHeld(BaseHeld, AsyncKeys):
    """A held lock, or the role of the leader. Its changes are fenced: once the lock is lost, they raise `LockLost`."""

    @property
    def lost(self) -> AsyncLoss:
        """Tells whether the lock is lost, with `is_set()` and `wait(timeout)`."""
        return AsyncLoss(self._link, self._call)

    async def release(self) -> None:
        """Releases the lock. Raises `LockLost` if it was lost before. Further calls do nothing."""
        call = self._start_release()
        if call is not None and not await self._link.run_async(call):
            self._raise_lost()

    async def __aenter__(self) -> AsyncHeld:
        return self._enter(asyncio.current_task())

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._exit()
        if kind is None:
            await self.release()
        elif call := self._start_release():
            await suspend(call, HASTY_RELEASE)


class AsyncLock(BaseLock[AsyncHeld]):
    """A named lock, for `async with`. It is fair, and not reentrant. Tasks can share this object."""

    _held_type = AsyncHeld

    async def _claim(self, caller: object, patience: float | None) -> AsyncHeld | None:
        channel = async_channel(self._link)
        call = self._start(channel, current_task(), patience)
        with self._waits.including(call, self.name):
            fence = await channel.run_async(call)
        return None if fence is None else self._hold(channel, caller, call, fence)._keep()

    async def _acquire(self, caller: object, patience: float | None) -> AsyncHeld:
        return self._require(await self._claim(caller, patience), patience)

    # The next three methods note their caller at once, because `wait_for` and `shield` run them in another task.

    def acquire(self, *, timeout: Seconds | Unset | None = UNSET) -> Entering[AsyncHeld]:
        """Waits for the lock, or raises `LockTimeout`. A cancellation leaves the queue."""
        acquire = functools.partial(self._acquire, current_task(), self._patience(timeout))
        return Entering("AsyncLock.acquire", releasing_with_gather(current_task(), self.name, acquire))

    def try_acquire(self) -> Coroutine[Any, Any, AsyncHeld | None]:
        """Acquires the lock if it is free, and otherwise returns None."""
        return releasing_with_gather(current_task(), self.name, functools.partial(self._claim, current_task(), 0))

    def release(self) -> Coroutine[Any, Any, None]:
        """Releases what this task has acquired. Raises `LockLost` if it was lost before."""
        return self._acquired_by(current_task()).release()

    async def holder(self) -> Holder | None:
        """Returns the present holder, in any process, or None if the lock is free. Of several, it is the oldest."""
        channel = self._link.channel()
        return holder_or_none(await channel.run_async(channel.native.holder(self._scope, self._name, self._limit)))

    async def __aenter__(self) -> AsyncHeld:
        statement = awaiting_frame()
        held = await self._acquire(current_task(), self._timeout)
        self._entered[held] = statement
        return held._enter(asyncio.current_task())

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._leave(current_task(), awaiting_frame()).__aexit__(kind)


class AsyncElection(BaseElection):
    """A named election with at most one leader, who is the holder of the lock with that name."""

    def campaign(self, value: Value | None = None, *, timeout: Seconds | None = None) -> Entering[AsyncHeld]:
        """Waits until this candidate leads. It resigns at the end of `async with`, or with `release()`.

        Args:
            value: What others see of the leader, such as its address. Default: the host and the process ID.
            timeout: Raises `LockTimeout` after this time, but not earlier in an outage. By default, it waits forever.
        """
        return AsyncLock(self._link, self._scope, self._name, self._ttl, timeout, value, waits=self._waits).acquire()

    async def leader(self) -> Holder | None:
        """Returns the present leader, or None."""
        return await AsyncLock(self._link, self._scope, self._name, self._ttl, None, None).holder()

    def observe(self) -> AsyncWatch[Holder | None]:
        """Yields the present leader, and then each next one. None means that there is no candidate."""
        channel = self._link.channel()
        start = functools.partial(channel.native.observe, self._scope, self._name)
        return AsyncWatch(channel, start, holder_or_none, f"the leader of {self.name!r}")


class AsyncEphemeral(BaseEphemeral):
    """A key that exists until the end of `async with`, until `close()`, or until this process ends."""

    @property
    def lost(self) -> AsyncLoss:
        """Tells whether another process may have got an exclusive key. It stays set, even if the key is put back."""
        return AsyncLoss(self._channel, self._call)

    async def set(self, value: Value) -> None:
        """Changes the value, and puts the key back if it is missing. An exclusive key may raise `Conflict`."""
        await async_channel(self._channel).run_async(self._start_set(value))

    async def close(self) -> None:
        """Deletes the key, unless a put has replaced it. If the cluster is unavailable, the key expires."""
        await self.__aexit__(None)

    async def __aenter__(self) -> AsyncEphemeral:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await suspend(self._channel.release(self._call.id), HASTY_RELEASE if kind else self._ttl)
