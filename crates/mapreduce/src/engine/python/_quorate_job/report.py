"""Tells the worker of progress, warnings and failures."""

from __future__ import annotations

import _thread
import operator
import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, NoReturn

PROGRESS_INTERVAL_S = 0.5
# An error shows this many characters of a line or key, because only the end of standard error is kept.
SHOWN_CHARACTERS = 300
# Warnings are counters, of which a job has a limited number. This is the limit for each kind in a task.
MAX_WARNINGS = 10
STANDARD_PATH = list(sys.path)
WORKING_DIRECTORY = os.getcwd()
# The functions may get the terminal as their standard error.
WORKER = os.dup(2)

# The iterators whose positions are the progress of the task.
watched: dict[str, Iterator[Any]] = {}
# The functions whose results change when the task advances.
gauges: dict[str, Callable[[], object]] = {}
# The problems that were reported, by their remedy.
warned: dict[str, set[str]] = {}


class InputError(Exception):
    """The input is malformed or ambiguous. The message names the file and the line."""


def tell(text: str) -> None:
    # A function may have printed a line without its end.
    os.write(WORKER, f"\n{text}\n".encode(errors="backslashreplace"))


def count(name: str, amount: int, group: str = "task") -> None:
    tell(f"reporter:counter:{group},{name},{amount}")


def warn(problem: str, remedy: str, amount: int = 1) -> None:
    """Adds a warning to the job, which shows equal ones once. Only 119 bytes of each text are kept.

    After a problem that ends with a colon, the job shows the sum of the amounts of all tasks.
    """
    problems = warned.setdefault(remedy, set())
    if problem not in problems and len(problems) < MAX_WARNINGS:
        problems.add(problem)
        count(remedy, amount, "warning: " + " ".join(problem.replace(",", " ").split()))


def is_file_of_job(path: str | None) -> bool:
    return path is not None and (not path.startswith(("/", "<")) or path.startswith(WORKING_DIRECTORY))


def shown(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN_CHARACTERS else text[:SHOWN_CHARACTERS] + "..."


def stop(message: str) -> NoReturn:
    sys.stdout.flush()
    sys.stderr.flush()
    tell(message)
    os._exit(1)


def fail(error: BaseException, place: str) -> NoReturn:
    """Ends the task with the traceback of the user's code. Even `sys.exit(0)` is a failure, because pairs are lost."""
    sys.path[:] = STANDARD_PATH
    import traceback

    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") == __package__:
        frames = frames.tb_next
    lines = traceback.format_exception(type(error), error, frames)
    if isinstance(error, ModuleNotFoundError):
        lines.append("ship a module of your own with --file; install other modules on every worker, or use --python\n")
    elif isinstance(error, FileNotFoundError) and error.filename and is_file_of_job(str(error.filename)):
        lines.append("each task has a directory of its own; ship the file with --file, or use an absolute path\n")
    elif type(error).__name__ in ("BdbQuit", "SystemExit") and "pdb" in sys.modules and not sys.stdin.isatty():
        lines.append("a debugger needs the terminal; run the job with --inline\n")
    elif isinstance(error, (TypeError, AttributeError)) and "ValuesIterator" in lines[-1]:
        lines.append("the values of a key are an iterator; begin with `values = list(values)`\n")
    elif type(error).__name__ == "PicklingError":
        lines.append("values travel between processes as pickles; convert this one to a tuple or a dict\n")
    elif lines[-1].startswith("TypeError: keys must be str"):
        lines.append("a dict is written as JSON; convert its keys with str()\n")
    elif frames is None and isinstance(error, (TypeError, ValueError)) and "; convert" not in lines[-1]:
        lines.append("each function takes two arguments, and yields pairs: `yield key, value`\n")
    # A failed attempt has no counters, but a warning often names the cause of the failure.
    earlier = [f"warning: {min(problems)}; {remedy}\n" for remedy, problems in warned.items()]
    stop("".join(earlier + lines) + place)


def start_reporting_progress() -> None:
    # Some versions of Python crash if they exit before a new thread has begun to run.
    started = _thread.allocate_lock()
    started.acquire()
    _thread.start_new_thread(report_progress, (started,))
    started.acquire()


def report_progress(started: _thread.LockType) -> None:
    """Tells the worker while the functions advance. Buffers hide that if each call takes long."""
    started.release()
    before = None
    while True:
        time.sleep(PROGRESS_INTERVAL_S)
        positions = [(iterator, operator.length_hint(iterator)) for iterator in list(watched.values())]
        now = (positions, [read_gauge(gauge) for gauge in list(gauges.values())])
        if now != before:
            os.write(WORKER, b"reporter:status:running\n")
        before = now


def read_gauge(gauge: Callable[[], object]) -> object:
    try:
        return gauge()
    except (OSError, ValueError):
        # The file whose position it tells was closed.
        return None


def watch(name: str, items: Iterable[Any]) -> Iterator[Any]:
    watched[name] = iter(items)
    return watched[name]
