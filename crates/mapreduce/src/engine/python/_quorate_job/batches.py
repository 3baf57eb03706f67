"""Passes many values of a key in one line, because the engine and the reducer pay for each line.

In the place of the value, such a line has a capital letter, the number of values, a space and a pickled list.
"""

from __future__ import annotations

import binascii
import operator
import pickle
import re

from .pairs import decode_value, encode_value, pickled, unpickled
from .report import watch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any, TextIO

    # A value as a mapper holds it. Other types are pickled at once, because the function may change them later.
    Held = int | float | str | bytes
    # The text of a key, and some of its values.
    Batch = tuple[str, Iterable[Any]]

MAX_VALUES = 2048
MAX_BYTES = 32 << 10
MAX_CHARACTER_BYTES = 4
# The list has the values themselves, or also pickles of some.
PLAIN = "L"
WITH_PICKLES = "P"
BATCH_START = re.compile(f"\t[{PLAIN}{WITH_PICKLES}]([0-9]+)")


def restore(value: Held) -> Any:
    return pickle.loads(value) if type(value) is bytes else value


class BatchWriter:
    def __init__(self, output: TextIO, line_limit: int) -> None:
        self.output = output
        self.line_limit = min(line_limit, MAX_BYTES)
        self.has_strings = False
        self.has_pickles = False
        # The engine counts lines, and so misses this many pairs.
        self.uncounted = 0

    def write(self, key: str, values: list[Held]) -> None:
        room = self.line_limit - MAX_CHARACTER_BYTES * len(key)
        if len(values) == 1 or room <= 0:
            for value in values:
                if type(value) is bytes:
                    self.output.write(f"{key}\tp{binascii.b2a_base64(value).decode()}")
                else:
                    self.output.write(f"{key}\t{encode_value(value)}\n")
            return
        step = MAX_VALUES
        if len(values) <= MAX_VALUES:
            # Pickling large values only to learn their size would double the memory.
            size = sum(map(operator.length_hint, values)) if self.has_strings or self.has_pickles else 0
            if size <= room:
                text = f"\t{WITH_PICKLES if self.has_pickles else PLAIN}{len(values)} {pickled(values)}\n"
                size = len(text)
                if size <= room:
                    self.output.write(key + text)
                    self.uncounted += len(values) - 1
                    return
            step = max(len(values) * room // (2 * size), 1)
        for start in range(0, len(values), step):
            self.write(key, values[start : start + step])


def uncounted_in(lines: str) -> int:
    """Returns by how many the pairs in this text outnumber its lines."""
    sizes = BATCH_START.findall(lines)
    return sum(map(int, sizes)) - len(sizes)


def decode_lines(lines: str) -> Iterator[Batch]:
    """Returns the batches in a text that lacks the end of its last line."""
    fields = lines.replace("\n", "\t").split("\t")
    keys = watch("lines", fields[::2])
    try:
        # Counts are the most common values, and need no call of a Python function.
        return zip(keys, zip(list(map(int, fields[1::2]))))
    except ValueError:
        return zip(keys, map(decode_values, fields[1::2]))


def decode_values(text: str) -> Iterable[Any]:
    tag = text[0]
    if tag <= "9":
        return (int(text),)
    if tag == "p":
        # The user's objects are made only when reduce asks for them, so that an error names the key.
        return map(decode_value, (text,))
    if tag >= "a":
        return (decode_value(text),)
    values: Iterator[Any] = watch("values", unpickled(text.partition(" ")[2]))
    return values if tag == PLAIN else map(restore, values)
