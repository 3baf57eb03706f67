"""Turns what the functions yield into the lines of the job's output."""

from __future__ import annotations

import binascii
import contextlib
import csv
import datetime
import enum
import json
import re
import sys
from collections import UserString
from collections.abc import Iterator, Mapping, Sequence, Set, ValuesView

from .pairs import is_numpy
from .report import count, shown, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r", "\n")
# Dollar, pound, yen, and the block with the euro. The modules are ASCII, because the locale decodes their variables.
CURRENCIES = r"$\xa3\xa5\u20a0-\u20bf"
# Text that begins like a formula, but can name neither a function nor a cell.
HARMLESS = rf"""(?x)
    [-+] [ ]? [{CURRENCIES}]? [ ]? [.,]? \d [\d.,'\ \xa0\u202f]* ([eE][-+]?\d+)? [%{CURRENCIES}]?  # an amount
    | \+ (?=(\D*\d){{7}}) [\d(] [\d\ ()./-]* \d  # a phone number
    | -+ | \+  # a placeholder
"""
# The job warns if the counters of this group have different names.
COLUMNS = "columns of CSV output"
SHOWN_COLUMNS_BYTES = 100
ELLIPSIS = re.compile(r"\.\.\.[,\n]")
ADDRESS = re.compile(r" at 0x[0-9a-f]+>")


def substitute(value: Any) -> Any:
    """Returns what stands in the output for a value that JSON does not have."""
    if isinstance(value, UserString):
        return str(value)
    if isinstance(value, (set, frozenset)):
        # The order of a set differs between attempts.
        try:
            return sorted(value)
        except TypeError:
            return sorted(value, key=repr)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value).decode(errors="surrogateescape")
    if is_numpy(value, "ndarray"):
        # `tolist` would turn some times into numbers.
        return (value.astype(str) if value.dtype.kind in "mM" else value).tolist()
    if is_numpy(value, "generic") and value.dtype.kind in "biuf":
        return float(str(value)) if value.dtype.kind == "f" else value.item()
    if hasattr(value, "to_pylist"):
        # The tables and arrays of Arrow.
        return value.to_pylist()
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, (Iterator, Sequence, Set, ValuesView)):
        return list(value)
    text = str(value)
    kind = type(value).__name__
    # Tables and tensors show only their corners, and round their numbers.
    if ADDRESS.search(text) or getattr(value, "ndim", 0) != 0:
        raise TypeError(f"the output cannot hold the data of a {kind}; convert it to a list, a dict or a str")
    if ELLIPSIS.search(text):
        warn(f"the output has the text of a {kind} which seems to be shortened", "convert it to a list or a dict")
    return text


def typed_substitute(value: Any) -> Any:
    """Like `substitute`, for output that a program reads with its types."""
    if hasattr(type(value), "__dataclass_fields__"):
        return {name: getattr(value, name) for name in value.__dataclass_fields__ if hasattr(value, name)}
    if isinstance(value, enum.Enum):
        return value.value
    result = value.isoformat() if isinstance(value, datetime.date) else substitute(value)
    if isinstance(result, str) and not isinstance(value, UserString):
        warn(
            f"JSON has no {type(value).__name__}; so the output has a string instead", "convert it before you yield it"
        )
    return result


to_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=substitute).encode
to_typed_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=typed_substitute).encode


def text_field(value: Any) -> str:
    """Returns a key or value as the output shows it: text as it is, if it fits into a field, and otherwise JSON."""
    if type(value) is int:
        return str(value)
    if isinstance(value, str):
        return to_json(value) if "\t" in value or "\n" in value or "\r" in value else f"{value}"
    if value is None or isinstance(value, (int, float, tuple, list, dict)):
        return to_json(value)
    return text_field(str(value) if is_numpy(value, "generic") and not isinstance(value, bytes) else substitute(value))


def fields_of(item: Any) -> Sequence[Any]:
    if item is None:
        raise TypeError("a function has yielded None")
    if isinstance(item, (tuple, list)):
        return item
    series: Any = getattr(sys.modules.get("pandas"), "Series", ())
    if isinstance(item, series) and list(item.index) != list(range(len(item))):
        warn(
            "a pandas Series was written without its index",
            "yield its `.to_dict()` or `.tolist()`, or write `yield from series.items()`",
        )
    is_row = hasattr(item, "__iter__") and not isinstance(item, (Mapping, set, frozenset, bytes, bytearray, UserString))
    return list(item) if is_row and getattr(item, "ndim", 1) == 1 else [item]


def text_line(item: Any) -> str:
    if type(item) is not tuple:
        if isinstance(item, (str, bytes)):
            return item if isinstance(item, str) else item.decode(errors="surrogateescape")
        item = fields_of(item)
    if len(item) == 2:
        key, value = item
        if type(key) is str and type(value) is int and key.isprintable():
            return f"{key}\t{value}"
        return text_field(key) if value is None else f"{text_field(key)}\t{text_field(value)}"
    return "\t".join(["" if field is None else text_field(field) for field in item])


def json_line(item: Any) -> str:
    if not isinstance(item, str):
        return to_typed_json(item)
    try:
        for line in item.rstrip("\n").split("\n"):
            json.loads(line)
    except ValueError:
        raise ValueError(f"a lone string is a raw line, but {shown(item)} is not a line of JSON; yield [it]") from None
    return item


def is_formula(text: str) -> bool:
    return text.lstrip(" ").startswith(FORMULA_STARTS) and not re.fullmatch(HARMLESS, text.strip(" "))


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
        # With its default line end, the writer quotes both CR and LF.
        self.writer = csv.writer(self)
        self.is_first = True
        self.escaped_cells = 0
        self.columns: dict[Any, None] | None = None

    def write(self, line: str) -> str:
        """`writerow` returns this result."""
        return line[:-2]

    def cell(self, value: Any) -> Any:
        if isinstance(value, str):
            if self.keeps_formulas or not is_formula(value):
                return value
            self.escaped_cells += 1
            return "'" + value
        if value is None or isinstance(value, (int, float)):
            return float(value) if isinstance(value, float) else value
        return to_json(value) if isinstance(value, (tuple, list, dict)) else self.cell(substitute(value))

    def row(self, values: Any) -> str:
        return str(self.writer.writerow(map(self.cell, values)))

    def __call__(self, item: Any) -> str:
        is_first = self.is_first
        self.is_first = False
        if isinstance(item, str):
            if is_first:
                count("raw lines", 1, COLUMNS)
            rows = [] if self.keeps_formulas else list(csv.reader(item.splitlines(keepends=True)))
            return "\n".join(map(self.row, rows)) if any(is_formula(cell) for row in rows for cell in row) else item
        if hasattr(type(item), "__dataclass_fields__"):
            item = typed_substitute(item)
        if not isinstance(item, Mapping):
            fields = fields_of(item)
            if is_first:
                count(f"{len(fields)} columns without names", 1, COLUMNS)
            return self.row(fields)
        if is_first:
            self.columns = dict.fromkeys(item)
            report_columns([str(name) for name in item])
            return f"{self.row(item)}\n{self.row(item.values())}"
        if self.columns is None or not item.keys() <= self.columns.keys():
            new = [name for name in item if name not in (self.columns or ())]
            remedy = "convert all rows to dicts with the same keys, or use --output-format jsonl"
            if any(str(name).startswith("Unnamed: ") for name in new):
                remedy += "; to copy rows with further cells, read them as lists with `--header-line 0`"
            raise ValueError(f"the first row names the columns of CSV, and lacks {shown(new)}; {remedy}")
        return self.row(map(item.get, self.columns))

    def finish(self) -> None:
        if self.escaped_cells:
            problem = "CSV cells that got a leading ' because a spreadsheet could run them:"
            warn(problem, "to write them unchanged, use --keep-formulas", self.escaped_cells)


@contextlib.contextmanager
def line_maker(settings: dict[str, Any]) -> Iterator[Callable[[Any], str]]:
    if settings.get("output_format") == "csv":
        lines = CsvLines(settings["keep_formulas"])
        yield lines
        lines.finish()
    else:
        yield json_line if settings.get("output_format") == "jsonl" else text_line
