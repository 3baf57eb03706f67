"""Jobs that run once per period. The Rust client decides the periods; this holds the lock and calls the job."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Concatenate, Generic, ParamSpec, TypeVar

from . import _arguments as check
from ._arguments import Seconds
from ._async_locks import AsyncHeld, AsyncLock, current_task
from ._errors import LockLost, LockTimeout, LockUnavailable
from ._link import Channel, async_channel
from ._locks import Held, Lock
from ._logging import LOGGER

if TYPE_CHECKING:
    from ._native import Call

L = TypeVar("L", Lock, AsyncLock)
P = ParamSpec("P")


class BaseOnce(Generic[L]):
    def __init__(self, lock: L, period: Seconds) -> None:
        self._lock: L = lock
        self._period_ms = check.milliseconds(period, "period")
        self.name: str = lock.name

    def _begin(self, channel: Channel, job: object) -> Call[int | None]:
        """Notes the time of the call. Without a timeout, the result is how many milliseconds to wait for the lock."""
        if not callable(job):
            raise TypeError(f"the job must be a function, not {type(job).__name__}")
        ttl_ms = self._lock._ttl_ms if self._lock._timeout is None else None
        return channel.native.once(self._lock._scope, self._lock._name, self._period_ms, ttl_ms)

    def _patience(self, patience_ms: int | None) -> float | None:
        return self._lock._timeout if patience_ms is None else patience_ms / 1000

    def _gives_up(self, error: LockTimeout) -> bool:
        """Raises the error if the caller has set the timeout. Without one, it waits through an outage."""
        if self._lock._timeout is not None:
            raise error
        if isinstance(error, LockUnavailable):
            return False
        LOGGER.warning(
            "the job %r was not run, because its lock has been held for a whole period; if the holder is stuck, end it,"
            " and otherwise choose a longer period",
            self.name,
        )
        return True

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} {self.name!r} period={self._period_ms / 1000:g}>"


def check_finished(result: object) -> None:
    """Keeps a job whose body has not run from being recorded as a success."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the job must do its work before it returns; `async def` needs AsyncClient")


class Once(BaseOnce[Lock]):
    """A job that succeeds once per period, however many processes call it."""

    def run(self, job: Callable[Concatenate[Held, P], object], /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Calls `job(held, *args, **kwargs)` under the lock, unless this period has a success. Returns whether it ran.

        If the job raises an exception or its process dies, nothing is recorded, and the next caller runs it.
        """
        channel = self._lock._link.channel()
        call = self._begin(channel, job)
        patience = self._patience(channel.run(call))
        while True:
            try:
                held = self._lock._require(self._lock._claim(patience), patience)
                break
            except LockTimeout as error:
                if self._gives_up(error):
                    return False
        with held:
            is_due = channel.run(channel.native.is_due(held._scope, call.id))
            if is_due:
                check_finished(job(held, *args, **kwargs))
                channel.run(channel.native.record(held._scope, call.id))
            # The record is fenced, so a loss after it does not matter.
            with contextlib.suppress(LockLost):
                held.release()
        return is_due


class AsyncOnce(BaseOnce[AsyncLock]):
    """A `Once` for asyncio."""

    async def run(
        self, job: Callable[Concatenate[AsyncHeld, P], Awaitable[object]], /, *args: P.args, **kwargs: P.kwargs
    ) -> bool:
        """Awaits `job(held, *args, **kwargs)` under the lock, unless this period has a success. Returns whether it ran.

        If the job raises an exception, is cancelled, or its process dies, the next caller runs it.
        """
        channel = async_channel(self._lock._link)
        call = self._begin(channel, job)
        patience = self._patience(await channel.run_async(call))
        while True:
            try:
                held = await self._lock._acquire(current_task(), patience)
                break
            except LockTimeout as error:
                if self._gives_up(error):
                    return False
        async with held:
            is_due = await channel.run_async(channel.native.is_due(held._scope, call.id))
            if is_due:
                result = job(held, *args, **kwargs)
                check_finished(await result if inspect.isawaitable(result) else result)
                await channel.run_async(channel.native.record(held._scope, call.id))
            # The record is fenced, so a loss after it does not matter.
            with contextlib.suppress(LockLost):
                await held.release()
        return is_due
