"""Reads the input of a task. `crates/mapreduce/src/engine/stream/frames.rs` describes that of a mapper."""

from __future__ import annotations

import functools
import io
import json
import os

from .report import WORKING_DIRECTORY, InputError, count, gauges, shown, watch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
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

FRAMES = os.environ.pop("quorate_framed_input", None)
IS_SAMPLE = os.environ.pop("quorate_sample", None) is not None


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


def read_frames(source: BinaryIO) -> Iterator[tuple[str, bytes]]:
    for header in source:
        path, data = (source.read(int(size)) for size in header.split())
        yield path.decode(errors="surrogateescape"), data


def read_blocks(source: BinaryIO, errors: str) -> Iterator[str]:
    """Yields whole lines, without the end of the last one."""
    while block := source.read(BUFFER_BYTES) + source.readline():
        yield block[:-1].decode(errors=errors)


def read_lines(source: BinaryIO) -> Portions:
    # Workers of earlier releases start a mapper for each file, and send plain lines.
    if FRAMES is None:
        for block in read_blocks(source, "surrogateescape"):
            yield os.environ["mapreduce_map_input_file"], watch("lines", block.split("\n"))
        return
    for path, data in read_frames(source):
        yield path, watch("lines", data[:-1].decode(errors="surrogateescape").split("\n"))


def read_json_lines(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    bad_records = BadRecords(settings)
    number = 0

    def parse(path: str, lines: Iterable[str]) -> Iterator[Any]:
        nonlocal number
        for line in lines:
            number += 1
            try:
                value = json.loads(line)
            except (ValueError, RecursionError) as error:
                if not line.strip():
                    continue
                place = line_in_file(path, number)
                problem = f"not JSON ({getattr(error, 'msg', error)})"
                remedy = "each line must be one value, so read a whole document with map_file"
                failure = InputError(f"{path}, {place}: {shown(line)} is {problem}; {remedy}")
                bad_records.skip(path, place, problem, failure)
                continue
            yield value

    previous = None
    for path, lines in read_lines(source):
        if path != previous:
            previous = path
            number = 0
        yield path, parse(path, lines)
    bad_records.report()


def line_in_file(path: str, number: int) -> str:
    """Returns where a line of this task is in its file. Only the first file of a task can lack its beginning."""
    start = int(os.environ["mapreduce_map_input_start"]) if path == os.environ["mapreduce_map_input_file"] else 0
    earlier = lines_before(path, start) if start else 0
    return f"line {number} after byte {start}" if earlier is None else f"line {earlier + number}"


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


def read_streams(source: BinaryIO) -> Iterator[tuple[str, io.BufferedReader[Any]]]:
    """Yields each file as a stream, which the caller must read to its end."""
    if FRAMES not in ("bytes", "parts"):
        raise InputError("this worker is too old for --format csv and for map_file; upgrade all workers")
    frames = read_frames(source)
    for path, first in frames:
        yield path, io.BufferedReader(FileInFrames(first, frames), BUFFER_BYTES)


def read_files(source: BinaryIO) -> Portions:
    """Yields each file as one record, which can seek: Parquet and zip files are read from their end."""
    for path, stream in read_streams(source):
        data = stream.read(MAX_FILE_IN_MEMORY)
        if len(data) < MAX_FILE_IN_MEMORY:
            content = io.BytesIO(data)
            gauges["position"] = content.tell
            yield path, watch("files", [content])
            continue
        name = os.path.join(WORKING_DIRECTORY, f".quorate-input-{os.getpid()}")
        with open(name, "w+b") as copy:
            os.unlink(name)
            while data:
                copy.write(data)
                data = stream.read(BUFFER_BYTES)
            copy.seek(0)
            # The `tell` of a buffered file changes its state, so another thread must not call it.
            gauges["position"] = functools.partial(os.lseek, copy.fileno(), 0, os.SEEK_CUR)
            # Without a name, libraries do not try to open it again.
            with open(os.dup(copy.fileno()), "rb") as file:
                yield path, watch("files", [file])
