"""Writes what a client notices in the background to the logger `quorate`."""

from __future__ import annotations

import _thread
import logging
import select
import signal
import sys
from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._native import Notices

LOGGER = logging.getLogger("quorate")


def unpatched(module: ModuleType, name: str) -> Any:
    """A greenlet that waits forever would keep `gevent.wait()` from returning."""
    if monkey := sys.modules.get("gevent.monkey"):
        return monkey.get_original(module.__name__, name)
    # eventlet removes `select.poll`.
    return getattr(module, name, None)


def start_logging(notices: Notices) -> None:
    """Starts a thread that ends with the connection. Unlike `threading`, this takes no lock and does not wait."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [])
    try:
        # The thread inherits the mask. A signal that it received would not interrupt the main thread.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        unpatched(_thread, "start_new_thread")(log, (notices, unpatched(select, "poll")))
    except RuntimeError:
        # An interpreter that exits starts no threads, but its `atexit` handlers can still use a client.
        pass
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def log(notices: Notices, poll: Callable[[], Any] | None) -> None:
    while (unread := notices.take()) is not None:
        for level, text in unread:
            LOGGER.log(level, "%s", text)
        if unread:
            continue
        if poll is None:
            select.select([notices.descriptor], [], [])
        else:
            poller = poll()
            poller.register(notices.descriptor, select.POLLIN)
            poller.poll()
