"""Runs the functions of a Python job for one task: `runner.py ROLE FILE [SETTINGS]`.

The job carries this text to the workers, and each module of `_quorate_job` in a variable of its own. They need Python
3.8 and the standard library. `src/cli/mr/functions.rs` describes the roles and the streams.
"""

from __future__ import annotations

import sys

# The working directory contains the files of the user, which may be named like the modules that the runner imports.
sys.path[:] = [path for path in sys.path if path]

import os
from importlib.machinery import ModuleSpec
from types import ModuleType

VARIABLE = "QUORATE_RUNNER"
PACKAGE = "_quorate_job"


class Importer:
    """Imports the modules in the variables. So a task compiles only those that it needs."""

    def __init__(self) -> None:
        names = [name for name in os.environ if name.startswith(f"{VARIABLE}_")]
        self.sources = {f"{PACKAGE}.{name[len(VARIABLE) + 1 :]}": os.environ.pop(name) for name in names}

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name in self.sources or (name == PACKAGE and self.sources):
            # Importing the abstract class of loaders would slow down the start of each task.
            return ModuleSpec(name, self, is_package=name == PACKAGE)  # type: ignore[arg-type]
        return None

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        exec(compile(self.sources.get(module.__name__, ""), f"<{module.__name__}>", "exec"), vars(module))


if __name__ == "__main__":
    del os.environ[VARIABLE]
    sys.meta_path.insert(0, Importer())
    if sys.argv[1] == "check":
        from _quorate_job.check import check

        check(*sys.argv[2:])
    else:
        from _quorate_job.tasks import main

        main(*sys.argv[1:])
