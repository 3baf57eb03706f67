"""The texts by which the engine sorts and groups keys. Keys that are equal in Python have equal texts, which sort as
the keys do. A pickle would not do, because equal objects can have different pickles."""

from __future__ import annotations

import math
import pickle
import struct
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# Within a sequence, characters up to this one are escaped, which keeps their order.
ESCAPE = "\x03"
ESCAPES = {code: ESCAPE + chr(ord("@") + code) for code in range(ord(ESCAPE) + 1)}
END_OF_SEQUENCE = "\x01"
END_OF_ITEM = "\x02"
# The number of digits of an int is a character, counted from this one.
NO_DIGITS = ord("0")
# For negative numbers, it is counted downwards.
NO_NEGATIVE_DIGITS = 0xD7FF
COMPLEMENT = str.maketrans("0123456789", "9876543210")
SIGN_BIT = 1 << 63
ALL_BITS = (1 << 64) - 1


def is_of(value: Any, module: str, kind: str) -> bool:
    """Needs no import: without the module, there is no such value."""
    return isinstance(value, getattr(sys.modules.get(module), kind, ()))


def describe(key: Any) -> tuple[str, Any]:
    """Returns the text of a key, and the key as it travels: None for a str, a pickle unless it is plain."""
    if type(key) is str:
        return "s" + key, None
    unusual: list[Any] = []
    text = text_of(key, unusual)
    if isinstance(key, str):
        text = "s" + str.__str__(key)
    return text, pickle.dumps(without_numpy(key), 4) if unusual or key is None else key


def restore(text: str, key: Any) -> Any:
    """Reverses `describe`."""
    return text[1:] if key is None else pickle.loads(key) if type(key) is bytes else key


def text_of(key: Any, unusual: list[Any]) -> str:
    """Returns the text of a key as a part of a sequence. Adds the parts that are not plain to `unusual`."""
    kind = type(key)
    if kind is str:
        return f"s{key if key.isprintable() else key.translate(ESCAPES)}"
    if kind is int:
        digits = str(abs(key))
        if key < 0:
            return "h" + chr(NO_NEGATIVE_DIGITS - len(digits)) + digits.translate(COMPLEMENT)
        return "i" + chr(NO_DIGITS + len(digits)) + digits
    if kind is tuple:
        return "(" + "".join([text_of(item, unusual) + END_OF_ITEM for item in key]) + END_OF_SEQUENCE
    if kind is float or kind is bool:
        return number_text(key)
    if key is None:
        return "!"
    unusual.append(key)
    if kind is list:
        return "[" + text_of(tuple(key), unusual)
    if kind is bytes:
        return f"b{key.hex()}"
    if kind is frozenset:
        return "{" + "".join(sorted([text_of(item, unusual) + END_OF_ITEM for item in key])) + END_OF_SEQUENCE
    if is_of(key, "enum", "Enum"):
        if key == key.value:
            return text_of(key.value, unusual)
        return "e" + text_of((key.name or repr(key.value), kind.__module__, kind.__qualname__), unusual)
    if isinstance(key, str):
        return text_of(str.__str__(key), unusual)
    if isinstance(key, tuple) and hasattr(key, "_make"):
        return text_of(tuple(key), unusual)
    if is_of(key, "datetime", "datetime"):
        # The same instant in two time zones is one key.
        is_aware = key.utcoffset() is not None
        return f"t{(key.astimezone(sys.modules['datetime'].timezone.utc) if is_aware else key).isoformat()}"
    if is_of(key, "datetime", "date"):
        return f"d{key.isoformat()}"
    if is_of(key, "numpy", "generic") and key.dtype.kind in "biufS":
        return text_of(without_numpy(key), unusual)
    raise TypeError(
        f"a key cannot be of type {kind.__name__}; convert it to a plain str, int, float, bool, bytes, None, date or "
        "datetime, to an enum, or to a tuple, list or frozenset of these"
    )


def number_text(number: float) -> str:
    # These letters surround those of ints. All NaNs are one key, as in SQL.
    if not math.isfinite(number):
        return "k" if number != number else "j" if number > 0 else "g"
    whole = math.floor(number)
    if whole == number:
        return text_of(whole, [])
    (bits,) = struct.unpack(">Q", struct.pack(">d", number))
    return f"{text_of(whole, [])}f{bits ^ (ALL_BITS if bits & SIGN_BIT else SIGN_BIT):016x}"


def without_numpy(key: Any) -> Any:
    if is_of(key, "numpy", "generic"):
        return float(key) if key.dtype.kind == "f" else key.item()
    if "numpy" not in sys.modules or not isinstance(key, (tuple, list, frozenset)) or is_of(key, "enum", "Enum"):
        return key
    return getattr(key, "_make", type(key))(map(without_numpy, key))
