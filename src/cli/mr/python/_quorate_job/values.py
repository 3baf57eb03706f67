"""The iterator over the values of a key. It notices code that takes it for a list."""

from __future__ import annotations

import dis
import functools
import itertools
import operator
import os
import sys

from .report import warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import CodeType, FrameType
    from typing import Any

    Chain = itertools.chain[Any]
else:
    Chain = itertools.chain

# A line with one of these names means to read an iterator in parts.
READS_A_PART = frozenset(["islice", "takewhile"])
WORKING_DIRECTORY = os.getcwd()


class ValuesIterator(Chain):
    """Inherits `__next__`, so that a value costs no call of a Python function."""

    __slots__ = ("code", "instruction", "parts")

    # Where the last pass has begun.
    code: CodeType | None
    instruction: int
    parts: Iterator[Iterable[Any]]

    def __iter__(self) -> ValuesIterator:
        frame = sys._getframe(1)
        if self.code is not None:
            if self.has_passed_on(self.code, frame):
                return self
            if not self.is_next_part(self.code, frame) and not is_repeated_start(frame.f_code, frame.f_lasti):
                warn_of_second_pass(frame)
        self.code = frame.f_code
        self.instruction = frame.f_lasti
        return self

    def is_exhausted(self) -> bool:
        return operator.length_hint(self.parts) == 0

    def has_passed_on(self, earlier: CodeType, frame: FrameType) -> bool:
        """Whether the code reads the result of `iter(values)`, which would be an iterator with a list too."""
        names = names_on_line(earlier, self.instruction)
        if "iter" not in names or "next" in names:
            return False
        return frame.f_lasti != self.instruction if frame.f_code is earlier else not self.is_exhausted()

    def is_next_part(self, earlier: CodeType, frame: FrameType) -> bool:
        names = names_on_line(earlier, self.instruction)
        is_same_place = frame.f_code is earlier and frame.f_lasti == self.instruction
        if READS_A_PART.isdisjoint(names):
            # Some functions, such as `tee`, ask for the iterator twice before they read it.
            return is_same_place and operator.length_hint(self.parts) == 2 and "zip" not in names
        # A loop over batches ends with an empty one.
        return is_same_place or not self.is_exhausted()

    def __eq__(self, other: object) -> bool:
        return list(self) == other if isinstance(other, list) else self is other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return id(self)

    def __contains__(self, wanted: object) -> bool:
        if self.code is not None:
            warn_of_second_pass(sys._getframe(1))
        return any(value is wanted or value == wanted for value in self)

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


@functools.lru_cache
def is_repeated_start(code: CodeType, instruction: int) -> bool:
    """Whether a comprehension asks for the iterator that it has just got."""
    names = [dis.opname[number] for number in code.co_code[: instruction + 2 : 2]]
    if names[-2:] in (["SWAP", "GET_ITER"], ["GET_ITER", "GET_ITER"]):
        return True
    return code.co_varnames[:1] == (".0",) and "FOR_ITER" not in names


@functools.lru_cache
def names_on_line(code: CodeType, instruction: int) -> set[str]:
    starts = dict(dis.findlinestarts(code))
    wanted = starts[max(start for start in starts if start <= instruction)]
    line = None
    names = set()
    for other in dis.get_instructions(code):
        line = starts.get(other.offset, line)
        if line == wanted and other.opcode in dis.hasname:
            names.add(other.argval)
    return names


def values_of(items: Iterable[Any]) -> ValuesIterator:
    # The second part is taken when the first is exhausted.
    parts = iter((items, ()))
    values: ValuesIterator = ValuesIterator.from_iterable(parts)  # type: ignore[assignment]
    values.parts = parts
    values.code = None
    return values


def place_in_job(frame: FrameType | None) -> str:
    """Returns the line of the user's code that runs, or that has called a library."""
    while frame:
        file = frame.f_code.co_filename
        is_own = frame.f_globals.get("__package__") == __package__ or frame.f_back is None or file.startswith("<")
        if not is_own and (not os.path.isabs(file) or file.startswith(WORKING_DIRECTORY)):
            return f"{os.path.basename(file)}:{frame.f_lineno}"
        frame = frame.f_back
    return "the output"


def warn_of_second_pass(frame: FrameType) -> None:
    warn(
        f"{place_in_job(frame)} reads the values of a key again and misses those that were read before",
        "begin with `values = list(values)`; to continue on purpose, with `values = iter(values)`",
    )
