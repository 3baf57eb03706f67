"""Runs the functions of a job on a sample: as a plain loop, and as tasks. Each gets a process of its own."""

from __future__ import annotations

import binascii
import io
import itertools
import math
import os
import pickle
import shutil
import sys
import time

from .files import FileWatch
from .functions import checked, load
from .keys import describe, restore
from .mapping import check_pair, fail_at_record, run_map
from .output import json_line, text_line
from .report import WORKER, WORKING_DIRECTORY, fail, shown, stop, unnamed_file
from .tasks import find_map, run_map_only, run_reduce, shuffle
from .values import ENDLESS, SPARE_PASSES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO

    from .sample import Sample
    from .tasks import Group

    # The lines of the output for the text of each key. Without reducers, those for the number of each record.
    Output = dict[Any, list[str]]
    # For the text of equal keys, the first key and all values.
    Groups = dict[str, tuple[Any, list[Any]]]

TASKS = 3
# The plain loop shortens the sample to about this many pairs. No call of map gives more, either.
MAX_PAIRS = 300_000
# It also shortens the sample to this time in map, and leaves out further keys when reduce has taken as long.
MAX_SECONDS = 10


class TrialError(Exception):
    """A process has failed. The message is what it has reported."""


class ValuesList(list):  # type: ignore[type-arg]
    """The values in the plain loop. A job may rely on `next(values)`, so that takes the first one away."""

    def __init__(self, values: list[Any]) -> None:
        super().__init__(values)
        self.passes_left = len(values) + SPARE_PASSES
        self.last_pass: Iterator[Any] | None = None

    def __next__(self) -> Any:
        if self.last_pass:
            return next(self.last_pass)
        if not self:
            raise StopIteration
        return self.pop(0)

    def __iter__(self) -> Iterator[Any]:
        self.passes_left -= 1
        if self.passes_left < 0:
            raise RuntimeError(ENDLESS)
        self.last_pass = super().__iter__()
        return self.last_pass

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self[:],)


def remove_all_but(names: list[str]) -> None:
    for name in set(os.listdir(WORKING_DIRECTORY)).difference(names):
        path = os.path.join(WORKING_DIRECTORY, name)
        if os.path.isdir(path) and not os.path.islink(path):
            shutil.rmtree(path, ignore_errors=True)
        else:
            os.unlink(path)


def deal(count: int, tasks: int) -> list[int]:
    """Returns a task for each item. Neighbours get different ones, in no period that the input could share."""
    chosen = list(range(min(count, tasks)))
    while len(chosen) < count:
        step = 1 + binascii.crc32(str(len(chosen)).encode()) % max(tasks - 1, 1)
        chosen.append((chosen[-1] + step) % tasks)
    return chosen


class Functions:
    """The functions of the job, just imported."""

    def __init__(self, file: str, settings: dict[str, Any]) -> None:
        names = load(file)
        self.whole_map, self.takes_batches = find_map(file, names, settings["format"] == "file")
        if settings["reducers"] != 0 and not callable(names.get("reduce")):
            stop(f"{file} has no function reduce(key, values); add it, or run the job with --reducers 0")
        self.reduce = checked("reduce", names.get("reduce"))  # type: ignore[arg-type]
        self.combine = None if names.get("combine") is None else checked("combine", names["combine"])

    def map(self, path: str, record: Any) -> Iterator[Any]:
        if isinstance(record, io.IOBase):
            # The processes share the position of a file on the disk.
            record.seek(0)
        return itertools.islice(self.whole_map(path, [record] if self.takes_batches else record), MAX_PAIRS)


class Trials:
    def __init__(self, file: str, settings: dict[str, Any], sample: Sample) -> None:
        self.file = file
        self.settings = settings
        self.sample = sample
        self.records = sample.records
        self.has_reducers = settings["reducers"] != 0
        # The lines of CSV depend on which row is the first of a file.
        self.line_of = json_line if settings["output_format"] == "jsonl" else text_line
        # The plain loop finds these out.
        self.pairs = 0
        self.has_combiner = False
        self.last_key: str | None = None
        self.joins_inputs = False
        # The keys at which reduce fails in the plain loop.
        self.failed_keys: set[str] = set()
        self.shown_keys: dict[str, str] = {}

    def in_process(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Calls `work` in a new process that imports the job."""
        shipped = os.listdir(WORKING_DIRECTORY)
        with unnamed_file() as result, unnamed_file() as messages:
            child = os.fork()
            if child == 0:
                try:
                    os.dup2(messages.fileno(), WORKER)
                    self.as_child(work, arguments, result)
                except BaseException as error:
                    fail(error, "in the check")
                finally:
                    os._exit(0)
            _, status = os.waitpid(child, 0)
            remove_all_but(shipped)
            messages.seek(0)
            lines = messages.read().decode(errors="replace").split("\n")
            result.seek(0)
            data = result.read()
        if status or not data:
            error_text = "\n".join(line for line in lines if line and not line.startswith("reporter:"))
            raise TrialError(error_text or "the process has ended before the functions had returned")
        return pickle.loads(data)

    def as_child(self, work: Callable[..., Any], arguments: tuple[Any, ...], result: BinaryIO) -> None:
        # Everything would be printed several times.
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, 1)
        os.dup2(nowhere, 2)
        sys.argv = [self.file]
        files = FileWatch(self.settings["caller"], self.settings["job_path"])
        outcome = work(Functions(self.file, self.settings), *arguments)
        files.check_written_files()
        pickle.dump(outcome, result)
        result.flush()

    def first_plain_loop(self) -> Output:
        """Returns the output of one process with lists, without the keys at which reduce fails. Shortens the sample to
        what that has had room and time for."""
        output, used, found = self.in_process(self.first_loop)
        self.sample.keep(used)
        self.pairs, self.has_combiner, self.last_key, self.joins_inputs, self.failed_keys, self.shown_keys = found
        return dict(output)

    def first_loop(self, functions: Functions) -> tuple[Output, list[int], tuple[Any, ...]]:
        output, groups, used = self.map_loop(functions, self.sample.allowances())
        deadline = None
        for group in self.in_order(groups):
            try:
                output[group] = self.reduced(functions, *groups[group])
            except BaseException:
                self.failed_keys.add(group)
            deadline = deadline or time.monotonic() + MAX_SECONDS
            if time.monotonic() > deadline:
                self.last_key = group
                break
        has_combiner = functions.combine is not None
        keys = {text: shown(key) for text, (key, _) in groups.items()}
        return output, used, (self.pairs, has_combiner, self.last_key, self.joins_inputs, self.failed_keys, keys)

    def plain_loop(self, left_out: set[str]) -> Output:
        """Repeats the plain loop without some keys, and fails if reduce does."""
        return dict(self.in_process(self.loop, left_out))

    def loop(self, functions: Functions, left_out: set[str]) -> Output:
        output, groups, _ = self.map_loop(functions, [math.inf] * len(self.records))
        for group in self.in_order(groups.keys() - left_out):
            try:
                output[group] = self.reduced(functions, *groups[group])
            except BaseException as error:
                fail(error, f"in reduce, at the key {shown(groups[group][0])}")
        return output

    def map_loop(self, functions: Functions, allowances: list[float]) -> tuple[Output, Groups, list[int]]:
        """Returns the output of a job without reducers, the values of each key, and the records that were used."""
        output: Output = {}
        groups: Groups = {}
        first_inputs: dict[str, int] = {}
        used: list[int] = []
        inputs = self.sample.inputs
        self.pairs = 0
        began = None
        spent = 0.0
        for number, (path, record) in enumerate(self.records):
            if spent >= allowances[number] and inputs[number] == inputs[used[-1]]:
                continue
            try:
                for item in functions.map(path, record):
                    self.pairs += 1
                    if self.has_reducers:
                        check_pair(item)
                        key, value = item
                        group, key = describe(key)
                        # A job may rely on the copy that a task makes at the `yield`.
                        groups.setdefault(group, (restore(group, key), []))[1].append(pickle.loads(pickle.dumps(value)))
                        self.joins_inputs |= first_inputs.setdefault(group, inputs[number]) != inputs[number]
                    else:
                        output.setdefault(len(used), []).extend(self.line_of(item).split("\n"))
            except BaseException as error:
                fail_at_record(error, path, record)
            used.append(number)
            # The first call may load a table.
            began = began or time.monotonic()
            spent = max(self.pairs / MAX_PAIRS, (time.monotonic() - began) / MAX_SECONDS)
        return output, groups, used

    def reduced(self, functions: Functions, key: Any, values: list[Any]) -> list[str]:
        items = functions.reduce(key, ValuesList(values))
        return [line for item in items for line in self.line_of(item).split("\n")]

    def in_order(self, keys: Iterable[str]) -> list[str]:
        """Sorts keys, and drops those for which the plain loop has had no time."""
        is_reversed = self.settings["reverse"]
        last = self.last_key
        in_time = (key for key in keys if last is None or (key >= last if is_reversed else key <= last))
        return sorted(in_time, reverse=is_reversed)

    def shares(self) -> list[list[int]]:
        """Returns the numbers of the records of each map task. Divides only the files that the job may divide."""
        settings = self.settings
        numbers = range(len(self.records))
        files = [list(same) for _, same in itertools.groupby(numbers, lambda number: self.records[number][0])]
        has_header = settings["header"] and settings["format"] == "lines"
        # Each unit has the header that a task needs with it, and its records.
        units: list[tuple[list[int], list[int]]] = []
        for file in files:
            if settings["whole_files"] or len(file) == 1:
                units.append(([], file))
            else:
                header = file[:1] if has_header else []
                units += [(header, [number]) for number in file[len(header) :]]
        shares: list[set[int]] = [set() for _ in range(TASKS)]
        for task, (header, unit) in zip(deal(len(units), TASKS), units):
            shares[task].update(header, unit)
        return [sorted(share) for share in shares if share]

    def tasks(self) -> Output:
        """Returns the output of several tasks without the combiner."""
        mapped = [item for share in self.shares() for item in self.in_process(self.map_task, share)]
        # The values reach reduce in the order of the input.
        mapped.sort(key=lambda item: item[0])
        if self.has_reducers:
            return self.reduce([item for _, items in mapped for item in items])
        output: Output = {}
        for number, lines in mapped:
            output.setdefault(number, []).extend(lines)
        return output

    def map_task(self, functions: Functions, share: list[int]) -> list[tuple[int, list[Any]]]:
        """Returns the groups of each record, or its lines in a job without reducers."""
        mapped = []
        for number in share:
            path, record = self.records[number]
            portions = iter([(path, [record])])
            items: list[Any] = []
            if self.has_reducers:
                run_map(functions.map, None, portions, items.extend)
            else:
                lines = io.StringIO()
                run_map_only(functions.map, portions, self.line_of, lines)
                items = lines.getvalue().split("\n")[:-1]
            mapped.append((number, items))
        return mapped

    def tasks_with_combiner(self) -> Output:
        return self.reduce(self.in_process(self.combining_task))

    def combining_task(self, functions: Functions) -> list[Any]:
        """Combines half of the pairs in growing portions, and the rest in one. A combiner that filters would pass only
        large portions, and with equal sizes, an average of averages would be right."""
        pairs = (pair for path, record in self.records for pair in functions.map(path, record))
        items: list[Any] = []
        sizes = range(2, math.isqrt(self.pairs) + 2)
        for portion in (itertools.islice(pairs, size) for size in [*sizes, None]):
            portions = iter([(self.records[0][0], [portion])])
            run_map(lambda _, some: some, functions.combine, portions, items.extend)
        return items

    def reduce(self, items: list[Any]) -> Output:
        groups = shuffle(items, self.settings["reverse"])
        keys = self.in_order(groups.keys() - self.failed_keys)
        reducers = 1 if self.settings["reducers"] == 1 else TASKS
        output: Output = {}
        for first in range(min(reducers, len(keys))):
            output.update(self.in_process(self.reduce_task, {key: groups[key] for key in keys[first::reducers]}))
        return output

    def reduce_task(self, functions: Functions, groups: dict[str, Group]) -> Output:
        output = {}
        for text, group in groups.items():
            lines = io.StringIO()
            run_reduce(functions.reduce, iter([group]), self.line_of, lines)
            output[text] = lines.getvalue().split("\n")[:-1]
        return output
