"""What the blocking client and the one for asyncio have in common: everything except waiting."""

from __future__ import annotations

import copy
import os
import random
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, TypeVar

from . import _arguments as check
from ._arguments import UNSET, Key, Seconds, Unset, Value
from ._errors import Conflict, OutcomeUnknown
from ._link import Channel, Link
from ._native import resolve
from ._records import Record, key_text

if TYPE_CHECKING:
    from ._native import Call, Change, Scope

S = TypeVar("S", bound="BaseClient")

FIRST_PAUSE = 0.004
MAX_PAUSE = 0.25
# A function that takes longer than the timeout is repeated too.
MIN_ATTEMPTS = 3
# Forked workers, and programs that seed `random`, must not pause in step.
JITTER = random.SystemRandom()


class Scoped:
    def __init__(self, link: Link | Channel, scope: Scope) -> None:
        self._link = link
        self._scope = scope


class BaseClient(Scoped):
    _link: Link

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: Seconds | None = 10,
        certificates: str | os.PathLike[str] | None = None,
        token: str | None = None,
        user: str | None = None,
        password: str | bytes | None = None,
    ) -> None:
        """Creates a client. It connects with its first call.

        Args:
            endpoints: `host:port` of one or more nodes. Default: QUORATE_ENDPOINTS, or the cluster of `quorate up`.
            timeout: For how long a call tries, through changes of the leader. None means forever.
            certificates: The file `ca.crt` of a cluster with TLS. Default: QUORATE_CERTIFICATES.
            token: The token of a user. Default: QUORATE_TOKEN.
            user: The name of a user with a password. Default: QUORATE_USER.
            password: Its password. Default: QUORATE_PASSWORD.
        """
        if (user is None) != (password is None) or (token is not None and user is not None):
            raise TypeError("give either token, or both user and password")
        login = None if user is None or password is None else (user, check.value(password, "password"))
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = list(endpoints)
            if not all(isinstance(endpoint, str) for endpoint in endpoints):
                raise TypeError(f"endpoints must be strings such as 'host:7101', not {endpoints!r}")
            endpoints = ",".join(endpoints)
        scope = (check.optional_milliseconds(timeout, "timeout"), False, None, None)
        super().__init__(Link(resolve(endpoints, certificates, token, login)), scope)

    def with_options(self: S, *, timeout: Seconds | Unset | None = UNSET, stale: bool | Unset = UNSET) -> S:
        """Returns a client with other options, which shares the connections of this one and is closed with it.

        With `stale=True`, any node answers reads, also without a majority, and they may return old values.
        """
        timeout_ms, is_stale, fence, hold = self._scope
        if timeout is not UNSET:
            timeout_ms = check.optional_milliseconds(timeout, "timeout")
        if stale is not UNSET:
            is_stale = bool(stale)
        other = copy.copy(self)
        other._scope = (timeout_ms, is_stale, fence, hold)
        return other

    def _fenced_scope(self, fence: str) -> Scope:
        return self._scope[0], False, check.fence(fence), None

    def _start_settle(self, channel: Channel, receipt: str | None) -> Call[bool]:
        if receipt is None:
            raise OutcomeUnknown("the change has no receipt; read the keys before you repeat it")
        return channel.native.settle(self._scope, receipt)

    def __repr__(self) -> str:
        closed = " closed" if self._link.is_closed else ""
        return f"<quorate.{type(self).__name__} {','.join(self._link.settings[0])}{closed}>"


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
