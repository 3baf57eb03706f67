"""Fails a task when the functions take the working directory of their task for the directory of the user."""

from __future__ import annotations

import itertools
import os
import sys

from .report import WORKING_DIRECTORY, stop

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The first argument of these audit events is a path or a pattern.
EVENTS = frozenset(["open", "os.listdir", "os.scandir", "sqlite3.connect", "glob.glob", "pathlib.Path.glob"])


def versions() -> dict[str, tuple[int, int]]:
    found = {}
    for directory, _, names in os.walk(WORKING_DIRECTORY):
        for name in names if "__pycache__" not in directory else ():
            path = os.path.join(directory, name)
            try:
                status = os.lstat(path)
            except OSError:
                continue
            found[path] = (status.st_size, status.st_mtime_ns)
    return found


def relative(path: str) -> str:
    """Removes the working directory from the start of a path."""
    return path[len(WORKING_DIRECTORY) + 1 :] if path.startswith(WORKING_DIRECTORY + "/") else path


class FileWatch:
    def __init__(self, caller: str, job_path: str) -> None:
        job_path = os.path.join(caller, job_path)
        # A worker on another machine cannot tell which files the user has.
        self.homes = [caller, os.path.dirname(job_path)] if caller and os.path.exists(job_path) else []
        self.before = versions()

        def hook(event: str, arguments: tuple[Any, ...]) -> None:
            if event in EVENTS:
                self.notice(event, arguments)

        if self.homes:
            sys.addaudithook(hook)

    def notice(self, event: str, arguments: tuple[Any, ...]) -> None:
        subject = arguments[0]
        if event == "pathlib.Path.glob":
            self.look_for_matches(os.path.join(subject, arguments[1]))
        # `os.open` has no mode, and its path may be relative to another directory.
        elif event == "open" and (arguments[1] is None or arguments[2] & os.O_CREAT):
            return
        elif isinstance(subject, (str, bytes, os.PathLike)):
            path = os.fsdecode(subject)
            if event == "glob.glob":
                self.look_for_matches(path)
            else:
                self.look_for(path)

    def look_for(self, path: str) -> None:
        name = relative(path)
        if not name or name.startswith(("/", "<")) or "__pycache__" in name or os.path.exists(path):
            return
        if any(os.path.exists(os.path.join(home, name)) for home in self.homes):
            stop(
                f"the job looks for {name}, but tasks have only the files that are shipped; ship it or its directory"
                " with --file, or use an absolute path"
            )

    def look_for_matches(self, pattern: str) -> None:
        import glob

        pattern = relative(pattern)
        for home in () if os.path.isabs(pattern) else self.homes:
            for match in itertools.islice(glob.iglob(os.path.join(glob.escape(home), pattern)), 1):
                self.look_for(os.path.relpath(match, home))

    def check_written_files(self) -> None:
        written = [path for path, version in versions().items() if self.before.get(path) != version]
        if written:
            stop(
                f"the job has written {relative(min(written))} to the directory of its task, which is deleted; yield"
                " the data, or write to an absolute path; remove a temporary file, or use the module tempfile"
            )
