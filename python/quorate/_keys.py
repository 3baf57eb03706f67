"""Blocking reads, writes and transactions."""

from __future__ import annotations

import builtins
import contextlib
import inspect
import itertools
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Concatenate, ParamSpec, TypeVar

from . import _arguments as check
from ._arguments import UNSET, Key, Pairs, Seconds, Unset, Value
from ._errors import listing
from ._records import Change, Record, change_of
from ._requests import Scoped
from ._transactions import Attempts, BaseTransaction, may_come_from_values

if TYPE_CHECKING:
    from ._native import Bounds

T = TypeVar("T")
P = ParamSpec("P")


class Transaction(BaseTransaction):
    """What the function of `transact` reads and writes with."""

    def get(self, key: Key) -> Record | None:
        """Returns a key, or None. After a change in this transaction, it has the new value, and its numbers are 0."""
        name = check.key(key)
        if self._must_read(name):
            found = self._channel.run(self._channel.native.get(self._scope, name))
            self._reads.setdefault(name, found)
        return self._seen(name)


class Keys(Scoped):
    """The calls on keys, which both a client and a held lock have. Each change takes effect exactly once."""

    def get(self, key: Key) -> Record | None:
        """Returns a key with its value, or None if it does not exist."""
        channel = self._link.channel()
        return channel.run(channel.native.get(self._scope, check.key(key)))

    def get_many(self, keys: Iterable[Key], *, atomic: bool | None = None) -> builtins.list[Record | None]:
        """Returns the record of each key, or None. They show one state, unless `atomic=False` or reads are stale."""
        channel = self._link.channel()
        return [*channel.run(channel.native.get_many(self._scope, check.keys(keys), check.atomic(atomic)))]

    def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Seconds | None = None,
        keep_ttl: bool = False,
        if_unchanged: Record | Unset | None = UNSET,
        if_value: Value | Unset = UNSET,
        if_absent: bool = False,
    ) -> int:
        """Puts a value, and returns the new version of the key. Raises `Conflict` if the condition does not hold.

        Args:
            ttl: The key expires after this time. Without it, the key stays, unless it is ephemeral in this process.
            keep_ttl: The key keeps its time to live, or its lease.
            if_unchanged: Only if the key is still what `get` has returned, which may be None.
            if_value: Only if the key has this value.
            if_absent: Only if the key does not exist.
        """
        change = check.put(key, value, ttl, keep_ttl)
        condition = check.condition(change[0], if_unchanged, if_value, if_absent)
        channel = self._link.channel()
        return channel.run(channel.native.write(self._change_scope, change, condition))

    def put_many(self, values: Pairs, *, ttl: Seconds | None = None) -> None:
        """Puts the keys and values of a dict in one transaction, so all or none. With `ttl`, each of them expires."""
        channel = self._link.channel()
        channel.run(channel.native.commit(self._change_scope, [], check.puts(values, ttl)))

    def delete(self, key: Key, *, if_unchanged: Record | Unset | None = UNSET, if_value: Value | Unset = UNSET) -> bool:
        """Deletes a key, and returns whether it existed. The conditions are those of `put`."""
        change = check.deletion(key)
        condition = check.condition(change[0], if_unchanged, if_value)
        channel = self._link.channel()
        return bool(channel.run(channel.native.write(self._change_scope, change, condition)))

    def delete_prefix(self, prefix: Key) -> int:
        """Deletes all keys with a prefix in one transaction, and returns their number."""
        channel = self._link.channel()
        return channel.run(channel.native.delete_prefix(self._change_scope, check.key(prefix, "the prefix")))

    def incr(self, key: Key, by: int = 1, *, ttl: Seconds | None = None) -> int:
        """Adds to the decimal number in a key, and returns the sum. A missing key counts as 0.

        With `ttl`, a key that this call creates expires after that time. An existing key keeps its lifetime.
        """
        ttl_ms = check.optional_milliseconds(ttl, "ttl")
        channel = self._link.channel()
        return channel.run(channel.native.incr(self._change_scope, check.key(key), check.increment(by), ttl_ms))

    def append(self, key: Key, value: Value) -> int:
        """Appends to a value, and returns the new version of the key. A missing key counts as empty."""
        channel = self._link.channel()
        return channel.run(channel.native.append(self._change_scope, check.key(key), check.value(value)))

    def expire(self, key: Key, ttl: Seconds | None) -> bool:
        """Makes a key expire after this time, or never with None. Returns whether the key exists."""
        channel = self._link.channel()
        return channel.run(
            channel.native.expire(self._change_scope, check.key(key), check.optional_milliseconds(ttl, "ttl"))
        )

    def count(self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None) -> int:
        """Returns the number of keys that `list` would yield."""
        channel = self._link.channel()
        return channel.run(channel.native.count(self._scope, check.bounds(prefix, start, end)))

    def history(self, key: Key, *, limit: int | None = 100) -> builtins.list[Change]:
        """Returns who has changed a key and when, the newest change first. The history may have lost older ones."""
        most = check.page_size(limit) if limit is not None else 2**32 - 1
        channel = self._link.channel()
        return [change_of(item) for item in channel.run(channel.native.history(self._scope, check.key(key), most))]

    def list(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        keys_only: bool = False,
        atomic: bool | None = None,
    ) -> Iterator[Record]:
        """Yields the keys with a prefix in byte order. They are read in pages, as the loop needs them.

        Args:
            start: The first key.
            end: The key after the last one.
            limit: At most this many keys.
            keys_only: The values are empty.
            atomic: False is cheaper, but may show a part of a transaction. By default, the keys show one state, and
                the loop raises `HistoryLost` if the cluster forgets that state before the last page.
        """
        bounds = check.bounds(prefix, start, end)
        return itertools.islice(
            self._list(bounds, check.page_size(limit), bool(keys_only), check.atomic(atomic)), limit
        )

    def _list(self, bounds: Bounds, page_size: int, keys_only: bool, atomic: bool | None) -> Iterator[Record]:
        channel = self._link.channel()
        pages = channel.native.pages(self._scope, bounds, page_size, keys_only, atomic)
        channel.run(pages)
        with listing():
            while (page := channel.run(channel.native.next(pages.id))) is not None:
                yield from page

    def transact(self, function: Callable[Concatenate[Transaction, P], T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls `function(txn, *args, **kwargs)` as one transaction over any shards, and returns its result.

        Its changes take effect together, and only if no key that it has read has changed since. Otherwise it is called
        again, so it should have no other effects. If it raises an exception, nothing is written.
        """
        channel = self._link.channel()
        with contextlib.closing(Attempts(self._scope)) as attempts:
            while True:
                txn = Transaction(channel, self._change_scope)
                try:
                    result = function(txn, *args, **kwargs)
                except Exception as error:
                    if not may_come_from_values(error) or channel.run(txn._commit(with_changes=False)):
                        raise
                else:
                    if inspect.iscoroutine(result) or inspect.isgenerator(result):
                        result.close()
                        raise TypeError(
                            "the function must do its work before it returns; `async def` needs AsyncClient"
                        )
                    if channel.run(txn._commit(with_changes=True)):
                        return result
                finally:
                    txn._has_ended = True
                pause = attempts.next_pause()
                if turn := attempts.start_turn(txn):
                    channel.run(turn)
                else:
                    time.sleep(pause)
