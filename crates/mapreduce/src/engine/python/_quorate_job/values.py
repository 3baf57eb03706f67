"""The values of a key, as reduce and combine get them: a sequence that can be read again, in bounded memory."""

from __future__ import annotations

import bisect
import itertools
import marshal
import pickle
import sys
from collections.abc import Sequence

from .keys import is_of
from .report import unnamed_file, watched

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    Base = Sequence[Any]
else:
    Base = Sequence

# The flags of a group. `engine/python/groups.rs` sets them.
HAS_PICKLES = 1
CONTINUES = 2
# The passes, beyond one for each value, after which a loop counts as endless.
SPARE_PASSES = 100_000
PLAIN = frozenset([str, int, float, bool, type(None)])
# A nested loop needs two chunks of a large group.
LOADED_CHUNKS = 3
ENDLESS = (
    "the function starts over with the values again and again; to read them in batches, begin it with"
    " `values = iter(values)`, and for so many passes, with `values = list(values)`"
)


def restored(values: list[Any]) -> list[Any]:
    """Returns the values that map has yielded. All but the plain ones travel as pickles."""
    return [pickle.loads(value) if type(value) is bytes else value for value in values]


def in_use(items: Any) -> Iterator[int]:
    """Yields the positions of the items that the function still refers to, in whole or in part."""
    unused = next(map(sys.getrefcount, [object()]))
    counts = list(map(sys.getrefcount, items))
    for at, item in enumerate(items):
        # There is only one empty tuple, and one of each member of an enum.
        if type(item) in PLAIN or (type(item) is tuple and not item) or is_of(item, "enum", "Enum"):
            continue
        parts = item.values() if isinstance(item, dict) else item if isinstance(item, (tuple, list)) else ()
        if counts[at] > unused or (not PLAIN.issuperset(map(type, parts)) and any(True for _ in in_use(parts))):
            yield at


class Values(Base):
    """Each loop begins with the first value. `next(values)` continues the last loop; before the first one, it removes
    the first value."""

    __slots__ = ("items", "last_pass", "passes", "start")

    last_pass: Iterator[Any]

    def __init__(self, items: Any) -> None:
        self.items = items
        self.start = self.passes = 0

    def begin(self) -> Iterator[Any]:
        values: Any = iter(self.items)
        if self.start:
            values.__setstate__(self.start)
        watched["values"] = values
        return values  # type: ignore[no-any-return]

    def __iter__(self) -> Iterator[Any]:
        self.passes += 1
        if self.passes > SPARE_PASSES and self.passes > SPARE_PASSES + len(self):
            raise RuntimeError(ENDLESS)
        self.last_pass = values = self.begin()
        return values

    def __next__(self) -> Any:
        if self.passes:
            return next(self.last_pass)
        value = next(self.begin())
        self.start += 1
        return value

    def __len__(self) -> int:
        return len(self.items) - self.start

    def __getitem__(self, index: Any) -> Any:
        positions = range(self.start, len(self.items))[index]
        return [self.items[at] for at in positions] if isinstance(index, slice) else self.items[positions]

    def __contains__(self, value: object) -> bool:
        return value in self.begin()

    def __eq__(self, other: object) -> bool:
        return list(self) == other if isinstance(other, list) else self is other

    def __hash__(self) -> int:
        return id(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def __repr__(self) -> str:
        return repr(list(self.begin()))


class LargeValues(Values):
    """Its items are `Chunks`."""

    __slots__ = ()

    def begin(self) -> Iterator[Any]:
        return itertools.chain.from_iterable(self.items.iterators(self.start))


class Chunks:
    """The values of a large group, in a file."""

    def __init__(self) -> None:
        self.file = unnamed_file()
        # The position of the first value of each chunk, and the number of all values.
        self.starts = [0]
        # The offset and the length of each chunk, and whether its values can be changed.
        self.places: list[tuple[int, int, bool]] = []
        # The chunks that were stored again, as one pickle.
        self.rewritten: set[int] = set()
        self.loaded: dict[int, list[Any]] = {}
        # For the other chunks, the values that the function still has, by their positions.
        self.kept: dict[int, dict[int, Any]] = {}

    def add(self, values: list[Any], flags: int) -> None:
        self.starts.append(self.starts[-1] + len(values))
        self.places.append((*self.append(marshal.dumps(values)), bool(flags & HAS_PICKLES)))

    def append(self, data: bytes) -> tuple[int, int]:
        return self.file.seek(0, 2), self.file.write(data)

    def read(self, number: int) -> bytes:
        offset, length, _ = self.places[number]
        self.file.seek(offset)
        return self.file.read(length)

    def load(self, number: int) -> list[Any]:
        values = self.loaded.pop(number, None)
        if values is None:
            if len(self.loaded) == LOADED_CHUNKS:
                self.unload(next(iter(self.loaded)))
            values = (pickle.loads if number in self.rewritten else marshal.loads)(self.read(number))
            if self.places[number][2] and number not in self.rewritten:
                values = restored(values)
            for at, value in self.kept.pop(number, {}).items():
                values[at] = value
        self.loaded[number] = values
        return values

    def unload(self, number: int) -> None:
        """The function may have changed the objects, or may still do so. As in a list, its next pass must see that."""
        values = self.loaded.pop(number)
        if not self.places[number][2]:
            return
        self.kept[number] = {at: values[at] for at in in_use(values)}
        if (data := pickle.dumps(values, 4)) != self.read(number):
            self.places[number] = (*self.append(data), True)
            self.rewritten.add(number)

    def iterators(self, start: int) -> Iterator[Iterator[Any]]:
        for number in range(bisect.bisect(self.starts, start) - 1, len(self.places)):
            values: Any = iter(self.load(number))
            values.__setstate__(max(start - self.starts[number], 0))
            watched["values"] = values
            yield values

    def __len__(self) -> int:
        return self.starts[-1]

    def __getitem__(self, at: int) -> Any:
        number = bisect.bisect(self.starts, at) - 1
        return self.load(number)[at - self.starts[number]]
