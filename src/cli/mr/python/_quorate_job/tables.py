"""Reads CSV as people save it. The module `csv` parses; this one finds the encoding, the separator and the header.

`csv.Sniffer` would not do: it guesses where a file is ambiguous, and knows nothing of titles.
"""

from __future__ import annotations

import codecs
import collections
import contextlib
import csv
import io
import itertools
import os
import re

from .inputs import read_streams
from .report import InputError, count, each_is_progress, shown, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, BinaryIO

    from .inputs import Portions

    # The number of the line on which a row begins, and its cells.
    Row = tuple[int, list[str]]

SEPARATORS = ",;\t|"
# The separator and the header are found in this much of a file.
SAMPLE_LINES = 200
SAMPLE_CHARACTERS = 1 << 20
MARKS = [
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
]
# Stands for bytes that cannot be decoded, until the number of their line is known. No valid text contains it.
INVALID = "\udfff"
# A number or a date. Years often name columns.
DATA = re.compile(r"\s*(?!(19|20)\d\d\s*$)[-+]?\d[\d.,:/-]*\s*")
NAME_THE_HEADER = "name the line of the header with --header-line N, or use --header-line 0 to get each row as a list"


def replace_invalid(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError), "the handler is only for decoding"
    # Latin-1 has the five bytes that Windows-1252 lacks.
    return chr(error.object[error.start]) if error.encoding == "charmap" else INVALID, error.end


codecs.register_error("quorate", replace_invalid)


def width(cells: list[str]) -> int:
    """Returns the number of cells up to the last one that is not blank."""
    return next((number for number in range(len(cells), 0, -1) if cells[number - 1].strip()), 0)


def has_data(cells: list[str]) -> bool:
    return any(DATA.fullmatch(cell) for cell in cells)


def sample_rows(lines: list[str], separator: str) -> list[Row]:
    """Returns the rows that are not blank, up to the first that is malformed or cut off."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=separator != " ", strict=True)
    rows = []
    number = 1
    with contextlib.suppress(csv.Error):
        for cells in reader:
            if width(cells):
                rows.append((number, cells))
            number = reader.line_num + 1
    return rows


def usual_length(rows: list[Row]) -> tuple[int, int]:
    """Returns the usual number of cells below the titles, and by how many rows it outweighs the other numbers."""
    lengths = list(itertools.dropwhile(lambda length: length == 1, (len(cells) for _, cells in rows))) or [1]
    most, length = max((most, length) for length, most in collections.Counter(lengths).items())
    return length, 2 * most - len(lengths[lengths.index(length) :])


class Table:
    def __init__(self, path: str, stream: io.BufferedReader[Any], settings: dict[str, Any]) -> None:
        self.path = path
        self.settings = settings
        start = stream.peek(4)
        self.encoding = next((name for mark, name in MARKS if start.startswith(mark)), settings["encoding"])
        self.text = io.TextIOWrapper(stream, self.encoding.replace("latin1", "cp1252"), "quorate", newline="")
        self.lines_read = 0
        # The line on which the present row begins, and the characters that were read since.
        self.number = 1
        self.row_size = 0

    def error(self, number: int, problem: str) -> InputError:
        return InputError(f"{self.path}, line {number}: {problem}")

    def lines(self) -> Iterator[str]:
        limit = self.settings["row_limit"]
        while line := self.text.readline(limit + 1):
            self.lines_read += 1
            self.row_size += len(line)
            if INVALID in line or "\0" in line:
                raise self.error(
                    self.lines_read,
                    f"this is not text in {self.encoding}; for a file from Windows, try --encoding latin1 or utf-16le",
                )
            if self.row_size > limit:
                problem = f"the row is longer than {limit} characters; close its quote, or increase --max-record"
                raise self.error(self.number, problem)
            yield line

    def take_sample(self, lines: Iterator[str]) -> list[str]:
        sample = []
        size = 0
        for line in lines:
            self.number = self.lines_read + 1
            self.row_size = 0
            sample.append(line if self.lines_read >= (self.settings["header_line"] or 0) else "\n")
            size += len(sample[-1])
            if self.lines_read >= (self.settings["header_line"] or 0) + SAMPLE_LINES or size > SAMPLE_CHARACTERS:
                break
        return sample

    def find_separator(self, sample: list[str]) -> str:
        scores = {}
        for separator in SEPARATORS:
            rows = sample_rows(sample, separator)
            length, score = usual_length(rows)
            # In a malformed file, the header may be the only row with its number of cells.
            is_in_first_row = bool(rows) and len(rows[0][1]) > 1
            if is_in_first_row or (length > 1 and not self.settings["header_line"]):
                scores[separator] = (length > 1, score)
        best = [separator for separator, score in scores.items() if score == max(scores.values())]
        if ".tsv" in os.path.basename(self.path).lower() and ("\t" in best or not best):
            return "\t"
        if len(best) > 1:
            choices = " or ".join(map(repr, best))
            raise self.error(1, f"the separator could be {choices}; choose one with --delimiter")
        return best[0] if best else ","

    def find_header(self, rows: list[Row], sample: list[str]) -> int:
        """Returns the number of the line with the names of the columns."""
        if not rows:
            return 1
        length, _ = usual_length(rows)
        widest = max(width(cells) for _, cells in rows if len(cells) == length)
        at = next(at for at, (_, cells) in enumerate(rows) if width(cells) >= widest)
        number, header = rows[at]

        def follows_blank(row: Row) -> bool:
            return not sample[row[0] - 2].strip(SEPARATORS + ' "\r\n')

        if at > 0:
            above = [cells for _, cells in rows[:at] if not cells[0].startswith("#")]
            is_set_apart = follows_blank(rows[at]) or not above
            are_titles = all(width(cells) == 1 for cells in above)
            if has_data(header) or not (is_set_apart or (are_titles and len(above) <= len(rows) - at)):
                problem = f"the row has more fields than line {rows[0][0]}, and either could be the header"
                raise self.error(number, f"{problem}; repair the row, or {NAME_THE_HEADER}")
            looks_like_its_rows = not any(has_data(cells) for _, cells in rows[at + 1 :])
            if (not is_set_apart and widest == 2) or (looks_like_its_rows and not follows_blank(rows[at])):
                self.warn(f"line {number} was taken for the header and what is above it for a title")
        elif has_data(header):
            self.warn(f"line {number} was taken for the header although it contains a number")
        # A title can have as many fields as the table.
        for row, below in zip(rows[at + 1 : at + 5], rows[at + 2 :]):
            if follows_blank(row) and width(row[1]) == widest and not has_data(row[1]) and has_data(below[1]):
                raise self.error(row[0], f"either this row or line {number} could be the header; {NAME_THE_HEADER}")
        return number

    def warn(self, problem: str) -> None:
        warn(f"{os.path.basename(self.path)[-40:]}: {problem}", NAME_THE_HEADER)

    def rows(self) -> Iterator[list[str]]:
        """Yields the rows that are not blank, from the header on."""
        lines = self.lines()
        sample = self.take_sample(lines)
        separator = self.settings["delimiter"]
        # Excel reads such a line, so programs write it.
        if sample and (declared := re.fullmatch(r'"?sep=(.)"?[\r\n]*', sample[0])):
            separator = separator or declared[1]
            sample[0] = "\n"
        separator = separator or self.find_separator(sample)
        first = self.settings["header_line"]
        if first is None:
            first = self.find_header(sample_rows(sample, separator), sample)
        elif first > len(sample) > 0:
            raise self.error(len(sample), f"the file ends before the header, which --header-line expects at {first}")
        first = max(first, 1)
        names = "".join(sample[first - 1 : first]).split(separator)[1:]
        is_spaced = bool(names) and all(name.startswith(" ") for name in names)
        text = itertools.chain(sample[first - 1 :], lines)
        reader = csv.reader(text, delimiter=separator, skipinitialspace=is_spaced, strict=True)
        self.number = first
        try:
            for cells in reader:
                if cells and (cells[0].strip() or width(cells)):
                    yield cells
                self.number = first + reader.line_num
                self.row_size = 0
        except csv.Error as error:
            remedy = 'close each quote directly before a separator, and write a quote within it as ""'
            raise self.error(self.number, f"the row is not valid CSV ({error}); {remedy}") from None

    def records(self) -> Iterator[dict[str, str] | list[str]]:
        rows = self.rows()
        if self.settings["header_line"] == 0:
            yield from rows
        header = next(rows, [])
        names = [name.strip() for name in header[: width(header)]]
        for name, times in collections.Counter(names).items():
            if times > 1 and name:
                raise self.error(self.number, f"{times} columns are named {shown(name)}; {NAME_THE_HEADER}")
        # One column without a name, such as the index of pandas, has the key "". Others must be empty.
        unnamed = [column for column, name in enumerate(names) if not name][:-1]
        for cells in rows:
            if len(cells) != len(names) and not width(cells) <= len(names) < len(cells):
                raise self.error(
                    self.number,
                    f"the row has {len(cells)} fields, but the header has {len(names)}: {shown(cells)}; repair the"
                    f" row, choose another --delimiter, or {NAME_THE_HEADER}",
                )
            if unnamed and any(cells[column] for column in unnamed):
                raise self.error(self.number, f"the row has fields in columns without a name; {NAME_THE_HEADER}")
            if cells == header:
                name = os.path.basename(self.path)[-40:]
                warn(f"{name}: a row repeats the header", "remove it, or give the joined files to the job one by one")
            yield dict(zip(names, cells))


def read_tables(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    csv.field_size_limit(max(csv.field_size_limit(), settings["row_limit"]))
    lines = 0
    for path, stream in read_streams(source):
        table = Table(path, stream, settings)
        yield path, each_is_progress("rows", table.records())
        lines += table.lines_read
    count("map input records", lines)
