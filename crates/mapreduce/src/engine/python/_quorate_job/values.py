"""The iterator over the values of a key. It notices when a function starts to read it a second time."""

from __future__ import annotations

import itertools
import operator
import os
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


class ValuesIterator(Chain):
    """Inherits `__next__`, so that a value costs no call of a Python function."""

    __slots__ = ("first_pass", "passes", "stages")

    # The first value, and then the others. So its position tells whether more than one value was asked for.
    stages: Iterator[Iterator[Any]]
    passes: int
    # The number of stages that were left when the first pass began.
    first_pass: int

    def __iter__(self) -> Any:
        """Returns itself, as every iterator must: by that, `statistics` and others find out that they need a list.

        So `iter(values)` looks like a pass. If a loop follows it at once, or after one `next`, the function knows
        that it has an iterator.
        """
        self.passes += 1
        if self.passes == 1:
            self.first_pass = operator.length_hint(self.stages)
        elif self.passes == 2 and self.first_pass and not operator.length_hint(self.stages):
            warn(
                f"{place_in_job(sys._getframe(1))} reads the values of a key again and misses those that were read"
                " before",
                "begin with `values = list(values)`; to continue on purpose, with `values = iter(values)`",
            )
        return self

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


flattened = itertools.chain.from_iterable
values_in_stages = ValuesIterator.from_iterable


def values_of(batches: Iterable[Iterable[Any]]) -> ValuesIterator:
    items = flattened(batches)
    stages = iter((itertools.islice(items, 1), items))
    values: Any = values_in_stages(stages)
    values.stages = stages
    values.passes = 0
    return values  # type: ignore[no-any-return]


def place_in_job(frame: FrameType | None) -> str:
    """Returns the line of the user's code that runs, or that has called a library."""
    while frame:
        file = frame.f_code.co_filename
        if frame.f_globals.get("__package__") != __package__ and frame.f_back and is_file_of_job(file):
            return f"{os.path.basename(file)}:{frame.f_lineno}"
        frame = frame.f_back
    return "the output"
