"""The Rust client: python/src. Durations are in milliseconds, except the time to live of a record."""

from os import PathLike
from pathlib import Path
from typing import Any, Generic, TypeAlias, TypeVar, final

from ._records import Record

_T_co = TypeVar("_T_co", covariant=True)

# Endpoints, certificates and token.
Settings: TypeAlias = tuple[list[str], Path | None, str]
# The key of a holder in the queue of its lock, and its token.
Fence: TypeAlias = tuple[bytes, int]
# The timeout, whether reads may be stale, the fence, and the ID of the call that has acquired its lock.
Scope: TypeAlias = tuple[int | None, bool, Fence | None, int | None, tuple[str, ...] | None]
# The two parts of a fence, and the text with which a scope names its lock.
Acquired: TypeAlias = tuple[bytes, int, bytes]
# The first key, and the key after the last, which is empty if there is no end.
Bounds: TypeAlias = tuple[bytes, bytes]
# The key, the value or None to delete, the time to live, and whether to keep the lifetime instead. There, None
# keeps only the lease of an own ephemeral key.
Change: TypeAlias = tuple[bytes, bytes | None, int | None, bool]

VERSION: str

class Failed(Exception):
    """Its arguments are the name of a public exception, the message, and a detail."""

def generation() -> int:
    """Returns a number that changes with each fork."""

def resolve(
    endpoints: str | None,
    certificates: str | PathLike[str] | None,
    token: str | None,
    token_file: str | PathLike[str] | None,
    login: tuple[str, bytes] | None,
) -> tuple[Settings, Path | None]:
    """Returns the settings and the token file."""

def set_record_type(record: type[Record], /) -> None: ...

@final
class OwnKeys: ...

@final
class Notices:
    descriptor: int
    def take(self) -> list[tuple[int, str]] | None:
        """Returns the level and the text of each unread notice, or None if the connection has ended."""

@final
class View:
    """Reads a cache. Each method but `age` raises `Failed` unless the copy is loaded, open, and young enough."""

    def get(self, key: object) -> Record | None: ...
    def frozen(self) -> View | None:
        """Returns the copy as it is, if it is loaded. This also works in a child."""
    def count(self) -> int: ...
    def copy(self) -> dict[str, Record]: ...
    def age(self) -> float: ...

@final
class Waker:
    descriptor: int
    def drain(self) -> list[int]:
        """Returns the IDs of the calls that have made the descriptor readable."""

@final
class Call(Generic[_T_co]):
    id: int
    def poll(self, waker: Waker) -> bool:
        """Returns whether the call has ended. If not, this waker is told when it does."""
    def result(self) -> _T_co: ...
    def is_held(self) -> bool:
        """Whether the call still has its lock or its ephemeral key."""
    def cancel(self) -> None:
        """Ends the call, and the lock, ephemeral key or stream that it has created."""

@final
class Connection:
    @staticmethod
    def start(settings: Settings, token_file: Path | None, own_keys: OwnKeys) -> tuple[Connection, Notices]: ...
    def close(self) -> Call[None] | None: ...
    def get(self, scope: Scope, key: bytes) -> Call[Record | None]: ...
    def get_many(self, scope: Scope, keys: list[bytes], atomic: bool | None) -> Call[tuple[Record | None, ...]]: ...
    def ping(self, scope: Scope) -> Call[None]: ...
    def count(self, scope: Scope, bounds: Bounds) -> Call[int]: ...
    def history(
        self, scope: Scope, key: bytes, limit: int
    ) -> Call[tuple[tuple[Record, Record | None, int | None, str | None, bool], ...]]: ...
    def write(self, scope: Scope, change: Change, condition: int | bytes | None) -> Call[int]: ...
    def append(self, scope: Scope, key: bytes, value: bytes) -> Call[int]: ...
    def incr(self, scope: Scope, key: bytes, by: int, ttl_ms: int | None) -> Call[int]: ...
    def expire(self, scope: Scope, key: bytes, ttl_ms: int | None) -> Call[bool]: ...
    def delete_prefix(self, scope: Scope, prefix: bytes) -> Call[int]: ...
    def commit(self, scope: Scope, reads: list[tuple[bytes, int]], changes: list[Change]) -> Call[bool]: ...
    def wait_for_retry(self, keys: list[bytes], patience_ms: int | None) -> Call[None]:
        """Waits for the turn of a transaction that has had a conflict. Cancelling the call ends the turn."""
    def settle(self, scope: Scope, receipt: str) -> Call[bool]: ...
    def pages(
        self, scope: Scope, bounds: Bounds, max_keys: int, keys_only: bool, atomic: bool | None
    ) -> Call[None]: ...
    def watch(
        self, scope: Scope, bounds: Bounds, after: str | None, lists: bool, previous: bool, progress_ms: int | None
    ) -> Call[None]: ...
    def cache(self, prefix: bytes, max_age_ms: int | None) -> View: ...
    def sync(self, scope: Scope, view: View) -> Call[None]: ...
    def changes(self, scope: Scope, view: View) -> Call[None]: ...
    def observe(self, scope: Scope, name: bytes) -> Call[None]: ...
    def next(self, opened: int) -> Call[Any]:
        """Reads the next item of the stream that the call with this ID has opened."""
    def ephemeral(self, scope: Scope, key: bytes, value: bytes, ttl_ms: int, is_exclusive: bool) -> Call[None]: ...
    def set(self, scope: Scope, hold: int, value: bytes) -> Call[None]: ...
    def holder(self, scope: Scope, name: bytes, limit: int) -> Call[tuple[bytes, int] | None]: ...
    def acquire(
        self, scope: Scope, name: bytes, owner: bytes, ttl_ms: int, patience_ms: int | None, limit: int
    ) -> Call[Acquired | None]: ...
    def once(self, scope: Scope, name: bytes, period_ms: int, ttl_ms: int | None) -> Call[int | None]:
        """Reads the clock for `is_due` and `record`, which take the ID of this call and the scope of a held lock.

        With the lock's time to live, the result is how many milliseconds to wait for the lock.
        """
    def is_due(self, scope: Scope, once: int) -> Call[bool]: ...
    def record(self, scope: Scope, once: int) -> Call[None]: ...
    def lost(self, hold: int) -> Call[None]: ...
    def release(self, hold: int) -> Call[bool]:
        """Ends a lock or an ephemeral key. The result says whether it had lasted until now."""
