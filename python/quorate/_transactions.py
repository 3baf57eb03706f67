"""What blocking transactions and those for asyncio have in common: their changes, and when they are repeated."""

from __future__ import annotations

import inspect
import itertools
import random
import signal
import time
import traceback
from types import FrameType
from typing import TYPE_CHECKING

from . import _arguments as check
from ._arguments import Key, Seconds, Value
from ._errors import Conflict, OutcomeUnknown, Unavailable
from ._link import Channel
from ._records import Record, key_text
from ._waiting import block

if TYPE_CHECKING:
    from ._native import Call, Change, Scope

FIRST_PAUSE = 0.004
MAX_PAUSE = 0.25
# A function that takes longer than the timeout is repeated too.
MIN_ATTEMPTS = 3
# Forked workers, and programs that seed `random`, must not pause in step.
JITTER = random.SystemRandom()


class BaseTransaction:
    def __init__(self, channel: Channel, scope: Scope) -> None:
        self._channel = channel
        self._scope = scope
        self._reads: dict[bytes, Record | None] = {}
        self._changes: dict[bytes, Change] = {}
        self._has_ended = False

    def put(self, key: Key, value: Value, *, ttl: Seconds | None = None, keep_ttl: bool = False) -> None:
        """Puts a value when the transaction commits. The arguments are those of `Client.put`."""
        self._check_open()
        change = check.put(key, value, ttl, keep_ttl)
        name = change[0]
        if keep_ttl and name in self._changes:
            # The lifetime to keep is the one that this transaction has given the key.
            change = change[:2] + self._changes[name][2:]
        self._changes[name] = change

    def delete(self, key: Key) -> None:
        """Deletes a key when the transaction commits."""
        self._check_open()
        self._changes[check.key(key)] = check.deletion(key)

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction has ended; use it only within the function that transact() calls")

    def _must_read(self, name: bytes) -> bool:
        self._check_open()
        return name not in self._reads and name not in self._changes

    def _seen(self, name: bytes) -> Record | None:
        if name not in self._changes:
            return self._reads[name]
        value = self._changes[name][1]
        return None if value is None else Record(key_text(name), value, 0, 0, 0)

    def _commit(self, *, with_changes: bool) -> Call[bool]:
        reads = [(name, record.modified if record else 0) for name, record in self._reads.items()]
        return self._channel.native.commit(self._scope, reads, [*self._changes.values()] if with_changes else [])

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} reads={len(self._reads)} changes={len(self._changes)}>"


class Attempts:
    """The pauses between the attempts of a transaction."""

    def __init__(self, scope: Scope) -> None:
        self.deadline = None if scope[0] is None else time.monotonic() + scope[0] / 1000
        self.longest_pause = FIRST_PAUSE
        self.count = 0
        self.turn: Call[None] | None = None

    def next_pause(self) -> float:
        self.count += 1
        pause = JITTER.uniform(0, self.longest_pause)
        self.longest_pause = min(2 * self.longest_pause, MAX_PAUSE)
        if self.count >= MIN_ATTEMPTS and self.deadline is not None and time.monotonic() + pause >= self.deadline:
            raise Conflict(
                f"other clients have changed the keys of the transaction in each of {self.count} attempts; nothing was"
                " changed, so read fewer keys, take a lock, or raise the timeout"
            )
        return pause

    def start_turn(self, txn: BaseTransaction) -> Call[None] | None:
        """After the first conflict, waits for the other retries of this client, instead of pausing."""
        contended = [*txn._reads.keys() & txn._changes.keys()]
        if self.turn is not None or not contended:
            return None
        left_ms = None if self.deadline is None else max(0, int((self.deadline - time.monotonic()) * 1000))
        self.turn = txn._channel.native.wait_for_retry(contended, left_ms)
        return self.turn

    def close(self) -> None:
        if self.turn is not None:
            self.turn.cancel()


def may_come_from_values(error: Exception) -> bool:
    """Whether values from before and after another transaction may be the cause. A time limit must not be dropped."""
    if isinstance(error, (Unavailable, OutcomeUnknown)):
        return False
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    # gevent throws exceptions into a wait.
    if any(frame.f_code is block.__code__ or frame.f_code in handlers for frame in frames):
        return False
    return not any(is_called_with(callee, caller) for caller, callee in itertools.pairwise(frames))


def is_called_with(callee: FrameType, argument: FrameType) -> bool:
    """A signal handler gets the frame that it interrupts. That reveals it even if it is no longer installed."""
    names, rest, _, values = inspect.getargvalues(callee)
    further = values.get(rest or "")
    arguments = [*map(values.get, names), *(further if isinstance(further, tuple) else ())]
    return any(value is argument for value in arguments)
