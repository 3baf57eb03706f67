"""The loops of map and reduce tasks."""

from __future__ import annotations

import functools
import gc
import io
import itertools
import json
import operator
import os
import pickle
import sys

from . import inputs
from .batches import MAX_BYTES, BatchWriter, decode_lines, restore, uncounted_in
from .files import FileWatch
from .functions import check_combiner, checked, hide_unrelated, keep_modules_until_exit, load
from .pairs import EXACT, decode_key, encode_key, encode_value, escape
from .report import InputError, count, fail, gauges, shown, start_reporting_progress, stop, tell, warn, watch
from .values import values_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO, NoReturn, TextIO

    from .batches import Batch, Held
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


def held_key(key: Any) -> str | bytes:
    """Encodes a key other than a str, because a dict takes 1, 1.0 and True for one key."""
    text = encode_key(key)
    # NumPy's strings share the list of the plain ones, which keeps the order of the values.
    return str(decode_key(text)) if text[0] == "s" and EXACT not in text else text.encode(errors="surrogatepass")


def run_map(function: Function, combine: Function | None, portions: Portions, output: BatchWriter) -> None:
    groups: dict[str | bytes, list[Held]] = {}
    room = GROUPS_BYTES
    gauges["pairs"] = lambda: room
    # The most common value needs no look at its type.
    one: Any = 1
    for path, records in portions:
        for record in records:
            try:
                for pair in function(path, record):
                    if type(pair) is not tuple:
                        check_pair(pair)
                    key, value = pair
                    if type(key) is not str:
                        key = held_key(key)
                    if value is not one and type(value) is not float and type(value) is not int:
                        if type(value) is str:
                            output.has_strings = True
                        else:
                            value = pickle.dumps(value, 4)
                            output.has_pickles = True
                        room -= TEXT_BYTES + len(value)
                    values = groups.get(key)
                    if values is None:
                        groups[key] = [value]
                        room -= KEY_BYTES + len(key)
                    else:
                        values.append(value)
                    room -= VALUE_BYTES
                    if room < 0:
                        write_groups(groups, combine, output)
                        room = GROUPS_BYTES
            except BaseException as error:
                fail_at_record(error, path, record)
    write_groups(groups, combine, output)


def write_groups(groups: dict[str | bytes, list[Held]], combine: Function | None, output: BatchWriter) -> None:
    """Combines the values that a mapper holds, writes them, and forgets them."""
    checks = CHECKED_KEYS
    write = output.output.write
    combined = 0
    gauges["combined"] = lambda: combined
    # A watched iterator over the values would keep the last ones in memory.
    for held, values in zip(watch("groups", groups), groups.values()):
        if type(held) is str:
            text = "s" + (held if held.isprintable() else escape(held))
        else:
            text = held.decode(errors="surrogatepass")
        if len(values) == 1 and type(value := values[0]) is not bytes:
            write(f"{text}\t{value if type(value) is int else encode_value(value)}\n")
            continue
        if combine is None or len(values) == 1:
            output.write(text, values)
            continue
        key = held if type(held) is str else decode_key(text)
        decoded = list(map(restore, values)) if output.has_pickles else values
        try:
            if checks:
                checks -= 1
                check_combiner(combine, key, decoded)
            for pair in combine(key, values_of((watch("values", decoded),))):
                combined += 1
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
    written = 0
    gauges["written"] = lambda: written
    for path, records in portions:
        for record in records:
            try:
                for item in function(path, record):
                    output.write(line_of(item) + "\n")
                    written += 1
            except BaseException as error:
                fail_at_record(error, path, record)


def run_reduce(function: Function, batches: Iterable[Batch], line_of: Callable[[Any], str], output: TextIO) -> None:
    values_in = operator.itemgetter(1)
    previous = ""
    written = 0
    gauges["written"] = lambda: written
    for text, group in itertools.groupby(batches, operator.itemgetter(0)):
        if (EXACT in text or EXACT in previous) and text.partition(EXACT)[0] == previous.partition(EXACT)[0]:
            warn(
                "keys that are equal but differ in their types (like 5 and 5.0 or 1 and True) were reduced separately",
                "convert them to one type in map",
            )
        previous = text
        try:
            key = text[1:] if text[0] == "s" and text.isprintable() else decode_key(text)
            for item in function(key, values_of(map(values_in, group))):
                output.write(line_of(item) + "\n")
                written += 1
        except BaseException as error:
            fail(error, f"in reduce, at the key {shown(decode_key(text))}")


def read_pairs(source: BinaryIO) -> Iterator[Iterator[Batch]]:
    uncounted = 0
    for block in inputs.read_blocks(source, "surrogatepass"):
        uncounted += uncounted_in(block)
        yield decode_lines(block)
    count("reduce input records", uncounted)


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
    if settings.get("format") == "jsonl":
        return functools.partial(inputs.read_json_lines, settings=settings)
    return inputs.read_files if settings.get("format") == "file" else inputs.read_lines


def find_map(file: str, names: dict[str, Any], reads_files: bool) -> Function:
    if not reads_files and callable(names.get("map")):
        return checked("map", names["map"])
    if not callable(names.get("map_file")):
        stop(f"{file} has no function {'map_file(path, file)' if reads_files else 'map(path, line)'}")
    if not reads_files:
        stop(f"{file} has map_file instead of map; run the job with --format file")
    return checked("map_file", names["map_file"])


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
    hide_unrelated(settings.get("neighbours", []))
    files = FileWatch(settings.get("caller", ""), settings.get("job_path", file))
    # The modules stay to the end, so the garbage collector need not search them, not even at the exit.
    gc.freeze()
    names = load(file)
    mapper = find_map(file, names, settings.get("format") == "file")
    if role != "map-only" and not callable(names.get("reduce")):
        stop(f"{file} has no function reduce(key, values); add it, or run the job with --reducers 0")
    combine = None if names.get("combine") is None else checked("combine", names["combine"])

    def map_into(batches: BatchWriter, source: BinaryIO) -> None:
        run_map(mapper, combine, read(source), batches)

    def reduce_into(output: TextIO, batches: Iterable[Batch]) -> None:
        with line_maker(settings) as line_of:
            run_reduce(checked("reduce", names["reduce"]), batches, line_of, output)

    start_reporting_progress()
    errors = "surrogatepass" if role == "map" else "surrogateescape"
    size = inputs.BUFFER_BYTES
    with open(INPUT_DESCRIPTOR, "rb") as source, open(OUTPUT_DESCRIPTOR, "w", size, "utf-8", errors) as output:
        try:
            if role == "map":
                # A sample has no batches, because the ranges depend on how often each key occurs.
                batches = BatchWriter(output, 0 if inputs.IS_SAMPLE else settings.get("row_limit", MAX_BYTES))
                map_into(batches, source)
                count("map output records", batches.uncounted)
            elif role == "map-only":
                with line_maker(settings) as line_of:
                    run_map_only(mapper, read(source), line_of, output)
            elif role == "reduce":
                reduce_into(output, itertools.chain.from_iterable(read_pairs(source)))
            else:
                pairs = io.StringIO()
                map_into(BatchWriter(pairs, MAX_BYTES), source)
                reduce_into(output, decode_lines("\n".join(shuffle(pairs, settings["reverse"]))))
        except InputError as error:
            stop(str(error))
    keep_modules_until_exit()
    files.warn_of_written_files()
    tell("reporter:status:complete")
