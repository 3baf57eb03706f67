"""Iterators over the changes of keys, and over the leaders of an election."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from . import _arguments as check
from ._arguments import Seconds
from ._errors import Closed, Error
from ._link import Channel
from ._waiting import block, suspend

if TYPE_CHECKING:
    from ._native import Call

T = TypeVar("T")


class BaseWatch(Generic[T]):
    def __init__(
        self, channel: Channel, start: Callable[[], Call[None]], convert: Callable[[Any], T], what: str
    ) -> None:
        self._channel = channel
        self._start = start
        self._convert = convert
        self._what = what
        self._opened: Call[None] | None = None
        # It outlives a wait that times out or is cancelled, so that its item is not lost.
        self._next: Call[Any] | None = None
        # Holds the right to read, which `pop` takes atomically.
        self._turn = [True]
        self._is_closed = False

    def _close(self) -> None:
        self._is_closed = True
        for call in (self._next, self._opened):
            if call is not None:
                call.cancel()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            self._turn.pop()
        except IndexError:
            raise RuntimeError("another thread or task is reading this watch; give each a watch of its own") from None
        try:
            yield
        finally:
            self._turn.append(True)

    def _check_open(self) -> None:
        if self._is_closed:
            self._close()
            raise Closed("the watch was closed")

    def _opening(self) -> Call[None]:
        if self._opened is None:
            self._opened = self._start()
        self._check_open()
        return self._opened

    def _ask(self) -> Call[Any]:
        if self._next is None:
            self._next = self._channel.native.next(self._opening().id)
        # Another thread may have closed the watch before it could see this call.
        self._check_open()
        return self._next

    def _take(self, call: Call[Any], has_ended: bool) -> T:
        self._check_open()
        if not has_ended:
            raise TimeoutError(f"{self._what} has not changed in time; the watch continues")
        item = self._convert(self._channel.result(call))
        self._next = None
        return item

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} of {self._what}{' closed' if self._is_closed else ''}>"


class Watch(BaseWatch[T]):
    """An iterator that waits for each change, through any outage. It ends when it or its client is closed."""

    def _open(self) -> Watch[T]:
        self._channel.run(self._opening())
        return self

    def next(self, timeout: Seconds | None = None) -> T:
        """Returns the next item. Raises `TimeoutError` if there is none in time, which loses nothing."""
        patience = check.patience(timeout)
        with self._reading():
            call = self._ask()
            return self._take(call, block(call, self._channel.idle_wakers, patience))

    def close(self) -> None:
        """Ends the watch, also from another thread or a signal handler."""
        self._close()

    def __iter__(self) -> Watch[T]:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except Closed:
            if self._channel.is_inherited():
                raise
            raise StopIteration from None

    def __enter__(self) -> Watch[T]:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()


class AsyncWatch(BaseWatch[T]):
    """A `Watch` for `async for`. It begins when it is first awaited, entered or read."""

    _is_open = False

    async def _open(self, patience: float | None = None) -> AsyncWatch[T]:
        if not self._is_open:
            with self._reading():
                if not await suspend(self._opening(), patience):
                    raise TimeoutError(f"the watch of {self._what} has not begun in time; read it again")
                try:
                    self._channel.result(self._opening())
                except Error:
                    self._opened = None
                    raise
            self._is_open = True
        return self

    async def next(self, timeout: Seconds | None = None) -> T:
        """Returns the next item, or raises `TimeoutError`. Neither that nor a cancellation loses an item."""
        patience = check.patience(timeout)
        await self._open(patience)
        with self._reading():
            call = self._ask()
            return self._take(call, await suspend(call, patience))

    async def close(self) -> None:
        """Ends the watch, also from another task."""
        self._close()

    aclose = close

    def __await__(self) -> Generator[Any, None, AsyncWatch[T]]:
        return self._open().__await__()

    def __aiter__(self) -> AsyncWatch[T]:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.next()
        except Closed:
            if self._channel.is_inherited():
                raise
            raise StopAsyncIteration from None

    async def __aenter__(self) -> AsyncWatch[T]:
        return await self._open()

    async def __aexit__(self, *_: object) -> None:
        self._close()
