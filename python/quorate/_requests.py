"""What the blocking client and the one for asyncio have in common: everything except waiting."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, TypeVar

from . import _arguments as check
from ._arguments import UNSET, Seconds, Unset
from ._blocks import fences
from ._errors import OutcomeUnknown
from ._link import Channel, Link
from ._native import resolve

if TYPE_CHECKING:
    from ._native import Call, Scope

S = TypeVar("S", bound="BaseClient")


class Scoped:
    def __init__(self, link: Link | Channel, scope: Scope) -> None:
        self._link = link
        self._scope = scope

    @property
    def _change_scope(self) -> Scope:
        """The scope of a change, which carries the fences of the enclosing `with` blocks."""
        if self._scope[4] is None or not (entered := fences()):
            return self._scope
        return *self._scope[:4], entered


class BaseClient(Scoped):
    _link: Link

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: Seconds | None = 10,
        certificates: str | os.PathLike[str] | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        user: str | None = None,
        password: str | bytes | None = None,
    ) -> None:
        """Creates a client. It connects with its first call.

        Args:
            endpoints: `host:port` of one or more nodes. Default: QUORATE_ENDPOINTS, or the cluster of `quorate up`.
            timeout: For how long a call tries, through changes of the leader. None means forever.
            certificates: The file `ca.crt` of a cluster with TLS. Default: QUORATE_CERTIFICATES.
            token: The token of a user. Default: QUORATE_TOKEN.
            token_file: A file with the token, which may be replaced at any time. Default: QUORATE_TOKEN_FILE.
            user: The name of a user with a password. Default: QUORATE_USER.
            password: Its password. Default: QUORATE_PASSWORD.
        """
        if (user is None) != (password is None) or [token, token_file, user].count(None) < 2:
            raise TypeError("give either token, or token_file, or both user and password")
        login = None if user is None or password is None else (user, check.value(password, "password"))
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = list(endpoints)
            if not all(isinstance(endpoint, str) for endpoint in endpoints):
                raise TypeError(f"endpoints must be strings such as 'host:7101', not {endpoints!r}")
            endpoints = ",".join(endpoints)
        scope = (check.optional_milliseconds(timeout, "timeout"), False, None, None, ())
        settings, token_file = resolve(endpoints, certificates, token, token_file, login)
        super().__init__(Link(settings, token_file, is_default=endpoints is None), scope)

    def with_options(self: S, *, timeout: Seconds | Unset | None = UNSET, stale: bool | Unset = UNSET) -> S:
        """Returns a client with other options, which shares the connections of this one and is closed with it.

        With `stale=True`, any node answers reads, also without a majority, and they may return old values.
        """
        timeout_ms, is_stale, fence, hold, locks = self._scope
        if timeout is not UNSET:
            timeout_ms = check.optional_milliseconds(timeout, "timeout")
        if stale is not UNSET:
            is_stale = bool(stale)
        other = copy.copy(self)
        other._scope = (timeout_ms, is_stale, fence, hold, locks)
        return other

    def unfenced(self: S) -> S:
        """Returns a client whose changes carry no fence, even within `with db.lock()` or below `quorate lock`."""
        other = copy.copy(self)
        other._scope = (*self._scope[:4], None)
        return other

    def _fenced_scope(self, fence: str) -> Scope:
        return self._scope[0], False, check.fence(fence), None, self._scope[4]

    def _start_settle(self, channel: Channel, receipt: str | None) -> Call[bool]:
        if receipt is None:
            raise OutcomeUnknown("the change has no receipt; read the keys before you repeat it")
        return channel.native.settle(self._scope, receipt)

    def __repr__(self) -> str:
        closed = " closed" if self._link.is_closed else ""
        return f"<quorate.{type(self).__name__} {','.join(self._link.target()[0][0])}{closed}>"
