"""Reads the input of a task. `crates/mapreduce/src/engine/stream/frames.rs` describes that of a mapper."""

from __future__ import annotations

import functools
import io
import itertools
import json
import operator
import os

from .report import InputError, count, gauges, shown, unnamed_file, watch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO

    # The input of a mapper in portions: the path of a file, and some of its records.
    Portions = Iterator[tuple[str, Iterable[Any]]]

BUFFER_BYTES = 64 << 10
# `map_file` gets a larger file as a temporary copy on the disk.
MAX_FILE_IN_MEMORY = 8 << 20
# The lines before a part are counted up to this offset. Otherwise each task of a huge file might read most of it.
MAX_COUNTED_BYTES = 256 << 20
# A job keeps the names of this many bad records, and stores those of all its tasks until it ends.
NAMED_RECORDS = 100
STORED_NAMES = 10_000
# The name of a counter has 128 bytes, and must also hold the line and the problem.
NAMED_PATH_BYTES = 64

# A batch of records ends when they had this size in the input.
MAX_BATCH_BYTES = 32 << 20
DEFAULT_BATCH_SIZE = 1000


class NamedPath(str):
    """The path of a file whose input has a name."""

    input: str


class Position:
    """Where the reader is. It is only computed for an error."""

    def __init__(self) -> None:
        self.bytes = 0
        # The number of the line of the last record, or 0 if that is not known.
        self.line: Callable[[], int] = lambda: 0
        # Returns the last record with the columns that map does not use.
        self.whole_row: Callable[[], Any] | None = None
        # Whether lines are counted from the start of the task's part of the file.
        self.is_relative = False
        # The first line of the last batch.
        self.batch_line = 0

    def describe(self, path: str, number: int) -> str:
        # Only the first file of a task can lack its beginning.
        is_part = self.is_relative and path == os.environ["mapreduce_map_input_file"]
        start = int(os.environ["mapreduce_map_input_start"]) if is_part else 0
        earlier = lines_before(path, start) if start else 0
        return f"line {number} after byte {start}" if earlier is None else f"line {earlier + number}"


position = Position()


class BadRecords:
    """Skips records that cannot be parsed. The coordinator applies the limit to the sum of all tasks."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.limit: int = settings.get("skip_bad_records") or 0
        self.skipped = 0
        self.max_named = min(NAMED_RECORDS, max(STORED_NAMES // int(os.environ.get("mapreduce_job_maps", "1")), 1))

    def skip(self, path: str, line: str, problem: str, error: InputError) -> None:
        """Counts and names a record, or raises its error if the task has skipped too many."""
        if not self.limit:
            raise InputError(f"{error}; to leave out up to N such records, use --skip-bad-records N") from None
        if self.skipped == self.limit:
            excess = f"the job may skip only {self.limit} bad records; repair them, or increase --skip-bad-records"
            raise InputError(f"{error}\n{excess}") from None
        self.skipped += 1
        if self.skipped <= self.max_named:
            name = path.encode(errors="replace")
            if len(name) > NAMED_PATH_BYTES:
                name = b"..." + name[-NAMED_PATH_BYTES:]
            text = f"{name.decode(errors='ignore')}, {line}: {problem}"
            count(text.replace("\n", " "), 1, "skipped bad record")

    def report(self) -> None:
        if self.limit:
            count("skipped bad records", self.skipped)


@functools.lru_cache(maxsize=1)
def path_of(source: bytes) -> str:
    path, _, name = source.decode().partition("\0")
    if not name:
        return path
    named = NamedPath(path)
    named.input = name
    return named


def read_frames(source: BinaryIO) -> Iterator[tuple[str, bytes]]:
    for header in source:
        path, data = (source.read(int(size)) for size in header.split())
        position.bytes += len(data)
        yield path_of(path), data


def read_lines(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    previous = None
    end = 0
    position.is_relative = True
    position.line = lambda: end - operator.length_hint(unread)
    for path, data in read_frames(source):
        if path != previous:
            has_other_header = (
                settings["header"] and previous is None and os.environ["mapreduce_map_input_start"] != "0"
            )
            previous = path
            end = -1 if has_other_header else 0
        lines = data.decode(errors="surrogateescape").split("\n")
        lines.pop()
        end += len(lines)
        unread = watch("lines", lines)
        yield path, unread


def read_json_lines(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    bad_records = BadRecords(settings)

    def parse(path: str, lines: Iterable[str]) -> Iterator[Any]:
        for line in lines:
            try:
                # Files that were joined have byte order marks in the middle.
                value = json.loads(line.lstrip("\ufeff"))
            except (ValueError, RecursionError) as error:
                if not line.strip():
                    continue
                place = position.describe(path, position.line())
                problem = f"not JSON ({getattr(error, 'msg', error)})"
                remedy = "each line must be one value, so read a whole document with map_file"
                failure = InputError(f"{path}, {place}: {shown(line)} is {problem}; {remedy}")
                bad_records.skip(path, place, problem, failure)
                continue
            yield value

    for path, lines in read_lines(source, settings):
        yield path, parse(path, lines)
    bad_records.report()


def in_batches(portions: Portions, size: int) -> Portions:
    """Makes one record of each list of up to `size` records of a file."""
    batch: list[Any] = []
    batch_path = ""
    start = 0
    for path, records in portions:
        if batch and (path != batch_path or position.bytes - start > MAX_BATCH_BYTES):
            yield batch_path, watch("batches", [batch])
            batch = []
        unread = iter(records)
        for record in unread:
            if not batch:
                batch_path = path
                start = position.bytes
                position.batch_line = position.line()
            batch.append(record)
            batch += itertools.islice(unread, size - len(batch))
            if len(batch) == size:
                yield path, watch("batches", [batch])
                batch = []
    if batch:
        yield batch_path, watch("batches", [batch])


@functools.lru_cache(maxsize=None)
def lines_before(path: str, start: int) -> int | None:
    if start > MAX_COUNTED_BYTES:
        return None
    try:
        with open(path, "rb") as file:
            sizes = (min(BUFFER_BYTES, left) for left in range(start - 1, 0, -BUFFER_BYTES))
            return 1 + sum(file.read(size).count(b"\n") for size in sizes)
    except OSError:
        return None


class FileInFrames(io.RawIOBase):
    """The bytes of one file, which end with an empty frame."""

    def __init__(self, first: bytes, frames: Iterator[tuple[str, bytes]]) -> None:
        self.rest = memoryview(first)
        self.frames = frames
        self.has_ended = not first

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self.rest and not self.has_ended:
            self.rest = memoryview(next(self.frames)[1])
            self.has_ended = not self.rest
        size = min(len(buffer), len(self.rest))
        buffer[:size] = self.rest[:size]
        self.rest = self.rest[size:]
        return size


def read_files(source: BinaryIO, _: dict[str, Any]) -> Portions:
    """Yields each file as one record, which can seek: Parquet and zip files are read from their end."""
    frames = read_frames(source)
    for path, first in frames:
        stream = io.BufferedReader(FileInFrames(first, frames), BUFFER_BYTES)
        data = stream.read(MAX_FILE_IN_MEMORY)
        if len(data) < MAX_FILE_IN_MEMORY:
            content = io.BytesIO(data)
            gauges["position"] = content.tell
            yield path, watch("files", [content])
            continue
        with unnamed_file() as copy:
            while data:
                copy.write(data)
                data = stream.read(BUFFER_BYTES)
            copy.seek(0)
            # The `tell` of a buffered file changes its state, so another thread must not call it.
            gauges["position"] = functools.partial(os.lseek, copy.fileno(), 0, os.SEEK_CUR)
            # Without a name, libraries do not try to open it again.
            with open(os.dup(copy.fileno()), "rb") as file:
                yield path, watch("files", [file])


def reader(settings: dict[str, Any]) -> Callable[[BinaryIO, dict[str, Any]], Portions]:
    if settings["format"] == "csv":
        from .rows import read_rows

        return read_rows
    return {"lines": read_lines, "jsonl": read_json_lines, "file": read_files}[settings["format"]]
