"""The connection behind a client. It opens with the first call, again after a fork, and is closed at the exit.

Nothing here takes a lock, because a fork or a signal handler could find it held.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from ._errors import Closed, error_of
from ._logging import start_logging
from ._native import Connection, Failed, OwnKeys, Waker, generation
from ._waiting import block, suspend

if TYPE_CHECKING:
    from ._native import Call, Settings

T = TypeVar("T")

CLOSE_TIMEOUT = 2.0


class Channel:
    """The connection of one process."""

    def __init__(self, settings: Settings, token_file: Path | None) -> None:
        user = token_file or settings[2]
        self.own_keys = OWN_KEYS.setdefault((generation(), frozenset(settings[0]), user), OwnKeys())
        self.native, notices = Connection.start(settings, token_file, self.own_keys)
        start_logging(notices)
        self.settings = settings
        # The client may be gone, and have left a lock or an ephemeral key.
        self.is_default = False
        self.is_redirected = False
        self.generation = generation()
        self.idle_wakers: list[Waker] = []
        self.was_closed_at_exit = False
        # The ID of each call with a lock, and the thread that has acquired it. An ephemeral key has None.
        self.holds: dict[int, int | None] = {}
        # The thread or task that has acquired each held lock.
        self.holders: dict[str, object] = {}
        CHANNELS.add(weakref.ref(self, CHANNELS.discard))

    def channel(self) -> Channel:
        """Lets a channel stand in for a `Link`, for objects that must not connect again."""
        return self

    def is_inherited(self) -> bool:
        return self.generation != generation()

    def result(self, call: Call[T]) -> T:
        try:
            return call.result()
        except Failed as failed:
            arguments = failed.args
        self.end_daemon_at_exit()
        raise error_of(*arguments)

    def end_daemon_at_exit(self) -> None:
        """Ends a daemon thread without a traceback, as the interpreter is about to do."""
        if self.was_closed_at_exit and threading.current_thread().daemon:
            raise SystemExit

    def run(self, call: Call[T]) -> T:
        try:
            block(call, self.idle_wakers)
            return self.result(call)
        except BaseException:
            # The traceback would keep the call alive.
            call.cancel()
            raise

    async def run_async(self, call: Call[T]) -> T:
        try:
            await suspend(call)
            return self.result(call)
        except BaseException:
            call.cancel()
            raise

    def close(self) -> Call[None] | None:
        self.idle_wakers = []
        for hold in self.holds.copy():
            KEPT.pop(hold, None)
        return self.native.close()

    def redirect(self) -> None:
        """Closes the connection, so that its client opens another one."""
        self.is_redirected = True
        if call := self.close():
            block(call, [], CLOSE_TIMEOUT)

    def close_at_exit(self) -> list[Call[object] | None]:
        """A daemon thread runs until the process ends, so its lock is renewed until then, and expires afterwards."""
        running = sys._current_frames().keys() - {threading.get_ident()}
        holds = self.holds.copy()
        if not running.isdisjoint(holds.values()):
            return [self.release(hold) for hold, thread in holds.items() if thread not in running]
        self.was_closed_at_exit = True
        return [self.close()]

    def keep(self, call: Call[object]) -> None:
        """Keeps a lock or an ephemeral key alive, even if the program drops all references to it and its client."""
        KEPT[call.id] = (call, self)

    def release(self, hold: int) -> Call[bool]:
        released = self.native.release(hold)
        self.holds.pop(hold, None)
        KEPT.pop(hold, None)
        return released


class Link:
    """What a client and its copies share."""

    def __init__(self, settings: Settings, token_file: Path | None = None, is_default: bool = False) -> None:
        self.settings = settings
        self.token_file = token_file
        # Whether the endpoints are those of the environment or of `quorate up`.
        self.is_default = is_default
        self.is_closed = False
        self.channels: dict[int, Channel] = {}

    def target(self) -> tuple[Settings, Path | None]:
        """Returns the settings and the token file that apply now."""
        if self.is_default and TEST_CLUSTERS and not set(self.settings[0]) <= set(TEST_CLUSTERS[-1]):
            return (TEST_CLUSTERS[-1], None, ""), None
        return self.settings, self.token_file

    def channel(self) -> Channel:
        channel = self.channels.get(generation())
        if channel is not None and channel.is_redirected:
            self.channels.clear()
            channel = None
        if channel is not None and channel.was_closed_at_exit:
            channel.end_daemon_at_exit()
            # A later `atexit` handler uses the client.
            self.channels.clear()
            channel = None
        if channel is None and not self.is_closed:
            channel = self.channels.setdefault(generation(), Channel(*self.target()))
            channel.is_default = self.is_default
            if channel.settings != self.target()[0]:
                # Another thread has begun or ended a test meanwhile.
                channel.redirect()
                return self.channel()
        if channel is None or self.is_closed:
            self.close()
            raise Closed("the client was closed; create a new one")
        return channel

    def close(self) -> Call[None] | None:
        self.is_closed = True
        channel = self.channels.pop(generation(), None)
        return None if channel is None else channel.close()

    def __reduce__(self) -> tuple[type[Link], tuple[Settings, Path | None, bool]]:
        return Link, (*self.target(), self.is_default)


def async_channel(link: Link | Channel) -> Channel:
    """A call starts at once, so it must be certain that its caller can wait for it."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError("AsyncClient needs asyncio; nothing was sent. With trio, use Client in a thread") from None
    return link.channel()


@contextlib.contextmanager
def redirected(endpoints: list[str]) -> Iterator[None]:
    """Makes each client whose endpoints were not given use this cluster, whenever it was created."""

    def reconnect() -> None:
        for reference in CHANNELS.copy():
            if (channel := reference()) and channel.is_default:
                channel.redirect()

    TEST_CLUSTERS.append(endpoints)
    try:
        reconnect()
        yield
    finally:
        TEST_CLUSTERS.remove(endpoints)
        reconnect()


TEST_CLUSTERS: list[list[str]] = []
OWN_KEYS: weakref.WeakValueDictionary[object, OwnKeys] = weakref.WeakValueDictionary()
CHANNELS: set[weakref.ref[Channel]] = set()
KEPT: dict[int, tuple[Call[object], Channel]] = {}


@atexit.register
def close_all() -> None:
    deadline = time.monotonic() + CLOSE_TIMEOUT
    closing = []
    for reference in CHANNELS.copy():
        if channel := reference():
            closing.extend(channel.close_at_exit())
    for call in filter(None, closing):
        block(call, [], deadline - time.monotonic())
