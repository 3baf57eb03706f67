"""Runs the functions of a Python job for one task: `runner.py ROLE FILE`.

The job carries this text to the workers. It needs Python 3.8 and the standard library. `src/cli/mr/functions.rs`
describes the roles and the streams.

Between tasks, a pair is a line KEY TAB VALUE. Each begins with a letter for its type, except a value that is an int.
Equal keys have equal texts, and keys of one type sort as they do in Python.
"""

from __future__ import annotations

import sys

# The working directory contains the files of the user, which may be named like the modules below.
sys.path[:] = [path for path in sys.path if path]

import _thread
import binascii
import datetime
import importlib.util
import itertools
import json
import operator
import os
import pickle
import struct
import time

# Importing `typing` would slow down the start of each task.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO, NoReturn, TextIO

    Function = Callable[[Any, Any], Iterable[tuple[Any, Any]] | None]

INPUT_DESCRIPTOR = 3
OUTPUT_DESCRIPTOR = 4
BUFFER_BYTES = 64 << 10
# A mapper writes its pairs when they take this much memory.
GROUPS_BYTES = 32 << 20
# The estimated memory of a key and of a value, besides their text.
KEY_BYTES = 200
VALUE_BYTES = 40
# What a str needs in addition, compared with an int.
TEXT_BYTES = 32
PROGRESS_INTERVAL_S = 0.5
# An error shows this many characters of a line or key, because only the end of standard error is kept.
SHOWN_CHARACTERS = 300

# Characters up to this one are escaped, which keeps their order. They include tabs, line ends and the two marks.
ESCAPE = "\x0e"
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

STANDARD_PATH = list(sys.path)

# The iterators whose positions are the progress of the task.
watched: dict[str, Iterator[Any]] = {}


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


def encode_key(key: Any) -> str:
    """Returns the text of a key. A pickle would not do, because equal objects can have different pickles."""
    kind = type(key)
    if kind is str:
        return "s" + escape(key)
    if kind is int:
        digits = str(abs(key))
        if key < 0:
            return "h" + chr(NO_NEGATIVE_DIGITS - len(digits)) + digits.translate(COMPLEMENT)
        return "i" + chr(NO_DIGITS + len(digits)) + digits
    if kind is tuple or kind is list:
        items = "".join([encode_key(item) + END_OF_ITEM for item in key])
        return ("(" if kind is tuple else "[") + items + END_OF_SEQUENCE
    if kind is float:
        # Adding zero turns -0.0 into 0.0, which it equals. NaNs have many bit patterns, and are one key.
        (bits,) = struct.unpack(">Q", struct.pack(">d", key + 0.0 if key == key else float("nan")))
        return f"f{bits ^ (ALL_BITS if bits & SIGN_BIT else SIGN_BIT):016x}"
    if kind is bytes:
        return f"b{key.hex()}"
    if kind is bool:
        return f"?{key:d}"
    if key is None:
        return "!"
    if kind is datetime.date:
        return f"d{key.isoformat()}"
    if kind is datetime.datetime:
        # The same instant in two time zones is one key.
        return f"t{(key.astimezone(datetime.timezone.utc) if key.tzinfo else key).isoformat()}"
    if isinstance(key, tuple) and hasattr(kind, "_make"):
        return "n" + pickled(kind) + END_OF_ITEM + encode_key(tuple(key))
    raise TypeError(
        f"a key cannot be of type {kind.__name__}; convert it to str, int, float, bool, bytes, None, date or datetime, "
        "or to a tuple or list of these"
    )


def decode_key(text: str) -> Any:
    return unescape(text[1:]) if text[0] == "s" else decode_item(text + END_OF_ITEM, 0)[0]


def decode_item(text: str, start: int) -> tuple[Any, int]:
    """Returns the part of a key that begins at `start`, and the position after its END_OF_ITEM."""
    tag = text[start]
    if tag in "([":
        items = []
        position = start + 1
        while text[position] != END_OF_SEQUENCE:
            item, position = decode_item(text, position)
            items.append(item)
        return tuple(items) if tag == "(" else items, position + 2
    end = text.index(END_OF_ITEM, start)
    body = text[start + 1 : end]
    if tag == "n":
        fields, position = decode_item(text, end + 1)
        return unpickled(body)._make(fields), position
    return DECODERS[tag](body), end + 1


def decode_float(text: str) -> Any:
    bits = int(text, 16)
    return struct.unpack(">d", struct.pack(">Q", bits ^ (SIGN_BIT if bits & SIGN_BIT else ALL_BITS)))[0]


DECODERS: dict[str, Callable[[str], Any]] = {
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


def json_substitute(value: Any) -> Any:
    """Returns what stands in the output for a value that JSON does not have."""
    if isinstance(value, (set, frozenset)):
        # The order of a set differs between attempts.
        try:
            return sorted(value)
        except TypeError:
            return sorted(value, key=repr)
    return value.decode(errors="surrogateescape") if isinstance(value, bytes) else str(value)


to_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=json_substitute).encode


def output_field(value: Any) -> str:
    """Returns a key or value as the output shows it: text as it is, if it fits into a field, and otherwise JSON."""
    if type(value) is int:
        return str(value)
    if isinstance(value, str):
        return to_json(value) if "\t" in value or "\n" in value or "\r" in value else value
    if value is None or isinstance(value, (int, float, tuple, list, dict)):
        return to_json(value)
    return output_field(json_substitute(value))


def write_output(pairs: Iterable[tuple[Any, Any]] | None, output: TextIO) -> None:
    for key, value in pairs or ():
        if value is None:
            output.write(f"{output_field(key)}\n")
        else:
            output.write(f"{output_field(key)}\t{output_field(value)}\n")


def shown(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN_CHARACTERS else text[:SHOWN_CHARACTERS] + "..."


def fail(error: BaseException, place: str) -> NoReturn:
    """Ends the task with the traceback of the user's code. Even `sys.exit(0)` is a failure, because pairs are lost."""
    sys.path[:] = STANDARD_PATH
    import traceback

    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)
    if isinstance(error, ModuleNotFoundError):
        print("ship a module of your own with --file; install other modules on every worker", file=sys.stderr)
    elif frames is None and isinstance(error, (TypeError, ValueError)):
        print("each function takes two arguments, and yields pairs: `yield key, value`", file=sys.stderr)
    print(place, file=sys.stderr, flush=True)
    os._exit(1)


def fail_at_line(error: BaseException, path: str, line: str) -> NoReturn:
    fail(error, f"in map, at this line of {path}: {shown(line)}")


def report_progress() -> None:
    """Tells the worker while the functions advance. Buffers hide that if each call takes long."""
    before = None
    while True:
        time.sleep(PROGRESS_INTERVAL_S)
        now = [(iterator, operator.length_hint(iterator)) for iterator in list(watched.values())]
        if now != before:
            os.write(2, b"reporter:status:running\n")
        before = now


def watch(name: str, items: Iterable[Any]) -> Iterator[Any]:
    watched[name] = iter(items)
    return watched[name]


def read_input(source: BinaryIO) -> Iterator[tuple[str, Iterator[str]]]:
    """Yields the input of a mapper in portions, each with the path of its file."""
    # Workers of earlier releases start a mapper for each file, and send plain lines.
    if os.environ.pop("quorate_framed_input", None) is None:
        for lines in read_lines(source, "surrogateescape"):
            yield os.environ["mapreduce_map_input_file"], lines
        return
    for header in source:
        path, text = (source.read(int(size)).decode(errors="surrogateescape") for size in header.split())
        yield path, watch("lines", text[:-1].split("\n"))


def read_lines(source: BinaryIO, errors: str) -> Iterator[Iterator[str]]:
    while block := source.read(BUFFER_BYTES) + source.readline():
        yield watch("lines", block[:-1].decode(errors=errors).split("\n"))


def run_map(function: Function, combine: Function | None, source: BinaryIO, output: TextIO) -> None:
    # Keys other than str are encoded at once, because a dict takes 1, 1.0 and True for one key. So are values other
    # than int, because the function may change them later, and their size is unknown.
    groups: dict[str | bytes, list[int | str]] = {}
    room = GROUPS_BYTES
    has_only_ints = True
    for path, lines in read_input(source):
        for line in lines:
            try:
                for key, value in function(path, line) or ():
                    held_key = key if type(key) is str else encode_key(key).encode(errors="surrogatepass")
                    values = groups.get(held_key)
                    if values is None:
                        values = groups[held_key] = []
                        room -= KEY_BYTES + len(held_key)
                    if type(value) is int:
                        values.append(value)
                    else:
                        text = encode_value(value)
                        values.append(text)
                        room -= TEXT_BYTES + len(text)
                        has_only_ints = False
                    room -= VALUE_BYTES
                    if room < 0:
                        write_groups(groups, combine, has_only_ints, output)
                        room = GROUPS_BYTES
            except BaseException as error:
                fail_at_line(error, path, line)
    write_groups(groups, combine, has_only_ints, output)


def write_groups(
    groups: dict[str | bytes, list[int | str]], combine: Function | None, has_only_ints: bool, output: TextIO
) -> None:
    """Combines the values that a mapper holds, writes them, and forgets them."""
    # An iterator over the items would keep the last values in memory for as long as it is watched.
    for held_key in watch("groups", groups):
        values = groups[held_key]
        text = "s" + escape(held_key) if type(held_key) is str else held_key.decode(errors="surrogatepass")
        if combine is None or len(values) == 1:
            for value in values:
                output.write(f"{text}\t{value}\n")
            continue
        key = decode_key(text)
        decoded = values if has_only_ints else [decode_value(v) if isinstance(v, str) else v for v in values]
        try:
            for new_key, value in combine(key, iter(decoded)) or ():
                output.write(f"{text if new_key is key else encode_key(new_key)}\t{encode_value(value)}\n")
        except BaseException as error:
            fail(error, f"in combine, at the key {shown(key)}")
    groups.clear()


def run_map_only(function: Function, source: BinaryIO, output: TextIO) -> None:
    for path, lines in read_input(source):
        for line in lines:
            try:
                write_output(function(path, line), output)
            except BaseException as error:
                fail_at_line(error, path, line)


def run_reduce(function: Function, source: BinaryIO, output: TextIO) -> None:
    lines = itertools.chain.from_iterable(read_lines(source, "surrogatepass"))
    value_of = operator.itemgetter(2)
    for text, pairs in itertools.groupby(map(str.partition, lines, itertools.repeat("\t")), operator.itemgetter(0)):
        try:
            write_output(function(decode_key(text), map(decode_value, map(value_of, pairs))), output)
        except BaseException as error:
            fail(error, f"in reduce, at the key {shown(decode_key(text))}")


def load(file: str) -> dict[str, Any]:
    """Imports the file of the job, and returns its names."""
    sys.path.insert(0, os.getcwd())
    # Pickles name the module of a class, so all tasks must choose the same name.
    name = os.path.splitext(file)[0]
    if name in sys.modules or not name.isidentifier():
        name = "__job__"
    spec = importlib.util.spec_from_file_location(name, file)
    assert spec is not None, "the name of the file must end with .py"
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    try:
        with open(file, "rb") as source:
            exec(compile(source.read(), file, "exec", dont_inherit=True), vars(module))
    except BaseException as error:
        fail(error, f"while {file} was imported")
    return vars(module)


def main() -> None:
    _, role, file = sys.argv
    sys.argv = [file]
    del os.environ["QUORATE_RUNNER"]
    # One buffer keeps the order of what the functions print and of the traceback.
    sys.stdout = sys.stderr
    names = load(file)
    if not callable(names.get("map")):
        sys.exit(f"{file} has no function map(path, line)")
    if role != "map-only" and not callable(names.get("reduce")):
        sys.exit(f"{file} has no function reduce(key, values); add it, or run the job with --reducers 0")
    _thread.start_new_thread(report_progress, ())
    errors = "surrogatepass" if role == "map" else "surrogateescape"
    with open(INPUT_DESCRIPTOR, "rb") as source, open(OUTPUT_DESCRIPTOR, "w", BUFFER_BYTES, "utf-8", errors) as output:
        if role == "map":
            run_map(names["map"], names.get("combine"), source, output)
        elif role == "map-only":
            run_map_only(names["map"], source, output)
        else:
            run_reduce(names["reduce"], source, output)
    # A function may have printed a line without its end.
    os.write(2, b"\nreporter:status:complete\n")


if __name__ == "__main__":
    main()
