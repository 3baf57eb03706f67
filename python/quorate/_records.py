"""The values that calls return."""

from __future__ import annotations

from collections.abc import MutableMapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone

from ._native import set_record_type

SHOWN_BYTES = 60
SHOWN_EVENTS = 5
EPOCH = datetime.fromtimestamp(0, timezone.utc)


@dataclass(frozen=True, slots=True)
class Record:
    """A key with its value."""

    key: str
    """Bytes that are not UTF-8 are escaped as in file names, so every key can be passed back."""
    value: bytes
    version: int
    """1 after the first put, and one more after each change."""
    created: int
    """The revision of the key's shard that created the key."""
    modified: int
    """The revision of the last change."""
    ttl: float | None = field(default=None, compare=False)
    """The seconds that were left at the time of the read, if the key was put with a `ttl`."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    def __repr__(self) -> str:
        rest = f"... ({len(self.value)} bytes)" if len(self.value) > SHOWN_BYTES else ""
        ttl = "" if self.ttl is None else f", ttl={self.ttl}"
        value = f"{self.value[:SHOWN_BYTES]!r}{rest}"
        return f"Record(key={self.key!r}, value={value}, version={self.version}, modified={self.modified}{ttl})"


set_record_type(Record)


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a key."""

    key: str
    record: Record | None
    """The key after the change, or None if it was deleted or has expired."""
    revision: int
    previous: Record | None = None
    """The key before the change, if it existed and the watch has `previous=True`."""

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted or has expired."""
        return self.record is None


@dataclass(frozen=True, slots=True)
class Change:
    """A change in the history of a key."""

    key: str
    record: Record | None
    """The key after the change, or None if it was deleted or has expired."""
    previous: Record | None
    """The key before the change, if it existed."""
    revision: int
    time: datetime | None
    """The time on the clock of the leader, in UTC. None if the change is older than the cluster's upgrade to 0.7."""
    by: str | None
    """The user, or the host of a client without one. None for an expiry, and if it is not known."""
    expired: bool
    """Whether the time to live of the key or of its lease has ended."""

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted or has expired."""
        return self.record is None


@dataclass(frozen=True, slots=True)
class Update:
    """The next changes of a watch."""

    events: list[Event]
    cursor: str
    """The position after these events. `watch(after=cursor)` continues there, also in another process."""
    reset: bool
    """Whether the events are all keys that exist, so that every other key must be forgotten."""

    def apply(self, cache: MutableMapping[str, Record]) -> None:
        """Brings a dict from keys to records up to date."""
        if self.reset:
            # `clear` would let other threads miss a key that has existed all the time.
            for key in cache.keys() - {event.key for event in self.events}:
                del cache[key]
        for event in self.events:
            if event.record is None:
                cache.pop(event.key, None)
            else:
                cache[event.key] = event.record

    def __repr__(self) -> str:
        rest = f"... ({len(self.events)} events)" if len(self.events) > SHOWN_EVENTS else ""
        return f"Update(events={self.events[:SHOWN_EVENTS]}{rest}, cursor={self.cursor!r}, reset={self.reset})"


@dataclass(frozen=True, slots=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    value: bytes
    """The `owner` of the lock, or the value of the campaign."""
    token: int
    """The fencing token, which increases from holder to holder."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


def key_text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")


def holder_or_none(fields: tuple[bytes, int] | None) -> Holder | None:
    return None if fields is None else Holder(*fields)


def change_of(item: tuple[Record, Record | None, int | None, str | None, bool]) -> Change:
    after, before, unix_ms, by, expired = item
    time = None if unix_ms is None else EPOCH + timedelta(milliseconds=unix_ms)
    return Change(after.key, after if after.version else None, before, after.modified, time, by, expired)


def update_of(item: tuple[list[tuple[Record, Record | None]], str, bool]) -> Update:
    changes, cursor, reset = item
    events = [Event(after.key, after if after.version else None, after.modified, before) for after, before in changes]
    return Update(events, cursor, reset)
