"""Imports the file of the job, and guards against the usual mistakes in its functions."""

from __future__ import annotations

import builtins
import dis
import functools
import math
import os
import sys
from collections import UserDict
from importlib.machinery import PathFinder
from importlib.util import module_from_spec, spec_from_file_location
from numbers import Number
from types import FunctionType

from .report import fail, shown
from .values import Values

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any

    Function = Callable[[Any, Any], Iterable[Any]]

# What the functions of a job hide. The first argument of these is callable, which a path or a key is not.
HIDDEN: dict[str, Callable[..., Any]] = {"map": builtins.map, "reduce": functools.reduce}
CO_GENERATOR = 0x20
# A check of the combiner uses this many values.
CHECKED_VALUES = 20
# A difference counts if this many repetitions give the same results, which a random choice of a value does not.
REPETITIONS = 30
# Sums of 32-bit floats may differ by this share of their largest term.
TOLERANCE = 1e-5

# Each stand-in and the function of the user, by the identity of the stand-in.
originals: dict[int, tuple[Any, Any]] = {}
kept_modules: list[Any] = []


def stand_in(name: str, own: Any) -> Any:
    """Returns what the file sees under this name: a function that calls either its own or the hidden one."""
    hidden = HIDDEN.get(name)
    if hidden is None or own is hidden or not callable(own) or id(own) in originals:
        return own

    @functools.wraps(own)
    def either(*args: Any, **kwargs: Any) -> Any:
        return (hidden if args and callable(args[0]) else own)(*args, **kwargs)

    if isinstance(own, FunctionType):
        either.__dict__ = own.__dict__
    else:
        vars(either).update((field, getattr(own, field, None)) for field in dir(own) if not field.startswith("_"))
    originals[id(either)] = (either, own)
    return either


class TopLevel(UserDict):  # type: ignore[type-arg]
    """Stores the stand-in at once, because the next statement of the file may already use the name."""

    def __setitem__(self, name: str, value: Any) -> None:
        self.data[name] = stand_in(name, value)

    def __missing__(self, name: str) -> Any:
        # At the top level, `locals()` and `vars()` must return the module's own dict: `eval` accepts no other mapping.
        if name == "locals":
            return globals
        if name == "vars":
            return lambda *objects: vars(*objects) if objects else self.data
        raise KeyError(name)


def hide_unrelated(neighbours: list[str]) -> None:
    for path in neighbours:
        if PathFinder.find_spec(path.partition(".")[0]):
            from .neighbours import hide_if_unrelated

            hide_if_unrelated(path)


def load(file: str) -> dict[str, Any]:
    """Imports the file of the job, and returns its names."""
    sys.path.insert(0, os.getcwd())
    # Pickles name the module of a class, so all tasks must choose the same name.
    name = os.path.splitext(file)[0]
    if name in sys.modules or not name.isidentifier():
        name = "__job__"
    spec = spec_from_file_location(name, file)
    assert spec is not None, "the name of the file must end with .py"
    module = sys.modules[name] = module_from_spec(spec)
    top_level = TopLevel()
    top_level.data = vars(module)
    try:
        with open(file, "rb") as source:
            exec(compile(source.read(), file, "exec", dont_inherit=True), vars(module), top_level)
    except BaseException as error:
        fail(error, f"while {file} was imported")
    names = {name: originals.get(id(value), (None, value))[1] for name, value in vars(module).items()}
    for name in HIDDEN:
        # The file may have imported the function from a module that has the same problem.
        function = names.get(name)
        home = function.__globals__ if isinstance(function, FunctionType) else {}
        if name in home and home[name] is function:
            home[name] = stand_in(name, function)
    return names


def keep_modules_until_exit() -> None:
    """At its exit, Python clears the modules that still exist. That flushes the open files in their variables."""
    kept_modules.extend(sys.modules.values())


def only_yields(function: Any) -> bool:
    """Whether this certainly is a generator that returns no value. Such a function needs no checks."""
    if not isinstance(function, FunctionType) or not function.__code__.co_flags & CO_GENERATOR:
        return False
    has_loaded_none = False
    for instruction in dis.get_instructions(function):
        if instruction.opname == "RETURN_VALUE" and (instruction.is_jump_target or not has_loaded_none):
            return False
        if instruction.opname == "RETURN_CONST" and instruction.argval is not None:
            return False
        has_loaded_none = instruction.opname == "LOAD_CONST" and instruction.argval is None
    return True


def checked(name: str, function: Function) -> Function:
    """Returns a function that yields what this one yields or returns, and fails if that could be meant otherwise."""

    def call(first: Any, second: Any) -> Iterator[Any]:
        result: Any = function(first, second)
        if type(result) is not list and not has_items(name, result):
            return
        if type(result) is list and len(result) == 2 and type(result[1]) in (int, float):
            raise TypeError(f"{name} has returned {shown(result)}; for one pair, write `yield key, value`")
        dropped = yield from result
        if dropped is not None and not (type(dropped) in (list, tuple, bool) and not dropped):
            raise TypeError(f"{name} returns {shown(dropped)} after a `yield`, which drops it; yield that, too")

    return function if only_yields(function) else call


def has_items(name: str, result: Any) -> bool:
    if hasattr(result, "ndim"):
        raise TypeError(f"{name} has returned a {type(result).__name__}; yield its rows, or a series' `.items()`")
    if isinstance(result, (tuple, dict, str, bytes)) and result:
        if not all(isinstance(item, (tuple, list)) for item in result):
            raise TypeError(f"{name} has returned {shown(result)}, which is not a list of pairs")
        if isinstance(result, dict):
            raise TypeError(f"{name} has returned a dict, whose values would be dropped; return its `.items()`")
        if len(result) == 2:
            raise TypeError(f"{name} has returned a pair of pairs; yield it as one pair, or return a list of two")
    if name == "reduce" and type(result) in (int, float) and not result:
        raise TypeError(f"reduce has returned {result}, which is not a list of pairs; write `yield key, number`")
    return bool(result)


def numbers_in(value: Any) -> list[float] | None:
    numbers = list(value) if type(value) is tuple else [value]
    return numbers if all(isinstance(number, Number) for number in numbers) else None


def check_combiner(combine: Function, key: Any, values: list[Any]) -> None:
    """Fails if combining numbers or strings in two steps gives another number than in one, as averaging does."""
    sample = values[:CHECKED_VALUES]
    if not all(type(value) is str or numbers_in(value) for value in sample):
        return

    def combined(values: list[Any]) -> list[Any]:
        return [value for _, value in combine(key, Values(values))]

    def results(further: Any) -> tuple[Any, Any]:
        # Other results, such as a random sample of the values, may differ and still be right.
        (at_once,) = combined([*sample, further])
        (in_steps,) = combined([*combined(sample[:]), further])
        return at_once, in_steps

    def differs(further: Any) -> bool:
        first = results(further)
        columns = zip(*(numbers_in(value) or [] for value in (*first, *filter(numbers_in, [*sample, further]))))
        is_close = (
            a != a or math.isclose(a, b, rel_tol=TOLERANCE, abs_tol=TOLERANCE * float(max(map(abs, terms), default=0)))
            for a, b, *terms in columns
        )
        return not all(is_close) and all(results(further) == first for _ in range(REPETITIONS))

    try:
        further = [min(sample), max(sample)]
        if further[0] == further[1] and type(sample[0]) is not str:
            # The mean of equal values hides its weight.
            doubled = [2 * number + 1 for number in numbers_in(sample[0]) or []]
            further[1] = tuple(doubled) if type(sample[0]) is tuple else doubled[0]
        is_wrong = any(map(differs, further))
    except Exception:
        return
    if is_wrong:
        raise ValueError(
            "combine gives another result in two steps than in one, so the output would depend on the splits; remove"
            " it, or combine sums and counts instead of averages, lengths and rounded numbers"
        )
