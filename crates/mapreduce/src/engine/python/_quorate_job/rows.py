"""Makes the records of a table from the frames that `engine/python/rows.rs` describes."""

from __future__ import annotations

import dis
import functools
import marshal
import operator
import sys
from types import FunctionType

from .inputs import position, read_frames
from .report import watch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO

    from .inputs import Portions

# With these, a function can reach its variables without naming them.
INTROSPECTION = frozenset(["locals", "vars", "eval", "exec", "breakpoint", "set_trace", "f_locals", "query"])
CALLS = ("CALL", "PRECALL", "CALL_METHOD")


def used_columns(function: Any) -> frozenset[str] | None:
    """Returns the only columns that a function can see, if each use of its row is `row["name"]` or `row.get("name")`.

    Returns None for any other use, and for instructions that it does not know. The function then gets all columns.
    """
    if not isinstance(function, FunctionType) or function.__code__.co_argcount != 2:
        return None
    code = function.__code__
    row = code.co_varnames[1]
    if row in code.co_cellvars or not INTROSPECTION.isdisjoint(code.co_names):
        return None
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    columns = set()
    for at, step in enumerate(steps):
        # One instruction can load two variables. The second one is then on top of the stack.
        names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        if "FAST" not in step.opname or row not in names:
            continue
        is_loaded = step.opname.endswith(("LOAD_FAST", "LOAD_FAST_BORROW")) and row not in names[:-1]
        column = looked_up(steps[at + 1 : at + 5]) if is_loaded else None
        if column is None:
            return None
        columns.add(column)
    return frozenset(columns)


def looked_up(steps: list[dis.Instruction]) -> str | None:
    """Returns the name that these instructions look up in the dict on top of the stack, if that is all they do."""
    if steps[0].opname in ("LOAD_METHOD", "LOAD_ATTR") and steps[0].argval == "get":
        steps = steps[1:]
        count = next((at for at, step in enumerate(steps) if step.opname != "LOAD_CONST"), 0)
        is_lookup = count > 0 and steps[count].opname in CALLS and steps[count].argval == count
    else:
        is_subscript = len(steps) > 1 and (steps[1].opname == "BINARY_SUBSCR" or steps[1].argrepr == "[]")
        is_lookup = steps[0].opname == "LOAD_CONST" and is_subscript and steps[1].opname.startswith("BINARY_")
    return steps[0].argval if is_lookup and isinstance(steps[0].argval, str) else None


@functools.lru_cache(maxsize=64)
def dict_maker(names: tuple[str, ...]) -> Callable[[Iterable[tuple[Any, ...]]], Iterator[dict[str, Any]]]:
    """A dict display is twice as fast as `dict(zip(names, cells))`. The names stay data, and never become code."""
    cells = "".join(f"cell{at}, " for at in range(len(names)))
    items = ", ".join(f"'{at}': cell{at}" for at in range(len(names)))
    scope: dict[str, Any] = {}
    exec(f"def dicts(rows):\n for ({cells}) in rows: yield {{{items}}}", scope)

    def renamed(constant: Any) -> Any:
        if isinstance(constant, tuple):
            return tuple(map(renamed, constant))
        # An interned name is found by its identity when the job looks it up.
        return sys.intern(names[int(constant)]) if isinstance(constant, str) else constant

    dicts = scope["dicts"]
    dicts.__code__ = dicts.__code__.replace(co_consts=renamed(dicts.__code__.co_consts))
    return dicts  # type: ignore[no-any-return]


def records_of(frame: Any, wanted: frozenset[str] | None) -> tuple[Iterator[Any], Iterator[Any]]:
    """Returns the records of a frame, and an iterator whose position is that of the last one."""
    names, texts, exceptions, _ = frame
    chosen = [at for at in range(len(texts)) if not names or wanted is None or names[at] in wanted] or [0]
    columns: dict[int, list[Any]] = {at: texts[at].decode(errors="surrogateescape").split("\0")[:-1] for at in chosen}
    for at, row, cell in exceptions:
        if at in columns:
            columns[at][row] = None if cell is None else cell.decode(errors="surrogateescape")
    first, *others = columns.values()
    unread = watch("rows", first)
    rows = zip(unread, *others)
    if names is not None:
        return dict_maker(tuple(names[at] for at in chosen))(rows), unread
    return ([cell for cell in row if cell is not None] for row in rows) if exceptions else map(list, rows), unread


def read_rows(source: BinaryIO, settings: dict[str, Any]) -> Portions:
    frame: Any = None
    unread: Iterator[Any] = iter(())

    def last() -> int:
        return -1 - operator.length_hint(unread)

    position.line = lambda: memoryview(frame[3]).cast("Q")[last()]
    position.whole_row = lambda: list(records_of(frame, None)[0])[last()]
    wanted = used_columns(settings.get("function"))
    for path, data in read_frames(source):
        frame = marshal.loads(data)
        records, unread = records_of(frame, wanted)
        yield path, records
