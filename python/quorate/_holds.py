"""What blocking locks and those for asyncio have in common."""

from __future__ import annotations

import contextlib
import math
import os
import socket
import threading
import warnings
from collections.abc import Iterator
from types import FrameType
from typing import TYPE_CHECKING, Generic, NoReturn, TypeVar

from . import _arguments as check
from ._arguments import UNSET, Key, Seconds, Unset, Value
from ._blocks import Block
from ._errors import Closed, LockLost, LockTimeout
from ._link import Channel, Link
from ._records import key_text
from ._requests import Scoped

if TYPE_CHECKING:
    from asyncio import Task

    from ._native import Acquired, Call, Scope

H = TypeVar("H", bound="BaseHeld")

# After an exception such as Ctrl-C, `with` waits at most this long for the cluster. The release goes on without it.
HASTY_RELEASE = 2.0


class BaseHeld(Scoped):
    _link: Channel

    name: str
    """The name of the lock."""
    token: int
    """The fencing token, which increases from holder to holder. Other systems can use it to refuse an old holder."""
    fence: str
    """Lets other processes write under this lock, with `Client.fenced` or `quorate put --fence`."""

    def __init__(self, channel: Channel, scope: Scope, name: str, call: Call[object], fence: Acquired) -> None:
        # A stale read could miss a write of the previous holder.
        super().__init__(channel, (scope[0], False, fence[:2], call.id, scope[4]))
        self.name = name
        self.token = fence[1]
        self.fence = f"{key_text(fence[0])}:{self.token}"
        self._call = call
        self._is_released = False
        self._is_abandoned = False
        self._block = Block(self, fence[2].decode())

    def _enter(self: H, task: Task[object] | None = None) -> H:
        """Makes the changes of this thread or task carry the fence, through whichever client."""
        self._block.enter(task)
        return self

    def _exit(self) -> None:
        self._block.exit()

    def _keep(self: H) -> H:
        """Not for `with lock`: if a signal interrupts its exit, the garbage collector still releases the lock."""
        self._link.keep(self._call)
        return self

    def _start_release(self) -> Call[bool] | None:
        if self._is_released:
            return None
        self._block.note_release(was_lost=not self._call.is_held())
        self._is_released = True
        self._link.holders.pop(self.name, None)
        return self._link.release(self._call.id)

    def _abandon(self) -> None:
        """Releases a lock that the program has never received. Its cleanup may still try to release it."""
        self._is_abandoned = True
        self._start_release()

    def _raise_lost(self) -> NoReturn:
        self._block.note_release(was_lost=True)
        raise LockLost(
            f"the lock {self.name!r} was lost before its release, so another holder may have run at the same time;"
            " check the work that was not fenced"
        )

    def __reduce__(self) -> NoReturn:
        raise TypeError("a held lock stays in its process; pass its `.fence`, and use Client.fenced() there")

    def __repr__(self) -> str:
        state = "released" if self._is_released else "held" if self._call.is_held() else "lost"
        return f"<quorate.{type(self).__name__} {self.name!r} token={self.token} {state}>"


class BaseLoss:
    def __init__(self, channel: Channel, call: Call[object]) -> None:
        self._channel = channel
        self._call = call

    def is_set(self) -> bool:
        """Whether the lock or the key is lost or released, as far as this process knows."""
        return not self._call.is_held()

    def __bool__(self) -> bool:
        return self.is_set()

    def __repr__(self) -> str:
        return f"<lost: {self.is_set()}>"


class Waits:
    """The acquisitions through one lock or election object. Takes no lock, because a signal handler may cancel them."""

    def __init__(self) -> None:
        self.is_cancelled = False
        # Whichever side removes a call decides its outcome, so a lock that was returned is never cancelled.
        self.calls: dict[int, Call[object]] = {}

    def cancel(self) -> None:
        self.is_cancelled = True
        for number in self.calls.copy():
            if call := self.calls.pop(number, None):
                call.cancel()

    def check(self, name: str) -> None:
        if self.is_cancelled:
            raise Closed(f"the wait for {name!r} was cancelled; to wait again, create a new lock or election") from None

    @contextlib.contextmanager
    def including(self, call: Call[object], name: str) -> Iterator[None]:
        self.calls[call.id] = call
        try:
            if self.is_cancelled:
                self.cancel()
            yield
        except Closed:
            self.check(name)
            raise
        finally:
            was_cancelled = self.calls.pop(call.id, None) is None
        if was_cancelled:
            self.check(name)

    def __reduce__(self) -> tuple[type[Waits], tuple[()]]:
        return Waits, ()


class BaseLock(Generic[H]):
    """Threads and tasks can share a lock object. Each is a *caller*, and releases only what it has acquired."""

    _held_type: type[H]

    def __init__(
        self,
        link: Link,
        scope: Scope,
        name: Key,
        ttl: Seconds,
        timeout: Seconds | None,
        owner: Value | None,
        limit: int = 1,
        waits: Waits | None = None,
    ) -> None:
        self._waits = waits or Waits()
        self._link = link
        self._scope = scope
        self._name = check.lock_name(name)
        self._ttl_ms = check.milliseconds(ttl, "ttl")
        self._timeout = check.patience(timeout)
        self._owner = None if owner is None else check.value(owner, "owner")
        self._limit = check.holders(limit)
        self._acquired: dict[H, object] = {}
        # The frame of each `with` statement, oldest first.
        self._entered: dict[H, FrameType] = {}
        self.name = key_text(self._name)

    def cancel(self) -> None:
        """Makes all waiting and later acquisitions through this object raise `Closed`. A held lock stays held.

        Any thread or signal handler can call it.
        """
        self._waits.cancel()

    def _patience(self, timeout: Seconds | Unset | None) -> float | None:
        return self._timeout if timeout is UNSET else check.patience(timeout)

    def _start(self, channel: Channel, waiter: object, patience: float | None) -> Call[Acquired | None]:
        self._waits.check(self.name)
        if patience is None and self._limit == 1 and channel.holders.get(self.name, UNSET) == waiter:
            text = f"this thread or task waits for the lock {self.name!r}, which it holds; locks are not reentrant"
            warnings.warn(text, RuntimeWarning, stacklevel=4)
        owner = f"{socket.gethostname()}:{os.getpid()}".encode() if self._owner is None else self._owner
        patience_ms = None if patience is None else math.ceil(patience * 1000)
        return channel.native.acquire(self._scope, self._name, owner, self._ttl_ms, patience_ms, self._limit)

    def _hold(self, channel: Channel, caller: object, call: Call[object], fence: Acquired) -> H:
        for old in self._acquired.copy():
            if old._is_released:
                self._acquired.pop(old, None)
        held = self._held_type(channel, self._scope, self.name, call, fence)
        self._acquired[held] = caller
        channel.holders[self.name] = caller
        channel.holds[call.id] = threading.get_ident()
        return held

    def _require(self, held: H | None, patience: float | None) -> H:
        if held is None:
            raise LockTimeout(
                f"the lock {self.name!r} was not acquired within {patience:g} s; holder() shows which client has it"
            )
        return held

    def _acquired_by(self, caller: object) -> H:
        for held, holder in reversed(self._acquired.copy().items()):
            if holder == caller and (held._is_abandoned or not held._is_released):
                return held
        raise RuntimeError(
            f"this thread or task has not acquired {self.name!r} through this object; to release it elsewhere, call"
            " release() on what acquire() has returned"
        )

    def _leave(self, caller: object, frame: FrameType) -> H:
        # Frameworks may leave a context in another thread or task than the one that has entered it, so only the frame
        # identifies it. Without that, the oldest hold goes first: all but the newest are lost, and that one must last.
        while True:
            entered = self._entered.copy()
            own = [held for held, statement in entered.items() if statement is frame]
            if not own and self._limit > 1:
                # Here, an older hold may well be the valid one of another thread or task.
                own = [held for held in entered if self._acquired.get(held) == caller]
            held = own[-1] if own else next(iter(entered))
            if self._entered.pop(held, None) is not None:
                break
        held._exit()
        if held._is_released:
            # The block may have released the lock for a while.
            for other, holder in self._acquired.copy().items():
                if holder == caller and other not in entered and not other._is_released:
                    return other
        return held

    def __getstate__(self) -> dict[str, object]:
        return {**vars(self), "_acquired": {}, "_entered": {}}

    def __repr__(self) -> str:
        limit = f" limit={self._limit}" if self._limit > 1 else ""
        return f"<quorate.{type(self).__name__} {self.name!r} ttl={self._ttl_ms / 1000:g}{limit}>"


class BaseElection:
    def __init__(self, link: Link, scope: Scope, name: Key, ttl: Seconds) -> None:
        check.milliseconds(ttl, "ttl")
        self._link = link
        self._scope = scope
        self._name = check.lock_name(name)
        self._ttl = ttl
        self._waits = Waits()
        self.name = key_text(self._name)

    def cancel(self) -> None:
        """Makes all waiting and later campaigns through this object raise `Closed`. A leader stays the leader.

        Any thread or signal handler can call it.
        """
        self._waits.cancel()

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} {self.name!r}>"


class BaseEphemeral(Scoped):
    def __init__(self, channel: Channel, scope: Scope, key: bytes, ttl: Seconds, call: Call[None]) -> None:
        super().__init__(channel, scope)
        self._channel = channel
        self._call = call
        self._ttl = check.seconds(ttl, "ttl")
        self.key = key_text(key)
        channel.holds[call.id] = None
        channel.keep(call)

    def _start_set(self, value: Value) -> Call[None]:
        return self._channel.native.set(self._change_scope, self._call.id, check.value(value))

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} {self.key!r}>"
