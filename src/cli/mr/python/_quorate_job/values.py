"""The iterator over the values of a key. It notices code that takes it for a list."""

from __future__ import annotations

import functools
import itertools
import os
import re
import sys

from .report import is_file_of_job, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import FrameType
    from typing import Any

    Chain = itertools.chain[Any]
else:
    Chain = itertools.chain

# This is how the module `statistics` and others find out that they need a list.
TESTS_FOR_ITERATOR = rb"iter\(\w+\) is |is (not )?iter\("
TAKES_A_BATCH = rb"islice|takewhile"
# Python compiles such a condition twice, so its negated line stands for the instruction.
LOOPS_OVER_BATCHES = rb"\bwhile .*(islice|takewhile)"


class ValuesIterator(Chain):
    """Inherits `__next__`, so that a value costs no call of a Python function."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return list(self) == other if isinstance(other, list) else self is other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return id(self)

    @property
    def __array__(self) -> Any:
        """NumPy would take an iterator for a single object. But pandas reads it well, and better than an array."""
        if sys._getframe(1).f_globals.get("__name__", "").startswith("pandas."):
            raise AttributeError("__array__")
        return self.as_array

    def as_array(self, dtype: Any = None, copy: Any = None) -> Any:
        return sys.modules["numpy"].array(list(self), dtype)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def __str__(self) -> str:
        warn(f"{place_in_job(sys._getframe(1))} turns the iterator of the values into text", "use `list(values)`")
        return repr(self)


class WatchedValuesIterator(ValuesIterator):
    """Like a list, gives each pass an iterator of its own. Reading on from that is right, but a new pass is not."""

    __slots__ = ("items", "place")

    items: Iterator[Any]
    # The file and the instruction that have asked for the last pass that was read.
    place: tuple[str | None, int] | None

    def __iter__(self) -> Any:
        frame = sys._getframe(1)
        file = frame.f_globals.get("__file__")
        place = (file, frame.f_lasti)
        if self.place is None and reads_what_it_asks_for(file):
            self.place = place
            return self.items
        if frame.f_lineno in lines_with(TESTS_FOR_ITERATOR, file):
            return self
        if frame.f_lineno in lines_with(LOOPS_OVER_BATCHES, file):
            place = (file, -frame.f_lineno)
        # With a list, a loop over batches would never end. So it continues on purpose.
        if place == self.place and frame.f_lineno in lines_with(TAKES_A_BATCH, file):
            return self.items
        return new_pass(self.begin(place))

    def begin(self, place: tuple[str | None, int]) -> Iterator[Iterator[Any]]:
        """Runs when a pass is first read. Libraries also call `iter` just to see that it works."""
        if self.place:
            warn(
                f"{place_in_job(sys._getframe(1))} reads the values of a key again and misses those that were read"
                " before",
                "begin with `values = list(values)`; to continue on purpose, with `values = iter(values)`",
            )
        self.place = place
        yield self.items


new_pass = ValuesIterator.from_iterable


@functools.lru_cache(maxsize=None)
def lines_with(pattern: bytes, file: str | None) -> set[int]:
    try:
        with open(file or "", "rb") as source:
            text = source.read()
    except OSError:
        return set()
    return {text.count(b"\n", 0, found.start()) + 1 for found in re.finditer(pattern, text)}


@functools.lru_cache(maxsize=None)
def reads_what_it_asks_for(file: str | None) -> bool:
    """Whether each `iter(values)` in this file can count as a pass at once, which is faster."""
    return (
        is_file_of_job(file) and not lines_with(TESTS_FOR_ITERATOR, file) and not lines_with(LOOPS_OVER_BATCHES, file)
    )


def values_of(batches: Iterable[Iterable[Any]]) -> ValuesIterator:
    iterator = new_pass(batches)
    values = WatchedValuesIterator(iterator)
    values.items = iterator
    values.place = None
    return values


def place_in_job(frame: FrameType | None) -> str:
    """Returns the line of the user's code that runs, or that has called a library."""
    while frame:
        file = frame.f_code.co_filename
        if frame.f_globals.get("__package__") != __package__ and frame.f_back and is_file_of_job(file):
            return f"{os.path.basename(file)}:{frame.f_lineno}"
        frame = frame.f_back
    return "the output"
