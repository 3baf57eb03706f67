"""Turns what the functions yield into the lines of the job's output."""

from __future__ import annotations

import contextlib
import json
import re
import sys
from collections import UserString
from collections.abc import Iterator, Mapping, Sequence, Set, ValuesView

from .keys import is_of
from .report import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

ELLIPSIS = r"\.\.\.[,\n]"
ADDRESS = r" at 0x[0-9a-f]+>"
STRING_OR_CONSTANT = r'"(?:[^"\\]|\\.)*"|NaN|Infinity'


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
    if is_of(value, "numpy", "ndarray"):
        # `tolist` would turn some times into numbers.
        return (value.astype(str) if value.dtype.kind in "mM" else value).tolist()
    if is_of(value, "numpy", "generic") and value.dtype.kind in "biuf":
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
    if re.search(ADDRESS, text) or re.search(ELLIPSIS, text) or getattr(value, "ndim", 0) != 0:
        raise TypeError(f"the output cannot hold the data of a {kind}; convert it to a list, a dict or a str")
    return text


def typed_substitute(value: Any) -> Any:
    """Like `substitute`, for output that a program reads with its types."""
    if hasattr(type(value), "__dataclass_fields__"):
        return {name: getattr(value, name) for name in value.__dataclass_fields__ if hasattr(value, name)}
    if is_of(value, "enum", "Enum"):
        return value.value
    return value.isoformat() if is_of(value, "datetime", "date") else substitute(value)


def valid_constant(found: re.Match[str]) -> str:
    if found[0] == "Infinity":
        raise ValueError("JSON has no infinite numbers; convert them to None or to a str")
    return "null" if found[0] == "NaN" else found[0]


def json_writer(default: Callable[[Any], Any]) -> Callable[[Any], str]:
    encoder = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=default)
    pieces_of: Any = encoder.iterencode
    # `encode` creates this object in each call, which takes longer than encoding a row.
    if make := getattr(json.encoder, "c_make_encoder", None):
        pieces_of = make(None, default, json.encoder.encode_basestring, None, ":", ",", False, False, True)

    def write(value: Any) -> str:
        text = "".join(pieces_of(value, 0))
        return re.sub(STRING_OR_CONSTANT, valid_constant, text) if "NaN" in text or "Infinity" in text else text

    return write


to_json = json_writer(substitute)
to_typed_json = json_writer(typed_substitute)


def text_field(value: Any) -> str:
    """Returns a key or value as the output shows it: text as it is, if it fits into a field, and otherwise JSON."""
    if type(value) is int:
        return str(value)
    if isinstance(value, str):
        return to_json(value) if "\t" in value or "\n" in value or "\r" in value else f"{value}"
    if isinstance(value, float):
        return float.__repr__(value).replace("nan", "NaN").replace("inf", "Infinity")
    if value is None or isinstance(value, (int, tuple, list, dict)):
        return to_json(value)
    return text_field(
        str(value) if is_of(value, "numpy", "generic") and not isinstance(value, bytes) else substitute(value)
    )


def fields_of(item: Any) -> Sequence[Any]:
    if item is None:
        raise TypeError("a function has yielded None")
    if isinstance(item, (tuple, list)):
        return item
    series: Any = getattr(sys.modules.get("pandas"), "Series", ())
    if isinstance(item, series) and list(item.index) != list(range(len(item))):
        raise TypeError(
            "the output would lose the index of a pandas Series; yield its `.to_dict()` or `.tolist()`, or write"
            " `yield from series.items()`"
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
        if type(key) is str and key.isprintable():
            if type(value) is int:
                return f"{key}\t{value}"
            if type(value) is tuple:
                return f"{key}\t{to_json(value)}"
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


def line_maker(settings: dict[str, Any]) -> contextlib.AbstractContextManager[Callable[[Any], str]]:
    if settings.get("output_format") == "csv":
        from .csv_lines import CsvLines

        return CsvLines(settings["keep_formulas"])
    return contextlib.nullcontext(json_line if settings.get("output_format") == "jsonl" else text_line)
