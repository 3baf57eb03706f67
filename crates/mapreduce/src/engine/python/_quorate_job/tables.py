"""Turns CSV files, or parts of them, into the records that map gets."""

from __future__ import annotations

import csv
import itertools
import json

from .inputs import BUFFER_BYTES, FRAMES, IS_SAMPLE, BadRecords, read_streams
from .layout import MAX_NOTE_ROWS, Layout, has_number, parse, width
from .report import InputError, count, shown, warn, watch
from .text import INVALID, Text

TYPE_CHECKING = False
if TYPE_CHECKING:
    import io
    from collections.abc import Callable, Iterator
    from typing import Any, BinaryIO

    from .inputs import Portions
    from .layout import Row

# A file of this size keeps a task busy for seconds.
LARGE_FILE_CHARACTERS = 64 << 20
# This many rows of each part choose the ranges of the reducers.
SAMPLED_ROWS = 10_000


class Columns:
    """Gives each column a name of its own, in the style of pandas."""

    def __init__(self, header: list[str], sample: list[list[str]]) -> None:
        names = [name.strip() for name in header]
        self.named = width(header)
        self.taken = set(names)
        # The first new name that a record has got.
        self.new_name: str | None = None
        self.positions: dict[str, int] = {}
        # Columns without a name that are empty in the sample. A record has them only if it has text there.
        self.spare: list[int] = []
        # One column without a name, such as the index of pandas, has the key "".
        index = max((at for at in range(self.named) if not names[at]), default=-1)
        names += [""] * (max(map(width, sample), default=0) - len(names))
        for at, name in enumerate(names):
            if name in self.positions and name:
                self.positions[self.unique(name)] = at
            elif name or at == index:
                self.positions[name] = at
            elif any(at < len(cells) and cells[at].strip() for cells in sample):
                self.positions[self.unique(f"Unnamed: {at}")] = at
            else:
                self.spare.append(at)
                if at < index:
                    self.positions[""] = index
        self.length = len(names)

    def unique(self, wanted: str) -> str:
        names = itertools.chain([wanted], (f"{wanted}.{number}" for number in itertools.count(1)))
        name = next(name for name in names if name not in self.taken and name not in self.positions)
        self.new_name = self.new_name or name
        return name

    def converter(self) -> Callable[[list[Any]], dict[str, Any]]:
        # A dict display is twice as fast as `dict(zip(names, cells))`. The names stay data, and never become code.
        names = {f"name{at}": name for name, at in self.positions.items()}
        items = ", ".join(f"name{at}: cells[{at}]" for at in self.positions.values())
        return eval(f"lambda cells: {{{items}}}", names)  # type: ignore[no-any-return]

    def further_cells(self, cells: list[str]) -> dict[str, str]:
        positions = (at for at in (*self.spare, *range(self.length, len(cells))) if at < len(cells))
        return {self.unique(f"Unnamed: {at}"): cells[at] for at in positions if cells[at].strip()}


class Table:
    def __init__(self, text: Text, settings: dict[str, Any], bad_records: BadRecords) -> None:
        self.text = text
        self.bad_records = bad_records
        self.layout = Layout(text.path, text.lines(), settings)
        self.keeps_blank_rows = settings["keep_blank_rows"]
        self.blank_rows = 0
        # The lines that the reader got last.
        self.block: list[str] = []
        self.has_short_rows = False
        self.has_long_rows = False
        self.start_at(self.layout.first, self.layout.sample[self.layout.first - 1 :])
        self.header = [] if self.layout.named_line == 0 else self.read_header()
        if text.first_invalid and text.first_invalid < self.number:
            raise self.layout.error(text.first_invalid, text.why_not_text(INVALID))
        rows = [row for row in self.layout.rows(self.layout.separator) if row[0] >= self.number]
        self.may_have_notes = bool(self.header) and not self.keeps_blank_rows and self.layout.may_have_notes(rows)
        # Rows that map never gets add no columns.
        notes = self.layout.last_words(rows) if self.may_have_notes else []
        sample = [cells for _, cells in rows[: len(rows) - len(notes)] if not self.is_too_long(cells)]
        self.columns = Columns(self.header, sample if self.header else [])
        self.as_dict = self.columns.converter()

    def start_at(self, number: int, sample: list[str]) -> None:
        self.first = number
        # The line on which the present row begins.
        self.number = number
        self.reader = self.layout.parse(itertools.chain.from_iterable(self.blocks(sample)))

    def blocks(self, sample: list[str]) -> Iterator[Iterator[str]]:
        """Yields the lines for the reader, and stops it if a quote stays open."""
        size = 0
        for lines in itertools.chain([sample], self.text.blocks()):
            self.block = lines
            yield watch("rows", lines)
            open_lines = self.text.next_line - self.number
            if open_lines <= len(lines):
                size = 0
            if open_lines > 0:
                size += sum(map(len, lines[-open_lines:]))
            if size > self.text.limit:
                raise self.too_long()
        if size:
            raise self.malformed(self.number, None)

    def too_long(self) -> InputError:
        return self.layout.error(
            self.number,
            f"the row is longer than {self.text.limit} characters; close its quote, increase --max-record, or keep all"
            f" quotes as text with `--quoting none {self.layout.options()}`",
        )

    def malformed(self, number: int, closed_on: int | None) -> InputError:
        options = self.layout.options()
        problem = f"text follows a closing quote on line {closed_on}" if closed_on else "a quote is never closed"
        remedy = 'close each quote directly before a separator, and write a quote within it as ""; or '
        # If the quote was closed on a later line, it has probably swallowed rows.
        if closed_on == number:
            remedy += f"drop such quotes as pandas does with `--quoting lenient {options}`, or "
        remedy += f"keep all quotes as text with `--quoting none {options}`"
        if any('\\"' in line for line in (*self.layout.sample, *self.block)):
            remedy = (
                'if the file writes a quote as \\", as Spark does, read it in map_file with'
                f" `csv.DictReader(io.TextIOWrapper(file, newline=''), delimiter={self.layout.separator!r},"
                f" escapechar='\\\\')`; otherwise {remedy}"
            )
        if self.bad_records.limit and closed_on != number:
            problem += ", so --skip-bad-records cannot tell where the row ends"
        return self.layout.error(number, f"the row is not valid CSV ({problem}); {remedy}")

    def explain(self, error: csv.Error) -> InputError:
        # The module has one type for all its errors.
        if "field limit" in str(error):
            return self.too_long()
        return self.malformed(self.number, self.first + self.reader.line_num - 1)

    def read_header(self) -> list[str]:
        try:
            for cells in self.reader:
                self.number = self.first + self.reader.line_num
                if width(cells):
                    return cells
        except csv.Error as error:
            raise self.explain(error) from None
        return []

    def check_division(self, malformed: list[dict[str, Any]]) -> None:
        """Fails unless the parts of the file begin with rows of the dialect that was found."""
        layout = self.layout
        dialect = {"separator": layout.separator, "is_spaced": layout.is_spaced}
        for row in malformed:
            if row["dialect"] != dialect or layout.quoting == "none":
                continue
            if row["line"] < layout.first:
                raise layout.error(row["line"], f"the title has a stray quote; use `{layout.options()}`")
            raise self.malformed(row["line"], row["closed_on"])
        if not self.header and layout.named_line != 0:
            raise layout.error(1, "the start of the file has no header; name its line with --header-line N")

    def records(self) -> Iterator[Any]:
        reader = self.reader
        first = self.first
        header = self.header
        as_dict = self.as_dict
        usual = len(header) if header and len(header) == self.columns.length and not self.columns.spare else -1
        first_name = header[0] if header else None
        # The rows without a number below a blank one. They wait, because only at the end they can be notes.
        held: list[Row] | None = None
        try:
            for cells in self.valid_rows() if self.bad_records.limit else reader:
                if len(cells) == usual and cells[0].strip() and cells[0] != first_name and held is None:
                    yield as_dict(cells)
                elif not cells or not (self.keeps_blank_rows or any(map(str.strip, cells))):
                    self.blank_rows += bool(cells)
                    if self.may_have_notes and held is None:
                        held = []
                elif not header:
                    yield cells
                elif held is not None and len(held) < MAX_NOTE_ROWS and not has_number(cells):
                    held.append((self.number, cells))
                elif held is None and len(cells) <= len(header):
                    yield self.unusual_record(cells)
                else:
                    yield from self.checked_records([*(held or ()), (self.number, cells)])
                    held = None
                self.number = first + reader.line_num
        except csv.Error as error:
            raise self.explain(error) from None
        if held and any(width(cells) > width(header) for _, cells in held):
            self.layout.warn_of_notes(held[0][0])
        else:
            yield from self.checked_records(held or [])

    def valid_rows(self) -> Iterator[list[str]]:
        """Yields the rows of the reader, and skips those with wrong quotes or bytes."""
        text = self.text
        while True:
            try:
                for cells in self.reader:
                    if not text.first_invalid or INVALID not in "".join(cells):
                        yield cells
                        continue
                    self.skip(
                        f"not text in {text.encoding}", self.layout.error(self.number, text.why_not_text(INVALID))
                    )
                return
            except csv.Error as error:
                if "field limit" in str(error) or not self.is_row_one_line():
                    raise
                self.skip("text follows a closing quote", self.explain(error))

    def is_row_one_line(self) -> bool:
        """Whether the malformed row certainly ends with its first line. Otherwise it may have swallowed good ones."""
        if self.first + self.reader.line_num - 1 != self.number:
            return False
        line = self.block[self.number - self.text.next_line]
        reader = parse([line, "\n"], self.layout.separator, self.layout.is_spaced, "lenient")
        next(reader)
        return reader.line_num == 1

    def skip(self, problem: str, error: InputError) -> None:
        self.bad_records.skip(self.text.path, f"line {self.number}", problem, error)
        self.number = self.first + self.reader.line_num

    def is_too_long(self, cells: list[str]) -> bool:
        return self.layout.named_line is None and width(cells) > len(self.header)

    def checked_records(self, rows: list[Row]) -> Iterator[dict[str, Any]]:
        for number, cells in rows:
            if not self.is_too_long(cells):
                yield self.unusual_record(cells)
                continue
            problem = f"the row has {len(cells)} fields, but the header has {len(self.header)}"
            remedy = f"repair the row, or get the further fields as unnamed columns with `{self.layout.options()}`"
            error = self.layout.error(number, f"{problem}: {shown(cells)}; {remedy}")
            self.bad_records.skip(self.text.path, f"line {number}", problem, error)

    def unusual_record(self, cells: list[str]) -> dict[str, Any]:
        layout = self.layout
        columns = self.columns
        length = len(cells)
        self.has_long_rows |= length > len(self.header) and width(cells) > len(self.header)
        if cells == self.header:
            remedy = "remove it, or give the joined files to the job one by one"
            warn(f"{layout.name}: a row repeats the header", remedy)
        if length < columns.named:
            self.has_short_rows = True
        record = self.as_dict(cells if length >= columns.length else [*cells, *[None] * (columns.length - length)])
        if length != columns.length or any(map(cells.__getitem__, columns.spare)):
            record.update(columns.further_cells(cells))
        return record


def skip_rest(stream: io.BufferedReader[Any]) -> None:
    while stream.read(BUFFER_BYTES):
        pass


def warn_of_shape(new_name: str | None, has_short_rows: bool, has_long_rows: bool) -> None:
    """Names no file, so that a job with many similar files warns once."""
    problems = ["short rows got None for their missing fields"] if has_short_rows else []
    if new_name:
        problems.append(f"unnamed or repeated columns got names such as {new_name[:40]!r}")
    if has_long_rows:
        warn(" and ".join(problems), "rows were longer than the header, so check that their fields have not shifted")
    elif problems:
        warn(" and ".join(problems), "no cell of the CSV input was lost; with --header-line 0, each row is a list")


def read_tables(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    if settings["split_csv"] and FRAMES != "parts":
        raise InputError("this worker is too old for --split-csv; upgrade all workers")
    csv.field_size_limit(max(csv.field_size_limit(), settings["row_limit"]))
    bad_records = BadRecords(settings)
    lines = 0
    blank_rows = 0
    new_name = None
    has_short_rows = False
    has_long_rows = False
    streams = read_streams(source)
    for path, opening in streams:
        part = json.load(opening) if settings["split_csv"] else None
        stream = next(streams)[1] if settings["split_csv"] else opening
        text = Text(path, stream, settings)
        table = Table(text, settings, bad_records)
        first_line = part["line"] if part else 1
        if part:
            table.check_division(part["malformed"])
            # The end of a part need not be the end of the file.
            table.may_have_notes = False
        if first_line > 1:
            skip_rest(stream)
            stream = next(streams)[1]
            text.continue_with(stream, first_line)
            table.start_at(first_line, [])
        yield path, itertools.islice(table.records(), SAMPLED_ROWS) if part and IS_SAMPLE else table.records()
        skip_rest(stream)
        lines += text.next_line - first_line
        blank_rows += table.blank_rows
        new_name = new_name or table.columns.new_name
        has_short_rows |= table.has_short_rows
        has_long_rows |= table.has_long_rows
        if text.characters > LARGE_FILE_CHARACTERS and not part and not settings["whole_files"]:
            warn(
                "a large CSV file was read by one task",
                "use --split-csv if it is not compressed and map needs no earlier rows, or else --whole-files",
            )
    count("map input records", lines)
    bad_records.report()
    warn_of_shape(new_name, has_short_rows, has_long_rows)
    if blank_rows:
        warn("skipped CSV rows with only blank fields:", "to get them, use --keep-blank-rows", blank_rows)
