"""The `with` blocks of locks, and the code whose changes carry their fences."""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import threading
import weakref
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._holds import BaseHeld

# The blocks that enclose the running code. A task inherits those of the code that has started it.
ENTERED: ContextVar[tuple[Block, ...]] = ContextVar("quorate.entered", default=())
# Only the context that has set a variable can reset it, which tells that context from its copies.
ORIGIN: ContextVar[None] = ContextVar("quorate.origin")
# The open blocks whose tasks have ended, by thread. The code of such a block goes on in a task that is not known.
ORPHANS: dict[int, tuple[Block, ...]] = {}


class Block:
    """The `with` block of a hold. It does not keep the hold from the garbage collector, which releases the lock."""

    def __init__(self, held: BaseHeld, fence: str) -> None:
        self._held = weakref.ref(held)
        self.fence = fence
        self._was_lost = False
        self._origin: Token[None] | None = None
        self._has_ended = False
        self._task: asyncio.Task[object] | None = None
        self._thread = threading.get_ident()
        self._process = os.getpid()
        # One byte that tells forked children whether the lock was released without a loss.
        self._is_done: mmap.mmap | None = None

    def enter(self, task: asyncio.Task[object] | None = None) -> None:
        ENTERED.set((*(block for block in ENTERED.get() if block._is_fenced()), self))
        self._origin = ORIGIN.set(None)
        self._has_ended = False
        self._thread = threading.get_ident()
        self._task = task
        if task:
            task.add_done_callback(self._orphan)

    def exit(self) -> None:
        self._has_ended = True
        self._leave_context()
        if self._task:
            self._task.remove_done_callback(self._orphan)
            self._task = None
        self._set_orphans()

    def note_release(self, was_lost: bool) -> None:
        self._was_lost = was_lost
        if self._is_done and self._process == os.getpid():
            self._is_done[0] = not was_lost

    def _leave_context(self) -> None:
        ENTERED.set(tuple(block for block in ENTERED.get() if block is not self))

    def _orphan(self, _: object) -> None:
        # The task's result may refer to the hold, which would keep the garbage collector from releasing the lock.
        self._task = None
        if not self._has_ended:
            self._set_orphans(self)

    def _set_orphans(self, *new: Block) -> None:
        old = ORPHANS.pop(self._thread, ())
        if blocks := (*(block for block in old if block is not self and block._is_fenced()), *new):
            ORPHANS[self._thread] = blocks

    def _is_fenced(self) -> bool:
        """Tasks and processes that the block starts keep the fence until the lock is released without a loss."""
        if self._has_ended and self._origin:
            # A generator can end its block in another thread or task than the one that has entered it.
            with contextlib.suppress(ValueError, RuntimeError):
                ORIGIN.reset(self._origin)
                self._leave_context()
                return False
        if self._is_done and self._is_done[0]:
            return False
        held = self._held()
        return self._was_lost or (held is not None and not held._is_released)


def enclosing() -> tuple[Block, ...]:
    return ENTERED.get() + ORPHANS.get(threading.get_ident(), ())


def fences() -> tuple[str, ...]:
    """Returns the fences that a change of the running code must carry."""
    return tuple(block.fence for block in enclosing() if block._is_fenced())


def share_with_child() -> None:
    """Lets a forked child learn of the release, because a process pool can outlive the block."""
    for block in enclosing():
        block._is_done = block._is_done or mmap.mmap(-1, 1)


os.register_at_fork(before=share_with_child)
