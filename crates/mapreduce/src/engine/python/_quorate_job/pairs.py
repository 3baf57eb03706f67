"""The lines between tasks: KEY TAB VALUE. Each begins with a letter for its type, except a value that is an int.

Keys that are equal in Python have equal texts, which sort as the keys do. If a key's text does not tell its types,
as with 5.0 and True, EXACT and a second text follow. Only the first one chooses the reducer, which so can see that it
gets both 5 and 5.0.
"""

from __future__ import annotations

import binascii
import datetime
import enum
import math
import pickle
import struct
import sys

from .report import warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# Characters up to this one are escaped, which keeps their order. They include tabs, line ends and the three marks.
ESCAPE = "\x0e"
ESCAPES = {code: ESCAPE + chr(ord("@") + code) for code in range(ord(ESCAPE) + 1)}
EXACT = "\x00"
END_OF_SEQUENCE = "\x01"
END_OF_ITEM = "\x02"
# The number of digits of an int is a character, counted from this one.
NO_DIGITS = ord("0")
# For negative numbers, it is counted downwards.
NO_NEGATIVE_DIGITS = 0xD7FF
COMPLEMENT = str.maketrans("0123456789", "9876543210")
SIGN_BIT = 1 << 63
ALL_BITS = (1 << 64) - 1


def escape(text: str) -> str:
    return text if text.isprintable() else text.translate(ESCAPES)


def unescape(text: str) -> str:
    if ESCAPE not in text:
        return text
    first, *others = text.split(ESCAPE)
    return first + "".join(chr(ord(part[0]) - ord("@")) + part[1:] for part in others)


def pickled(value: Any) -> str:
    return binascii.b2a_base64(pickle.dumps(value, 4), newline=False).decode()


def unpickled(text: str) -> Any:
    return pickle.loads(binascii.a2b_base64(text))


def is_numpy(value: Any, kind: str) -> bool:
    return isinstance(value, getattr(sys.modules.get("numpy"), kind, ()))


def encode_key(key: Any) -> str:
    """Returns the text of a key. A pickle would not do, because equal objects can have different pickles."""
    inexact: list[Any] = []
    text = encode_item(key, inexact)
    return text + EXACT + encode_item(key, None) if inexact else text


def encode_item(key: Any, inexact: list[Any] | None) -> str:
    """Returns the first text, and adds the items whose types it loses to `inexact`. With None, returns the second."""
    kind = type(key)
    if kind is str:
        return "s" + escape(key)
    if kind is int:
        digits = str(abs(key))
        if key < 0:
            return "h" + chr(NO_NEGATIVE_DIGITS - len(digits)) + digits.translate(COMPLEMENT)
        return "i" + chr(NO_DIGITS + len(digits)) + digits
    if kind is tuple or kind is list:
        items = "".join([encode_item(item, inexact) + END_OF_ITEM for item in key])
        return ("(" if kind is tuple else "[") + items + END_OF_SEQUENCE
    if kind is bytes:
        return f"b{key.hex()}"
    if key is None:
        return "!"
    if kind is datetime.date:
        return f"d{key.isoformat()}"
    if kind is datetime.datetime:
        if key.utcoffset():
            warn(
                "a datetime key with a time zone reaches reduce in UTC where its date can be another one",
                "use key.date(), key.replace(tzinfo=None) or key.astimezone(timezone.utc) as the key",
            )
        # The same instant in two time zones is one key.
        return f"t{(key.astimezone(datetime.timezone.utc) if key.tzinfo else key).isoformat()}"
    if kind is frozenset:
        return "{" + "".join(sorted([encode_item(item, inexact) + END_OF_ITEM for item in key])) + END_OF_SEQUENCE
    if (
        kind is float
        or kind is bool
        or isinstance(key, enum.Enum)
        or (isinstance(key, tuple) and hasattr(key, "_make"))
    ):
        if inexact is None:
            return encode_exactly(key)
        inexact.append(key)
        return encode_by_value(key, inexact)
    if is_numpy(key, "generic") and key.dtype.kind in "biufSU":
        return encode_item(float(key) if key.dtype.kind == "f" else key.item(), inexact)
    raise TypeError(
        f"a key cannot be of type {kind.__name__}; convert it to a plain str, int, float, bool, bytes, None, date or "
        "datetime, to an enum, or to a tuple, list or frozenset of these"
    )


def encode_exactly(key: Any) -> str:
    if isinstance(key, enum.Enum):
        return "e" + pickled(key)
    if isinstance(key, tuple):
        return "n" + pickled(type(key)) + END_OF_ITEM + encode_item(tuple(key), None)
    if isinstance(key, bool):
        return f"?{key:d}"
    # Adding zero turns -0.0 into 0.0, which it equals. NaNs have many bit patterns, and are one key.
    (bits,) = struct.unpack(">Q", struct.pack(">d", key + 0.0 if key == key else math.nan))
    return f"f{bits ^ (ALL_BITS if bits & SIGN_BIT else SIGN_BIT):016x}"


def encode_by_value(key: Any, inexact: list[Any]) -> str:
    if isinstance(key, enum.Enum):
        return encode_item(key.value, inexact) if key == key.value else "e" + escape(f"{key.name} {pickled(key)}")
    if isinstance(key, tuple):
        return encode_item(tuple(key), inexact)
    if key != key:
        warn("a key is NaN; all NaNs were reduced as one key", "leave them out in map, or replace them by None")
        return "k"
    # These letters surround those of ints.
    if math.isinf(key):
        return "j" if key > 0 else "g"
    whole = math.floor(key)
    return encode_item(whole, inexact) + ("" if whole == key else encode_exactly(key))


def decode_key(text: str) -> Any:
    if EXACT in text:
        text = text.partition(EXACT)[2]
    return unescape(text[1:]) if text[0] == "s" else decode_item(text + END_OF_ITEM, 0)[0]


def decode_item(text: str, start: int) -> tuple[Any, int]:
    """Returns the part of a key that begins at `start`, and the position after its END_OF_ITEM."""
    tag = text[start]
    if tag in "([{":
        items = []
        position = start + 1
        while text[position] != END_OF_SEQUENCE:
            item, position = decode_item(text, position)
            items.append(item)
        return DECODERS[tag](items), position + 2
    end = text.index(END_OF_ITEM, start)
    body = text[start + 1 : end]
    if tag == "n":
        fields, position = decode_item(text, end + 1)
        return unpickled(body)._make(fields), position
    return DECODERS[tag](body), end + 1


def decode_float(text: str) -> Any:
    bits = int(text, 16)
    return struct.unpack(">d", struct.pack(">Q", bits ^ (SIGN_BIT if bits & SIGN_BIT else ALL_BITS)))[0]


DECODERS: dict[str, Callable[[Any], Any]] = {
    "(": tuple,
    "[": list,
    "{": frozenset,
    "e": unpickled,
    "s": unescape,
    "i": lambda text: int(text[1:]),
    "h": lambda text: -int(text[1:].translate(COMPLEMENT)),
    "f": decode_float,
    "b": bytes.fromhex,
    "?": lambda text: text == "1",
    "!": lambda _: None,
    "d": datetime.date.fromisoformat,
    "t": datetime.datetime.fromisoformat,
}


def encode_value(value: Any) -> str:
    kind = type(value)
    if kind is int:
        return str(value)
    if kind is str:
        return "s" + escape(value)
    return f"f{value!r}" if kind is float else "p" + pickled(value)


def decode_value(text: str) -> Any:
    tag = text[0]
    if tag <= "9":
        return int(text)
    if tag == "s":
        return unescape(text[1:])
    return float(text[1:]) if tag == "f" else unpickled(text[1:])
