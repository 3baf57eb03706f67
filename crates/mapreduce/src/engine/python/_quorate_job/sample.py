"""Stores and loads the records on which `--check` runs a job. `src/cli/mr/check/sample.rs` chooses their files."""

from __future__ import annotations

import io
import json
import marshal
import os
import shutil

from .inputs import BUFFER_BYTES, MAX_FILE_IN_MEMORY, path_of
from .report import InputError, stop

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any, BinaryIO

    from .inputs import Portions

    # The path of a file, and one of its records.
    Record = tuple[str, Any]

# Further whole files stay on the disk. Compressed ones can be far larger than planned.
MAX_FILES_IN_MEMORY = 64 << 20


def read_inputs(directory: str) -> tuple[list[dict[str, Any]], dict[str, dict[str, Any]]]:
    """Returns the inputs, and each of their files by its path, with the place of its sample."""
    with open(f"{directory}/inputs.json", "rb") as file:
        inputs = json.load(file)
    files = {file["path"]: file for one in inputs for file in one["files"]}
    return inputs, {path: {**file, "place": f"{directory}/{at}"} for at, (path, file) in enumerate(files.items())}


class FileSample:
    """The first records of a file."""

    def __init__(self, path: str, limits: dict[str, Any]) -> None:
        self.source = f"{path}\0{getattr(path, 'input', '')}".encode()
        self.limits = limits
        self.records: list[Any] = []
        self.size = 0
        self.is_cut = False

    def add(self, records: Iterable[Any]) -> None:
        for record in () if self.is_cut else records:
            if isinstance(record, io.BufferedIOBase):
                with open(self.limits["place"] + ".file", "wb") as copy:
                    shutil.copyfileobj(record, copy)
            elif len(self.records) < self.limits["records"] and self.size < self.limits["bytes"]:
                self.records.append(record)
                self.size += len(marshal.dumps(record))
            else:
                self.is_cut = True
                return

    def store(self) -> None:
        # Unlike pickle, marshal writes all that the parser of JSON can nest.
        with open(self.limits["place"], "wb") as file:
            marshal.dump((self.source, self.records, self.is_cut), file)


def store_samples(read: Callable[[BinaryIO], Portions], descriptor: int, directory: str) -> None:
    """Stores the samples of the files of this task."""
    _, files = read_inputs(directory)
    samples: dict[str, FileSample] = {}
    try:
        with open(descriptor, "rb", BUFFER_BYTES, closefd=False) as source:
            for path, portion in read(source):
                sample = samples.setdefault(path, FileSample(path, files[path]))
                sample.add(portion)
                if sample.is_cut and sample.limits["ends_task"]:
                    break
    except InputError as error:
        stop(str(error))
    for sample in samples.values():
        sample.store()


def load(path: str) -> Any:
    with open(path, "rb") as file:
        return marshal.loads(file.read())


class Sample:
    """The records of all inputs, in the order in which the job gets them."""

    def __init__(self, directory: str) -> None:
        inputs, files = read_inputs(directory)
        self.error = None
        if os.path.exists(f"{directory}/error"):
            with open(f"{directory}/error", encoding="utf-8") as error:
                self.error = error.read()
        self.names: list[str] = [one["name"] for one in inputs]
        self.records: list[Record] = []
        # For each record, the number of its input.
        self.inputs: list[int] = []
        # The numbers of the inputs that have further records or files.
        self.partial = {number for number, one in enumerate(inputs) if not one["has_all_files"]}
        self.memory = 0
        for number, one in enumerate(inputs):
            for path in (file["path"] for file in one["files"]):
                self.add_file(number, path, files[path]["place"])

    def add_file(self, number: int, path: str, place: str) -> None:
        # The reader does not mention a file without lines.
        source, records, is_cut = load(place) if os.path.exists(place) else (b"", [], False)
        path = path_of(source) or path
        if os.path.exists(place + ".file"):
            records = [self.whole_file(place + ".file")]
        self.records += [(path, record) for record in records]
        self.inputs += [number] * len(records)
        if is_cut:
            self.partial.add(number)

    def whole_file(self, place: str) -> BinaryIO:
        # Without a name, as in a task.
        file = os.fdopen(os.open(place, os.O_RDONLY), "rb")
        size = os.path.getsize(place)
        if size >= MAX_FILE_IN_MEMORY or self.memory > MAX_FILES_IN_MEMORY:
            return file
        self.memory += size
        with file:
            return io.BytesIO(file.read())

    def keep(self, numbers: list[int]) -> None:
        """Drops all other records."""
        self.partial.update(self.inputs[number] for number in set(range(len(self.records))).difference(numbers))
        self.records[:] = [self.records[number] for number in numbers]
        self.inputs[:] = [self.inputs[number] for number in numbers]

    def allowances(self) -> list[float]:
        """Returns for each record the share of a budget that may be spent before it. Each input gets an equal part,
        and so does each of its files. What they leave goes to the later ones."""
        files: dict[int, dict[str, int]] = {}
        for number, (path, _) in zip(self.inputs, self.records):
            of_input = files.setdefault(number, {})
            of_input.setdefault(path, len(of_input) + 1)
        earlier = {number: at for at, number in enumerate(files)}
        return [
            (earlier[number] + files[number][path] / len(files[number])) / len(files)
            for number, (path, _) in zip(self.inputs, self.records)
        ]
