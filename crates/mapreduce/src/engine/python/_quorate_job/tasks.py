"""The loops of map and reduce tasks."""

from __future__ import annotations

import gc
import io
import itertools
import json
import marshal
import os
import pickle
import sys

from . import inputs
from .files import FileWatch
from .functions import checked, hide_unrelated, keep_modules_until_exit, load
from .mapping import fail_at_record, run_map
from .report import InputError, fail, gauges, shown, start_reporting_progress, stop, tell, watch
from .values import CONTINUES, HAS_PICKLES, Chunks, LargeValues, Values, restored

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO, TextIO

    from .functions import Function
    from .inputs import Portions

    # A key and some of its values as they travel, and their flags.
    Group = tuple[Any, list[Any], int]

INPUT_DESCRIPTOR = 3
OUTPUT_DESCRIPTOR = 4
# The last version without references between objects.
MARSHAL_VERSION = 2
# A mapper holds many lists, which the garbage collector would search again and again.
OBJECTS_PER_COLLECTION = 5_000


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


def run_reduce(function: Function, groups: Iterator[Group], line_of: Callable[[Any], str], output: TextIO) -> None:
    written = 0
    gauges["written"] = lambda: written
    write = output.write
    for travelling, items, flags in groups:
        key = travelling
        try:
            if type(key) is bytes:
                key = pickle.loads(key)
            if flags & CONTINUES:
                values: Values = LargeValues(store_chunks(items, flags, groups))
            else:
                values = Values(restored(items) if flags else items)
            for item in function(key, values):
                write(line_of(item) + "\n")
                written += 1
        except BaseException as error:
            fail(error, f"in reduce, at the key {shown(key)}")


def store_chunks(items: list[Any], flags: int, groups: Iterator[Group]) -> Chunks:
    chunks = Chunks()
    chunks.add(items, flags)
    while flags & CONTINUES:
        _, items, flags = next(groups)
        chunks.add(items, flags)
    return chunks


def read_groups(source: BinaryIO) -> Iterator[Group]:
    frames = inputs.read_frames(source)
    return itertools.chain.from_iterable(watch("groups", marshal.loads(data)) for _, data in frames)


def shuffle(items: Iterable[Any], reverse: bool) -> dict[str, Group]:
    """Does in memory what the engine does between tasks. Returns the groups by the texts of their keys."""
    groups: dict[str, Group] = {}
    unread = iter(items)
    for text, key, values in zip(unread, unread, unread):
        groups.setdefault(text, (text[1:] if key is None else key, [], HAS_PICKLES))[1].extend(values)
    return {text: groups[text] for text in sorted(groups, reverse=reverse)}


def take_terminal(descriptors: list[int], parent: int) -> None:
    # Only the process group of the command may read from its terminal.
    os.setpgid(0, os.getpgid(parent))
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)


def find_map(file: str, names: dict[str, Any], reads_files: bool) -> tuple[Function, bool]:
    """Returns the function that gets the records, and whether it takes batches of them."""
    if not reads_files and callable(names.get("map")) and callable(names.get("map_batch")):
        stop(f"{file} has both map and map_batch; rename the one that the job should not call itself")
    for name in ["map_file"] if reads_files else ["map", "map_batch"]:
        if callable(names.get(name)):
            return checked(name, names[name]), name == "map_batch"
    if not callable(names.get("map_file")):
        stop(f"{file} has no function {'map_file(path, file)' if reads_files else 'map(path, line)'}")
    stop(f"{file} has map_file instead of map; run the job with --format file")


def main(role: str, file: str, settings_text: str = "{}") -> None:
    settings = json.loads(settings_text)
    if os.environ.pop("quorate_framed_input", None) != "objects":
        stop("this worker is too old for the job; upgrade all workers")
    sys.argv = [file]
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    if settings.get("terminal"):
        take_terminal(**settings["terminal"])
    else:
        # One buffer keeps the order of what the functions print.
        sys.stdout = sys.stderr
    # All modules are imported before the files of the user can hide the standard library.
    read_records = inputs.reader(settings)
    if role != "map":
        from .output import line_maker

        make_lines = line_maker(settings)
    hide_unrelated(settings.get("neighbours", []))
    files = FileWatch(settings.get("caller", ""), settings.get("job_path", file))
    # The modules stay to the end, so the garbage collector need not search them, not even at the exit.
    gc.freeze()
    names = load(file)
    mapper, takes_batches = find_map(file, names, settings.get("format") == "file")
    if role != "map-only" and not callable(names.get("reduce")):
        stop(f"{file} has no function reduce(key, values); add it, or run the job with --reducers 0")
    if settings["batch_size"] and not takes_batches:
        stop(f"--batch-size needs a function map_batch(path, records) instead of the map in {file}")
    combine = None if names.get("combine") is None else checked("combine", names["combine"])

    def read(source: BinaryIO) -> Portions:
        # A debugger must see whole rows.
        function = None if takes_batches or settings.get("terminal") else names.get("map")
        portions = read_records(source, {**settings, "function": function})
        size = settings["batch_size"] or inputs.DEFAULT_BATCH_SIZE
        return inputs.in_batches(portions, size) if takes_batches else portions

    start_reporting_progress()
    size = inputs.BUFFER_BYTES
    with open(INPUT_DESCRIPTOR, "rb") as source, open(
        OUTPUT_DESCRIPTOR, "w", size, "utf-8", "surrogateescape"
    ) as output:
        try:
            if role == "map":
                write = output.buffer.write
                run_map(mapper, combine, read(source), lambda items: write(marshal.dumps(items, MARSHAL_VERSION)))
            elif role == "map-only":
                with make_lines as line_of:
                    run_map_only(mapper, read(source), line_of, output)
            else:
                groups = read_groups(source)
                if role == "all":
                    items: list[Any] = []
                    run_map(mapper, combine, read(source), items.extend)
                    groups = iter(shuffle(items, settings["reverse"]).values())
                with make_lines as line_of:
                    run_reduce(checked("reduce", names["reduce"]), groups, line_of, output)
        except InputError as error:
            stop(str(error))
    keep_modules_until_exit()
    files.check_written_files()
    tell("reporter:status:complete")
