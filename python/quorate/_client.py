"""The blocking client."""

from __future__ import annotations

import functools

from . import _arguments as check
from ._arguments import Key, Seconds, Value
from ._caches import Cache
from ._keys import Keys
from ._link import CLOSE_TIMEOUT
from ._locks import Election, Ephemeral, Lock
from ._once import Once
from ._records import Update, update_of
from ._requests import BaseClient
from ._waiting import block
from ._watches import Watch


class Client(BaseClient, Keys):
    """A client of a cluster. Create one, and share it between threads, greenlets and forked processes."""

    def ping(self) -> bool:
        """Returns True if every shard answers with a majority, and otherwise raises an exception that says why not."""
        channel = self._link.channel()
        channel.run(channel.native.ping(self._scope))
        return True

    def cache(self, prefix: Key, *, max_age: Seconds | None = None) -> Cache:
        """Returns a live copy of the keys with a prefix, which is read from memory. Create it once, and share it.

        Args:
            max_age: Reads raise `Unavailable` while the copy is older. By default, it is served through any outage.
        """
        return Cache(self._link, self._scope, prefix, max_age)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        initial: bool = False,
        after: str | None = None,
        previous: bool = False,
        progress: Seconds | None = None,
    ) -> Watch[Update]:
        """Yields each later change of a key or a prefix once, and in order within a shard.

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
        return Watch(channel, start, update_of, repr(key) if prefix is None else f"the prefix {prefix!r}")._open()

    def lock(
        self,
        name: Key,
        *,
        timeout: Seconds | None = None,
        ttl: Seconds = 10,
        owner: Value | None = None,
        limit: int = 1,
    ) -> Lock:
        """Returns the lock with this name, which `with` acquires. It is renewed for as long as it is held.

        Args:
            timeout: Raises `LockTimeout` after waiting for this time. By default, it waits forever.
            ttl: For how long a holder that has died or is cut off keeps the lock.
            owner: What others see of the holder. Default: the host and the process ID.
            limit: Allows this many holders, each with its own fence. Callers that disagree get `InvalidRequest`.
        """
        return Lock(self._link, self._scope, name, ttl, timeout, owner, limit)

    def once(
        self,
        name: Key,
        period: Seconds,
        *,
        timeout: Seconds | None = None,
        ttl: Seconds = 10,
        owner: Value | None = None,
    ) -> Once:
        """Returns a job that succeeds once per period: call its `run` on each machine. Options as for `lock`."""
        return Once(self.lock(name, timeout=timeout, ttl=ttl, owner=owner), period)

    def election(self, name: Key, *, ttl: Seconds = 10) -> Election:
        """Returns the election with this name. A leader that has died or is cut off is replaced after `ttl`."""
        return Election(self._link, self._scope, name, ttl)

    def ephemeral(self, key: Key, value: Value, *, ttl: Seconds = 10, exclusive: bool = False) -> Ephemeral:
        """Puts a key that expires `ttl` after this process has died or is cut off.

        While the process runs, a missing key returns with its last value, which `set` of the result changes. If the
        cluster does not answer within the client's timeout, this logs a warning and returns, and the key is put later.

        Args:
            exclusive: Raises `Conflict` if the key exists, and never replaces the key of another process. Also raises
                an exception in an outage.
        """
        name = check.key(key)
        channel = self._link.channel()
        call = channel.native.ephemeral(
            self._change_scope, name, check.value(value), check.milliseconds(ttl, "ttl"), bool(exclusive)
        )
        channel.run(call)
        return Ephemeral(channel, self._scope, name, ttl, call)

    def fenced(self, fence: str) -> Keys:
        """Returns the calls on keys under the lock of another process, given its `.fence` or QUORATE_FENCE."""
        return Keys(self._link, self._fenced_scope(fence))

    def settle(self, receipt: str | None) -> bool:
        """Returns whether the change of an `OutcomeUnknown` took effect. If it did not, it never will.

        Raises `OutcomeUnknown` again while the cluster is unavailable, and without a receipt if this one has expired.
        """
        channel = self._link.channel()
        return channel.run(self._start_settle(channel, receipt))

    def close(self) -> None:
        """Ends the locks, ephemeral keys, watches and connections of this client. Takes at most 2 seconds."""
        if call := self._link.close():
            block(call, [], CLOSE_TIMEOUT)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
