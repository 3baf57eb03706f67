"""Notices variables that a job takes for shared. Each task has its own, unlike the parts of a plain loop."""

from __future__ import annotations

import binascii
import collections
import contextlib
import datetime
import dis
import functools
import itertools
import operator
import os
import sys
from numbers import Number
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace

from .functions import code_within
from .report import is_file_of_job, warn

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    # What holds a variable, and its name. The holder is a dict of globals, the cell of a closure, or an object.
    Variable = tuple[Any, str]

# A fingerprint covers this many objects, so that a large lookup table does not slow down each task.
MAX_OBJECTS = 50_000


def is_of_job(value: Any) -> bool:
    """Whether this is a function, module or class of the user, or an instance of such a class."""
    if isinstance(value, FunctionType):
        return is_file_of_job(value.__code__.co_filename)
    kind = value if isinstance(value, type) else type(value)
    module = value if isinstance(value, ModuleType) else sys.modules.get(kind.__module__)
    return kind is SimpleNamespace or is_file_of_job(getattr(module, "__file__", None))


def value_of(holder: Any, name: str) -> Any:
    """Reads a variable without running a property."""
    if type(holder) is dict:
        return holder.get(name)
    if type(holder) is CellType:
        return None if holder == CellType() else holder.cell_contents
    for owner in (holder, *(holder if isinstance(holder, type) else type(holder)).__mro__):
        if name in getattr(owner, "__dict__", ()):
            value = vars(owner)[name]
            if isinstance(value, MemberDescriptorType):
                return getattr(holder, name, None)
            return MethodType(value, holder) if owner is not holder and isinstance(value, FunctionType) else value
    return None


class Uses:
    """The variables that a function names, and those that the user's functions among them name."""

    def __init__(self, start: Any) -> None:
        self.variables: dict[tuple[int, str], Variable] = {}
        self.users: dict[tuple[int, str], set[FunctionType]] = collections.defaultdict(set)
        self.assigned: dict[FunctionType, set[str]] = {}
        pending = [start]
        while pending:
            value = pending.pop()
            function = value.__func__ if isinstance(value, MethodType) else value
            if isinstance(function, functools.partial):
                pending.append(function.func)
            elif isinstance(function, FunctionType) and is_of_job(function) and function not in self.assigned:
                pending.extend(self.add(function, getattr(value, "__self__", None)))

    def add(self, function: FunctionType, instance: Any) -> Iterator[Any]:
        """Yields the values of the variables that one function names."""
        steps = [step for code in code_within(function.__code__) for step in dis.get_instructions(code)]
        stores = ("STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")
        self.assigned[function] = {step.argval for step in steps if step.opname in stores}
        attributes = {step.argval for step in steps if step.opname.endswith(("_ATTR", "LOAD_METHOD"))}
        found: list[Variable] = [(function.__globals__, it.argval) for it in steps if it.opname.endswith("_GLOBAL")]
        found += zip(function.__closure__ or (), function.__code__.co_freevars)
        if instance is not None:
            found += [(instance, name) for name in attributes]
        while found and len(self.variables) < MAX_OBJECTS:
            holder, name = found.pop()
            key = (id(holder), name)
            if function not in self.users[key]:
                self.users[key].add(function)
                self.variables[key] = (holder, name)
                value = value_of(holder, name)
                if isinstance(value, FunctionType) or is_of_job(value):
                    found += [(vars(value) if isinstance(value, ModuleType) else value, name) for name in attributes]
                yield value


def attributes_of(instance: Any) -> Iterator[Any]:
    yield from getattr(instance, "__dict__", {}).values()
    for owner in type(instance).__mro__:
        slots = (name for name, value in vars(owner).items() if isinstance(value, MemberDescriptorType))
        yield from (getattr(instance, name, None) for name in slots if is_of_job(owner))


def fingerprint(start: Any) -> int:
    """Returns a number that changes with the data in a value. Objects of libraries, such as loggers, have no data."""
    objects = [start]
    marks: list[Any] = []
    pandas = sys.modules.get("pandas")
    for value in objects:
        inner: Any = ()
        if isinstance(value, (str, bytes, int, float, Number, datetime.date)):
            # The hashes of -1 and -2 are equal.
            marks.append((value, value == -1))
        elif isinstance(value, (dict, list, tuple, set, frozenset, collections.deque)):
            marks.append(len(value))
            inner = itertools.chain.from_iterable(value.items()) if isinstance(value, dict) else value
            if 2 * len(value) > MAX_OBJECTS - len(objects):
                # This quick pass notices the items beyond the limit if they are replaced or grow.
                items = value.values() if isinstance(value, dict) else value
                marks.append((sum(map(id, items)), sum(map(operator.length_hint, items))))
        elif pandas and isinstance(value, (pandas.Series, pandas.DataFrame)):
            marks.append(value.shape)
            with contextlib.suppress(TypeError):
                marks.append(pandas.util.hash_pandas_object(value.head(MAX_OBJECTS)).sum())
        else:
            marks.append(id(value))
            # The attributes of the first object are variables of their own.
            if value is not start and is_of_job(value) and not isinstance(value, ModuleType):
                inner = attributes_of(value)
            with contextlib.suppress(TypeError, ValueError):
                marks.append(binascii.crc32(memoryview(value).cast("B")[: 8 * MAX_OBJECTS]))
        objects.extend(itertools.islice(inner, MAX_OBJECTS - len(objects)))
    return hash(tuple(marks))


def shared_variables(mapper: Any, reducer: Any) -> Iterator[Variable]:
    of_map = Uses(mapper)
    of_reduce = Uses(reducer)
    helpers = of_map.assigned.keys() & of_reduce.assigned.keys()
    for key, (holder, name) in of_reduce.variables.items():
        users = of_map.users[key]
        # What a helper of both functions fills, such as a cache, it fills in the reducers too.
        is_cache = users | of_reduce.users[key] <= helpers
        if users and not is_cache and not any(name in of_map.assigned[helper] for helper in users & helpers):
            yield holder, name


@contextlib.contextmanager
def watching_variables(mapper: Any, reducer: Any) -> Iterator[None]:
    before = []
    # The user's objects can raise anything when they are inspected, which is no reason to fail the job.
    with contextlib.suppress(Exception):
        for holder, name in shared_variables(mapper, reducer):
            if not isinstance(value := value_of(holder, name), MethodType):
                before.append((holder, name, fingerprint(value)))
    yield
    for holder, name, mark in before:
        with contextlib.suppress(Exception):
            if fingerprint(value_of(holder, name)) != mark:
                warn(
                    f"map changes the variable `{name[:40]}` but reduce sees that only with --inline",
                    "tasks are separate processes, so yield what reduce needs as a part of the values",
                )


@contextlib.contextmanager
def watching_counters(reducer: Any) -> Iterator[None]:
    """Notices a number, such as a rank or a running total, that reduce carries from key to key."""
    before = []
    if os.environ.get("mapreduce_job_reduces", "1") != "1":
        with contextlib.suppress(Exception):
            before = [(holder, name, value_of(holder, name)) for holder, name in Uses(reducer).variables.values()]
    yield
    for holder, name, old in before:
        if type(old) in (int, float) and repr(value_of(holder, name)) != repr(old):
            warn(
                f"reduce changes the number `{name[:40]}` but each reducer has its own",
                "if the output depends on it, run the job with --reducers 1",
            )
