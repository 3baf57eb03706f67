"""Reads, writes and transactions for asyncio."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Concatenate, ParamSpec, TypeVar

from . import _arguments as check
from ._arguments import UNSET, Key, Pairs, Seconds, Unset, Value
from ._errors import listing
from ._link import async_channel
from ._records import Change, Record, change_of
from ._requests import Scoped
from ._transactions import Attempts, BaseTransaction, may_come_from_values

if TYPE_CHECKING:
    from ._native import Bounds

T = TypeVar("T")
P = ParamSpec("P")


class AsyncTransaction(BaseTransaction):
    """What the function of `transact` reads and writes with. Only `get` is awaited."""

    async def get(self, key: Key) -> Record | None:
        """Returns a key, or None. After a change in this transaction, it has the new value, and its numbers are 0."""
        name = check.key(key)
        if self._must_read(name):
            found = await self._channel.run_async(self._channel.native.get(self._scope, name))
            self._reads.setdefault(name, found)
        return self._seen(name)


class AsyncKeys(Scoped):
    """The calls on keys, which both a client and a held lock have. A cancelled change may still take effect."""

    async def get(self, key: Key) -> Record | None:
        """Returns a key with its value, or None if it does not exist."""
        channel = async_channel(self._link)
        return await channel.run_async(channel.native.get(self._scope, check.key(key)))

    async def get_many(self, keys: Iterable[Key], *, atomic: bool | None = None) -> builtins.list[Record | None]:
        """Returns the record of each key, or None. They show one state, unless `atomic=False` or reads are stale."""
        channel = async_channel(self._link)
        return [*await channel.run_async(channel.native.get_many(self._scope, check.keys(keys), check.atomic(atomic)))]

    async def put(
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
        channel = async_channel(self._link)
        return await channel.run_async(channel.native.write(self._change_scope, change, condition))

    async def put_many(self, values: Pairs, *, ttl: Seconds | None = None) -> None:
        """Puts the keys and values of a dict in one transaction, so all or none. With `ttl`, each of them expires."""
        channel = async_channel(self._link)
        await channel.run_async(channel.native.commit(self._change_scope, [], check.puts(values, ttl)))

    async def delete(
        self, key: Key, *, if_unchanged: Record | Unset | None = UNSET, if_value: Value | Unset = UNSET
    ) -> bool:
        """Deletes a key, and returns whether it existed. The conditions are those of `put`."""
        change = check.deletion(key)
        condition = check.condition(change[0], if_unchanged, if_value)
        channel = async_channel(self._link)
        return bool(await channel.run_async(channel.native.write(self._change_scope, change, condition)))

    async def delete_prefix(self, prefix: Key) -> int:
        """Deletes all keys with a prefix in one transaction, and returns their number."""
        channel = async_channel(self._link)
        return await channel.run_async(
            channel.native.delete_prefix(self._change_scope, check.key(prefix, "the prefix"))
        )

    async def incr(self, key: Key, by: int = 1, *, ttl: Seconds | None = None) -> int:
        """Adds to the decimal number in a key, and returns the sum. A missing key counts as 0.

        With `ttl`, a key that this call creates expires after that time. An existing key keeps its lifetime.
        """
        ttl_ms = check.optional_milliseconds(ttl, "ttl")
        channel = async_channel(self._link)
        return await channel.run_async(
            channel.native.incr(self._change_scope, check.key(key), check.increment(by), ttl_ms)
        )

    async def append(self, key: Key, value: Value) -> int:
        """Appends to a value, and returns the new version of the key. A missing key counts as empty."""
        channel = async_channel(self._link)
        return await channel.run_async(channel.native.append(self._change_scope, check.key(key), check.value(value)))

    async def expire(self, key: Key, ttl: Seconds | None) -> bool:
        """Makes a key expire after this time, or never with None. Returns whether the key exists."""
        channel = async_channel(self._link)
        return await channel.run_async(
            channel.native.expire(self._change_scope, check.key(key), check.optional_milliseconds(ttl, "ttl"))
        )

    async def count(self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None) -> int:
        """Returns the number of keys that `list` would yield."""
        channel = async_channel(self._link)
        return await channel.run_async(channel.native.count(self._scope, check.bounds(prefix, start, end)))

    async def history(self, key: Key, *, limit: int | None = 100) -> builtins.list[Change]:
        """Returns who has changed a key and when, the newest change first. The history may have lost older ones."""
        most = check.page_size(limit) if limit is not None else 2**32 - 1
        channel = async_channel(self._link)
        items = await channel.run_async(channel.native.history(self._scope, check.key(key), most))
        return [change_of(item) for item in items]

    def list(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        keys_only: bool = False,
        atomic: bool | None = None,
    ) -> AsyncIterator[Record]:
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
        return self._list(bounds, check.page_size(limit), limit, bool(keys_only), check.atomic(atomic))

    async def _list(
        self, bounds: Bounds, page_size: int, limit: int | None, keys_only: bool, atomic: bool | None
    ) -> AsyncIterator[Record]:
        channel = async_channel(self._link)
        pages = channel.native.pages(self._scope, bounds, page_size, keys_only, atomic)
        await channel.run_async(pages)
        with listing():
            while limit != 0 and (page := await channel.run_async(channel.native.next(pages.id))) is not None:
                for record in page[:limit]:
                    yield record
                if limit is not None:
                    limit = max(limit - len(page), 0)

    async def transact(
        self, function: Callable[Concatenate[AsyncTransaction, P], Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls `function(txn, *args, **kwargs)` as one transaction over any shards, and returns its result.

        Its changes take effect together, and only if no key that it has read has changed since. Otherwise it is called
        again, so it should have no other effects. If it raises an exception, nothing is written.
        """
        channel = async_channel(self._link)
        with contextlib.closing(Attempts(self._scope)) as attempts:
            while True:
                txn = AsyncTransaction(channel, self._change_scope)
                try:
                    running = function(txn, *args, **kwargs)
                    if not inspect.isawaitable(running):
                        raise TypeError("the function must be an `async def`")
                    result = await running
                except Exception as error:
                    if not may_come_from_values(error) or await channel.run_async(txn._commit(with_changes=False)):
                        raise
                else:
                    if await channel.run_async(txn._commit(with_changes=True)):
                        return result
                finally:
                    txn._has_ended = True
                pause = attempts.next_pause()
                if turn := attempts.start_turn(txn):
                    await channel.run_async(turn)
                else:
                    await asyncio.sleep(pause)
