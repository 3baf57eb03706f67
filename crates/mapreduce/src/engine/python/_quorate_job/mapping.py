"""Calls map, groups and combines its pairs, and passes them on. `engine/python/groups.rs` describes their form."""

from __future__ import annotations

import io
import pickle

from .functions import check_combiner
from .inputs import position
from .keys import describe, restore
from .report import fail, gauges, shown, watch
from .values import PLAIN, Values, restored

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

    from .functions import Function
    from .inputs import Portions

    # Takes a list with three items for each key.
    Write = Callable[[list[Any]], object]

# A mapper writes its pairs when they take this much memory.
GROUPS_BYTES = 32 << 20
# It checks that in such steps, and writes about as much at once, because writing takes a copy.
STEP_BYTES = 1 << 20
# With a combiner, it writes them at this much for each key, while the values are still in the processor's cache.
COMBINED_KEY_BYTES = 16 << 10
# The estimated memory of a key, a value and an item of a tuple, besides their text.
KEY_BYTES = 200
VALUE_BYTES = 40
ITEM_BYTES = 60
# What a str needs in addition, compared with an int.
TEXT_BYTES = 24
# The combiner is checked with this many keys of a task.
CHECKED_KEYS = 50


def fail_at_record(error: BaseException, path: str, record: Any) -> NoReturn:
    if isinstance(record, io.IOBase):
        fail(error, f"in map_file, at {path}")
    if position.whole_row and not position.batch_line:
        record = position.whole_row()
    row = record[0] if position.batch_line and record else record
    hint = ""
    if isinstance(error, KeyError) and isinstance(row, dict) and error.args and error.args[0] not in row:
        similar = [name for name in row if str(name).casefold() == str(error.args[0]).casefold()]
        hint = f"this file spells the name {similar[0]!r}\n" if similar else f"the record has {shown(list(row))}\n"
    if position.batch_line:
        fail(error, f"{hint}in map_batch, at the records from {path}, {position.describe(path, position.batch_line)}")
    line = position.line()
    fail(error, f"{hint}in map, at {path}{', ' + position.describe(path, line) if line > 0 else ''}: {shown(record)}")


def check_pair(pair: Any) -> None:
    if isinstance(pair, (str, bytes, dict, set, frozenset)):
        raise TypeError(f"{shown(pair)} is not a pair")


class Groups:
    """The pairs that a mapper holds. A value that map could change later is pickled at once."""

    def __init__(self, combine: Function | None, write: Write) -> None:
        self.combine = combine
        self.write = write
        # Python's own equality groups the values, so each key is encoded only once.
        self.by_key: dict[Any, list[Any]] = {}
        # For the keys other than a str: the key as it travels, and the same list, by the text of the key.
        self.by_text: dict[str, tuple[Any, list[Any]]] = {}
        self.has_pickles = False
        self.bytes = 0
        self.checks = CHECKED_KEYS

    def grow(self, size: int) -> None:
        """Notes the memory of further pairs, and flushes all if they are enough."""
        self.bytes += size
        if self.bytes >= GROUPS_BYTES or (self.combine and self.bytes >= COMBINED_KEY_BYTES * len(self.by_key)):
            self.flush()

    def pickled(self, value: Any) -> tuple[bytes, int]:
        """Returns a value as it is held, and its memory."""
        self.has_pickles = True
        data = pickle.dumps(value, 4)
        return data, VALUE_BYTES + len(data)

    def add_key(self, key: Any) -> tuple[list[Any], int]:
        """Returns the list for a key that is not a str and was not found, and the memory that it has taken."""
        text, travelling = describe(key)
        _, values = self.by_text.setdefault(text, (travelling, []))
        try:
            self.by_key[key] = values
        except TypeError:
            # A list is only found by its text.
            if values:
                return values, 0
        return values, 2 * (KEY_BYTES + len(text))

    def flush(self) -> None:
        """Combines the values, writes them, and forgets them."""
        groups = [("s" + key, None, values) for key, values in self.by_key.items() if type(key) is str]
        groups += [(text, key, values) for text, (key, values) in self.by_text.items()]
        self.by_key.clear()
        self.by_text.clear()
        step = 1 + sum([len(group[2]) for group in groups]) * STEP_BYTES // (self.bytes + STEP_BYTES)
        self.bytes = count = 0
        items: list[Any] = []
        for text, key, values in watch("groups", groups):
            if self.combine and len(values) > 1:
                self.checks -= 1
                values[:] = self.combined(self.combine, text, restore(text, key), values, self.checks >= 0)
            if len(values) > step:
                for at in range(0, len(values), step):
                    self.write([text, key, values[at : at + step]])
                continue
            items += text, key, values
            count += len(values)
            if count >= step:
                self.write(items)
                items, count = [], 0
        self.write(items)
        # The watched iterator refers to the list.
        groups.clear()

    def combined(self, combine: Function, text: str, key: Any, values: list[Any], is_checked: bool) -> list[Any]:
        results: list[Any] = []
        gauges["combined"] = results.__len__
        try:
            if self.has_pickles:
                values = restored(values)
            if is_checked:
                check_combiner(combine, key, values)
            for pair in combine(key, Values(values)):
                if type(pair) is not tuple:
                    check_pair(pair)
                new_key, value = pair
                if new_key is not key and describe(new_key)[0] != text:
                    raise ValueError(
                        f"combine changes the key to {shown(new_key)}, but runs only for some pairs; change the key in"
                        " map or in reduce instead"
                    )
                results.append(value if is_plain(value) else pickle.dumps(value, 4))
        except BaseException as error:
            fail(error, f"in combine, at the key {shown(key)}")
        return results


def is_plain(value: Any) -> bool:
    return PLAIN.issuperset(map(type, value)) if type(value) is tuple else type(value) in PLAIN


def run_map(function: Function, combine: Function | None, portions: Portions, write: Write) -> None:
    groups = Groups(combine, write)
    by_key = groups.by_key
    find = by_key.get
    room = STEP_BYTES
    gauges["pairs"] = lambda: room
    # The most common value needs no look at its type.
    one: Any = 1
    plain = PLAIN
    for path, records in portions:
        for record in records:
            try:
                for pair in function(path, record):
                    if type(pair) is not tuple:
                        check_pair(pair)
                    key, value = pair
                    # This is `is_plain` without its calls.
                    if value is one:
                        size = VALUE_BYTES
                    elif type(value) is tuple:
                        size = VALUE_BYTES + ITEM_BYTES * len(value)
                        for item in value:
                            if type(item) is str:
                                size += len(item)
                            elif type(item) not in plain:
                                value, size = groups.pickled(value)
                                break
                    elif type(value) is str:
                        size = VALUE_BYTES + TEXT_BYTES + len(value)
                    elif type(value) in plain:
                        size = VALUE_BYTES
                    else:
                        value, size = groups.pickled(value)
                    try:
                        values = find(key)
                    except TypeError:
                        values = None
                    if values is not None:
                        values.append(value)
                    elif type(key) is str:
                        by_key[key] = [value]
                        size += KEY_BYTES + 2 * len(key)
                    else:
                        values, key_bytes = groups.add_key(key)
                        values.append(value)
                        size += key_bytes
                    room -= size
                    if room < 0:
                        groups.grow(STEP_BYTES - room)
                        room = STEP_BYTES
            except BaseException as error:
                fail_at_record(error, path, record)
    groups.flush()
