"""Writes CSV output that spreadsheets show as text, and that `engine/table` reads back unchanged.

Quotes that a cell does not need tell that reader what it could not know: that an apostrophe was put before a formula,
that a number is a name, or that a row is data although it looks like a blank one or the header.
"""

from __future__ import annotations

import binascii
import csv
import re
from collections.abc import Mapping

from .output import fields_of, substitute, to_json, typed_substitute
from .report import count, shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r", "\n")
# Dollar, pound, yen, and the block with the euro. The modules are ASCII, because the locale decodes their variables.
CURRENCIES = r"$\xa3\xa5\u20a0-\u20bf"
# Text that begins like a formula, but that a spreadsheet does not compute.
HARMLESS = rf"""(?x)
    [-+] [ ]? [{CURRENCIES}]? [ ]? [.,]? \d [\d.,'\ \xa0\u202f]* ([eE][-+]?\d+)? [%{CURRENCIES}]?  # an amount
    | -+ | \+  # a placeholder
"""
needs_quotes = re.compile('[,"\r\n]').search
# In a header, or in a table of one column, another separator would make a reader doubt the comma.
has_separator = re.compile("[;|\t]").search
# Finds what needs a closer look in a line that begins with a comma.
is_unusual = re.compile(r"""["\r\n]|,[ ']*[=+@\t]|,[ ']*-(?!\d[\d.]*(?:,|$))|,[ ']+-""").search
SIMPLE = frozenset([str, int, float, bool])
# The coordinator fails the job if the counters of this group have different names.
COLUMNS = "columns of CSV output"
SHOWN_COLUMNS_BYTES = 100


def is_formula(text: str) -> bool:
    return text.lstrip(" ").startswith(FORMULA_STARTS) and not re.fullmatch(HARMLESS, text.strip(" "))


def looks_escaped(text: str) -> bool:
    return text.startswith("'") and text.lstrip("'").lstrip(" ").startswith(FORMULA_STARTS)


def report_columns(names: list[str]) -> None:
    """Reports the columns without their order, which the engine aligns."""
    text = repr(sorted(names)).encode()
    if len(text) > SHOWN_COLUMNS_BYTES:
        text = b"%s... (checksum %08x)" % (text[:SHOWN_COLUMNS_BYTES], binascii.crc32(text))
    count(text.decode(errors="ignore"), 1, COLUMNS)
    count("output files with a header", 1)


class CsvLines:
    def __init__(self, keeps_formulas: bool) -> None:
        self.keeps_formulas = keeps_formulas
        self.is_first = True
        self.escaped_cells = 0
        self.columns: dict[Any, None] | None = None
        self.names: list[str] = []

    def cell(self, value: Any, is_marked: bool = False) -> str:
        if not isinstance(value, str):
            if isinstance(value, (tuple, list, dict)):
                return self.cell(to_json(value))
            if value is not None and not isinstance(value, (int, float)):
                return self.cell(substitute(value), is_marked)
            text = "" if value is None else str(float(value) if isinstance(value, float) else value)
            return f'"{text}"' if is_marked else text
        is_quoted = is_marked or bool(needs_quotes(value))
        if not self.keeps_formulas and (is_formula(value) or (is_quoted and looks_escaped(value))):
            self.escaped_cells += 1
            value = "'" + value
            is_quoted = True
        return '"' + value.replace('"', '""') + '"' if is_quoted else str.__str__(value)

    def row(self, values: Iterable[Any]) -> str:
        cells = list(values)
        if SIMPLE.issuperset(map(type, cells)):
            line = ",".join(map(str, cells))
            if line.count(",") != len(cells) - 1 or is_unusual("," + line):
                line = ",".join(map(self.cell, cells))
        else:
            line = ",".join(map(self.cell, cells))
        is_like_header = bool(cells) and type(cells[0]) is str and self.names and cells[0].strip() == self.names[0]
        is_like_start = is_like_header or line.startswith("\ufeff")
        if cells and (is_like_start or not line.strip(", \t") or (len(cells) == 1 and has_separator(line))):
            return ",".join([self.cell(cells[0], True), *map(self.cell, cells[1:])])
        return line

    def header(self) -> str:
        is_odd = re.compile(r"^(\W|\d|$)|[ /-]\d|\s$").search
        return ",".join(self.cell(name, bool(is_odd(name) or has_separator(name))) for name in self.names)

    def __call__(self, item: Any) -> str:
        if type(item) is dict and self.columns is not None and item.keys() <= self.columns.keys():
            return self.row(map(item.get, self.columns))
        is_first = self.is_first
        self.is_first = False
        if hasattr(type(item), "__dataclass_fields__"):
            item = typed_substitute(item)
        if is_first and not isinstance(item, Mapping):
            count("rows without a header", 1, COLUMNS)
        if isinstance(item, str):
            rows = [] if self.keeps_formulas else list(csv.reader(item.splitlines(keepends=True)))
            return "\n".join(map(self.row, rows)) if any(is_formula(cell) for row in rows for cell in row) else item
        if not isinstance(item, Mapping):
            return self.row(fields_of(item))
        if is_first:
            self.columns = dict.fromkeys(item)
            self.names = [str(name) for name in item]
            report_columns(self.names)
            return f"{self.header()}\n{self.row(item.values())}"
        if self.columns is None or not item.keys() <= self.columns.keys():
            new = [name for name in item if name not in (self.columns or ())]
            remedy = "convert all rows to dicts with the same keys, or use --output-format jsonl"
            if any(str(name).startswith("Unnamed: ") for name in new):
                remedy += "; to copy rows with further cells, read them as lists with `--header-line 0`"
            raise ValueError(f"the first row names the columns of CSV, and lacks {shown(new)}; {remedy}")
        return self.row(map(item.get, self.columns))

    def __enter__(self) -> CsvLines:
        return self

    def __exit__(self, *_: object) -> None:
        if self.escaped_cells:
            count("escaped CSV cells", self.escaped_cells)
