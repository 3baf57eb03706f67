"""Checks arguments before anything is sent, and converts them for the native module."""

from __future__ import annotations

import enum
import math
import numbers
import operator
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from ._records import Record, key_text

if TYPE_CHECKING:
    from ._native import Bounds, Change, Fence

Key: TypeAlias = str | bytes
Value: TypeAlias = str | bytes | bytearray | memoryview
Pairs: TypeAlias = Mapping[str, Value] | Mapping[bytes, Value] | Iterable[tuple[Key, Value]]
Seconds: TypeAlias = float | timedelta

MAX_SECONDS = 100 * 365 * 24 * 3600
MAX_HOLDERS = 1000


class Unset(enum.Enum):
    """The default of an argument for which None has a meaning."""

    UNSET = enum.auto()

    def __repr__(self) -> str:
        return "..."


UNSET: Final = Unset.UNSET


def bound(text: Key, what: str) -> bytes:
    if isinstance(text, str):
        return text.encode("utf-8", "surrogateescape")
    if isinstance(text, bytes):
        return text
    raise TypeError(f"{what} must be str or bytes, not {type(text).__name__}")


def key(text: Key, what: str = "the key") -> bytes:
    encoded = bound(text, what)
    if not encoded:
        raise ValueError(f"{what} must not be empty")
    return encoded


def keys(texts: Iterable[Key]) -> list[bytes]:
    if isinstance(texts, (str, bytes)):
        raise TypeError(f"give a list of keys, such as [{texts!r}]")
    return [key(text) for text in texts]


def value(data: Value, what: str = "the value") -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"{what} must be str or bytes, not {type(data).__name__}; convert it with str() or json.dumps()")


def seconds(duration: object, what: str) -> float:
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, numbers.Real):
        raise TypeError(f"{what} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    if not float(duration) >= 0:
        raise ValueError(f"{what} must be a positive number of seconds, not {duration}")
    return min(float(duration), MAX_SECONDS)


def patience(timeout: Seconds | None) -> float | None:
    return None if timeout is None else seconds(timeout, "timeout")


def milliseconds(duration: Seconds, what: str) -> int:
    result = math.ceil(seconds(duration, what) * 1000)
    if result == 0:
        raise ValueError(f"{what} must be more than 0")
    return result


def optional_milliseconds(duration: Seconds | None, what: str) -> int | None:
    return None if duration is None else milliseconds(duration, what)


def increment(by: int) -> int:
    if not -(2**63) <= operator.index(by) < 2**63:
        raise ValueError(f"the increment {by} does not fit in 64 bits")
    return by


def page_size(limit: int | None) -> int:
    """Returns 0 if only the bytes of a page are limited."""
    if limit is None:
        return 0
    if operator.index(limit) < 0:
        raise ValueError(f"limit must not be negative, but is {limit}")
    return min(limit, 2**32 - 1)


def bounds(prefix: Key, start: Key | None = None, end: Key | None = None) -> Bounds:
    """Returns the bounds of the keys that have the prefix, and are between `start` and `end`."""
    first = bound(prefix, "prefix")
    stem = first.rstrip(b"\xff")
    after = stem and stem[:-1] + bytes([stem[-1] + 1])
    if start is not None:
        first = max(first, bound(start, "start"))
    if end is not None:
        after = min(filter(None, [after, key(end, "end")]))
    return first, after and max(first, after)


def watched(name: Key | None, prefix: Key | None) -> Bounds:
    if name is not None and prefix is None:
        return key(name), key(name) + b"\0"
    if name is None and prefix is not None:
        return bounds(prefix)
    raise TypeError("give either a key or prefix=; prefix='' watches all keys")


def put(name: Key, data: Value, ttl: Seconds | None, keep_ttl: bool) -> Change:
    if keep_ttl and ttl is not None:
        raise TypeError("give either ttl or keep_ttl")
    return key(name), value(data), optional_milliseconds(ttl, "ttl"), bool(keep_ttl)


def atomic(choice: bool | None) -> bool | None:
    return None if choice is None else bool(choice)


def puts(pairs: Pairs, ttl: Seconds | None) -> list[Change]:
    items: Iterable[Any] = pairs.items() if isinstance(pairs, Mapping) else pairs
    changes = []
    for pair in items:
        if not isinstance(pair, (tuple, list)) or len(pair) != 2:
            raise TypeError("give a dict from keys to values, or pairs of a key and a value")
        changes.append(put(pair[0], pair[1], ttl, False))
    return changes


def deletion(name: Key) -> Change:
    return key(name), None, None, False


def condition(
    name: bytes, if_unchanged: Record | Unset | None, if_value: Value | Unset, if_absent: bool = False
) -> int | bytes | None:
    """Returns the revision that the key must have, which is 0 if it must be absent; or its value."""
    if (if_unchanged is not UNSET) + (if_value is not UNSET) + bool(if_absent) > 1:
        raise TypeError("give only one condition; transact() can check more")
    if if_value is None:
        raise TypeError("if_value cannot be None; for a key that must not exist, use if_absent=True")
    if if_value is not UNSET:
        return value(if_value, "if_value")
    if if_absent or if_unchanged is None:
        return 0
    if if_unchanged is UNSET:
        return None
    if not isinstance(if_unchanged, Record):
        raise TypeError(f"if_unchanged must be what get() has returned, not {type(if_unchanged).__name__}")
    if key(if_unchanged.key) != name:
        raise ValueError(f"if_unchanged is a record of {if_unchanged.key!r}, not of {key_text(name)!r}; use transact()")
    return if_unchanged.modified


def lock_name(name: Key) -> bytes:
    encoded = key(name, "the name")
    if encoded.endswith(b"/") or b"//" in encoded:
        raise ValueError(f"the name {name!r} must not end with '/' or contain '//'; urllib.parse.quote_plus() can help")
    return encoded


def holders(limit: int) -> int:
    if not 1 <= operator.index(limit) <= MAX_HOLDERS:
        raise ValueError(f"limit must be between 1 and {MAX_HOLDERS}, but is {limit}")
    return operator.index(limit)


def fence(text: str) -> Fence:
    place, _, token = bound(text, "the fence").rpartition(b":")
    if not (place and token.isdigit() and 0 < int(token) < 2**64):
        raise ValueError(f"{text!r} is not a valid fence; use `.fence` of a held lock, or QUORATE_FENCE")
    return place, int(token)
