"""Finds the separator, the quoting and the header of a CSV file in its first lines.

`csv.Sniffer` would not do: it guesses where a file is ambiguous, and knows nothing of titles.
`crates/mapreduce/src/logic/csv_split.rs` must know the size of the sample, and each dialect that can be chosen here.
"""

from __future__ import annotations

import collections
import contextlib
import csv
import itertools
import os
import re

from .report import InputError, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from _csv import Reader
    from collections.abc import Iterable, Iterator
    from typing import Any

    # The number of the line on which a row begins, and its cells.
    Row = tuple[int, list[str]]

SEPARATORS = ",;\t|"
SAMPLE_LINES = 200
SAMPLE_CHARACTERS = 1 << 20
# More rows above the header may be data, even if a blank line follows them.
USUAL_TITLE_ROWS = 10
# A number or a date. Years often name columns.
DATA = re.compile(r"\s*(?!(19|20)\d\d\s*$)[-+]?\d[\d.,:/-]*\s*")
DATE = re.compile(r"\s*(\d\d?[./-]\d\d?[./-]\d{2,4}|\d{4}[./-]\d\d?[./-]\d\d?|\d\d?:\d\d)\s*")
# More rows below a table may be another table.
MAX_NOTE_ROWS = 10
NAME_THE_HEADER = "name the line of the header with --header-line N, or use --header-line 0 to get each row as a list"


def width(cells: list[str]) -> int:
    """Returns the number of cells up to the last one that is not blank."""
    return next((number for number in range(len(cells), 0, -1) if cells[number - 1].strip()), 0)


def filled(cells: list[str]) -> int:
    return sum(1 for cell in cells if cell.strip())


def has_data(*rows: Row) -> bool:
    return any(DATA.fullmatch(cell) for _, cells in rows for cell in cells)


def has_number(cells: list[str]) -> bool:
    """Unlike `has_data`, ignores dates, which titles and signatures have, too."""
    return any(DATA.fullmatch(cell) and not DATE.fullmatch(cell) for cell in cells)


def count_numeric(rows: list[Row]) -> int:
    return sum(has_number(cells) for _, cells in rows)


def parse(lines: Iterable[str], separator: str, is_spaced: bool, quoting: str) -> Reader:
    return csv.reader(
        lines,
        delimiter=separator,
        skipinitialspace=is_spaced,
        strict=quoting == "strict",
        quoting=csv.QUOTE_NONE if quoting == "none" else csv.QUOTE_MINIMAL,
    )


def usual_length(rows: list[Row]) -> tuple[int, int]:
    """Returns the usual number of cells below the titles, and by how many rows it outweighs the other numbers."""
    lengths = list(itertools.dropwhile(lambda length: length == 1, (len(cells) for _, cells in rows))) or [1]
    most, length = max((most, length) for length, most in collections.Counter(lengths).items())
    return length, 2 * most - len(lengths[lengths.index(length) :])


class Reading:
    """The table that a sample is with one separator."""

    def __init__(self, rows: list[Row]) -> None:
        self.length, self.score = usual_length(rows)
        self.rows = list(itertools.dropwhile(lambda row: len(row[1]) < self.length, rows))
        self.first, header = self.rows[0] if self.rows else (0, [])
        # The lines whose rows have the separator and fit below the header, even if they are short.
        self.fitting = [number for number, cells in self.rows if 1 < len(cells) <= len(header)]

    def is_table(self) -> bool:
        return 2 * len(self.fitting) > len(self.rows)

    def contains(self, other: Reading) -> bool:
        """Whether the header of the other reading is only a row of this table, or a note below it."""
        above = sum(number < other.first for number in self.fitting)
        return above > len(other.rows) or (above > 0 and other.first in self.fitting and self.is_table())

    def rivals(self, other: Reading) -> bool:
        """Whether this reading is as good as one with a better score, if short rows and titles do not count."""
        if not self.is_table():
            return False
        if self.first == other.first:
            return self.length > other.length and len(self.fitting) >= len(other.fitting)
        # The other separator divides a title, but not this header.
        is_below_title = self.first > other.first and self.first not in other.fitting
        return is_below_title and self.length >= other.length and len(self.fitting) >= len(other.fitting) - 1


def options_for(header_line: int, separator: str) -> str:
    """Returns options that leave nothing to be found out, and with which rows may have any length."""
    return f"--header-line {header_line} --delimiter {separator!r}"


class Layout:
    def __init__(self, path: str, lines: Iterator[str], settings: dict[str, Any]) -> None:
        self.path = path
        self.name = os.path.basename(path)[-40:]
        self.named_line: int | None = settings["header_line"]
        self.quoting: str = settings["quoting"] or "strict"
        self.sample: list[str] = []
        self.is_whole_file = self.take_sample(lines)
        if (self.named_line or 0) > len(self.sample) > 0:
            problem = f"the file ends before the header, which --header-line expects at {self.named_line}"
            raise self.error(len(self.sample), problem)
        separator = settings["delimiter"]
        # Excel reads such a line, so programs write it.
        if self.sample and (declared := re.fullmatch(r'"?sep=(.)"?[\r\n]*', self.sample[0])):
            separator = separator or declared[1]
            self.sample[0] = "\n"
        self.separator: str = separator or self.find_separator()
        if not settings["quoting"] and self.separator == "\t" and self.has_stray_quotes():
            self.quoting = "none"
            warn("a file with tabs has stray quotes; so all its quotes were kept as text", "say so with --quoting none")
        elif not settings["quoting"] and self.separator == "\t" and self.do_quotes_join_rows():
            warn(
                "quotes in a file with tabs join lines that look like rows", "choose --quoting none or --quoting strict"
            )
        # The line on which the table begins.
        self.first = max(self.header_line(self.separator), 1)
        names = "".join(self.sample[self.first - 1 : self.first]).split(self.separator)[1:]
        self.is_spaced = bool(names) and all(name.startswith(" ") for name in names)

    def error(self, number: int, problem: str) -> InputError:
        return InputError(f"{self.path}, line {number}: {problem}")

    def options(self) -> str:
        return options_for(0 if self.named_line == 0 else self.first, self.separator)

    def parse(self, lines: Iterable[str]) -> Reader:
        return parse(lines, self.separator, self.is_spaced, self.quoting)

    def take_sample(self, lines: Iterator[str]) -> bool:
        """Returns whether the file has ended."""
        start = self.named_line or 0
        size = 0
        for number, line in enumerate(lines, 1):
            self.sample.append(line if number >= start else "\n")
            size += len(self.sample[-1])
            if number >= start + SAMPLE_LINES or size > SAMPLE_CHARACTERS:
                return False
        return True

    def rows(self, separator: str, quoting: str | None = None) -> list[Row]:
        """Returns the rows of the sample that are not blank, up to the first that is malformed or cut off."""
        reader = parse(self.sample, separator, separator != " ", quoting or self.quoting)
        rows = []
        number = 1
        with contextlib.suppress(csv.Error):
            for cells in reader:
                if width(cells):
                    rows.append((number, cells))
                number = reader.line_num + 1
        return rows

    def has_stray_quotes(self) -> bool:
        """Whether a sample with tabs is malformed if quotes enclose fields, and is regular if they do not."""
        for is_spaced in (False, True):
            reader = parse(self.sample, "\t", is_spaced, "strict")
            try:
                list(reader)
                return False
            except csv.Error:
                if reader.line_num == len(self.sample) and not self.is_whole_file:
                    return False
        return self.is_regular_without_quotes()

    def do_quotes_join_rows(self) -> bool:
        """Stray quotes can pair up, and so be valid."""
        cells = (cell for _, cells in self.rows("\t") for cell in cells)
        return any("\t" in cell and re.search("[\r\n]", cell) for cell in cells) and self.is_regular_without_quotes()

    def is_regular_without_quotes(self) -> bool:
        lengths = (len(cells) for _, cells in self.rows("\t", "none"))
        return len(set(itertools.dropwhile(lambda length: length == 1, lengths))) == 1

    def best_separators(self, quoting: str) -> list[str]:
        readings = {}
        for separator in SEPARATORS:
            rows = self.rows(separator, quoting)
            reading = Reading(rows)
            # In a malformed file, the header may be the only row with its number of cells.
            is_in_first_row = bool(rows) and len(rows[0][1]) > 1
            if is_in_first_row or (reading.length > 1 and not self.named_line):
                readings[separator] = reading
        if self.is_named_tsv() and "\t" in readings and readings["\t"].is_table():
            return ["\t"]
        tables = [reading for reading in readings.values() if reading.length > 1]
        scores = {
            separator: (reading.length > 1, not any(table.contains(reading) for table in tables), reading.score)
            for separator, reading in readings.items()
        }
        best = [separator for separator, score in scores.items() if score == max(scores.values())]
        if len(best) != 1 or self.named_line == 0:
            return best
        return [separator for separator, it in readings.items() if separator in best or it.rivals(readings[best[0]])]

    def is_named_tsv(self) -> bool:
        return ".tsv" in os.path.basename(self.path).lower()

    def find_separator(self) -> str:
        best = self.best_separators(self.quoting)
        if not best and not self.rows(","):
            # The first row is malformed, and the advice for that needs the separator.
            best = self.best_separators("none")[:1]
        if self.is_named_tsv() and ("\t" in best or not best):
            return "\t"
        if len(best) <= 1:
            return best[0] if best else ","
        choices = []
        for separator in best:
            try:
                number = self.header_line(separator)
            except InputError:
                number = self.rows(separator)[0][0]
            choices.append(f"`{options_for(number, separator)}`")
        raise self.error(1, f"the separator could be {' or '.join(map(repr, best))}; use {' or '.join(choices)}")

    def header_line(self, separator: str) -> int:
        return self.find_header(separator) if self.named_line is None else self.named_line

    def follows_blank(self, row: Row) -> bool:
        return not self.sample[row[0] - 2].strip(SEPARATORS + ' "\r\n')

    def without_notes(self, rows: list[Row]) -> list[Row]:
        """Removes the wider lines below a table, such as a signature, which would look like a header below titles."""
        for at in range(max(len(rows) - MAX_NOTE_ROWS, 2), len(rows)):
            table = rows[:at]
            notes = rows[at:]
            widths = [width(cells) for _, cells in table]
            if not self.follows_blank(notes[0]) or max(width(cells) for _, cells in notes) <= max(widths):
                continue
            # Titles are single cells, or pairs of a name and a value.
            is_regular = max(widths) > 2 and widths.count(max(widths)) > len(notes)
            if (is_regular or count_numeric(table) > len(notes)) and not count_numeric(notes):
                return table
        return rows

    def last_words(self, rows: list[Row]) -> list[Row]:
        """Returns the last rows, from a blank one on, if they have no numbers."""
        last = rows[-MAX_NOTE_ROWS:]
        start = max((at + 1 for at, (_, cells) in enumerate(last) if has_number(cells)), default=0)
        return list(itertools.dropwhile(lambda row: not self.follows_blank(row), last[start:]))

    def may_have_notes(self, body: list[Row]) -> bool:
        """Whether a blank row and the lack of numbers set notes apart from these rows."""
        table = body[: len(body) - len(self.last_words(body))]
        adjacent = [row for row in table if not self.follows_blank(row)]
        return self.named_line is None and 2 * count_numeric(adjacent) > len(table)

    def find_header(self, separator: str) -> int:
        """Returns the number of the line with the names of the columns."""
        rows = self.without_notes(self.rows(separator))
        if not rows:
            return 1
        length, _ = usual_length(rows)
        widest = max(width(cells) for _, cells in rows if len(cells) == length)
        at = next(at for at, (_, cells) in enumerate(rows) if width(cells) >= widest)
        if at == 0:
            if has_data(rows[0]):
                self.warn(f"line {rows[0][0]} was taken for the header although it contains a number")
        elif not self.is_below_titles(rows, at, widest):
            at = self.find_narrow_header(rows, at, separator)
        header, *body = rows[at:]
        # A title can have as many fields as the table, or more.
        is_too_wide = all(len(cells) < width(header[1]) for _, cells in body)
        for row, below in zip(body[:4], body[1:]):
            may_begin_table = self.follows_blank(row) or (is_too_wide and row is body[0])
            if may_begin_table and width(row[1]) == widest and not has_data(row) and has_data(below):
                raise self.ambiguous(f"either this row or line {header[0]} could be the header", header, row, separator)
        return header[0]

    def is_below_titles(self, rows: list[Row], at: int, widest: int) -> bool:
        header = rows[at]
        above = [cells for _, cells in rows[:at] if not cells[0].startswith("#")]
        is_set_apart = self.follows_blank(header) or not above
        are_titles = all(width(cells) == 1 for cells in above)
        if has_data(header) or not (is_set_apart or (are_titles and len(above) <= len(rows) - at)):
            return False
        looks_like_its_rows = not has_data(*rows[at + 1 :]) and not self.follows_blank(header)
        could_be_names = widest == 2 or any(len(cells[0].split()) == 1 for cells in above)
        may_lose_rows = len(above) > USUAL_TITLE_ROWS or any(filled(cells) > filled(header[1]) for cells in above)
        has_numbers_only_above = any(map(has_number, above)) and not has_data(*rows[at:])
        may_be_table = len(above) > len(rows) - at or (len(above) > 1 and has_numbers_only_above)
        if (not is_set_apart and could_be_names) or looks_like_its_rows or may_lose_rows or may_be_table:
            self.warn(f"line {header[0]} was taken for the header and what is above it for a title")
        return True

    def find_narrow_header(self, rows: list[Row], wide: int, separator: str) -> int:
        """Returns the index of a header whose last columns have no names, so that the row at `wide` is wider."""
        candidates = (at for at, (_, cells) in enumerate(rows[:wide]) if width(cells) > 1 and cells[0][:1] != "#")
        at = next((at for at in candidates if not has_data(*rows[: at + 1])), 0)
        header = rows[at]
        has_rival = not has_data(rows[wide]) and has_data(*rows[wide + 1 :])
        if len(header[1]) < width(rows[wide][1]) or has_data(header) or has_rival or self.follows_blank(rows[wide]):
            problem = f"the row has more fields than line {header[0]}, and either could be the header"
            raise self.ambiguous(problem, header, rows[wide], separator)
        if at > 0:
            self.warn(f"line {header[0]} was taken for the header and what is above it for a title")
        return at

    def ambiguous(self, problem: str, upper: Row, lower: Row, separator: str) -> InputError:
        first, second, none = (options_for(number, separator) for number in (upper[0], lower[0], 0))
        remedy = f"repair the row, choose `{first}` or `{second}`, or get each row as a list with `{none}`"
        return self.error(lower[0], f"{problem}; {remedy}")

    def warn_of_notes(self, number: int) -> None:
        problem = f"{self.name}: the lines from {number} on were skipped as notes below the table"
        warn(problem, "to get them as rows, name the line of the header with --header-line N")

    def warn(self, problem: str) -> None:
        warn(f"{self.name}: {problem}", NAME_THE_HEADER)
