"""Tells the worker of progress, counters and failures."""

from __future__ import annotations

import _thread
import operator
import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, BinaryIO, NoReturn

PROGRESS_INTERVAL_S = 0.5
# An error shows this many characters of a line or key, because only the end of standard error is kept.
SHOWN_CHARACTERS = 300
STANDARD_PATH = list(sys.path)
WORKING_DIRECTORY = os.getcwd()
# The functions may get the terminal as their standard error.
WORKER = os.dup(2)

# The iterators whose positions are the progress of the task.
watched: dict[str, Iterator[Any]] = {}
# The functions whose results change when the task advances.
gauges: dict[str, Callable[[], object]] = {}


class InputError(Exception):
    """The input is malformed or ambiguous. The message names the file and the line."""


def tell(text: str) -> None:
    # A function may have printed a line without its end.
    os.write(WORKER, f"\n{text}\n".encode(errors="backslashreplace"))


def count(name: str, amount: int, group: str = "task") -> None:
    tell(f"reporter:counter:{group},{name},{amount}")


def unnamed_file() -> BinaryIO:
    """Returns a temporary file on the worker's disk."""
    name = os.path.join(WORKING_DIRECTORY, f".quorate-{os.getpid()}")
    file = open(name, "w+b")  # noqa: SIM115
    os.unlink(name)
    return file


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
    elif isinstance(error, (TypeError, AttributeError)) and any(it in lines[-1] for it in ("Values'", "Values is")):
        lines.append("the values of a key are not a list; begin with `values = list(values)`\n")
    elif lines[-1].startswith("AttributeError: 'str' object has no attribute 'input'"):
        lines.append("this input has no name; give it one with --input NAME=PATH\n")
    elif lines[-1].startswith("ValueError: could not convert string to float") and "," in lines[-1]:
        lines.append('the number has a comma; if that is its decimal mark, convert `text.replace(",", ".")`\n')
    elif type(error).__name__ == "PicklingError":
        lines.append("values travel between processes as pickles; convert this one to a tuple or a dict\n")
    elif lines[-1].startswith("TypeError: keys must be str"):
        lines.append("a dict is written as JSON; convert its keys with str()\n")
    elif frames is None and isinstance(error, (TypeError, ValueError)) and "; " not in lines[-1]:
        lines.append("each function takes two arguments, and yields pairs: `yield key, value`\n")
    stop("".join(lines) + place)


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
