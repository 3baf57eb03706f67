"""The client for asyncio."""

from __future__ import annotations

import functools

from . import _arguments as check
from ._arguments import Key, Seconds, Value
from ._async_keys import AsyncKeys
from ._async_locks import AsyncElection, AsyncEphemeral, AsyncLock, Entering
from ._caches import AsyncCache
from ._link import CLOSE_TIMEOUT, async_channel
from ._once import AsyncOnce
from ._records import Update, update_of
from ._requests import BaseClient
from ._waiting import suspend
from ._watches import AsyncWatch


class AsyncClient(BaseClient, AsyncKeys):
    """A `Client` for asyncio. It can be created outside an event loop, and used in any number of them."""

    async def ping(self) -> bool:
        """Returns True if every shard answers with a majority, and otherwise raises an exception that says why not."""
        channel = async_channel(self._link)
        await channel.run_async(channel.native.ping(self._scope))
        return True

    def cache(self, prefix: Key, *, max_age: Seconds | None = None) -> AsyncCache:
        """Returns a live copy of the keys with a prefix, which is read from memory. Create it once, and share it.

        Args:
            max_age: Reads raise `Unavailable` while the copy is older. By default, it is served through any outage.
        """
        return AsyncCache(self._link, self._scope, prefix, max_age)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        initial: bool = False,
        after: str | None = None,
        previous: bool = False,
        progress: Seconds | None = None,
    ) -> AsyncWatch[Update]:
        """Yields each later change of a key or a prefix once, and in order within a shard.

        The watch begins with `await`, `async with` or `async for`.

        Args:
            initial: The first update has the existing keys. So has a later one if the watch has fallen behind the
                history of the cluster, which would otherwise raise `HistoryLost`.
            after: Continues after the `cursor` of an update, without a first listing.
            previous: Each event also has the key as it was before.
            progress: Also yields updates without events, at about this interval and at least every 10 seconds. Their
                `cursor` keeps up with the history while the keys do not change.
        """
        bounds = check.watched(key, prefix)
        progress_ms = check.optional_milliseconds(progress, "progress")
        channel = self._link.channel()
        start = functools.partial(
            channel.native.watch, self._scope, bounds, after, bool(initial), bool(previous), progress_ms
        )
        return AsyncWatch(channel, start, update_of, repr(key) if prefix is None else f"the prefix {prefix!r}")

    def lock(
        self,
        name: Key,
        *,
        timeout: Seconds | None = None,
        ttl: Seconds = 10,
        owner: Value | None = None,
        limit: int = 1,
    ) -> AsyncLock:
        """Returns the lock with this name, which `async with` acquires. It is renewed for as long as it is held.

        Args:
            timeout: Raises `LockTimeout` after waiting for this time. By default, it waits forever.
            ttl: For how long a holder that has died or is cut off keeps the lock.
            owner: What others see of the holder. Default: the host and the process ID.
            limit: Allows this many holders, each with its own fence. Callers that disagree get `InvalidRequest`.
        """
        return AsyncLock(self._link, self._scope, name, ttl, timeout, owner, limit)

    def once(
        self,
        name: Key,
        period: Seconds,
        *,
        timeout: Seconds | None = None,
        ttl: Seconds = 10,
        owner: Value | None = None,
    ) -> AsyncOnce:
        """Returns a job that succeeds once per period: call its `run` on each machine. Options as for `lock`."""
        return AsyncOnce(self.lock(name, timeout=timeout, ttl=ttl, owner=owner), period)

    def election(self, name: Key, *, ttl: Seconds = 10) -> AsyncElection:
        """Returns the election with this name. A leader that has died or is cut off is replaced after `ttl`."""
        return AsyncElection(self._link, self._scope, name, ttl)

    def ephemeral(
        self, key: Key, value: Value, *, ttl: Seconds = 10, exclusive: bool = False
    ) -> Entering[AsyncEphemeral]:
        """Puts a key that expires `ttl` after this process has died or is cut off.

        While the process runs, a missing key returns with its last value, which `set` of the result changes. If the
        cluster does not answer within the client's timeout, this logs a warning and returns, and the key is put later.

        Args:
            exclusive: Raises `Conflict` if the key exists, and never replaces the key of another process. Also raises
                an exception in an outage.
        """
        put = self._ephemeral(check.key(key), check.value(value), check.milliseconds(ttl, "ttl"), bool(exclusive))
        return Entering("AsyncClient.ephemeral", put)

    async def _ephemeral(self, name: bytes, value: bytes, ttl_ms: int, is_exclusive: bool) -> AsyncEphemeral:
        channel = async_channel(self._link)
        call = channel.native.ephemeral(self._change_scope, name, value, ttl_ms, is_exclusive)
        await channel.run_async(call)
        return AsyncEphemeral(channel, self._scope, name, ttl_ms / 1000, call)

    def fenced(self, fence: str) -> AsyncKeys:
        """Returns the calls on keys under the lock of another process, given its `.fence` or QUORATE_FENCE."""
        return AsyncKeys(self._link, self._fenced_scope(fence))

    async def settle(self, receipt: str | None) -> bool:
        """Returns whether the change of an `OutcomeUnknown` took effect. If it did not, it never will.

        Raises `OutcomeUnknown` again while the cluster is unavailable, and without a receipt if this one has expired.
        """
        channel = async_channel(self._link)
        return await channel.run_async(self._start_settle(channel, receipt))

    async def close(self) -> None:
        """Ends the locks, ephemeral keys, watches and connections of this client. Takes at most 2 seconds."""
        if call := self._link.close():
            await suspend(call, CLOSE_TIMEOUT)

    aclose = close

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
