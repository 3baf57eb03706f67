"""The exceptions. They differ in what the caller should do next."""

import contextlib
from collections.abc import Iterator
from typing import Any

from ._records import Record


class Error(Exception):
    """The base of all exceptions of Quorate. After each except `OutcomeUnknown`, the call has changed nothing."""


class Unavailable(Error, ConnectionError):
    """The cluster has not answered in time. Nothing was changed, so the call can be repeated."""


class OutcomeUnknown(Error):
    """The change may have taken effect, or may still do so. `Client.settle(error.receipt)` finds out.

    It is neither a `TimeoutError` nor a `ConnectionError`, so that decorators for retries do not repeat the change.
    """

    receipt: str | None = None
    """Names the change for any process of the same user. None if the cluster keeps no reply for the change."""


class Conflict(Error):
    """A condition does not hold, or each attempt of a transaction has met another change."""

    current: Record | None = None
    """The key of the condition as it is now, or None if it does not exist."""


class LockTimeout(Error, TimeoutError):
    """The lock was not acquired in time."""


class LockUnavailable(LockTimeout, Unavailable):
    """The lock was not acquired in time, because the cluster has not answered. It may well be free."""


class LockLost(Error):
    """Another process may hold the lock. Stop the work that it protects."""


class HistoryLost(Error):
    """The cluster no longer has the changes that a watch needs, or the state that a listing has begun to show."""


class PermissionDenied(Error):
    """The cluster rejects the credentials, or the user lacks a permission."""


class LimitExceeded(Error):
    """The request exceeds a limit of the cluster, which the message names."""


class InvalidRequest(Error, ValueError):
    """The cluster cannot execute the request, such as `incr` on a value that is not a number."""


class Closed(Error, RuntimeError):
    """The client or watch was closed, a wait was cancelled, or the object was inherited through a fork."""


KINDS: dict[str, type[Error]] = {kind.__name__: kind for kind in (*Error.__subclasses__(), LockUnavailable)}
REMEDIES: dict[type[Error], str] = {
    Unavailable: "; nothing was changed, so check the endpoints and `quorate status`, and try again",
    LockUnavailable: "; check the endpoints and `quorate status`, or raise the timeout",
    Conflict: "; nothing was changed, and `.current` of this exception has the key as it is now",
    HistoryLost: "; watch with initial=True, which lists the keys again; progress= keeps a saved cursor current",
}


def error_of(name: str, message: str, detail: Any) -> Error:
    kind = KINDS[name]
    remedy = REMEDIES.get(kind, "")
    if kind is OutcomeUnknown:
        remedy = f"; to find out, call settle({detail!r})" if detail else "; read the keys before you repeat it"
    error = kind(message + remedy)
    if isinstance(error, OutcomeUnknown):
        error.receipt = detail
    if isinstance(error, Conflict):
        error.current = detail
    return error


@contextlib.contextmanager
def listing() -> Iterator[None]:
    """Gives the loss of a listing's state its own remedy, instead of that of a watch."""
    try:
        yield
    except HistoryLost:
        raise HistoryLost(
            "the listing is incomplete, because the history was compacted before its last page; list the keys again,"
            " read them at once with list(), or pass atomic=False"
        ) from None
