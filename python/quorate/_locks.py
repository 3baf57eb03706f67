"""Blocking locks, elections and ephemeral keys."""

from __future__ import annotations

import functools
import sys
import threading

from . import _arguments as check
from ._arguments import UNSET, Seconds, Unset, Value
from ._holds import HASTY_RELEASE, BaseElection, BaseEphemeral, BaseHeld, BaseLock, BaseLoss
from ._keys import Keys
from ._records import Holder, holder_or_none
from ._waiting import block
from ._watches import Watch


class Loss(BaseLoss):
    """Like a `threading.Event` that is set when a lock or an exclusive ephemeral key is lost or released."""

    def wait(self, timeout: Seconds | None = None) -> bool:
        """Waits until the lock or the key is lost, and returns whether it is."""
        patience = check.patience(timeout)
        return block(self._channel.native.lost(self._call.id), self._channel.idle_wakers, patience) or self.is_set()


class Held(BaseHeld, Keys):
    """A held lock, or the role of the leader. Its changes are fenced: once the lock is lost, they raise `LockLost`."""

    @property
    def lost(self) -> Loss:
        """Tells whether the lock is lost, with `is_set()` and `wait(timeout)`."""
        return Loss(self._link, self._call)

    def release(self) -> None:
        """Releases the lock. Raises `LockLost` if it was lost before. Further calls do nothing."""
        call = self._start_release()
        if call is not None and not self._link.run(call):
            self._raise_lost()

    def __enter__(self) -> Held:
        return self._enter()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._exit()
        if kind is None:
            self.release()
        elif call := self._start_release():
            block(call, self._link.idle_wakers, HASTY_RELEASE)


class Lock(BaseLock[Held]):
    """A named lock, for `with`. It is fair, and not reentrant. Threads can share this object."""

    _held_type = Held

    def _claim(self, patience: float | None) -> Held | None:
        channel = self._link.channel()
        call = self._start(channel, threading.get_ident(), patience)
        with self._waits.including(call, self.name):
            fence = channel.run(call)
        return None if fence is None else self._hold(channel, threading.get_ident(), call, fence)

    def acquire(self, *, timeout: Seconds | Unset | None = UNSET) -> Held:
        """Waits for the lock, or raises `LockTimeout`. It is held until it is released, or the client is closed."""
        patience = self._patience(timeout)
        return self._require(self._claim(patience), patience)._keep()

    def try_acquire(self) -> Held | None:
        """Acquires the lock if it is free, and otherwise returns None."""
        held = self._claim(0)
        return held and held._keep()

    def release(self) -> None:
        """Releases what this thread has acquired. Raises `LockLost` if it was lost before."""
        self._acquired_by(threading.get_ident()).release()

    def holder(self) -> Holder | None:
        """Returns the present holder, in any process, or None if the lock is free. Of several, it is the oldest."""
        channel = self._link.channel()
        return holder_or_none(channel.run(channel.native.holder(self._scope, self._name, self._limit)))

    def __enter__(self) -> Held:
        held = self._require(self._claim(self._timeout), self._timeout)
        self._entered[held] = sys._getframe(1)
        return held._enter()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._leave(threading.get_ident(), sys._getframe(1)).__exit__(kind)


class Election(BaseElection):
    """A named election with at most one leader, who is the holder of the lock with that name."""

    def campaign(self, value: Value | None = None, *, timeout: Seconds | None = None) -> Held:
        """Waits until this candidate leads. It resigns at the end of `with`, or with `release()`.

        Args:
            value: What others see of the leader, such as its address. Default: the host and the process ID.
            timeout: Raises `LockTimeout` after this time, but not earlier in an outage. By default, it waits forever.
        """
        return Lock(self._link, self._scope, self._name, self._ttl, timeout, value, waits=self._waits).acquire()

    def leader(self) -> Holder | None:
        """Returns the present leader, or None."""
        return Lock(self._link, self._scope, self._name, self._ttl, None, None).holder()

    def observe(self) -> Watch[Holder | None]:
        """Yields the present leader, and then each next one. None means that there is no candidate."""
        channel = self._link.channel()
        start = functools.partial(channel.native.observe, self._scope, self._name)
        return Watch(channel, start, holder_or_none, f"the leader of {self.name!r}")._open()


class Ephemeral(BaseEphemeral):
    """A key that exists until the end of `with`, until `close()`, or until this process ends."""

    @property
    def lost(self) -> Loss:
        """Tells whether another process may have got an exclusive key. It stays set, even if the key is put back."""
        return Loss(self._channel, self._call)

    def set(self, value: Value) -> None:
        """Changes the value, and puts the key back if it is missing. An exclusive key may raise `Conflict`."""
        self._channel.run(self._start_set(value))

    def close(self) -> None:
        """Deletes the key, unless a put has replaced it. If the cluster is unavailable, the key expires."""
        self.__exit__(None)

    def __enter__(self) -> Ephemeral:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block(self._channel.release(self._call.id), self._channel.idle_wakers, HASTY_RELEASE if kind else self._ttl)
