"""The loops of map and reduce tasks."""

from __future__ import annotations

import _thread
import functools
import gc
import io
import itertools
import json
import operator
import os
import sys

from . import inputs
from .functions import check_combiner, checked, load
from .pairs import EXACT, decode_key, decode_value, encode_key, encode_value, escape
from .report import InputError, each_is_progress, fail, report_progress, shown, stop, tell, warn, watch
from .values import values_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO, NoReturn, TextIO

    from .functions import Function
    from .inputs import Portions

INPUT_DESCRIPTOR = 3
OUTPUT_DESCRIPTOR = 4
# A mapper writes its pairs when they take this much memory.
GROUPS_BYTES = 32 << 20
# The estimated memory of a key and of a value, besides their text.
KEY_BYTES = 200
VALUE_BYTES = 40
# What a str needs in addition, compared with an int.
TEXT_BYTES = 32
# The combiner is checked with this many keys of each portion of pairs.
CHECKED_KEYS = 20
# A mapper holds many lists, which the garbage collector would search again and again.
OBJECTS_PER_COLLECTION = 20_000


def fail_at_record(error: BaseException, path: str, record: Any) -> NoReturn:
    if isinstance(record, io.IOBase):
        fail(error, f"in map_file, at {path}")
    fail(error, f"in map, at this line of {path}: {shown(record)}")


def check_pair(pair: Any) -> None:
    if isinstance(pair, (str, bytes, dict, set, frozenset)):
        raise TypeError(f"{shown(pair)} is not a pair")


def run_map(function: Function, combine: Function | None, portions: Portions, output: TextIO) -> None:
    # Keys other than str are encoded at once, because a dict takes 1, 1.0 and True for one key. So are values other
    # than int, because the function may change them later, and their size is unknown.
    groups: dict[str | bytes, list[int | str]] = {}
    room = GROUPS_BYTES
    has_only_ints = True
    for path, records in portions:
        for record in records:
            try:
                for pair in function(path, record):
                    if type(pair) is not tuple:
                        check_pair(pair)
                    key, value = pair
                    if type(key) is not str:
                        key = encode_key(key)
                        # NumPy's strings share the list of the plain ones, which keeps the order of the values.
                        is_text = key[0] == "s" and EXACT not in key
                        key = decode_key(key) if is_text else key.encode(errors="surrogatepass")
                    if type(value) is not int:
                        value = encode_value(value)
                        room -= TEXT_BYTES + len(value)
                        has_only_ints = False
                    values = groups.get(key)
                    if values is None:
                        groups[key] = [value]
                        room -= KEY_BYTES + len(key)
                    else:
                        values.append(value)
                    room -= VALUE_BYTES
                    if room < 0:
                        write_groups(groups, combine, has_only_ints, output)
                        room = GROUPS_BYTES
            except BaseException as error:
                fail_at_record(error, path, record)
    write_groups(groups, combine, has_only_ints, output)


def write_groups(
    groups: dict[str | bytes, list[int | str]], combine: Function | None, has_only_ints: bool, output: TextIO
) -> None:
    """Combines the values that a mapper holds, writes them, and forgets them."""
    checks = CHECKED_KEYS
    write = output.write
    # A watched iterator over the values would keep the last ones in memory.
    for held_key, values in zip(watch("groups", groups), groups.values()):
        text = "s" + escape(held_key) if type(held_key) is str else held_key.decode(errors="surrogatepass")
        if combine is None or len(values) == 1:
            for value in values:
                write(f"{text}\t{value}\n")
            continue
        key = held_key if type(held_key) is str else decode_key(text)
        decoded = values if has_only_ints else [decode_value(v) if isinstance(v, str) else v for v in values]
        try:
            if checks:
                checks -= 1
                check_combiner(combine, key, decoded)
            for pair in combine(key, values_of(decoded)):
                if type(pair) is not tuple:
                    check_pair(pair)
                new_key, value = pair
                if type(value) is not int:
                    value = encode_value(value)
                write(f"{text if new_key is key else combined_key(new_key, text)}\t{value}\n")
        except BaseException as error:
            fail(error, f"in combine, at the key {shown(key)}")
    groups.clear()


def combined_key(key: Any, original: str) -> str:
    text = encode_key(key)
    if text != original:
        warn("combine changes keys but runs only for some pairs", "change the key in map or in reduce instead")
    return text


def run_map_only(function: Function, portions: Portions, line_of: Callable[[Any], str], output: TextIO) -> None:
    for path, records in portions:
        for record in records:
            try:
                for item in function(path, record):
                    output.write(line_of(item) + "\n")
            except BaseException as error:
                fail_at_record(error, path, record)


def run_reduce(function: Function, lines: Iterable[str], line_of: Callable[[Any], str], output: TextIO) -> None:
    value_of = operator.itemgetter(2)
    previous = ""
    for text, pairs in itertools.groupby(map(str.partition, lines, itertools.repeat("\t")), operator.itemgetter(0)):
        if (EXACT in text or EXACT in previous) and text.partition(EXACT)[0] == previous.partition(EXACT)[0]:
            warn(
                "keys that are equal but differ in their types (like 5 and 5.0 or 1 and True) were reduced separately",
                "convert them to one type in map",
            )
        previous = text
        try:
            for item in function(decode_key(text), values_of(map(decode_value, map(value_of, pairs)))):
                output.write(line_of(item) + "\n")
        except BaseException as error:
            fail(error, f"in reduce, at the key {shown(decode_key(text))}")


def shuffle(pairs: io.StringIO, reverse: bool) -> list[str]:
    """Does in memory what the engine does between tasks."""
    return sorted(pairs.getvalue().split("\n")[:-1], key=lambda line: line.partition("\t")[0], reverse=reverse)


def take_terminal(descriptors: list[int], parent: int) -> None:
    # Only the process group of the command may read from its terminal.
    os.setpgid(0, os.getpgid(parent))
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


def reader(settings: dict[str, Any]) -> Callable[[BinaryIO], Portions]:
    if settings.get("format") == "csv":
        from .tables import read_tables

        return functools.partial(read_tables, settings=settings)
    return {"jsonl": inputs.read_json_lines, "file": inputs.read_files}.get(
        settings.get("format", ""), inputs.read_lines
    )


def find_map(file: str, names: dict[str, Any], reads_files: bool) -> Function:
    if not reads_files and callable(names.get("map")):
        return checked("map", names["map"])
    if not callable(names.get("map_file")):
        stop(f"{file} has no function {'map_file(path, file)' if reads_files else 'map(path, line)'}")
    if not reads_files:
        stop(f"{file} has map_file instead of map; run the job with --format file")
    map_file = checked("map_file", names["map_file"])

    def call(path: str, content: BinaryIO) -> Iterator[Any]:
        return each_is_progress("pairs", map_file(path, content))

    return call


def main(role: str, file: str, settings_text: str = "{}") -> None:
    settings = json.loads(settings_text)
    sys.argv = [file]
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    if settings.get("terminal"):
        take_terminal(**settings["terminal"])
    else:
        # One buffer keeps the order of what the functions print.
        sys.stdout = sys.stderr
    # All modules are imported before the files of the user can hide the standard library.
    read = reader(settings)
    if role != "map":
        from .output import line_maker
    names = load(file)
    mapper = find_map(file, names, settings.get("format") == "file")
    if role != "map-only" and not callable(names.get("reduce")):
        stop(f"{file} has no function reduce(key, values); add it, or run the job with --reducers 0")
    combine = None if names.get("combine") is None else checked("combine", names["combine"])
    _thread.start_new_thread(report_progress, ())
    errors = "surrogatepass" if role == "map" else "surrogateescape"
    size = inputs.BUFFER_BYTES
    with open(INPUT_DESCRIPTOR, "rb") as source, open(OUTPUT_DESCRIPTOR, "w", size, "utf-8", errors) as output:
        try:
            if role == "map":
                run_map(mapper, combine, read(source), output)
            elif role == "map-only":
                run_map_only(mapper, read(source), line_maker(settings), output)
            elif role == "reduce":
                lines = itertools.chain.from_iterable(inputs.read_blocks(source, "surrogatepass"))
                run_reduce(checked("reduce", names["reduce"]), lines, line_maker(settings), output)
            else:
                pairs = io.StringIO()
                run_map(mapper, combine, read(source), pairs)
                lines_in_order = shuffle(pairs, settings["reverse"])
                run_reduce(checked("reduce", names["reduce"]), lines_in_order, line_maker(settings), output)
        except InputError as error:
            stop(str(error))
    tell("reporter:status:complete")
